//! Tests for nodes on real sockets and files: clusters, clients, connections and processes.
#![cfg(all(feature = "blocking", feature = "cli", feature = "serde"))]
#![allow(clippy::unwrap_used)]

mod helpers;
#[allow(dead_code, reason = "each test program uses a part")]
#[path = "../support"]
mod support {
    pub mod false_node;
    pub mod lent;
    #[cfg(deliberate_bugs)]
    pub mod mutants;
    pub mod nodes;
    mod overlap;
    pub mod ports;
    pub mod processes;
    pub mod program;
    pub mod search;
    pub mod wait;
}

mod backups;
mod bad_input;
#[cfg(unix)]
mod changed_setting;
mod client;
mod client_attacks;
mod crdt_client;
mod durable_writes;
mod everyday;
#[cfg(target_os = "linux")]
mod forks;
mod http;
mod hung_disks;
#[cfg(deliberate_bugs)]
mod invariant_mutants;
mod lifecycle;
mod logs;
mod membership;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod operations;
mod own_writes;
mod ports;
mod processes;
mod processes_bad_input;
mod processes_crdt;
mod processes_lock;
#[cfg(deliberate_bugs)]
mod replica_mutants;
#[cfg(unix)]
mod replica_restarts;
mod replicas;
#[cfg(target_os = "linux")]
mod shortcuts;
mod silent_network;
mod transport;
mod transport_attacks;
mod transport_idle;
#[cfg(unix)]
mod two_clusters;
mod unknown_outcomes;
#[cfg(unix)]
mod upgrade;
#[cfg(unix)]
mod workers;
