//! The digest that a node updates with each command equals the digest of its whole state.
//!
//! A wrong digest could hide diverged nodes, or make equal nodes seem different. Checked at
//! the end of a run, after all faults are repaired.

use plimsoll::raft::Node;

use super::{Promise, Violation};
use crate::names::MemberName;

pub(crate) const RECOMPUTED_DIGESTS: Promise = Promise {
    name: "recomputed digests",
    sentence: "the digest that a node maintains equals the digest of its whole state",
};

pub(crate) fn check_recomputed(node: &Node) -> Result<(), Violation> {
    let maintained = node.machine().digest();
    let recomputed = node.machine().recomputed_digest();
    if maintained == recomputed {
        return Ok(());
    }
    Err(RECOMPUTED_DIGESTS.broken(format!(
        "{} maintains the digest {maintained}, but its state has {recomputed}",
        MemberName(node.status().id.0)
    )))
}
