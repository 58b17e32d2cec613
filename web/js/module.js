// Loads the WebAssembly module and calls its operations. `src/lib.rs` is the other side.

import { PlimsollError } from "./error.js";

/** Instance of the WebAssembly module, with its own entries. */
export class Instance {
  #exports;
  #now;

  static async load(wasm, now) {
    wasm ??= await readFile(new URL("./kv.wasm", import.meta.url));
    const module = wasm instanceof WebAssembly.Module ? wasm : await WebAssembly.compile(wasm);
    const { exports } = await WebAssembly.instantiate(module);
    return new Instance(exports, now);
  }

  constructor(exports, now) {
    this.#exports = exports;
    this.#now = now;
  }

  /** Calls an operation. Each argument and result is a `Uint8Array`, or undefined. */
  call(operation, ...fields) {
    // Read the clock first. If it throws, no arguments are left over for the next call.
    const nowMs = Number(this.#now());
    for (const field of fields) this.#addArgument(field);
    const hasSucceeded = this.#exports[operation](nowMs);

    const count = this.#exports.result_count();
    const results = Array.from({ length: count }, (_, index) => this.#copyResult(index));
    if (hasSucceeded) return results;
    const [kind, message] = results.map((bytes) => new TextDecoder().decode(bytes));
    throw new PlimsollError(kind, message);
  }

  #addArgument(bytes) {
    if (bytes === undefined) return this.#exports.add_absent_argument();
    // WebAssembly would wrap a length of more than 32 bits around. The largest length fails instead.
    const address = this.#exports.add_argument(Math.min(bytes.length, 2 ** 32 - 1));
    if (address === 0) throw new PlimsollError("Unavailable", `out of memory for ${bytes.length} bytes`);
    this.#view(address, bytes.length).set(bytes);
  }

  #copyResult(index) {
    const address = this.#exports.result_address(index);
    if (address === 0) return undefined;
    return this.#view(address, this.#exports.result_length(index)).slice();
  }

  /** The view is valid only until the module's memory grows. */
  #view(address, length) {
    // An address above 2 GiB arrives as a negative number.
    return new Uint8Array(this.#exports.memory.buffer, address >>> 0, length);
  }
}

async function readFile(url) {
  // Node cannot fetch a file. Bundlers would try to resolve an `import` of its module.
  if (url.protocol === "file:" && globalThis.process?.getBuiltinModule) {
    return process.getBuiltinModule("node:fs/promises").readFile(url);
  }
  const response = await fetch(url);
  if (!response.ok) throw new PlimsollError("Unavailable", `cannot load ${url}: HTTP ${response.status}`);
  return response.arrayBuffer();
}
