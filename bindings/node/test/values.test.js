"use strict";

const assert = require("node:assert/strict");
const { randomFillSync } = require("node:crypto");
const { test } = require("node:test");
const { runInNewContext } = require("node:vm");
const { openStore } = require("./support.js");

const nested = (depth) => (depth === 0 ? NaN : [nested(depth - 1)]);
const bytes = (...items) => new Uint8Array(items);

const KEPT = [
  ...[false, 0, -0, 0.1, 5e-324, 1e21, Number.MAX_VALUE, Number.MAX_SAFE_INTEGER, 2 ** 53, -(2 ** 63), NaN, -Infinity],
  ...[2n ** 53n, -(2n ** 53n), 2n ** 63n - 1n, -(2n ** 63n), [1234567890123456, 0.12345678901234568, 2n ** 60n]],
  ...["", "\ufeff\0🔑", '"12345678901234567890\\', '{"$plimsoll":"bytes","hex":"00"}', { "12345678901234567890": 2n ** 60n }],
  ...[[], {}, [null], [[], {}, null], { rows: [], owner: null }, { 1: "a", 2: "b" }, nested(64)],
  ...[bytes(), bytes(104, 105), bytes(255, 0), { inner: [bytes(1)] }],
  JSON.parse('{"__proto__": {"polluted": 1}, "constructor": null, "toJSON": 1, "then": 1}'),
  JSON.parse('{"$plimsoll": "integer", "value": "1", "__proto__": []}'),
  { $plimsoll: null },
  { $plimsoll: { $plimsoll: "bytes", hex: "00" }, empty: null },
  new Map([[1, "a"], [2, null]]),
  new Map([[true, 1], [-1.5, 2], [Infinity, 3], [2n ** 60n, 4], ["name", 5], [bytes(255), 6], [1e300, 7]]),
  [...randomFillSync(new Float64Array(500))],
];

for (const id of ["app:cache", "app:records", "app:deployments", "app:sessions"]) {
  test(`values come back from ${id} as they were`, async (t) => {
    const { store } = await openStore(t, id);
    for (const value of KEPT) {
      assert.deepEqual((await store.put("k", value)).value, value);
      assert.deepEqual(await store.get("k"), value);
    }
  });
}

test("values change only as the README says", async (t) => {
  const { store } = await openStore(t);
  for (const [written, read] of [
    [{ a: undefined, b: 5n }, { b: 5 }],
    [Buffer.from("abcd").subarray(1, 3), bytes(98, 99)],
    [Object.assign(Object.create(null), { a: 1 }), { a: 1 }],
    [runInNewContext("({ list: [new Uint8Array(1)] })"), { list: [bytes(0)] }],
  ]) {
    await store.set("k", written);
    assert.deepEqual(await store.get("k"), read);
  }
});

test("value is copied when the call starts", async (t) => {
  const { store } = await openStore(t);
  const value = [bytes(1)];
  const written = store.put("k", value);
  value[0][0] = 2;
  assert.deepEqual([(await written).value, await store.get("k")], [[bytes(1)], [bytes(1)]]);
});

test("values near the limit come back", async (t) => {
  const { store } = await openStore(t);
  for (const value of [['"\\'.repeat(500_000), 2n ** 60n], randomFillSync(new Uint8Array(1_000_000))]) {
    await store.set("k", value);
    assert.deepEqual(await store.get("k"), value);
  }
});

test("value that can't be kept is rejected with its path and type", async (t) => {
  const { store } = await openStore(t);
  const cycle = { list: [] };
  cycle.list.push(cycle);
  const transferred = new Uint8Array(8);
  structuredClone(transferred, { transfer: [transferred.buffer] });
  for (const [value, message] of [
    [null, /^value: null can't be stored/],
    [undefined, /^value: undefined can't be stored/],
    [{ items: [1, new Date()] }, /^value\.items\[1\]: the type Date can't/],
    [{ "a\nb": () => {} }, /^value\["a\\nb"\]: the type function can't/],
    [new Array(2), /^value\[0\]: the type undefined can't/],
    [new (class Order {})(), /the type Order can't/],
    [Object.create({ inherited: 1 }), /object with a prototype/],
    [Promise.resolve(1), /the type Promise can't/],
    [new Set(), /the type Set can't/],
    [new Float32Array(1), /the type Float32Array can't/],
    [{ file: transferred }, /^value\.file: its buffer was transferred/],
    [{ [Symbol()]: 1 }, /symbol/],
    [new Map([["a", 1]]), /use Object.fromEntries/],
    [new Map([[1, 1], [1n, 2]]), /two keys/],
    [new Map([[{}, 1]]), /key of the type Object/],
    [2n ** 63n, /bigint beyond 64 bits/],
    [["\ud800"], /^value\[0\]: .* lone surrogate/],
    [{ "\ud800": 1 }, /lone surrogate/],
    [cycle, /^value\.list\[0\]: a value that contains itself/],
    [nested(65), /deeper than 64/],
  ]) {
    await assert.rejects(store.set("k", value), { kind: "Invalid", outcome: "none", retryable: false, message });
  }
  assert.equal(await store.has("k"), false);
});

test("value over the size limit is rejected, however large it is", async (t) => {
  const { store } = await openStore(t);
  let doubled = [];
  for (let level = 0; level < 60; level++) doubled = [doubled, doubled];
  for (const value of [doubled, "x".repeat(2 ** 28), "€".repeat(500_000), new Array(200_000).fill(0.5)]) {
    const error = await store.set("k", value).then(assert.fail, (error) => error);
    assert.deepEqual([error.kind, error.outcome, error.details.limit], ["Invalid", "none", 2 ** 20]);
  }
});

test("bytes keep their places in answers with several values", async (t) => {
  const { store } = await openStore(t, "app:deployments");
  const watch = await store.watch();
  const values = [{ value: bytes(1), more: [bytes(255)] }, "text", bytes(2, 3)];
  await store.setMany(values.map((value, index) => [`${index}`, value]));
  assert.deepEqual(await store.getMany(["0", "1", "2"]), values);
  assert.deepEqual((await store.list()).items.map((it) => it.value), values);
  assert.deepEqual((await watch.next()).value.events.map((it) => it.entry.value), values);
  await store.update("2", (old) => old.fill(7));
  assert.deepEqual((await store.entry("2")).value, bytes(7, 7));
});
