/// <reference lib="es2020" />
/// <reference lib="esnext.disposable" />

/**
 * Opens the engine of a configuration: a file, a folder of such files, or an object with the same fields.
 *
 * Without one, the engine has the stores `app:cache`, `app:records`, `app:deployments` and `app:sessions`, with their
 * files in `.plimsoll/` below the working directory.
 */
export function open(config?: string | URL | Record<string, unknown>): Promise<Engine>;

/** Opens a data folder without a configuration. Each name, such as `jobs`, is a Raft store. */
export function openFolder(folder: string | URL): Promise<Engine>;

/** Opens a client of the cluster at addresses such as `a:7947,b:7947`. Each name is a Raft store. The first call connects. */
export function connect(addresses: string | readonly string[], options: { secretFile: string | URL }): Promise<Engine>;

/** Passes the warnings and errors of this process's engines to a listener. Returns the function that removes it. */
export function onWarning(listener: (warning: Warning) => void): () => void;

export interface Warning {
  level: "warn" | "error";
  message: string;
}

/** The stores of a configuration. It stays open until `close`, or the end of the thread that has opened it. */
export interface Engine extends AsyncDisposable {
  /** Returns the store with an id such as `app:cache`. `T` is the type of its values, which nothing checks. */
  store<T = unknown>(id: string): Promise<Store<T>>;
  /** Returns the status of the node, with the keys that `plimsoll status --json` prints. */
  status(): Promise<Record<string, unknown>>;
  /** Writes all durable stores to a file for `plimsoll restore`. Returns the ids of the others. */
  backup(file: string | URL): Promise<string[]>;
  /** Cancels the waits, lets the other calls finish, and closes the stores. A lock that is still held is lost. */
  close(): Promise<void>;
}

/** Key-value store. A method that fails rejects with a {@link PlimsollError}. Durations are in seconds. */
export interface Store<T = unknown> {
  /** Returns the value, or null if the key is absent or expired. */
  get(key: string): Promise<T | null>;
  /** Returns the value with its version, or null if the key is absent or expired. */
  entry(key: string): Promise<(Entry<T> & Read) | null>;
  has(key: string): Promise<boolean>;
  /** Returns one page of entries, sorted by the UTF-8 bytes of their keys. */
  list(options?: ListOptions): Promise<Page<T>>;

  set(key: string, value: T, options?: SetOptions): Promise<void>;
  /** Writes a value if a condition holds, and returns the new entry. */
  put(key: string, value: T, options?: PutOptions): Promise<Entry<T>>;
  /** Deletes a key, and returns whether it was present. */
  delete(key: string, options?: DeleteOptions): Promise<boolean>;
  /**
   * Applies all operations or none. Returns the entry for a put, whether the key was present for a delete, and true
   * for a check. In an error, `details.index` is the position of the operation, counted from 1.
   */
  transact<Operations extends readonly Operation<T>[] | []>(
    operations: Operations,
  ): Promise<{ -readonly [Index in keyof Operations]: OperationResult<T, Operations[Index]> }>;
  /**
   * Returns what a write would have returned that has failed with the outcome `unknown`. The write takes effect at most
   * once. Only Raft stores support this.
   */
  resolve(error: PlimsollError): Promise<Entry<T> | boolean | (Entry<T> | boolean)[] | undefined>;

  /**
   * Replaces the value by a function of it, exactly once, and returns the new value. The entry keeps its deadline.
   *
   * `change` gets `default` or null for an absent key. It may run several times. If it throws, nothing is written.
   */
  update(key: string, change: (old: T) => T | PromiseLike<T>, options: UpdateOptions & { default: T }): Promise<T>;
  update(key: string, change: (old: T | null) => T | PromiseLike<T>, options?: UpdateOptions): Promise<T>;
  /** Adds an integer (default 1) like `update`, and returns the sum: a `bigint` beyond 2^53. An absent key counts as 0. */
  increment(key: string, by?: number, options?: UpdateOptions): Promise<number>;

  /** Returns all entries with a prefix, in order. It reads a page at a time. */
  items(options?: { prefix?: string | undefined }): AsyncGenerator<Entry<T>, void, undefined>;
  /** Returns the keys of `items`, without reading the values. */
  keys(options?: { prefix?: string | undefined }): AsyncGenerator<string, void, undefined>;
  /** Returns the value of each key, or null. The values form no snapshot. */
  getMany(keys: Iterable<string>): Promise<(T | null)[]>;
  /** Writes any number of values. Only a batch of up to 128 keys and 1 MiB is atomic, in a store with transactions. */
  setMany(items: Record<string, T> | Iterable<readonly [string, T]>, options?: SetOptions): Promise<void>;
  /** Deletes any number of keys in such batches, and returns how many were present. */
  deleteMany(keys: Iterable<string>): Promise<number>;

  /** Starts a watch. It reports each change from the moment at which the promise resolves. */
  watch(options?: WatchOptions): Promise<Watch<T>>;
  /** Waits until the key is free, and holds it as a lock. Fails with `AlreadyExists` at the end of `wait`. */
  lock(key: string, options?: LockOptions): Promise<Lock>;
  /** Returns the kind of the store, and what it supports. */
  info(): Promise<Info>;
}

export interface Entry<T = unknown> {
  key: string;
  value: T;
  /** Identifies the write; always `"0"` in an SQL store without `version_column_name`. */
  version: string;
  expiresAt: Date | null;
}

export interface Read {
  /** The last change that the read has seen. A watch after it misses nothing. Null in a store without watches. */
  position: string | null;
}

export interface Page<T = unknown> extends Read {
  items: Entry<T>[];
  /** The `after` of the next page. */
  cursor: string;
  /** Whether entries follow. This can be true even if the page is not full. */
  hasMore: boolean;
}

export interface ListOptions {
  prefix?: string | undefined;
  /** Returns only keys after this one, which need not exist. */
  after?: string | undefined;
  /** Maximum number of entries; default 100, at most 1,000. */
  limit?: number | undefined;
}

export interface SetOptions {
  /** Seconds until the entry expires. With 0 or without a `ttl`, it is permanent. */
  ttl?: number | undefined;
}

export interface UpdateOptions {
  /** Replaces the deadline. With 0, the entry becomes permanent. */
  ttl?: number | undefined;
  /** Seconds until the entry expires, if the update creates it. */
  initialTtl?: number | undefined;
  /** Seconds to wait for other updates, and to retry; default 30. */
  timeout?: number | undefined;
}

export interface DeleteOptions {
  /**
   * Fails with `Conflict` if the key has another version, and with `NotFound` if it is absent.
   *
   * `undefined` is no condition, so `entry?.version` needs `ifAbsent: !entry` beside it.
   */
  ifVersion?: string | undefined;
}

export interface Condition extends DeleteOptions {
  /** Fails with `AlreadyExists` if the key is present. */
  ifAbsent?: boolean | undefined;
}

export interface PutOptions extends SetOptions, Condition {}

export type Operation<T = unknown> =
  | ({ op: "put"; key: string; value: T } & PutOptions)
  | ({ op: "delete"; key: string } & DeleteOptions)
  | ({ op: "check"; key: string } & Condition);

export type OperationResult<T, Of> = Of extends { op: "put" } ? Entry<T> : boolean;

export interface WatchOptions {
  prefix?: string | undefined;
  /** The `position` of a read or of another watch, or the `revision` of a change. */
  after?: string | null | undefined;
  /** Closes the watch, and makes `next` reject with the reason of the signal. */
  signal?: AbortSignal | undefined;
}

/** The changes of a store, each once and in order. Leaving a `for await` loop closes the watch, and so does an error. */
export interface Watch<T = unknown> extends AsyncDisposable {
  /** Where a new watch can continue this one, also after its end. */
  readonly position: string | null;
  /** Waits for the next change. `signal` ends only this wait: the watch stays open, and loses no change. */
  next(options?: { signal?: AbortSignal | undefined }): Promise<IteratorResult<Change<T>, undefined>>;
  /** Ends the watch, and a loop that waits for it. */
  close(): void;
  [Symbol.asyncIterator](): AsyncIterator<Change<T>, undefined>;
}

/** All that one write has changed. */
export interface Change<T = unknown> {
  revision: string;
  events: Event<T>[];
}

export type Event<T = unknown> =
  | { type: "put"; key: string; entry: Entry<T> }
  | { type: "delete" | "expire"; key: string; entry: null };

export interface LockOptions {
  /** Seconds for which the lock counts as held without a renewal; default 30. */
  ttl?: number | undefined;
  /** Seconds to wait for the lock; 0 means one attempt. By default there is no limit. */
  wait?: number | undefined;
  /** The clock error to allow for, in seconds. By default, it is the cluster's `raft.clock_bound`, and 0 in an SQL store. */
  clockBound?: number | undefined;
  /** Keeps the lock taken until it expires if this process crashes, because its children may work on. */
  keepAfterCrash?: boolean | undefined;
  /** Ends the wait with the reason of the signal. It has no effect on a lock that is held. */
  signal?: AbortSignal | undefined;
}

/** Lock that renews itself, also while the event loop is busy. `await using` calls `release`, and works once. */
export interface Lock extends AsyncDisposable {
  /** The fencing token. Each later holder of the key has a greater one. */
  readonly token: number;
  /** Whether the lock counts as held at this moment. Once false, it stays false. */
  readonly isHeld: boolean;
  /** Aborts when the lock is lost or released. Its reason is a {@link PlimsollError} with `details.reason`. */
  readonly signal: AbortSignal;
  /** Releases the lock. Fails with `Conflict` if it was lost before. */
  release(): Promise<void>;
}

export interface Info {
  id: string;
  backend: "memory" | "sql" | "kv.raft" | "kv.crdt";
  consistency: "local" | "linearizable" | "eventual";
  durable: boolean;
  list: boolean;
  versioned: boolean;
  conditionalPut: boolean;
  ttl: boolean;
  transact: boolean;
  watch: boolean;
}

export type ErrorKind =
  | "NotFound"
  | "AlreadyExists"
  | "Invalid"
  | "PermissionDenied"
  | "Unavailable"
  | "Internal"
  | "Canceled"
  | "Conflict"
  | "Timeout"
  | "RateLimited";

export class PlimsollError extends Error {
  constructor(kind: ErrorKind, message: string);
  kind: ErrorKind;
  /** `none` if a write has changed nothing, `unknown` if it may have taken effect. Null after a read. */
  outcome: "none" | "unknown" | null;
  /** True if a retry can succeed, and can't apply a write twice. */
  retryable: boolean;
  /** Facts such as `version`, `index`, `limit` or `reason`. */
  details: Record<string, unknown>;
}
