//! Promises that a Raft cluster recovers after all faults are repaired.

use plimsoll::raft::Node;

use crate::names::{MemberName, NodeName, host_of};
use crate::promises::{Promise, Violation};

/// Without it, a fault during the first start could block a cluster forever. Checked in
/// `sim/src/world/raft/bootstrap.rs`, ten election timeouts after the repair.
pub(crate) const FOUNDED_AFTER_HEALING: Promise = Promise {
    name: "founded after healing",
    sentence: "within ten election timeouts after all faults are repaired, no founder is still waiting \
               for its cluster to start",
};

/// Without it, a passing fault would cause a lasting outage. Checked in
/// `sim/src/world/raft/heal.rs`, ten election timeouts after the repair and in the last check of
/// Raft.
pub(crate) const LEADER_AFTER_HEALING: Promise = Promise {
    name: "leader after healing",
    sentence: "the cluster elects a leader within ten election timeouts after all faults are repaired",
};

/// Without it, the loss of one node could stop a cluster of three. Checked in
/// `sim/src/world/bare_majority.rs`.
pub(crate) const MAJORITY_SERVES: Promise = Promise {
    name: "majority serves",
    sentence: "any healthy majority elects a leader and commits within ten election timeouts",
};

/// Without it, a client could never learn whether its write took effect. Checked once the clients
/// have had time for their retries.
pub(crate) const RESOLVED_AFTER_HEALING: Promise = Promise {
    name: "resolved after healing",
    sentence: "every pending operation gets a known outcome after all faults are repaired",
};

/// Maximum number of unfinished operations that a failure report lists.
const LISTED_OPERATIONS_MAX: usize = 5;

/// Checks that no operation is pending. The `descriptions` begin with the oldest one.
pub(crate) fn check_operations_resolved(
    pending_count: usize,
    descriptions: &[String],
) -> Result<(), Violation> {
    if pending_count == 0 {
        return Ok(());
    }
    let mut details = format!("{pending_count} operations have no outcome");
    // The page shows the first and the last event of a request or holder in the first line.
    if let Some(oldest) = descriptions.first() {
        details += &format!("; the oldest is {oldest}");
    }
    for operation in descriptions.iter().take(LISTED_OPERATIONS_MAX).skip(1) {
        details += &format!("\n  {operation}");
    }
    Err(RESOLVED_AFTER_HEALING.broken(details))
}

/// Without it, a member could lag behind forever. `check_matches_leader` compares a member with the leader in the
/// last check of Raft. `sim/src/world/raft/heal.rs` also checks that all members run, and that all
/// keys with a time to live have expired.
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
    let name = MemberName(member.id().0);
    let mut details = format!(
        "the leader {} has applied index {leader_applied} and has the digest {leader_digest}, but \
         {name} has applied index {applied} and has the digest {digest}",
        NodeName(leader_host),
    );
    if applied < leader_applied {
        details = format!("{name} lacks the entry at index {}: {details}", applied + 1);
    }
    Err(CONVERGED_AFTER_HEALING.broken(details).last_event_at(host_of(member.id()), "applied"))
}

/// Without it, the node could campaign forever. Checked for each removed node that still runs, in
/// the last check of Raft.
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
        return Err(REMOVED_NODE_IS_NO_VOTER.broken(details).last_event_of(host_index));
    }
    Ok(())
}
