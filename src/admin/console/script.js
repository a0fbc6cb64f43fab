// Live updates and keyboard shortcuts. The pages also work without JavaScript.
"use strict";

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

function follow() {
  if (stream) stream.close();
  // Form results are not updated. Neither are hidden tabs, so they put no load on the node and use none of the six
  // connections that a browser allows per origin.
  if (document.body.dataset.still !== undefined || document.hidden) return;
  stream = new EventSource("/live" + location.pathname + location.search);
  stream.addEventListener("page", (event) => {
    lastUpdate = Date.now();
    const text = JSON.parse(event.data);
    if (held) waiting = text;
    else show(text);
  });
  stream.addEventListener("same", () => { lastUpdate = Date.now(); });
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

follow();
setInterval(tick, 1000);
document.addEventListener("visibilitychange", follow);

// --- client-side navigation -----------------------------------------------------------------------------------------

let newest = 0;

async function go(address, push) {
  const own = ++newest;
  try {
    const response = await fetch(address, { headers: { Accept: "text/html" } });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    // Responses can arrive out of order while the user types. Only the latest request counts.
    if (own !== newest) return;
    const fresh = page.getElementById("live");
    if (!fresh) throw new Error("no page");
    if (push) history.pushState(null, "", response.redirected ? response.url : address);
    document.title = page.title;
    document.body.dataset.path = page.body.dataset.path;
    delete document.body.dataset.still;
    document.querySelector("header nav").replaceWith(page.querySelector("header nav"));
    hold(false);
    lastUpdate = Date.now();
    show(fresh.innerHTML);
    follow();
  } catch {
    if (own === newest) location.href = address;
  }
}

window.addEventListener("popstate", () => go(location.href, false));
document.addEventListener("click", (event) => {
  const link = event.target.closest("a");
  const plain = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
  if (!link || !plain || event.defaultPrevented) return;
  // Read the attribute, because the `href` property of an SVG link is not a string.
  const to = new URL(link.getAttribute("href"), location.href);
  if (to.origin !== location.origin || link.hasAttribute("download") || to.hash) return;
  event.preventDefault();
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
