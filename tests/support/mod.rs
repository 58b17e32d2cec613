//! Helpers that several tests share: clusters, stores of every kind, generators and models.
//!
//! Each test program compiles all of them and uses some.
#![allow(dead_code)]

pub mod brute;
pub mod client;
pub mod crdt;
pub mod crdt_kind;
pub mod damage;
pub mod explore;
pub mod expressions;
pub mod false_node;
pub mod histories;
pub mod host;
pub mod kinds;
pub mod kv_host;
pub mod kv_model;
pub mod leaks;
pub mod lent;
pub mod machine;
#[cfg(deliberate_bugs)]
pub mod mutants;
pub mod nodes;
pub mod policies;
pub mod ports;
pub mod postgres;
pub mod processes;
pub mod raft;
pub mod raft_kind;
pub mod reach;
pub mod replicas;
pub mod searches;
pub mod storage_runs;
pub mod stores;
pub mod tiny;
pub mod transport;
pub mod verdicts;
pub mod writes;
