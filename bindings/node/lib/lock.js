"use strict";

const { call, keepAlive } = require("./calls.js");
const { invalid } = require("./error.js");

/** @import * as api from "../index" */
/** @import * as native from "./native.js" */

const USED_AGAIN = "the lock is already released; call store.lock() for each `await using`";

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
      // An engine that is closing takes no more calls, but finishes the releases that have started.
      this.#lock.startRelease();
      await (this.#closing() ?? call((id) => this.#lock.release(id)));
    } finally {
      await keepAlive(this.#ended);
    }
    if (this.signal.reason.details.reason !== "released") throw this.signal.reason;
  }

  /**
   * `await using` reads this property at the start of its block, and calls the result at the end.
   *
   * A direct call after `release` does nothing, and does not repeat its error. Such a call follows the read at once.
   * The read can't tell the two apart, so a block that began after the release fails only at its end.
   */
  get [Symbol.asyncDispose]() {
    let isUnprotectedBlock = false;
    // Fake timers may have replaced `queueMicrotask`.
    if (this.#wasReleased) Promise.resolve().then(() => (isUnprotectedBlock = true));
    return async () => {
      if (isUnprotectedBlock) throw invalid(USED_AGAIN);
      if (!this.#wasReleased) await this.release();
    };
  }
}

module.exports = { Lock };
