"use strict";

const assert = require("node:assert/strict");
const { spawnSync } = require("node:child_process");
const { getEventListeners, once } = require("node:events");
const { stat } = require("node:fs/promises");
const { test } = require("node:test");
const { setImmediate } = require("node:timers/promises");
const { open } = require("plimsoll-kv");
const { newFolder, openStore } = require("./support.js");

const keyOf = (next) => next.value.events[0].key;

test("break closes a watch, whose position continues it", async (t) => {
  const { store } = await openStore(t);
  const watch = await store.watch();
  for (const key of ["a", "b"]) await store.set(key, 1);
  for await (const change of watch) if (change.events[0].key === "a") break;
  assert.deepEqual(await watch.next(), { done: true, value: undefined });
  assert.equal(keyOf(await (await store.watch({ after: watch.position })).next()), "b");
});

test("close ends a loop that waits", async (t) => {
  const { store } = await openStore(t);
  const watch = await store.watch();
  setTimeout(() => watch.close(), 20);
  for await (const change of watch) assert.fail(change);
});

test("concurrent waits get the changes in order", async (t) => {
  const { store } = await openStore(t);
  const watch = await store.watch();
  const keys = Array.from({ length: 300 }, (_, index) => `k${index}`);
  for (const key of keys.slice(0, 150)) await store.set(key, 1);
  const waits = keys.map(() => watch.next());
  await assert.rejects(watch.next({ signal: AbortSignal.timeout(10) }), { name: "TimeoutError" });
  for (const key of keys.slice(150)) await store.set(key, 1);
  assert.deepEqual((await Promise.all(waits)).map(keyOf), keys);
});

test("signal of a watch rejects its wait with the reason, and closes it", async (t) => {
  const { store } = await openStore(t);
  const controller = new AbortController();
  const [waiting, idle] = [await store.watch({ signal: controller.signal }), await store.watch({ signal: controller.signal })];
  const wait = waiting.next();
  controller.abort(new RangeError());
  for (const next of [() => wait, () => idle.next(), () => store.watch({ signal: controller.signal })]) {
    await assert.rejects(next, RangeError);
  }
  assert.equal((await waiting.next()).done, true);
});

test("signal of one wait loses no change", async (t) => {
  const { store } = await openStore(t);
  const watch = await store.watch();
  await assert.rejects(watch.next({ signal: AbortSignal.timeout(10) }), { name: "TimeoutError" });
  for (let index = 0; index < 200; index++) {
    const controller = new AbortController();
    const [write, wait] = [store.set(`k${index}`, 1), watch.next({ signal: controller.signal })];
    await (index % 2 ? setImmediate() : write);
    controller.abort();
    await write;
    assert.equal(keyOf(await wait.catch(() => watch.next())), `k${index}`);
  }
});

test("reader that is too slow gets an error", async (t) => {
  const { store } = await openStore(t);
  const watch = await store.watch();
  await Promise.all(Array.from({ length: 12_000 }, (_, index) => store.set("k", index)));
  await assert.rejects(watch.next(), (error) => error.details.reason === "compacted");
  assert.equal((await watch.next()).done, true);
});

test("signal ends the wait for a lock, and leaves the key free", async (t) => {
  const { store } = await openStore(t);
  const held = await store.lock("k");
  await assert.rejects(store.lock("k", { signal: AbortSignal.timeout(20) }), { name: "TimeoutError" });
  await held.release();

  // Here the abort races with the answer.
  for (let round = 0; round < 50; round++) {
    const controller = new AbortController();
    const wait = store.lock("k", { signal: controller.signal });
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, round % 3);
    controller.abort();
    await assert.rejects(wait, { name: "AbortError" });
  }
  assert.ok((await store.lock("k", { wait: 20 })).token > held.token);
});

test("finished waits leave no listener on their signal", async (t) => {
  const { store } = await openStore(t);
  const { signal } = new AbortController();
  const watch = await store.watch({ signal });
  await (await store.lock("k", { signal })).release();
  await watch.next({ signal });
  watch.close();
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("lost lock aborts its signal, and fails its release once", async (t) => {
  const { store } = await openStore(t);
  const [released, disposed] = [await store.lock("a"), await store.lock("b")];
  const aborts = [released, disposed].map((lock) => once(lock.signal, "abort"));
  const busy = setInterval(() => {}, 1000);
  await Promise.all([store.delete("a"), store.delete("b"), ...aborts]).finally(() => clearInterval(busy));

  const lost = { kind: "Conflict", details: { reason: "removed" } };
  assert.throws(() => released.signal.throwIfAborted(), lost);
  await assert.rejects(released.release(), lost);
  await released[Symbol.asyncDispose]();
  await assert.rejects(disposed[Symbol.asyncDispose](), lost);
});

test("lock serves one `await using`", async (t) => {
  const { store } = await openStore(t);
  /** @type {(lock: AsyncDisposable, block?: () => unknown) => Promise<void>} What the statement does, which Node 20 lacks. */
  const using = async (lock, block) => {
    const dispose = lock[Symbol.asyncDispose];
    await block?.();
    await dispose.call(lock);
  };
  const [used, released] = await Promise.all(["a", "b"].map((key) => store.lock(key)));
  const usedAgain = { kind: "Invalid", message: /already released/ };
  await using(used, () => used.release());
  await assert.rejects(using(used), usedAgain);
  await released.release();
  await assert.rejects(using(released), usedAgain);
  await assert.doesNotReject(used[Symbol.asyncDispose]());
});

test("lock without a variable survives the garbage collector", async (t) => {
  const { store } = await openStore(t);
  await store.lock("k");
  await store.has("k");
  require("node:v8").setFlagsFromString("--expose-gc");
  require("node:vm").runInNewContext("gc")();
  await assert.rejects(store.lock("k", { wait: 0.3 }), { kind: "AlreadyExists" });
});

test("lock stays held while the event loop is blocked", async (t) => {
  const { store } = await openStore(t);
  const lock = await store.lock("k", { ttl: 1.5 });
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2000);
  assert.equal(lock.isHeld, true);
  await lock.release();
});

test("many waits leave the thread pool free", async (t) => {
  const { store } = await openStore(t);
  const first = await store.lock("k");
  const watches = await Promise.all(Array.from({ length: 50 }, () => store.watch({ prefix: "done" })));
  const waits = watches.flatMap((watch) => [watch.next(), store.lock("k").then((lock) => lock.release())]);
  assert.ok((await stat(".")).isDirectory());
  await Promise.all([first.release(), store.set("done", true), ...waits]);
});

test("close finishes a release that starts just after it", async (t) => {
  const { engine, store } = await openStore(t, "app:deployments");
  const lock = await store.lock("job", { keepAfterCrash: true });
  await Promise.all([engine.close(), lock.release()]);
  const again = await open();
  t.after(() => again.close());
  assert.equal(await (await again.store("app:deployments")).has("job"), false);
});

test("a lock on a key with data warns without a listener", () => {
  const source = `const store = await (await (await import("plimsoll-kv")).open()).store("app:cache");
    await store.set("k", 1);
    await store.lock("k", { wait: 2 }).catch(() => {});`;
  const { stderr } = spawnSync(process.execPath, ["--input-type=module", "-e", source], { cwd: newFolder(), encoding: "utf8" });
  assert.equal(stderr.match(/data that is not a lock/g)?.length, 1, stderr);
});
