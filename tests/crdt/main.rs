//! Tests for single CRDT replicas and for exchanges between replicas.
#![cfg(all(feature = "gossip", feature = "raft"))]
#![allow(clippy::unwrap_used)]

mod helpers;
#[path = "../support"]
mod support {
    #[cfg(deliberate_bugs)]
    pub mod mutants;
    pub mod search;
}

mod laws;
#[cfg(deliberate_bugs)]
mod mutants;
mod replica;
mod schedules;
