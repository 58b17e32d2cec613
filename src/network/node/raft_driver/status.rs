//! Status and metrics of a running member.

use std::sync::atomic::Ordering;

use tracing::warn;

use super::RunningMember;
use crate::core::raft::Now;
use crate::core::raft::sole_member::Service;
use crate::network::node::driver_inbox::DetailedStatus;
use crate::network::node::events::NODE;
use crate::network::protocol::{MET_ANOTHER_CLUSTER, MemberStatus, NodeStatus, Phase};

impl RunningMember {
    /// Shares the memory with the replicas, and warns once when the data passes nine tenths of the quota.
    pub(super) fn report_quota(&mut self) {
        let (usage, metrics) = (self.node.usage(), &self.driver.metrics);
        self.node.quota.replica_bytes = metrics.crdt_bytes.load(Ordering::Relaxed);
        let of_replicas = self.node.quota.limit_of_replicas(usage).unwrap_or(u64::MAX);
        metrics.crdt_quota_bytes.store(of_replicas, Ordering::Relaxed);
        let quota = self.node.quota.limit(usage).map_or(u64::MAX, |(bytes, _)| bytes);
        metrics.data_bytes.store(usage.data, Ordering::Relaxed);
        metrics.quota_bytes.store(quota, Ordering::Relaxed);
        let was_nearly_full = self.is_nearly_full;
        self.is_nearly_full = usage.data > quota / 10 * if was_nearly_full { 8 } else { 9 };
        if self.is_nearly_full && !was_nearly_full {
            let (node, bytes) = (&self.driver.options.name, usage.data);
            warn!(target: NODE, node, bytes, quota, "the data is close to the quota");
        }
    }

    pub(super) fn detailed_status(&self, now: Now) -> DetailedStatus {
        let status = NodeStatus {
            name: self.driver.options.name.clone(),
            phase: Phase::Member(Box::new(self.member_status(now))),
            crdt: None, // Filled in later, because the CRDT replicas run in another task.
        };

        DetailedStatus {
            status,
            clock_offsets_ms: self.node.clock_offsets(now),
            // The cluster refuses a wrong clock: one that is far from most voters' clocks.
            is_clock_refused: self.node.is_clock_wrong(now),
            log_bytes: self.node.log().bytes(),
        }
    }

    /// See [`NodeHandle::leftovers`](crate::network::node::NodeHandle::leftovers).
    #[cfg(simulated)]
    pub(super) fn leftovers(&self) -> Vec<(&'static str, u64)> {
        let mut leftovers = self.node.leftovers();
        leftovers.extend([
            ("response channels", self.response_senders.len() as u64),
            ("held requests", self.lookout.held_requests.len() as u64),
            ("bytes in the queues of Raft's links", self.driver.links.queued_bytes()),
        ]);
        leftovers
    }

    fn member_status(&self, now: Now) -> MemberStatus {
        let node = &self.node;
        let state_machine = node.machine();
        let gossip = self.driver.gossip.borrow();
        let mut raft = node.status();
        raft.waiting = raft.waiting.saturating_sub(usize::from(self.probe.is_some()));
        MemberStatus {
            cluster: self.driver.identity.cluster.expect("a member has a cluster"),
            raft,
            members: node.members().clone(),
            digest: format!("{:032x}", state_machine.digest().0),
            revision: state_machine.revision(),
            entries: state_machine.len(), // Number of keys.
            wall_ms: now.wall.0,
            // The greatest timestamp of the applied log entries.
            log_time_ms: state_machine.log_time().0,
            // The role and reachability of each member.
            member_states: self.membership.member_states(node, gossip.as_ref(), now),
            waits_for: match self.lookout.sole_member.service() {
                Service::Refuses => Some(MET_ANOTHER_CLUSTER.to_owned()),
                _ => self.membership.describe_what_blocks_changes(node, gossip.as_ref(), now),
            },
        }
    }
}
