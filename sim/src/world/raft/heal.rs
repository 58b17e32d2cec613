//! Checks that Raft recovers after all faults have ended.
//!
//! The cluster must elect a leader, finish all operations, and reach the same state on all members.
//! It must do so even though its clocks may still show a wrong time.
//!
//! Then a new member replaces a follower in the quiet cluster. Under load, the next write or snapshot
//! would free a member that is stuck.

use plimsoll::raft::Node;

use super::RaftPart;
use crate::faults::{Fault, FaultKind};
use crate::names::NodeName;
use crate::promises::{
    CONVERGED_AFTER_HEALING, LEADER_AFTER_HEALING, Violation, check_compacted, check_idle_node,
    check_matches_leader, check_operations_resolved, check_recomputed, check_removed_node,
};
use crate::report::recording::LAST_REPLACEMENT;
use crate::trace::Seconds;
use crate::world::events::{HostIndex, RaftEvent};
use crate::world::host::Host;
use crate::world::run::WHOLE_CLUSTER;

/// Number of election timeouts within which the cluster must elect a leader.
const ELECTION_TIMEOUTS_MAX: u64 = 10;
/// Number of attempts that the simulator allows for one client write after all faults end.
const WRITE_ATTEMPTS_MAX: u64 = 3;
/// Upper limit for the sum of a client's pauses between the attempts of one write, in microseconds.
const RETRY_WAITS_MAX_US: u64 = 5_000_000;
/// Maximum delay of a key's expiry due to clock errors, in multiples of the allowed clock skew.
///
/// The leader that writes the key and the leader that removes it may each be off by twice the skew.
const EXPIRY_DELAY_FACTOR: u64 = 4;
/// Time that the members get to catch up with the leader before the final checks, in microseconds.
const CATCH_UP_US: u64 = 5_000_000;

impl RaftPart<'_> {
    /// Ends the workload, and gives the cluster a deadline for electing a leader.
    pub(crate) fn expect_raft_to_recover(&mut self) {
        self.raft.pending_majority_loss = None;

        self.call_workload(|workload, context| workload.heal(context));

        let election_timeout_us = self.run.plan.election_us();
        self.run
            .schedule_after(ELECTION_TIMEOUTS_MAX * election_timeout_us, RaftEvent::ExpectLeader);
    }

    /// Checks that the cluster has elected a leader after all faults were repaired.
    pub(super) fn expect_leader(&mut self) -> Result<(), Violation> {
        self.check_bootstrapped()?;
        self.require_leader()?;

        // Give the clients time to finish. Each attempt of a write may take the full timeout.
        let client_timeout_us = self.run.plan.patience_ms * 1_000;
        let operation_max_us = WRITE_ATTEMPTS_MAX * client_timeout_us + RETRY_WAITS_MAX_US;
        self.run.schedule_after(operation_max_us, RaftEvent::ExpectOperationsFinished);
        Ok(())
    }

    /// Returns the leader, or a violation if the cluster has no leader.
    fn require_leader(&self) -> Result<HostIndex, Violation> {
        self.hosts.leader().ok_or_else(|| {
            let repaired_at_us = self.run.faults_end_us();
            let waited = Seconds(self.run.now_us - repaired_at_us);
            let mut details = format!("no node is the leader {waited} after the repair");
            for host in self.hosts.iter().filter(|host| host.raft.should_be_member) {
                details += &format!("\n{}", host.describe(self.run.now_us));
            }
            LEADER_AFTER_HEALING.broken(details).last_election().last_event_about("role")
        })
    }

    /// Checks that all client operations have ended, and schedules the final comparison of nodes.
    pub(super) fn check_operations_and_schedule_end(&mut self) -> Result<(), Violation> {
        let workload = &self.raft.workload;
        check_operations_resolved(workload.pending(), &workload.describe_pending())?;
        let plan = &self.run.plan;
        let has_expiring_keys = plan.ttl_percent > 0;
        let ttl_max_us = if has_expiring_keys { plan.ttl_ms_max * 1_000 } else { 0 };
        let expiry_delay_max_us = EXPIRY_DELAY_FACTOR * plan.clock_bound_ms * 1_000;
        let delay_us = ttl_max_us + expiry_delay_max_us + CATCH_UP_US;
        self.run.schedule_after(delay_us, RaftEvent::ExpectSameState);
        Ok(())
    }

    /// Checks at the end of a run that the Raft cluster has fully recovered from all faults.
    pub(super) fn check_members_recovered(&mut self) -> Result<(), Violation> {
        for index in self.hosts.indexes() {
            let host = &mut self.hosts[index];
            let Some(node) = host.node().filter(|_| host.raft.should_be_member) else { continue };
            check_idle_node(index, node)?;
            check_compacted(index, host.storage_mut().disk_mut().clone(), &self.run.plan)?;
        }

        let leader = self.require_leader()?;
        let leader_node = self.hosts[leader].node().expect("the leader is running");
        self.check_keys_with_ttl_have_expired(leader, leader_node)?;
        for id in leader_node.members().keys() {
            let Some(node) = self.hosts.with_id(*id).and_then(Host::node) else { continue };
            check_matches_leader(node, leader, leader_node)?;
            // That check compares incrementally updated hashes, so verify the hash from scratch.
            check_recomputed(node)?;
        }
        crate::promises::check_switched(leader_node)?;
        let removed_hosts = self.hosts.iter().filter(|host| host.raft.removal_decided_us.is_some());
        for host in removed_hosts {
            let Some(node) = host.node() else { continue };
            check_removed_node(host.index, node)?;
        }
        self.check_all_members_are_up()?;

        let last_applied_index = leader_node.applied();
        if let Some((index, _)) = self.raft.latecomer {
            if !self.is_voter(index) {
                let details = format!("{} cannot join the quiet cluster", NodeName(index));
                let details = format!("{details}\n{}", self.hosts[index].describe(self.run.now_us));
                let violation = CONVERGED_AFTER_HEALING.broken(details).last_event_of(index);
                return Err(violation.last_event_at(index, "applied"));
            }
        } else if let Some(index) =
            self.hosts.indexes().find(|it| *it != leader && self.tolerates_disk_loss_of(*it))
        {
            self.run.record_text(Some(index), LAST_REPLACEMENT, last_applied_index);
            self.inject_raft_fault(Fault::new(FaultKind::LostDisk).at(index).lasting(1))?;
            self.raft.latecomer = Some((index, self.run.request_count));
            self.run.schedule_after(2 * CATCH_UP_US, RaftEvent::ExpectSameState);
            return Ok(());
        }
        self.run.finish_part();
        self.run.record_text(WHOLE_CLUSTER, "end of the run", last_applied_index);

        // The CRDT replicas need synchronized clocks to recover. We set the clocks only now,
        // because a clock jump would have forced us to relax the checks above.
        if self.run.plan.has_replicas() {
            self.replica_part().set_clocks_and_expect_writes();
        }
        Ok(())
    }

    /// Checks that all keys with a time to live have expired on the leader.
    ///
    /// Unexpired keys are tolerated if clock errors may have delayed their expiry.
    fn check_keys_with_ttl_have_expired(
        &self,
        leader: HostIndex,
        node: &Node,
    ) -> Result<(), Violation> {
        let machine = node.machine();
        let Some(deadline) = machine.next_deadline() else { return Ok(()) };
        if self.raft.clock_errors.may_have_delayed_expiry() {
            return Ok(());
        }
        let count = machine.expiring_len();
        let summary = format!("{count} entries have not expired on {}", NodeName(leader));
        // An entry expires when log time passes its deadline, so the two show which step is missing.
        let times =
            format!("the deadline {}ms; log time is {}ms", deadline.0, machine.log_time().0);
        let violation = match self.raft.checker.expiry.key_with_deadline(deadline) {
            Some((key, index)) => CONVERGED_AFTER_HEALING
                .broken(format!(
                    "{summary}; the oldest is {key:?}, written at index {index} with {times}"
                ))
                .last_event_at(leader, format_args!("{key:?}")),
            None => CONVERGED_AFTER_HEALING
                .broken(format!("{summary}; no key should still have the oldest, {times}")),
        };
        Err(violation.last_event_at(leader, "applied"))
    }

    fn check_all_members_are_up(&self) -> Result<(), Violation> {
        let down = self.hosts.iter().find(|host| host.raft.should_be_member && !host.is_up());
        let Some(host) = down else { return Ok(()) };
        let details = format!("{} should be a member, but is down", NodeName(host.index));
        Err(CONVERGED_AFTER_HEALING.broken(details).last_event_of(host.index))
    }
}
