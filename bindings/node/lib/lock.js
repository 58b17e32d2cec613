"use strict";

const { call, keepAlive } = require("./calls.js");

/** @import * as api from "../index" */
/** @import * as native from "./native.js" */

/** @implements {api.Lock} */
class Lock {
  #lock;
  #ended;
  #closing;
  #wasReleased = false;

  /**
   * @param {native.Lock} lock
   * @param {Promise<api.PlimsollError>} end Resolves to the reason when the lock has ended.
   * @param {() => Promise<unknown> | undefined} closing Returns the promise of `close` once the engine is closing.
   */
  constructor(lock, end, closing) {
    const controller = new AbortController();
    this.#lock = lock;
    this.#ended = end.then((reason) => controller.abort(reason));
    this.#closing = closing;
    this.token = lock.token();
    this.signal = controller.signal;
  }

  get isHeld() {
    return this.#lock.isHeld();
  }

  async release() {
    this.#wasReleased = true;
    try {
      // An engine that is closing takes no more calls, and ends its locks itself.
      await (this.#closing() ?? call((id) => this.#lock.release(id)));
    } finally {
      await keepAlive(this.#ended);
    }
    if (this.signal.reason.details.reason !== "released") throw this.signal.reason;
  }

  /** Does not repeat an error that the caller has got from `release`. */
  async [Symbol.asyncDispose]() {
    if (!this.#wasReleased) await this.release();
  }
}

module.exports = { Lock };
