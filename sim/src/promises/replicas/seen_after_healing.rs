//! Every member sees every other member as alive soon after all faults are repaired.
//!
//! Otherwise, a passing fault could split the gossip for good. Checked once for each member, a
//! fixed time after the repair.

use plimsoll::crdt::MemberList;
use plimsoll::gossip::Node;
use plimsoll::raft::RaftId;

use super::{Promise, Violation};
use crate::names::{MemberName, NodeName, host_of};

pub(crate) const SEEN_AFTER_HEALING: Promise = Promise {
    name: "seen after healing",
    sentence: "every member sees every other one as alive within a time limit after all faults are \
               repaired",
};

/// Checks that the failure detector of a node reports all other members as alive.
pub(crate) fn check_sees_members(
    host_index: u8,
    node: &Node,
    list: &MemberList,
) -> Result<(), Violation> {
    for member in list.members.iter().filter(|member| **member != node.me().id) {
        let is_alive = node.peers().any(|status| status.is_up && status.peer.id == *member);
        if !is_alive {
            let name = NodeName(host_index);
            let details = format!("{name} does not see {} as alive", MemberName(member.0));
            let violation = SEEN_AFTER_HEALING.broken(details);
            return Err(violation.last_event_at(host_index, NodeName(host_of(RaftId(member.0)))));
        }
    }
    Ok(())
}
