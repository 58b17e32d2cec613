// Four processes each add 25 to a counter, with compare-and-set.
const { fork } = require("node:child_process");
const { once } = require("node:events");
const { call, requestIds, status } = require("./store.cjs");

const counter = { store: "app:deployments", key: "counter" };

/** Returns null for an absent key or a failed condition, and throws any other error. */
function nullIfExpected(error) {
  if (![status.NOT_FOUND, status.ALREADY_EXISTS, status.ABORTED].includes(error.code)) throw error;
  return null;
}

async function add(times) {
  const nextId = await requestIds(counter.store);
  while (times > 0) {
    const entry = await call("Get", counter).catch(nullIfExpected);
    const condition = entry ? { ifVersion: entry.version } : { onlyIfAbsent: true };
    const value = { integer: entry ? entry.value.integer + 1 : 1 };
    if (await call("Put", { ...counter, ...condition, value, requestId: nextId() }).catch(nullIfExpected)) times--;
  }
}

async function main() {
  await Promise.all([1, 2, 3, 4].map(() => once(fork(__filename, ["add"]), "exit")));
  console.log(`counter: ${(await call("Get", counter)).value.integer}`);
}

process.argv[2] === "add" ? add(25) : main();
