// Loads a WebAssembly module and calls its operations. `src/lib.rs` is the other side.

import { PlimsollError } from "./error.js";

/** Compiles a module. `source` is its URL or its bytes; a compiled module is returned unchanged. */
export async function compile(source) {
  if (source instanceof WebAssembly.Module) return source;
  return WebAssembly.compile(source instanceof URL ? await readFile(source) : source);
}

/** Instance of a WebAssembly module, with its own entries. */
export class Instance {
  #exports;
  #now;
  /** Time at the start of the current operation. */
  #nowMs;
  /** Error that every call throws after the module has crashed. */
  #crash;
  /** Function that is called when the module crashes. */
  onCrash;

  /** `imports` are the functions that the module calls. They must not throw. */
  static async load(source, now, imports) {
    const instance = new Instance();
    const host = { now_ms: () => instance.#nowMs, ...imports };
    instance.#exports = (await WebAssembly.instantiate(await compile(source), { host })).exports;
    instance.#now = now;
    return instance;
  }

  /** Calls an operation. Each argument and result is a `Uint8Array`, or undefined. */
  call(operation, ...fields) {
    if (this.#crash) throw this.#crash;
    // Read the clock first. If it throws, no arguments are left over for the next call.
    this.#nowMs = Number(this.#now());
    for (const field of fields) this.#addArgument(field);
    const hasSucceeded = this.#run(operation);

    const count = this.#exports.result_count();
    const results = Array.from({ length: count }, (_, index) => this.#copyResult(index));
    if (hasSucceeded) return results;
    const [kind, message] = results.map((bytes) => new TextDecoder().decode(bytes));
    throw new PlimsollError(kind, message);
  }

  #run(operation) {
    try {
      return this.#exports[operation]();
    } catch (trap) {
      // The operation has stopped halfway, so the memory of the module may be inconsistent.
      const panic = this.#exports.result_count() === 1 && new TextDecoder().decode(this.#copyResult(0));
      this.#crash = new PlimsollError("Internal", `the engine has crashed; create a new one: ${panic || trap}`);
      this.onCrash?.();
      throw this.#crash;
    }
  }

  #addArgument(bytes) {
    if (bytes === undefined) return this.#exports.add_absent_argument();
    // WebAssembly would wrap a length of more than 32 bits around. The largest length fails instead.
    const address = this.#exports.add_argument(Math.min(bytes.length, 2 ** 32 - 1));
    if (address === 0) throw new PlimsollError("Unavailable", `out of memory for ${bytes.length} bytes`);
    this.view(address, bytes.length).set(bytes);
  }

  #copyResult(index) {
    const address = this.#exports.result_address(index);
    if (address === 0) return undefined;
    return this.view(address, this.#exports.result_length(index)).slice();
  }

  /** Returns a part of the module's memory. The view is valid only until the memory grows. */
  view(address, length) {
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
