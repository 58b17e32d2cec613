// The option `print` of `run`.

import { createEngine } from "../../js/lua.js";
import { assertBetween, assertEqual, assertRejects, rejection } from "./assert.js";

async function linesOf(script) {
  const lines = [];
  await (await createEngine()).run(script, { print: (line) => lines.push(line) });
  return lines;
}

export const cases = {
  async "callback receives each line without its newline"() {
    const script = `print("a", 1, nil) print() io.write("b", 2) print("\\nc\\r") io.stderr:write("d\\0\\n")`;
    assertEqual(await linesOf(script), ["a\t1\tnil", "", "b2", "c\r", "d\0"]);
  },

  async "last line needs no newline, even if the script fails"() {
    assertEqual([await linesOf(`io.write("last")`), await linesOf(`io.write("")`)], [["last"], []]);
    const lines = [];
    const { run } = await createEngine();
    await assertRejects(run(`io.write("last") error("boom", 0)`, { print: (line) => lines.push(line) }), "", "boom");
    assertEqual(lines, ["last"]);
  },

  async "character may be split across writes"() {
    assertEqual(await linesOf(`for byte in ("\uFEFFö🛶"):gmatch(".") do io.write(byte) end`), ["\uFEFFö🛶"]);
  },

  async "bytes that are not UTF-8 become replacement characters"() {
    assertEqual(await linesOf(`print("a\\255b") io.write("c\\240\\159")`), ["a\uFFFDb", "c\uFFFD"]);
  },

  async "long line arrives in one piece"() {
    assertEqual((await linesOf(`print(("ö"):rep(1000000))`)).map((line) => line.length), [1_000_000]);
  },

  async "default callback is console.log"() {
    const { run } = await createEngine();
    const [log, calls] = [console.log, []];
    console.log = (...values) => calls.push(values);
    await run(`print("hello")`).finally(() => (console.log = log));
    assertEqual(calls, [["hello"]]);
  },

  async "concurrent scripts keep their unfinished lines apart"() {
    const { run } = await createEngine();
    const lines = { a: [], b: [] };
    const script = `io.write(...) require("time").sleep(0.005) print(...)`;
    await Promise.all(["a", "b"].map((name) => run(script, { args: [name], print: (line) => lines[name].push(line) })));
    assertEqual(lines, { a: ["aa"], b: ["bb"] });
  },

  async "run rejects with the error of the callback, which pcall can't catch"() {
    const { run } = await createEngine();
    for (const thrown of [new Error("broken"), undefined]) {
      const print = () => {
        throw thrown;
      };
      for (const script of ["pcall(print, 1) return 1", "io.write('last')", "print(1) require('time').sleep(60)"]) {
        assertEqual((await rejection(run(script, { print }))) === thrown, true);
      }
    }
    assertEqual(await run("return 1"), 1);
  },

  async "stoppable script that prints in a loop stops after the callback throws"() {
    const { KV, run } = await createEngine();
    const print = () => {
      throw new Error("enough output");
    };
    const script = `for line = 1, 1000 do KV.namespace("test"):put("line", line) print(line) end`;
    await rejection(run(script, { print, timeoutMs: 60_000 }));
    assertBetween(KV.namespace("test").get("line", "json"), 1, 100);
  },

  async "line without an end arrives in parts"() {
    const { run } = await createEngine();
    const lengths = [];
    await run(`for _ = 1, 3 do io.write(("x"):rep(2^20)) end`, { print: (line) => lengths.push(line.length) });
    assertEqual(lengths, [2 ** 21, 2 ** 20]);
  },

  async "callback may call KV, even if the memory grows"() {
    const { KV, run } = await createEngine();
    const kv = KV.namespace("test");
    const print = (line) => kv.put(line, kv.get("question").repeat(2 ** 23));
    const script = `
      local kv = KV.namespace("test")
      kv:put("question", "?")
      io.write("a\\nb\\n")
      return #kv:get("a") + #kv:get("b")`;
    assertEqual(await run(script, { print }), 2 ** 24);
  },

  async "script that the callback starts runs after the one that prints"() {
    const { run } = await createEngine();
    let inner;
    const print = () => (inner = run(`return KV.namespace("test"):get("key")`));
    assertEqual(await run(`print() KV.namespace("test"):put("key", "written") return 1`, { print }), 1);
    assertEqual(await inner, "written");
  },
};
