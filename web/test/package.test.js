// Tests the package as a user installs it: its size, and the examples of the manual.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import test from "node:test";
import { fileURLToPath } from "node:url";
import { brotliCompressSync, gzipSync } from "node:zlib";

import { buildSync } from "esbuild";

const root = fileURLToPath(new URL("..", import.meta.url));

/** The entry point, its module, and the limit for both with gzip in bytes. */
const SIZE_LIMITS = [
  ["index.js", "kv.wasm", 40_000],
  ["lua.js", "lua.wasm", 550_000],
  ["simulator.js", "simulator.wasm", 870_000],
];

for (const [entry, module, limit] of SIZE_LIMITS) {
  test(`${entry} with ${module} has at most ${limit / 1000} kB when compressed`, (context) => {
    const bundle = buildSync({ entryPoints: [join(root, "js", entry)], bundle: true, format: "esm", write: false });
    const files = [bundle.outputFiles[0].contents, readFileSync(join(root, "js", module))];
    const size = (compress) => files.reduce((sum, file) => sum + compress(file).length, 0);

    const gzipBytes = size((file) => gzipSync(file, { level: 9 }));
    context.diagnostic(`${gzipBytes} bytes with gzip, ${size(brotliCompressSync)} with Brotli`);
    assert.ok(gzipBytes <= limit, `${gzipBytes} bytes`);
  });
}

test("examples of the manual print what they say, with the packed package", (context) => {
  const project = mkdtempSync(join(tmpdir(), "plimsoll-project-"));
  context.after(() => rmSync(project, { recursive: true }));
  const run = (program, options, input) => execFileSync(program, options, { cwd: project, input, encoding: "utf8" });
  const archive = run("npm", ["pack", "--silent", root]).trim();
  run("npm", ["install", "--silent", "--offline", "--prefix", ".", archive]);

  const examples = [...readFileSync(join(root, "../docs/web.md"), "utf8").matchAll(/```js\n(.*?)```/gs)];
  assert.ok(examples.length >= 2);
  for (const [, example] of examples) {
    const expected = [...example.matchAll(/\/\/ > (.*)/g)].map(([, line]) => `${line}\n`).join("");
    assert.equal(run(process.execPath, ["--input-type=module"], example), expected);
  }
});
