// Uses `dist/index.html` in Chromium as a user does. Run `build.sh lua page` first.

import assert from "node:assert/strict";
import test, { after } from "node:test";

import { launchChromium } from "./chromium.js";

const PAGE_URL = new URL("../dist/index.html", import.meta.url).href;
const OPEN_CACHE = 'local cache = require("store").get("app:cache")';
const LONG_VALUES = `${OPEN_CACHE}
  local long = ("x"):rep(400)
  KV.namespace(long):put(long, long, {metadata = {long}, expirationTtl = 1e9})
  cache:set(long, {long})
  print(long)
  error(errors.new(long, long))`;

const browser = await launchChromium();
after(() => browser.close());
// The tests share a tab, because a new one is slow to start.
const page = await browser.newPage();
page.setDefaultTimeout(30_000);
const problems = [];
page.on("pageerror", (error) => problems.push(error.message));
page.on("console", (message) => message.type() === "error" && problems.push(message.text()));
page.on("request", (request) => {
  if (request.url() !== PAGE_URL && !request.url().startsWith("blob:")) problems.push(request.url());
});

/** Defines a test that loads the page again. The test also fails if the page logs an error or sends a request. */
function testPage(name, body) {
  test(name, async () => {
    problems.length = 0;
    await page.setViewportSize({ width: 1280, height: 720 });
    await page.goto(PAGE_URL);
    await body();
    assert.deepEqual(problems, []);
  });
}

/** Waits until the text of an element matches a regular expression or contains a string. */
function waitForText(selector, expected) {
  return page.waitForFunction(([selector, expected]) => {
    const text = document.querySelector(selector)?.textContent ?? "";
    return typeof expected === "string" ? text.includes(expected) : expected.test(text);
  }, [selector, expected]);
}

const waitForNoRows = () => page.waitForFunction(() => !document.querySelector("tbody tr"));
const press = (name) => page.getByRole("button", { name }).press("Enter");

/** Starts a script, by default the one in the editor. */
async function start(script) {
  if (script !== undefined) await page.fill("#script", script);
  await page.keyboard.press("Control+Enter");
}

/** Runs a script to its end, and returns the status. */
async function run(script) {
  await start(script);
  await waitForText("#status", /^(?!Running)/);
  return page.getByRole("status").textContent();
}

/** Waits for the table with this name, and returns the texts of its cells by row. */
async function readTable(name) {
  const table = page.getByRole("table", { name });
  return table.evaluate(({ tBodies }) => [...tBodies[0].rows].map((row) => [...row.cells].map((c) => c.textContent)));
}

/** Loads the page without caches, and returns the milliseconds from the load event to the first result. */
async function measureFirstResult() {
  const tab = await browser.newPage();
  await tab.addInitScript(() => addEventListener("load", () => {
    const loadMs = performance.now();
    document.getElementById("run").click();
    requestAnimationFrame(function check() {
      if (document.querySelector(".result")) globalThis.firstResultMs = performance.now() - loadMs;
      else requestAnimationFrame(check);
    });
  }));
  await tab.goto(PAGE_URL);
  const result = await tab.waitForFunction(() => globalThis.firstResultMs, undefined, { timeout: 30_000 });
  return result.jsonValue().finally(() => tab.close());
}

test("first result appears within a second after the load event", async (context) => {
  // Other programs can slow a load down, so the best of ten counts.
  let bestMs = Infinity;
  for (let load = 0; load < 10 && bestMs > 1000; load++) bestMs = Math.min(bestMs, await measureFirstResult());
  context.diagnostic(`${Math.round(bestMs)} ms from the load event to the first result`);
  assert.ok(bestMs <= 1000, `${bestMs} ms`);
});

testPage("keyboard reaches every control with visible focus, and runs a script", async () => {
  async function tabTo(id) {
    await page.keyboard.press("Tab");
    const focus = await page.evaluate(() => {
      return [document.activeElement.id, getComputedStyle(document.activeElement).outlineStyle];
    });
    assert.deepEqual(focus, [id, "solid"]);
  }
  await tabTo("example");
  await page.keyboard.press("ArrowDown");
  assert.match(await page.getByRole("textbox", { name: "Script" }).inputValue(), /cursor/);
  await tabTo("script");
  await page.keyboard.press("ControlOrMeta+A");
  await page.keyboard.insertText('KV.namespace("n"):put("k", "v") return 6 * 7');
  await tabTo("run");
  await page.keyboard.press("Enter");
  await waitForText(".result", "42");
  assert.deepEqual(await readTable("KV namespace n"), [["k", "v", "", "never"]]);
  for (const id of ["stop", "restore", "output", "reset"]) await tabTo(id);
  await page.keyboard.press("Space");
  await waitForNoRows();
  await page.keyboard.press("Meta+Enter");
  await waitForText("#entries", "KV namespace n");
});

testPage("each example runs twice without an error", async () => {
  const titles = await page.locator("option").allTextContents();
  assert.ok(titles.length > 1);
  for (const label of titles) {
    await page.getByLabel("Example").selectOption({ label });
    for (const attempt of [1, 2]) assert.match(await run(), /^Finished/, `${label}, run ${attempt}`);
    assert.notEqual(await page.textContent("#printed"), "", label);
  }
});

testPage("edit survives the choice of another example, until the user discards it", async () => {
  const original = await page.inputValue("#script");
  await page.fill("#script", "return 1");
  await page.selectOption("#example", "Paging");
  assert.notEqual(await page.inputValue("#script"), "return 1");
  await page.selectOption("#example", "KV basics (edited)");
  assert.equal(await page.inputValue("#script"), "return 1");
  await press("Discard edits");
  assert.equal(await page.inputValue("#script"), original);
});

testPage("entries last across runs, and disappear when they expire", async () => {
  await run(String.raw`${OPEN_CACHE}
    KV.namespace("n"):put("k\xff", "é\0\xfe", {metadata = {a = 1}})
    KV.namespace("short"):put("k", "v", {expirationTtl = 1.5})
    cache:set("table", {1, 2.0, name = "\xff", [true] = {}}, 3600)
    cache:set("temporary", true, 1.5)`);
  await waitForText("#entries", /short.*in \d s.*temporary.*in \d s/);
  await waitForText("#entries", /^(?!.*(short|temporary))/);
  assert.deepEqual(await readTable("KV namespace n"), [["k\\xff", "é\\x00\\xfe", '{"a":1}', "never"]]);

  const rows = await readTable("Memory store app:cache");
  await run(`${OPEN_CACHE} print(cache:entry("table").version)`);
  const version = (await page.textContent("#printed")).trim();
  assert.deepEqual(rows, [["table", '{[true] = {}, 1, 2.0, name = "\\xff"}', version, "in 60 min"]]);
});

testPage("tables report the entries and bytes that they leave out", async () => {
  await run(String.raw`${OPEN_CACHE}
    KV.namespace("a\xff"):put("k", "v")
    for i = 1, 30 do
      KV.namespace("a"):put("k" .. i, ("€"):rep(1000))
      KV.namespace("b" .. i):put("k", "v")
      cache:set("k" .. i, i)
    end`);
  const rows = await readTable("KV namespace a");
  assert.equal(rows.length, 25);
  assert.match(rows[0][1], /^€{40}… \(shortened from 3,000 bytes\)$/);
  const more = "Only the first 25 entries are shown.";
  assert.deepEqual(await page.locator("#entries p").allTextContents(), [more, "KV namespaces not shown: 23.", more]);
});

testPage("error shows its kind, message and stack, and the entries remain", async () => {
  await run('KV.namespace("n"):put("k", "kept")');
  for (const [script, expected] of [
    ['error("plain")', /^Error\n+script:1: plain\nstack traceback:.*script:1/s],
    ['error(errors.new("INTERNAL", "no crash"))', /^Error: Internal\n+no crash\nstack traceback:/],
    ["return (", /^Error: Invalid\n+script:1: /],
    ["return print", /^Error: Invalid\n+the result of the script/],
  ]) {
    assert.match(await run(script), /^Failed/);
    assert.match(await page.innerText(".error"), expected);
  }
  await run('return KV.namespace("n"):get("k")');
  assert.equal(await page.textContent("#ending pre"), '"kept"');
});

testPage("HTML from a script stays text", async () => {
  const html = "<img src=x>";
  for (const ending of ["return html", "error(errors.new(html, html))"]) {
    await run(`${OPEN_CACHE} local html = "${html}"
      KV.namespace(html):put(html, html, {metadata = {html}}) cache:set(html, html) print(html) ${ending}`);
    await waitForText("#entries", html);
    assert.equal(await page.locator("img").count(), 0);
    for (const id of ["#printed", "#ending"]) assert.ok((await page.textContent(id)).includes(html), id);
  }
  assert.equal((await page.textContent("#entries")).split(html).length - 1, 6);
});

testPage("sleeping script shows its output and entries, and stops without losing them", async () => {
  await start('KV.namespace("n"):put("k", "kept") print("asleep") require("time").sleep(60)');
  await waitForText("#printed", "asleep");
  await waitForText("#entries", "kept");
  await press("Stop");
  await waitForText("#status", "Stopped. The entries remain.");
  await run('return KV.namespace("n"):get("k")');
  assert.equal(await page.textContent("#ending pre"), '"kept"');
});

testPage("endless script stops, and the page reports the cleared entries", async () => {
  await run();
  await start('print("busy") while true do end');
  await waitForText("#printed", "busy");
  await press("Stop");
  await waitForText("#status", /^Stopped.*entries were cleared/);
  await waitForNoRows();
  assert.match(await run("return 1"), /^Finished/);
});

testPage("crashed engine is replaced", async () => {
  await run();
  // The engine crashes if a function that it imports throws.
  await page.workers()[0].evaluate(() => {
    const now = performance.now.bind(performance);
    // The worker also calls the engine by itself, so the fault waits for the script.
    let hasScript = false;
    addEventListener("message", () => (hasScript = true));
    performance.now = () => {
      if (hasScript && new Error().stack.includes("wasm-function")) throw new Error("simulated fault");
      return now();
    };
  });
  await start('require("time").sleep(0.01)');
  await waitForText("#status", /crashed.*entries were cleared/);
  await waitForNoRows();
  assert.match(await run("return 1"), /^Finished/);
});

testPage("endless output stops the script at a limit", async () => {
  await run('while true do print("line") end');
  assert.equal(await page.textContent("#printed"), "line\n".repeat(1000));
  assert.match(await page.textContent(".error"), /stopped after printing 1,000 lines/);
  await run('while true do print(("x"):rep(1e6)) end');
  assert.equal((await page.textContent("#printed")).length, 50_001);
  assert.match(await page.textContent(".error"), /stopped after printing 50,000 characters/);
  await run('return ("x"):rep(1e6)');
  assert.match(await page.textContent(".result"), /shortened from 1,000,002 characters/);
});

testPage("page with long values fits a window of 320 pixels", async () => {
  await page.setViewportSize({ width: 320, height: 640 });
  await page.selectOption("#example", "Transaction and watch");
  await run(LONG_VALUES);
  await waitForText("#entries", "shortened");
  for (const selector of ["html", "#output"]) {
    assert.equal(await page.$eval(selector, (element) => element.scrollWidth - element.clientWidth), 0, selector);
  }
});

testPage("light and dark mode differ, and all text has a contrast of at least 4.5", async () => {
  await run(LONG_VALUES);
  await waitForText("#entries", "shortened");
  const backgrounds = [];
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme });
    const samples = await page.$$eval("body, body :not(script, noscript)", (elements) => elements.map((element) => {
      let behind = element;
      while (getComputedStyle(behind).backgroundColor === "rgba(0, 0, 0, 0)") behind = behind.parentElement;
      return [getComputedStyle(element).color, getComputedStyle(behind).backgroundColor];
    }));
    for (const colors of samples) {
      const [darker, lighter] = colors.map(luminance).sort((a, b) => a - b);
      assert.ok((lighter + 0.05) / (darker + 0.05) >= 4.5, `${colorScheme}: ${colors.join(" on ")}`);
    }
    backgrounds.push(luminance(samples[0][1]));
  }
  assert.ok(backgrounds[0] > 0.5 && backgrounds[1] < 0.1, String(backgrounds));
});

/** Returns the relative luminance of a color `rgb(r, g, b)`, as WCAG defines it. */
function luminance(color) {
  const channels = color.match(/\d+/g).map((channel) => channel / 255);
  const [red, green, blue] = channels.map((c) => (c <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4));
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}
