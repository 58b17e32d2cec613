// The `KV` API for JavaScript, which both entry points offer.

import * as kvEntryPoint from "../../js/index.js";
import * as luaEntryPoint from "../../js/lua.js";
import { assertEqual, assertInvalid } from "./assert.js";

const START_SECONDS = 1_700_000_000;

/** Returns an engine, one of its namespaces, and the clock that the engine reads. */
async function setUp(createEngine) {
  const clock = { ms: START_SECONDS * 1000 };
  const { KV } = await createEngine({ now: () => clock.ms });
  return { KV, kv: KV.namespace("test"), clock };
}

const names = (page) => page.keys.map((key) => key.name);

/** Returns the cases for the `createEngine` of one entry point. */
const casesOf = (createEngine) => ({
  async "value is present until it is deleted"() {
    const { kv } = await setUp(createEngine);
    kv.put("user:123", "Alice");
    assertEqual(kv.get("user:123"), "Alice");
    kv.delete("user:123");
    kv.delete("user:123");
    assertEqual([kv.get("user:123"), kv.getWithMetadata("user:123")], [null, { value: null }]);
  },

  async "namespaces and engines have separate entries"() {
    const { KV } = await setUp(createEngine);
    KV.namespace("users").put("key", "value1");
    KV.namespace("posts").put("key", "value2");
    assertEqual([KV.namespace("users").get("key"), KV.namespace("posts").get("key")], ["value1", "value2"]);
    assertEqual((await setUp(createEngine)).KV.namespace("users").get("key"), null);
  },

  async "namespaces lists the sorted names that have entries"() {
    const { KV, clock } = await setUp(createEngine);
    for (const name of ["users", "größe", "deleted", "blog"]) KV.namespace(name).put("key", "value");
    KV.namespace("deleted").delete("key");
    KV.namespace("expired").put("key", "value", { expirationTtl: 1 });
    clock.ms += 1000;
    assertEqual(KV.namespaces(), ["blog", "größe", "users"]);
  },

  async "objects, numbers and booleans are stored as JSON"() {
    const { kv } = await setUp(createEngine);
    for (const value of [{ setting: [1, 2.5, null] }, 0, false]) {
      kv.put("config", value);
      assertEqual([kv.get("config"), kv.get("config", "json")], [JSON.stringify(value), value]);
    }
  },

  async "text comes back exactly as written"() {
    const { KV } = await setUp(createEngine);
    for (const text of ["", "\uFEFFmarked", "a\0b\r\n", "größe 🛶"]) {
      KV.namespace(text).put(text, text);
      assertEqual([KV.namespace(text).get(text), names(KV.namespace(text).list())], [text, [text]]);
    }
  },

  async "binary value is copied in both directions"() {
    const { kv } = await setUp(createEngine);
    const bytes = new Uint8Array([1, 0, 255, 2]);
    kv.put("view", bytes.subarray(1, 3));
    kv.put("buffer", bytes.buffer);
    bytes.fill(9);
    new Uint8Array(kv.get("view", "arrayBuffer")).fill(9);
    const read = (key) => [...new Uint8Array(kv.get(key, "arrayBuffer"))];
    assertEqual([read("view"), read("buffer")], [[0, 255], [1, 0, 255, 2]]);
    assertInvalid(() => kv.get("view"), 'the value of "view" is not UTF-8');
  },

  async "put replaces metadata and expiration"() {
    const { kv } = await setUp(createEngine);
    const metadata = { author: "alice" };
    kv.put("post", "text", { metadata, expiration: START_SECONDS + 0.25 });
    assertEqual(kv.getWithMetadata("post"), { value: "text", metadata, expiration: START_SECONDS + 1 });
    assertEqual(kv.list().keys, [{ name: "post", metadata, expiration: START_SECONDS + 1 }]);
    kv.put("post", "new text");
    assertEqual(kv.getWithMetadata("post"), { value: "new text" });
  },

  async "entry is absent from its expiration on, even if the clock goes back"() {
    const { kv, clock } = await setUp(createEngine);
    kv.put("session", "data", { expirationTtl: 3600, expiration: START_SECONDS + 1 });
    clock.ms += 3_599_999;
    assertEqual(kv.get("session"), "data");
    clock.ms += 1;
    assertEqual([kv.get("session"), names(kv.list())], [null, []]);
    clock.ms -= 60_000;
    assertEqual(kv.get("session"), null);
  },

  async "put that has already expired deletes the key"() {
    const { kv } = await setUp(createEngine);
    for (const options of [{ expirationTtl: 0 }, { expiration: 0 }]) {
      kv.put("key", "old");
      kv.put("key", "new", options);
      assertEqual(kv.get("key"), null);
    }
  },

  async "default clock is the system clock"() {
    const kv = (await createEngine()).KV.namespace("test");
    kv.put("key", "value", { expirationTtl: 3600 });
    assertEqual(Math.round((kv.getWithMetadata("key").expiration - Date.now() / 1000) / 60), 60);
  },

  async "cursor continues after its key is deleted"() {
    const { kv } = await setUp(createEngine);
    for (const key of ["post:3", "post:1", "user:1", "post:2"]) kv.put(key, "text");
    const first = kv.list({ prefix: "post:", limit: 2, cursor: undefined });
    assertEqual([names(first), first.list_complete], [["post:1", "post:2"], false]);
    kv.delete("post:2");
    const second = kv.list({ prefix: "post:", limit: 2, cursor: first.cursor });
    assertEqual(second, { keys: [{ name: "post:3" }], list_complete: true });
  },

  async "page has 1,000 keys by default and 10,000 at most"() {
    const { kv } = await setUp(createEngine);
    for (let number = 0; number <= 10_000; number++) kv.put(`key:${number}`, "value");
    assertEqual([kv.list().keys.length, kv.list({ limit: Infinity }).keys.length], [1_000, 10_000]);
  },

  async "value of 64 MiB is stored, and one more byte is rejected"() {
    const { kv } = await setUp(createEngine);
    const bytes = new Uint8Array(2 ** 26 + 1).fill(7);
    kv.put("large", bytes.subarray(1));
    assertInvalid(() => kv.put("large", bytes), "the value has 67108865 bytes, the limit is 67108864");
    const stored = new Uint8Array(kv.get("large", "arrayBuffer"));
    assertEqual([stored.length, stored.at(-1)], [2 ** 26, 7]);
  },

  async "value that JSON would lose is rejected"() {
    const { kv } = await setUp(createEngine);
    const lossy = [{ score: NaN }, [new Map()], [undefined], { at: new Date(NaN) }, { toJSON() {} }];
    for (const value of lossy) assertInvalid(() => kv.put("key", value), "value can't be stored as JSON");
    kv.put("key", { at: new Date(0), omitted: undefined });
    assertEqual(kv.get("key"), '{"at":"1970-01-01T00:00:00.000Z"}');
  },

  async "wrong argument is rejected with its name, and has no effect"() {
    const { KV, kv } = await setUp(createEngine);
    kv.put("key", "plain text");
    const put = (value, options) => () => kv.put("key", value, options);
    assertInvalid(() => KV.namespace("n".repeat(513)), "the namespace has 513 bytes");
    assertInvalid(() => kv.put("k".repeat(1025), "v"), "the key has 1025 bytes");
    assertInvalid(() => kv.get(7), "key must be a string, not Number");
    assertInvalid(() => kv.get("\uD800"), "key has a lone surrogate");
    assertInvalid(() => kv.get("key", "stream"), 'type must be "text", "json" or "arrayBuffer"');
    assertInvalid(() => kv.get("key", 1n), 'type must be "text", "json" or "arrayBuffer"');
    assertInvalid(() => kv.get("key", "json"), 'the value of "key" is not JSON');
    assertInvalid(put(null), "value: null can't be stored");
    assertInvalid(put("v", 60), "the options must be an object, not Number");
    assertInvalid(put("v", { ttl: 60 }), 'unknown option "ttl"');
    assertInvalid(put("v", { metadata: "text" }), "metadata must be an object");
    assertInvalid(put("v", { expirationTtl: "60" }), "expirationTtl must be a number, not String");
    assertInvalid(put("v", { expirationTtl: NaN }), "expirationTtl must be 0 or a positive, finite number");
    assertInvalid(() => kv.list({ limit: 0 }), "limit must be a positive whole number, not 0");
    assertInvalid(() => kv.list({ cursor: "nonsense" }), "cursor");
    assertEqual(kv.get("key"), "plain text");
  },
});

export const withoutLua = casesOf(kvEntryPoint.createEngine);
export const withLua = casesOf(luaEntryPoint.createEngine);
