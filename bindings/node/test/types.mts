// A user's program: `test.sh` compiles it, and `package.test.js` runs it.
import { type Engine, type Entry, type Store, type Watch, PlimsollError, open } from "plimsoll-kv";

interface Job {
  owner: string | null;
}

async function use(engine: Engine) {
  const jobs = await engine.store<Job>("app:cache");
  let watch: Watch<Job>;
  {
    await using lock = await jobs.lock("nightly", { signal: AbortSignal.timeout(60_000) });
    await using changes = await jobs.watch();
    watch = changes;
    const [entry, wasPresent] = await jobs.transact([
      { op: "put", key: "a", value: { owner: String(lock.token) } },
      { op: "delete", key: "b" },
    ]);
    entry satisfies Entry<Job>;
    wasPresent satisfies boolean;
  }
  return { jobs, results: [await jobs.has("nightly"), (await watch.next()).done] };
}

export async function onlyCompiled(jobs: Store<Job>) {
  for await (const { events } of await jobs.watch({ after: (await jobs.list()).position })) {
    for (const event of events) if (event.type === "put") event.entry.value.owner satisfies string | null;
  }
  for await (const key of jobs.keys({ prefix: "a" })) key satisfies string;
  // @ts-expect-error The prefix is an option.
  jobs.keys("a");
  // @ts-expect-error The key may be absent.
  (await jobs.get("a")).owner;
  // @ts-expect-error The value has another type.
  await jobs.set("a", 1);
  // @ts-expect-error `set` has no conditions.
  await jobs.set("a", { owner: null }, { ifAbsent: true });
}

let used;
{
  await using engine = await open();
  used = await use(engine);
}
const error = await used.jobs.get("a").catch((error: unknown) => error);
console.log(...used.results, error instanceof PlimsollError && error.kind);
