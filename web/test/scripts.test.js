// Runs Lua files in Node and in Chromium: the published examples and golden scripts of the native tests, and
// `library.lua`.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import test from "node:test";

import { createEngine } from "../js/lua.js";
import { testInBothRuntimes } from "./runtimes.js";

const NATIVE_TESTS = new URL("../../tests/", import.meta.url);
const read = (path) => readFileSync(new URL(path, NATIVE_TESTS), "utf8");

// Each prelude defines the same globals as the native tests, and is one line so that line numbers stay correct.
const KV_PRELUDE = "kv = KV.namespace('my-namespace') ";
const KV_SCRIPT_PRELUDE = "local kv = KV.namespace('ns') ";
const STORE_PRELUDE = "store = require('store') time = require('time') cache = store.get('app:cache') ";

const kvExamples = await readExamples("seed_blocks/kv/");
const storeExamples = await readExamples("seed_blocks/");
const kvScripts = readGoldenScripts("kv_scripts/");
const storeScripts = readGoldenScripts("lua_scripts/");
const librarySections = readLibrarySections();

test("folders have all their examples and scripts", () => {
  const minimums = [[kvExamples, 20], [storeExamples, 17], [kvScripts, 21], [storeScripts, 16], [librarySections, 15]];
  for (const [found, minimum] of minimums) assert.ok(found.length >= minimum, `${found.length} of ${minimum}`);
});

for (const { name, script, args, prints } of kvExamples) {
  testScript(`published KV example: ${name}`, { script: KV_PRELUDE + script, args, prints, hasManualClock: true });
}
for (const { name, script, prints } of storeExamples) {
  testScript(`published store example: ${name}`, { script: STORE_PRELUDE + script, printsPattern: prints });
}
for (const { name, script, prints } of kvScripts) {
  testScript(`golden KV script: ${name}`, { script: KV_SCRIPT_PRELUDE + script, prints, hasManualClock: true });
}
for (const { name, script, prints } of storeScripts) {
  testScript(`golden store script: ${name}`, { script: STORE_PRELUDE + script, prints });
}
for (const { name, script, prints } of librarySections) testScript(`library: ${name}`, { script, prints });

function testScript(name, check) {
  testInBothRuntimes(name, { file: "./cases/script.js", group: "checks", key: "script", args: [check] });
}

/** Returns one script for each case of a folder's manifest that applies to memory backends. */
async function readExamples(folder) {
  const manifest = await (await createEngine()).run(read(`${folder}manifest.lua`));
  return manifest.flatMap(({ block, cases }) =>
    // A memory store has each capability that the manifest names in `only` and `unless`.
    cases.filter((example) => !example.unless).map(({ name, before = "", after = "", returns = "", ...rest }) => ({
      name: name ? `${block} (${name})` : block,
      script: `local function example(...) ${before}\n${read(`${folder}${block}.lua`)}\n${after}\nend
        local function check(...) ${returns}\nend
        check(example(...))`,
      args: rest.arguments,
      prints: rest.prints,
    })),
  );
}

/** Returns the scripts of a folder with their outputs, unless their first line excludes memory backends. */
function readGoldenScripts(folder) {
  return readdirSync(new URL(folder, NATIVE_TESTS))
    .filter((file) => file.endsWith(".lua"))
    .map((file) => file.slice(0, -".lua".length))
    .map((name) => ({ name, script: read(`${folder}${name}.lua`), prints: read(`${folder}${name}.out`) }))
    .filter(({ script }) => script.match(/^-- kinds: (.*)/)?.[1].split(" ").includes("memory") ?? true);
}

/** Returns each section of `library.lua` as a script that starts with the file's helpers. */
function readLibrarySections() {
  const [helpers, ...sections] = readFileSync(new URL("library.lua", import.meta.url), "utf8").split(/^(?=--- )/m);
  return sections.map((section) => ({
    name: section.match(/^--- (.*)/)[1],
    script: helpers + section,
    prints: [...section.matchAll(/--> (.*\n)/g)].map(([, line]) => line).join(""),
  }));
}
