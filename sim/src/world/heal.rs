//! End of a run: repairs all faults and checks that the cluster recovers.
//!
//! The repair ends partitions, pauses and disk faults, starts all stopped members, and sets all
//! clocks to the correct rate. It does not correct the time that the clocks show, because a cluster
//! must cope with wrong clocks.
//!
//! The cluster must then elect a leader, finish all operations, and reach the same state on all
//! members.

use std::collections::BTreeSet;

use plimsoll::raft::{Node, RaftId, Status};

use super::{Event, Host, HostIndex, SHORTEST_DELAY_US, World};
use crate::invariants::{
    CONVERGED_AFTER_HEALING, LEADER_AFTER_HEALING, REMOVED_NODE_IS_NO_VOTER,
    RESOLVED_AFTER_HEALING, Violation, check_recomputed,
};
use crate::names::{MemberName, NodeName, member_names};
use crate::scenario::Plan;
use crate::trace::Seconds;

/// Maximum number of unfinished operations that a failure report lists.
const LISTED_OPERATIONS_MAX: usize = 5;
/// Number of election timeouts within which the cluster must elect a leader.
const ELECTION_TIMEOUTS_MAX: u64 = 10;
/// Number of attempts that the simulator allows for one client write after all faults end.
const WRITE_ATTEMPTS_MAX: u64 = 3;
/// Upper limit for the sum of a client's pauses between the attempts of one write, in microseconds.
const RETRY_WAITS_MAX_US: u64 = 5_000_000;
/// Clock errors delay a key's expiry by at most this many times the allowed clock difference.
///
/// The factor allows 2 for the leader that writes the key, and 2 for the leader that removes it.
const EXPIRY_DELAY_FACTOR: u64 = 4;
/// Time that the members get to catch up with the leader before the final checks, in microseconds.
const CATCH_UP_US: u64 = 5_000_000;

impl World {
    /// Ends all injected faults, and gives the cluster a deadline for electing a leader.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        // Each run ends with a phase without faults, in which the cluster must recover. Inject no
        // more faults, and cancel a pending fault that would destroy the majority of the disks.
        self.run.is_healed = true;
        self.pending_majority_loss = None;
        self.trace_end_of_all_faults();

        // Repair the network, and deliver the packets that it was holding back.
        let released_packets = self.network.heal();
        for packet in released_packets {
            self.schedule_after(SHORTEST_DELAY_US, Event::Deliver(packet));
        }

        // Repair each host's disk, clock rate and process.
        for index in self.hosts.indexes() {
            self.heal_host(index)?;
        }

        // The simulated clients finish their operations, but start no new ones.
        self.call_workload(|workload, context| workload.heal(context));

        // The cluster must elect a leader within a few election timeouts.
        let election_timeout_us = self.run.plan.election_us();
        self.schedule_after(ELECTION_TIMEOUTS_MAX * election_timeout_us, Event::ExpectLeader);
        Ok(())
    }

    fn heal_host(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        host.clear_disk_full_fault();
        host.disk_faults.delay_us = 0;
        // Make the clock run at the correct rate. It may still show the wrong time.
        host.clock.set_drift(self.run.now_us, 0);
        if host.should_be_member && !host.is_up() {
            self.schedule_start(index, SHORTEST_DELAY_US);
        }
        self.resume(index)
    }

    /// Checks that the cluster has elected a leader after all faults were repaired.
    pub(super) fn expect_leader(&mut self) -> Result<(), Violation> {
        self.check_bootstrapped()?;
        self.require_leader()?;

        // Give the clients time to finish. Each attempt of a write may take the full timeout.
        let Plan { patience_ms: timeout_ms, .. } = self.run.plan;
        let operation_max_us = WRITE_ATTEMPTS_MAX * timeout_ms * 1_000 + RETRY_WAITS_MAX_US;
        self.schedule_after(operation_max_us, Event::ExpectOperationsFinished);
        Ok(())
    }

    /// Returns the leader, or a violation if the cluster has no leader.
    fn require_leader(&self) -> Result<HostIndex, Violation> {
        self.hosts.leader().ok_or_else(|| {
            let repaired_at_us = self.run.plan.duration_ms * 1_000;
            let waited = Seconds(self.run.now_us - repaired_at_us);
            LEADER_AFTER_HEALING.broken(format!("no node is the leader {waited} after the repair"))
        })
    }

    /// Checks that all operations of the clients have ended, and schedules the end of the run.
    pub(super) fn check_operations_and_schedule_end(&mut self) -> Result<(), Violation> {
        let pending_count = self.workload.pending();
        if pending_count == 0 {
            self.schedule_end_of_run();
            return Ok(());
        }

        // Unfinished operations violate the invariant that all operations end once the faults do.
        let mut details = format!("{pending_count} operations have no outcome");
        for operation in self.workload.describe_pending().iter().take(LISTED_OPERATIONS_MAX) {
            details += &format!("\n  {operation}");
        }
        Err(RESOLVED_AFTER_HEALING.broken(details))
    }

    /// Schedules the end of the simulation, late enough for all keys with a time to live to expire.
    fn schedule_end_of_run(&mut self) {
        let plan = &self.run.plan;
        let has_expiring_keys = plan.ttl_percent > 0;
        let ttl_max_us = if has_expiring_keys { plan.ttl_ms_max * 1_000 } else { 0 };
        // Keys expire late if clocks are wrong.
        let expiry_delay_max_us = EXPIRY_DELAY_FACTOR * plan.clock_bound_ms * 1_000;
        self.schedule_after(ttl_max_us + expiry_delay_max_us + CATCH_UP_US, Event::EndRun);
    }

    /// Ends the run, and checks that the cluster has fully recovered from all faults.
    pub(super) fn end_run(&mut self) -> Result<(), Violation> {
        self.run.is_over = true;

        // By now, the cluster has had enough time to recover from all faults, and for every time to
        // live (TTL) to run out.
        let leader = self.require_leader()?;
        let leader_node = self.hosts[leader].node().expect("the leader is running");
        self.check_keys_with_ttl_have_expired(leader, leader_node)?;
        self.check_members_converged(leader, leader_node)?;
        self.check_removed_nodes_are_not_voters()?;
        self.check_all_members_are_up()?;

        let last_applied_index = leader_node.applied();
        self.trace_end_of_run(last_applied_index);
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
        let unexpired = node.machine().expiring_len();
        if unexpired == 0 || self.clock_errors.may_have_delayed_expiry() {
            return Ok(());
        }
        let details = format!("{unexpired} entries have not expired on {}", NodeName(leader));
        Err(CONVERGED_AFTER_HEALING.broken(details))
    }

    /// Checks that each running member has the same applied index and state as the leader.
    fn check_members_converged(
        &self,
        leader: HostIndex,
        leader_node: &Node,
    ) -> Result<(), Violation> {
        let leader_applied = leader_node.applied();
        let leader_digest = leader_node.machine().digest();
        for id in leader_node.members().keys() {
            let Some(node) = self.hosts.with_id(*id).and_then(Host::node) else { continue };
            let applied = node.applied();
            let digest = node.machine().digest();
            if applied != leader_applied || digest != leader_digest {
                return Err(CONVERGED_AFTER_HEALING.broken(format!(
                    "the leader {} has applied index {leader_applied} and has the digest \
                     {leader_digest}, but {} has applied index {applied} and has the digest \
                     {digest}",
                    NodeName(leader),
                    MemberName(id.0),
                )));
            }
            // Nodes update the digest incrementally, so also compare it with the actual state.
            check_recomputed(node)?;
        }
        Ok(())
    }

    fn check_removed_nodes_are_not_voters(&self) -> Result<(), Violation> {
        // A removed node may still list itself as a voter, if it missed the log entry that removes
        // it. That is harmless only if the node knows of its removal.
        let removed_hosts = self.hosts.iter().filter(|host| host.removal_decided_us.is_some());
        for host in removed_hosts {
            let Some(status) = host.node().map(Node::status) else { continue };
            let knows_of_its_removal = status.is_removed;
            let counts_itself_as_voter = status.voters.contains(&status.id);
            if counts_itself_as_voter && !knows_of_its_removal {
                let name = NodeName(host.index);
                let details = format!("{name} was removed, but counts itself as a voter");
                return Err(REMOVED_NODE_IS_NO_VOTER.broken(details));
            }
        }
        Ok(())
    }

    fn check_all_members_are_up(&self) -> Result<(), Violation> {
        let down = self.hosts.iter().find(|host| host.should_be_member && !host.is_up());
        let Some(host) = down else { return Ok(()) };
        let details = format!("{} should be a member, but is down", NodeName(host.index));
        Err(CONVERGED_AFTER_HEALING.broken(details))
    }

    /// Returns one line of text about each node, for failure reports.
    #[must_use]
    pub fn overview(&self) -> String {
        let lines: Vec<_> = self.hosts.iter().map(|host| self.describe_host(host)).collect();
        lines.join("\n")
    }

    fn describe_host(&self, host: &Host) -> String {
        let status = match (host.node(), &host.bootstrap_node) {
            (Some(node), _) if host.is_paused() => {
                format!("{}, paused", status_text(&node.status()))
            }
            (Some(node), _) => status_text(&node.status()),
            (None, Some(bootstrap_node)) => bootstrap_node.status_text(host.now(self.run.now_us)),
            (None, None) => "down".to_owned(),
        };
        let clock_error = match host.clock.error_ms(self.run.now_us) {
            0 => String::new(),
            error_ms => format!(", wall clock wrong by {error_ms} ms"),
        };
        format!("{}: {status}{clock_error}", MemberName(host.id.0))
    }
}

/// Describes the Raft state of a node for failure reports.
pub(crate) fn status_text(status: &Status) -> String {
    let names = |ids: &BTreeSet<RaftId>| member_names(ids.iter().map(|id| id.0));
    let leader = status.leader.map_or("none".to_owned(), |id| MemberName(id.0).to_string());
    let mut text = format!(
        "{:?} in term {}, leader {leader}, log up to {}, committed {}, applied {}, voters {}",
        status.role,
        status.term,
        status.last_index,
        status.commit,
        status.applied,
        names(&status.voters)
    );
    // During a membership change, the old voters still have a vote.
    if !status.outgoing.is_empty() {
        text += &format!(", old voters {}", names(&status.outgoing));
    }
    if !status.learners.is_empty() {
        text += &format!(", learners {}", names(&status.learners));
    }
    text
}
