import { existsSync } from "node:fs";
import { basename, delimiter, join } from "node:path";

import { chromium } from "playwright-core";

const ARGS = [
  "--disable-gpu",
  // The tests need no network beyond loopback.
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-quic",
  "--disable-sync",
];

/** Starts headless Chromium, and returns a Playwright `Browser`. The variable CHROMIUM can name the program. */
export async function launchChromium() {
  return chromium.launch({ executablePath: findProgram(process.env.CHROMIUM || "chromium"), args: ARGS });
}

/** Returns the path of a program, because Playwright does not search PATH. */
function findProgram(name) {
  const folders = (process.env.PATH ?? "").split(delimiter);
  const candidates = basename(name) === name ? folders.map((folder) => join(folder, name)) : [name];
  const path = candidates.find(existsSync);
  if (!path) throw new Error(`cannot find ${name}; install Chromium, or set CHROMIUM to its path`);
  return path;
}
