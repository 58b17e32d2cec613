//! A node responds to every request soon after its deadline at the latest.
//!
//! Otherwise, a caller could wait forever. `sim/src/world/raft/inputs.rs` checks the requests of a
//! Raft member after each tick. The clients of the replicas check their own requests.

use crate::promises::Promise;

pub(crate) const OPERATION_ENDS: Promise = Promise {
    name: "operation ends",
    sentence: "a node responds to every request by the first tick after the request's deadline",
};
