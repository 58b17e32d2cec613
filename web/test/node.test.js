// Tests that need the files or the classes of Node.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { readFileSync } from "node:fs";
import test from "node:test";

import * as kv from "../js/index.js";
import * as lua from "../js/lua.js";

for (const [file, { createEngine }] of Object.entries({ "kv.wasm": kv, "lua.wasm": lua })) {
  test(`engine starts from the bytes of ${file}, or from the compiled module`, async () => {
    const bytes = readFileSync(new URL(`../js/${file}`, import.meta.url));
    for (const wasm of [bytes, await WebAssembly.compile(bytes)]) {
      assert.equal((await createEngine({ wasm })).KV.namespace("test").get("key"), null);
    }
    await assert.rejects(createEngine({ wasm: bytes.subarray(1) }), WebAssembly.CompileError);
  });
}

test("run copies a script that is a Buffer", async () => {
  const { run } = await lua.createEngine();
  const script = Buffer.from("return 1");
  const result = run(script);
  script.write("return 2");
  assert.equal(await result, 1);
});

test("script that has ended leaves no timer and no listener", async () => {
  const { run } = await lua.createEngine();
  const { signal } = new AbortController();
  const countTimers = () => process.getActiveResourcesInfo().filter((type) => type === "Timeout").length;
  const timerCount = countTimers();
  await run("require('time').sleep(0.001)", { signal, timeoutMs: 5000 });
  await assert.rejects(run("require('time').sleep(5)", { signal, timeoutMs: 10 }), { kind: "Timeout" });
  assert.deepEqual([countTimers(), getEventListeners(signal, "abort")], [timerCount, []]);
});
