//! Library of the fuzz targets. Their bodies are in [`targets`] and use the helpers of the tests.
//!
//! `tests/stores/fuzz_corpus.rs` in the main package includes the same bodies, so every `cargo
//! test` runs the corpora without cargo-fuzz.
#![allow(clippy::unwrap_used)]

pub mod memory;
pub mod snapshots;
#[allow(dead_code, reason = "the tests use more of them")]
#[path = "../../tests/support"]
mod support {
    pub mod expressions;
    pub mod host;
}
pub mod targets;
