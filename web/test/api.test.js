// Runs the cases of the JavaScript API in Node and in Chromium.

import { testInBothRuntimes } from "./runtimes.js";

const GROUPS = [
  ["KV of plimsoll", "./cases/kv.js", "withoutLua"],
  ["KV of plimsoll/lua", "./cases/kv.js", "withLua"],
  ["engine", "./cases/engine.js", "cases"],
  ["run", "./cases/run.js", "cases"],
  ["output", "./cases/output.js", "cases"],
  ["errors", "./cases/errors.js", "cases"],
  ["waiting", "./cases/waiting.js", "cases"],
  ["stopping", "./cases/stopping.js", "cases"],
].map(async ([title, file, group]) => ({ title, file, group, keys: Object.keys((await import(file))[group]) }));

for (const { title, file, group, keys } of await Promise.all(GROUPS)) {
  for (const key of keys) testInBothRuntimes(`${title}: ${key}`, { file, group, key });
}
