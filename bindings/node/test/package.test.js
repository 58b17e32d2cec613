"use strict";

const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { dirname, join } = require("node:path");
const { test } = require("node:test");
const { newFolder, run } = require("./support.js");

test("examples of the README print their comments, also in a second run", async () => {
  const readme = readFileSync(join(dirname(require.resolve("plimsoll-kv/package.json")), "README.md"), "utf8");
  const examples = [...readme.matchAll(/^```js\n(.*?)^```/gms)].map(([, code]) => code);
  assert.ok(examples.length >= 3);
  for (const [index, code] of examples.entries()) {
    const prelude = index === 0 ? "" : 'const jobs = await (await open()).store("app:deployments");\n';
    const output = [...code.matchAll(/\/\/ > (.*\n)/g)].map(([, line]) => line).join("");
    const folder = newFolder();
    for (let round = 0; round < 2; round++) assert.deepEqual(await run(prelude + code, folder), { code: 0, output });
  }
});

test("require and import give the same objects", async () => {
  const { connect, onWarning, open, openFolder, PlimsollError } = await import("plimsoll-kv");
  assert.deepEqual(require("plimsoll-kv"), { connect, onWarning, open, openFolder, PlimsollError });
});

test("`await using` of TypeScript releases a lock, and closes a watch and an engine", async () => {
  const compiled = readFileSync(join(__dirname, "types.mjs"), "utf8");
  assert.deepEqual(await run(compiled), { code: 0, output: "false true Unavailable\n" });
});

test("signals work with the symbols of another context, as in Jest", async () => {
  const source = `
    globalThis.Symbol = (await import("node:vm")).runInNewContext("Symbol");
    const { open } = await import("plimsoll-kv");
    const store = await (await open()).store("app:cache");
    console.log((await store.lock("k", { signal: new AbortController().signal })).isHeld);`;
  assert.deepEqual(await run(source), { code: 0, output: "true\n" });
});
