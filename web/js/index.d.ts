/** Creates an engine. Its entries are in memory, and last as long as the engine. */
export function createEngine(options?: EngineOptions): Promise<Engine>;

export interface EngineOptions {
  /** Content of the WebAssembly file. By default, the file is loaded from the folder of the package. */
  wasm?: BufferSource | WebAssembly.Module;
  /** Returns the Unix time in milliseconds; default `Date.now`. A time that goes back is ignored. */
  now?: () => number;
}

export interface Engine {
  KV: {
    /** Returns a namespace, which needs no creation. */
    namespace(name: string): Namespace;
    /** Returns the sorted names of the namespaces that have entries. Bytes that are not UTF-8 become U+FFFD. */
    namespaces(): string[];
  };
}

/** Separate set of keys. All methods return at once, and throw a {@link PlimsollError} on failure. */
export interface Namespace {
  /** Returns the value, or null if the key is absent or expired. */
  get(key: string, type?: "text"): string | null;
  get<Value = unknown>(key: string, type: "json"): Value | null;
  get(key: string, type: "arrayBuffer"): ArrayBuffer | null;

  /** Returns the value with its metadata and expiration. The value is null if the key is absent. */
  getWithMetadata(key: string, type?: "text"): Entry<string>;
  getWithMetadata<Value = unknown>(key: string, type: "json"): Entry<Value>;
  getWithMetadata(key: string, type: "arrayBuffer"): Entry<ArrayBuffer>;

  /** Replaces value, metadata and expiration. Text and binary data are stored unchanged, the rest as JSON. */
  put(key: string, value: string | number | boolean | object, options?: PutOptions): void;

  /** Removes an entry. Does nothing if the key is absent. */
  delete(key: string): void;

  /** Returns one page of keys, sorted by their bytes in UTF-8. */
  list(options?: ListOptions): Page;
}

export interface Details {
  metadata?: Record<string, unknown>;
  /** Unix time in whole seconds at which the entry expires. */
  expiration?: number;
}

export interface Entry<Value> extends Details {
  value: Value | null;
}

export interface PutOptions {
  /** Unix time in seconds at which the entry expires. A time in the past deletes the key. */
  expiration?: number;
  /** Seconds until the entry expires; takes precedence over `expiration`. 0 deletes the key. */
  expirationTtl?: number;
  /** Stored as JSON with the value. */
  metadata?: object;
}

export interface ListOptions {
  prefix?: string;
  /** Maximum number of keys; default 1,000. */
  limit?: number;
  /** Cursor of the previous page. It stays valid when keys are written or deleted. */
  cursor?: string;
}

export interface Page {
  keys: ({ name: string } & Details)[];
  /** True if this page is the last. */
  list_complete: boolean;
  /** Start of the next page, unless this page is the last. */
  cursor?: string;
}

/** Error of a call. A failed write has no effect. */
export class PlimsollError extends Error {
  /**
   * `Invalid` for a wrong argument; `Unavailable` if the module can't be fetched or an argument does not fit into
   * memory; `Internal` if the engine has crashed. The error of a script has the kind that it has in Lua, or
   * the empty string if it has none.
   */
  kind: string;
  /** Stack of the script, if a script has raised the error. */
  luaStack?: string;
}
