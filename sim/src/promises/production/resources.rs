//! Promises about the memory of a node.

use super::Promise;

/// Without it, a node would slowly fill up, or reject writes for which it has room. Checked in
/// `quiet.rs`, near the end of the runs of `nodes` and `links`.
pub(crate) const QUIET_NODE_HOLDS_NOTHING: Promise = Promise {
    name: "a quiet node holds nothing",
    sentence: "once the cluster is quiet, a node holds no reserved bytes, waiting requests, snapshot \
               transfers, kept entries or queued messages",
};

/// A simulated process never runs out of memory, so no other check would notice. Checked in
/// `quiet.rs`, `run/load.rs` and `service/small_memory.rs`.
pub(crate) const MEMORY_IS_RESPECTED: Promise = Promise {
    name: "memory is respected",
    sentence: "a node keeps its data, its log and its uncommitted entries within their parts of its memory, \
               and rejects no write while they have room",
};
