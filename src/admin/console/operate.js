// Operator features: authentication, operation forms, and the page sections that require a key.
// All text from the cluster is added as text, never as markup.
/* global fetchIdentity, fillLog, readLines, request, storeSecret, storedSecret */

const dialog = document.getElementById("operation");

// --- authentication --------------------------------------------------------------------------------------------------

// The operator's name, or null in a read-only session.
let operator = null;

function post(address, values, signal) {
  return request(address, { method: "POST", body: new URLSearchParams(values), signal });
}

let lastIdentified = 0;

async function identify() {
  const own = ++lastIdentified;
  // If this fails, the header already shows that the node is not responding.
  const identity = await fetchIdentity(storedSecret()).catch(() => null);
  if (!identity || own !== lastIdentified) return;
  operator = identity.operator;
  const badge = document.querySelector("header .operator");
  badge.textContent = operator || (identity.reader ? "read-only" : "not signed in");
  badge.title = operator ? "Signed in as " + operator : "To make changes and read logs, open the console with postroad console --web";
  fillParts();
}

async function readFailure(response) {
  const text = await response.text();
  try {
    return JSON.parse(text).error;
  } catch {
    return { code: String(response.status), message: text };
  }
}

async function parsePage(response) {
  return new DOMParser().parseFromString(await response.text(), "text/html");
}

function formatFailure(failure) {
  return failure.message + " (" + failure.code + ")" + (failure.hint ? ". " + failure.hint : "");
}

// Calls `onEvents` with the events in each chunk of a streamed response.
function readEvents(response, onEvents) {
  return readLines(response, (lines) => onEvents(lines.map((line) => JSON.parse(line))));
}

// More lines would slow down the page. The oldest lines are dropped first.
const LINES_MAX = 5000;

function addLines(pre, lines) {
  const isAtEnd = pre.scrollHeight - pre.scrollTop - pre.clientHeight < 8;
  for (const line of lines) {
    const row = document.createElement("span");
    row.textContent = line + "\n";
    pre.append(row);
  }
  while (pre.childNodes.length > LINES_MAX) pre.firstChild.remove();
  if (isAtEnd) pre.scrollTop = pre.scrollHeight;
}

// --- forms -----------------------------------------------------------------------------------------------------------

// Aborts the output stream of the command that a form started. The command itself keeps running.
let following = null;

async function openForm(address) {
  try {
    const response = await request(address, { headers: { Accept: "text/html" } });
    const form = (await parsePage(response)).querySelector("form.operation");
    if (!form) throw new Error("no form");
    dialog.replaceChildren(form);
    form.querySelector(".rights").hidden = operator !== null;
    hideUnusedFields(form);
    dialog.showModal();
    // Keep the focus off the submit button, so that a stray key press cannot confirm data loss.
    const first = form.querySelector(".inputs :is(input:not([type=hidden]), select)");
    (first || form.querySelector("[value=close]")).focus();
  } catch {
    // The form's standalone page shows the error.
    location.href = address;
  }
}

dialog.addEventListener("close", () => {
  if (following) following.abort();
  // The output may contain a join token.
  if (!dialog.open) dialog.replaceChildren();
});

// Whether a field applies, given the values of the other fields. The keys are the conditions in labels.rs.
const CONDITIONS = {
  "one-replica": (values) => !CONDITIONS["several-replicas"](values),
  "several-replicas": (values) => Number(values.get("replicas")) > 1,
  "strict": (values) => CONDITIONS["one-replica"](values) && values.get("mode") !== "available",
  "not-strict": (values) => !CONDITIONS["strict"](values),
  "several-nodes": (values) => values.getAll("on").filter(Boolean).length > 1,
  "preferred-node": (values) => CONDITIONS["several-nodes"](values) && values.get("unordered") !== "on",
  "no-container": (values) => !values.get("container"),
  "no-project": (values) => !values.get("project"),
};

// A field that is set stays visible even if it does not apply, because the command may reject its value.
function hideUnusedFields(form) {
  const values = new FormData(form);
  for (const field of form.querySelectorAll("[data-condition]")) {
    const input = field.querySelector("[name]");
    const isSet = input.value !== "" && input.value !== field.dataset.default;
    field.hidden = !CONDITIONS[field.dataset.condition](values) && !isSet && input !== document.activeElement;
  }
}

// Marks the output lines that are commands to run on another host.
const JOIN_COMMAND = "POSTROAD_JOIN_TOKEN=";

function addCommand(form, text) {
  const command = form.querySelector(".same .command").cloneNode(true);
  command.querySelector("code").textContent = text;
  command.querySelector("button").textContent = "Copy";
  form.querySelector(".output").append(command);
}

async function copyCommand(button) {
  const code = button.previousElementSibling;
  const setLabel = (label) => { button.textContent = label; };
  try {
    await navigator.clipboard.writeText(code.textContent);
    setLabel("Copied");
  } catch {
    // The browser denied access to the clipboard.
    getSelection().selectAllChildren(code);
    setLabel("Press Ctrl+C");
  }
  setTimeout(() => setLabel("Copy"), 3000);
}

function formValues(form, step) {
  return [...new FormData(form), ["step", step]];
}

let lastShown = 0;
let typing = 0;

async function showCommand(form) {
  const own = ++lastShown;
  const response = await post(form.getAttribute("action"), formValues(form, "show")).catch(() => null);
  const text = response && (response.ok ? (await response.json()).data.command : formatFailure(await readFailure(response)));
  if (text && own === lastShown) form.querySelector(".same code").textContent = text;
}

function setOutcome(form, style, text) {
  const outcome = form.querySelector(".outcome");
  outcome.className = "outcome " + style;
  if (outcome.textContent !== text) outcome.textContent = text;
}

function setBusy(form, isBusy) {
  form.querySelector(".inputs").disabled = isBusy;
  for (const button of form.querySelectorAll("[name=step]")) button.disabled = isBusy;
}

function ask(form, question) {
  const box = form.querySelector(".question");
  box.dataset.id = question.id;
  box.querySelector("p").textContent = question.text;
  box.querySelector("b").textContent = question.word;
  // A yes/no question only needs the button.
  const isPlain = question.word === "yes";
  box.querySelector("label").hidden = isPlain;
  box.querySelector("input").value = isPlain ? question.word : "";
  box.hidden = false;
  setOutcome(form, "", "");
  box.querySelector(isPlain ? "[value=decline]" : "input").focus();
}

async function reply(form, isConfirmed) {
  const box = form.querySelector(".question");
  const typed = box.querySelector("input");
  if (isConfirmed && typed.value.trim() !== box.querySelector("b").textContent) {
    setOutcome(form, "bad", "The confirmation text does not match. Nothing has been changed yet.");
    typed.focus();
    return;
  }
  box.hidden = true;
  form.querySelector("[value=close]").focus();
  setOutcome(form, "", "Running…");
  const response = await post("/answer", { id: box.dataset.id, answer: isConfirmed ? typed.value : "" }).catch(() => null);
  if (response && !response.ok) setOutcome(form, "bad", formatFailure(await readFailure(response)));
}

// Streams a command's output, and returns its final event.
async function followCommand(form, response) {
  const output = form.querySelector(".output");
  let ended = { is_done: false, text: "Connection lost. Changes that the cluster already accepted will continue." };
  await readEvents(response, (events) => {
    for (const event of events) {
      if (event.line !== undefined) {
        output.hidden = false;
        if (event.line.trim().startsWith(JOIN_COMMAND)) addCommand(form, event.line.trim());
        else addLines(output, [event.line]);
      }
      if (event.question) ask(form, event.question);
      if (event.waiting) setOutcome(form, "", event.waiting);
      if (event.ended) ended = event.ended;
    }
  }).catch(() => null);
  return ended;
}

async function run(form, button) {
  const token = form.querySelector(".rights input");
  if (token.value) {
    const isAccepted = await storeSecret(sessionStorage, "token", token.value.trim(), "operator").catch(() => false);
    token.value = "";
    if (!isAccepted) {
      setOutcome(form, "bad", "This is not a valid token with the operate role. Nothing was changed.");
      return;
    }
  }
  // Update the command preview now, because disabled inputs are omitted from the form data.
  clearTimeout(typing);
  showCommand(form);
  const values = formValues(form, button.value);
  const output = form.querySelector(".output");
  output.replaceChildren();
  output.hidden = true;
  form.querySelector("[value=close]").focus();
  setBusy(form, true);
  setOutcome(form, "", "Running…");
  following = new AbortController();
  const response = await post(form.getAttribute("action"), values, following.signal).catch(() => null);
  let ended = { is_done: false, text: "The console is not responding. Check the page before you try again." };
  if (response) {
    form.querySelector(".rights").hidden = response.status !== 403;
    ended = response.ok ? await followCommand(form, response) : { is_done: false, text: formatFailure(await readFailure(response)) };
  }
  form.querySelector(".question").hidden = true;
  setOutcome(form, ended.is_done ? "good" : "bad", ended.text);
  form.querySelector(".steps").scrollIntoView({ block: "nearest" });
  // Leave the form disabled after it succeeds, so that it cannot be submitted twice.
  if (button.value === "run" && ended.is_done) return;
  setBusy(form, false);
}

// A form can also be a page of its own.
function prepareForms() {
  document.querySelectorAll("main form.operation").forEach(hideUnusedFields);
}

prepareForms();
document.addEventListener("shown", prepareForms);

function moveRow(form, button) {
  const row = button.closest("li");
  if (button.value === "up" && row.previousElementSibling) row.after(row.previousElementSibling);
  if (button.value === "down" && row.nextElementSibling) row.before(row.nextElementSibling);
  showCommand(form);
}

function press(form, button) {
  switch (button.value) {
    case "up": case "down": moveRow(form, button); break;
    case "copy": copyCommand(button); break;
    case "confirm": reply(form, true); break;
    case "decline": reply(form, false); break;
    case "close": if (dialog.open) dialog.close(); else location.href = "/"; break;
  }
}

// Listen in the capture phase, so that script.js does not navigate to the form's page.
document.addEventListener("click", (event) => {
  const link = event.target.closest('a[href^="/do/"]');
  const isPlain = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
  if (link && isPlain) {
    event.preventDefault();
    openForm(link.getAttribute("href"));
  }
  const button = event.target.closest("form.operation button[type=button]");
  if (button) press(button.form, button);
}, true);

document.addEventListener("submit", (event) => {
  if (!event.target.matches(".operation")) return;
  event.preventDefault();
  run(event.target, event.submitter || event.target.querySelector("[name=step]"));
});

document.addEventListener("input", (event) => {
  if (event.target.closest(".operation .inputs")) {
    hideUnusedFields(event.target.form);
    clearTimeout(typing);
    typing = setTimeout(() => showCommand(event.target.form), 200);
  }
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  if (event.target.matches(".question input")) {
    event.preventDefault();
    reply(event.target.form, true);
  }
});

// --- page sections that require a key --------------------------------------------------------------------------------

async function fillFragment(part, signal) {
  part.replaceChildren("Querying the hosts…");
  try {
    const response = await post(part.dataset.fragment, {}, signal);
    // This markup is trusted, because the console rendered it like the rest of the page.
    if (response.ok) part.replaceChildren(...(await parsePage(response)).body.childNodes);
    else part.replaceChildren(formatFailure(await readFailure(response)));
  } catch {
    if (!signal.aborted) part.replaceChildren("The console is not responding.");
  }
}

// The sections that are being loaded, each with the value that `own` had when loading started.
const parts = new Map();

function fillParts() {
  // Hidden tabs load nothing, which saves work and frees the browser's limited connections for other tabs.
  const wanted = operator !== null && !document.hidden ? Array.from(document.querySelectorAll("[data-own]")) : [];
  for (const [part, { own, controller }] of parts) {
    if (wanted.includes(part) && part.dataset.own === own) continue;
    controller.abort();
    parts.delete(part);
  }
  for (const part of wanted) {
    if (parts.has(part)) continue;
    const controller = new AbortController();
    parts.set(part, { own: part.dataset.own, controller });
    if (part.dataset.logs) fillLog(part, controller.signal);
    else fillFragment(part, controller.signal);
  }
}

document.addEventListener("shown", fillParts);
document.addEventListener("visibilitychange", fillParts);
document.addEventListener("credential", identify);
identify();
