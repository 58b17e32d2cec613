// A driver for `plimsoll fuzz exec:`. Its processes share the Raft store of the configuration in its argument, or the
// built-in one.
"use strict";

const { createInterface } = require("node:readline");
const { open } = require("plimsoll-kv");

const FAILED_CONDITIONS = ["AlreadyExists", "Conflict", "NotFound"];

async function main() {
  const store = await (await open(process.argv[2])).store("app:deployments");
  // The fuzzer's versions are integers: the numbers after the dash.
  const [epoch] = (await store.put("epoch", true)).version.split("-");
  const toItem = ({ key, value, version }) => ({ key, value, version: Number(version.split("-")[1]) });
  const toResult = (result) => (typeof result === "boolean" ? { ok: result } : { ok: true, ...toItem(result) });
  const toOptions = (request) => ({
    ...(request.ttl_ms && { ttl: request.ttl_ms / 1000 }),
    ...(request.if_absent && { ifAbsent: true }),
    ...("if_version" in request && { ifVersion: `${epoch}-${BigInt.asUintN(64, BigInt(request.if_version))}` }),
  });

  const operations = {
    hello: async () => ({ conditions: true, transactions: true, list: true, ttl_ms: 300, late_ms: 2000 }),
    async get({ key }) {
      const entry = await store.entry(key);
      return entry ? toItem(entry) : { value: null };
    },
    put: async (request) => toResult(await store.put(request.key, request.value, toOptions(request))),
    delete: async (request) => toResult(await store.delete(request.key, toOptions(request))),
    async list({ prefix, after, limit }) {
      const page = await store.list({ prefix, after, limit });
      return { items: page.items.map(toItem), more: page.hasMore };
    },
    async transact({ ops }) {
      const results = await store.transact(ops.map(({ op, key, value, ...rest }) => ({ op, key, value, ...toOptions(rest) })));
      return { ok: true, results: results.map(toResult) };
    },
  };
  const toFailure = (error) => (FAILED_CONDITIONS.includes(error.kind) ? { ok: false } : { error: error.message });

  for await (const line of createInterface({ input: process.stdin })) {
    const request = JSON.parse(line);
    console.log(JSON.stringify(await operations[request.op](request).catch(toFailure)));
  }
}

main();
