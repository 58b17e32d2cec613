//! Tests for single CRDT replicas and for exchanges between replicas.
#![cfg(all(feature = "blocking", feature = "cli", feature = "serde"))]
#![allow(clippy::unwrap_used)]

#[path = "../support/mod.rs"]
mod support;

mod laws;
#[cfg(deliberate_bugs)]
mod mutants;
mod replica;
mod schedules;
