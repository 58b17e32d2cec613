//! Tests for the four kinds of stores and the `KV` namespaces, through the Rust API.
#![cfg(all(feature = "blocking", feature = "cli", feature = "serde"))]
#![allow(clippy::unwrap_used)]

#[path = "../support/mod.rs"]
mod support;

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
mod locks;
mod memory_watch;
mod opening;
mod permissions;
mod postgres;
mod properties;
mod server;
mod sqlite;
