//! Deterministic simulation of whole Plimsoll clusters in one thread.
//!
//! A [`World`](world::World) runs the engine's shipped Raft nodes on a virtual network, virtual disks and
//! virtual clocks, one event at a time. The seed of a run determines all [`choices`], such as message
//! delays and faults; a recorded schedule can replay them. The [`invariants`] are checked after every step,
//! and the results that each [`client`] received are checked at the end. The [`runner`] runs a world, and
//! [`cli`] is the command `cargo sim`.
//!
//! `docs/simulation.md` explains the simulator. Its examples run as tests of this crate.
//!
//! The cfg `madsim` adds a second simulator, `production`. It runs the complete production node on a
//! simulated runtime, with the same clients.
//!
//! Invariants:
//! 1. A world uses no tokio, no threads, no real time, and no randomness except from its seeds.
//! 2. The product does not depend on this crate.

// WebAssembly has no command line, which alone uses some functions.
#![cfg_attr(target_family = "wasm", allow(dead_code))]

pub mod choices;
#[cfg(not(target_family = "wasm"))]
pub mod cli;
pub mod client;
pub mod convergence;
pub mod coverage;
mod fault_parameters;
pub mod faults;
pub mod invariants;
mod names;
mod old_names;
mod panics;
#[cfg(madsim)]
pub mod production;
pub mod report;
pub mod rng;
pub mod runner;
pub mod scenario;
pub mod trace;
pub mod world;

pub use old_names::crdt;

/// Includes `docs/simulation.md` as documentation, so that its examples run as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/simulation.md")]
struct ManualExamples;
