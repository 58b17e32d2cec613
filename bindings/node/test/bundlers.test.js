// How the package finds its engine, in the layouts of a clone and of a release.
"use strict";

const assert = require("node:assert/strict");
const { spawnSync } = require("node:child_process");
const fs = require("node:fs");
const { dirname, join } = require("node:path");
const { test } = require("node:test");
const { buildSync } = require("esbuild");
const { newFolder } = require("./support.js");

/**
 * Creates a project whose server takes itself to run on a platform, so that one machine can test all platforms.
 *
 * Without a platform, the engine stays inside the package, as from a clone.
 */
function newProject(platform) {
  const project = newFolder();
  const main = join(project, "node_modules/plimsoll-kv");
  fs.cpSync(dirname(require.resolve("plimsoll-kv/package.json")), main, { recursive: true });
  let server = 'console.log(typeof require("plimsoll-kv").open);';
  if (platform) {
    const native = `${main}-${platform}`;
    const file = `plimsoll.${platform}.node`;
    fs.mkdirSync(native);
    fs.renameSync(join(main, "plimsoll.node"), join(native, file));
    fs.writeFileSync(join(native, "package.json"), JSON.stringify({ main: file }));
    const [system, cpu] = platform.split("-");
    server = `Object.defineProperties(process, { platform: { value: "${system}" }, arch: { value: "${cpu}" } });\n${server}`;
  }
  fs.writeFileSync(join(project, "server.js"), server);
  return project;
}

const runServer = (folder) => spawnSync(process.execPath, ["server.js"], { cwd: folder, encoding: "utf8" });

for (const platform of [undefined, "linux-x64-gnu", "darwin-arm64", "win32-x64-msvc"]) {
  test(`bundle contains the engine of ${platform ?? "a clone"}`, () => {
    const project = newProject(platform);
    const outdir = newFolder();
    buildSync({ entryPoints: [join(project, "server.js")], outdir, bundle: true, platform: "node", loader: { ".node": "copy" } });
    fs.rmSync(project, { recursive: true });
    const { stdout, stderr } = runServer(outdir);
    assert.equal(stdout, "function\n", stderr);
  });
}

test("platform without a release loads its package, or names it", () => {
  const project = newProject("freebsd-x64");
  assert.equal(runServer(project).stdout, "function\n");
  fs.rmSync(join(project, "node_modules/plimsoll-kv-freebsd-x64"), { recursive: true });
  assert.match(runServer(project).stderr, /lacks its engine; install the release's file plimsoll-kv-freebsd-x64-/);
});
