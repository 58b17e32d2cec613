// The `KV` API for JavaScript. The module decides expiry, limits and paging; this file only converts.
// `index.d.ts` documents each call.

import { invalid } from "./error.js";
import * as fields from "./fields.js";

// The order of the options is the order in which the module expects them.
const PUT_OPTIONS = {
  metadata: fields.encodeMetadata,
  expiration: fields.encodeNumber,
  expirationTtl: fields.encodeNumber,
};
const LIST_OPTIONS = { prefix: fields.encodeText, cursor: fields.encodeText, limit: fields.encodeNumber };

const VALUE_DECODERS = new Map([
  ["text", fields.decodeText],
  ["json", fields.decodeJson],
  ["arrayBuffer", (_, bytes) => bytes.buffer],
]);

export function createKv(instance) {
  return {
    namespace: (name) => new Namespace(instance, name),
    namespaces: () => instance.call("kv_namespace_names").map(fields.decodeName),
  };
}

class Namespace {
  #instance;
  #name;

  constructor(instance, name) {
    this.#instance = instance;
    this.#name = fields.encodeText("namespace", name);
    this.#call("kv_namespace");
  }

  get(key, type) {
    return this.getWithMetadata(key, type).value;
  }

  getWithMetadata(key, type = "text") {
    const decode = VALUE_DECODERS.get(type);
    if (!decode) throw invalid(`type must be "text", "json" or "arrayBuffer", not ${JSON.stringify(String(type))}`);

    const [value, metadata, expiration] = this.#call("kv_get", fields.encodeText("key", key));
    if (value === undefined) return { value: null };
    return { value: decode(`the value of ${JSON.stringify(key)}`, value), ...details(metadata, expiration) };
  }

  put(key, value, options) {
    const entry = [fields.encodeText("key", key), fields.encodeValue(value)];
    this.#call("kv_put", ...entry, ...fields.encodeOptions(options, PUT_OPTIONS));
  }

  delete(key) {
    this.#call("kv_delete", fields.encodeText("key", key));
  }

  list(options) {
    const [cursor, ...rows] = this.#call("kv_list", ...fields.encodeOptions(options, LIST_OPTIONS));

    // Each key has three fields.
    const keys = [];
    for (let start = 0; start < rows.length; start += 3) {
      const [name, metadata, expiration] = rows.slice(start, start + 3);
      keys.push({ name: fields.decodeName(name), ...details(metadata, expiration) });
    }

    if (cursor === undefined) return { keys, list_complete: true };
    return { keys, list_complete: false, cursor: fields.decodeText("cursor", cursor) };
  }

  #call(operation, ...rest) {
    return this.#instance.call(operation, this.#name, ...rest);
  }
}

/** Returns an object with `metadata` and `expiration`, without those that the entry lacks. */
function details(metadata, expiration) {
  return {
    ...(metadata && { metadata: fields.decodeJson("metadata", metadata) }),
    ...(expiration && { expiration: fields.decodeNumber(expiration) }),
  };
}
