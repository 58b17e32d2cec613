// The life of a process: when it exits, and how it shares stores with threads and other processes.
"use strict";

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { once } = require("node:events");
const { existsSync, readdirSync } = require("node:fs");
const { writeFile } = require("node:fs/promises");
const { join } = require("node:path");
const { test } = require("node:test");
const { setTimeout } = require("node:timers/promises");
const { open } = require("plimsoll-kv");
const { newFolder, openStore, run, start } = require("./support.js");

const OPEN = 'const store = await (await open()).store("app:deployments");';
const ok = (output) => ({ code: 0, output });

/** Adds 1 to the key `count`, exactly once. */
const INCREMENT = `
  async function increment(store) {
    for (let failure; ; ) {
      try {
        if (failure?.outcome === "unknown") return await store.resolve(failure);
        const seen = await store.entry("count");
        return await store.put("count", (seen?.value ?? 0) + 1, { ifVersion: seen?.version, ifAbsent: !seen });
      } catch (error) {
        if (!error.retryable && error.kind !== "AlreadyExists" && !error.details.operation) throw error;
        failure = error;
      }
    }
  }`;

test("process exits without close, and releases its lock", async () => {
  const folder = newFolder();
  const source = `${OPEN}
    globalThis.kept = [await store.watch(), await store.lock("k", { ttl: 600, wait: 0 })];
    store.put("unawaited", 1).then((entry) => console.log(entry.key));`;
  assert.deepEqual(await run(source, folder), ok("unawaited\n"));
  assert.deepEqual(await run(source, folder), ok("unawaited\n"));
});

test("pending wait keeps the process alive", async () => {
  const source = `${OPEN}
    await store.set("k", 1, { ttl: 0.5 });
    await (await store.lock("k")).release();
    const watch = await store.watch();
    setTimeout(() => store.set("k", 2), 300).unref();
    console.log((await watch.next()).value.events[0].entry.value);`;
  assert.deepEqual(await run(source), ok("2\n"));
});

test("process.exit and a signal end a process that waits", async () => {
  const wait = `${OPEN} await store.lock("k"); console.log("waiting");`;
  assert.equal((await run(`${wait} store.lock("k"); store.set("a", 1); process.exit(7);`)).code, 7);
  const { child } = start(`${wait} await store.lock("k");`);
  await once(child.stdout, "data");
  child.kill("SIGINT");
  assert.deepEqual(await once(child, "exit"), [null, "SIGINT"]);
});

test("garbage collector releases no lock, and closes no engine", async () => {
  const source = `
    import v8 from "node:v8";
    import vm from "node:vm";
    v8.setFlagsFromString("--expose-gc");
    ${OPEN}
    await (() => store.lock("k").then(() => {}))();
    for (let round = 0; round < 5; round++) {
      vm.runInNewContext("gc")();
      await new Promise((resolve) => setTimeout(resolve, 40));
    }
    console.log(await store.has("k"));`;
  assert.deepEqual(await run(source), ok("true\n"));
});

test("event loop runs while open waits for its file", { skip: process.platform === "win32" }, async () => {
  // Reading a named pipe blocks until this thread writes to it.
  const pipe = join(newFolder(), "pipe.yaml");
  execFileSync("mkfifo", [pipe]);
  const opening = open(pipe);
  await writeFile(pipe, '{version: "1.0", namespace: app, entries: []}');
  await (await opening).close();
});

test("closed engine leaves no thread", { skip: !existsSync("/proc/self/task") }, async (t) => {
  const threads = () => readdirSync("/proc/self/task").length;
  const before = threads();
  const kept = [];
  for (let round = 0; round < 20; round++) {
    const { engine, store } = await openStore(t);
    kept.push(await store.watch(), await store.lock("k"));
    await engine.close();
  }
  for (let tries = 0; threads() > before && tries < 500; tries++) await setTimeout(20);
  assert.ok(threads() <= before, `${threads() - before} threads remain for ${kept.length} objects`);
});

test("worker that is terminated during calls releases its lock and its folder", async () => {
  const source = `
    import { once } from "node:events";
    import { Worker, isMainThread, parentPort } from "node:worker_threads";
    if (isMainThread) {
      for (let round = 0; round < 4; round++) {
        const worker = new Worker(new URL(import.meta.url));
        console.log(...(await once(worker, "message")));
        await worker.terminate();
      }
    } else {
      ${OPEN}
      const lock = await store.lock("k", { ttl: 600, wait: 0 });
      store.lock("k");
      (await store.watch({ prefix: "none" })).next();
      parentPort.postMessage(lock.isHeld);
      for (;;) await Promise.all([store.set("a", 1), store.get("a"), store.watch(), open()]);
    }`;
  assert.deepEqual(await run(source), ok("true\n".repeat(4)));
});

test("configuration of a worker sees the variables of the worker", async () => {
  const folder = newFolder();
  await writeFile(join(folder, "c.yaml"), '{version: "1.0", namespace: "${env:SPACE}", entries: [{name: m, kind: store.memory}]}');
  const source = `
    import { Worker, isMainThread } from "node:worker_threads";
    if (isMainThread) new Worker(new URL(import.meta.url), { env: { SPACE: "shop" } });
    else console.log((await (await (await open("c.yaml")).store("shop:m")).info()).id);`;
  assert.deepEqual(await run(source, folder), ok("shop:m\n"));
});

test("worker threads share the node, and count exactly", async () => {
  const source = `
    import { once } from "node:events";
    import { Worker, isMainThread } from "node:worker_threads";
    ${INCREMENT}
    if (isMainThread) await Promise.all([1, 2, 3].map(() => once(new Worker(new URL(import.meta.url)), "exit")));
    ${OPEN}
    if (isMainThread) console.log(await store.get("count"));
    else for (let step = 0; step < 10; step++) await increment(store);`;
  assert.deepEqual(await run(source), ok("30\n"));
});

test("workers of node:cluster count exactly while the one with the node is killed", async () => {
  const source = `
    import cluster from "node:cluster";
    import { once } from "node:events";
    ${INCREMENT}
    if (cluster.isPrimary) {
      const owner = cluster.fork({ STEPS: "0" });
      await once(owner, "message");
      const others = [1, 2, 3].map(() => cluster.fork({ STEPS: "20" }));
      others[0].once("message", () => owner.process.kill("SIGKILL"));
      await Promise.all(others.map((worker) => once(worker, "exit")));
      ${OPEN}
      console.log(await store.get("count"));
    } else {
      ${OPEN}
      await increment(store);
      process.send("started");
      for (let step = 1; step < process.env.STEPS; step++) await increment(store);
      if (process.env.STEPS > 0) cluster.worker.disconnect();
    }`;
  assert.deepEqual(await run(source), ok("61\n"));
});

test("resolve returns what each kind of write would have returned", async (t) => {
  const { store } = await openStore(t, "app:deployments");
  const { child } = start(`${OPEN} await store.set("old", 1); console.log("open"); process.stdin.resume();`, process.cwd());
  t.after(() => child.kill("SIGKILL"));
  await once(child.stdout, "data");
  await store.set("connected", true);

  child.kill("SIGSTOP");
  // The other threads run on until one of them has handled the signal.
  while (!execFileSync("ps", ["-o", "state=", "-p", `${child.pid}`]).includes("T")) await setTimeout(10);
  const value = { rows: [], owner: null };
  const writes = [
    store.put("put", value, { ifAbsent: true }),
    store.set("set", 1),
    store.delete("old"),
    store.transact([{ op: "check", key: "none", ifAbsent: true }, { op: "put", key: "transact", value }]),
  ];
  const errors = await Promise.all(writes.map((write) => write.then(assert.fail, (error) => error)));
  child.kill("SIGCONT");

  for (const error of errors) assert.deepEqual([error.outcome, error.retryable], ["unknown", false]);
  const [put, set, deleted, [checked, entry]] = await Promise.all(errors.map((error) => store.resolve(error)));
  assert.deepEqual([put.value, set, deleted, checked, entry.value], [value, undefined, true, true, value]);
  assert.equal((await store.entry("put")).version, put.version);
});
