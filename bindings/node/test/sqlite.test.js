// better-sqlite3 on the file of an SQL store: two copies of SQLite in one process.
"use strict";

const assert = require("node:assert/strict");
const { mkdirSync } = require("node:fs");
const { test } = require("node:test");
const Database = require("better-sqlite3");
const { open } = require("plimsoll-kv");
const { newFolder, run } = require("./support.js");

const FILE = ".plimsoll/records.db";

/** @type {<T>(work: (database: Database) => T) => T} */
function connected(work) {
  const database = new Database(FILE, { timeout: 60_000 });
  try {
    return work(database);
  } finally {
    database.close();
  }
}

/** @param {string} mode */
async function openRecords(mode) {
  process.chdir(newFolder());
  mkdirSync(".plimsoll");
  connected((it) => it.exec(`PRAGMA journal_mode = ${mode}; CREATE TABLE orders (text)`));
  const engine = await open();
  return { engine, store: await engine.store("app:records") };
}

for (const mode of ["wal", "delete"]) {
  test(`concurrent writers lose nothing (${mode})`, async () => {
    const { engine, store } = await openRecords(mode);
    for (let number = 0; number < 50; number++) {
      const write = store.set(`k${number}`, "v".repeat(300));
      connected((it) => it.exec("INSERT INTO orders VALUES (zeroblob(300))"));
      await write;
    }
    await engine.close();
    const summary = "SELECT (SELECT count(*) FROM orders), (SELECT count(*) FROM records), * FROM pragma_integrity_check";
    assert.deepEqual(connected((it) => it.prepare(summary).raw().get()), [50, 50, "ok"]);
  });

  test(`host keeps its lock through a fork and a close (${mode})`, async () => {
    const { engine, store } = await openRecords(mode);
    await store.set("k", 1);
    const source = `
      import Database from "better-sqlite3";
      try { new Database("${FILE}", { timeout: 0 }).exec("BEGIN EXCLUSIVE"); } catch (error) { console.log(error.code); }`;
    const host = new Database(FILE).exec("BEGIN IMMEDIATE");
    // Node forks to start a program.
    assert.deepEqual(await run(source, process.cwd()), { code: 0, output: "SQLITE_BUSY\n" });
    assert.equal(await store.get("k"), 1);
    await engine.close();
    assert.deepEqual(await run(source, process.cwd()), { code: 0, output: "SQLITE_BUSY\n" });
    host.close();
    assert.deepEqual(await run(source, process.cwd()), { code: 0, output: "" });
  });
}
