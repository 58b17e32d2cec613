//! Checks the invariants that a change in a node can affect, and notes rare cases for the coverage
//! report.

use super::disk::STORAGE_FAILED;
use super::random_faults::draw_joint_configuration_crash;
use super::{Host, HostIndex, NORMAL_ENTRY_TYPE, ProcessEvent, World};
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::invariants::{NO_UNEXPECTED_STOP, SAME_STATE_ON_ALL_NODES, Violation};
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
            return Err(NO_UNEXPECTED_STOP.broken(format!("{} stopped: {reason}", NodeName(index))));
        }

        // A node may start an election only if it has not heard from a leader for long enough.
        host.election_checker.check(node, self.run.plan.election_ticks)?;

        // Compare the node with the other nodes, and with its own state at the last check.
        let applied_before = host.last_check.applied;
        let applied_now = node.applied();
        let comparison = self.checker.check_node(node, &mut host.last_check);
        let has_become_leader =
            comparison.map_err(|violation| self.add_state_details(violation, applied_now))?;

        if applied_now != applied_before {
            self.handle_membership_changes(index, applied_before)?;
        }
        if has_become_leader {
            self.handle_new_leader(index);
        }
        Ok(())
    }

    /// Adds each node's last command and its effect to the report that the nodes' state machines differ.
    ///
    /// Returns any other violation unchanged.
    fn add_state_details(&self, violation: Violation, applied_index: u64) -> Violation {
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
            let revision_and_keys = last_change(node.machine());
            lines.push(format!("{name} has executed \"{command}\" and is at {revision_and_keys}"));
        }
        violation.with_details(&lines.join("\n"))
    }

    /// Checks the membership changes that a node has applied after the log index `applied_before`.
    ///
    /// If the node has entered joint consensus, this may also schedule a crash of the node.
    fn handle_membership_changes(
        &mut self,
        index: HostIndex,
        applied_before: u64,
    ) -> Result<(), Violation> {
        let node = self.hosts[index].node().expect("only a running node applies entries");
        let mut change_indexes = Vec::new();
        let mut has_installed_snapshot = false;
        for log_index in applied_before + 1..=node.applied() {
            match node.log().entry(log_index) {
                Some(entry) => {
                    let is_membership_change = entry.entry_type as i32 != NORMAL_ENTRY_TYPE;
                    if is_membership_change {
                        change_indexes.push(log_index);
                    }
                }
                // A snapshot has replaced the entry, and possibly the membership too.
                None => has_installed_snapshot = true,
            }
        }
        if change_indexes.is_empty() && !has_installed_snapshot {
            return Ok(());
        }

        // The checker compares the voters of all nodes, and detects the start of a joint consensus.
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

    /// Returns true if the node is a voter in the newest Raft configuration that any node has applied.
    pub(super) fn is_voter(&self, index: HostIndex) -> bool {
        self.checker.membership.voters().any(|voter| voter == self.hosts[index].id)
    }

    /// Records that a node has won an election.
    fn handle_new_leader(&mut self, leader: HostIndex) {
        let host = &mut self.hosts[leader];
        host.leader_since_us = self.run.now_us;
        let term = host.last_term_as_leader();

        // Reads must succeed only in a stable cluster, and the election has disturbed it until now.
        self.stability.mark_unstable_until(self.run.now_us);

        // Keys may expire late if the new leader's timestamps lag behind the true time.
        self.record_max_timestamp_lag(leader, term);

        // Add the election to the coverage report and to the trace.
        self.count_election_situations(leader);
        self.run.record_and_hash(Some(leader), EventKind::Lead { term }, term);
    }

    /// Counts rare kinds of elections for the coverage report, such as one that a node with a wrong clock
    /// wins.
    fn count_election_situations(&mut self, new_leader: HostIndex) {
        let short_term_us = self.run.plan.election_us() / 2;
        let was_replaced_soon = |host: &Host| {
            let is_former_leader = host.index != new_leader && host.last_term_as_leader() > 0;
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
