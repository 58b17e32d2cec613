//! All members reach the same state after all faults are repaired.
//!
//! Otherwise, a member could lag behind forever. This file compares a member with the leader in the
//! last check of Raft. `sim/src/world/raft/heal.rs` also checks that all members run, and that all
//! keys with a time to live have expired.

use plimsoll::raft::Node;

use crate::names::{MemberName, NodeName};
use crate::promises::{Promise, Violation};

pub(crate) const CONVERGED_AFTER_HEALING: Promise = Promise {
    name: "converged after healing",
    sentence: "all members reach the same state after all faults are repaired, and no expired entry \
               remains",
};

/// Checks that a member has the same applied index and state hash (digest) as the leader.
pub(crate) fn check_matches_leader(
    member: &Node,
    leader_host: u8,
    leader: &Node,
) -> Result<(), Violation> {
    let (applied, digest) = (member.applied(), member.machine().digest());
    let (leader_applied, leader_digest) = (leader.applied(), leader.machine().digest());
    if applied == leader_applied && digest == leader_digest {
        return Ok(());
    }
    Err(CONVERGED_AFTER_HEALING.broken(format!(
        "the leader {} has applied index {leader_applied} and has the digest {leader_digest}, but \
         {} has applied index {applied} and has the digest {digest}",
        NodeName(leader_host),
        MemberName(member.status().id.0),
    )))
}
