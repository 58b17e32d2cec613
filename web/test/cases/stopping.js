// The options `timeoutMs` and `signal` of `run`.

import { createEngine } from "../../js/lua.js";
import { assertBetween, assertEqual, assertRejects, rejection } from "./assert.js";

/** `spin` computes for about a second. An endless loop would hang the tests if a script can't be stopped. */
const PRELUDE = `
  local function spin() for _ = 1, 1e8 do end print("spin has ended") end
  local sleep = require("time").sleep`;

/** Scripts that take too long, by what they do. */
const SLOW_SCRIPTS = {
  "a loop": "spin()",
  "a loop in pcall": "pcall(spin) pcall(spin)",
  "a loop in nested coroutines": "coroutine.resume(coroutine.create(function() coroutine.wrap(spin)() end)) spin()",
  "a loop that creates coroutines": "for _ = 1, 1e7 do coroutine.wrap(type)(1) end",
  "a loop in a comparator of table.sort": "pcall(table.sort, {1, 2, 3}, spin) spin()",
  "a loop in __close": "local _ <close> = setmetatable({}, {__close = spin}) spin()",
  "a loop in __tostring of the error": "error(setmetatable({}, {__tostring = spin}))",
  "a sleep of 100 days": "pcall(sleep, 100 * 86400)",
  "many short sleeps": "for _ = 1, 5000 do sleep(0.001) end",
  "a watch": "require('store').get('app:cache'):watch():next()",
};

export const cases = {
  ...Object.fromEntries(
    Object.entries(SLOW_SCRIPTS).map(([activity, script]) => [
      `time limit stops ${activity}`,
      async () => {
        const { run } = await createEngine({ now: () => 0 });
        const startMs = performance.now();
        const lines = [];
        const running = run(`${PRELUDE} ${script} print("ended")`, { timeoutMs: 40, print: (l) => lines.push(l) });
        await assertRejects(running, "Timeout", "the script ran longer than its time limit of 40 ms");
        assertBetween(performance.now() - startMs, 39, 5000);
        assertEqual([lines, await run("return 1")], [[], 1]);
      },
    ]),
  ),

  async "script within its time limit succeeds"() {
    const { run } = await createEngine();
    for (const timeoutMs of [10_000, 2 ** 40, Infinity]) {
      assertEqual(await run(`${PRELUDE} sleep(0.005) return 1`, { timeoutMs }), 1);
    }
  },

  async "time limit of one script does not stop another"() {
    const { run } = await createEngine();
    const other = run(`${PRELUDE} sleep(0.1) return 1`, { timeoutMs: 10_000 });
    await assertRejects(run(`${PRELUDE} spin()`, { timeoutMs: 20 }), "Timeout", /20 ms/);
    assertEqual(await other, 1);
  },

  async "script does not start if its signal is already aborted"() {
    const { KV, run } = await createEngine();
    const error = await rejection(run("KV.namespace('test'):put('key', 1)", { signal: AbortSignal.abort("reason") }));
    assertEqual([error, KV.namespaces()], ["reason", []]);
  },

  async "signal stops all its waiting scripts, and their earlier writes remain"() {
    const { KV, run } = await createEngine();
    const controller = new AbortController();
    const script = `${PRELUDE} KV.namespace(...):put("key", 1) pcall(sleep, 60) KV.namespace("late"):put("key", 1)`;
    const errors = ["a", "b"].map((name) => rejection(run(script, { args: [name], signal: controller.signal })));
    setTimeout(() => controller.abort(), 10);
    assertEqual((await Promise.all(errors)).map((error) => error === controller.signal.reason), [true, true]);
    assertEqual(KV.namespaces(), ["a", "b"]);
  },

  async "signal stops a computing script if the print callback aborts it"() {
    const { KV, run } = await createEngine();
    const controller = new AbortController();
    const options = { signal: controller.signal, print: () => controller.abort("reason") };
    const error = await rejection(run(`${PRELUDE} print() pcall(spin) KV.namespace("late"):put("key", 1)`, options));
    assertEqual([error, KV.namespaces()], ["reason", []]);
  },
};
