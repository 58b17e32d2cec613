//! The named models, and the deliberate bugs of `bugs/machine` that they refute.

use super::bounds::Bounds;
use super::invariants::{
    APPLIED_ONCE, LINEARIZABLE, REVISIONS, SESSIONS, SNAPSHOTS, UNIQUE_VERSIONS,
};
use crate::engine_bug::EngineBug;
use crate::group::{MutantTest, NamedModel, SearchScope};

const BASE: Bounds = Bounds::BASE;

pub const MODELS: &[NamedModel<Bounds>] =
    &[MAIN, REPEATS, EXPIRY, TRANSACT, RESTORE, EVICTION, DAMAGE];

const MAIN: NamedModel<Bounds> = {
    let bounds = Bounds {
        clients: 2,
        conditions: 3,
        deletes: 1,
        delays: 2,
        retries: 1,
        abandons: 1,
        ..BASE
    };
    NamedModel {
        name: "conditional_write",
        about: "two clients race with conditional puts and deletes; messages are late or lost",
        standard: SearchScope { bounds, unique_states: 300_716 },
        deep: SearchScope { bounds: Bounds { duplicates: 1, ..bounds }, unique_states: 1_919_655 },
    }
};

const REPEATS: NamedModel<Bounds> = {
    let bounds = Bounds { clients: 2, delays: 2, retries: 1, duplicates: 1, abandons: 1, ..BASE };
    NamedModel {
        name: "conditional_write-repeats",
        about: "the network also repeats requests, even after their client has moved on",
        standard: SearchScope { bounds, unique_states: 49_799 },
        deep: SearchScope { bounds: Bounds { delays: 3, ..bounds }, unique_states: 188_658 },
    }
};

const EXPIRY: NamedModel<Bounds> = {
    let bounds = Bounds {
        keys: 2,
        conditions: 2,
        leases: 1,
        deletes: 1,
        ticks: 2,
        rewinds: 1,
        removals: 1,
        ..BASE
    };
    NamedModel {
        name: "conditional_write-expiry",
        about: "entries expire and are removed, while the clock advances and goes back",
        standard: SearchScope { bounds, unique_states: 77_618 },
        deep: SearchScope {
            bounds: Bounds { leases: 2, duplicates: 1, ..bounds },
            unique_states: 1_224_920,
        },
    }
};

const TRANSACT: NamedModel<Bounds> = {
    let bounds =
        Bounds { keys: 3, conditions: 2, leases: 1, deletes: 1, transactions: 1, ticks: 1, ..BASE };
    NamedModel {
        name: "conditional_write-transact",
        about: "a transaction on two keys, among single writes in two keyspaces",
        standard: SearchScope { bounds, unique_states: 73_284 },
        deep: SearchScope { bounds: Bounds { duplicates: 1, ..bounds }, unique_states: 559_576 },
    }
};

const RESTORE: NamedModel<Bounds> = {
    let bounds = Bounds {
        clients: 2,
        conditions: 1,
        delays: 1,
        retries: 1,
        restores: 1,
        snapshots: 1,
        ..BASE
    };
    NamedModel {
        name: "conditional_write-restore",
        about: "the store returns to a backup, while clients keep old sessions and versions",
        standard: SearchScope { bounds, unique_states: 40_887 },
        deep: SearchScope { bounds: Bounds { duplicates: 1, ..bounds }, unique_states: 330_946 },
    }
};

const EVICTION: NamedModel<Bounds> = {
    let bounds = Bounds { clients: 2, writes: 4, delays: 1, duplicates: 1, evictions: 1, ..BASE };
    NamedModel {
        name: "conditional_write-eviction",
        about: "a full store evicts sessions, while their requests are in flight",
        standard: SearchScope { bounds, unique_states: 18_774 },
        deep: SearchScope {
            bounds: Bounds { evictions: 2, retries: 1, ..bounds },
            unique_states: 362_253,
        },
    }
};

const DAMAGE: NamedModel<Bounds> = {
    let bounds = Bounds {
        conditions: 1,
        leases: 1,
        deletes: 1,
        ticks: 1,
        restores: 1,
        snapshots: 1,
        damage: 1,
        ..BASE
    };
    NamedModel {
        name: "conditional_write-damage",
        about: "each byte of each snapshot is damaged in turn",
        standard: SearchScope { bounds, unique_states: 4_910 },
        deep: SearchScope {
            bounds: Bounds { keys: 2, removals: 1, ..bounds },
            unique_states: 173_427,
        },
    }
};

pub const MUTANTS: &[MutantTest<EngineBug, Bounds>] = &[
    refutes(&EXPIRY, "absent-condition-sees-an-expired-entry", LINEARIZABLE, 3),
    refutes(&RESTORE, "condition-compares-revisions-only", LINEARIZABLE, 5),
    refutes(&EXPIRY, "delete-finds-an-expired-entry", LINEARIZABLE, 3),
    refutes(&EXPIRY, "expired-rows-count-towards-the-page-limit", LINEARIZABLE, 3),
    refutes(&EXPIRY, "expiry-index-keeps-the-old-deadline", LINEARIZABLE, 4),
    refutes(&TRANSACT, "listing-continues-into-other-keyspaces", LINEARIZABLE, 1),
    refutes(&EXPIRY, "log-time-goes-back", LINEARIZABLE, 4),
    refutes(&EXPIRY, "overwriting-keeps-the-old-deadline", LINEARIZABLE, 2),
    refutes(&MAIN, "page-starts-at-the-cursor", LINEARIZABLE, 1),
    refutes(&EXPIRY, "ttl-starts-at-the-command-timestamp", LINEARIZABLE, 4),
    refutes(&TRANSACT, "failed-transaction-keeps-earlier-writes", UNIQUE_VERSIONS, 3),
    refutes(&RESTORE, "restore-keeps-the-epoch", UNIQUE_VERSIONS, 4),
    refutes(&REPEATS, "late-retry-is-applied-again", APPLIED_ONCE, 3),
    refutes(&REPEATS, "only-the-last-reply-is-kept", APPLIED_ONCE, 4),
    refutes(&MAIN, "repeated-command-is-applied-again", APPLIED_ONCE, 4),
    refutes(&EVICTION, "unknown-session-is-opened-silently", APPLIED_ONCE, 4),
    refutes(&RESTORE, "restore-keeps-the-sessions", SESSIONS, 4),
    refutes(&EVICTION, "sessions-are-evicted-by-age", SESSIONS, 5),
    refutes(&EVICTION, "eviction-trusts-an-old-use", SESSIONS, 5),
    refutes(&MAIN, "delete-takes-no-revision", REVISIONS, 2),
    refutes(&EXPIRY, "expired-entry-is-overwritten-without-its-expire-event", REVISIONS, 3),
    refutes(&MAIN, "failed-write-takes-a-revision", REVISIONS, 2),
    refutes(&EXPIRY, "write-and-expiry-get-separate-revisions", REVISIONS, 3),
    refutes(&DAMAGE, "digest-forgets-the-deadline", SNAPSHOTS, 2),
    refutes(&RESTORE, "sessions-missing-from-the-snapshot", SNAPSHOTS, 1),
    refutes(&DAMAGE, "snapshot-is-not-compared-with-its-digest", SNAPSHOTS, 0),
];

/// Expects that `bug` violates `invariant` within the standard bounds of `model`.
const fn refutes(
    model: &NamedModel<Bounds>,
    bug: &'static str,
    invariant: &'static str,
    events: usize,
) -> MutantTest<EngineBug, Bounds> {
    EngineBug(bug).violates(invariant, model.name, model.standard.bounds, events)
}
