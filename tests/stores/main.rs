//! Tests for the four kinds of stores and the `KV` namespaces, through the Rust API.
#![cfg(all(feature = "blocking", feature = "cli", feature = "serde"))]
#![allow(clippy::unwrap_used)]

mod helpers;
#[allow(dead_code, reason = "each test program uses a part")]
#[path = "../support"]
mod support {
    pub mod crdt_kind;
    pub mod explore;
    pub mod expressions;
    pub mod host;
    pub mod kv_host;
    #[cfg(deliberate_bugs)]
    pub mod mutants;
    pub mod nodes;
    mod overlap;
    pub mod policies;
    pub mod ports;
    pub mod postgres;
    pub mod processes;
    pub mod program;
    pub mod reach;
    pub mod search;
    pub mod shapes;
    pub mod wait;
    pub mod writes;
}

#[cfg(deliberate_bugs)]
mod access_mutants;
mod blocking;
mod conformance;
mod fuzz_corpus;
mod kv_file;
#[cfg(deliberate_bugs)]
mod kv_mutants;
mod kv_properties;
mod leaks;
mod lock_turns;
mod locks;
mod loops;
mod memory_watch;
mod opening;
mod permissions;
mod postgres;
mod properties;
mod round_trip;
mod server;
mod sqlite;
