// Builds the native module with cargo, and copies it to `plimsoll.node`. The arguments go to `cargo build`.
"use strict";

const { spawnSync } = require("node:child_process");
const { copyFileSync, rmSync } = require("node:fs");
const { join } = require("node:path");

const cargo = spawnSync(
  process.env.CARGO ?? "cargo",
  ["build", "--locked", "--message-format=json-render-diagnostics", ...process.argv.slice(2)],
  { cwd: __dirname, stdio: ["ignore", "pipe", "inherit"], encoding: "utf8", maxBuffer: Infinity },
);
if (cargo.error) console.error(`cargo can't be started (${cargo.error.message}); install Rust`);
if (cargo.status !== 0) process.exit(1);

// Only cargo knows the target folder, and the name of a library on this system.
const messages = cargo.stdout.split("\n").filter((line) => line.startsWith("{"));
const artifact = messages.map((line) => JSON.parse(line)).find((message) => message.target?.name === "plimsoll_node");
const addon = join(__dirname, "plimsoll.node");
// Overwriting the file would crash the processes that have loaded it.
rmSync(addon, { force: true });
copyFileSync(artifact.filenames[0], addon);
