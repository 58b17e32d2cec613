//! Checks the CRDT replicas of all hosts, with the invariants of `cargo sim`.
//!
//! Each host has a volatile and a durable replica. Nodes report each write when they accept it, and
//! the state of their replicas after every step. A [`WriteLog`] for each kind of replica records
//! all writes, and compares the replicas with them.
//!
//! The current members are those of the newest member list that one of its own members uses.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{MemberId, MemberList, Replica, WriteIdSet};
use plimsoll::gossip::ReplicaKind;

use super::confirmations::Confirmations;
use super::event_log::{EventKind, EventLog};
use super::hosts::Host;
use super::removals::Removals;
use crate::names::NodeName;
use crate::promises::{
    MembersAndClocks, NO_INTERNAL_ERRORS, STOP_PASSES_WRITES_ON, Violation, WriteLog,
};
use crate::replica_workload::{REPLICA_KINDS, replica_kind_index};

/// Records all writes to the CRDT replicas, and checks the replicas against that record.
pub(super) struct ReplicaChecker {
    /// Logs of all accepted writes: one log for the in-memory replicas, and one for the on-disk
    /// ones.
    write_logs: [WriteLog; 2],
    /// Index of the simulated machine of each current or former member.
    host_by_member: BTreeMap<MemberId, u8>,
    /// Version of the newest member list. The `crdt` module calls this number the list's epoch.
    member_list_version: u64,
    current_members: BTreeSet<MemberId>,
    /// Hosts of the current cluster members, according to the newest member list.
    current_member_hosts: BTreeSet<u8>,
    /// All writes that the volatile replicas of each host have ever had.
    ever_received: BTreeMap<u8, WriteIdSet>,
    pub confirmations: Confirmations,
    pub removals: Removals,
    pub counts: ReplicaCounts,
}

/// Counts of what happened to the CRDT replicas during a simulation, used to judge test coverage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaCounts {
    /// Number of client calls to the CRDT replicas.
    pub operations: u64,
    /// Number of client calls whose outcome the client knows.
    pub known_outcomes: u64,
    /// Number of client calls to the CRDT replicas that are still in progress.
    pub pending: u64,
    /// Number of writes that a fault destroyed before they had reached a second replica.
    pub lost_writes: u64,
    /// Total number of writes that replicas have merged from their peers.
    pub merged_writes: u64,
    /// Number of times that a replica has garbage-collected tombstones.
    pub tombstone_collections: u64,
}

impl ReplicaCounts {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Self) {
        self.operations += other.operations;
        self.known_outcomes += other.known_outcomes;
        self.pending += other.pending;
        self.lost_writes += other.lost_writes;
        self.merged_writes += other.merged_writes;
        self.tombstone_collections += other.tombstone_collections;
    }

    /// Returns true if the simulation has barely exercised the CRDT replicas: most calls have an
    /// unknown outcome, or no write was merged or lost.
    pub const fn tests_too_little(&self) -> bool {
        let are_most_outcomes_known =
            self.operations > 0 && self.known_outcomes * 2 >= self.operations;
        // A replica without peers cannot merge writes, only lose them.
        let has_merged_or_lost = self.merged_writes + self.lost_writes > 0;
        !are_most_outcomes_known || !has_merged_or_lost
    }

    /// Returns true if the simulations have exercised all important cases of the CRDT replicas.
    ///
    /// Replicas must have merged writes, lost writes in crashes, and garbage-collected tombstones.
    pub const fn has_full_coverage(&self) -> bool {
        !self.tests_too_little()
            && self.merged_writes > 0
            && self.lost_writes > 0
            && self.tombstone_collections > 0
    }
}

impl fmt::Display for ReplicaCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, known_outcomes, lost_writes, merged_writes, .. } = self;
        write!(
            f,
            "calls {operations}, of known outcome {known_outcomes}, writes merged {merged_writes}, \
             lost with their node {lost_writes}, collections {}",
            self.tombstone_collections
        )
    }
}

impl ReplicaChecker {
    /// Creates a checker for the CRDT replicas of `host_count` hosts.
    pub fn new(host_count: usize, max_clock_skew_ms: u64) -> Self {
        Self {
            // Volatile and durable replicas hold different data, so each kind has its own log.
            write_logs: REPLICA_KINDS.map(|_| WriteLog::new(host_count, max_clock_skew_ms)),
            host_by_member: BTreeMap::new(),
            member_list_version: 0,
            current_members: BTreeSet::new(),
            current_member_hosts: BTreeSet::new(),
            ever_received: BTreeMap::new(),
            confirmations: Confirmations::default(),
            removals: Removals::default(),
            counts: ReplicaCounts::default(),
        }
    }

    /// Returns the maximum of the timestamps and expiry times of all recorded writes.
    pub fn latest_time_in_writes(&self) -> UnixMillis {
        self.write_logs.iter().map(WriteLog::latest_instant).max().unwrap_or(UnixMillis(0))
    }

    /// Updates the statistic of how many writes the replicas have merged from their peers.
    pub fn update_merge_statistics(&mut self) {
        let merged: usize = self.write_logs.iter().map(WriteLog::count_merged).sum();
        self.counts.merged_writes = merged as u64;
    }

    /// Allows the next timestamps of a host to be lower than its earlier ones.
    ///
    /// Call this when the host loses its CRDT disk, because the disk stored its latest timestamp.
    pub fn forget_last_timestamps(&mut self, host_index: u8) {
        for (member, host) in &self.host_by_member {
            if *host == host_index {
                for write_log in &mut self.write_logs {
                    write_log.forget_last_stamp(*member);
                }
            }
        }
    }

    pub fn write_log(&self, replica_kind: ReplicaKind) -> &WriteLog {
        &self.write_logs[replica_kind_index(replica_kind)]
    }

    pub fn write_log_mut(&mut self, replica_kind: ReplicaKind) -> &mut WriteLog {
        &mut self.write_logs[replica_kind_index(replica_kind)]
    }

    /// Updates the current members from the member list that a node reports.
    pub fn update_members(
        &mut self,
        host_index: u8,
        reporter: MemberId,
        list: Option<&MemberList>,
    ) -> Result<(), Violation> {
        self.host_by_member.insert(reporter, host_index);
        let Some(list) = list else { return Ok(()) };

        // A newer list (one with a higher epoch) takes effect once one of its members reports it.
        let is_newer = list.epoch > self.member_list_version;
        if !is_newer || !list.members.contains(&reporter) {
            return Ok(());
        }

        self.member_list_version = list.epoch;
        let hosts = list.members.iter().filter_map(|member| self.host_by_member.get(member));
        self.current_member_hosts = hosts.copied().collect();

        // Writes that only a removed member had are now lost, so stop expecting them.
        for write_log in &mut self.write_logs {
            write_log.forget_lost_writes(&self.current_member_hosts);
        }

        let former_members = std::mem::replace(&mut self.current_members, list.members.clone());
        self.removals.check_list(&former_members, &list.members, &self.host_by_member)
    }

    /// Checks one replica of a node, and logs any change of its contents.
    pub fn check_replica(
        &mut self,
        host: &Host,
        replica_kind: ReplicaKind,
        replica: &Replica,
        highest_on_any_node: UnixMillis,
        event_log: &mut EventLog,
    ) -> Result<(), Violation> {
        if replica_kind == ReplicaKind::Durable {
            self.removals.observe(replica);
        }
        let members = &self.current_member_hosts;
        let write_log = &mut self.write_logs[replica_kind_index(replica_kind)];

        // Faults can set a clock back, so its highest reading can be later than its current one.
        let wall = host.wall_time();
        let highest_on_node = host.highest_clock_reading().max(wall);
        let members_and_clocks = MembersAndClocks {
            listed_nodes: members,
            epoch: self.member_list_version,
            wall,
            highest_on_node,
            highest_on_any_node,
            // This simulator does not know when writes arrive, so use the clock's highest reading
            // ever. That makes the check more lenient, but never wrong.
            highest_since_write_arrival: highest_on_node,
        };
        let changes = write_log.check_replica(host.index, replica, &members_and_clocks)?;

        // If the replica assumes that all members have a write, they must really have it.
        write_log.check_assumed_replication(host.index, replica, members)?;
        if !changes.has_changed {
            return Ok(());
        }

        if replica_kind == ReplicaKind::Volatile {
            self.ever_received.entry(host.index).or_default().insert_all(replica.received_writes());
        }
        self.counts.tombstone_collections += u64::from(changes.has_dropped_tombstone);
        let (kind, hash) = (replica_kind.as_str(), replica.map().trie().root());
        let suffix = if replica.status().has_joined { "" } else { ", not joined" };
        let text = format_args!("its {kind} replica has the hash {hash:032x}{suffix}");
        event_log.add(Some(host.index), EventKind::Routine, text);
        if has_inconsistency(replica) {
            let (node, errors) = (NodeName(host.index), describe_inconsistencies(replica));
            let details = format!("the {kind} replica of {node} reports {errors}");
            return Err(NO_INTERNAL_ERRORS.broken(details));
        }
        Ok(())
    }

    /// Checks that a node which stops has counted each volatile write that never reached another.
    pub fn check_stop(&self, host: u8, replica: &Replica, counted: usize) -> Result<(), Violation> {
        let members = &self.current_member_hosts;
        let is_member = replica.epoch() == self.member_list_version && members.contains(&host);
        if !is_member || members.len() == 1 || replica.check_readable().is_err() {
            return Ok(());
        }
        let was_passed_on =
            |id| self.ever_received.iter().any(|(other, ids)| *other != host && ids.contains(id));
        let lost = replica.map().iter().filter(|entry| !was_passed_on(entry.write_id())).count();
        if lost <= counted {
            return Ok(());
        }
        let details = format!(
            "{} stops with {lost} writes that only it has, and reports {counted}",
            NodeName(host)
        );
        Err(STOP_PASSES_WRITES_ON.broken(details))
    }

    /// Records that a host has lost the data of a replica.
    pub fn lose_replica(&mut self, host_index: u8, replica_kind: ReplicaKind) {
        let write_log = &mut self.write_logs[replica_kind_index(replica_kind)];
        self.counts.lost_writes += write_log.count_unreplicated(host_index) as u64;
        write_log.record_lost_state(host_index, &self.current_member_hosts);
    }
}

/// Returns true if a replica has found its data to be inconsistent, which indicates a bug.
pub(super) fn has_inconsistency(replica: &Replica) -> bool {
    // A fault means two values with one timestamp. A divergence means that two replicas differ
    // after the same writes.
    let status = replica.status();
    status.faults > 0 || status.divergences > 0
}

pub(super) fn describe_inconsistencies(replica: &Replica) -> String {
    let status = replica.status();
    format!("{} faults and {} divergences", status.faults, status.divergences)
}
