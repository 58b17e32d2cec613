//! Tests for a Raft member that is driven step by step.
#![cfg(all(feature = "gossip", feature = "raft"))]
#![allow(clippy::unwrap_used)]

mod helpers;

mod catch_up;
mod complaints;
mod costs;
#[cfg(deliberate_bugs)]
mod mutants;
mod node;
mod scripts;
mod steps;
mod thesis;
mod wire;
