//! Checks the invariants that a change in a node can affect, and notes rare cases for the coverage
//! report.

use super::{RaftPart, is_membership_change};
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::random::draw_crash_during_membership_change;
use crate::names::NodeName;
use crate::promises::{
    SAME_STATE_ON_ALL_NODES, Violation, check_no_snapshot_is_due, check_node_lives,
};
use crate::report::command::{command_at, last_change};
use crate::trace::EventKind;
use crate::world::events::{HostIndex, ProcessEvent};

impl RaftPart<'_> {
    /// Checks the invariants of a node after it has handled an event.
    pub(super) fn check_node(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        let Some(node) = host.raft.node.as_ref() else { return Ok(()) };
        check_node_lives(index, node)?;

        self.raft.checker.steps.check(node, &mut host.raft.observer, self.run.time());

        host.raft.campaign_monitor.check_campaign_has_reason(node, self.run.plan.election_ticks)?;

        let applied_before = host.raft.last_check.applied;
        let applied_now = node.applied();
        let is_new_leader = self
            .raft
            .checker
            .check_node(node, &mut host.raft.last_check)
            .map_err(|violation| self.explain_state_mismatch(violation, applied_now))?;

        if applied_now != applied_before {
            let raft = &mut self.hosts[index].raft;
            if let Some(storage) = raft.storage.as_mut().filter(|_| !raft.disk_queue.has_snapshot())
            {
                let commands = raft.disk_queue.commands_since_snapshot;
                check_no_snapshot_is_due(index, commands, storage.disk_mut(), &self.run.plan)?;
            }
            self.handle_membership_changes(index, applied_before)?;
        }
        if is_new_leader {
            let host = &mut self.hosts[index];
            host.raft.leader_since_us = self.run.now_us;
            let term = host.last_term_as_leader();

            self.allow_reads_to_fail_briefly();

            // The new leader's timestamps may lag behind real time, which makes keys expire late.
            // Record the lag, so that the expiry checks can allow for it.
            self.record_leader_timestamp_lag(index, term);

            self.count_election_for_coverage(index);
            self.run.record_and_hash(Some(index), EventKind::Lead { term }, term);
        }
        self.check_timestamps(index)
    }

    /// Adds each node's last command and its effect to a violation about differing state machines.
    ///
    /// Returns any other violation unchanged.
    fn explain_state_mismatch(&self, violation: Violation, applied_index: u64) -> Violation {
        if violation.name != SAME_STATE_ON_ALL_NODES.name {
            return violation;
        }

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
        index: HostIndex,
        applied_before: u64,
    ) -> Result<(), Violation> {
        let node = self.hosts[index].node().expect("only a running node applies entries");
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

        let checker = &mut self.raft.checker.membership;
        let has_joint_consensus_begun =
            checker.check_voters_and_detect_joint(node, &membership_entry_indexes)?;

        self.allow_reads_to_fail_briefly();

        // Joint consensus (old and new voters together) is brief, so random crashes rarely hit it.
        if has_joint_consensus_begun {
            self.run.coverage.count_situation(Situation::Joint);

            // Number the joint configurations, so that a replay repeats the decision for each one.
            self.raft.joint_configuration_count += 1;
            let decision_id = Subject::Joint { n: self.raft.joint_configuration_count };
            if let Some(crash) =
                self.run.draw_fault(decision_id, draw_crash_during_membership_change)
            {
                self.run.schedule_for_process(index, crash.delay_us(), ProcessEvent::Crash(crash));
            }
        }
        Ok(())
    }

    /// Returns true if the node is a voter in the cluster's newest Raft configuration.
    ///
    /// A configuration counts as soon as one node has applied it.
    pub(super) fn is_voter(&self, index: HostIndex) -> bool {
        self.raft.checker.membership.voters().any(|voter| voter == self.hosts[index].id)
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

        let is_change_of_leader = self.raft.checker.raft.leaders_len() > 1;
        if is_change_of_leader {
            self.run.coverage.count_situation(Situation::SecondLeader);
        }

        let clock_error_ms = self.hosts[new_leader].clock.error_ms(self.run.now_us);
        if clock_error_ms.unsigned_abs() > self.run.plan.clock_bound_ms {
            self.run.coverage.count_situation(Situation::LeaderClockOff);
        }
    }
}
