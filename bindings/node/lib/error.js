"use strict";

/** @import * as api from "../index" */

/** @implements {api.PlimsollError} */
class PlimsollError extends Error {
  /**
   * @param {api.ErrorKind} kind
   * @param {string} message
   */
  constructor(kind, message) {
    super(message);
    this.kind = kind;
    /** @type {api.PlimsollError["outcome"]} */
    this.outcome = null;
    this.retryable = false;
    /** @type {Record<string, unknown>} */
    this.details = {};
  }
}
PlimsollError.prototype.name = "PlimsollError";

/**
 * @param {string} message
 * @param {Record<string, unknown>} details
 */
function invalid(message, details = {}) {
  return Object.assign(new PlimsollError("Invalid", message), { details });
}

module.exports = { PlimsollError, invalid };
