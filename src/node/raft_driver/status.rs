//! Status and metrics of a running member.

use super::RunningMember;
use crate::node::driver_inbox::DetailedStatus;
use crate::protocol::{MemberStatus, NodeStatus, Phase};
use crate::raft::Now;

impl RunningMember {
    pub(super) fn detailed_status(&self, now: Now) -> DetailedStatus {
        let status = NodeStatus {
            name: self.driver.options.name.clone(),
            phase: Phase::Member(Box::new(self.member_status(now))),
            // The handle of the node adds the status of the CRDT replicas.
            crdt: None,
        };
        DetailedStatus {
            status,
            clock_offsets_ms: self.node.clock_offsets(now),
            // A node with a wrong clock does not become leader.
            is_clock_refused: self.node.is_clock_wrong(now),
            log_bytes: self.node.log().bytes(),
        }
    }

    fn member_status(&self, now: Now) -> MemberStatus {
        let node = &self.node;
        let machine = node.machine();
        let gossip = self.driver.gossip.borrow();
        MemberStatus {
            cluster: self.driver.identity.cluster.expect("a member has a cluster"),
            raft: node.status(),
            members: node.members().clone(),
            digest: format!("{:032x}", machine.digest().0),
            revision: machine.revision(),
            entries: machine.len(),
            wall_ms: now.wall.0,
            log_time_ms: machine.log_time().0,
            // Role, failure domain and reachability of each member.
            standings: self.membership.member_states(node, gossip.as_ref(), now),
            // What delays the next membership change, if anything.
            waits_for: self.membership.waiting_reason(node, gossip.as_ref(), now),
        }
    }
}
