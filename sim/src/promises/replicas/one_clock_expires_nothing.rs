//! One fast clock expires no value early, while the replica knows other nodes' clocks.
//!
//! Otherwise, one wrong clock could delete values. `sim/src/world/replicas/clocks.rs` tracks the
//! clock reports that the volatile replica has received, and checks its expiry after each step.

use super::Promise;

pub(crate) const NO_EARLY_CRDT_EXPIRY: Promise = Promise {
    name: "one clock expires nothing",
    sentence: "a replica that knows other nodes' clocks expires nothing by a time that is more than the \
               clock bound ahead of all of them",
};
