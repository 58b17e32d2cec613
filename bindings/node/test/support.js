// What the tests share. Their folders are in the project that has installed the package, and go with it.
"use strict";

const { spawn } = require("node:child_process");
const { once } = require("node:events");
const { mkdtempSync, writeFileSync } = require("node:fs");
const { join } = require("node:path");
const { open } = require("plimsoll-kv");

const newFolder = () => mkdtempSync(join(__dirname, "run-"));

/** Opens the built-in configuration in a new folder, which becomes the working directory. */
async function openStore(test, id = "app:cache") {
  process.chdir(newFolder());
  const engine = await open();
  test.after(() => engine.close());
  return { engine, store: await engine.store(id) };
}

/** Starts a module, in which `open` is imported. `ended` resolves to its exit code and output. */
function start(source, folder = newFolder()) {
  const file = join(mkdtempSync(join(folder, "script-")), "main.mjs");
  writeFileSync(file, source.includes('"plimsoll-kv"') ? source : `import { open } from "plimsoll-kv";\n${source}`);
  const options = { cwd: folder, stdio: ["pipe", "pipe", "inherit"], timeout: 90_000, killSignal: "SIGKILL" };
  const child = spawn(process.execPath, [file], options);
  let output = "";
  child.stdout.setEncoding("utf8").on("data", (text) => (output += text));
  return { child, ended: once(child, "close").then(([code]) => ({ code, output })) };
}

const run = (source, folder) => start(source, folder).ended;

module.exports = { newFolder, openStore, run, start };
