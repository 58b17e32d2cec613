//! Deterministic simulation of whole Plimsoll clusters in one thread.
//!
//! | module | job |
//! |---|---|
//! | [`world`] | runs the engine's shipped nodes on simulated hosts, disks, clocks and a network, one event at a time |
//! | [`faults`] | lists what can go wrong, and draws faults at random |
//! | [`clients`] | send operations, and check the results at the end |
//! | [`promises`] | are the invariants, which the world checks after every step |
//! | [`runner`] | runs a seed or a recorded schedule; `cli` is the command `cargo sim` |
//! | [`report`] | explains a failed run, after `shrink` has made it small |
//!
//! A [`scenario`] sets the rates of the faults and the parts of a node that take part. The seed of
//! a run determines all [`choices`], such as message delays and faults.
//!
//! Imports point one way. From the bottom: `heap`, `names`, `rng`, `packet`; `faults`, `trace`, `coverage`;
//! `scenario`, `choices`; `promises`, `report`, `replica_workload`; `world`; `clients`; `runner`,
//! `production`; `link`, `shrink`; `cli`.
//!
//! `docs/simulation.md` explains the simulator. Its examples run as tests of this crate.
//!
//! The cfg `madsim` adds a second simulator, `production`. It runs the complete production node on
//! a simulated runtime, with the same clients.
//!
//! Invariants:
//! 1. A world uses no tokio, no threads, no real time, and no randomness except from its seeds.
//! 2. The product does not depend on this crate.

// WebAssembly has no command line, which alone uses some functions.
#![cfg_attr(target_family = "wasm", allow(dead_code))]

pub mod choices;
#[cfg(not(target_family = "wasm"))]
pub mod cli;
pub mod clients;
pub mod convergence;
pub mod coverage;
pub mod faults;
#[cfg(not(target_family = "wasm"))]
mod heap;
mod limits;
#[doc(hidden)]
pub mod link;
mod names;
mod packet;
mod panics;
#[cfg(madsim)]
pub mod production;
pub mod promises;
mod replica_workload;
pub mod report;
pub mod rng;
pub mod runner;
pub mod scenario;
#[cfg(not(target_family = "wasm"))]
mod shrink;
pub mod trace;
pub mod world;

#[cfg(not(target_family = "wasm"))]
#[doc(hidden)]
pub use heap::CountingAllocator;

/// Includes `docs/simulation.md` as documentation, so that its examples run as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/simulation.md")]
struct ManualExamples;
