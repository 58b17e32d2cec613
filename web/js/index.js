// Entry point `plimsoll`: the `KV` API alone. `index.d.ts` documents each call.

import { checkOptions, checkType } from "./fields.js";
import { Instance } from "./instance.js";
import { createKv } from "./kv.js";

export { PlimsollError } from "./error.js";

export async function createEngine(options) {
  const { wasm = new URL("./kv.wasm", import.meta.url), now = Date.now } = checkOptions(options, ["wasm", "now"]);
  return { KV: createKv(await Instance.load(wasm, checkType("now", now, "Function"))) };
}
