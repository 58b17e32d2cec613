//! A removed node no longer counts itself as a voter after all faults are repaired.
//!
//! Otherwise, the node could campaign forever. Checked for each removed node that still runs, in
//! the last check of Raft.

use plimsoll::raft::Node;

use crate::names::NodeName;
use crate::promises::{Promise, Violation};

pub(crate) const REMOVED_NODE_IS_NO_VOTER: Promise = Promise {
    name: "removed node knows",
    sentence: "after all faults are repaired, a removed node no longer counts itself as a voter",
};

pub(crate) fn check_removed_node(host_index: u8, node: &Node) -> Result<(), Violation> {
    // A removed node may still list itself as a voter, if it missed the log entry that removes
    // it. That is harmless only if the node knows of its removal.
    let status = node.status();
    if status.voters.contains(&status.id) && !status.is_removed {
        let details = format!("{} was removed, but counts itself as a voter", NodeName(host_index));
        return Err(REMOVED_NODE_IS_NO_VOTER.broken(details));
    }
    Ok(())
}
