// Runs to start from. The playground offers their bugs, and a test checks that each one is caught.
// @ts-check

const START = "seed=1&nodes=3&seconds=8";

/** The part of the address after `#`, by the name of the example. @type {Record<string, string>} */
export const EXAMPLES = {
  "An election": `scenario=calm&${START}&fault=slot+30:+crash+node=n0+for_ms=3000`,
  "A stale read": `scenario=calm&${START}&bug=read+without+ReadIndex&fault=slot+30:+pause+node=n1+for_ms=3000`,
  "A lost write": `scenario=calm&${START}&bug=sync+is+skipped&fault=slot+30:+crash+node=n0+for_ms=3000`,
  "An early vote": `scenario=calm&${START}&bug=vote+sent+before+it+is+durable`,
  "A forgotten delete": `scenario=crdt&${START}&bug=tombstone+is+dropped+before+other+members+have+it&fault=slot+30:+pause+node=n1+for_ms=3000`,
};
