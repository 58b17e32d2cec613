// A driver for `bindings/conformance`, whose README defines the protocol.
"use strict";

const { once } = require("node:events");
const { createInterface } = require("node:readline");
const { PlimsollError, connect, open, openFolder } = require("plimsoll-kv");

const SPECIAL_FLOATS = { inf: Infinity, "-inf": -Infinity, nan: NaN };

/** Converts the JSON of a request. It shares no code with the package, so that their mistakes can't cancel out. */
function toValue(text) {
  const marked = text.replace(/(?<![\d.])-?\d{16,}/g, (digits) =>
    Number.isSafeInteger(Number(digits)) ? digits : `{"$plimsoll":"bigint","digits":"${digits}"}`,
  );
  return JSON.parse(marked, (_, json) => {
    const { $plimsoll: tag, ...rest } = json ?? {};
    if (tag === "bigint") return BigInt(rest.digits);
    if (tag === "float") return SPECIAL_FLOATS[rest.value];
    if (tag === "bytes") return Buffer.from(rest.hex, "hex");
    if (tag !== "table") return json;
    const toKey = (name) => (name[0] === "s" ? name.slice(2) : JSON.parse(name.slice(2)));
    return new Map(Object.entries(rest).map(([name, member]) => [toKey(name), member]));
  });
}

function toJson(answer) {
  const text = JSON.stringify(answer, (_, value) => {
    if (typeof value === "bigint") return `bigint ${value}`;
    if (value instanceof Uint8Array) return { $plimsoll: "bytes", hex: Buffer.from(value).toString("hex") };
    if (value instanceof Map) {
      const members = [...value].map(([key, member]) => [`${typeof key === "string" ? "s" : "i"}:${key}`, member]);
      return { $plimsoll: "table", ...Object.fromEntries(members) };
    }
    const special = Object.keys(SPECIAL_FLOATS).find((name) => Object.is(SPECIAL_FLOATS[name], value));
    return special ? { $plimsoll: "float", value: special } : value;
  });
  return text.replace(/"bigint (-?\d+)"/g, "$1");
}

const number = (text) => text && Number(text);
const toEntry = (entry) => entry && { ...entry, expires_at: entry.expiresAt && entry.expiresAt / 1000 };
const toOptions = (request) => ({
  ...(request.ttl && { ttl: Number(request.ttl) }),
  ...(request.if_absent && { ifAbsent: true }),
  ifVersion: request.if_version,
});

let engine, store, watch, lock, lastError;
const staged = [];

const OPERATIONS = {
  hello: () => ({ lacks: ["whole_floats"] }),
  async open({ config, value, folder, addresses, secret_file: secretFile }) {
    if (addresses) engine = await connect(addresses, { secretFile });
    else engine = await (folder === undefined ? open(value ? toValue(value) : config) : openFolder(folder));
  },
  status: async () => ({ status: await engine.status() }),
  backup: async ({ file }) => ({ left_out: await engine.backup(file) }),
  async update({ key, append, rival, ttl, initial_ttl }) {
    let calls = 0;
    const change = async (old) => {
      if (++calls === 1 && rival) await store.set(key, toValue(rival));
      return old + append;
    };
    return { value: await store.update(key, change, { default: "", ttl: number(ttl), initialTtl: number(initial_ttl) }), calls };
  },
  increment: async ({ key, by, initial_ttl }) => ({ value: await store.increment(key, number(by), { initialTtl: number(initial_ttl) }) }),
  async items({ prefix }) {
    const items = [];
    for await (const entry of store.items({ prefix })) items.push(toEntry(entry));
    return { items };
  },
  async get_many({ value }) {
    const values = await store.getMany(toValue(value));
    return { value: Object.fromEntries(toValue(value).map((key, index) => [key, values[index] ?? undefined])) };
  },
  set_many: ({ value, ttl }) => store.setMany(toValue(value), { ttl: number(ttl) }),
  delete_many: async ({ value }) => ({ count: await store.deleteMany(toValue(value)) }),
  store: async ({ id }) => void (store = await engine.store(id)),
  async info() {
    const info = await store.info();
    return { ...info, conditional_put: info.conditionalPut };
  },
  get: async ({ key }) => ({ value: await store.get(key) }),
  async entry({ key }) {
    const entry = await store.entry(key);
    return { entry: toEntry(entry), position: entry?.position };
  },
  has: async ({ key }) => ({ ok: await store.has(key) }),
  set: ({ key, value, ttl }) => store.set(key, toValue(value), { ttl: number(ttl) }),
  put: (request) => store.put(request.key, toValue(request.value), toOptions(request)),
  delete: async (request) => ({ ok: await store.delete(request.key, toOptions(request)) }),
  async list({ prefix, after, limit }) {
    const page = await store.list({ prefix, after, limit: number(limit) });
    return { ...page, items: page.items.map(toEntry), has_more: page.hasMore };
  },
  stage({ type, key, value, ...request }) {
    staged.push({ op: type, key, value: value && toValue(value), ...toOptions(request) });
  },
  transact: async () => ({ results: (await store.transact(staged.splice(0))).map((result) => result.version ?? result) }),
  watch: async ({ prefix, after }) => void (watch = await store.watch({ prefix, after })),
  async next({ timeout }) {
    const { value } = await watch.next({ signal: AbortSignal.timeout(timeout * 1000) });
    return { ...value, events: value.events.map((event) => ({ ...event, entry: toEntry(event.entry) })) };
  },
  unwatch: () => watch.close(),
  async lock({ key, ttl, wait }) {
    lock = await store.lock(key, { ttl: number(ttl), wait: number(wait) });
    return { token: lock.token };
  },
  held: () => ({ ok: lock.isHeld }),
  async lost({ timeout }) {
    if (!lock.signal.aborted) await once(lock.signal, "abort", { signal: AbortSignal.timeout(timeout * 1000) }).catch(() => {});
    lock.signal.throwIfAborted();
  },
  release: () => lock.release(),
  resolve: async () => void (await store.resolve(lastError)),
  close: () => engine.close(),
};

async function answer(request) {
  try {
    return (await OPERATIONS[request.op](request)) ?? {};
  } catch (error) {
    if (error.name === "TimeoutError") return { error: "Timeout" };
    if (!(error instanceof PlimsollError)) throw error;
    lastError = error;
    return { ...error, error: error.kind, message: error.message };
  }
}

(async () => {
  for await (const line of createInterface({ input: process.stdin })) console.log(toJson(await answer(JSON.parse(line))));
})();
