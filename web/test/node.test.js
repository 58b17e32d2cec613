import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import test from "node:test";
import { gzipSync } from "node:zlib";

import { createEngine } from "../js/index.js";
import { cases } from "./cases.js";
import { runInChromium } from "./chromium.js";

const root = new URL("..", import.meta.url);
const read = (path) => readFileSync(new URL(path, root));

for (const [name, run] of Object.entries(cases)) test(name, run);

test("all cases pass in Chromium", async () => {
  const expected = Object.fromEntries(Object.keys(cases).map((name) => [name, "ok"]));
  assert.deepEqual(await runInChromium(), expected);
});

test("engine starts from the bytes of the module, or from the compiled module", async () => {
  const bytes = read("js/kv.wasm");
  for (const wasm of [bytes, await WebAssembly.compile(bytes)]) {
    assert.equal((await createEngine({ wasm })).KV.namespace("test").get("key"), null);
  }
  await assert.rejects(createEngine({ wasm: bytes.subarray(1) }), WebAssembly.CompileError);
});

test("engine keeps working after an argument that does not fit into its memory", async () => {
  const kv = (await createEngine()).KV.namespace("test");
  assert.throws(() => kv.put("large", new Uint8Array(2 ** 31)), { kind: "Unavailable" });
  kv.put("key", "value");
  assert.equal(kv.get("key"), "value");
});

test("package has at most 40 kB when compressed", (context) => {
  const files = readdirSync(new URL("js", root)).filter((name) => /\.(js|wasm)$/.test(name));
  const bytes = files.reduce((sum, name) => sum + gzipSync(read(`js/${name}`), { level: 9 }).length, 0);
  context.diagnostic(`${bytes} bytes`);
  assert.ok(bytes <= 40_000, `${bytes} bytes`);
});

test("example of the README prints what it says", () => {
  const [, example] = read("README.md").toString().match(/```js\n(.*?)```/s);
  const expected = [...example.matchAll(/\/\/ > (.*)/g)].map(([, line]) => `${line}\n`).join("");
  const run = spawnSync(process.execPath, ["--input-type=module"], { input: example, cwd: root, encoding: "utf8" });
  assert.notEqual(expected, "");
  assert.deepEqual([run.stdout, run.stderr], [expected, ""]);
});
