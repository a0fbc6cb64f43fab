// Live updates and keyboard shortcuts. The pages also work without JavaScript.
// This file is appended to access.js, and uses its functions.
/* global readLines, request, storedSecret, takeOfferedKey */

const live = document.querySelector("header .live");
const age = live.querySelector(".age");
let held = false;
let stream = null;
let lastUpdate = Date.now();
let waiting = null;

// --- live updates ------------------------------------------------------------------------------------------------

// Patches `old` in place to match `fresh`, which preserves focus, selection, scroll position and expanded branches.
function morph(old, fresh) {
  if (old.nodeType !== fresh.nodeType || old.nodeName !== fresh.nodeName) {
    old.replaceWith(fresh.cloneNode(true));
    return;
  }
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  // operate.js loads these elements, and reloads them when the value of `own` changes.
  if (old.dataset.own !== undefined && old.dataset.own === fresh.dataset.own) return;
  const open = old.nodeName === "DETAILS" && old.dataset.keep === fresh.dataset.keep ? old.open : null;
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const name of fresh.getAttributeNames()) {
    const value = fresh.getAttribute(name);
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  if (open !== null) old.open = open;
  // Do not overwrite an input while it has focus, or an action form's input before the form is submitted.
  const isEditing = old === document.activeElement || (old.form && old.form.method === "post");
  if (old.nodeName === "INPUT" && !isEditing) old.value = fresh.value;
  if (old.nodeName === "INPUT" || old.nodeName === "SELECT") return;
  children(old, fresh);
}

function keyOf(node) {
  return node.nodeType === Node.ELEMENT_NODE ? node.dataset.row || node.id || null : null;
}

function children(old, fresh) {
  // Reorder keyed rows instead of rewriting them.
  const keyed = new Map();
  for (const child of old.childNodes) if (keyOf(child)) keyed.set(keyOf(child), child);
  const staying = new Set(Array.from(fresh.childNodes, keyOf));
  // A keyed element is only reused if it is no longer needed and its replacement has no key.
  const canReuse = (place, next) => !keyOf(place) || (!keyOf(next) && !staying.has(keyOf(place)));
  let place = old.firstChild;
  for (const next of Array.from(fresh.childNodes)) {
    const known = keyed.get(keyOf(next));
    if (known && known !== place) old.insertBefore(known, place);
    if (known) {
      morph(known, next);
      place = known.nextSibling;
    } else if (place && canReuse(place, next)) {
      const after = place.nextSibling;
      morph(place, next);
      place = after;
    } else {
      old.insertBefore(next.cloneNode(true), place);
    }
  }
  while (place) {
    const after = place.nextSibling;
    place.remove();
    place = after;
  }
}

function show(text) {
  const fresh = document.createElement("div");
  fresh.innerHTML = text;
  fresh.id = "live";
  const at = document.querySelector("tr.at");
  const row = at && at.dataset.row;
  morph(document.getElementById("live"), fresh);
  if (row) mark(Array.from(rows()).find((candidate) => candidate.dataset.row === row));
  document.querySelectorAll(".time input[type=range]").forEach(slide);
  document.dispatchEvent(new Event("shown"));
}

function setLiveStatus(state, text) {
  live.className = "live " + state;
  age.textContent = text;
}

// The delay before a stream is requested again after it has ended.
const RECONNECT_MS = 2000;

// Reads the page's server-sent events. EventSource is not used, because it cannot send a key.
async function readUpdates(signal) {
  const response = await request("/live" + location.pathname + location.search, { signal });
  if (!response.ok) return response;
  let kind = "";
  await readLines(response, (lines) => {
    for (const line of lines) {
      if (line.startsWith("event: ")) kind = line.slice("event: ".length);
      if (!line.startsWith("data: ") || signal.aborted) continue;
      lastUpdate = Date.now();
      if (kind !== "page") continue;
      const text = JSON.parse(line.slice("data: ".length));
      if (held) waiting = text;
      else show(text);
    }
  });
  return response;
}

async function follow() {
  if (stream) stream.abort();
  // Form results are not updated. Neither are hidden tabs, so they put no load on the node and use none of the six
  // connections that a browser allows per origin.
  if (document.body.dataset.still !== undefined || document.hidden) return;
  stream = new AbortController();
  const { signal } = stream;
  while (!signal.aborted) {
    const response = await readUpdates(signal).catch(() => null);
    // Another attempt would make the browser ask for a password again.
    if (response?.status === 401) return;
    await new Promise((resolve) => setTimeout(resolve, RECONNECT_MS));
  }
}

function hold(on) {
  held = on;
  if (!held && waiting !== null) show(waiting);
  waiting = null;
  tick();
}

function tick() {
  const idleSeconds = Math.round((Date.now() - lastUpdate) / 1000);
  if (document.body.dataset.still !== undefined) setLiveStatus("held", "not updated");
  else if (held) setLiveStatus("held", "paused");
  else if (idleSeconds > 4) setLiveStatus("off", "no update for " + idleSeconds + " s");
  else setLiveStatus("on", "live");
}

setInterval(tick, 1000);
document.addEventListener("visibilitychange", follow);

// --- client-side navigation -----------------------------------------------------------------------------------------

let newest = 0;

// Shows the page at `address`. If that fails, calls `onFailure`, which by default lets the browser load the page.
async function go(address, push, onFailure = () => { location.href = address; }) {
  const own = ++newest;
  try {
    const response = await request(address, { headers: { Accept: "text/html" } });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    // Responses can arrive out of order while the user types. Only the latest request counts.
    if (own !== newest) return;
    const fresh = page.getElementById("live");
    if (!fresh) throw new Error("no page");
    if (push) history.pushState(null, "", response.redirected ? response.url : address);
    document.title = page.title;
    document.body.dataset.path = page.body.dataset.path;
    document.body.toggleAttribute("data-still", page.body.hasAttribute("data-still"));
    document.querySelector("header nav").replaceWith(page.querySelector("header nav"));
    hold(false);
    lastUpdate = Date.now();
    show(fresh.innerHTML);
    follow();
  } catch {
    if (own === newest) onFailure();
  }
}

// Replaces the public summary with the requested page, if there is a key.
async function start() {
  const isPublic = document.querySelector(".public") !== null;
  const hasKey = storedSecret() !== null || location.hash.startsWith("#key=");
  document.body.toggleAttribute("data-loading", isPublic && hasKey);
  await takeOfferedKey().catch(() => null);
  if (isPublic && storedSecret()) await go(location.href, false, follow);
  else follow();
  document.body.removeAttribute("data-loading");
}

// Following the link would send no key.
async function download(address) {
  const response = await request(address).catch(() => null);
  if (!response?.ok) {
    alert("The download failed. " + (response ? await response.text() : "The console is not responding."));
    return;
  }
  const link = document.createElement("a");
  link.href = URL.createObjectURL(await response.blob());
  link.download = /filename="(.*)"/.exec(response.headers.get("Content-Disposition"))[1];
  link.click();
  URL.revokeObjectURL(link.href);
}

start();
window.addEventListener("hashchange", () => { if (location.hash.startsWith("#key=")) start(); });

window.addEventListener("popstate", () => { if (!location.hash.startsWith("#key=")) go(location.href, false); });
document.addEventListener("click", (event) => {
  const link = event.target.closest("a");
  const plain = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
  if (!link || !plain || event.defaultPrevented) return;
  // Read the attribute, because the `href` property of an SVG link is not a string.
  const to = new URL(link.getAttribute("href"), location.href);
  if (to.origin !== location.origin || link.hasAttribute("target") || to.hash) return;
  event.preventDefault();
  if (link.hasAttribute("download")) {
    download(to.href);
    return;
  }
  const far = to.pathname !== location.pathname;
  go(to.href, true).then(() => { if (far) window.scrollTo(0, 0); });
});

// --- filters and the slider ------------------------------------------------------------------------------------------

function submit(form) {
  // The end of a time slider means "now", so omit the value to keep the page live.
  const range = form.querySelector("input[data-time]");
  const isNow = (name) => range && name === range.name && Number(range.max) - Number(range.value) < Number(range.step);
  const pairs = Array.from(new FormData(form)).filter(([name, value]) => value !== "" && !isNow(name));
  const query = new URLSearchParams(pairs).toString();
  go((form.getAttribute("action") || location.pathname) + (query ? "?" + query : ""), true);
}

document.addEventListener("submit", (event) => {
  if (event.target.method !== "get") return;
  event.preventDefault();
  submit(event.target);
});

let typing = 0;
document.addEventListener("input", (event) => {
  const input = event.target;
  clearTimeout(typing);
  if (input.type === "range") {
    slide(input);
    typing = setTimeout(() => submit(input.form), 120);
  } else if (input.form && input.form.matches(".search")) {
    typing = setTimeout(() => submit(input.form), input.type === "search" ? 250 : 0);
  }
});

function slide(input) {
  const output = input.form.querySelector("output");
  if (input !== document.activeElement) return;
  const time = () => new Date(Number(input.value)).toISOString().slice(11, 19) + " UTC";
  output.firstChild.nodeValue = input.dataset.time ? time() : "event " + Number(input.value).toLocaleString("en");
}

// --- chart values ----------------------------------------------------------------------------------------------------

// The index of the point that all charts show, or null.
let pointed = null;

function showPoint(index) {
  pointed = index;
  for (const chart of document.querySelectorAll(".usage-chart")) {
    const value = index === null ? undefined : chart.dataset.values.split("|")[index];
    const tip = chart.querySelector(".usage-tip");
    tip.hidden = value === undefined;
    chart.querySelector(".cursor").setAttribute("d", tip.hidden ? "" : `M${index + 0.5},0V100`);
    if (tip.hidden) continue;
    const { start, interval } = chart.parentElement.dataset;
    const time = new Date(Number(start) + index * Number(interval)).toISOString().slice(11, 19);
    tip.textContent = `${value}${/\d$/.test(value) ? chart.dataset.unit : ""} at ${time} UTC`;
    // Keep the label on the side of the cursor that has more space.
    const share = (index + 0.5) / chart.querySelector("svg").viewBox.baseVal.width;
    tip.style.left = share * 100 + "%";
    tip.classList.toggle("before", share > 0.5);
  }
}

function point(event) {
  const svg = event.target.closest(".usage-chart")?.querySelector("svg");
  if (!svg) {
    if (pointed !== null) showPoint(null);
    return;
  }
  const box = svg.getBoundingClientRect();
  const count = svg.viewBox.baseVal.width;
  showPoint(Math.max(0, Math.min(count - 1, Math.floor((event.clientX - box.left) / box.width * count))));
}

document.addEventListener("pointermove", point);
document.addEventListener("pointerdown", point);
document.addEventListener("shown", () => showPoint(pointed));
document.addEventListener("focusout", (event) => { if (event.target.matches(".usage-chart")) showPoint(null); });
document.addEventListener("keydown", (event) => {
  const by = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (!by || event.altKey || !event.target.matches(".usage-chart")) return;
  const last = event.target.dataset.values.split("|").length - 1;
  showPoint(pointed === null ? last : Math.max(0, Math.min(last, pointed + by)));
});

// --- keyboard shortcuts ----------------------------------------------------------------------------------------------

const dialog = document.getElementById("keys");
document.querySelector(".help").addEventListener("click", () => dialog.showModal());

function rows() {
  return document.querySelectorAll("tr[data-row]");
}

function mark(row) {
  document.querySelectorAll("tr.at").forEach((marked) => marked.classList.remove("at"));
  if (row) row.classList.add("at");
}

function move(by) {
  const all = Array.from(rows());
  const at = all.findIndex((row) => row.classList.contains("at"));
  const next = all[Math.max(0, Math.min(all.length - 1, at + by))];
  mark(next);
  if (next) next.scrollIntoView({ block: "nearest" });
}

function node(by) {
  const all = Array.from(document.querySelectorAll(".nodes a"));
  const at = all.findIndex((link) => link.hasAttribute("aria-current"));
  if (at >= 0) all[(at + by + all.length) % all.length].click();
}

let leader = 0;
document.addEventListener("keydown", (event) => {
  const writing = event.target.matches("input:not([type=range]), select, textarea");
  if (event.key === "Escape" && writing) event.target.blur();
  if (writing || event.metaKey || event.ctrlKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (Date.now() - leader < 1500) {
    leader = 0;
    const page = document.querySelector(`header nav a[data-key="${CSS.escape(event.key)}"]`);
    if (page) page.click();
    return;
  }
  const link = document.querySelector(`main a[data-key="${CSS.escape(event.key)}"]`);
  const row = document.querySelector("tr.at");
  switch (event.key) {
    case "g": leader = Date.now(); break;
    case "?": dialog.showModal(); break;
    case "/": {
      const search = document.querySelector("input[type=search]");
      if (search) search.select();
      break;
    }
    case "j": case "ArrowDown": if (event.key === "j" || row) move(1); else return; break;
    case "k": case "ArrowUp": if (event.key === "k" || row) move(-1); else return; break;
    case "Enter": {
      if (!row || event.target.closest("a, summary, button")) return;
      const target = row.querySelector("a:not(.toggle)");
      if (target) target.click();
      break;
    }
    case "ArrowRight": case "ArrowLeft": {
      const toggle = row && row.querySelector("a.toggle");
      if (!toggle || (toggle.getAttribute("aria-expanded") === "true") === (event.key === "ArrowRight")) return;
      toggle.click();
      break;
    }
    case "f": {
      const trace = row && row.querySelector("a.trace");
      if (!trace) return;
      trace.click();
      break;
    }
    case "n": node(1); break;
    case "p": node(-1); break;
    case " ": if (event.target.closest("a, summary, button")) return; hold(!held); break;
    default: if (link) link.click(); else return;
  }
  event.preventDefault();
});
