//! The protocols and the state machine. They do no IO, read no clock and draw no random number.
//!
//! Time and messages come in as arguments, and what to send and store goes out as results. So the
//! simulators and the models run this very code, and a seed repeats a run.
//!
//! | read in this order | job |
//! |---|---|
//! | `types` | values, entries, errors, time |
//! | `kv` | the state machine: conditions, expiry, client sessions |
//! | `storage` | the log and the snapshots, on an abstract disk |
//! | `raft` | a member of a cluster, around raft-rs |
//! | `crdt`, `gossip` | a replica; how replicas reach each other |
//! | `check` | the specification and the checkers of histories, which share no code with `kv` |
//! | `supervisor` | which process runs the node of a data folder |
//! | `lock`, `lock_turns`, `update` | the holder of a lock; the order of its waiters; the retries of an update |
//! | `explore` | the search through the orders and faults of a user's own calls |
//! | `policy`, `kv_api` | permissions; the rules of Lua's `KV` |
#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

pub mod check;
#[cfg(feature = "crdt")]
pub mod crdt;
#[cfg(feature = "explore")]
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only Lua uses some of it"))]
pub(crate) mod explore;
#[cfg(feature = "gossip")]
pub mod gossip;
pub mod kv;
pub mod kv_api;
#[doc(hidden)]
pub mod lock;
#[cfg(feature = "store")]
pub(crate) mod lock_turns;
pub mod policy;
#[cfg(feature = "raft")]
pub mod raft;
pub mod storage;
#[doc(hidden)]
pub mod supervisor;
pub(crate) mod types;
#[cfg(feature = "store")]
pub(crate) mod update;

pub use types::*;
