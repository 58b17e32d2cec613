//! Command line of `cargo sim` and `cargo madsim`.
//!
//! The commands run seeds, and measure how quickly a simulator finds deliberate bugs. Results go to
//! stdout, progress to stderr. Each failure report ends with a command that reproduces the failure.
//!
//! `simulator` runs both commands with the shared `options`, and sums up their runs in `totals`.
//! `world` adds what only `cargo sim` has, and `production` what only `cargo madsim` has.
//! `failure` shrinks, saves and reports a failed run, and the `watchdog` one that does not end.
//! `exported_steps` writes the steps of a run for the proof.

mod exported_steps;
mod failure;
mod known_bugs;
mod options;
mod own_bug;
#[cfg(madsim)]
pub(crate) mod production;
mod quote;
mod simulator;
mod totals;
mod watchdog;
mod world;

#[cfg(madsim)]
pub use production::main as madsim_main;
pub use world::main;
