// A minimal Media over QUIC (draft 18) subscriber that only supports the demo's test pattern.

const SETUP = 0x2f00, SUBSCRIBE = 0x03, REQUEST_ERROR = 0x05, PUBLISH_DONE = 0x0b;
const CHART_MS = 20000, LONG_PAUSE_MS = 200, STATUS_INTERVAL_MS = 200;

const element = (id) => document.getElementById(id);
const card = element("card");

// Encodes a varint. This page only sends values below 2^14.
const integer = (value) => (value < 0x80 ? [value] : [0x80 | (value >> 8), value & 0xff]);
const text = (ascii) => [...integer(ascii.length), ...new TextEncoder().encode(ascii)];
const message = (kind, body) => Uint8Array.from([...integer(kind), body.length >> 8, body.length & 0xff, ...body]);

// Reads from a stream, and throws at EOF.
class Reader {
  constructor(stream) {
    this.source = stream.getReader();
    this.rest = new Uint8Array();
  }

  async take(count) {
    const bytes = new Uint8Array(count);
    for (let filled = 0; filled < count; ) {
      if (!this.rest.length) this.rest = (await this.source.read()).value;
      if (!this.rest) throw new Error("the stream ended");
      const part = this.rest.subarray(0, count - filled);
      bytes.set(part, filled);
      filled += part.length;
      this.rest = this.rest.subarray(part.length);
    }
    return bytes;
  }

  // Decodes a varint. The first byte has one leading 1 bit for each additional byte.
  async integer() {
    const [first] = await this.take(1);
    const further = Math.clz32(~(first << 24));
    return (await this.take(further)).reduce((value, byte) => value * 256 + byte, first & (0xff >> further));
  }

  async bytes() {
    return this.take(await this.integer());
  }
}

async function watch({ balancer, fingerprint, namespace, track }) {
  if (!window.WebTransport) throw new Error("this browser does not support WebTransport");
  const value = Uint8Array.from(fingerprint.match(/../g), (digits) => parseInt(digits, 16));
  const serverCertificateHashes = [{ algorithm: "sha-256", value }];
  const session = new WebTransport(balancer, { protocols: ["moqt-18"], serverCertificateHashes });
  await session.ready;
  const control = (await session.createUnidirectionalStream()).getWriter();
  await control.write(message(SETUP, []));
  await Promise.all([subscribe(session, namespace.split("/"), track), acceptStreams(session), control.closed]);
}

// Throws with the server's reason when the subscription is rejected or ends.
async function subscribe(session, fields, track) {
  const stream = await session.createBidirectionalStream();
  const request = [0, fields.length, ...fields.flatMap(text), ...text(track), 0];
  await stream.writable.getWriter().write(message(SUBSCRIBE, request));
  const reader = new Reader(stream.readable);
  for (;;) {
    const kind = await reader.integer();
    const [high, low] = await reader.take(2);
    if (kind === REQUEST_ERROR || kind === PUBLISH_DONE) break;
    await reader.take(high * 256 + low);
  }
  // In both messages, two integers precede the reason.
  await reader.integer();
  await reader.integer();
  throw new Error(new TextDecoder().decode(await reader.bytes()));
}

async function acceptStreams(session) {
  const streams = session.incomingUnidirectionalStreams.getReader();
  for (let next; !(next = await streams.read()).done; ) {
    // Reading always throws eventually, because the group ends or its relay dies.
    readGroup(new Reader(next.value)).catch(() => {});
  }
}

let newest = { group: -1, object: 0 };

async function readGroup(reader) {
  if ((await reader.integer()) === SETUP) return;
  const [_alias, group] = [await reader.integer(), await reader.integer()];
  for (let object = 0; ; object++) {
    object += await reader.integer();
    const runs = await reader.bytes();
    // After a failover, the new relay may resend the start of a group.
    if ((group - newest.group || object - newest.object) <= 0) continue;
    newest = { group, object };
    drawFrame(runs);
    countFrame(performance.now());
  }
}

const image = new ImageData(card.width, card.height);

// Frames are run-length encoded. Each run is a pixel count followed by red, green and blue.
function drawFrame(runs) {
  const pixels = new DataView(image.data.buffer), coded = new DataView(runs.buffer);
  for (let run = 0, at = 0; run < runs.length; run += 4) {
    const colour = (coded.getUint32(run) << 8) | 0xff;
    for (let left = runs[run]; left > 0; left--, at += 4) pixels.setUint32(at, colour);
  }
  card.getContext("2d").putImageData(image, 0, 0);
}

const arrivals = [];
let frames = 0, longest = 0;

function countFrame(now) {
  const pause = now - (arrivals.at(-1)?.at ?? now);
  arrivals.push({ at: now, pause });
  while (arrivals[0].at < now - CHART_MS) arrivals.shift();
  longest = Math.max(longest, pause);
  element("frames").textContent = ++frames;
  show("silence", `${Math.round(longest)} ms`);
  drawPauses(now);
}

function drawPauses(now) {
  const chart = element("pauses"), pen = chart.getContext("2d"), style = getComputedStyle(chart);
  const [usual, long] = ["--accent", "--bad"].map((name) => style.getPropertyValue(name));
  const scale = chart.width / CHART_MS;
  pen.clearRect(0, 0, chart.width, chart.height);
  pen.textAlign = "right";
  pen.font = `600 24px ${style.fontFamily}`;
  for (const { at, pause } of arrivals) {
    const right = chart.width - (now - at) * scale, height = Math.min(pause / 1000, 1) * chart.height;
    pen.fillStyle = pause < LONG_PAUSE_MS ? usual : long;
    pen.fillRect(right, chart.height, -pause * scale, -height);
    if (pause >= LONG_PAUSE_MS) pen.fillText(`${Math.round(pause)} ms`, right - pause * scale - 8, chart.height - height + 20);
  }
}

// Only updates text that changed, so that screen readers do not announce it again.
function show(id, words) {
  if (element(id).textContent !== words) element(id).textContent = words;
}

function showStatus({ relay, reason, relays, is_ready }) {
  show("relay", relay ?? "–");
  show("reason", reason);
  show("kill", is_ready ? `Kill ${relay}` : "Waiting for both relays");
  element("kill").disabled = !is_ready;
  for (const row of element("relays").children) {
    const state = relays[row.dataset.name] ?? "unknown";
    row.classList.toggle("in-use", row.dataset.name === relay);
    Object.assign(row.lastChild, { textContent: state, className: { up: "good", down: "bad" }[state] ?? "warn" });
  }
}

async function followStatus() {
  try {
    showStatus(await (await fetch("/status")).json());
    setTimeout(followStatus, STATUS_INTERVAL_MS);
  } catch {
    showStatus({ reason: "The demo has ended.", relays: {} });
  }
}

element("kill").addEventListener("click", () => fetch("/kill", { method: "POST" }));
followStatus();
watch(card.dataset).catch((error) => {
  const advice = frames ? "Reload to subscribe again." : "Open this page in a recent Chrome, Chromium or Edge on the machine that runs the demo.";
  show("failure", `No video (${error.message}). ${advice}`);
});
