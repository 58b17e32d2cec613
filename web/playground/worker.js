// Runs one simulation, so that the page stays responsive. `build.js` puts the module into this script.
// @ts-check

import { compile, Instance } from "../js/instance.js";

/** @param {MessageEvent<string>} event The part of the address from its `#`. */
self.onmessage = async ({ data }) => {
  /** @type {(results: (Uint8Array | undefined)[]) => (string | undefined)[]} */
  const texts = (results) => results.map((bytes) => bytes && new TextDecoder().decode(bytes));
  try {
    const gzip = new Blob([Uint8Array.from(atob(WASM_GZIP_BASE64), (byte) => byte.charCodeAt(0))]);
    const wasm = await new Response(gzip.stream().pipeThrough(new DecompressionStream("gzip"))).arrayBuffer();
    const instance = await Instance.load(await compile(wasm), Date.now, {});
    self.postMessage({ scenarios: texts(instance.call("scenario_names")) });
    const [html, hash, schedule, violated] = texts(instance.call("draw", new TextEncoder().encode(data)));
    self.postMessage({ html, hash, schedule, violated });
  } catch (error) {
    self.postMessage({ error: error instanceof Error ? error.message : String(error) });
  }
};
