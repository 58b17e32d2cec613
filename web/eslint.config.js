import js from "@eslint/js";
import globals from "globals";

const constants = { WASM_GZIP_BASE64: "readonly", WORKER_SOURCE: "readonly" };

export default [js.configs.recommended, { languageOptions: { globals: { ...globals.browser, ...globals.node, ...constants } } }];
