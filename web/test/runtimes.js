// Registers a case as two tests: one in Node, and one in Chromium.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { after, before, test } from "node:test";

import { launchChromium } from "./chromium.js";

const TIMEOUT_MS = 30_000;

const server = createServer((request, response) => respond(request, response).catch(() => response.destroy()));
let browser;
let page;

before(async () => {
  await once(server.listen(0, "127.0.0.1"), "listening");
  browser = await launchChromium();
  page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${server.address().port}/test/`);
});

after(async () => {
  await browser?.close();
  server.close().closeAllConnections();
});

/** Tests the function `group[key]` that the module `file` exports. The arguments must be plain data. */
export function testInBothRuntimes(name, { file, group, key, args = [] }) {
  const call = { file, group, key, args };
  test(`Node: ${name}`, { timeout: TIMEOUT_MS }, () => runCase(call));
  test(`Chromium: ${name}`, { timeout: TIMEOUT_MS }, () => page.evaluate(runCase, call));
}

/** Playwright sends the text of this function to the page, so it can't use the variables of this module. */
async function runCase({ file, group, key, args }) {
  await (await import(file))[group][key](...args);
}

/** Serves an empty page, the unbundled files of the package, and the cases. */
async function respond({ url }, response) {
  if (url === "/test/") return response.setHeader("content-type", "text/html").end("<!doctype html>");
  if (!/^\/(js|test\/cases)\/\w+\.(js|wasm)$/.test(url)) return response.writeHead(404).end();
  const content = await readFile(new URL(`..${url}`, import.meta.url));
  response.setHeader("content-type", url.endsWith(".js") ? "text/javascript" : "application/wasm").end(content);
}
