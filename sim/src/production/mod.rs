//! Production nodes in simulated processes, run by `cargo madsim`.
//!
//! Each simulated process runs the shipped `plimsoll::node`, with its tasks, queues, timers and
//! encrypted connections. Only the async runtime is replaced: it simulates the network and the
//! time, and the seed determines the order of all tasks. The disks, most clients, the recorded
//! history and the invariants are those of `cargo sim`. Some clients use the shipped
//! `plimsoll::client::Client`, with its sessions and watches, over the network.
//!
//! Each module imports only those that come after it in this list:
//! - `run` simulates one seed, from the start of the cluster to the final checks.
//! - `replica_clients` and `replica_calls` carry the operations of [`crate::replica_workload`] to
//!   the CRDT replicas.
//! - `remote_clients` use the shipped client.
//! - `lifecycle` starts the nodes, and `crash` ends them. Each node has an `observer`.
//! - `replica_checks` checks what the replicas do, and `durability` what the disks would keep in a
//!   power failure.
//! - `state` holds the state that the hosts and the clients of a run share.
//! - `replica_checker` records the writes to the replicas, `deadlines` the unfinished requests, and
//!   `event_log` the trace.
//! - `hosts` are the simulated computers, each with a `disk` and a `clock`.
//! - `schedule` holds the faults of one run.
//! - `faults` lists the kinds of faults and their rates, and `membership` the rules for voters.
//! - `runtime` creates processes and tells the simulated time, and `heap` counts the memory.
//! - `proxy` forwards the connections between hosts and from clients to hosts.
//!
//! Each source of randomness mixes a *salt* of its own into the seed, so that its choices do not
//! depend on those of the other sources.
//!
//! This simulator looks for bugs around the Raft engine and observes nodes only from outside.
//! [`crate::world`] tests the engine itself: it is much faster and inspects the state inside nodes.

mod clock;
mod crash;
mod deadlines;
mod disk;
mod durability;
mod event_log;
pub(crate) mod faults;
mod heap;
mod hosts;
mod lifecycle;
mod membership;
mod observer;
mod proxy;
mod remote_clients;
mod replica_calls;
pub(crate) mod replica_checker;
mod replica_checks;
mod replica_clients;
pub(crate) mod run;
mod runtime;
pub(crate) mod schedule;
mod state;

pub use crate::old_names::production_cli as cli;
#[doc(hidden)]
pub use heap::CountingAllocator;
