// Uses a server through grpc-js. Arguments: a scenario, the address, and the scenario's own ones.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const process = require("node:process");
const { Buffer } = require("node:buffer");
const { setTimeout: sleep } = require("node:timers/promises");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");

const [scenario, address, ...rest] = process.argv.slice(2);
const { Store } = grpc.loadPackageDefinition(loader.loadSync("store.proto", { arrays: true })).plimsoll.v1;
const store = "app:deployments";

const connect = (options) => new Store(address, grpc.credentials.createInsecure(), options);
const times = (count, make) => Promise.all(Array.from({ length: count }, make));
const put = (key, data = "x") => ({ store, key, value: { bytes: Buffer.from(data) } });

function call(client, method, request, milliseconds = 60_000) {
  return new Promise((resolve, reject) => {
    const deadline = Date.now() + milliseconds;
    client[method](request, { deadline }, (error, response) => (error ? reject(error) : resolve(response)));
  });
}

/** Starts a watch, and returns a function that waits for its next change with events. */
async function watch(client, prefix) {
  const stream = client.Watch({ store, prefix });
  await once(stream, "readable");
  const changes = stream[Symbol.asyncIterator]();
  return async () => {
    for (;;) {
      const { value } = await changes.next();
      if (value.events.length > 0) return value;
    }
  };
}

const scenarios = {
  async compression() {
    for (const name of ["gzip", "deflate"]) {
      const client = connect({ "grpc.default_compression_algorithm": grpc.compressionAlgorithms[name] });
      const [key, data] = [`node-${name}`, "abc".repeat(300_000)];
      const nextChange = await watch(client, key);
      await call(client, "Put", put(key, data));
      assert.equal((await call(client, "Get", { store, key })).value.bytes.toString(), data);
      assert.equal((await nextChange()).events[0].key, key);
      assert.ok((await call(client, "Status", {})).ready);
    }
  },

  async stall(node) {
    const client = connect({ "grpc.keepalive_time_ms": 1000 });
    const nextChange = await watch(client, "patient");
    for (let round = 0; round < 3; round++) {
      process.kill(Number(node), "SIGSTOP");
      const timesOut = () => assert.rejects(call(client, "Get", { store, key: "k" }, 200), { code: grpc.status.DEADLINE_EXCEEDED });
      for (let wave = 0; wave < 3; wave++) await times(700, timesOut);
      const patient = call(client, "Put", put("patient"));
      await sleep(100);
      process.kill(Number(node), "SIGCONT");
      assert.equal((await patient).version, (await nextChange()).version);
    }
    await times(3000, () => call(client, "Get", { store, key: "patient" }));
  },

  async retries(...keys) {
    const codes = ["UNAVAILABLE", "DEADLINE_EXCEEDED", "INTERNAL", "CANCELLED"];
    const pauses = { initialBackoff: "0.01s", maxBackoff: "0.01s", backoffMultiplier: 1 };
    const retryPolicy = { maxAttempts: 3, retryableStatusCodes: codes, ...pauses };
    const config = { methodConfig: [{ name: [{ service: "plimsoll.v1.Store" }], retryPolicy }] };
    const client = connect({ "grpc.service_config": JSON.stringify(config) });
    for (const key of keys) {
      await assert.rejects(call(client, "Put", put(key)), ({ code }) => codes.includes(grpc.status[code]));
    }
  },

  async largest(limit) {
    const entry = await call(connect({ "grpc.max_receive_message_length": Number(limit) }), "Get", { store, key: "large" });
    assert.ok(entry.value.items.length > 1_000_000);
  },

  async tls(certificate) {
    await call(new Store(address, grpc.credentials.createSsl(readFileSync(certificate))), "Info", { store: "app:cache" });
  },
};

// Open watches would keep Node running.
scenarios[scenario](...rest).then(() => process.exit(0));
