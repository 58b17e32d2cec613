// The entry of the package, for `require` and `import`. `index.d.ts` documents each call.
"use strict";

const { resolve } = require("node:path");
const { fileURLToPath } = require("node:url");
const { threadId } = require("node:worker_threads");
const { call, receive } = require("./calls.js");
const check = require("./checks.js");
const { PlimsollError, invalid } = require("./error.js");
const { addon } = require("./native.js");
const { Store } = require("./store.js");

/** @import * as api from "../index" */
/** @import * as native from "./native.js" */

/** @type {Set<native.Engine>} Like a server, an open engine is no garbage, even if no variable refers to it. */
const openEngines = new Set();

/** @type {typeof api.open} */
async function open(config) {
  if (check.typeOf(config) === "Object") return await start("text", JSON.stringify(config, null, 1), "");
  if (config !== undefined) return await start("file", "", toPath("the configuration", config));
  if (process.env.PLIMSOLL_CONFIG) process.emitWarning(addon.IGNORED_CONFIG, "PlimsollWarning");
  return await start("builtin", "", "");
}

/** @type {typeof api.openFolder} */
async function openFolder(folder) {
  return await start("folder", "", toPath("the data folder", folder));
}

/** @type {typeof api.connect} */
async function connect(addresses, options) {
  const text = check.text("the addresses", Array.isArray(addresses) ? addresses.join(",") : addresses);
  const { secretFile } = check.options(options, { secretFile: toPath });
  if (!secretFile) throw invalid("the secret of the cluster is missing; set the option secretFile");
  return await start("cluster", text, secretFile);
}

/** @type {(kind: string, text: string, path: string) => Promise<Engine>} */
async function start(kind, text, path) {
  const variables = Object.entries(process.env).filter(([, value]) => typeof value === "string");
  const engine = new addon.Engine(receive);
  await call((id) => engine.open(id, kind, text, path, process.cwd(), Object.fromEntries(variables)));
  openEngines.add(engine);
  return new Engine(engine);
}

/** @type {(name: string, path: unknown) => string} */
function toPath(name, path) {
  if (path instanceof URL) {
    if (path.protocol === "file:") return fileURLToPath(path);
    throw invalid(`the URL of ${name} must start with file:, not ${path.protocol}`);
  }
  // An empty path usually comes from an unset variable, and would mean the working directory.
  if (path === "") throw invalid(`the path of ${name} is empty`);
  return resolve(check.text(`the path of ${name}`, path));
}

/** @type {Set<(warning: api.Warning) => void> | undefined} */
let listeners;

/** @type {typeof api.onWarning} */
function onWarning(listener) {
  check.callable("the listener", listener);
  if (!listeners) {
    addon.subscribe(threadId, (_, isError, line) => {
      if (!listeners?.size && String(line).startsWith("plimsoll::call:")) process.emitWarning(String(line), "PlimsollWarning");
      // Fake timers may have replaced `queueMicrotask`.
      listeners?.forEach((each) => Promise.resolve().then(() => each({ level: isError ? "error" : "warn", message: String(line) })));
    });
  }
  (listeners ??= new Set()).add(listener);
  return () => void listeners?.delete(listener);
}

/** @implements {api.Engine} */
class Engine {
  #engine;
  /** @type {Promise<unknown> | undefined} */
  #closing;

  /** @param {native.Engine} engine */
  constructor(engine) {
    this.#engine = engine;
  }

  /** @type {api.Engine["store"]} */
  async store(storeId) {
    check.text("the id of the store", storeId);
    return new Store(await call((id) => this.#engine.store(id, storeId)), () => this.#closing);
  }

  /** @type {api.Engine["status"]} */
  status() {
    return call((id) => this.#engine.status(id));
  }

  /** @type {api.Engine["backup"]} */
  async backup(file) {
    const path = toPath("the backup", file);
    return await call((id) => this.#engine.backup(id, path));
  }

  async close() {
    openEngines.delete(this.#engine);
    await (this.#closing ??= call((id) => this.#engine.close(id)));
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }
}

module.exports = { connect, onWarning, open, openFolder, PlimsollError };
