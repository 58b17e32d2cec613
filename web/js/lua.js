// Entry point `plimsoll/lua`: Lua scripts, memory stores and the `KV` API. `lua.d.ts` documents each call.

import { invalid, PlimsollError } from "./error.js";
import * as fields from "./fields.js";
import { createKv } from "./kv.js";
import { Run } from "./run.js";
import { Scheduler } from "./scheduler.js";

export { PlimsollError };

const ENGINE_OPTIONS = ["wasm", "now", "stores"];
const STORE_OPTIONS = { maxSize: fields.encodeNumber };
const RUN_OPTIONS = ["args", "modules", "name", "print", "signal", "timeoutMs"];

/** Frames of a Lua stack that belong to the code that runs the script. */
const RUNNER_FRAMES = /(\n\t\(\.\.\.tail calls\.\.\.\))?\n\t\[C\]: in (function 'xpcall'|anonymous function)(?!\n\t)/g;

export async function createEngine(options) {
  const {
    wasm = new URL("./lua.wasm", import.meta.url),
    now = Date.now,
    stores = { "app:cache": {} },
  } = fields.checkOptions(options, ENGINE_OPTIONS);

  const scheduler = await Scheduler.load(wasm, fields.checkType("now", now, "Function"));
  for (const [id, store] of Object.entries(fields.checkType("stores", stores, "Object"))) {
    // A random epoch keeps the versions of two engines apart.
    const epoch = crypto.getRandomValues(new Uint8Array(8));
    const storeOptions = fields.encodeOptions(store, STORE_OPTIONS);
    scheduler.instance.call("add_store", fields.encodeText("store", id), epoch, ...storeOptions);
  }
  return { KV: createKv(scheduler.instance), run: (script, options) => runScript(scheduler, script, options) };
}

async function runScript(scheduler, script, options) {
  const {
    args = [],
    modules = {},
    name = "script",
    print = (line) => console.log(line),
    signal,
    timeoutMs = Infinity,
  } = fields.checkOptions(options, RUN_OPTIONS);
  if (typeof print !== "function") throw invalid("print must be a function");
  if (signal && typeof signal.addEventListener !== "function") throw invalid("signal must be an AbortSignal");
  if (typeof timeoutMs !== "number" || !(timeoutMs > 0)) throw invalid("timeoutMs must be a positive number");

  const isStoppable = signal !== undefined || timeoutMs !== Infinity;
  const scriptFields = [
    script instanceof Uint8Array ? new Uint8Array(script) : fields.encodeText("script", script),
    fields.encodeText("name", name),
    encodeSettings(args, modules),
    fields.encodeNumber("isStoppable", Number(isStoppable)),
  ];
  const [result, kind, text] = await scheduler.runToEnd(new Run({ print, signal, timeoutMs }), scriptFields);
  if (result === undefined) throw toScriptError(fields.decodeName(kind), fields.decodeName(text));

  const json = fields.decodeText("the result", result);
  const rounded = findRoundedInteger(json);
  if (rounded) throw invalid(`the result of the script: JavaScript would round ${rounded}; return it as a string`);
  return JSON.parse(json);
}

/** Returns an integer in a JSON text that differs between Lua and JavaScript, whose numbers hold only 53 bits. */
function findRoundedInteger(json) {
  // After its escapes are removed, a string ends at the next quote.
  const withoutStrings = json.replaceAll(/\\./g, "").replaceAll(/"[^"]*"/g, "");
  const longIntegers = withoutStrings.match(/(?<![\d.])\d{16,}(?![\d.eE])/g) ?? [];
  return longIntegers.find((digits) => BigInt(Number(digits)) !== BigInt(digits));
}

/** Returns the settings that `prelude.lua` reads. */
function encodeSettings(args, modules) {
  fields.checkType("args", args, "Array");
  const sources = Object.entries(fields.checkType("modules", modules, "Object")).map(([name, source]) => {
    if (typeof source !== "string") throw invalid(`the module ${JSON.stringify(name)} must be a string`);
    if (!source.isWellFormed()) throw invalid(`the module ${JSON.stringify(name)} has a lone surrogate`);
    // As in a script, a byte order mark and a first line with `#` do not count.
    return [name, source.replace(/^\uFEFF?(#.*)?/, "")];
  });
  const seed = Math.floor(Math.random() * 2 ** 53);
  const settings = { args, arg_count: args.length, modules: Object.fromEntries(sources), seed };
  const bytes = fields.encodeJson("args", settings);
  const rounded = findRoundedInteger(fields.decodeText("args", bytes));
  if (rounded) throw invalid(`args: ${rounded} is too large to be exact; pass it as a string`);
  return bytes;
}

/** Converts a Lua error. Its text has the form `context: kind: message`, and ends with the stack. */
function toScriptError(kind, text) {
  const [heading] = text.split("\nstack traceback:", 1);
  const message = kind === "" ? heading : heading.replace(`${kind}: `, "");
  const luaStack = text.slice(heading.length + 1).replaceAll(RUNNER_FRAMES, "") || undefined;
  return Object.assign(new PlimsollError(kind, message), { luaStack });
}
