// `page/build.js` replaces these names by strings.
declare const WASM_GZIP_BASE64: string;
declare const WORKER_SOURCE: string;
