//! Storage opens after every crash that damaged no synced data.
//!
//! Otherwise, a power failure would keep a node down until an operator repairs it. The code that
//! starts a node or opens its disk reports a failure with these functions; see
//! `sim/src/world/raft/start.rs` and `sim/src/world/replicas/start.rs`.

use plimsoll::storage::StorageError;

use super::{Promise, Violation};
use crate::names::NodeName;

pub(crate) const STORAGE_OPENS: Promise = Promise {
    name: "storage opens",
    sentence: "storage opens after every crash that damaged no synced data",
};

pub(crate) fn start_violation(why: &str) -> Violation {
    STORAGE_OPENS.broken(why)
}

pub(crate) fn disk_does_not_open(node: u8, why: &StorageError) -> Violation {
    start_violation(&format!("the disk of {} cannot be opened: {why}", NodeName(node)))
        .witness(format_args!("{} crashes, and its disk cannot be opened", NodeName(node)))
}
