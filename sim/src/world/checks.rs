//! Checks the invariants that a change in a node can affect, and notes rare cases for the coverage
//! report.

use super::disk::STORAGE_FAILED;
use super::random_faults::draw_joint_configuration_crash;
use super::{Host, HostIndex, NORMAL_ENTRY_TYPE, ProcessEvent, World};
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::invariants::{EQUAL_DIGESTS, NODE_LIVES, Violation};
use crate::names::NodeName;
use crate::report::command::{command_at, last_change};
use crate::trace::EventKind;

impl World {
    /// Checks the invariants of a node after it has handled an event.
    pub(super) fn check_node(&mut self, index: HostIndex) -> Result<(), Violation> {
        // A node may stop by itself only after a storage failure.
        let host = &mut self.hosts[index];
        let Some(node) = host.node.as_ref() else { return Ok(()) };
        if let Some(reason) = node.stopped()
            && reason != STORAGE_FAILED
        {
            return Err(NODE_LIVES.broken(format!("{} stopped: {reason}", NodeName(index))));
        }

        // A node may start an election only if it has not heard from a leader for long enough.
        host.campaign_monitor.check(node, self.run.plan.election_ticks)?;

        // Compare the node with the other nodes, and with its own state at the last check.
        let applied_before = host.last_check.applied;
        let applied_now = node.applied();
        let is_new_leader = match self.checker.check_node(node, &mut host.last_check) {
            Ok(is_new_leader) => is_new_leader,
            Err(violation) if violation.name == EQUAL_DIGESTS.name => {
                return Err(violation.with_details(&self.describe_last_changes(applied_now)));
            }
            Err(violation) => return Err(violation),
        };

        if applied_now != applied_before {
            self.check_membership(index, applied_before)?;
        }
        if is_new_leader {
            self.handle_new_leader(index);
        }
        Ok(())
    }

    /// Describes the last command and its effect on each node that has this applied index.
    fn describe_last_changes(&self, applied_index: u64) -> String {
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
        lines.join("\n")
    }

    /// Checks the membership if the node has applied a change of it after `applied_before`.
    fn check_membership(&mut self, index: HostIndex, applied_before: u64) -> Result<(), Violation> {
        let node = self.hosts[index].node().expect("only a running node applies entries");
        let mut change_indexes = Vec::new();
        let mut has_installed_snapshot = false;
        for log_index in applied_before + 1..=node.applied() {
            match node.log().entry(log_index) {
                Some(entry) if entry.entry_type as i32 == NORMAL_ENTRY_TYPE => {}
                Some(_) => change_indexes.push(log_index),
                // A snapshot has replaced the entry, and possibly the membership too.
                None => has_installed_snapshot = true,
            }
        }
        if change_indexes.is_empty() && !has_installed_snapshot {
            return Ok(());
        }

        let has_entered_joint_consensus = self.checker.membership.check(node, &change_indexes)?;
        self.stability.mark_unstable_until(self.run.now_us);
        if has_entered_joint_consensus {
            self.maybe_crash_in_joint_consensus(index);
        }
        Ok(())
    }

    /// Sometimes schedules a crash of a node that has just entered Raft's joint consensus.
    fn maybe_crash_in_joint_consensus(&mut self, index: HostIndex) {
        self.run.coverage.count_situation(Situation::Joint);
        self.joint_configuration_count += 1;
        let configuration_id = Subject::Joint { n: self.joint_configuration_count };
        if let Some(crash) = self.run.draw_fault(configuration_id, draw_joint_configuration_crash) {
            self.schedule_for_process(index, crash.delay_us(), ProcessEvent::Crash(crash));
        }
    }

    /// Returns true if a host's node is a voter in the newest applied configuration.
    pub(super) fn is_voter(&self, index: HostIndex) -> bool {
        self.checker.membership.voters().any(|voter| voter == self.hosts[index].id)
    }

    /// Records that a node has won an election.
    fn handle_new_leader(&mut self, leader: HostIndex) {
        let host = &mut self.hosts[leader];
        host.leader_since_us = self.run.now_us;
        let term = host.last_check.led_term;

        // Reads were allowed to fail until now, because the cluster had no leader.
        self.stability.mark_unstable_until(self.run.now_us);
        self.record_log_time_lag(leader, term);
        self.mark_election_coverage(leader);
        self.run.record_and_hash(Some(leader), EventKind::Lead { term }, term);
    }

    /// Notes for the coverage report whether an election was one of several rare cases.
    fn mark_election_coverage(&mut self, new_leader: HostIndex) {
        let short_term_us = self.run.plan.election_us() / 2;
        let was_replaced_soon = |host: &Host| {
            let is_former_leader = host.index != new_leader && host.last_check.led_term > 0;
            is_former_leader && self.run.now_us - host.leader_since_us < short_term_us
        };
        if self.hosts.iter().any(was_replaced_soon) {
            self.run.coverage.count_situation(Situation::ShortLeader);
        }

        let leaders_so_far = self.checker.raft.leaders_len();
        if leaders_so_far > 1 {
            self.run.coverage.count_situation(Situation::SecondLeader);
        }

        let clock_error_ms = self.hosts[new_leader].clock.error_ms(self.run.now_us);
        if clock_error_ms.unsigned_abs() > self.run.plan.clock_bound_ms {
            self.run.coverage.count_situation(Situation::LeaderClockOff);
        }
    }
}
