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
use plimsoll::crdt::{MemberId, MemberList, Replica, VisibleValue, WriteResult};
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use super::event_log::EventKind;
use super::hosts::Host;
use super::state::RunState;
use crate::clients::replicas::ReadSource;
use crate::clients::replicas::requests::Operation;
use crate::names::NodeName;
use crate::promises::{MembersAndClocks, NO_INTERNAL_ERRORS, Violation, WriteLog};
use crate::world::replicas::{REPLICA_KINDS, replica_kind_index};

/// Records all writes to the CRDT replicas, and checks the replicas against that record.
pub(super) struct ReplicaChecker {
    /// Logs of all accepted writes: one log for the in-memory replicas, and one for the on-disk
    /// ones.
    write_logs: [WriteLog; 2],
    /// Index of the simulated machine of each current or former member.
    host_by_member: BTreeMap<MemberId, u8>,
    /// Version of the newest member list. The `crdt` module calls this number the list's epoch.
    member_list_version: u64,
    /// Hosts of the current cluster members, according to the newest member list.
    current_member_hosts: BTreeSet<u8>,
    pub counts: ReplicaCounts,
}

/// Counts of what happened to the CRDT replicas during a simulation, used to judge test coverage.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplicaCounts {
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
            current_member_hosts: BTreeSet::new(),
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
    fn update_current_members(&mut self, reporter: MemberId, list: &MemberList) {
        // A newer list (one with a higher epoch) takes effect once one of its members reports it.
        let is_newer = list.epoch > self.member_list_version;
        if !is_newer || !list.members.contains(&reporter) {
            return;
        }

        self.member_list_version = list.epoch;
        let hosts = list.members.iter().filter_map(|member| self.host_by_member.get(member));
        self.current_member_hosts = hosts.copied().collect();

        // Writes that only a removed member had are now lost, so stop expecting them.
        for write_log in &mut self.write_logs {
            write_log.forget_lost_writes(&self.current_member_hosts);
        }
    }
}

impl RunState {
    /// Records a write that a CRDT replica has accepted, and checks its timestamp and expiry time.
    ///
    /// A delete has no `value`.
    pub fn record_replica_write(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        write: &WriteResult,
    ) {
        let operation = if value.is_some() { "put" } else { "delete" };
        let text = format_args!("accepts the {operation} of {key:?}");
        self.event_log.add(Some(host_index), EventKind::Normal, text);

        // Recording the write also checks its timestamp and id.
        let now = self.event_log.step_and_time();
        let write_log = self.replica_checker.write_log_mut(replica_kind);
        let result = write_log.record_write(host_index, key, value.cloned(), write, now);
        self.record_any_violation(result);

        if let Some(value) = value {
            self.check_put_was_not_rejected(replica_kind, key, value);
            self.check_expiry_time(host_index, key, value, write.deadline);
        }
    }

    /// Checks that no client has received a rejection for a put that a replica has accepted.
    fn check_put_was_not_rejected(
        &mut self,
        kind: ReplicaKind,
        key: &QualifiedKey,
        value: &Encoded,
    ) {
        let write_log = self.replica_checker.write_log(kind);
        let result = self.replica_workload.put_results.check_accepted(write_log, key, value);
        self.record_any_violation(result);
    }

    /// Checks that a value that was just put expires after the time to live that its client chose.
    fn check_expiry_time(
        &mut self,
        host_index: u8,
        key: &QualifiedKey,
        value: &Encoded,
        deadline: Option<UnixMillis>,
    ) {
        // If a fault has changed the host's clock, the time of the write is unknown.
        let host = self.host(host_index);
        if host.has_changed_clock {
            return;
        }

        // The deadline must be the time of the write plus the time to live. The node read its
        // clock an instant ago, so the time of the write is this millisecond or the previous one.
        let now = host.wall_time();
        let workload = &self.replica_workload;
        let mut result = workload.check_put_deadline(key, value, deadline, now);
        if result.is_err() {
            result = workload.check_put_deadline(key, value, deadline, UnixMillis(now.0 - 1));
        }
        self.record_any_violation(result);
    }

    /// Checks that a node's CRDT replicas are consistent with the recorded writes. The node calls
    /// this after each message, request or timer.
    ///
    /// `member_list` is absent until the node knows the members of the cluster.
    pub fn check_replicas(
        &mut self,
        host_index: u8,
        member: MemberId,
        member_list: Option<&MemberList>,
        replicas: &BTreeMap<ReplicaKind, Replica>,
    ) {
        // The checks depend on who the members are, so update the members first.
        self.replica_checker.host_by_member.insert(member, host_index);
        if let Some(member_list) = member_list {
            self.replica_checker.update_current_members(member, member_list);
        }

        // One fast clock can expire a value on all nodes, so judge expiry by the highest time.
        let highest_clock_reading = self.highest_clock_reading();
        for (replica_kind, replica) in replicas {
            let result =
                self.check_replica(host_index, *replica_kind, replica, highest_clock_reading);
            self.record_any_violation(result);
        }
    }

    /// Checks one replica of a node, and logs any change of its contents.
    fn check_replica(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        replica: &Replica,
        highest_clock_reading: UnixMillis,
    ) -> Result<(), Violation> {
        let host = &self.hosts[usize::from(host_index)];
        let checker = &mut self.replica_checker;
        let members = &checker.current_member_hosts;
        let write_log = &mut checker.write_logs[replica_kind_index(replica_kind)];

        // Compare the replica with the log of all writes. Which writes it may contain depends on
        // the members and the clocks. We also learn what has changed since the previous check.
        let members_and_clocks =
            members_and_clocks(members, checker.member_list_version, host, highest_clock_reading);
        let changes = write_log.check_replica(host_index, replica, &members_and_clocks)?;

        // If the replica assumes that all members have a write, they must really have it.
        write_log.check_assumed_replication(host_index, replica, members)?;

        if changes.has_changed {
            checker.counts.tombstone_collections += u64::from(changes.has_dropped_tombstone);
            self.log_replica_hash(host_index, replica_kind, replica);
            check_self_reported_errors(host_index, replica_kind, replica)?;
        }
        Ok(())
    }

    /// Adds the hash of a replica's contents to the trace.
    fn log_replica_hash(&mut self, host_index: u8, replica_kind: ReplicaKind, replica: &Replica) {
        let hash = replica.map().trie().root();
        let suffix = if replica.status().has_joined { "" } else { ", not joined" };
        let text =
            format_args!("its {} replica has the hash {hash:032x}{suffix}", replica_kind.as_str());
        self.event_log.add(Some(host_index), EventKind::Routine, text);
    }

    /// Records that a host has lost the data of a replica.
    pub fn lose_replica(&mut self, host_index: u8, replica_kind: ReplicaKind) {
        let ReplicaChecker { write_logs, current_member_hosts, counts, .. } =
            &mut self.replica_checker;
        let write_log = &mut write_logs[replica_kind_index(replica_kind)];
        counts.lost_writes += write_log.count_unreplicated(host_index) as u64;
        write_log.record_lost_state(host_index, current_member_hosts);
    }

    /// Counts the start of a client's call to a CRDT replica. Returns a unique number for the call.
    pub fn begin_replica_call(&mut self) -> u64 {
        let counts = &mut self.replica_checker.counts;
        counts.operations += 1;
        counts.pending += 1;
        counts.operations
    }

    /// Updates the statistics after a client's call to a CRDT replica has ended.
    pub fn end_replica_call(&mut self, is_outcome_known: bool) {
        let counts = &mut self.replica_checker.counts;
        counts.pending -= 1;
        counts.known_outcomes += u64::from(is_outcome_known);
    }

    /// Checks the result of a client's read from a CRDT replica. `value` is None for an absent key.
    pub fn check_replica_read(
        &mut self,
        operation: Operation,
        source: ReadSource,
        key: &QualifiedKey,
        value: Option<&VisibleValue>,
    ) {
        // One fast clock can expire a value on all nodes, so judge expiry by the highest time.
        let highest_time = self.highest_clock_reading();
        let write_log = self.replica_checker.write_log(operation.replica_kind);
        let workload = &mut self.replica_workload;
        let result = workload.check_read(write_log, operation, source, key, value, highest_time);
        self.record_any_violation(result);
    }

    /// Returns the highest time that the clock of any host has ever shown.
    pub fn highest_clock_reading(&self) -> UnixMillis {
        self.hosts.iter().map(Host::highest_clock_reading).max().unwrap_or(UnixMillis(0))
    }
}

/// Collects the current cluster members and clock readings. They determine which writes the CRDT
/// replica on `host` may contain.
fn members_and_clocks<'a>(
    member_hosts: &'a BTreeSet<u8>,
    member_list_version: u64,
    host: &Host,
    highest_on_any_node: UnixMillis,
) -> MembersAndClocks<'a> {
    // Faults can set a clock back, so its highest reading can be later than its current one.
    let wall_time = host.wall_time();
    let highest_on_node = host.highest_clock_reading().max(wall_time);
    MembersAndClocks {
        listed_nodes: member_hosts,
        epoch: member_list_version,
        wall: wall_time,
        highest_on_node,
        highest_on_any_node,
        // This simulator does not know when writes arrive, so use the clock's highest reading ever.
        // That makes the check more lenient, but never wrong.
        highest_since_write_arrival: highest_on_node,
    }
}

/// Checks that a CRDT replica has not detected an inconsistency in its own data.
fn check_self_reported_errors(
    host_index: u8,
    replica_kind: ReplicaKind,
    replica: &Replica,
) -> Result<(), Violation> {
    if has_inconsistency(replica) {
        let (kind, node) = (replica_kind.as_str(), NodeName(host_index));
        let errors = describe_inconsistencies(replica);
        let details = format!("the {kind} replica of {node} reports {errors}");
        return Err(NO_INTERNAL_ERRORS.broken(details));
    }
    Ok(())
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
