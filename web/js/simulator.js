// Entry point `plimsoll/simulator`: runs seeds of `cargo sim`. `simulator.d.ts` documents each call.

import * as fields from "./fields.js";
import { compile, Instance } from "./instance.js";

export { PlimsollError } from "./error.js";

export async function createSimulator(options) {
  const { wasm = new URL("./simulator.wasm", import.meta.url) } = fields.checkOptions(options, ["wasm"]);
  const module = await compile(wasm);
  // Each run gets a new instance, so that it inherits no state from an earlier run.
  const call = async (...operation) => (await Instance.load(module, Date.now)).call(...operation);

  return {
    scenarios: (await call("scenario_names")).map(fields.decodeName),

    async run(scenario, seed) {
      const job = [fields.encodeText("scenario", scenario), fields.encodeText("seed", String(seed))];
      const [hash, steps, simulatedMs, violation] = await call("simulate", ...job);
      return {
        hash: fields.decodeName(hash),
        steps: fields.decodeNumber(steps),
        simulatedMs: fields.decodeNumber(simulatedMs),
        ...(violation && { violation: fields.decodeName(violation) }),
      };
    },
  };
}
