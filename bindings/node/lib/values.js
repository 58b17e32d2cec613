// Converts between JavaScript values and payloads, the JSON form that `src/adapters/json/payload.rs` of the engine defines.
//
// `decode(encode(value))` equals the value, or `encode` throws. The README lists the exceptions.
"use strict";

const { isUtf8 } = require("node:buffer");
const { typeOf } = require("./checks.js");
const { invalid } = require("./error.js");
const { isWholeFloat, noteWholeFloats } = require("./floats.js");
const { VALUE_BYTES_MAX, VALUE_DEPTH_MAX } = require("./native.js").addon;

const TAG = "$plimsoll";

/** @import { Payload } from "./native.js" */

/** @type {(value: unknown) => Payload} */
function encode(value) {
  if (value === undefined || value === null) throw invalid(`value: ${value} can't be stored; delete the key`);
  const encoder = new Encoder();
  const json = encoder.value(value);
  return encoder.attachments.length === 0 ? json : { json, attachments: encoder.attachments };
}

/**
 * Returns true if an array looks empty only because it has lost its buffer.
 *
 * @param {Uint8Array} bytes
 */
function isDetached(bytes) {
  try {
    bytes.at(0);
    return false;
  } catch {
    return true;
  }
}

class Encoder {
  /** @type {Buffer[]} Copies of the bytes in the value. */
  attachments = [];
  /** @type {unknown[]} The containers around the current part. */
  #parents = [];
  /** @type {unknown[]} The keys that lead to the current part. */
  #path = [];
  /** Lower bound for the size so far. It ends the work on a huge value early; the engine checks the exact size. */
  #bytes = 0;

  /**
   * @param {any} value
   * @returns {string}
   */
  value(value) {
    this.#count(1);
    const type = typeOf(value);
    switch (type) {
      case "null":
      case "boolean":
        return String(value);
      case "number":
        return encodeNumber(value);
      case "bigint":
        return this.#bigint(value);
      case "string":
        return JSON.stringify(this.#text(value));
      case "Uint8Array":
        if (value.length === 0 && isDetached(value)) throw this.#error("its buffer was transferred; store the bytes first");
        this.#count(value.length);
        return `{"${TAG}":"bytes","at":${this.attachments.push(Buffer.from(value)) - 1}}`;
      case "Array":
      case "Object":
      case "Map":
        return this.#container(type, value);
      default:
        throw this.#error(`the type ${type} can't be stored`);
    }
  }

  /** @type {(type: string, container: any) => string} */
  #container(type, container) {
    if (this.#parents.includes(container)) throw this.#error("a value that contains itself can't be stored");
    if (this.#parents.length === VALUE_DEPTH_MAX) {
      throw invalid(`the value is nested deeper than ${VALUE_DEPTH_MAX} levels`, { limit: VALUE_DEPTH_MAX });
    }
    this.#parents.push(container);
    let json;
    if (type === "Array") json = `[${Array.from(container, (item, index) => this.#part(index, item))}]`;
    else json = type === "Map" ? this.#map(container) : this.#object(container);
    this.#parents.pop();
    return json;
  }

  /** @param {object} object */
  #object(object) {
    if (Object.getOwnPropertySymbols(object).some((key) => Object.prototype.propertyIsEnumerable.call(object, key))) {
      throw this.#error("a property whose key is a symbol can't be stored");
    }
    const members = Object.entries(object).filter(([, member]) => member !== undefined);
    if (Object.hasOwn(object, TAG)) return this.#table(members);
    return `{${members.map(([name, member]) => `${JSON.stringify(this.#text(name))}:${this.#part(name, member)}`)}}`;
  }

  /** @param {Map<unknown, unknown>} map */
  #map(map) {
    if ([...map.keys()].every((key) => typeof key === "string")) {
      throw this.#error("a Map with only strings as keys would come back as an object; use Object.fromEntries");
    }
    return this.#table([...map]);
  }

  /** @param {[unknown, unknown][]} members */
  #table(members) {
    const names = members.map(([key]) => this.#typedName(key));
    if (new Set(names).size < names.length) throw this.#error("two keys of the Map would be stored as one");
    const pairs = members.map(([key, member], index) => `${JSON.stringify(names[index])}:${this.#part(key, member)}`);
    return `{${[`"${TAG}":"table"`, ...pairs]}}`;
  }

  /** @param {any} key */
  #typedName(key) {
    const type = typeOf(key);
    if (type === "string") return `s:${this.#text(key)}`;
    if (type === "boolean") return `b:${key}`;
    if (type === "bigint") return `i:${this.#bigint(key)}`;
    if (type === "number" && Number.isInteger(key) && key >= -(2 ** 63) && key < 2 ** 63) return `i:${BigInt(key)}`;
    if (type === "number" && !Number.isNaN(key)) return `f:${key}`;
    // Bytes that are UTF-8 would come back as a string.
    if (type === "Uint8Array" && !isUtf8(key)) return `x:${this.#hex(key)}`;
    throw this.#error(`this key of the type ${type} can't be stored`);
  }

  /** @type {(key: unknown, part: unknown) => string} */
  #part(key, part) {
    this.#path.push(key);
    const json = this.value(part);
    this.#path.pop();
    return isWholeFloat(this.#parents.at(-1), key, part) ? `${json}.0` : json;
  }

  /** @param {bigint} integer */
  #bigint(integer) {
    if (BigInt.asIntN(64, integer) !== integer) throw this.#error("a bigint beyond 64 bits with a sign can't be stored");
    return String(integer);
  }

  /** @param {string} text */
  #text(text) {
    this.#count(text.length);
    if (!text.isWellFormed()) throw this.#error("a string with a lone surrogate can't be stored");
    return text;
  }

  /** @param {Uint8Array} bytes */
  #hex(bytes) {
    this.#count(bytes.length);
    return Buffer.from(bytes).toString("hex");
  }

  /** @param {number} bytes */
  #count(bytes) {
    this.#bytes += bytes;
    if (this.#bytes <= VALUE_BYTES_MAX) return;
    throw invalid(`the value is larger than the limit of ${VALUE_BYTES_MAX} bytes`, { limit: VALUE_BYTES_MAX });
  }

  /** @param {string} problem */
  #error(problem) {
    const steps = this.#path.map((key) => {
      if (typeof key !== "string") return `[${key}]`;
      return /^[a-z_$][\w$]*$/i.test(key) ? `.${key}` : `[${JSON.stringify(key)}]`;
    });
    return invalid(`value${steps.join("")}: ${problem}`);
  }
}

/**
 * Writes a safe integer as an integer, and any other number as a float, so that it does not come back as a bigint.
 *
 * @param {number} number
 */
function encodeNumber(number) {
  if (!Number.isFinite(number)) return `{"${TAG}":"float","value":"${number > 0 ? "inf" : number < 0 ? "-inf" : "nan"}"}`;
  if (Object.is(number, -0)) return "-0.0";
  return Number.isSafeInteger(number) ? String(number) : number.toExponential();
}

/** Matches if a payload may have an integer that `JSON.parse` would round. */
const LONG_INTEGER = /(?<![\d.])\d{16}/;
/** Matches if a payload may have a float that JavaScript takes for a safe integer. */
const WHOLE_FLOAT = /\d\.0(?!\d)/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/**
 * @param {Payload} payload
 * @returns {any}
 */
function decode(payload) {
  let json = typeof payload === "string" ? payload : payload.json;
  if (LONG_INTEGER.test(json) || WHOLE_FLOAT.test(json)) json = json.replace(STRING_OR_NUMBER, tagNumber);
  if (!json.includes(TAG)) return JSON.parse(json);
  const attachments = typeof payload === "string" ? [] : payload.attachments;
  const value = JSON.parse(json, (_, part) => noteWholeFloats(decodeTagged(part, attachments)));
  return value instanceof Number ? value.valueOf() : value;
}

/**
 * Tags a token if it is a number that `JSON.parse` would change.
 *
 * @param {string} token
 */
function tagNumber(token) {
  if (/^-?\d{16,}$/.test(token)) return `{"${TAG}":"integer","value":"${token}"}`;
  return /^-?\d+\.0$/.test(token) ? `{"${TAG}":"whole","value":${token}}` : token;
}

/** @type {(json: any, attachments: Buffer[]) => unknown} */
function decodeTagged(json, attachments) {
  switch (json?.[TAG]) {
    case "integer":
      return decodeInteger(json.value);
    case "whole":
      return Number.isSafeInteger(json.value) && !Object.is(json.value, -0) ? Object(json.value) : json.value;
    case "float":
      return decodeFloat(json.value);
    case "bytes":
      // The caller gets a copy, which it may change or transfer. Only the details of an error have digits.
      return json.at === undefined ? decodeBytes(json.hex) : new Uint8Array(attachments[json.at]);
    case "table": {
      const typed = Object.entries(json).filter(([name]) => name !== TAG);
      const map = new Map(typed.map(([name, member]) => [KEY_DECODERS[name[0]](name.slice(2)), member]));
      return typed.every(([name]) => name.startsWith("s:")) ? Object.fromEntries(map) : map;
    }
    default:
      return json;
  }
}

/** @param {string} digits */
function decodeInteger(digits) {
  return Number.isSafeInteger(Number(digits)) ? Number(digits) : BigInt(digits);
}

/** @param {string} text */
function decodeFloat(text) {
  return Number(text.replace("inf", "Infinity"));
}

/** @param {string} hex */
function decodeBytes(hex) {
  return new Uint8Array(Buffer.from(hex, "hex"));
}

/** @type {Record<string, (text: string) => unknown>} */
const KEY_DECODERS = { s: String, b: (text) => text === "true", i: decodeInteger, f: decodeFloat, x: decodeBytes };

/**
 * Converts an entry of the native module. An entry that was just written lacks its payload.
 *
 * @param {any} entry
 * @param {Payload} payload
 */
function decodeEntry({ key, version, expiresAt, value }, payload = value) {
  return { key, value: decode(payload), version, expiresAt: expiresAt === null ? null : new Date(expiresAt) };
}

module.exports = { decode, decodeEntry, encode };
