//! A node stops by itself only after its storage has failed.
//!
//! Otherwise, a passing fault could take a member down. Checked after each step of a Raft member.

use plimsoll::raft::Node;

use crate::names::NodeName;
use crate::promises::{Promise, Violation};

pub(crate) const NO_UNEXPECTED_STOP: Promise = Promise {
    name: "node lives",
    sentence: "a node stops by itself only after its storage has failed",
};

/// Reason that a node reports when it stops after a storage failure.
pub(crate) const STORAGE_FAILED: &str = "storage failed";

pub(crate) fn check_node_lives(host_index: u8, node: &Node) -> Result<(), Violation> {
    if let Some(reason) = node.stopped()
        && reason != STORAGE_FAILED
    {
        let name = NodeName(host_index);
        return Err(NO_UNEXPECTED_STOP.broken(format!("{name} stopped: {reason}")));
    }
    Ok(())
}
