// Scripts that wait, and the scripts and tasks that run meanwhile.

import { createEngine } from "../../js/lua.js";
import { assertBetween, assertEqual, assertRejects } from "./assert.js";

const PRELUDE = `local sleep, cache = require("time").sleep, require("store").get("app:cache") `;

export const cases = {
  async "sleep of 0 lets other tasks run"() {
    const { KV, run } = await createEngine();
    setTimeout(() => KV.namespace("test").put("done", "yes"), 5);
    await run(`while not KV.namespace("test"):get("done") do time.sleep(0) end`, { timeoutMs: 5000 });
  },

  async "sleep waits in real time, and tasks run meanwhile"() {
    const { KV, run } = await createEngine({ now: () => 0 });
    const print = () => setTimeout(() => KV.namespace("test").put("key", "from a task"));
    const startMs = performance.now();
    const script = `${PRELUDE} print() sleep("50ms") return KV.namespace("test"):get("key")`;
    assertEqual(await run(script, { print }), "from a task");
    assertBetween(performance.now() - startMs, 49, 5000);
  },

  async "short sleep ends before a long sleep that began earlier"() {
    const { run } = await createEngine();
    const lines = [];
    const nap = (seconds) => run(`${PRELUDE} sleep(...) print(...)`, { args: [seconds], print: (l) => lines.push(l) });
    await Promise.all([nap(0.3), nap(0.001)]);
    assertEqual(lines, ["0.001", "0.3"]);
  },

  async "watch receives the changes of another script"() {
    const { run } = await createEngine();
    const watcher = `${PRELUDE}
      local seen = {}
      for change in cache:watch {prefix = "job:"} do
        seen[#seen + 1] = change.events[1].type .. " " .. change.events[1].key
        if #seen == 3 then return seen end
      end`;
    const writer = `${PRELUDE} cache:set("job:1", 1) cache:set("other", 1) sleep(0.01)
      cache:set("job:2", 2) cache:delete("job:1")`;
    const [seen] = await Promise.all([run(watcher), run(writer)]);
    assertEqual(seen, ["put job:1", "put job:2", "delete job:1"]);
  },

  async "change ends the wait of a watch before its timeout"() {
    const { run } = await createEngine();
    const watcher = run(`${PRELUDE} assert(cache:watch():next(10)) return os.clock()`);
    await run(`${PRELUDE} sleep(0.01) cache:set("key", 1)`);
    assertBetween(await watcher, 0.009, 5);
  },

  async "watch without changes times out, and stays open"() {
    const { run } = await createEngine();
    const [kind, key, seconds] = await run(`${PRELUDE}
      local watch = cache:watch()
      local _, err = watch:next(0.03)
      cache:set("key", 1)
      return {err:kind(), watch:next(0).events[1].key, os.clock()}`);
    assertEqual([kind, key], ["Timeout", "key"]);
    assertBetween(seconds, 0.029, 5);
  },

  async "wait inside a callback from C is an error"() {
    const { run } = await createEngine();
    await assertRejects(run(`${PRELUDE} table.sort({1, 2}, function() sleep(1) end)`), "Canceled", /table\.sort/);
  },
};
