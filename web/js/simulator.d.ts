export { PlimsollError } from "./index.js";

/** Loads the simulator of `cargo sim`. */
export function createSimulator(options?: { wasm?: BufferSource | WebAssembly.Module }): Promise<Simulator>;

export interface Simulator {
  /** Names of the scenarios. */
  scenarios: string[];
  /** Simulates a cluster, and blocks the thread meanwhile. Rejects with the kind `Internal` if a node panics. */
  run(scenario: string, seed: number | bigint): Promise<Report>;
}

export interface Report {
  /** Hash of all effects of the run. `cargo sim --hashes` prints the same hash for the same scenario and seed. */
  hash: string;
  /** Number of simulated events. */
  steps: number;
  simulatedMs: number;
  /** Description of the promise that the cluster has broken. Absent if the run has passed. */
  violation?: string;
}
