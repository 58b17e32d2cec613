//! Status and metrics of a running member.

use super::RunningMember;
use crate::node::driver_inbox::DetailedStatus;
use crate::protocol::{MemberStatus, NodeStatus, Phase};
use crate::raft::Now;

impl RunningMember {
    pub(super) fn detailed_status(&self, now: Now) -> DetailedStatus {
        // We only know about Raft here. The CRDT replicas run in another task, so we leave their
        // status empty, and `NodeHandle::detailed_status` fills it in afterwards.
        let status = NodeStatus {
            name: self.driver.options.name.clone(),
            phase: Phase::Member(Box::new(self.member_status(now))),
            crdt: None,
        };

        // A node is refused as leader if its clock is wrong, meaning far from most voters' clocks.
        let is_clock_refused = self.node.is_clock_wrong(now);
        DetailedStatus {
            status,
            clock_offsets_ms: self.node.clock_offsets(now),
            is_clock_refused,
            log_bytes: self.node.log().bytes(),
        }
    }

    fn member_status(&self, now: Now) -> MemberStatus {
        let node = &self.node;
        let state_machine = node.machine();

        // For operators, we report how each member stands (its role, and whether it is reachable),
        // and what the next membership change waits for, such as a learner that must catch up.
        let gossip = self.driver.gossip.borrow();
        let standings = self.membership.member_states(node, gossip.as_ref(), now);
        let waits_for = self.membership.describe_delays(node, gossip.as_ref(), now);

        MemberStatus {
            cluster: self.driver.identity.cluster.expect("a member has a cluster"),
            raft: node.status(),
            members: node.members().clone(),
            digest: format!("{:032x}", state_machine.digest().0),
            revision: state_machine.revision(),
            entries: state_machine.len(),
            wall_ms: now.wall.0,
            // The state machine's own clock: the greatest timestamp of the applied log entries.
            log_time_ms: state_machine.log_time().0,
            standings,
            waits_for,
        }
    }
}
