"use strict";

const { call, expectReply, read, toError } = require("./calls.js");
const check = require("./checks.js");
const { PlimsollError, invalid } = require("./error.js");
const { Lock } = require("./lock.js");
const { encodeMoves, tablesOf } = require("./moves.js");
const { decode, decodeEntry, encode } = require("./values.js");
const { Watch } = require("./watch.js");

/** @import * as api from "../index" */
/** @import * as native from "./native.js" */

const SET_OPTIONS = { ttl: check.seconds };
const OPTIONS = {
  put: { ttl: check.seconds, ifAbsent: check.flag, ifVersion: check.text },
  delete: { ifVersion: check.text },
  check: { ifAbsent: check.flag, ifVersion: check.text },
};
const INCREMENT_OPTIONS = { ttl: check.seconds, initialTtl: check.seconds, timeout: check.seconds };
/** @type {(name: string, value: unknown) => native.Payload} */
const toPayload = (_, value) => encode(value);
const UPDATE_OPTIONS = { ...INCREMENT_OPTIONS, default: toPayload };
const LIST_OPTIONS = { prefix: check.text, after: check.text, limit: check.count };
const WATCH_OPTIONS = { prefix: check.text, after: check.text, signal: check.signal };
const LOCK_OPTIONS = {
  ttl: check.seconds,
  wait: check.seconds,
  clockBound: check.seconds,
  keepAfterCrash: check.flag,
  signal: check.signal,
};

/** @typedef {(answer: any) => any} ToResult Converts the answer to a write into the result of its method. */

/** @type {WeakMap<object, ToResult>} The errors of writes whose outcome is unknown. */
const writesInDoubt = new WeakMap();

/** @implements {api.Store<any>} */
class Store {
  #store;
  #closing;

  /**
   * @param {native.Store} store
   * @param {() => Promise<unknown> | undefined} closing Returns the promise of `close` once the engine is closing.
   */
  constructor(store, closing) {
    this.#store = store;
    this.#closing = closing;
  }

  /** @type {api.Store<any>["get"]} */
  async get(key) {
    check.text("the key", key);
    return await read((id) => this.#store.get(id, key), decode);
  }

  /** @type {api.Store<any>["entry"]} */
  async entry(key) {
    check.text("the key", key);
    const found = await read((id) => this.#store.entry(id, key));
    return found && { ...decodeEntry(found), position: found.position };
  }

  /** @type {api.Store<any>["has"]} */
  async has(key) {
    check.text("the key", key);
    return await read((id) => this.#store.has(id, key));
  }

  /** @type {api.Store<any>["list"]} */
  async list(options) {
    const { prefix = "", after = "", limit = 0 } = check.options(options, LIST_OPTIONS);
    const { items, ...rest } = await call((id) => this.#store.list(id, prefix, after, limit));
    return { items: items.map((/** @type {unknown} */ item) => decodeEntry(item)), ...rest };
  }

  /** @type {api.Store<any>["set"]} */
  set(key, value, options) {
    return withOutcome(() => {
      const write = toWrite("put", key, value, check.options(options, SET_OPTIONS));
      return send((id) => this.#store.write(id, write), () => undefined);
    });
  }

  /** @type {api.Store<any>["put"]} */
  put(key, value, options) {
    return withOutcome(() => {
      const write = toWrite("put", key, value, options);
      return send((id) => this.#store.write(id, write), (entry) => decodeEntry(entry, write.value));
    });
  }

  /** @type {api.Store<any>["delete"]} */
  delete(key, options) {
    return withOutcome(() => {
      const write = toWrite("delete", key, undefined, options);
      return send((id) => this.#store.write(id, write), Boolean);
    });
  }

  /** @type {api.Store<any>["transact"]} */
  transact(operations) {
    return withOutcome(() => {
      if (!Array.isArray(operations)) throw invalid(`the operations must be an array, not ${check.typeOf(operations)}`);
      const writes = check.each("the operations", operations, toWriteOfTransaction);
      /** @type {(result: any, index: number) => unknown} */
      const toResult = (result, index) => (writes[index].op === "put" ? decodeEntry(result, writes[index].value) : result);
      return send((id) => this.#store.transact(id, writes), (results) => results.map(toResult));
    });
  }

  /** @type {(key: string, change: (old: any) => unknown, options?: object) => Promise<any>} */
  async update(key, change, options) {
    /** @type {{ update: native.Update, fallback: native.Payload }} */
    const { update, fallback } = await withOutcome(async () => {
      check.text("the key", key);
      check.callable("the change", change);
      const { default: fallback = "null", ...times } = check.options(options, UPDATE_OPTIONS);
      return { update: await call((id) => this.#store.update(id, key, times)), fallback };
    });
    try {
      for (;;) {
        const seen = await withOutcome(() => call((id) => update.read(id)));
        const old = decode(seen?.value ?? fallback);
        const before = tablesOf(old);
        // An error of the function belongs to the caller, and stays as it is.
        const value = await change(old);
        const written = await withOutcome(() => {
          if (value === undefined) throw invalid("the function of the update has returned nothing; return the new value");
          const payload = encode(value);
          const moves = encodeMoves(before, tablesOf(value));
          // Only `resolve` answers with an entry.
          return send((id) => update.write(id, payload, moves, seen?.value), (it) => (it === true ? [decode(payload)] : it && decodeEntry(it, payload)));
        });
        if (written) return written[0];
      }
    } finally {
      update.end();
    }
  }

  /** @type {(key: string, by?: number, options?: object) => Promise<number>} */
  increment(key, by = 1, options = {}) {
    return withOutcome(() => {
      check.text("the key", key);
      if (!Number.isSafeInteger(by)) throw invalid(`the step must be a safe integer, not ${typeof by === "number" ? by : check.typeOf(by)}`);
      const times = check.options(options, INCREMENT_OPTIONS);
      return send((id) => this.#store.increment(id, key, by, times), (it) => (typeof it === "string" ? decode(it) : decodeEntry(it)));
    });
  }

  /** @type {api.Store<any>["items"]} */
  async *items(options) {
    const { prefix } = check.options(options, { prefix: check.text });
    for (let after = "", hasMore = true, items; hasMore; ) {
      ({ items, cursor: after, hasMore } = await this.list({ prefix, after, limit: 1000 }));
      yield* items;
    }
  }

  /** @type {api.Store<any>["keys"]} */
  async *keys(options) {
    const { prefix = "" } = check.options(options, { prefix: check.text });
    let page = { keys: [], cursor: "", hasMore: true };
    while (page.hasMore) {
      page = await call((id) => this.#store.keys(id, prefix, page.cursor));
      yield* page.keys;
    }
  }

  /** @type {api.Store<any>["getMany"]} */
  async getMany(keys) {
    const checked = toKeys(keys);
    /** @type {({ value: native.Payload } | null)[]} */
    const found = await call((id) => this.#store.readMany(id, checked));
    return found.map((entry) => entry && decode(entry.value));
  }

  /** @type {api.Store<any>["setMany"]} */
  setMany(items, options) {
    return withOutcome(async () => {
      const { ttl = 0 } = check.options(options, SET_OPTIONS);
      const pairs = check.each("the items", check.typeOf(items) === "Object" ? Object.entries(items) : items, (pair) => {
        if (!Array.isArray(pair) || pair.length !== 2) throw invalid("an item must be an array of a key and a value");
        return { key: check.text("the key", pair[0]), payload: encode(pair[1]) };
      });
      await call((id) => this.#store.writeMany(id, pairs.map((it) => it.key), pairs.map((it) => it.payload), ttl));
    });
  }

  /** @type {api.Store<any>["deleteMany"]} */
  deleteMany(keys) {
    return withOutcome(() => {
      const checked = toKeys(keys);
      return call((id) => this.#store.writeMany(id, checked, [], 0));
    });
  }

  /** @type {api.Store<any>["resolve"]} */
  async resolve(error) {
    const toResult = writesInDoubt.get(error);
    if (!toResult) throw invalid('resolve takes the error of a write whose outcome is "unknown"');
    const { operation } = error.details;
    return await send((id) => this.#store.resolve(id, typeof operation === "string" ? operation : undefined), toResult);
  }

  /** @type {api.Store<any>["watch"]} */
  async watch(options) {
    const { prefix = "", after, signal } = check.options(options, WATCH_OPTIONS);
    return new Watch(await call((id) => this.#store.watch(id, prefix, after), signal), signal);
  }

  /** @type {api.Store<any>["lock"]} */
  lock(key, options) {
    return withOutcome(async () => {
      check.text("the key", key);
      const { signal, ...times } = check.options(options, LOCK_OPTIONS);
      signal?.throwIfAborted();
      const [endId, reply] = expectReply();
      const held = await call((id) => this.#store.lock(id, endId, key, times), signal);
      const lock = new Lock(held, reply.then(({ answer }) => toError(answer)), this.#closing);
      if (!signal?.aborted) return lock;
      // The abort has overtaken the answer. If this release fails, the entry expires.
      await lock.release().catch(() => {});
      throw signal.reason;
    }, options?.signal);
  }

  /** @type {api.Store<any>["info"]} */
  info() {
    return call((id) => this.#store.info(id));
  }
}

/**
 * @param {keyof typeof OPTIONS} op
 * @param {unknown} key
 * @param {unknown} value
 * @param {unknown} options
 * @returns {native.Write}
 */
function toWrite(op, key, value, options) {
  /** @type {native.Write} */
  const write = { op, key: check.text("the key", key), ...check.options(options, OPTIONS[op]) };
  // Null usually stands for the version of an absent entry, so the caller does not want a blind write.
  if (Object(options).ifVersion === null && !write.ifAbsent) {
    const otherwise = op === "delete" ? "leave it out to delete any version" : "set ifAbsent: true for an absent key";
    throw invalid(`ifVersion is null; pass a version, or ${otherwise}`);
  }
  return op === "put" ? { ...write, value: encode(value) } : write;
}

/** @type {(operation: any) => native.Write} */
function toWriteOfTransaction(operation) {
  const { op, key, value, ...options } = operation ?? {};
  if (!Object.keys(OPTIONS).includes(op)) throw invalid('op must be "put", "delete" or "check"');
  if (op !== "put" && value !== undefined) throw invalid(`a ${op} has no value`);
  return toWrite(op, key, value, options);
}

/** @param {unknown} keys */
function toKeys(keys) {
  return check.each("the keys", keys, (key) => check.text("the key", key));
}

/**
 * Sends a write, and remembers its error for `resolve`.
 *
 * @param {(id: number) => void} start
 * @param {ToResult} toResult
 */
async function send(start, toResult) {
  try {
    return toResult(await call(start));
  } catch (error) {
    if (error instanceof PlimsollError && error.outcome === "unknown") writesInDoubt.set(error, toResult);
    throw error;
  }
}

/**
 * Gives each error of a write an outcome. The store has set it, unless the write has not got there, or has panicked.
 *
 * @template T
 * @param {() => Promise<T>} write
 * @param {AbortSignal} [signal] Its reason belongs to the caller, and stays as it is.
 */
async function withOutcome(write, signal) {
  try {
    return await write();
  } catch (error) {
    if (error instanceof PlimsollError && error !== signal?.reason) {
      error.details.outcome = error.outcome ??= error.kind === "Internal" ? "unknown" : "none";
    }
    throw error;
  }
}

module.exports = { Store };
