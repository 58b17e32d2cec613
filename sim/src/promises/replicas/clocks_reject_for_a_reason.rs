//! A replica rejects a write because of clocks only if it has a reason.
//!
//! Otherwise, a healthy cluster could refuse writes. `sim/src/world/replicas/clocks.rs` tracks the
//! clock reports that each replica has received, and checks each rejection.

use super::Promise;

pub(crate) const REJECTION_IS_JUSTIFIED: Promise = Promise {
    name: "clocks reject for a reason",
    sentence: "a replica rejects a write because of clocks only if a clock is or was wrong, a delayed \
               message reported an old time, or its reserved range of time is not durable yet",
};
