// The browser's credential. script.js is appended to this file, and operate.js uses its functions too.
//
// A cookie would reach every port of this host. The secret is therefore kept in storage, which is scoped to this origin
// including the port, and is added to each request. A page load cannot carry it, and so returns the public summary.
/* exported request, readLines, takeOfferedKey */
"use strict";

// Tokens never expire, so a token that was typed into a form only lasts until the tab closes.
function storedSecret() {
  return sessionStorage.getItem("token") || localStorage.getItem("key");
}

// Without a secret, the browser sends its cached Basic auth password, if it has one.
function fetchWith(secret, address, options) {
  const headers = secret ? { ...options.headers, Authorization: "Bearer " + secret } : options.headers;
  // A relative address would inherit a password from the page's URL, which fetch rejects.
  return fetch(new URL(address, location.origin), { ...options, headers });
}

// Like fetch, with the stored secret. A revoked or expired secret is forgotten, and the request is repeated without it.
async function request(address, options = {}) {
  const secret = storedSecret();
  const response = await fetchWith(secret, address, options);
  if (!secret || !response.headers.get("WWW-Authenticate")?.includes("invalid_token")) return response;
  if (sessionStorage.getItem("token") === secret) sessionStorage.removeItem("token");
  if (localStorage.getItem("key") === secret) localStorage.removeItem("key");
  document.dispatchEvent(new Event("credential"));
  return request(address, options);
}

// Returns the name of the secret's holder as `reader`, and also as `operator` if it has that role.
async function fetchIdentity(secret) {
  const response = await fetchWith(secret, "/operator", { method: "POST" });
  return response.ok ? (await response.json()).data : { reader: null, operator: null };
}

// Stores a secret only if it has the role. Any web page can link here with a bad key, which must not replace a valid key.
async function storeSecret(storage, name, secret, role) {
  if ((await fetchIdentity(secret))[role] === null) return false;
  sessionStorage.removeItem("token");
  storage.setItem(name, secret);
  document.dispatchEvent(new Event("credential"));
  return true;
}

// Moves the key from the URL into storage.
async function takeOfferedKey() {
  if (!location.hash.startsWith("#key=")) return;
  const offered = location.hash.slice("#key=".length);
  history.replaceState(null, "", location.pathname + location.search);
  await storeSecret(localStorage, "key", offered, "reader");
}

// Calls `onLines` with the complete lines in each chunk of a streamed response.
async function readLines(response, onLines) {
  const reader = response.body.getReader();
  const decoder = new TextDecoder();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const lines = (rest + decoder.decode(value, { stream: true })).split("\n");
    rest = lines.pop();
    onLines(lines);
  }
}

