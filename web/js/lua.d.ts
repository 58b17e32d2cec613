import type { Engine, EngineOptions } from "./index.js";

export { PlimsollError } from "./index.js";
export type { Details, Entry, ListOptions, Namespace, Page, PutOptions } from "./index.js";

/** Creates an engine that runs Lua. Its entries are in memory, and last as long as the engine. */
export function createEngine(options?: LuaEngineOptions): Promise<LuaEngine>;

export interface LuaEngineOptions extends EngineOptions {
  /** Memory stores by ID; default `{ "app:cache": {} }`. Scripts open them with `store.get(id)`. */
  stores?: Record<string, StoreOptions>;
}

export interface StoreOptions {
  /** Maximum number of entries; default 10,000, also for 0. */
  maxSize?: number;
}

export interface LuaEngine extends Engine {
  /**
   * Runs a Lua 5.4 script with new globals, and returns its first result as JSON would carry it; nil becomes null.
   * A result with an integer that JavaScript would round is rejected.
   *
   * Rejects with a `PlimsollError` if the script raises an error or returns `nil, err`. Its earlier writes remain.
   * A script blocks its thread while it computes. While it waits, other scripts and tasks run.
   */
  run<Result = unknown>(script: string | Uint8Array, options?: RunOptions): Promise<Result>;
}

export interface RunOptions {
  /** Values that the script receives as `...`, converted like JSON. */
  args?: unknown[];
  /** Source texts by name, for `require`. */
  modules?: Record<string, string>;
  /** Name of the script in error messages; default `script`. */
  name?: string;
  /**
   * Receives each line of `print` and `io.write`, without its newline; default `console.log`. A line of more than 2^20
   * characters may arrive in parts. If the function throws, `run` rejects with that error. The script then stops at
   * once if it has a signal or a time limit, and otherwise when it next waits.
   */
  print?: (line: string) => void;
  /**
   * Stops the script; `run` then rejects with the reason of the signal. While a script computes, only its callbacks run,
   * so no timer or event can abort the signal. Use `timeoutMs` against endless loops.
   */
  signal?: AbortSignal;
  /**
   * Time limit in milliseconds, including waits. `run` then rejects with the kind `Timeout`. Default: no limit.
   *
   * A script can't be stopped within a C function, a finalizer, or the message handler of `xpcall`.
   */
  timeoutMs?: number;
}
