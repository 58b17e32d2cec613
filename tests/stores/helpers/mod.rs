//! Helpers of this test program: stores of every kind, and their models.

pub mod kinds;
pub mod kv_model;
pub mod leaks;
pub mod raft_kind;
pub mod stores;
