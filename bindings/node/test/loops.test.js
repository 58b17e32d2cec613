"use strict";

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { test } = require("node:test");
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
