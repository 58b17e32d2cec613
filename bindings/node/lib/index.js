// The entry of the package, for `require` and `import`. `index.d.ts` documents each call.
"use strict";

const { resolve } = require("node:path");
const { fileURLToPath } = require("node:url");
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
  const path = config === undefined ? undefined : toPath(config);
  const variables = Object.entries(process.env).filter(([, value]) => typeof value === "string");
  const engine = new addon.Engine(receive);
  await call((id) => engine.open(id, path, process.cwd(), Object.fromEntries(variables)));
  openEngines.add(engine);
  return new Engine(engine);
}

/** @param {string | URL} config */
function toPath(config) {
  if (config instanceof URL) {
    if (config.protocol === "file:") return fileURLToPath(config);
    throw invalid(`the URL of the configuration must start with file:, not ${config.protocol}`);
  }
  // An empty path usually comes from an unset variable, and would mean the working directory.
  if (config === "") throw invalid("the path of the configuration is empty");
  return resolve(check.text("the path of the configuration", config));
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

  async close() {
    openEngines.delete(this.#engine);
    await (this.#closing ??= call((id) => this.#engine.close(id)));
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }
}

module.exports = { open, PlimsollError };
