// Runs the cases in headless Chromium, on a page that a server on loopback provides.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";

const TIMEOUT_MS = 120_000;

const PAGE = `<!doctype html><script type="module">
  const results = {};
  try {
    const { cases } = await import("/test/cases.js");
    for (const [name, run] of Object.entries(cases)) results[name] = await run().then(() => "ok", String);
  } catch (error) {
    results["loading the page"] = String(error);
  }
  fetch("/results", { method: "POST", body: JSON.stringify(results) });
</script>`;

const FLAGS = [
  "--headless",
  "--disable-gpu",
  "--no-first-run",
  // The test needs no network beyond loopback.
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-quic",
  "--disable-sync",
];

/** Returns "ok" or the error for the name of each case. The variable CHROMIUM can name the program. */
export async function runInChromium() {
  const server = createServer((request, response) => {
    respond(server, request, response).catch(() => response.writeHead(404).end());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const profile = await mkdtemp(join(tmpdir(), "plimsoll-chromium-"));

  // Chromium does not start as root with its sandbox.
  const flags = process.getuid?.() === 0 ? [...FLAGS, "--no-sandbox"] : FLAGS;
  const url = `http://127.0.0.1:${server.address().port}/`;
  const options = { stdio: "ignore", timeout: TIMEOUT_MS };
  const browser = spawn(process.env.CHROMIUM ?? "chromium", [...flags, `--user-data-dir=${profile}`, url], options);
  const hasExited = once(browser, "exit");
  try {
    const noResults = hasExited.then(() => [{ "running Chromium": "it has ended without results" }]);
    const [results] = await Promise.race([once(server, "results"), noResults]);
    return results;
  } finally {
    browser.kill();
    server.close().closeAllConnections();
    await Promise.allSettled([hasExited]);
    await rm(profile, { recursive: true, force: true, maxRetries: 10 });
  }
}

async function respond(server, request, response) {
  if (request.url === "/") return response.setHeader("content-type", "text/html").end(PAGE);
  if (request.url === "/results") {
    server.emit("results", await json(request));
    return response.end();
  }
  if (!/^\/(js|test)\/\w+\.(js|wasm)$/.test(request.url)) return response.writeHead(404).end();
  const content = await readFile(new URL(`..${request.url}`, import.meta.url));
  response.setHeader("content-type", request.url.endsWith(".js") ? "text/javascript" : "application/wasm").end(content);
}
