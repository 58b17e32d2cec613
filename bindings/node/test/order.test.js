"use strict";

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { test } = require("node:test");
const { newFolder, openStore, run, start } = require("./support.js");

for (const id of ["app:cache", "app:records", "app:deployments", "app:sessions"]) {
  test(`writes of one key keep the order of their calls in ${id}`, async (t) => {
    const { engine, store } = await openStore(t, id);
    const other = await engine.store(id);
    const rounds = Array.from({ length: 20 }, (_, n) =>
      Promise.all([store.set("k", n), other.delete("k"), store.delete("k"), other.setMany({ j: n, k: n }), store.deleteMany(["k", "k"])]),
    );
    for (const results of await Promise.all(rounds)) assert.deepEqual(results, [undefined, true, false, undefined, 1]);
    assert.deepEqual(await store.getMany(["j", "k"]), [19, null]);
  });
}

test("timeouts of waiting writes do not add up", { timeout: 60_000 }, async (t) => {
  const { store } = await openStore(t, "app:deployments");
  const { child } = start('await (await (await open()).store("app:deployments")).set("k", 0); console.log(); process.stdin.resume();', process.cwd());
  try {
    await once(child.stdout, "data");
    await store.set("k", 1);
    child.kill("SIGSTOP");
    const errors = await Promise.all(Array.from({ length: 200 }, (_, n) => store.set("k", n).catch((error) => error)));
    assert.deepEqual([errors[199].outcome, errors[199].retryable], ["none", true]);
  } finally {
    child.kill("SIGKILL");
  }
});

test("writes of an exit handler take effect in order", async () => {
  const [folder, opening] = [newFolder(), 'const store = await (await open()).store("app:deployments");'];
  await run(`${opening} process.on("exit", () => [1, 2, 3].forEach((n) => store.set("k", n)));`, folder);
  assert.deepEqual(await run(`${opening} console.log(String(await store.get("k")));`, folder), { code: 0, output: "3\n" });
});

test("a loop that polls a key lets timers run", async (t) => {
  const { store } = await openStore(t, "app:cache");
  setTimeout(() => store.set("ready", true), 5);
  const end = Date.now() + 10_000;
  while (!(await store.get("ready"))) assert.ok(Date.now() < end);
});

test("a read does not overtake a write to a memory store", async (t) => {
  const { store } = await openStore(t, "app:cache");
  for (let round = 0; round < 200; round++) {
    assert.deepEqual(await Promise.all([store.set("k", round), store.get("k")]), [undefined, round]);
  }
});

test("the position of a quiet watch follows other keys", { timeout: 30_000 }, async (t) => {
  const { store } = await openStore(t, "app:deployments");
  const watch = await store.watch({ prefix: "quiet" });
  const { version } = await store.put("other", 1);
  while (watch.position !== version && !t.signal.aborted) await store.get("other");
  assert.equal(watch.position, version);
});
