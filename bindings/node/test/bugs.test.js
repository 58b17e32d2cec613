"use strict";

// Deliberate bugs in the package's shortcuts. Each goes into a copy of the package, where the named test has to fail.

const assert = require("node:assert/strict");
const { spawnSync } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { test } = require("node:test");
const { newFolder } = require("./support.js");

const BUGS = [
  {
    name: "reads never let the event loop run",
    file: "calls.js",
    change: ["await turn.next", "await turn"],
    caughtBy: ["order.test.js", "a loop that polls a key lets timers run"],
  },
  {
    name: "all bytes of an answer are its first attachment",
    file: "values.js",
    change: ["attachments[json.at]", "attachments[0]"],
    caughtBy: ["values.test.js", "bytes keep their places in answers with several values"],
  },
];

for (const { name, file, change, caughtBy } of BUGS) {
  test(`a test fails if ${name}`, () => {
    const project = newFolder();
    const copy = path.join(project, "node_modules/plimsoll-kv");
    fs.cpSync(path.join(__dirname, "../node_modules/plimsoll-kv"), copy, { recursive: true });
    for (const it of ["support.js", caughtBy[0]]) fs.cpSync(path.join(__dirname, it), path.join(project, "test", it));
    const args = [`--test-name-pattern=${caughtBy[1]}`, path.join(project, "test", caughtBy[0])];
    const exitCode = () => spawnSync(process.execPath, args, { env: { ...process.env, NODE_TEST_CONTEXT: undefined } }).status;
    assert.equal(exitCode(), 0);

    const source = path.join(copy, "lib", file);
    fs.writeFileSync(source, fs.readFileSync(source, "utf8").replace(...change));
    assert.equal(exitCode(), 1);
  });
}
