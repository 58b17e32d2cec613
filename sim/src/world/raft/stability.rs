//! Checks that a stable cluster serves reads.
//!
//! Faults, elections, starts and membership changes *disrupt* a cluster, and reads may then fail.
//! Some time after the last disruption, the cluster is *stable*, and each read must succeed. The
//! loss or delay of one or two messages is no excuse.

use plimsoll::raft::{Failure, FailureReason, Node, Request};

use super::RaftPart;
use crate::faults::{Fault, FaultKind};
use crate::names::NodeName;
use crate::promises::{READS_SERVED, Violation};
use crate::world::events::{HostIndex, SentRequest};
use crate::world::host::Host;
use crate::world::host::raft::OpenRequest;

/// Time without faults and elections after which the cluster counts as stable, in microseconds.
const STABLE_AFTER_US: u64 = 2_000_000;
/// Number of lost, duplicated or delayed messages that a single read must survive.
const TOLERATED_MESSAGE_FAULTS: u64 = 2;
/// Number of committed log entries by which a node may lag and still count as up to date.
const MISSING_ENTRIES_MAX: u64 = 32;
/// Reads with a shorter timeout than this many milliseconds may fail even in a healthy cluster.
const READ_TIMEOUT_MIN_MS: u64 = 2_000;

/// Tracks whether the simulated cluster is stable, which means free of faults and elections.
///
/// The simulator requires reads to succeed only while the cluster is stable.
#[derive(Debug, Default)]
pub(crate) struct Stability {
    /// End of the latest fault, election, node start or membership change, in microseconds.
    disrupted_until_us: u64,
    /// Number of Raft messages that a fault has dropped, duplicated or delayed.
    pub message_faults: u64,
}

impl Stability {
    /// Records that reads may fail while a fault lasts, unless the fault affects only gossip.
    pub fn allow_reads_to_fail_during(&mut self, fault: Fault, now_us: u64) {
        let affects_only_gossip = fault.kind == FaultKind::Straggle;
        if !affects_only_gossip {
            self.allow_reads_to_fail_until(now_us + fault.duration_us());
        }
    }

    fn allow_reads_to_fail_until(&mut self, until_us: u64) {
        self.disrupted_until_us = self.disrupted_until_us.max(until_us);
    }

    /// Returns true if a fault, an election or the like has disrupted the cluster since `since_us`.
    const fn was_disrupted_since(&self, since_us: u64) -> bool {
        self.disrupted_until_us >= since_us
    }
}

impl RaftPart<'_> {
    /// Allows reads to fail for the next `STABLE_AFTER_US`, after a disruption such as a crash.
    pub(crate) fn allow_reads_to_fail_briefly(&mut self) {
        self.raft.stability.allow_reads_to_fail_until(self.run.now_us);
    }

    pub(super) fn is_read_that_must_succeed(&self, index: HostIndex, sent: &SentRequest) -> bool {
        let is_read = sent.request == Request::Read;
        let has_enough_time = sent.timeout_ms >= READ_TIMEOUT_MIN_MS;
        if !is_read || !has_enough_time {
            return false;
        }

        // We also exempt nodes that are still catching up, and nodes without a vote, which may be
        // joining or leaving the cluster.
        self.is_cluster_stable() && self.is_up_to_date(index) && self.is_voter(index)
    }

    /// Returns true if the cluster has a leader, and has had no fault or election for a while.
    fn is_cluster_stable(&self) -> bool {
        let Some(leader) = self.hosts.leader() else { return false };
        let calm_since_us =
            self.raft.stability.disrupted_until_us.max(self.hosts[leader].raft.leader_since_us);
        self.run.now_us > calm_since_us + STABLE_AFTER_US
    }

    /// Returns true if a node's commit index is within `MISSING_ENTRIES_MAX` of the highest one.
    fn is_up_to_date(&self, index: HostIndex) -> bool {
        let commit_index = |host: &Host| host.node().map_or(0, Node::commit);
        let highest_commit_index = self.hosts.iter().map(commit_index).max().unwrap_or(0);
        highest_commit_index <= commit_index(&self.hosts[index]) + MISSING_ENTRIES_MAX
    }

    /// Checks that a failed request was allowed to fail.
    ///
    /// A read must not time out unless a fault, an election or a similar disturbance explains it.
    pub(super) fn check_failure_is_justified(
        &self,
        index: HostIndex,
        failure: &Failure,
        request: &OpenRequest,
    ) -> Result<(), Violation> {
        let was_unavailable =
            matches!(failure.reason, FailureReason::Timeout | FailureReason::NoLeader);
        let needs_excuse = request.is_read_that_must_succeed && was_unavailable;
        if !needs_excuse {
            return Ok(());
        }

        if self.raft.stability.was_disrupted_since(request.received_us) {
            return Ok(());
        }

        let message_faults = self.raft.stability.message_faults - request.message_faults_at_arrival;
        if message_faults > TOLERATED_MESSAGE_FAULTS {
            return Ok(());
        }

        let waited_ms = (self.run.now_us - request.received_us) / 1_000;
        Err(READS_SERVED.broken(format!(
            "{} failed to answer the read request {} within {waited_ms} ms",
            NodeName(index),
            request.id.0
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_gossip_excuses_no_failed_read() {
        let now_us = 1_000;
        let mut stability = Stability::default();
        stability.allow_reads_to_fail_during(Fault::new(FaultKind::Straggle).lasting(500), now_us);
        assert!(!stability.was_disrupted_since(now_us));

        stability.allow_reads_to_fail_during(Fault::new(FaultKind::Pause).lasting(500), now_us);
        assert!(stability.was_disrupted_since(now_us));
    }
}
