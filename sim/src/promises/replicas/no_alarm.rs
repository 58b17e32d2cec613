//! No replica reports inconsistent data, and no node reports a malformed message.
//!
//! The simulator never damages a message, so each such report shows a bug. Checked after each step
//! of the replicas.

use plimsoll::crdt::Status;
use plimsoll::gossip::{Node, ReplicaKind};

use super::{Promise, Violation};
use crate::names::NodeName;

pub(crate) const NO_INTERNAL_ERRORS: Promise = Promise {
    name: "no alarm",
    sentence: "no replica reports a fault or a divergence, and no node reports a malformed message",
};

/// Checks that a node reports no inconsistent data and no malformed messages.
pub(crate) fn check_error_counters(
    host_index: u8,
    node: &Node,
    replica_kind: ReplicaKind,
    status: &Status,
) -> Result<(), Violation> {
    // `faults` counts different values with the same timestamp. `divergences` counts how often a
    // peer had received the same writes, but stored different values.
    let Status { faults, divergences, .. } = *status;
    let malformed_count = node.malformed();
    if faults == 0 && divergences == 0 && malformed_count == 0 {
        return Ok(());
    }
    Err(NO_INTERNAL_ERRORS.broken(format!(
        "the {} replica of {} reports {faults} faults and {divergences} divergences, and the node \
         {malformed_count} malformed messages",
        replica_kind.as_str(),
        NodeName(host_index),
    )))
}
