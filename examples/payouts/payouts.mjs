// A queue of payouts. Each is credited exactly once, however many workers run, and also if one is killed.
//
//     node payouts.mjs add ada=30 bob=12 ada=5
//     node payouts.mjs work        # in several processes; each ends when the queue is empty
//     node payouts.mjs balances
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import * as plimsoll from "plimsoll-kv";

// On a cluster: plimsoll.connect("a:7947,b:7947", { secretFile: "secret" })
const db = await plimsoll.openFolder("data");
/** @type {plimsoll.Store<any>} */
const store = await db.store("payouts");
plimsoll.onWarning(({ level, message }) => console[level](message));

/** @param {string[]} words */
async function add(words) {
  await store.setMany(words.map((word) => {
    const [, account, amount] = /^(\w+)=(\d+)$/.exec(word) ?? [];
    if (!account) throw new Error(`${JSON.stringify(word)} is not a payout; write ACCOUNT=AMOUNT`);
    return [`job:${randomUUID()}`, { account, amount: Number(amount) }];
  }));
}

/**
 * The lock keeps other workers from the same slow work. The transaction makes the result exact even without it.
 *
 * @param {plimsoll.Entry<{ account: string, amount: number }>} job
 */
async function pay({ key, version, value: { account, amount } }) {
  const lock = await store.lock(`lock:${account}`, { ttl: 5, wait: 0 });
  try {
    if (!(await store.has(key))) return;
    await sleep(20); // Stands for a check by another service.
    const old = await store.entry(`balance:${account}`);
    await store.transact([
      { op: "delete", key, ifVersion: version },
      { op: "put", key: `balance:${account}`, value: (old?.value ?? 0) + amount, ifVersion: old?.version, ifAbsent: !old },
    ]);
    console.log(`paid ${amount} to ${account}`);
  } finally {
    await lock.release();
  }
}

/** A job stays in the queue until it is paid, so the next round tries again. @param {plimsoll.PlimsollError} error */
function leaveForLater(error) {
  if (!["AlreadyExists", "Conflict", "NotFound", "Timeout", "Unavailable"].includes(error.kind)) throw error;
}

async function work() {
  let isStopping = false;
  process.once("SIGTERM", () => (isStopping = true));
  for (let hasJobs = true; hasJobs; await sleep(200)) {
    hasJobs = false;
    for await (const job of store.items({ prefix: "job:" })) {
      if (isStopping) return;
      hasJobs = true;
      await pay(job).catch(leaveForLater);
    }
  }
}

const [command, ...words] = process.argv.slice(2);
if (command === "add") await add(words);
else if (command === "work") await work();
else if (command === "balances") for await (const { key, value } of store.items({ prefix: "balance:" })) console.log(key, value);
else throw new Error("the commands are add, work and balances");
