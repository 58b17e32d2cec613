"use strict";

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const { openStore, run } = require("./support.js");

test("concurrent updates run their functions once each", async (t) => {
  const { store } = await openStore(t, "app:deployments");
  let calls = 0;
  await Promise.all(Array.from({ length: 100 }, () => store.update("n", (n) => (calls++, n + 1), { default: 0 })));
  assert.deepEqual([await store.get("n"), calls], [100, 100]);
});

test("update keeps the whole floats that it does not change", async (t) => {
  const { store } = await openStore(t, "app:deployments");
  /** @type {(verb: string, ...rest: string[]) => string} */
  const cli = (verb, ...rest) => String(execFileSync(String(process.env.PLIMSOLL), [verb, "app:deployments", "k", ...rest, "--json"]));
  cli("set", '{"a":1.0,"b":[1,2.0,null],"c":null}');
  await store.update("k", ({ a, b }) => ({ a, b: b.slice(1), n: 1 }));
  assert.equal(cli("get").trim(), '{"a":1.0,"b":[2.0,null],"n":1}');
});

test("document that is read and written back keeps its whole floats", async (t) => {
  const { store } = await openStore(t, "app:deployments");
  /** @type {(verb: string, ...rest: string[]) => string} */
  const cli = (verb, ...rest) => String(execFileSync(String(process.env.PLIMSOLL), [verb, "app:deployments", "k", ...rest, "--json"]));
  const rest = '"b":[1,1.0,-0.0,2.5,"3.0"],"c":{"$plimsoll":"table","i:5":5.0}';
  cli("set", `{"a":1.0,${rest},"d":[1.0,2.0],"n":1.0}`);
  const document = await store.get("k");
  assert.deepEqual(document, { a: 1, b: [1, 1, -0, 2.5, "3.0"], c: new Map([[5, 5]]), d: [1, 2], n: 1 });
  document.d.shift();
  await store.set("k", Object.assign(document, { n: 2, o: 1 }));
  assert.equal(cli("get").trim(), `{"a":1.0,${rest},"d":[2.0],"n":2,"o":1}`);

  cli("set", "7.0");
  assert.equal(await store.get("k"), 7);
});

test("update gives a list item only its own whole floats", async (t) => {
  const { store } = await openStore(t, "app:deployments");
  /** @type {(verb: string, ...rest: string[]) => string} */
  const cli = (verb, ...rest) => String(execFileSync(String(process.env.PLIMSOLL), [verb, "app:deployments", "k", ...rest, "--json"]));
  cli("set", '[{"n":1,"x":1.0},{"n":1,"x":1}]');
  await store.update("k", (items) => {
    items[0].n = 2;
    return items.reverse();
  });
  assert.equal(cli("get").trim(), '[{"n":1,"x":1},{"n":2,"x":1.0}]');

  const replacing = store.update("k", ([first]) => [first, { n: 3, x: 1 }]);
  await assert.rejects(replacing, { kind: "Invalid", outcome: "none", message: /item\.x/ });
  assert.equal(cli("get").trim(), '[{"n":1,"x":1},{"n":2,"x":1.0}]');
});

test("failed update writes nothing and frees its key", async (t) => {
  const { store } = await openStore(t);
  await assert.rejects(store.update("k", () => Promise.reject(new RangeError())), RangeError);
  await assert.rejects(store.update("k", () => {}, { timeout: 0 }), { kind: "Invalid", outcome: "none" });
  assert.equal(await store.update("k", (old) => old !== null, { timeout: 0 }), false);
});

test("iteration passes the size of a page while keys are deleted", async (t) => {
  const { store } = await openStore(t);
  await store.setMany(new Map(Array.from({ length: 1100 }, (_, n) => [`k${n}`, n])));
  await assert.rejects(store.deleteMany("k1"), { kind: "Invalid" });
  let count = 0;
  for await (const { key } of store.items()) count += await store.delete(key);
  assert.equal(count, 1100);
});

async function listKeys(store, options) {
  const keys = [];
  for await (const key of store.keys(options)) keys.push(key);
  return keys;
}

for (const id of ["app:cache", "app:deployments"]) {
  test(`keys of ${id} pass several pages, and stay within their prefix`, async (t) => {
    const { store } = await openStore(t, id);
    assert.deepEqual(await listKeys(store), []);
    const keys = Array.from({ length: 2100 }, (_, n) => `k${n}`).sort();
    const all = ["a", ...keys, "z"];
    await store.setMany(all.map((key) => [key, 1]));
    assert.deepEqual(await listKeys(store), all);
    assert.deepEqual(await listKeys(store, { prefix: "k" }), keys);
  });

  test(`keys of ${id} come in byte order, without those that have expired`, async (t) => {
    const { store } = await openStore(t, id);
    // JavaScript would sort the last two the other way round.
    const keys = [" ", '"\\', "%", "__proto__", "value", "é", "\uff5e", "😀"];
    await store.setMany(keys.map((key) => [key, new Uint8Array(1)]));
    await store.set("expired", 1, { ttl: 0.05 });
    while (await store.has("expired")) await sleep(10);
    assert.deepEqual(await listKeys(store), keys);
    assert.deepEqual(await listKeys(store, { prefix: "%" }), ["%"]);
  });
}

test("warnings reach their listeners, which keep no process alive", async () => {
  const source = `
    import { renameSync } from "node:fs";
    import { onWarning, open } from "plimsoll-kv";
    process.env.PLIMSOLL_CONFIG = "app.yaml";
    process.removeAllListeners("warning").on("warning", ({ name }) => console.log(name));
    const warned = new Promise((resolve) => onWarning(resolve));
    const store = await (await open()).store("app:deployments");
    await store.set("k", 1);
    renameSync(".plimsoll", "moved");
    const timer = setTimeout(() => {}, 60_000);
    await store.set("k", 2).catch(() => {});
    console.log((await warned).level);
    clearTimeout(timer);`;
  assert.deepEqual(await run(source), { code: 0, output: "PlimsollWarning\nerror\n" });
});
