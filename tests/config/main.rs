//! Tests for valid and invalid configurations.
#![cfg(all(feature = "blocking", feature = "cli", feature = "serde"))]
#![allow(clippy::unwrap_used)]

mod as_typed;
mod builder;
mod cluster;
mod files;
mod kv;
mod policies;
mod postgres;
mod seed_configs;
mod yaml;
