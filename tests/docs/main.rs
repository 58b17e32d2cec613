//! Tests for the documentation and the source: examples run, claims have tests, limits are listed,
//! and imports follow the layers without circles.
#![cfg(all(feature = "blocking", feature = "cli", feature = "serde"))]
#![allow(clippy::unwrap_used)]

#[path = "../support/mod.rs"]
mod support;

mod blocks;
mod circles;
mod code_paths;
mod examples;
mod guarantees;
mod layering;
mod limits;
mod msrv;
