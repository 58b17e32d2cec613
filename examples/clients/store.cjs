// Connects to the cluster of `plimsoll init`. The other examples for Node use this file.
const { setTimeout: sleep } = require("node:timers/promises");
const { promisify } = require("node:util");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");

const NODES = ["127.0.0.1:7949", "127.0.0.1:7959", "127.0.0.1:7969"];

const definition = loader.loadSync("store.proto", { enums: String, longs: Number, arrays: true });
const { Store } = grpc.loadPackageDefinition(definition).plimsoll.v1;

// One client with all addresses would keep calling a node that is cut off, even with `round_robin`,
// because grpc-js ignores `healthCheckConfig`. So each node gets its own client.
const clients = NODES.map((address) => new Store(address, grpc.credentials.createInsecure()));

/** Returns the client of the node in use. */
const client = () => clients[0];

/** Moves on to the next node, and waits before a retry. Throws the error if a retry cannot help. */
async function pauseOrThrow(error) {
  if (![grpc.status.UNAVAILABLE, grpc.status.DEADLINE_EXCEEDED].includes(error.code)) throw error;
  clients.push(clients.shift());
  await sleep(100);
}

/** Repeats a call until a node answers. A write needs a request id for that. */
async function call(method, request) {
  for (;;) {
    try {
      return await promisify(client()[method]).call(client(), request, { deadline: Date.now() + 10_000 });
    } catch (error) {
      await pauseOrThrow(error);
    }
  }
}

/** Opens a session, and returns a function that returns a new request id each time. */
async function requestIds(store) {
  const { session } = await call("OpenSession", { store });
  let number = 0;
  return () => `${session}/${++number}`;
}

module.exports = { call, client, pauseOrThrow, requestIds, status: grpc.status };
