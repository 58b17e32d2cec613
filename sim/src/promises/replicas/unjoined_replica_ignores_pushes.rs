//! A replica that has not joined ignores pushes: writes that it has not requested.
//!
//! Otherwise, a late push could bring back a deleted value. `sim/src/world/replicas/messages.rs`
//! compares the volatile replica before and after each push.

use super::Promise;

pub(crate) const UNJOINED_REPLICA_IGNORES_PUSHES: Promise = Promise {
    name: "unjoined replica ignores pushes",
    sentence: "a replica that has not joined accepts only writes that it has requested",
};
