//! A write of unknown outcome stays unknown until an attempt to resolve it succeeds.
//!
//! Otherwise, a client could repeat a write that has happened. Checked in `remote_clients.rs`.

use super::Promise;

pub(crate) const FAILED_RETRY_LEAVES_OUTCOME_UNKNOWN: Promise = Promise {
    name: "stays unknown",
    sentence: "a failed attempt to resolve a write leaves its outcome unknown, and the write \
               keeps its name",
};
