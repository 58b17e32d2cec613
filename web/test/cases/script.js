// Runs one script for `scripts.test.js`, and compares its output.

import { createEngine } from "../../js/lua.js";
import { assertEqual } from "./assert.js";

const START_MS = 1_700_000_000_000;

/** Start of an output line that moves the manual clock. The seconds follow. */
const ADVANCE = "<advance>";
const CLOCK_PRELUDE = `now = require("time").now function advance(seconds) io.write("${ADVANCE}", seconds, "\\n") end `;

/** Last frame of each stack in `run` and in `plimsoll run`. The native tests call scripts directly, and lack it. */
const RUNNER_FRAME = "\t[C]: in anonymous function";

export const checks = {
  /** `prints` is the whole output; `printsPattern` is a Lua pattern for it. */
  async script({ script, args, prints, printsPattern, hasManualClock }) {
    let nowMs = START_MS;
    let output = "";
    const print = (line) => {
      if (line.startsWith(ADVANCE)) nowMs += Math.round(line.slice(ADVANCE.length) * 1000);
      else if (line !== RUNNER_FRAME) output += `${line}\n`;
    };
    const { run } = await createEngine({ now: hasManualClock ? () => nowMs : Date.now });
    await run(hasManualClock ? CLOCK_PRELUDE + script : script, { args, print });

    if (prints !== undefined) {
      const [actual, expected] = [output.split("\n"), prints.split("\n")];
      expected.forEach((line, index) => assertEqual(actual[index], line));
      assertEqual(output, prints);
    }
    if (printsPattern !== undefined) {
      await run("assert(string.find(...), ...)", { args: [output, printsPattern] });
    }
  },
};
