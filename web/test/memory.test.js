// Tests that use up the memory of an engine, or look for leaks. They run only in Node, and need about 5 GB.

import assert from "node:assert/strict";
import test from "node:test";

import * as kv from "../js/index.js";
import * as lua from "../js/lua.js";

const MIB = 2 ** 20;

/** Keeps 8 MiB until the script ends. */
const HOLD = `held = ("x"):rep(1024):rep(8 * 1024) `;

for (const [name, { createEngine }] of Object.entries({ plimsoll: kv, "plimsoll/lua": lua })) {
  test(`engine of ${name} keeps working after an argument that does not fit into its memory`, async () => {
    const namespace = (await createEngine()).KV.namespace("test");
    assert.throws(() => namespace.put("large", new Uint8Array(2 ** 31)), { kind: "Unavailable" });
    namespace.put("key", "value");
    assert.equal(namespace.get("key"), "value");
  });
}

test("engine keeps working after a script runs out of memory", async () => {
  const { KV, run } = await lua.createEngine();
  KV.namespace("test").put("key", "value");
  const fill = `local part, parts = ("x"):rep(1024):rep(16 * 1024), {} for i = 1, 1000 do parts[i] = part .. i end`;
  await assert.rejects(run(fill), { name: "PlimsollError", message: "not enough memory" });
  assert.deepEqual(await run(`return {pcall(function() ${fill} end)}`), [false, "not enough memory"]);
  assert.equal(await run(`return KV.namespace("test"):get("key")`), "value");
});

test("engine keeps working after a result that does not fit into its memory", async () => {
  const { run } = await lua.createEngine();
  const script = `local part, parts = ("x"):rep(1024):rep(65536), {} for i = 1, 80 do parts[i] = part end return parts`;
  await assert.rejects(run(script), { kind: "Invalid", message: /too large/ });
  assert.equal(await run("return 1"), 1);
});

test("engine reports its crash after a script fills its memory with entries", async () => {
  const { KV, run } = await lua.createEngine();
  const script = `local value = ("x"):rep(1024):rep(65536) for i = 1, 80 do KV.namespace("a"):put("k" .. i, value) end`;
  const crash = { kind: "Internal", message: /^the engine has crashed; create a new one/ };
  const watcher = assert.rejects(run(`require("store").get("app:cache"):watch():next()`), crash);
  await assert.rejects(run(script), crash);
  await watcher;
  assert.throws(() => KV.namespace("test"), crash);
});

/** Ways in which a script ends. Each function runs one script that holds memory. */
const ENDINGS = {
  returns: (run) => run(HOLD),
  fails: (run) => assert.rejects(run(`${HOLD} error(errors.new("boom"))`), { message: "boom" }),
  "times out while it computes": (run) =>
    assert.rejects(run(`${HOLD} for _ = 1, 1e9 do end`, { timeoutMs: 15 }), { kind: "Timeout" }),
  "times out while it sleeps": (run) =>
    assert.rejects(run(`${HOLD} require("time").sleep(60)`, { timeoutMs: 15 }), { kind: "Timeout" }),
  "is aborted while it sleeps": (run, { index }) => abortDuring(run, index, `require("time").sleep(60)`),
  "is aborted while a coroutine watches": (run, { index }) =>
    abortDuring(run, index, `coroutine.wrap(function() require("store").get("app:cache"):watch():next() end)()`),
  "is stopped by an error of the option now": async (run, { clock }) => {
    const print = () => (clock.isBroken = true);
    await assert.rejects(run(`${HOLD} print() require("time").sleep(0.001)`, { print }), { message: "no clock" });
    clock.isBroken = false;
  },
};

for (const [ending, runScript] of Object.entries(ENDINGS)) {
  test(`script frees its memory when it ${ending}`, async (context) => {
    const clock = { isBroken: false };
    const now = () => (clock.isBroken ? assert.fail("no clock") : Date.now());
    // The package does not expose its memory, so the test takes it from the instance.
    const instantiate = context.mock.method(WebAssembly, "instantiate");
    const { run } = await lua.createEngine({ now });
    const { memory } = (await instantiate.mock.calls[0].result).exports;

    for (let index = 0; index < 32; index++) await runScript(run, { index, clock });
    const mebibytes = memory.buffer.byteLength / MIB;
    assert.ok(mebibytes > 8 && mebibytes < 30, `the engine has ${mebibytes} MiB`);
  });
}

/** Aborts a script that waits. `callCount` varies the call at which the engine next checks the signal. */
function abortDuring(run, callCount, wait) {
  const controller = new AbortController();
  const options = { signal: controller.signal, print: () => queueMicrotask(() => controller.abort()) };
  const script = `${HOLD} for _ = 1, ${callCount} do type(1) end print() ${wait}`;
  return assert.rejects(run(script, options), { name: "AbortError" });
}
