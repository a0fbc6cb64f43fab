// What an operator does: the key, the forms of operations, and the parts of a page that only the key opens.
// All text from the cluster is added as text, never as markup.

const dialog = document.getElementById("operation");

// --- the key ----------------------------------------------------------------------------------------------------------

// The name of the operator, or null for a reader.
let operator = null;

// Storage belongs to this origin with its port. A token never expires, so it stays only as long as its tab.
function key() {
  return sessionStorage.getItem("token") || localStorage.getItem("key");
}

// Without a secret, the browser sends the password that it has asked for, if there is one.
function post(address, values, signal, secret = key()) {
  const headers = secret ? { Authorization: "Bearer " + secret } : {};
  return fetch(address, { method: "POST", headers, body: new URLSearchParams(values), signal });
}

async function operatorOf(secret) {
  const answer = await post("/operator", {}, undefined, secret);
  return answer.ok ? (await answer.json()).data.operator : null;
}

// Keeps a secret if it is an operator's. Any web page can link here with another key, which must not replace a good one.
async function adopt(storage, name, secret) {
  if (await operatorOf(secret) === null) return false;
  sessionStorage.removeItem("token");
  storage.setItem(name, secret);
  return true;
}

async function findOperator() {
  if (location.hash.startsWith("#key=")) {
    const offered = location.hash.slice("#key=".length);
    history.replaceState(null, "", location.pathname + location.search);
    await adopt(localStorage, "key", offered);
  }
  const name = await operatorOf(key());
  if (name !== null || !key()) return name;
  // A key that has expired would delay every page, and hide the browser's password.
  sessionStorage.removeItem("token");
  localStorage.removeItem("key");
  return operatorOf(null);
}

async function identify() {
  try {
    operator = await findOperator();
  } catch (error) {
    // The bar already says that the node does not answer.
    return;
  }
  const badge = document.querySelector("header .operator");
  badge.textContent = operator || "read-only";
  badge.title = operator ? "Signed in as " + operator : "To make changes and read logs, open the console with postroad console --web";
  fillParts();
}

async function failureOf(answer) {
  const text = await answer.text();
  try {
    return JSON.parse(text).error;
  } catch (error) {
    return { code: String(answer.status), message: text };
  }
}

async function parsePage(answer) {
  return new DOMParser().parseFromString(await answer.text(), "text/html");
}

function sentenceOf(failure) {
  return failure.message + " (" + failure.code + ")" + (failure.hint ? ". " + failure.hint : "");
}

// Calls `take` with the events of each part of an answer as it arrives.
async function readEvents(answer, take) {
  const reader = answer.body.getReader();
  const decoder = new TextDecoder();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const lines = (rest + decoder.decode(value, { stream: true })).split("\n");
    rest = lines.pop();
    take(lines.map((line) => JSON.parse(line)));
  }
}

// More lines would make the page slow. The oldest go first.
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

// --- forms ------------------------------------------------------------------------------------------------------------

// Ends the following of the command that a form has started. The command itself goes on.
let following = null;

async function openForm(address) {
  try {
    const answer = await fetch(address, { headers: { Accept: "text/html" } });
    const form = (await parsePage(answer)).querySelector("form.operation");
    if (!form) throw new Error("no form");
    dialog.replaceChildren(form);
    form.querySelector(".rights").hidden = operator !== null;
    dialog.showModal();
    // A key that is pressed once too often must not confirm a loss.
    const first = form.querySelector(".inputs :is(input:not([type=hidden]), select)");
    (first || form.querySelector("[value=close]")).focus();
  } catch (error) {
    // Its own page says what is wrong.
    location.href = address;
  }
}

dialog.addEventListener("close", () => {
  if (following) following.abort();
  // The output may have an invitation's token.
  if (!dialog.open) dialog.replaceChildren();
});

function valuesOf(form, step) {
  return [...new FormData(form), ["step", step]];
}

let lastShown = 0;
let typing = 0;

async function showCommand(form) {
  const own = ++lastShown;
  const answer = await post(form.getAttribute("action"), valuesOf(form, "show")).catch(() => null);
  const text = answer && (answer.ok ? (await answer.json()).data.command : sentenceOf(await failureOf(answer)));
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
  // A plain yes needs only the button.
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
  const answer = await post("/answer", { id: box.dataset.id, answer: isConfirmed ? typed.value : "" }).catch(() => null);
  if (answer && !answer.ok) setOutcome(form, "bad", sentenceOf(await failureOf(answer)));
}

// Shows what a command does, and returns its last event.
async function followCommand(form, answer) {
  const output = form.querySelector(".output");
  let ended = { is_done: false, text: "Connection lost. Changes that the cluster already accepted will continue." };
  await readEvents(answer, (events) => {
    for (const event of events) {
      if (event.line !== undefined) {
        output.hidden = false;
        addLines(output, [event.line]);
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
    const isAccepted = await adopt(sessionStorage, "token", token.value.trim()).catch(() => false);
    token.value = "";
    if (!isAccepted) {
      setOutcome(form, "bad", "This is not a valid token with the operate role. Nothing was changed.");
      return;
    }
    await identify();
  }
  // Once the inputs are disabled, the form has no values to show.
  clearTimeout(typing);
  showCommand(form);
  const values = valuesOf(form, button.value);
  const output = form.querySelector(".output");
  output.replaceChildren();
  output.hidden = true;
  form.querySelector("[value=close]").focus();
  setBusy(form, true);
  setOutcome(form, "", "Running…");
  following = new AbortController();
  const answer = await post(form.getAttribute("action"), values, following.signal).catch(() => null);
  let ended = { is_done: false, text: "The console is not responding. Check the page before you try again." };
  if (answer) {
    form.querySelector(".rights").hidden = answer.status !== 403;
    ended = answer.ok ? await followCommand(form, answer) : { is_done: false, text: sentenceOf(await failureOf(answer)) };
  }
  form.querySelector(".question").hidden = true;
  setOutcome(form, ended.is_done ? "good" : "bad", ended.text);
  form.querySelector(".steps").scrollIntoView({ block: "nearest" });
  // A form that has done its work is not sent twice.
  if (button.value === "run" && ended.is_done) return;
  setBusy(form, false);
}

function moveRow(form, button) {
  const row = button.closest("li");
  if (button.value === "up" && row.previousElementSibling) row.after(row.previousElementSibling);
  if (button.value === "down" && row.nextElementSibling) row.before(row.nextElementSibling);
  showCommand(form);
}

function press(form, button) {
  switch (button.value) {
    case "up": case "down": moveRow(form, button); break;
    case "confirm": reply(form, true); break;
    case "decline": reply(form, false); break;
    case "close": if (dialog.open) dialog.close(); else location.href = "/"; break;
  }
}

// It captures, so that the other script does not open the form as a page.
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
    clearTimeout(typing);
    typing = setTimeout(() => showCommand(event.target.form), 200);
  }
  if (event.target.matches(".log input")) findInLog(event.target.closest(".log"), 0);
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  if (event.target.matches(".question input")) {
    event.preventDefault();
    reply(event.target.form, true);
  }
  if (event.target.matches(".log input")) findInLog(event.target.closest(".log"), event.shiftKey ? 1 : -1);
});

// --- the parts of a page that need the key ------------------------------------------------------------------------------

// How long a log rests before it is asked for again, after its command or its connection has ended.
const LOG_RETRY_MS = 5000;

// Marks the lines with the text that is searched, and goes `by` of them from the one in view; 0 goes to the last.
function findInLog(log, by) {
  const text = log.querySelector("input").value.toLowerCase();
  const pre = log.querySelector("pre");
  const found = [];
  for (const row of pre.children) {
    const isFound = text !== "" && row.textContent.toLowerCase().includes(text);
    row.classList.toggle("found", isFound);
    if (isFound) found.push(row);
  }
  const before = pre.querySelector(".here");
  const start = found.indexOf(before);
  const index = by === 0 || start < 0 ? found.length - 1 : (start + by + found.length) % found.length;
  if (before) before.classList.remove("here");
  const count = found.length ? index + 1 + " of " + found.length : "not found";
  log.querySelector("[role=status]").textContent = text ? count : "";
  if (!found.length) return;
  found[index].classList.add("here");
  pre.scrollTop = found[index].offsetTop - pre.clientHeight / 4;
}

async function fillLog(log, signal) {
  const pre = log.querySelector("pre");
  pre.replaceChildren();
  while (!signal.aborted) {
    try {
      const answer = await post(log.dataset.logs, {}, signal);
      if (answer.ok) {
        // The new lines repeat the old ones, which stay until then.
        let isFirst = true;
        await readEvents(answer, (events) => {
          if (isFirst) pre.replaceChildren();
          isFirst = false;
          addLines(pre, events.map((event) => event.line));
        });
      } else {
        pre.replaceChildren(sentenceOf(await failureOf(answer)));
        if (answer.status === 403) return;
      }
    } catch (error) {
      // The bar says when the console does not answer.
    }
    await new Promise((resolve) => setTimeout(resolve, LOG_RETRY_MS));
  }
}

async function fillFragment(part, signal) {
  part.replaceChildren("Querying the hosts…");
  try {
    const answer = await post(part.dataset.fragment, {}, signal);
    // The console has made this markup, as it makes that of the page.
    if (answer.ok) part.replaceChildren(...(await parsePage(answer)).body.childNodes);
    else part.replaceChildren(sentenceOf(await failureOf(answer)));
  } catch (error) {
    if (!signal.aborted) part.replaceChildren("The console is not responding.");
  }
}

// The parts that are filled in, each with the value of `own` for which that was begun.
const parts = new Map();

function fillParts() {
  // A hidden page costs nothing, and leaves the browser's few connections to the others.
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
window.addEventListener("hashchange", identify);
identify();
