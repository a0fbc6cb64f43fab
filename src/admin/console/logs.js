
// --- the log view ----------------------------------------------------------------------------------------------------
// This file is appended to operate.js, and uses its functions.
/* global formatFailure, post, readEvents, readFailure */
/* exported fillLog */

// The delay before requesting a log again after its command exits or its connection closes.
const LOG_RETRY_MS = 5000;

// More lines would slow down the page. The oldest lines are removed first, and the view shows how many.
const LOG_LINES_MAX = 5000;

// New lines are added in batches, so that a busy log does not cause a layout for every chunk.
const LOG_RENDER_MS = 200;

// How much of the log is shown around a match.
const LOG_CONTEXT = { before: 200, after: 1000, beforeMs: 10000 };

// The number of matches that the console requests from each node.
const LOG_MATCHES_MAX = 1000;

// Each search starts a command, so wait for a pause in typing.
const LOG_TYPING_MS = 400;

function formatLogTime(time) {
  return new Date(time).toISOString().slice(0, 23).replace("T", " ");
}

function createLogRow(event) {
  const row = document.createElement("span");
  if (event.time !== null) {
    const time = document.createElement("time");
    time.textContent = formatLogTime(event.time);
    row.append(time);
  }
  row.append(event.line + "\n");
  return row;
}

// Calls `onEvents` for each chunk of the log. Returns the error message if the request was rejected.
async function readLog(log, parameters, signal, onEvents) {
  const address = new URL(log.dataset.logs, location.href);
  for (const [name, value] of Object.entries(parameters)) if (value) address.searchParams.set(name, value);
  try {
    const response = await post(address, {}, signal);
    if (!response.ok) return formatFailure(await readFailure(response));
    await readEvents(response, (events) => { if (events.length && !signal.aborted) onEvents(events); });
    return null;
  } catch {
    return "The console is not responding.";
  }
}

function setLogStatus(log, signal, text) {
  if (!signal.aborted) log.querySelector("[role=status]").textContent = text;
}

// Empties `pre`, and returns a function that appends lines to it.
function startLogTail(pre, signal) {
  const note = document.createElement("span");
  note.className = "omitted";
  pre.replaceChildren(note);
  let queued = [];
  let received = 0;
  const render = () => {
    if (signal.aborted || !note.isConnected) return;
    const isAtEnd = pre.scrollHeight - pre.scrollTop - pre.clientHeight < 8;
    pre.append(...queued.map(createLogRow));
    queued = [];
    for (let excess = pre.childElementCount - 1 - LOG_LINES_MAX; excess > 0; excess--) note.nextSibling.remove();
    const omitted = received - LOG_LINES_MAX;
    if (omitted > 0) note.textContent = `${omitted.toLocaleString("en")} earlier lines are not shown.`;
    if (isAtEnd) pre.scrollTop = pre.scrollHeight;
  };
  return (events) => {
    if (!queued.length) setTimeout(render, received ? LOG_RENDER_MS : 0);
    received += events.length;
    queued = queued.concat(events).slice(-LOG_LINES_MAX);
  };
}

async function followLog(log, since, signal) {
  const pre = log.querySelector("pre");
  pre.replaceChildren();
  while (!signal.aborted) {
    setLogStatus(log, signal, "Live. Times are in UTC.");
    // A new stream repeats the old lines, so keep them only until its first chunk arrives.
    let append = null;
    const failure = await readLog(log, { since }, signal, (events) => {
      append = append || startLogTail(pre, signal);
      append(events);
    });
    setLogStatus(log, signal, failure || "Not live. Retrying…");
    await new Promise((resolve) => setTimeout(resolve, LOG_RETRY_MS));
  }
}

// Shows a match with the lines around it, such as the rest of a traceback.
async function showLogContext(log, match, text, controller) {
  const pre = log.querySelector("pre");
  const addRows = (events) => events.map((event) => {
    const row = pre.appendChild(createLogRow(event));
    row.classList.toggle("found", event.line.toLowerCase().includes(text.toLowerCase()));
    return row;
  });
  pre.replaceChildren();
  // Show the match itself immediately, because its context may take seconds to arrive from a busy log.
  addRows([match])[0].classList.add("here");
  if (match.time === null) return;
  // With several nodes, each line starts with its node's name. The live log may no longer include that node.
  const prefix = /^([\w.-]+): /.exec(match.line);
  const isNodeSelected = new URL(log.dataset.logs, location.href).searchParams.get("on");
  const on = prefix && !isNodeSelected ? prefix[1] : "";
  const line = on ? match.line.slice(prefix[0].length) : match.line;
  const isMatch = (event) => event.time === match.time && event.line.endsWith(line);
  let before = [];
  let remaining = null;
  const since = new Date(match.time - LOG_CONTEXT.beforeMs).toISOString();
  const onEvents = (events) => {
    let here = null;
    if (remaining === null) {
      const index = events.findIndex(isMatch);
      before = before.concat(index < 0 ? events : events.slice(0, index)).slice(-LOG_CONTEXT.before);
      if (index < 0) {
        // The match has been rotated away if the log continues well past its time.
        if (events.some((event) => event.time > match.time + LOG_CONTEXT.beforeMs)) controller.abort();
        return;
      }
      pre.replaceChildren();
      here = addRows([...before, events[index]]).pop();
      here.classList.add("here");
      events = events.slice(index + 1);
      remaining = LOG_CONTEXT.after;
    }
    remaining -= addRows(events.slice(0, remaining)).length;
    if (here) pre.scrollTop = here.offsetTop - pre.clientHeight / 4;
    if (remaining > 0) return;
    const note = "Later lines are not shown. Clear the search to return to the live log.";
    addRows([{ time: null, line: note }])[0].className = "omitted";
    controller.abort();
  };
  let failure = await readLog(log, { since, on }, controller.signal, onEvents);
  // The prefix may be part of the line instead of a node's name, as in "error: ".
  if (on && remaining === null && !controller.signal.aborted) {
    before = [];
    failure = await readLog(log, { since }, controller.signal, onEvents);
  }
  if (failure) setLogStatus(log, controller.signal, failure);
}

// Searches the logs on the nodes, and returns the matches and any warnings or errors.
async function searchLog(log, search, since, signal) {
  const matches = [];
  const notes = [];
  const failure = await readLog(log, { search, since }, signal, (events) => {
    for (const event of events) {
      // The command's own messages have no time, but neither do lines that an older release recorded.
      const isOldMatch = !event.line.startsWith("warning: ") && event.line.toLowerCase().includes(search.toLowerCase());
      if (event.time !== null || isOldMatch) matches.push(event);
      else if (event.line) notes.push(event.line);
    }
  });
  return { matches, notes: failure ? [...notes, failure] : notes };
}

function fillLog(log, signal) {
  const search = log.querySelector("input[type=search]");
  const since = log.querySelector(".since");
  const list = log.querySelector(".matches");
  let found = { matches: [], notes: [] };
  let request = null;
  let timer = 0;

  const restart = () => {
    if (request) request.abort();
    request = new AbortController();
    return request;
  };
  const showMatch = () => {
    const controller = restart();
    const count = found.matches.length;
    const position = `Match ${list.selectedIndex + 1} of ${count >= LOG_MATCHES_MAX ? "the newest " : ""}${count}.`;
    setLogStatus(log, controller.signal, [position, ...found.notes].join(" "));
    showLogContext(log, found.matches[list.selectedIndex], search.value, controller);
  };
  const load = async () => {
    clearTimeout(timer);
    const own = restart().signal;
    list.hidden = true;
    if (!search.value) return followLog(log, since.value.trim(), own);
    setLogStatus(log, own, "Searching…");
    const result = await searchLog(log, search.value, since.value.trim(), own);
    if (own.aborted) return;
    found = result;
    if (!found.matches.length) {
      log.querySelector("pre").replaceChildren(found.notes.join("\n") || "No stored line contains this text.");
      return setLogStatus(log, own, found.notes.length ? "The search may be incomplete." : "No matches.");
    }
    const label = (match) => (match.time === null ? "" : formatLogTime(match.time) + "  ") + match.line.slice(0, 300);
    list.replaceChildren(...found.matches.map((match) => new Option(label(match))));
    list.hidden = false;
    list.selectedIndex = found.matches.length - 1;
    showMatch();
  };

  signal.addEventListener("abort", () => {
    clearTimeout(timer);
    request.abort();
  });
  search.addEventListener("input", () => {
    clearTimeout(timer);
    list.hidden = true;
    timer = setTimeout(load, LOG_TYPING_MS);
  }, { signal });
  search.addEventListener("keydown", (event) => {
    if (event.key !== "Enter") return;
    if (list.hidden) return load();
    list.selectedIndex = (list.selectedIndex + (event.shiftKey ? 1 : -1) + list.length) % list.length;
    showMatch();
  }, { signal });
  since.addEventListener("change", load, { signal });
  list.addEventListener("change", showMatch, { signal });
  load();
}
