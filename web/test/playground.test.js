// Uses the pages of failures and `dist/playground.html` in Chromium as a user does.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import test, { after } from "node:test";
import { pathToFileURL } from "node:url";

import { EXAMPLES } from "../playground/examples.js";
import { launchChromium } from "./chromium.js";

const PLAYGROUND = new URL("../dist/playground.html", import.meta.url).href;
const SIM = process.env.PLIMSOLL_SIM ? [process.env.PLIMSOLL_SIM] : ["cargo", "sim"];
const PLIMSOLL = process.env.PLIMSOLL ? [process.env.PLIMSOLL] : ["cargo", "run", "--quiet", "--"];

const folder = mkdtempSync(join(tmpdir(), "plimsoll-pages-"));
const file = join(folder, "page.html");
const browser = await launchChromium();
after(() => browser.close());
after(() => rmSync(folder, { recursive: true }));

/** Runs a command that finds a violation, and returns its output. */
function fail([program, ...command], input) {
  const options = { input, encoding: "utf8", cwd: new URL("../..", import.meta.url) };
  const { status, stdout, stderr } = spawnSync(program, [...command, "--page", file], options);
  assert.equal(status, 1, stdout + stderr);
  return stdout;
}

/** Opens a tab for `body`. Fails if the page has an error or sends a request. */
async function visit(url, options, body) {
  const page = await browser.newPage(options);
  page.setDefaultTimeout(120_000);
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("console", (message) => message.type() === "error" && problems.push(message.text()));
  page.on("request", (request) => request.isNavigationRequest() || request.url().startsWith("blob:") || problems.push(request.url()));
  await page.goto(String(url));
  await body(page);
  assert.deepEqual(problems, []);
  await page.close();
}

/** Waits for the run that `action` starts, and returns its verdict. */
async function verdictAfter(page, action) {
  await page.locator("#status", { hasText: /^(?!Running)./ }).evaluate((status) => (status.textContent = ""));
  await action();
  return page.locator("#status", { hasText: /^(?!Running)./ }).textContent();
}

test("page of a stale read explains it, also without scripts, and steps by keyboard", async () => {
  fail([...SIM, "--replay", `#${EXAMPLES["A stale read"]}`, "--schedules", folder]);
  const backgrounds = new Set();
  for (const [colorScheme, javaScriptEnabled] of [["light", false], ["dark", true]]) {
    await visit(pathToFileURL(file), { colorScheme, javaScriptEnabled }, async (page) => {
      assert.match(await page.innerText(".wrong"), /Expected: a single order.*--replay/s);
      assert.match(await page.innerText(".why"), /request \d+ returned before request \d+ started/);
      assert.match(await page.innerText(".took"), /1 fault.*n\d pauses for 3s/s);
      assert.ok([2, 3, 4].includes(await page.locator(".bar").count()));
      backgrounds.add(await page.evaluate(() => getComputedStyle(document.body).backgroundColor));
      if (!javaScriptEnabled) return;

      const selected = () => page.innerText("[aria-selected]");
      assert.match(await selected(), /"linearizable" is violated/);
      const count = await page.getByRole("option").count();
      assert.ok(count <= 50);
      for (let step = 0; step < count && !(await selected()).includes("pauses for"); step++) await page.keyboard.press("ArrowLeft");
      assert.match(await page.innerText(".state .changed"), /→ \w+, paused/);
      assert.ok(await page.locator(".log .committed").count());

      await page.getByRole("checkbox").press("Space");
      assert.match(await selected(), /pauses for/);
      await page.getByRole("listbox").press("Home");
      assert.match(await page.innerText("output"), /^Event 1 of \d{3,}/);
      assert.match(await selected(), /n0 starts/);
      await page.getByRole("searchbox").fill("n0 becomes");
      assert.equal(await page.getByRole("option").count(), 1);
    });
  }
  assert.equal(backgrounds.size, 2);
});

test("keys and values of a history stay text", async () => {
  const markup = "</script><!--<img src=x>&amp;";
  const calls = [["write", markup], ["write", "new"], ["read", markup]];
  const events = calls.flatMap(([f, value], process) => ["invoke", "ok"].map((type) => ({ process, type, f, key: markup, value })));
  fail([...PLIMSOLL, "check-history", "-"], JSON.stringify(events));
  await visit(pathToFileURL(file), {}, async (page) => {
    for (const part of [".wrong", ".why", ".events", ".state"]) assert.ok((await page.innerText(part)).includes(markup), part);
    assert.match(await page.innerText(".why"), /what call 1 wrote, but call 2 had replaced that/);
    assert.equal(await page.locator("img").count(), 0);
  });
});

test("each bug of the playground fails its example, which passes without it", () =>
  visit(PLAYGROUND, {}, async (page) => {
    for (const name of Object.keys(EXAMPLES).slice(1)) {
      assert.match(await verdictAfter(page, () => page.getByRole("link", { name }).click()), /is violated/, name);
      assert.match(await verdictAfter(page, () => page.selectOption("[name=bug]", "")), /^All invariants hold/, name);
    }
    assert.match(await verdictAfter(page, () => page.goto(`${PLAYGROUND}#scenario=calm&fault=<b>`)), /^"<b>" is not a fault/);
  }));

test("address of the playground replays a cut link, in a new tab and natively", () =>
  visit(PLAYGROUND, {}, async (page) => {
    await verdictAfter(page, () => page.getByRole("button", { name: "Remove" }).click());
    await page.selectOption("[name=kind]", "partition");
    await page.selectOption("[name=node]", "n1");
    await page.fill("[name=at]", "1.6");
    assert.match(await verdictAfter(page, () => page.getByRole("button", { name: "Add" }).click()), /^All invariants hold/);
    const view = page.frameLocator("#view");
    assert.match(await view.locator(".took").innerText(), /1\.600000 s: partition for 3s: no messages between n0\+n2 and n1/);
    await view.getByRole("listbox").press("ArrowDown");
    assert.match(await view.locator("output").innerText(), /^Event 2 of/);

    const verdict = await verdictAfter(page, () => page.selectOption("[name=bug]", "read without ReadIndex"));
    const [, hash] = verdict.match(/"linearizable" is violated\. Hash of the run: (\w+)/);
    assert.ok(fail([...SIM, "--replay", page.url(), "--hashes", "--schedules", folder]).includes(`hash ${hash}`));
    await visit(page.url(), {}, (tab) => tab.getByText(verdict).waitFor());
  }));
