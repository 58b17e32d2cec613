// Compares the simulator in WebAssembly with the native one.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import test from "node:test";
import { promisify } from "node:util";

import { createSimulator } from "../js/simulator.js";

// The scenarios take turns, so each one gets a seed.
const SEEDS = (await createSimulator()).scenarios.length;

/** Returns the runs of `cargo sim`. The variable PLIMSOLL_SIM can name a program that is already built. */
async function runNatively() {
  const [program, ...command] = process.env.PLIMSOLL_SIM ? [process.env.PLIMSOLL_SIM] : ["cargo", "sim"];
  const options = ["--seeds", String(SEEDS), "--once", "--hashes", "--json"];
  const { stdout } = await promisify(execFile)(program, [...command, ...options], { cwd: new URL("../..", import.meta.url) });
  const lines = stdout.trim().split("\n");
  return lines.map((line) => JSON.parse(line)).filter((line) => "hash" in line);
}

test(`${SEEDS} seeds have the same hash as natively`, async () => {
  const simulator = await createSimulator();
  const nativeRuns = await runNatively();
  assert.equal(new Set(nativeRuns.map(({ hash }) => hash)).size, SEEDS);

  const untested = new Set(simulator.scenarios);
  for (const native of nativeRuns) {
    const [, seed, scenario] = native.run.match(/^seed (\d+) of (.+)$/);
    const { hash, steps, simulatedMs, violation } = await simulator.run(scenario, Number(seed));
    assert.deepEqual({ run: native.run, hash, steps }, native);
    assert.equal(violation, undefined);
    assert.ok(simulatedMs > 1000);
    untested.delete(scenario);
  }
  assert.deepEqual([...untested], []);
});

test("unknown scenario and invalid seed are rejected", async () => {
  const simulator = await createSimulator();
  await assert.rejects(simulator.run("calm seas", 1), { kind: "Invalid", message: /use one of .*partitions/ });
  for (const seed of [-1, 1.5, 2n ** 64n, undefined]) {
    await assert.rejects(simulator.run("partitions", seed), { kind: "Invalid", message: /^seed must be/ });
  }
});
