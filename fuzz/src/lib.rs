//! Library of the fuzz targets. Their bodies are in [`targets`] and use the helpers of the tests.
//!
//! `tests/stores/fuzz_corpus.rs` in the main package includes the same bodies, so every `cargo
//! test` runs the corpora on a stable toolchain.
#![allow(clippy::unwrap_used)]

pub mod snapshots;
#[allow(dead_code, reason = "the tests use more of them")]
#[path = "../../tests/support"]
mod support {
    pub mod address;
    pub mod crdt_kind;
    pub mod explore;
    pub mod expressions;
    pub mod host;
    pub mod kinds;
    pub mod kv_host;
    pub mod kv_model;
    pub mod raft_kind;
    pub mod reach;
    pub mod stores;
    pub mod writes;
}
pub mod targets;
