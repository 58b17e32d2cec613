// The native module, whose classes `src/lib.rs` documents.
"use strict";

/**
 * @typedef {(id: number, isOk: boolean, answer: unknown) => void} Callback
 * @typedef {{ cancel(): void }} Wait
 * @typedef {string | { json: string, attachments: Buffer[] }} Payload
 * @typedef {{ op: string, key: string, value?: Payload, ttl?: number, ifAbsent?: boolean, ifVersion?: string }} Write
 *
 * @typedef {object} Engine
 * @property {(id: number, kind: string, text: string, path: string, base: string, variables: object) => void} open
 * @property {(id: number) => void} status
 * @property {(id: number, file: string) => void} backup
 * @property {(id: number, storeId: string) => void} store
 * @property {(id: number) => void} close
 *
 * @typedef {object} Store
 * @property {(id: number) => void} info
 * @property {(id: number, key: string) => Payload | null} get
 * @property {(id: number, key: string) => Payload | null} entry
 * @property {(id: number, key: string) => Payload | null} has
 * @property {(id: number, prefix: string, after: string, limit: number) => void} list
 * @property {(id: number, prefix: string, after: string) => void} keys
 * @property {(id: number, write: Write) => void} write
 * @property {(id: number, writes: Write[]) => void} transact
 * @property {(id: number, operation: string | undefined) => void} resolve
 * @property {(id: number, keys: string[]) => void} readMany
 * @property {(id: number, keys: string[], payloads: Payload[], ttl: number) => void} writeMany
 * @property {(id: number, key: string, times: object) => Wait} update
 * @property {(id: number, key: string, by: number, times: object) => void} increment
 * @property {(id: number, prefix: string, after: string | undefined) => Wait} watch
 * @property {(id: number, endId: number, key: string, times: object) => Wait} lock
 *
 * @typedef {{ next(id: number): Wait, position(): string | null, close(): void }} Watch
 * @typedef {{ token(): number, isHeld(): boolean, startRelease(): void, release(id: number): void }} Lock
 * @typedef {{ read(id: number): Wait, write(id: number, payload: Payload, moves: string, stored?: Payload): void, end(): void }} Update
 *
 * @typedef {{ VALUE_BYTES_MAX: number, VALUE_DEPTH_MAX: number, IGNORED_CONFIG: string }} Constants
 */

/** @type {{ Engine: new (callback: Callback) => Engine, subscribe(thread: number, callback: Callback): void } & Constants} */
const addon = load();

/**
 * A package that was built from a clone contains the addon. A released one has a package for each platform.
 *
 * A bundler follows only a `require` with a literal name, and accepts a missing module only directly inside `try`.
 */
function load() {
  try {
    // @ts-expect-error TypeScript can't read an addon.
    return require("../plimsoll.node");
  } catch (error) {
    throwUnlessMissing(error);
  }

  const ending = process.platform === "linux" ? "-gnu" : process.platform === "win32" ? "-msvc" : "";
  const name = `plimsoll-kv-${process.platform}-${process.arch}${ending}`;
  try {
    // These are the PLATFORMS of `.ci/dist`.
    // @ts-expect-error Only a release has this package.
    if (name === "plimsoll-kv-linux-x64-gnu") return require("plimsoll-kv-linux-x64-gnu");
    // @ts-expect-error Only a release has this package.
    if (name === "plimsoll-kv-darwin-arm64") return require("plimsoll-kv-darwin-arm64");
    // @ts-expect-error Only a release has this package.
    if (name === "plimsoll-kv-win32-x64-msvc") return require("plimsoll-kv-win32-x64-msvc");
    // Users may have built the package of another platform themselves.
    return require(name);
  } catch (error) {
    throwUnlessMissing(error);
  }
  throw new Error(`plimsoll-kv lacks its engine; install the release's file ${name}-*.tgz too, or run npm pack in a clone of Plimsoll`);
}

/** @param {unknown} error */
function throwUnlessMissing(error) {
  if (/** @type {NodeJS.ErrnoException} */ (error).code !== "MODULE_NOT_FOUND") throw error;
}

module.exports = { addon };
