// Runs the engine outside the thread of the page. `main.js` is the other side.

import { createEngine, PlimsollError } from "../js/lua.js";
import previewScript from "./previews.lua";

const TIMEOUT_MS = 10_000;
const OUTPUT_LINES_MAX = 1000;
const TEXT_LENGTH_MAX = 50_000;
const REFRESH_MS = 250;

const enginePromise = loadEngine();
/** Controller of the running script, or undefined. */
let controller;
let refreshTimer;

onmessage = ({ data }) => (data.type === "run" ? run(data.script) : controller?.abort());
sendEntries();

async function loadEngine() {
  // `build.js` defines WASM_GZIP_BASE64.
  const text = atob(WASM_GZIP_BASE64);
  const gzip = new Uint8Array(text.length).map((_, index) => text.charCodeAt(index));
  const stream = new Blob([gzip]).stream().pipeThrough(new DecompressionStream("gzip"));
  return createEngine({ wasm: await new Response(stream).arrayBuffer() });
}

async function run(script) {
  controller = new AbortController();
  scheduleRefresh(REFRESH_MS);
  const ending = await runToEnd(script, controller.signal);
  controller = undefined;
  postMessage(ending);
  await sendEntries();
}

/** Runs a script, and returns the message that reports its ending. */
async function runToEnd(script, signal) {
  let engine;
  try {
    engine = await enginePromise;
    const startMs = performance.now();
    const result = await engine.run(script, { print: createPrinter(), signal, timeoutMs: TIMEOUT_MS });
    return { type: "returned", json: formatResult(result), durationMs: Math.ceil(performance.now() - startMs) };
  } catch (error) {
    if (engine && hasCrashed(engine)) return { type: "crashed", error: describe(error) };
    return error === signal.reason ? { type: "stopped" } : { type: "failed", error: describe(error) };
  }
}

/** Returns a `print` callback that stops the script when its output reaches a limit. */
function createPrinter() {
  let linesLeft = OUTPUT_LINES_MAX;
  let lengthLeft = TEXT_LENGTH_MAX;
  return (line) => {
    if (linesLeft > 0 && lengthLeft > 0) postMessage({ type: "printed", line: line.slice(0, lengthLeft) });
    linesLeft -= 1;
    lengthLeft -= line.length;
    if (linesLeft >= 0 && lengthLeft >= 0) return;
    const [count, unit] = linesLeft < 0 ? [OUTPUT_LINES_MAX, "lines"] : [TEXT_LENGTH_MAX, "characters"];
    throw new PlimsollError("", `the script was stopped after printing ${formatCount(count)} ${unit}; print less`);
  };
}

/** Sends previews of the entries, and repeats that while they can change. */
async function sendEntries() {
  let engine;
  try {
    engine = await enginePromise;
    const startMs = performance.now();
    const entries = await engine.run(previewScript, { args: [engine.KV.namespaces()] });
    postMessage({ type: "entries", entries });
    // Large values are slow to read. A longer pause leaves most of the time to the user's script.
    if (controller || canExpire(entries)) scheduleRefresh(REFRESH_MS + 4 * (performance.now() - startMs));
  } catch (error) {
    postMessage({ type: engine && hasCrashed(engine) ? "crashed" : "unreadable", error: describe(error) });
  }
}

function scheduleRefresh(delayMs) {
  clearTimeout(refreshTimer);
  refreshTimer = setTimeout(sendEntries, delayMs);
}

/** Returns true if a shown entry has a deadline, or if entries are left out, which may have one. */
function canExpire({ namespaces, omitted_namespaces: omitted, store }) {
  const canChange = (group) => group.has_more || group.rows.some((row) => row.expires_at !== undefined);
  return omitted > 0 || [...namespaces, store].some(canChange);
}

/** Tests the engine with a call. The kind of an error is no proof, because a script can raise `Internal` itself. */
function hasCrashed(engine) {
  try {
    engine.KV.namespace("test").get("test");
    return false;
  } catch (error) {
    return error.kind === "Internal";
  }
}

function formatResult(result) {
  const line = JSON.stringify(result);
  return shorten(line.length <= 60 ? line : JSON.stringify(result, null, 2));
}

function describe({ kind = "", message, luaStack = "" }) {
  return { kind: shorten(kind, 100), message: shorten(message), luaStack: shorten(luaStack) };
}

function shorten(text, lengthMax = TEXT_LENGTH_MAX) {
  if (text.length <= lengthMax) return text;
  return `${text.slice(0, lengthMax)}… (shortened from ${formatCount(text.length)} characters)`;
}

function formatCount(count) {
  return count.toLocaleString("en");
}
