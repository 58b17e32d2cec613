//! Measures the speed and the traffic of gossip between CRDT replicas.
//!
//! `cargo sim convergence` measures how soon a write reaches all nodes, how many bytes that takes, and how
//! many bytes the repair of an incomplete replica takes. It runs the real `gossip::Node` in a
//! [`Swarm`](swarm::Swarm): many nodes in one thread, in virtual time, on a network that only delays and
//! loses messages. `cargo sim --scenario crdt` tests gossip under other faults.
//!
//! The seed alone determines a run, so the results are the same on every machine.

#[cfg(not(target_family = "wasm"))]
pub mod cli;
#[cfg(not(target_family = "wasm"))]
mod plot;
pub mod repair;
pub mod spread;
pub mod swarm;
