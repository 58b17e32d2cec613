// Programs whose test runner has replaced the timers before the package loads.
"use strict";

const assert = require("node:assert/strict");
const { test } = require("node:test");
const { run } = require("./support.js");

/** Each defines `restore`. */
const FAKES = {
  "the mock timers of node:test": `
    process.removeAllListeners("warning");
    const { mock } = await import("node:test");
    mock.timers.enable();
    function restore() {
      mock.timers.runAll();
      mock.timers.reset();
    }`,
  // Jest, Vitest and Sinon replace these between them.
  "stopped clocks and queues": `
    const { default: timers } = await import("node:timers");
    const { default: promises } = await import("node:timers/promises");
    const originals = [];
    function replace(object, name, fake) {
      originals.push([object, name, object[name]]);
      object[name] = fake;
    }
    function schedule() {
      throw new Error("the package has used a fake timer");
    }
    for (const object of [globalThis, timers, promises]) {
      for (const name of ["setImmediate", "setInterval", "setTimeout"]) replace(object, name, schedule);
    }
    replace(globalThis, "queueMicrotask", schedule);
    replace(process, "nextTick", schedule);
    replace(process, "hrtime", Object.assign(() => [0, 0], { bigint: () => 0n }));
    replace(performance, "now", () => 0);
    replace(Date, "now", () => 0);
    function restore() {
      for (const [object, name, original] of originals) object[name] = original;
    }`,
};

for (const [name, fake] of Object.entries(FAKES)) {
  /** Runs code that sets `result` under the fakes, and reads again after they are gone. */
  const runFaked = (code) => run(`
    const realSetTimeout = setTimeout;
    let result;
    ${fake}
    const { open, onWarning } = await import("plimsoll-kv");
    const engine = await open();
    const store = await engine.store("app:cache");
    ${code}
    restore();
    for (let round = 0; round < 5000; round++) await store.get("k");
    console.log(result);`);

  test(`loop that polls a key lets the event loop run under ${name}`, async () => {
    const code = `
      realSetTimeout(() => store.set("ready", true), 20);
      for (let round = 0; round < 1e6 && !result; round++) result = await store.get("ready");`;
    assert.deepEqual(await runFaked(code), { code: 0, output: "true\n" });
  });

  test(`pending watch keeps the process alive under ${name}`, async () => {
    const code = `
      const watch = await store.watch();
      realSetTimeout(() => store.set("k", 1), 100).unref();
      result = (await watch.next()).value.events[0].key;`;
    assert.deepEqual(await runFaked(code), { code: 0, output: "k\n" });
  });

  test(`block with a released lock fails under ${name}`, async () => {
    const code = `
      const lock = await store.lock("lock");
      await lock.release();
      const dispose = lock[Symbol.asyncDispose];
      await store.set("k", 1);
      result = await dispose().catch((error) => error.kind);`;
    assert.deepEqual(await runFaked(code), { code: 0, output: "Invalid\n" });
  });

  test(`warning reaches its listener under ${name}`, async () => {
    const code = `
      const warned = new Promise((resolve) => onWarning(resolve));
      const durable = await engine.store("app:deployments");
      await durable.set("k", 1);
      (await import("node:fs")).renameSync(".plimsoll", "moved");
      const timer = realSetTimeout(() => {}, 10_000);
      await durable.set("k", 2).catch(() => {});
      result = (await warned).level;
      timer.unref();`;
    assert.deepEqual(await runFaked(code), { code: 0, output: "error\n" });
  });
}
