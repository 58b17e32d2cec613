// Turns the answers of the native module into promises. A pending call keeps the event loop alive; nothing else does.
//
// A test runner may replace the timers, `hrtime`, `nextTick` and `queueMicrotask` before the package loads, also in Node's modules.
// The engine runs in real time, so the package uses none of them.
"use strict";

const { performance } = require("node:perf_hooks");
const { scheduler } = require("node:timers/promises");
const { MessageChannel } = require("node:worker_threads");
const { PlimsollError } = require("./error.js");
const { decode } = require("./values.js");

/** @import { Callback, Payload, Wait } from "./native.js" */
/** @typedef {{ isOk: boolean, answer: any }} Reply */

/** @type {Map<number, (reply: Reply) => void>} */
const resolvers = new Map();
let lastId = 0;
let pendingCalls = 0;
/** Receives nothing, but keeps the event loop alive while it is referenced. */
const idlePort = new MessageChannel().port1;
idlePort.unref();

/** @type {Callback} */
function receive(id, isOk, answer) {
  resolvers.get(id)?.({ isOk, answer });
  resolvers.delete(id);
}

/**
 * Returns a new id, and the promise of its reply.
 *
 * @returns {[number, Promise<Reply>]}
 */
function expectReply(id = ++lastId) {
  return [id, new Promise((resolve) => resolvers.set(id, resolve))];
}

/**
 * Keeps the event loop alive until a promise settles.
 *
 * @template T
 * @param {Promise<T>} promise
 */
async function keepAlive(promise) {
  if (pendingCalls++ === 0) idlePort.ref();
  try {
    return await promise;
  } finally {
    if (--pendingCalls === 0) idlePort.unref();
  }
}

/**
 * Makes a native call, and returns its answer.
 *
 * A signal only asks the call to end. A call that has its result by then returns it, so that no change or lock is lost.
 *
 * @param {(id: number) => Wait | void} start
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
async function call(start, signal) {
  signal?.throwIfAborted();
  const [id, reply] = expectReply();
  const wait = start(id);
  const stopListening = onAbort(signal, () => wait?.cancel());
  const { isOk, answer } = await keepAlive(reply);
  stopListening();
  if (isOk) return typeof answer === "string" || answer.attachments ? parse(answer) : answer;
  const error = toError(answer);
  throw signal?.aborted && error.kind === "Canceled" ? signal.reason : error;
}

/**
 * Parses an answer. Each of its values is a payload that shares the attachments of the whole answer.
 *
 * @param {Payload} answer
 */
function parse(answer) {
  if (typeof answer === "string") return JSON.parse(answer);
  return JSON.parse(answer.json, (name, json) => (name === "value" ? { ...answer, json } : json));
}

/** Time after which a series of reads lets the event loop run. */
const TURN_MILLISECONDS = 1;
/** @type {() => number} Test runners replace the global `performance` or its `now`, but leave the prototype alone. */
const now = Object.getPrototypeOf(performance).now.bind(performance);
/** @type {{ end: number, next: Promise<unknown> } | undefined} The turn of the event loop, once it has had a read. */
let turn;

/**
 * Makes a native read, which may answer at once.
 *
 * @param {(id: number) => Payload | null} start
 * @param {(answer: Payload) => any} toResult
 */
async function read(start, toResult = parse) {
  const id = ++lastId;
  const atOnce = start(id);
  if (atOnce === null) {
    const { isOk, answer } = await keepAlive(expectReply(id)[1]);
    if (!isOk) throw toError(answer);
    return toResult(answer);
  }
  // Without this, a loop that polls a key would keep all timers and sockets waiting.
  turn ??= { end: now() + TURN_MILLISECONDS, next: scheduler.yield().then(() => (turn = undefined)) };
  if (now() > turn.end) await turn.next;
  return toResult(atOnce);
}

/**
 * Adds a listener, and returns the function that removes it.
 *
 * `events.addAbortListener` would need Node's `Symbol.dispose`, which differs from that in a test of Jest.
 *
 * @param {AbortSignal | undefined} signal
 * @param {() => void} listener
 */
function onAbort(signal, listener) {
  signal?.addEventListener("abort", listener, { once: true });
  return () => signal?.removeEventListener("abort", listener);
}

/** @param {string} json */
function toError(json) {
  const { kind, message, outcome, retryable, details } = JSON.parse(json);
  return Object.assign(new PlimsollError(kind, message), { outcome, retryable, details: decode(details) });
}

module.exports = { call, expectReply, keepAlive, onAbort, read, receive, toError };
