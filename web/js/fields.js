// Converts between JavaScript values and fields, the byte strings that the module takes and returns.
// `name` is the name of an argument, for error messages.

import { invalid } from "./error.js";

const encoder = new TextEncoder();
// By default, the decoder would drop a byte order mark and replace invalid bytes.
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export function encodeText(name, text) {
  if (typeof text !== "string") throw invalid(`${name} must be a string, not ${typeOf(text)}`);
  // The encoder would replace a lone surrogate, so that two different keys would become one.
  if (!text.isWellFormed()) throw invalid(`${name} has a lone surrogate, which UTF-8 can't store`);
  return encoder.encode(text);
}

export function encodeNumber(name, number) {
  if (typeof number !== "number") throw invalid(`${name} must be a number, not ${typeOf(number)}`);
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setFloat64(0, number, true);
  return bytes;
}

/** Stores text and binary data unchanged, and everything else as JSON. */
export function encodeValue(value) {
  if (value === undefined || value === null) throw invalid(`value: ${value} can't be stored; delete the key`);
  if (typeof value === "string") return encodeText("value", value);
  if (typeOf(value) === "ArrayBuffer") return new Uint8Array(value);
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  return encodeJson("value", value);
}

export function encodeMetadata(name, metadata) {
  if (typeof metadata !== "object") throw invalid(`${name} must be an object, not ${typeOf(metadata)}`);
  return encodeJson(name, metadata);
}

export function encodeJson(name, value) {
  try {
    return encoder.encode(JSON.stringify(value, rejectNonJson));
  } catch (error) {
    throw invalid(`${name} can't be stored as JSON: ${error.message}`);
  }
}

/**
 * Throws for a value that `JSON.stringify` would silently replace by `null` or `{}`.
 *
 * `JSON.stringify` calls this for each part of a value, with the part's container as `this`.
 */
function rejectNonJson(key, value) {
  const isOmittedProperty = value === undefined && key !== "" && !Array.isArray(this);
  if (isOmittedProperty) return value;

  const type = typeOf(value);
  if (!JSON_TYPES.has(type)) throw new Error(`it contains a value of the type ${type}`);
  if (type === "Number" && !Number.isFinite(value)) throw new Error(`it contains ${value}`);
  if (value === null && typeOf(this[key]) === "Date") throw new Error("it contains an invalid Date");
  return value;
}

const JSON_TYPES = new Set(["Null", "Boolean", "Number", "String", "Array", "Object"]);

export function decodeText(name, bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    throw invalid(`${name} is not UTF-8; read it with the type "arrayBuffer"`);
  }
}

/** Decodes a key or a namespace. Lua can store names that are not UTF-8, and those must not break a listing. */
export function decodeName(bytes) {
  return new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
}

export function decodeJson(name, bytes) {
  const text = decodeText(name, bytes);
  try {
    return JSON.parse(text);
  } catch (error) {
    throw invalid(`${name} is not JSON: ${error.message}`);
  }
}

export function decodeNumber(bytes) {
  return new DataView(bytes.buffer).getFloat64(0, true);
}

/** Returns one field for each option in `encoders`, in that order. Null counts as absent. */
export function encodeOptions(options, encoders) {
  const present = checkOptions(options, Object.keys(encoders));
  return Object.entries(encoders).map(([name, encode]) => (name in present ? encode(name, present[name]) : undefined));
}

/** Rejects options that are not in `names`. Returns the options without those that are null or undefined. */
export function checkOptions(options, names) {
  const entries = Object.entries(checkType("the options", options ?? {}, "Object"));
  const unknown = entries.find(([name]) => !names.includes(name));
  if (unknown) throw invalid(`unknown option ${JSON.stringify(unknown[0])}`);
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined && value !== null));
}

/** Returns the value if it has the type. */
export function checkType(name, value, type) {
  if (typeOf(value) !== type) throw invalid(`${name} must be ${TYPE_NAMES[type]}, not ${typeOf(value)}`);
  return value;
}

const TYPE_NAMES = { Array: "an array", Function: "a function", Object: "an object" };

/** Returns a name such as `Number`, `Array` or `Map`, also for a value from another frame. */
function typeOf(value) {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}
