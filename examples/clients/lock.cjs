// Takes a lock that survives the death of the leader. Pass its fencing token to the protected
// resource, which must reject a token that is lower than one it has seen.
const { once } = require("node:events");
const { call, requestIds } = require("./store.cjs");

async function main() {
  const key = { store: "app:deployments", key: "lock" };
  const nextId = await requestIds(key.store);
  const value = { bytes: Buffer.from("me") };
  const lock = await call("Put", { ...key, value, onlyIfAbsent: true, ttlSeconds: 300, requestId: nextId() });
  console.log(`locked with fencing token ${lock.revision}; kill the leader, then press Enter`);
  await once(process.stdin, "data");
  process.stdin.destroy();
  await call("Delete", { ...key, ifVersion: lock.version, requestId: nextId() });
  console.log("unlocked");
}

main();
