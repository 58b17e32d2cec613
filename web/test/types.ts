// Compiles only if the types accept right calls and reject wrong ones.

import { createEngine, PlimsollError } from "plimsoll";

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
