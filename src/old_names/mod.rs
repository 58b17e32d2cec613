//! Former names of modules and items, so that older programs keep compiling.
//!
//! Each file holds the former names of one module, which re-exports them. Plimsoll itself uses none
//! of them.
//!
//! Rust can deprecate an alias made with `type`, but not one made with `pub use`. Traits, tuple
//! structs and enums need `pub use`, because `type` carries neither constructors nor imports of
//! variants.

pub(crate) mod check;
#[cfg(feature = "node")]
mod client;
mod codec;
#[cfg(feature = "crdt")]
pub(crate) mod crdt;
#[cfg(feature = "gossip")]
pub(crate) mod gossip;
pub(crate) mod hlc;
pub(crate) mod kv;
pub(crate) mod kv_api;
pub(crate) mod limits;
#[cfg(feature = "lua")]
mod lua;
pub(crate) mod modules;
#[cfg(feature = "node")]
pub(crate) mod node;
#[cfg(feature = "raft")]
pub(crate) mod raft;
#[cfg(feature = "raft")]
pub(crate) mod recorder;
#[cfg(feature = "sql")]
mod sql;
pub(crate) mod storage;
#[cfg(feature = "store")]
pub(crate) mod store;
mod value;
