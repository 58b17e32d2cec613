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

        DetailedStatus {
            status,
            clock_offsets_ms: self.node.clock_offsets(now),
            // A clock is wrong if it is far from most voters' clocks. The cluster refuses to use
            // such a clock, so this node may not become leader.
            is_clock_refused: self.node.is_clock_wrong(now),
            log_bytes: self.node.log().bytes(),
        }
    }

    fn member_status(&self, now: Now) -> MemberStatus {
        let node = &self.node;
        let state_machine = node.machine();

        // The status shows operators the state of each member, such as its role and reachability.
        // It also shows what blocks the next membership change, such as a learner that lags.
        let gossip = self.driver.gossip.borrow();
        let member_states = self.membership.member_states(node, gossip.as_ref(), now);
        let what_blocks_changes =
            self.membership.describe_what_blocks_changes(node, gossip.as_ref(), now);

        let key_count = state_machine.len();
        MemberStatus {
            cluster: self.driver.identity.cluster.expect("a member has a cluster"),
            raft: node.status(),
            members: node.members().clone(),
            // A hash of the data in the state machine, by which members can be compared.
            digest: format!("{:032x}", state_machine.digest().0),
            revision: state_machine.revision(),
            entries: key_count,
            wall_ms: now.wall.0,
            // The state machine's own clock: the greatest timestamp of the applied log entries.
            log_time_ms: state_machine.log_time().0,
            standings: member_states,
            waits_for: what_blocks_changes,
        }
    }
}
