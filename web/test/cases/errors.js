// The errors of scripts, including those of deep recursion.

import { createEngine } from "../../js/lua.js";
import { assertEqual, assertMatch, assertRejects } from "./assert.js";

/** Recursions that have no end, by the means that they use. Each defines `recurse`. */
const RECURSIONS = {
  "Lua functions": "function recurse() return 1 + recurse() end",
  "string.gsub": "function recurse() string.gsub('x', '.', recurse) end",
  "table.sort": "function recurse() table.sort({1, 2}, recurse) end",
  pcall: "function recurse() error(select(2, pcall(recurse)), 0) end",
  coroutines: "function recurse() coroutine.wrap(recurse)() end",
  __index: "function recurse() return setmetatable({}, {__index = recurse}).key end",
  __tostring: "function recurse() string.format('%s', setmetatable({}, {__tostring = recurse})) end",
  "the parser": "function recurse() assert(load('return ' .. ('{'):rep(10000))) end",
};

export const cases = {
  async "error has an empty kind, the message and the stack of the script"() {
    const { run } = await createEngine();
    const error = await assertRejects(run("local function fail()\nerror('boom')\nend\nfail()"), "", "script:2: boom");
    const frames = ["[C]: in function 'error'", "script:2: in local 'fail'", "script:4: in main chunk"];
    assertEqual([error.name, error.luaStack], ["PlimsollError", ["stack traceback:", ...frames].join("\n\t")]);
  },

  async "error names the script by the option name"() {
    const { run } = await createEngine();
    const error = await assertRejects(run("error('boom')", { name: "größe.lua" }), "", "größe.lua:1: boom");
    assertMatch(error.luaStack, /größe\.lua:1: in main chunk/);
  },

  async "error object keeps its kind and context, whether raised or returned"() {
    const { run } = await createEngine();
    const start = `local err = errors.wrap(errors.new {kind = errors.CONFLICT, message = "locked"}, "saving")\n`;
    for (const end of ["error(err)", "return nil, err"]) {
      const error = await assertRejects(run(start + end), "Conflict", "saving: locked");
      assertMatch(error.luaStack, /script:1: in main chunk/);
    }
  },

  async "failed call of KV or of a store has its kind"() {
    const { run } = await createEngine();
    await assertRejects(run("KV.namespace('test'):get(1)"), "Invalid", "key must be a string, not an integer");
    await assertRejects(run("return require('store').get('app:cache'):get('a')"), "NotFound", 'the key "a" is absent');
  },

  async "returned text after nil is an error without a stack"() {
    const { run } = await createEngine();
    assertEqual((await assertRejects(run("return nil, 'not found'"), "", "not found")).luaStack, undefined);
  },

  async "error may be any value"() {
    const { run } = await createEngine();
    await assertRejects(run("error()"), "", "nil");
    await assertRejects(run("error('a\\255', 0)"), "", "a\uFFFD");
    await assertRejects(run("error(setmetatable({}, {__tostring = function() return 'custom' end}))"), "", "custom");
    await assertRejects(run("error(setmetatable({}, {__tostring = error}))"), "", "table");
  },

  async "syntax error is invalid, and has its line"() {
    const { run } = await createEngine();
    await assertRejects(run("\nx = = 1"), "Invalid", "script:2: unexpected symbol near '='");
  },

  async "writes before an error remain"() {
    const { KV, run } = await createEngine();
    await assertRejects(run("KV.namespace('test'):put('key', 'value') error('boom', 0)"), "", "boom");
    assertEqual(KV.namespace("test").get("key"), "value");
  },

  ...Object.fromEntries(
    Object.entries(RECURSIONS).map(([means, definition]) => [
      `endless recursion through ${means} is an error, and the engine keeps working`,
      async () => {
        const { run } = await createEngine();
        await assertRejects(run(`${definition} recurse()`), "", /stack overflow/);
        assertEqual(await run(`${definition} return pcall(recurse)`, { timeoutMs: 20_000 }), false);
      },
    ]),
  ),

  async "deep recursion with an end succeeds"() {
    const { run } = await createEngine();
    assertEqual(await run("local function f(n) return n == 0 and 0 or 1 + f(n - 1) end return f(150000)"), 150_000);
  },

  async "JSON and patterns that are nested too deeply are errors"() {
    const { run } = await createEngine();
    await assertRejects(run("json.decode(('['):rep(100000))"), "Invalid", /recursion limit|nested too deeply/);
    await assertRejects(run("local t = {} for _ = 1, 100000 do t = {t} end return t"), "Invalid", /nested too deeply/);
    await assertRejects(run("return ('a'):rep(300000):match(('.?'):rep(300000))"), "", /pattern too complex/);
  },

  async "script that is nested too deeply is an error without a stack in its message"() {
    const { run } = await createEngine();
    const error = await run(`return ${"(".repeat(1000)}1${")".repeat(1000)}`).catch((error) => error);
    assertMatch(error.message, /^.*stack overflow.*$/);
  },
};
