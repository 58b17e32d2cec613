//! Checks the invariants that a change in a node can affect, and notes rare cases for the coverage
//! report.

use super::is_membership_change;
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::random::draw_crash_during_membership_change;
use crate::names::NodeName;
use crate::promises::{SAME_STATE_ON_ALL_NODES, Violation, check_node_lives};
use crate::report::command::{command_at, last_change};
use crate::world::{HostIndex, ProcessEvent, World};

impl World {
    /// Checks the invariants of a node after it has handled an event.
    pub(super) fn check_node(&mut self, host_index: HostIndex) -> Result<(), Violation> {
        // A node may stop by itself only after a storage failure.
        let host = &mut self.hosts[host_index];
        let Some(node) = host.raft.node.as_ref() else { return Ok(()) };
        check_node_lives(host_index, node)?;

        self.raft.checker.steps.check(node, &mut host.raft.observer, self.run.time());

        // A node must not start a needless election, for example while it hears from a leader.
        host.raft.campaign_monitor.check_campaign_has_reason(node, self.run.plan.election_ticks)?;

        // Check Raft's safety rules. The checker also reports if the node has just become leader.
        let applied_before = host.raft.last_check.applied;
        let applied_now = node.applied();
        let is_new_leader = self
            .raft
            .checker
            .check_node(node, &mut host.raft.last_check)
            .map_err(|violation| self.explain_state_mismatch(violation, applied_now))?;

        // Newly applied log entries may have changed the membership.
        if applied_now != applied_before {
            self.handle_membership_changes(host_index, applied_before)?;
        }
        if is_new_leader {
            self.handle_new_leader(host_index);
        }
        self.check_timestamps(host_index)
    }

    /// Adds each node's last command and its effect to a violation about differing state machines.
    ///
    /// Returns any other violation unchanged.
    fn explain_state_mismatch(&self, violation: Violation, applied_index: u64) -> Violation {
        if violation.name != SAME_STATE_ON_ALL_NODES.name {
            return violation;
        }

        // Describe each node that has applied the log up to the same index.
        let mut lines = Vec::new();
        for host in self.hosts.iter() {
            let Some(node) = host.node() else { continue };
            if node.applied() != applied_index {
                continue;
            }
            let name = NodeName(host.index);
            let command = command_at(node, applied_index).unwrap_or_else(|| "nothing".to_owned());
            let last_change = last_change(node.machine());
            lines.push(format!("{name} has executed \"{command}\" and is at {last_change}"));
        }
        violation.with_details(&lines.join("\n"))
    }

    /// Checks the membership changes that a node has applied after the log index `applied_before`.
    ///
    /// If a change is still in progress, the simulator may also crash the node, to test that case.
    fn handle_membership_changes(
        &mut self,
        host_index: HostIndex,
        applied_before: u64,
    ) -> Result<(), Violation> {
        // Look for membership changes among the log entries that the node has just applied.
        let node = self.hosts[host_index].node().expect("only a running node applies entries");
        let mut membership_entry_indexes = Vec::new();
        let mut has_installed_snapshot = false;
        for log_index in applied_before + 1..=node.applied() {
            let Some(entry) = node.log().entry(log_index) else {
                // A snapshot has replaced the entry, and may have changed the membership too.
                has_installed_snapshot = true;
                continue;
            };
            if is_membership_change(entry.entry_type as i32) {
                membership_entry_indexes.push(log_index);
            }
        }
        if membership_entry_indexes.is_empty() && !has_installed_snapshot {
            return Ok(());
        }

        // Check that the node agrees with the other nodes about the voters and learners.
        let checker = &mut self.raft.checker.membership;
        let has_joint_consensus_begun =
            checker.check_voters_and_detect_joint(node, &membership_entry_indexes)?;

        // A membership change may briefly disrupt the cluster.
        self.allow_reads_to_fail_briefly();

        // Joint consensus (old and new voters together) is brief, so random crashes rarely hit it.
        if has_joint_consensus_begun {
            self.maybe_crash_in_joint_consensus(host_index);
        }
        Ok(())
    }

    /// Decides at random whether to crash a node in the middle of a membership change.
    fn maybe_crash_in_joint_consensus(&mut self, host_index: HostIndex) {
        self.run.coverage.count_situation(Situation::Joint);

        // Number the joint configurations, so that a replay repeats the decision for each one.
        self.raft.joint_configuration_count += 1;
        let decision_id = Subject::Joint { n: self.raft.joint_configuration_count };
        if let Some(crash) = self.run.draw_fault(decision_id, draw_crash_during_membership_change) {
            self.schedule_for_process(host_index, crash.delay_us(), ProcessEvent::Crash(crash));
        }
    }

    /// Returns true if the node is a voter in the cluster's newest Raft configuration.
    ///
    /// A configuration counts as soon as one node has applied it.
    pub(super) fn is_voter(&self, host_index: HostIndex) -> bool {
        self.raft.checker.membership.voters().any(|voter| voter == self.hosts[host_index].id)
    }

    /// Records that a node has won an election.
    fn handle_new_leader(&mut self, leader: HostIndex) {
        let host = &mut self.hosts[leader];
        host.raft.leader_since_us = self.run.now_us;
        let term = host.last_term_as_leader();

        self.allow_reads_to_fail_briefly();

        // The new leader's timestamps may lag behind real time, which makes keys expire late.
        // Record the lag, so that the expiry checks can allow for it.
        self.record_leader_timestamp_lag(leader, term);

        // Add the election to the coverage report and to the trace.
        self.count_election_for_coverage(leader);
        self.trace_new_leader(leader, term);
    }

    /// Counts unusual elections for the coverage report, such as two in quick succession.
    fn count_election_for_coverage(&mut self, new_leader: HostIndex) {
        // For test coverage, count a short leadership: another node was elected a moment ago.
        let short_leadership_us = self.run.plan.election_us() / 2;
        let is_other_recently_elected = self.hosts.iter().any(|host| {
            let is_former_leader = host.index != new_leader && host.last_term_as_leader() > 0;
            is_former_leader && self.run.now_us - host.raft.leader_since_us < short_leadership_us
        });
        if is_other_recently_elected {
            self.run.coverage.count_situation(Situation::ShortLeader);
        }

        // Count a change of leader: any election after the first one.
        let is_change_of_leader = self.raft.checker.raft.leaders_len() > 1;
        if is_change_of_leader {
            self.run.coverage.count_situation(Situation::SecondLeader);
        }

        // Count a leader whose clock is off by more than the allowed bound.
        let clock_error_ms = self.hosts[new_leader].clock.error_ms(self.run.now_us);
        if clock_error_ms.unsigned_abs() > self.run.plan.clock_bound_ms {
            self.run.coverage.count_situation(Situation::LeaderClockOff);
        }
    }
}
