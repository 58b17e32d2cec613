// Assertions that work in Node and in browsers.

import { PlimsollError } from "../../js/index.js";

const show = (value) => JSON.stringify(value, (_, part) => (part === undefined ? "<undefined>" : part));

/** Compares two values as JSON, so the order of properties counts. */
export function assertEqual(actual, expected) {
  if (show(actual) !== show(expected)) throw new Error(`expected ${show(expected)}, got ${show(actual)}`);
}

export function assertMatch(text, pattern) {
  if (typeof text !== "string" || !pattern.test(text)) throw new Error(`expected ${pattern}, got ${show(text)}`);
}

export function assertBetween(number, low, high) {
  if (!(number >= low && number <= high)) throw new Error(`expected ${low} to ${high}, got ${number}`);
}

export function assertInvalid(call, messageStart) {
  try {
    call();
  } catch (error) {
    assertEqual([error instanceof PlimsollError, error.kind], [true, "Invalid"]);
    return assertEqual(error.message.slice(0, messageStart.length), messageStart);
  }
  throw new Error(`expected the error "${messageStart}"`);
}

/** Returns the reason with which a promise rejects. */
export function rejection(promise) {
  return promise.then(
    (result) => Promise.reject(new Error(`expected a rejection, got ${show(result)}`)),
    (error) => error,
  );
}

/** Returns the `PlimsollError` with which a promise rejects. `message` is the whole text, or a pattern. */
export async function assertRejects(promise, kind, message) {
  const error = await rejection(promise);
  if (!(error instanceof PlimsollError)) throw error;
  (message instanceof RegExp ? assertMatch : assertEqual)(error.message, message);
  assertEqual(error.kind, kind);
  return error;
}
