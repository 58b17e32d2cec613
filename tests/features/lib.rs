//! Selects the features that the tests add to the engine's dependencies, so that `cargo run` and
//! `cargo test` share one build of the engine.
//!
//! Cargo merges the features of a workspace's default members. No package depends on this one, so
//! `cargo install` and programs that embed the engine are not affected.
