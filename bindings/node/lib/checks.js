// Checks the types of arguments. The engine checks their values. `name` is the name of an argument, for messages.
"use strict";

const { PlimsollError, invalid } = require("./error.js");

/**
 * Returns a name such as `number`, `null`, `Array` or `Date`. Only a plain object is an `Object`.
 *
 * It compares no prototypes, because Jest and `node:vm` have their own.
 *
 * @param {unknown} value
 * @returns {string}
 */
function typeOf(value) {
  if (value === null) return "null";
  if (typeof value !== "object") return typeof value;
  if (Array.isArray(value)) return "Array";
  const tag = Object.prototype.toString.call(value).slice("[object ".length, -1);
  const prototype = Object.getPrototypeOf(value);
  if (tag !== "Object" || prototype === null || Object.getPrototypeOf(prototype) === null) return tag;
  const name = prototype.constructor?.name;
  return name && name !== "Object" ? name : "object with a prototype";
}

/** @type {(name: string, value: unknown) => string} */
function text(name, value) {
  if (typeof value !== "string") throw invalid(`${name} must be a string, not ${typeOf(value)}`);
  // The conversion would replace a lone surrogate, so that two different keys would become one.
  if (!value.isWellFormed()) throw invalid(`${name} has a lone surrogate, which UTF-8 can't store`);
  return value;
}

/** @type {(name: string, value: unknown) => number} */
function seconds(name, value) {
  if (typeof value !== "number") throw invalid(`${name} must be a number of seconds, not ${typeOf(value)}`);
  return value;
}

/** @type {(name: string, value: unknown) => number} */
function count(name, value) {
  if (typeof value !== "number") throw invalid(`${name} must be a number, not ${typeOf(value)}`);
  if (value < 0 || Math.floor(value) !== value) throw invalid(`${name} must be a whole number from 0, not ${value}`);
  return Math.min(value, 2 ** 32 - 1);
}

/** @type {(name: string, value: unknown) => boolean} */
function flag(name, value) {
  if (typeof value !== "boolean") throw invalid(`${name} must be true or false, not ${typeOf(value)}`);
  return value;
}

/** @type {(name: string, value: any) => AbortSignal} */
function signal(name, value) {
  if (typeof value.throwIfAborted !== "function") throw invalid(`${name} must be an AbortSignal, not ${typeOf(value)}`);
  return value;
}

/** @type {(name: string, value: unknown) => void} */
function callable(name, value) {
  if (typeof value !== "function") throw invalid(`${name} must be a function, not ${typeOf(value)}`);
}

/**
 * Converts each item of an iterable. A string is none, because its characters are never meant.
 *
 * @type {<T>(name: string, value: any, convert: (item: any) => T) => T[]}
 */
function each(name, value, convert) {
  if (typeof value !== "object" || !value?.[Symbol.iterator]) throw invalid(`${name} must be an array, not ${typeOf(value)}`);
  return Array.from(value, (item, index) => {
    try {
      return convert(item);
    } catch (error) {
      if (error instanceof PlimsollError) error.details.index = index + 1;
      throw error;
    }
  });
}

/**
 * Returns the options that are neither null nor undefined. An unknown option is an error: a misspelled condition would
 * otherwise make a write unconditional.
 *
 * @template {Record<string, (name: string, value: unknown) => unknown>} Checks
 * @param {unknown} given
 * @param {Checks} checks
 * @returns {{ [Name in keyof Checks]?: ReturnType<Checks[Name]> }}
 */
function options(given, checks) {
  if (given === undefined || given === null) return {};
  const known = () => Object.keys(checks).join(", ");
  if (Object.prototype.toString.call(given) !== "[object Object]") {
    throw invalid(`the options must be an object (with ${known()}), not ${typeOf(given)}`);
  }
  const unknown = Object.keys(given).find((name) => !Object.hasOwn(checks, name));
  if (unknown !== undefined) throw invalid(`unknown option ${JSON.stringify(unknown)}; expected one of ${known()}`);

  /** @type {any} */
  const checked = {};
  for (const [name, check] of Object.entries(checks)) {
    const value = Reflect.get(given, name);
    if (value !== undefined && value !== null) checked[name] = check(name, value);
  }
  return checked;
}

module.exports = { callable, count, each, flag, options, seconds, signal, text, typeOf };
