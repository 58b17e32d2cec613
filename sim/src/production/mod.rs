//! Production nodes in simulated processes, run by `cargo madsim`.
//!
//! Each simulated process runs the shipped `plimsoll::node`, with its tasks, queues, timers and
//! encrypted connections. Only the async runtime is replaced: it simulates the network and the
//! time, and the seed determines the order of all tasks. The disks, most clients, the recorded
//! history and the invariants are those of `cargo sim`. Some clients use the shipped
//! `plimsoll::client::Client`, with its sessions and watches, over the network.
//!
//! - `run` simulates one seed, from the start of the cluster to the final checks.
//! - `state` holds the state that the hosts and the clients of a run share; `deadlines` checks that
//!   requests end in time, and `event_log` keeps the trace.
//! - `hosts` starts the simulated processes, and `crash` ends them. Each host has a `disk`, a
//!   `clock` and an `observer` of its node.
//! - `proxy` forwards the connections between hosts and from clients to hosts.
//! - `faults` lists the kinds of faults and their rates.
//! - `remote_clients` and `remote_watches` use the shipped client.
//! - `replica_clients` and `replica_calls` carry the operations of [`crate::clients::replicas`] to
//!   the CRDT replicas, which `replica_checker` observes.
//! - `cli` is the command line.
//!
//! Each source of randomness mixes a *salt* of its own into the seed, so that its choices do not
//! depend on those of the other sources.
//!
//! This simulator looks for bugs around the Raft engine and observes nodes only from outside.
//! [`crate::world`] tests the engine itself: it is much faster and inspects the state inside nodes.

pub mod cli;
mod clock;
mod crash;
mod deadlines;
mod disk;
mod event_log;
mod faults;
mod hosts;
mod observer;
mod proxy;
mod remote_clients;
mod remote_watches;
mod replica_calls;
mod replica_checker;
mod replica_clients;
mod run;
mod state;
