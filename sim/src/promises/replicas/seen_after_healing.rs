//! Every member sees every other member as alive soon after all faults are repaired.
//!
//! Otherwise, a passing fault could split the gossip for good. Checked once for each member, a
//! fixed time after the repair.

use plimsoll::crdt::MemberList;
use plimsoll::gossip::Node;

use super::{Promise, Violation};
use crate::names::{MemberName, NodeName};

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
            return Err(SEEN_AFTER_HEALING.broken(format!(
                "{} does not see {} as alive",
                NodeName(host_index),
                MemberName(member.0)
            )));
        }
    }
    Ok(())
}
