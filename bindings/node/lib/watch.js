"use strict";

const { call, onAbort } = require("./calls.js");
const check = require("./checks.js");
const { decodeEntry } = require("./values.js");

/** @import * as api from "../index" */
/** @import * as native from "./native.js" */

/** @implements {api.Watch<any>} */
class Watch {
  #watch;
  #signal;
  #stopListening;
  #isClosed = false;
  /** Resolves when all earlier calls of `next` have ended. The engine would answer them in any order. */
  #turn = Promise.resolve();

  /**
   * @param {native.Watch} watch
   * @param {AbortSignal | undefined} signal
   */
  constructor(watch, signal) {
    this.#watch = watch;
    this.#signal = signal;
    this.#stopListening = onAbort(signal, () => watch.close());
  }

  get position() {
    return this.#watch.position();
  }

  /** @type {api.Watch<any>["next"]} */
  async next(options) {
    const { signal } = check.options(options, { signal: check.signal });
    const result = waitFor(this.#turn, signal).then(() => this.#next(signal));
    this.#turn = Promise.allSettled([this.#turn, result]).then(() => {});
    return await result;
  }

  /**
   * @param {AbortSignal | undefined} signal
   * @returns {ReturnType<api.Watch<any>["next"]>}
   */
  async #next(signal) {
    let change = null;
    try {
      if (!this.#isClosed && !this.#signal?.aborted) change = await call((id) => this.#watch.next(id), signal);
    } catch (error) {
      if (error !== signal?.reason) this.close();
      throw error;
    }
    if (change === null) {
      if (!this.#isClosed && this.#signal?.aborted) {
        this.close();
        throw this.#signal.reason;
      }
      return { done: true, value: undefined };
    }
    for (const event of change.events) event.entry &&= decodeEntry(event.entry);
    return { done: false, value: change };
  }

  close() {
    this.#isClosed = true;
    this.#stopListening();
    this.#watch.close();
  }

  /** @returns {AsyncIterableIterator<api.Change<any>, undefined>} */
  [Symbol.asyncIterator]() {
    return {
      next: () => this.next(),
      return: async () => {
        this.close();
        return { done: true, value: undefined };
      },
      [Symbol.asyncIterator]() {
        return this;
      },
    };
  }

  async [Symbol.asyncDispose]() {
    this.close();
  }
}

/** @type {(promise: Promise<void>, signal: AbortSignal | undefined) => Promise<void>} */
function waitFor(promise, signal) {
  if (!signal) return promise;
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const stopListening = onAbort(signal, () => reject(signal.reason));
    promise.then(stopListening).then(resolve);
  });
}

module.exports = { Watch };
