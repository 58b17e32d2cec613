// The async runtime of Lua scripts. `src/bin/lua/main.rs` explains the steps, and is the other side.

import { encodeNumber } from "./fields.js";
import { Instance } from "./instance.js";

/** Polls the scripts of one instance of `lua.wasm`, one at a time. */
export class Scheduler {
  instance;
  /** Scripts that have not ended, by ID. */
  #runs = new Map();
  #lastId = 0;
  /** Run whose Lua code is being executed, or undefined. */
  #current;

  static async load(wasm, now) {
    const scheduler = new Scheduler();
    let nowMs;
    const readClock = () => (nowMs = Number(now()));
    // If the clock throws during a script, the script stops. Until then, its time stands still.
    const readClockInScript = () => scheduler.#current?.guard(readClock) ?? nowMs;
    const clock = () => (scheduler.#current ? readClockInScript() : readClock());

    // `src/bin/lua/js.rs` describes these functions.
    scheduler.instance = await Instance.load(wasm, clock, {
      // Time passes while a script runs, so each of its calls reads the clock again.
      now_ms: readClockInScript,
      monotonic_ms: () => performance.now(),
      wake_after: (id, delayMs) => scheduler.#runs.get(id >>> 0)?.wakeAfter(delayMs),
      has_to_stop: () => scheduler.#current.hasToStop(),
      write_output: (address, length) => scheduler.#current.write(scheduler.instance.view(address, length)),
    });
    // After a crash, nothing else would wake the waiting scripts. Their next poll fails.
    scheduler.instance.onCrash = () => scheduler.#runs.forEach((run) => run.wakeAfter(0));
    scheduler.instance.call("initialize");
    return scheduler;
  }

  /** Runs a script, and returns the fields of its ending. */
  async runToEnd(run, scriptFields) {
    // A `print` callback may start a script. That script must not run inside the one that prints.
    await undefined;

    const id = (this.#lastId = (this.#lastId + 1) >>> 0);
    this.instance.call("start_script", encodeNumber("id", id), ...scriptFields);
    this.#runs.set(id, run);
    try {
      return await this.#pollUntilEnd(id, run);
    } finally {
      this.#runs.delete(id);
      this.#callFor(id, run, "drop_script");
      run.flush();
      // The reason for a stop replaces the result or the error of the script.
      run.throwFailure();
    }
  }

  async #pollUntilEnd(id, run) {
    while (!run.hasToStop()) {
      const ending = this.#callFor(id, run, "poll_script");
      if (ending.length > 0) return ending;
      await run.wait();
    }
  }

  #callFor(id, run, operation) {
    this.#current = run;
    try {
      return this.instance.call(operation, encodeNumber("id", id));
    } finally {
      this.#current = undefined;
    }
  }
}
