// The input and the result of `run`, and the parts of Lua's library that need an operating system.

import { createEngine } from "../../js/lua.js";
import { assertBetween, assertEqual, assertRejects } from "./assert.js";

const utf8 = (text) => new TextEncoder().encode(text);

export const cases = {
  async "result is the first value, as JSON would carry it"() {
    const { run } = await createEngine();
    const results = [
      ["", null],
      ["return nil", null],
      ["return json.null", null],
      ["return false, 'ignored'", false],
      ["return 1, 2", 1],
      ["return 0.1 + 0.2", 0.1 + 0.2],
      ["return 'größe\\0🛶'", "größe\0🛶"],
      ["return {}", {}],
      ["return {1, nil, {b = true, a = {}}}", [1, null, { a: {}, b: true }]],
      ["json.encode, json, pcall = nil return {1}", [1]],
    ];
    for (const [script, result] of results) assertEqual(await run(script), result);
  },

  async "result that JSON can't carry is rejected"() {
    const { run } = await createEngine();
    for (const value of ["print", "0/0", "math.huge", "'\\255'", "{1, a = 2}", "_G"]) {
      await assertRejects(run(`return ${value}`), "Invalid", /^the result of the script: /);
    }
  },

  async "integer that JavaScript would round is rejected"() {
    const { run } = await createEngine();
    for (const script of ["return math.maxinteger", `return {"\\"", -(1 << 53) - 1}`]) {
      await assertRejects(run(script), "Invalid", /JavaScript would round \d+/);
    }
    await assertRejects(run("", { args: [2 ** 60] }), "Invalid", /^args: \d+ is too large/);
    const exact = await run(`return {(1 << 53) - 1, tostring(1 << 60), 1e300, 0.12345678901234568}`);
    assertEqual(exact, [2 ** 53 - 1, "1152921504606846976", 1e300, 0.12345678901234568]);
  },

  async "script receives args, and null as nil"() {
    const { run } = await createEngine();
    const script = `
      local types = {}
      for index = 1, select("#", ...) do
        local value = select(index, ...)
        types[index] = math.type(value) or type(value)
      end
      return table.concat(types, " ")`;
    const args = [null, 1, 1.5, "", false, {}, null, null];
    assertEqual(await run(script, { args }), "nil integer float string boolean table nil nil");
    assertEqual(await run(script), "");
  },

  async "argument comes back unchanged"() {
    const { run } = await createEngine();
    const numbers = [2 ** 53, 1e21, 5e-324, Number.MAX_VALUE, 0.1 + 0.2];
    for (const value of [[], {}, [1, null, null], { a: null, b: [[]] }, '"\\\0\n\u2028🛶', ...numbers]) {
      assertEqual(await run("return ...", { args: [value] }), value);
    }
  },

  async "require loads each module once"() {
    const { run } = await createEngine();
    const modules = {
      "lib.outer": "return {name = ..., inner = require('inner')}",
      inner: "\uFEFF#!/usr/bin/env lua\nloads = (loads or 0) + 1 return loads",
    };
    const result = await run("return {require('lib.outer'), (require('inner'))}", { modules });
    assertEqual(result, [{ inner: 1, name: "lib.outer" }, 1]);
  },

  async "require reports a missing or broken module with its name"() {
    const { run } = await createEngine();
    const modules = { syntax: "#!lua\nx = = 1", raises: "\n\nerror('boom')" };
    const load = (name) => run("require(...)", { args: [name], modules });
    await assertRejects(load("syntax"), "", "syntax:2: unexpected symbol near '='");
    await assertRejects(load("raises"), "", "raises:3: boom");
    await assertRejects(load("constructor"), "", /module 'constructor' not found:.*in the option modules$/s);
  },

  async "byte order mark, first line with # and CRLF keep the line numbers"() {
    const { run } = await createEngine();
    for (const start of ["\uFEFF\n", "#!/usr/bin/env lua\n", "\uFEFF#!lua\r\n", "-- größe\r\n"]) {
      const script = `${start}error("boom")`;
      for (const form of [script, utf8(script)]) await assertRejects(run(form), "", "script:2: boom");
    }
  },

  async "script may contain bytes that are not UTF-8"() {
    const { run } = await createEngine();
    const bytes = new Uint8Array([0, ...utf8("return ('"), 0xff, ...utf8("'):byte()"), 0]);
    assertEqual(await run(bytes.subarray(1, -1)), 0xff);
  },

  async "UTF-16 and compiled scripts are rejected"() {
    const { KV, run } = await createEngine();
    for (const bytes of [[0xff, 0xfe, 0x3b, 0], [0xfe, 0xff, 0, 0x3b], [0x3b, 0, 0x3b, 0]]) {
      await assertRejects(run(new Uint8Array(bytes)), "Invalid", "the script is UTF-16 text; save it as UTF-8");
    }
    await run(`KV.namespace("test"):put("compiled", string.dump(load("return 1")))`);
    const compiled = new Uint8Array(KV.namespace("test").get("compiled", "arrayBuffer"));
    await assertRejects(run(compiled), "Invalid", /binary chunk/);
  },

  async "wrong argument is rejected with its name, and the script does not run"() {
    const { KV, run } = await createEngine();
    const script = `KV.namespace("test"):put("key", 1)`;
    const assertInvalid = (options, message) => assertRejects(run(script, options), "Invalid", message);
    await assertRejects(run(), "Invalid", /^script must be a string/);
    await assertRejects(run("return '\uD800'"), "Invalid", /^script has a lone surrogate/);
    await assertInvalid([1], "the options must be an object, not Array");
    await assertInvalid({ timeout: 1 }, 'unknown option "timeout"');
    await assertInvalid({ args: "a" }, "args must be an array, not String");
    for (const value of [undefined, NaN, 1n, () => {}, new Map()]) await assertInvalid({ args: [value] }, /^args /);
    await assertInvalid({ modules: new Map() }, "modules must be an object, not Map");
    await assertInvalid({ modules: { a: 1 } }, 'the module "a" must be a string');
    await assertInvalid({ name: 1 }, "name must be a string, not Number");
    await assertInvalid({ print: "log" }, "print must be a function");
    await assertInvalid({ signal: new AbortController() }, "signal must be an AbortSignal");
    for (const timeoutMs of [0, -1, NaN, "1"]) await assertInvalid({ timeoutMs }, /^timeoutMs must be/);
    assertEqual(KV.namespaces(), []);
  },

  async "argument or module with a lone surrogate is rejected as invalid"() {
    const { run } = await createEngine();
    await assertRejects(run("", { args: ["\uD800"] }), "Invalid", /^args/);
    await assertRejects(run("", { modules: { a: "\uD800" } }), "Invalid", /module/);
  },

  async "argument that is nested too deeply is rejected as invalid"() {
    const { run } = await createEngine();
    const nested = JSON.parse("[".repeat(200) + "]".repeat(200));
    await assertRejects(run("", { args: [nested] }), "Invalid", /^args/);
  },

  async "option that is null or undefined has its default"() {
    const { run } = await createEngine({ stores: null, now: undefined });
    const options = { args: null, modules: undefined, name: null, print: null, signal: null, timeoutMs: undefined };
    await assertRejects(run("error(select('#', ...) .. ' args')", options), "", "script:1: 0 args");
  },

  async "script has no files, input, processes or environment"() {
    const { run } = await createEngine();
    const calls = ["io.open('a')", "io.open('a', 'w')", "io.read()", "loadfile('a')"];
    for (const call of [...calls, "os.remove('a')", "os.rename('a', 'b')", "os.execute('true')", "os.getenv('PATH')"]) {
      assertEqual([call, await run(`return (${call})`)], [call, null]);
    }
    for (const call of ["io.tmpfile()", "io.popen('true')"]) {
      await assertRejects(run(`assert(${call})`), "", /not supported/i);
    }
    await assertRejects(run("dofile('a.lua')"), "", /^cannot open a\.lua/);
    await assertRejects(run("io.lines('a.txt')"), "", /a\.txt/);
  },

  async "os.exit raises an error, and the engine keeps working"() {
    const { run } = await createEngine();
    await assertRejects(run("os.exit(0)"), "", /^script:1: os\.exit is not available/);
    assertEqual(await run("return 1"), 1);
  },

  async "os.clock counts the seconds since the start of the script"() {
    const { run } = await createEngine({ now: () => 0 });
    const startMs = performance.now();
    const seconds = await run("require('time').sleep(0.03) return os.clock()");
    assertBetween(seconds, 0.029, (performance.now() - startMs) / 1000);
  },

  async "math.random differs between runs and between engines"() {
    const draw = ({ run }) => run("return tostring(math.random(0))");
    const [first, second] = [await createEngine({ now: () => 0 }), await createEngine({ now: () => 0 })];
    assertEqual(new Set([await draw(first), await draw(first), await draw(second)]).size, 3);
  },
};
