// Compiles only if the types accept right calls and reject wrong ones.

import { createEngine, PlimsollError } from "plimsoll";
import * as lua from "plimsoll/lua";
import { createSimulator } from "plimsoll/simulator";

const kv = (await createEngine({ now: Date.now })).KV.namespace("test");
kv.put("key", { user: "alice" }, { expirationTtl: 60, metadata: { device: "phone" } });

kv.get("key") satisfies string | null;
kv.get<{ user: string }>("key", "json")?.user satisfies string | undefined;
kv.getWithMetadata("key", "arrayBuffer").value satisfies ArrayBuffer | null;
kv.list({ cursor: kv.list().cursor }).keys[0].expiration satisfies number | undefined;

export const isInvalid = (error: unknown) => error instanceof PlimsollError && error.kind === "Invalid";

// @ts-expect-error: the key may be absent
kv.get("key") satisfies string;
// @ts-expect-error: null can't be stored
kv.put("key", null);
// @ts-expect-error: the option is called expirationTtl
kv.put("key", "value", { ttl: 60 });
// @ts-expect-error: only plimsoll/lua runs scripts
(await createEngine()).run("return 1");

const engine = await lua.createEngine({ now: Date.now, stores: { "app:cache": { maxSize: 100 } } });
engine.KV.namespace("test") satisfies lua.Namespace;
engine.KV.namespaces() satisfies string[];
engine.run<number>("return ...", { args: [1, null], modules: { a: "" }, name: "main" }) satisfies Promise<number>;
engine.run(new Uint8Array(), { print: (line) => line.trim(), signal: AbortSignal.abort(), timeoutMs: 100 });

export const stackOf = (error: unknown): string | undefined =>
  error instanceof lua.PlimsollError ? error.luaStack : undefined;

// @ts-expect-error: the result is unknown without a type argument
(await engine.run("return 1")).toFixed();
// @ts-expect-error: the option is called timeoutMs
engine.run("return 1", { timeout: 100 });
// @ts-expect-error: a module is source text
engine.run("return 1", { modules: { a: {} } });
// @ts-expect-error: the option is called maxSize
lua.createEngine({ stores: { "app:cache": { max_size: 100 } } });

const simulator = await createSimulator({ wasm: new Uint8Array() });
const report = await simulator.run(simulator.scenarios[0], 1n);
report satisfies { hash: string; steps: number; simulatedMs: number };

// @ts-expect-error: a run that has passed has no violation
report.violation satisfies string;
// @ts-expect-error: the seed is a number
simulator.run("name", "1");
