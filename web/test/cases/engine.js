// The options of `createEngine` in `plimsoll/lua`, and the state that an engine keeps between scripts.

import { createEngine } from "../../js/lua.js";
import { assertEqual, assertRejects, rejection } from "./assert.js";

const CACHE = `local cache = assert(require("store").get("app:cache")) `;

/** Writes new keys to the store with the ID `...` until it rejects one, and returns their number. */
const FILL = `
  local store = assert(require("store").get(...))
  for count = 0, 20000 do
    if not store:set("key:" .. count, true) then return count end
  end`;

export const cases = {
  async "globals and modules are new in each run"() {
    const { run } = await createEngine();
    const script = `
      count, string.count, require("a").count = (count or 0) + 1, (string.count or 0) + 1, require("a").count + 1
      return {count, string.count, require("a").count}`;
    const options = { modules: { a: "return {count = 0}" } };
    assertEqual([await run(script, options), await run(script, options)], [[1, 1, 1], [1, 1, 1]]);
  },

  async "entries last between runs, but not between engines"() {
    const [first, second] = [await createEngine(), await createEngine()];
    await first.run(`${CACHE} cache:set("key", "in store") KV.namespace("test"):put("key", "in KV")`);
    const read = `${CACHE} return {cache:get("key") or false, KV.namespace("test"):get("key") or false}`;
    assertEqual([await first.run(read), await second.run(read)], [["in store", "in KV"], [false, false]]);
  },

  async "values at the limits come back from a store"() {
    const { run } = await createEngine();
    const script = `${CACHE}
      local function list_with_field(length)
        local list = {("x"):rep(length), n = true}
        for position = 2, 5001 do list[position] = false end
        return list
      end
      assert(cache:set("largest", list_with_field(1043564)))
      assert(cache:set("numbers", {5e-324, 1.216780750623423e-308, math.mininteger, [0] = "\\255"}))
      local _, err = cache:set("largest", list_with_field(1043565))
      local largest, numbers = cache:get("largest"), cache:get("numbers")
      assert(numbers[3] == math.mininteger and numbers[0] == "\\255")
      return {#largest, #largest[1], largest.n, err:details().limit, numbers[1], numbers[2]}`;
    assertEqual(await run(script), [5001, 1043564, true, 1048576, 5e-324, 1.216780750623423e-308]);
  },

  async "JavaScript and Lua share KV"() {
    const { KV, run } = await createEngine({ now: () => 1_000_000 });
    KV.namespace("js").put("key", { tags: ["a"] }, { metadata: { by: "js" }, expirationTtl: 60 });
    const entry = await run(`
      KV.namespace("lua"):put("bytes", "\\0\\255", {metadata = {by = "lua"}, expirationTtl = 5})
      return {KV.namespace("js"):getWithMetadata("key", "json")}`);
    assertEqual(entry, [{ tags: ["a"] }, { expiration: 1060, metadata: { by: "js" } }]);
    const { value, ...details } = KV.namespace("lua").getWithMetadata("bytes", "arrayBuffer");
    assertEqual([[...new Uint8Array(value)], details], [[0, 255], { metadata: { by: "lua" }, expiration: 1005 }]);
    assertEqual(KV.namespaces(), ["js", "lua"]);
  },

  async "name that is not UTF-8 does not break a listing"() {
    const { KV, run } = await createEngine();
    await run(`KV.namespace("a\\255"):put("key", 1) KV.namespace("b"):put("key\\255", 1)`);
    assertEqual([KV.namespaces(), KV.namespace("b").list().keys], [["a\uFFFD", "b"], [{ name: "key\uFFFD" }]]);
  },

  async "stores replace the default store, and have separate entries"() {
    const { run } = await createEngine({ stores: { "app:a": {}, "other:b": {} } });
    const script = `
      local a, b = require("store").get("app:a"), require("store").get("other:b")
      a:set("key", 1)
      return {a:has("key"), b:has("key"), b:info().backend}`;
    assertEqual(await run(script), [true, false, "memory"]);
    await assertRejects(run(CACHE), "NotFound", /no store "app:cache"; add it to the option `stores`/);
  },

  async "store holds maxSize entries, and 10,000 by default"() {
    const { run } = await createEngine({ stores: { "app:small": { maxSize: 3 }, "app:default": {} } });
    assertEqual([await run(FILL, { args: ["app:small"] }), await run(FILL, { args: ["app:default"] })], [3, 10_000]);
  },

  async "entry of a store expires by the option now, and frees its place"() {
    let nowMs = 1_000_000;
    const { run } = await createEngine({ now: () => nowMs, stores: { "app:cache": { maxSize: 1 } } });
    await run(`${CACHE} cache:set("old", 1, 60)`);
    const script = `${CACHE} return {cache:has("old"), cache:set("new", 1) or false}`;
    nowMs += 59_999;
    assertEqual(await run(script), [true, false]);
    nowMs += 1;
    assertEqual(await run(script), [false, true]);
  },

  async "two engines use different versions"() {
    const version = async () => (await createEngine({ now: () => 0 })).run(`${CACHE} return cache:put("k", 1).version`);
    assertEqual(new Set([await version(), await version()]).size, 2);
  },

  async "os.time, os.date and time.now follow the option now, unless it goes back"() {
    let nowMs = 4_102_444_800_500;
    const { run } = await createEngine({ now: () => nowMs });
    const script = `return {os.time(), os.date("%Y-%m-%d %H:%M:%S"), require("time").now()}`;
    const expected = [4_102_444_800, "2100-01-01 00:00:00", 4_102_444_800.5];
    assertEqual(await run(script), expected);
    nowMs = 0;
    assertEqual(await run(script), expected);
  },

  async "run rejects with the error of the option now, and the engine keeps working"() {
    const failure = new Error("no clock");
    let isBroken = false;
    const now = () => {
      if (isBroken) throw failure;
      return 0;
    };
    const { run } = await createEngine({ now });
    const error = await rejection(run("print() return os.time()", { print: () => (isBroken = true) }));
    isBroken = false;
    assertEqual([error === failure, await run("return 1")], [true, 1]);
  },

  async "wrong option is rejected with its name"() {
    const assertInvalid = (options, message) => assertRejects(createEngine(options), "Invalid", message);
    await assertInvalid("app:cache", "the options must be an object, not String");
    await assertInvalid({ store: {} }, 'unknown option "store"');
    await assertInvalid({ stores: ["app:cache"] }, "stores must be an object, not Array");
    await assertInvalid({ stores: { cache: {} } }, /"cache"/);
    await assertInvalid({ stores: { "app:a": { max_size: 1 } } }, 'unknown option "max_size"');
    for (const maxSize of ["1", -1, 1.5, NaN, Infinity]) {
      await assertInvalid({ stores: { "app:a": { maxSize } } }, /^maxSize must be/);
    }
  },

  async "option now is rejected unless it is a function"() {
    await assertRejects(createEngine({ now: 1000 }), "Invalid", /^now must be a function/);
  },
};
