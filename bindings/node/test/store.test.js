// What the conformance cases leave out: arguments, `open` and `close`.
"use strict";

const assert = require("node:assert/strict");
const { writeFileSync } = require("node:fs");
const { join } = require("node:path");
const { test } = require("node:test");
const { pathToFileURL } = require("node:url");
const { PlimsollError, open } = require("plimsoll-kv");
const { newFolder, openStore } = require("./support.js");

test("wrong arguments reject the promise, and write nothing", async (t) => {
  const { engine, store } = await openStore(t);
  for (const [promise, outcome, message] of [
    [() => open(5), null, /path of the configuration must be a string, not number/],
    [() => open(""), null, /is empty/],
    [() => open(new URL("data:,")), null, /must start with file:/],
    [() => engine.store(), null, /id of the store must be a string, not undefined/],
    [() => store.get(1), null, /key must be a string, not number/],
    [() => store.has("\udc00"), null, /lone surrogate/],
    [() => store.list({ limit: 1.5 }), null, /limit must be a whole number/],
    [() => store.list("user:"), null, /options must be an object \(with prefix, after, limit\)/],
    [() => store.keys("user:").next(), null, /options must be an object \(with prefix\)/],
    [() => store.keys({ prefix: 1 }).next(), null, /prefix must be a string/],
    [() => store.watch({ signal: new AbortController() }), null, /must be an AbortSignal/],
    [() => store.resolve(new Error()), null, /resolve takes the error of a write/],
    [() => store.set("k", 1, 60), "none", /options must be an object \(with ttl\), not number/],
    [() => store.set("k", 1, { ttl: "60" }), "none", /ttl must be a number of seconds/],
    [() => store.set("k", 1, { ttl: NaN }), "none", /ttl must be 0 or a positive number/],
    [() => store.set("k", 1, { ifAbsent: true }), "none", /unknown option "ifAbsent"/],
    [() => store.put("k", 1, { if_absent: true }), "none", /unknown option "if_absent"; expected one of ttl, ifAbsent/],
    [() => store.put("k", 1, { ifVersion: "" }), "none", /is not a version/],
    [() => store.put("k", 1, { ifVersion: null }), "none", /ifVersion is null/],
    [() => store.put("k", 1, { ifVersion: null, ifAbsent: false }), "none", /ifVersion is null/],
    [() => store.delete("k", { ifVersion: null }), "none", /ifVersion is null/],
    [() => store.transact([{ op: "put", key: "k", value: 1, ifVersion: null }]), "none", /ifVersion is null/],
    [() => store.transact([{ op: "delete", key: "k", ifVersion: null }]), "none", /ifVersion is null/],
    [() => store.transact({}), "none", /must be an array/],
    [() => store.transact([{ op: "check", key: "k" }]), "none", /condition/],
    [() => store.lock("k", { wait: -1 }), "none", /wait: -1 is not a duration/],
  ]) {
    await assert.rejects(promise(), { name: "PlimsollError", kind: "Invalid", outcome, message });
  }
  assert.deepEqual((await store.list({ limit: Infinity, prefix: null })).items, []);
});

test("version may be null beside ifAbsent, and undefined sets no condition", async (t) => {
  const { store } = await openStore(t);
  await store.put("k", 1, { ifVersion: null, ifAbsent: true });
  await assert.rejects(store.put("k", 2, { ifVersion: null, ifAbsent: true }), { kind: "AlreadyExists" });
  assert.equal((await store.put("k", 3, { ifVersion: undefined })).value, 3);
});

test("error of a transaction names its operation", async (t) => {
  const { store } = await openStore(t);
  for (const bad of [null, { op: "get", key: "b" }, { op: "put", key: "b" }, { op: "delete", key: "" }]) {
    const details = { index: 2, outcome: "none" };
    await assert.rejects(store.transact([{ op: "put", key: "a", value: 1 }, bad]), { kind: "Invalid", details });
  }
});

test("error of the engine has the stack of its caller", async (t) => {
  const { store } = await openStore(t);
  await store.set("k", 1);
  async function createKey() {
    await store.put("k", 2, { ifAbsent: true });
  }
  const error = await createKey().catch((error) => error);
  assert.ok(error instanceof PlimsollError);
  assert.match(error.stack, /^PlimsollError: .*createKey/s);
});

test("written entry equals the one that is read", async (t) => {
  const { store } = await openStore(t);
  const [written] = await store.transact([{ op: "put", key: "k", value: [null], ttl: 60 }]);
  assert.ok(written.expiresAt instanceof Date);
  assert.deepEqual(await store.entry("k"), { ...written, position: written.version });
});

test("open takes a file URL, and the working directory and variables at its call", async () => {
  const folder = newFolder();
  writeFileSync(join(folder, "a b.yaml"), '{version: "1.0", namespace: "${env:SPACE}", entries: [{name: m, kind: store.memory}]}');
  for (const config of [pathToFileURL(join(folder, "a b.yaml")), "a b.yaml"]) {
    process.chdir(folder);
    process.env.SPACE = "shop";
    const opening = open(config);
    process.chdir(__dirname);
    delete process.env.SPACE;
    const engine = await opening;
    assert.equal((await (await engine.store("shop:m")).info()).backend, "memory");
    await engine.close();
  }
});

test("close lets writes finish, cancels waits, and rejects later calls", async (t) => {
  const { engine, store } = await openStore(t, "app:deployments");
  const lock = await store.lock("lock");
  const watch = await store.watch({ prefix: "none" });
  const waits = [store.lock("lock"), watch.next()].map((wait) => wait.catch((error) => error.details.reason));
  await store.has("lock");
  const writes = Array.from({ length: 50 }, (_, index) => store.set(`k${index}`, index));

  await Promise.all([engine.close(), engine.close(), ...writes]);
  assert.deepEqual(await Promise.all(waits), ["closed", "closed"]);
  assert.deepEqual([lock.isHeld, lock.signal.aborted], [false, true]);
  await assert.rejects(lock.release(), { kind: "Canceled", details: { reason: "closed" } });
  await assert.rejects(store.set("k", 1), { kind: "Unavailable", outcome: "none", retryable: false });
  await assert.rejects(store.lock("k"), { kind: "Unavailable", outcome: "none", retryable: false });
  await assert.rejects(engine.store("app:cache"), { kind: "Unavailable" });

  const again = await open();
  assert.equal((await (await again.store("app:deployments")).list({ prefix: "k" })).items.length, 50);
  await again.close();
});
