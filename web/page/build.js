// Builds a page in `dist`, as one file with the styles, the scripts and the engine: build.js FOLDER MODULE NAME.

import { mkdir, readFile, writeFile } from "node:fs/promises";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";

import { build } from "esbuild";

const [folder, module, name] = process.argv.slice(2);
const locate = (path) => fileURLToPath(new URL(`../${folder}/${path}`, import.meta.url));

const wasm = gzipSync(await readFile(locate(`../${module}`)), { level: 9 });
const worker = await bundle("worker.js", { WASM_GZIP_BASE64: wasm.toString("base64") });
const inlined = {
  '<link rel="stylesheet" href="style.css">': `<style>${await bundle("style.css")}</style>`,
  '<script src="main.js"></script>': `<script>${await bundle("main.js", { WORKER_SOURCE: worker })}</script>`,
};

let page = await readFile(locate("index.html"), "utf8");
for (const [tag, content] of Object.entries(inlined)) {
  if (!page.includes(tag)) throw new Error(`index.html: ${tag} is missing; add it, or update build.js`);
  // In a replacement string, `$` would have a special meaning.
  page = page.replace(tag, () => content);
}
await mkdir(locate("../dist"), { recursive: true });
await writeFile(locate(`../dist/${name}`), page);
console.log(`dist/${name}: ${Buffer.byteLength(page)} bytes`);

/** Returns the bundle of a file. `constants` are strings that replace global names. */
async function bundle(file, constants = {}) {
  const { outputFiles } = await build({
    entryPoints: [locate(file)],
    bundle: true,
    minify: true,
    write: false,
    target: "es2022",
    loader: { ".lua": "text" },
    define: Object.fromEntries(Object.entries(constants).map(([name, text]) => [name, JSON.stringify(text)])),
    // The package uses `import.meta` only to find `lua.wasm`, and the worker passes that file itself.
    logOverride: { "empty-import-meta": "silent" },
  });
  return outputFiles[0].text;
}
