//! Promises about CRDT replicas whose checks are outside this folder. Paths are relative to
//! `sim/src`.

use super::Promise;

/// Checked in `world/replicas/messages.rs`.
pub(crate) const UNJOINED_REPLICA_IGNORES_PUSHES: Promise = Promise {
    name: "unjoined replica ignores pushes",
    sentence: "a replica that has not joined accepts only writes that it has requested",
};

/// Checked in `world/replicas/checks.rs`, `world/replicas/heal.rs`, `world/replicas/messages.rs`,
/// `production/replica_checker.rs` and `production/run/convergence.rs`.
pub(crate) const NO_INTERNAL_ERRORS: Promise = Promise {
    name: "no alarm",
    sentence: "no replica reports a fault or a divergence, and no node reports a malformed message",
};

/// Checked in `world/replicas/clients.rs` and `world/replicas/clocks.rs`.
pub(crate) const REJECTION_IS_JUSTIFIED: Promise = Promise {
    name: "clocks reject for a reason",
    sentence: "a replica rejects a write because of clocks only if a clock is or was wrong, a delayed \
               message reported an old time, or its reserved range of time is not durable yet",
};

/// Checked in `world/replicas/clocks.rs`.
pub(crate) const NO_EARLY_CRDT_EXPIRY: Promise = Promise {
    name: "one clock expires nothing",
    sentence: "a replica that knows other nodes' clocks expires nothing by a time that is more than the \
               clock bound ahead of all of them",
};

/// Checked in `world/replicas/heal.rs` and `production/run/convergence.rs`.
pub(crate) const SEEN_AFTER_HEALING: Promise = Promise {
    name: "seen after healing",
    sentence: "every member sees every other one as alive within a time limit after all faults are \
               repaired",
};
