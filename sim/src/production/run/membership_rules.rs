//! Runs in which the leader changes the membership automatically, after a short timeout.
//!
//! The leader demotes a voter that is unreachable for too long, promotes a standby instead, and
//! spreads the voters over failure domains. A *standby* is a learner that may become a voter. This
//! module checks each membership change that a leader reports.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::protocol::MemberStatus;
use plimsoll::raft::{RaftId, Status};

use super::{FaultKind, Run};
use crate::names::member_names;
use crate::production::event_log::EventKind;
use crate::production::hosts::HostAndDisks;
use crate::production::membership::MembershipRules;
use crate::production::runtime::now_us;
use crate::promises::{MEMBERSHIP_RULES, Violation};

/// Shortest and longest time for which a node stays down beyond the leader's failure timeout, in
/// milliseconds. The leader uses this time to demote the node.
const EXTRA_OUTAGE_MS: (u64, u64) = (6_000, 14_000);
/// Probability, per million, that the simulator still injects a fault while it keeps a node down
/// for the leader to demote. It skips most faults then, because they could depose the leader.
const FAULT_DURING_OUTAGE_CHANCE: u32 = 150_000;
/// Longest time that the leader may need to notice that a voter has stopped, in microseconds.
const FAILURE_DETECTION_MAX_US: u64 = 10_000_000;
/// Longest time that the leader needs to reach a host after a restart or a network fault, in
/// microseconds.
const TIME_TO_REACH_HOST_US: u64 = 7_000_000;

/// Tracks the cluster's members and their outages, to check the leader's membership changes.
#[derive(Debug, Default)]
pub(super) struct MembershipMonitor {
    /// Log index that the leader had applied at the time of the previous membership check.
    last_checked_log_index: u64,
    voters: BTreeSet<RaftId>,
    learners: BTreeSet<RaftId>,
    /// Members that were removed from the cluster.
    removed: BTreeSet<RaftId>,
    /// Index of the simulated host on which each current or former member runs or ran.
    host_by_member: BTreeMap<RaftId, u8>,
    /// Raft id of every node seen so far. The key includes the host's disks, because a host with
    /// new disks runs a new node with a new id.
    raft_ids: BTreeMap<HostAndDisks, RaftId>,
    /// Simulated time until which a node is kept down so that the leader demotes it, in
    /// microseconds.
    long_outage_until_us: u64,
    /// Last time at which the network had a fault, in microseconds.
    last_network_fault_us: u64,
    /// Time at which each running host last started or resumed, in microseconds, by host index.
    running_since_us: BTreeMap<u8, u64>,
    /// Last time at which each host was running, in microseconds.
    last_running_us: BTreeMap<u8, u64>,
    /// Time until which a write may hang on each host, in microseconds.
    disk_hangs_until_us: BTreeMap<u8, u64>,
}

impl MembershipMonitor {
    /// Returns true if no outage or network fault has kept a running host from reaching `other`.
    pub fn was_reachable_since_start_of(&self, other: u8, host: u8) -> bool {
        let since_us = |host| self.running_since_us.get(&host).copied();
        since_us(other).zip(since_us(host)).is_some_and(|(other_us, host_us)| {
            other_us.max(self.last_network_fault_us) + TIME_TO_REACH_HOST_US < host_us
        })
    }

    pub fn record_hanging_disk(&mut self, host: u8, duration_us: u64) {
        let until_us = self.disk_hangs_until_us.entry(host).or_default();
        *until_us = (now_us() + duration_us).max(*until_us);
    }

    /// Records the host on which each member runs. A member named `n1` runs on host 1.
    fn record_member_hosts(&mut self, status: &MemberStatus) {
        for (id, member) in &status.members {
            let digits = member.name.trim_start_matches('n');
            let host = digits.parse().expect("a member's name contains the index of its host");
            self.host_by_member.insert(*id, host);
        }
    }

    /// Returns the time since a member's host was last seen running, in microseconds.
    ///
    /// The result is close to 0 if the host still runs, and None if it has never run.
    fn downtime_us(&self, id: RaftId) -> Option<u64> {
        let last_running_us = self.last_running_us.get(&self.host_by_member[&id])?;
        Some(now_us() - last_running_us)
    }

    /// Returns the number of racks (failure domains) that the given members are in.
    fn count_domains(&self, rules: &MembershipRules, members: &BTreeSet<RaftId>) -> usize {
        let hosts: Vec<u8> = members.iter().map(|id| self.host_by_member[id]).collect();
        rules.count_domains(&hosts)
    }
}

impl Run {
    /// Returns true if the cluster's voters match its configuration, and no change of voters is in
    /// progress.
    pub(super) fn has_expected_voters(
        &self,
        status: &Status,
        host_by_member: &BTreeMap<RaftId, u8>,
    ) -> bool {
        if is_changing_voters(status) {
            return false;
        }

        // With automatic membership, the leader picks as many voters as permitted, and spreads them
        // over as many racks as possible.
        if let Some(rules) = self.automatic_membership_rules() {
            return rules.has_optimal_voters(status, host_by_member);
        }

        // In all other simulations, every member must be a voter.
        let members: BTreeSet<RaftId> = host_by_member.keys().copied().collect();
        status.voters == members && status.learners.is_empty()
    }

    /// Returns the rules by which the leader replaces failed voters. Returns None if automatic
    /// replacement is disabled in this simulation.
    pub(super) fn automatic_membership_rules(&self) -> Option<MembershipRules> {
        self.shared.lock().membership_rules
    }

    /// Crashes a host, and keeps it down long enough for the leader to demote it to a non-voter.
    pub(super) fn begin_long_outage(&mut self, host_index: u8) {
        let Some(rules) = self.automatic_membership_rules() else { return };

        // With a second host down, the leader might lack the majority to commit the demotion.
        let are_all_up = self.expected_member_hosts().iter().all(|member| self.is_up(*member));
        if !are_all_up {
            return;
        }

        let data_loss = self.random_loss_of_unsynced_data();
        let extra_ms = self.random_duration_ms(EXTRA_OUTAGE_MS);
        let downtime_ms = rules.failure_timeout_ms + extra_ms;
        self.record_fault(FaultKind::LongOutage, host_index, &format!("for {downtime_ms} ms"));
        self.crash_and_schedule_restart(host_index, data_loss, downtime_ms);

        // Remember when the outage ends. Until then we skip most other faults, which could depose
        // the leader before it demotes the host.
        self.monitor.long_outage_until_us = now_us() + downtime_ms * 1_000;
    }

    /// Decides at random whether to skip a new fault.
    ///
    /// Most faults are skipped while a node is kept down for the leader to demote, because they
    /// would often depose the leader first.
    pub(super) fn should_skip_fault(&mut self) -> bool {
        let has_long_outage = now_us() < self.monitor.long_outage_until_us;
        has_long_outage && !self.rng.chance(FAULT_DURING_OUTAGE_CHANCE)
    }

    /// Checks that the leader leaves the voters unchanged while the cluster is healthy.
    pub(super) async fn expect_stable_voters(&mut self) -> Result<(), Violation> {
        let Some(rules) = self.automatic_membership_rules() else { return Ok(()) };

        // All faults are repaired and the voters are optimal, so the leader must not change them.
        let voters_before = self.monitor.voters.clone();

        // Wait long enough for the leader to contact every host, and for a failure timeout to pass.
        let end_us = now_us() + rules.failure_timeout_ms * 1_000 + TIME_TO_REACH_HOST_US;
        while now_us() < end_us {
            self.run_cluster_briefly().await?;
        }
        if self.monitor.voters == voters_before {
            return Ok(());
        }
        Err(MEMBERSHIP_RULES.broken(format!(
            "the voters were as configured and reachable, but the leader changed them from {} to {}",
            member_list_text(&voters_before),
            member_list_text(&self.monitor.voters)
        )))
    }

    /// Records which hosts are running, and whether the network has a fault.
    pub(super) fn record_host_and_network_health(&mut self) {
        // The membership checks use these times to tell which voters the leader could reach.
        if self.has_network_fault() {
            self.monitor.last_network_fault_us = now_us();
        }
        for host in &self.shared.lock().hosts {
            if host.is_running() {
                self.monitor.running_since_us.entry(host.index).or_insert_with(now_us);
                self.monitor.last_running_us.insert(host.index, now_us());
            } else {
                self.monitor.running_since_us.remove(&host.index);
            }
        }
    }

    /// Records the Raft id of the node that runs on a simulated machine.
    pub(super) fn record_raft_id(&mut self, host_index: u8, id: RaftId) {
        let host_and_disks = self.shared.lock().host(host_index).host_and_disks();
        self.monitor.raft_ids.insert(host_and_disks, id);
    }

    /// Checks that the leader has followed the membership rules since the previous check.
    pub(super) fn check_membership(&mut self, leader: &MemberStatus) -> Result<(), Violation> {
        // Members can be ready only while they have a leader.
        self.check_readiness()?;
        let Some(rules) = self.automatic_membership_rules() else { return Ok(()) };

        // Skip a status that is older than the last checked one, or taken during a voter change.
        let applied_index = leader.raft.applied;
        let is_outdated = applied_index < self.monitor.last_checked_log_index;
        if is_outdated || is_changing_voters(&leader.raft) {
            return Ok(());
        }

        self.monitor.record_member_hosts(leader);
        self.check_members(&rules, leader)?;
        let previous_members = self.monitor.voters.union(&self.monitor.learners).copied();
        let removed: Vec<_> =
            previous_members.filter(|id| !leader.members.contains_key(id)).collect();
        self.check_removals(&removed, leader)?;
        if leader.raft.voters != self.monitor.voters {
            let before = member_list_text(&self.monitor.voters);
            let after = member_list_text(&leader.raft.voters);
            let text = format_args!("the voters change from {before} to {after}");
            self.shared.lock().event_log.add(None, EventKind::Major, text);
            self.check_voter_change(&rules, &leader.raft)?;
        }

        self.monitor.last_checked_log_index = applied_index;
        self.monitor.voters = leader.raft.voters.clone();
        self.monitor.learners = leader.raft.learners.clone();
        self.monitor.removed.extend(removed);
        Ok(())
    }

    /// Checks that no removed member has returned, that all voters are eligible, and that there are
    /// not too many voters.
    fn check_members(
        &self,
        rules: &MembershipRules,
        status: &MemberStatus,
    ) -> Result<(), Violation> {
        let MembershipMonitor { removed, host_by_member, .. } = &self.monitor;
        if let Some(id) = status.members.keys().find(|id| removed.contains(id)) {
            let details = format!("{id} was removed, but is a member again");
            return Err(MEMBERSHIP_RULES.broken(details));
        }
        let voters = &status.raft.voters;
        if voters.len() > rules.voters_max {
            let names = member_list_text(voters);
            let details = format!("the cluster has more than {} voters: {names}", rules.voters_max);
            return Err(MEMBERSHIP_RULES.broken(details));
        }
        if let Some(id) = voters.iter().find(|id| !rules.is_eligible(host_by_member[*id])) {
            let details = format!("{id} is a voter, but is not eligible");
            return Err(MEMBERSHIP_RULES.broken(details));
        }
        Ok(())
    }

    /// Checks that each removed member was either removed by the operator, or replaced after losing
    /// its disks.
    fn check_removals(&self, removed: &[RaftId], leader: &MemberStatus) -> Result<(), Violation> {
        let host_by_member = &self.monitor.host_by_member;
        for member in removed {
            let host = host_by_member[member];

            // The operator may remove a member. Its host is then no longer an expected member.
            let was_removed_by_operator = !self.expected_member_hosts().contains(&host);

            // A host that has lost its disks rejoins as a new member, which replaces the old one.
            let was_replaced = leader.members.keys().any(|other| host_by_member[other] == host);

            if !was_removed_by_operator && !was_replaced {
                let details = format!("the leader removed the member {member} by itself");
                return Err(MEMBERSHIP_RULES.broken(details));
            }
        }
        Ok(())
    }

    /// Checks that the leader's latest change of the voters follows the membership rules.
    fn check_voter_change(&self, rules: &MembershipRules, new: &Status) -> Result<(), Violation> {
        self.check_majority_was_reachable(&new.voters)?;

        let old_voters = &self.monitor.voters;
        let demoted: Vec<RaftId> = old_voters.intersection(&new.learners).copied().collect();
        let lacks_replacement = !demoted.is_empty() && new.voters.len() < old_voters.len();

        // The leader may demote a reachable voter only to swap in a voter from another rack, so
        // that the voters cover more racks (failure domains).
        let old_domain_count = self.monitor.count_domains(rules, old_voters);
        let new_domain_count = self.monitor.count_domains(rules, &new.voters);
        if lacks_replacement || new_domain_count <= old_domain_count {
            self.check_demoted_were_unreachable(&demoted)?;
        }
        self.count_demotions_after_failure(rules, &demoted);

        // The leader may leave a vacancy only if it has no learner to promote.
        if lacks_replacement {
            self.check_no_learner_was_promotable(rules, &new.voters)?;
        }
        Ok(())
    }

    fn check_majority_was_reachable(&self, voters: &BTreeSet<RaftId>) -> Result<(), Violation> {
        // The leader needs time to notice a failure, so a short downtime still counts as reachable.
        let downtimes_us = voters.iter().filter_map(|id| self.monitor.downtime_us(*id));
        let reachable_count = downtimes_us.filter(|us| *us <= FAILURE_DETECTION_MAX_US).count();
        if reachable_count > voters.len() / 2 {
            return Ok(());
        }
        let names = member_list_text(voters);
        let details = format!("no majority of the new voters was reachable: {names}");
        Err(MEMBERSHIP_RULES.broken(details))
    }

    fn check_demoted_were_unreachable(&self, demoted: &[RaftId]) -> Result<(), Violation> {
        let Some(id) = demoted.iter().find(|id| self.is_reachable(**id)) else { return Ok(()) };
        let details = format!("the leader took the vote of {id}, which was reachable");
        Err(MEMBERSHIP_RULES.broken(details))
    }

    /// Counts the demoted voters that were down for the failure timeout, for the run's statistics.
    fn count_demotions_after_failure(&self, rules: &MembershipRules, demoted: &[RaftId]) {
        let downtimes_us = demoted.iter().filter_map(|id| self.monitor.downtime_us(*id));
        let count = downtimes_us.filter(|us| *us >= rules.failure_timeout_ms * 1_000).count();
        self.shared.lock().demoted_voters += count as u64;
    }

    fn check_no_learner_was_promotable(
        &self,
        rules: &MembershipRules,
        new_voters: &BTreeSet<RaftId>,
    ) -> Result<(), Violation> {
        for learner in &self.monitor.learners {
            let is_standby = rules.is_eligible(self.monitor.host_by_member[learner]);
            if is_standby && self.is_reachable(*learner) {
                return Err(MEMBERSHIP_RULES.broken(format!(
                    "the voters changed from {} to {}, although the standby {learner} was \
                     reachable",
                    member_list_text(&self.monitor.voters),
                    member_list_text(new_voters)
                )));
            }
        }
        Ok(())
    }

    /// Returns true if the leader must be able to reach a member, because both the member and the
    /// network have been healthy for long enough.
    fn is_reachable(&self, member: RaftId) -> bool {
        // A member is gone for good if its host has lost its disks and now runs a new member.
        let host = self.monitor.host_by_member[&member];
        let host_and_disks = self.shared.lock().host(host).host_and_disks();
        if self.monitor.raft_ids.get(&host_and_disks) != Some(&member) {
            return false;
        }

        // A host that is down or paused has no entry in this map.
        let Some(&running_since_us) = self.monitor.running_since_us.get(&host) else {
            return false;
        };

        // After a restart or a network fault, the leader needs some time to reach the host again.
        // So both the host and the network must have been healthy for longer than that.
        let healthy_since_us = running_since_us.max(self.monitor.last_network_fault_us);
        // A follower answers its leader only after its earlier writes are on the disk.
        let silent_until_us = self.monitor.disk_hangs_until_us.get(&host).copied().unwrap_or(0);
        now_us() > healthy_since_us.max(silent_until_us) + TIME_TO_REACH_HOST_US
    }
}

/// Returns true during Raft's joint consensus, in which the outgoing voters still vote too.
fn is_changing_voters(status: &Status) -> bool {
    !status.outgoing.is_empty()
}

/// Returns the names of the given members as one comma-separated string.
fn member_list_text(members: &BTreeSet<RaftId>) -> String {
    member_names(members.iter().map(|id| id.0))
}
