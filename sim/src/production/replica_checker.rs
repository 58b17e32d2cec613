//! Checks the CRDT replicas of all hosts, with the invariants of `cargo sim`.
//!
//! Each host has a volatile and a durable replica. Nodes report each write when they accept it, and
//! the state of their replicas after every step. Clients report the responses that they receive. A
//! [`WriteLog`] for each kind of replica records all writes, and compares the replicas with them.
//!
//! A *stamp* is the timestamp of a write; the write with the greater stamp wins. An [`Author`]
//! identifies a replica until the replica loses its data. Each value is written only once in a run,
//! so a value identifies its write.
//!
//! The current members are those of the newest member list that one of its own members uses.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::names::NodeName;
use crate::trace::SimTime;
use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Author, MemberId, MemberList, Replica, Stamp, VisibleValue, WriteResult};
use plimsoll::entry::Ttl;
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;
use plimsoll::protocol::ReplicaWriteResult;
use plimsoll::value::Encoded;
use xxhash_rust::xxh3::xxh3_64;

use super::event_log::EventKind;
use super::hosts::Host;
use super::state::RunState;
use crate::crdt::requests::{SeenStamps, record_seen_stamp};
use crate::crdt::{REPLICA_KINDS, replica_kind_index};
use crate::invariants::{
    MembersAndClocks, NO_INTERNAL_ERRORS, Promise, Violation, WriteLog, check_deadline,
};

const REJECTED_HAS_NO_EFFECT: Promise = Promise {
    name: "rejected write has no effect",
    sentence: "a write that did not happen, according to its response, has no effect later",
};

/// Records all writes to the CRDT replicas, and checks replica contents and client responses
/// against that record.
pub(super) struct ReplicaChecker {
    /// Recorded writes to the volatile and to the durable replicas.
    write_logs: [WriteLog; 2],
    /// Index of the simulated machine of each current or former member.
    member_hosts: BTreeMap<MemberId, u8>,
    /// Version number (epoch) of the newest member list.
    list_epoch: u64,
    /// Hosts of the current cluster members, according to the newest member list.
    current_hosts: BTreeSet<u8>,
    /// Newest write timestamps that each client has seen, by client and kind of replica. A later
    /// read in the same session must not return an older write.
    seen_stamps: BTreeMap<(u8, ReplicaKind), SeenStamps<ReadSource>>,
    /// Time to live of each value that a client writes, by the hash of the value.
    requested_ttls: BTreeMap<u64, Option<Ttl>>,
    /// Writes that a node has reported as not executed. Their values must never appear.
    rejected_writes: Vec<RejectedWrite>,
    pub counts: ReplicaCounts,
}

/// Session of a client with one CRDT replica.
///
/// Within a session, the client must see its own writes, and its reads must never go back in time.
#[derive(Clone, Copy)]
pub(super) struct ReplicaSession {
    pub client: u8,
    pub replica_kind: ReplicaKind,
    /// Replica from which the client reads. When the client changes to another replica, a new
    /// session begins.
    pub source: ReadSource,
}

/// Identifies the replica from which a client reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadSource {
    /// The client reads from the local replica with this id. A replica that loses its data gets a
    /// new id.
    Replica(Author),
    /// The client reads over the network connection with this id. One connection always leads to
    /// the same replica.
    Connection(u64),
}

/// Write that a node has reported to its client as not executed.
struct RejectedWrite {
    client: u8,
    /// Time of the response.
    time: SimTime,
    replica_kind: ReplicaKind,
    key: QualifiedKey,
    value: Encoded,
}

/// Statistics of the CRDT replicas in a simulation. They show whether it has tested enough.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplicaCounts {
    /// Number of client calls.
    pub operations: u64,
    /// Number of client calls whose outcome the client knows.
    pub known_outcomes: u64,
    /// Number of calls that have not ended.
    pub pending: u64,
    /// Number of writes that were lost because only one replica had them.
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

    /// Returns true if the simulation has tested too little.
    ///
    /// That is the case if most calls have an unknown outcome, or if no write was merged or lost.
    pub const fn is_weak(&self) -> bool {
        let are_most_outcomes_known =
            self.operations > 0 && self.known_outcomes * 2 >= self.operations;
        // A replica without peers cannot merge writes, only lose them.
        let has_merged_or_lost = self.merged_writes + self.lost_writes > 0;
        !are_most_outcomes_known || !has_merged_or_lost
    }

    /// Returns true if the simulations have tested enough: merged writes, lost writes and tombstone
    /// collection.
    pub const fn has_full_coverage(&self) -> bool {
        !self.is_weak()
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
    /// Creates a checker for the replicas on a number of hosts. `clock_bound_ms` is the largest
    /// clock difference that the replicas accept, in milliseconds.
    pub fn new(host_count: usize, clock_bound_ms: u64) -> Self {
        Self {
            // Volatile and durable replicas hold different data, so each kind has its own log.
            write_logs: REPLICA_KINDS.map(|_| WriteLog::new(host_count, clock_bound_ms)),
            member_hosts: BTreeMap::new(),
            list_epoch: 0,
            current_hosts: BTreeSet::new(),
            seen_stamps: BTreeMap::new(),
            requested_ttls: BTreeMap::new(),
            rejected_writes: Vec::new(),
            counts: ReplicaCounts::default(),
        }
    }

    /// Returns the latest time that occurs as the timestamp or expiry time of any recorded write.
    pub fn latest_time_in_writes(&self) -> UnixMillis {
        self.write_logs.iter().map(WriteLog::latest_instant).max().unwrap_or(UnixMillis(0))
    }

    /// Checks at the end of a simulation that all CRDT replicas of one kind have the expected contents.
    pub fn check_end(
        &self,
        replica_kind: ReplicaKind,
        replicas: &[(u8, &Replica)],
    ) -> Result<(), Violation> {
        self.write_logs[replica_kind_index(replica_kind)].check_end(replicas)
    }

    /// Checks at the end of a run that no rejected write has taken effect.
    pub fn check_rejected_writes(&self) -> Result<(), Violation> {
        for RejectedWrite { client, time, replica_kind, key, value } in &self.rejected_writes {
            // Search the accepted writes. Values are unique, so a match is the rejected write.
            let write_log = &self.write_logs[replica_kind_index(*replica_kind)];
            let accepted_write = write_log.describe_write(key, value);
            if let Some(write) = accepted_write {
                return Err(REJECTED_HAS_NO_EFFECT.broken(format!(
                    "replica client {client} learned at {time} that this write had failed, but it happened: \
                     {write}"
                )));
            }
        }
        Ok(())
    }

    /// Counts, at the end of a run, the writes that replicas have received from each other.
    pub fn update_merge_statistics(&mut self) {
        let merged: usize = self.write_logs.iter().map(WriteLog::count_merged).sum();
        self.counts.merged_writes = merged as u64;
    }

    /// Allows the next write timestamps of a node to be smaller than its earlier ones.
    ///
    /// The host has lost the disk on which its replicas saved their clock.
    pub fn forget_last_stamps(&mut self, host_index: u8) {
        for (member, host) in &self.member_hosts {
            if *host == host_index {
                for write_log in &mut self.write_logs {
                    write_log.forget_last_stamp(*member);
                }
            }
        }
    }

    fn write_log(&mut self, replica_kind: ReplicaKind) -> &mut WriteLog {
        &mut self.write_logs[replica_kind_index(replica_kind)]
    }

    /// Updates the set of current members from a member list that a node reports, if that list is newer.
    fn update_current_members(&mut self, reporter: MemberId, list: &MemberList) {
        // Ignore outdated lists, and lists from a node that is no longer a member.
        let is_newer = list.epoch > self.list_epoch;
        if !is_newer || !list.members.contains(&reporter) {
            return;
        }
        self.list_epoch = list.epoch;
        let hosts = list.members.iter().filter_map(|member| self.member_hosts.get(member));
        self.current_hosts = hosts.copied().collect();

        // Stop expecting the writes that existed only on removed members.
        for write_log in &mut self.write_logs {
            write_log.forget_lost_writes(&self.current_hosts);
        }
    }
}

impl RunState {
    /// Records and checks a write that a CRDT replica has accepted. `value` is None for a delete.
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

        let now = self.event_log.step_and_time();
        let write_log = self.replica_checker.write_log(replica_kind);
        let result = write_log.record_write(host_index, key, value.cloned(), write, now);
        self.record_any_violation(result);

        if let Some(value) = value {
            self.check_expiry_time(host_index, key, value, write);
        }
    }

    /// Checks that the expiry time of an accepted put matches the TTL that the client has set.
    fn check_expiry_time(
        &mut self,
        host_index: u8,
        key: &QualifiedKey,
        value: &Encoded,
        write: &WriteResult,
    ) {
        let Some(&ttl) = self.replica_checker.requested_ttls.get(&value_hash(value)) else {
            return;
        };

        // After a clock jump, it is unknown from which time the node has calculated the expiry.
        let host = self.host(host_index);
        if host.has_changed_clock {
            return;
        }

        // The node may have read its clock one millisecond earlier.
        let now = host.wall_time();
        let check_at = |time| check_deadline(key, write.deadline, ttl, time);
        let result = check_at(now).or_else(|_| check_at(UnixMillis(now.0 - 1)));
        self.record_any_violation(result);
    }

    /// Records the time to live of a value before a client writes it.
    pub fn record_requested_ttl(&mut self, value: &Encoded, ttl: Option<Ttl>) {
        self.replica_checker.requested_ttls.insert(value_hash(value), ttl);
    }

    /// Checks the replicas of a node after it has handled a message, a request or a timer.
    ///
    /// `member_list` is absent until the node knows the members of the cluster.
    pub fn check_replicas(
        &mut self,
        host_index: u8,
        member: MemberId,
        member_list: Option<&MemberList>,
        replicas: &BTreeMap<ReplicaKind, Replica>,
    ) {
        // Update the member list first. Otherwise the checks would still expect writes that have
        // left the cluster together with a former member.
        self.replica_checker.member_hosts.insert(member, host_index);
        if let Some(member_list) = member_list {
            self.replica_checker.update_current_members(member, member_list);
        }

        let highest_on_any_node = self.highest_clock_reading();
        for (replica_kind, replica) in replicas {
            self.check_replica(host_index, *replica_kind, replica, highest_on_any_node);
        }
    }

    /// Checks one replica of a node against all recorded writes.
    ///
    /// `highest_on_any_node` is the highest time that any wall clock has shown.
    fn check_replica(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        replica: &Replica,
        highest_on_any_node: UnixMillis,
    ) {
        // Faults can set clocks back, so the checks also need the highest clock readings so far.
        let wall_time = self.host(host_index).wall_time();
        let highest_on_node = self.host(host_index).highest_clock_reading();
        let ReplicaChecker { write_logs, current_hosts, list_epoch, counts, .. } =
            &mut self.replica_checker;
        let conditions = MembersAndClocks {
            listed_nodes: current_hosts,
            epoch: *list_epoch,
            wall: wall_time,
            highest_on_node,
            highest_on_any_node,
            // The arrival times of writes are unknown here, so use this safe upper bound.
            highest_since_write_arrival: highest_on_node,
        };

        // Check the contents, and then the writes that the replica believes every member to have.
        let write_log = &mut write_logs[replica_kind_index(replica_kind)];
        let changes = match write_log.check_replica(host_index, replica, &conditions) {
            Ok(changes) => changes,
            Err(violation) => return self.record_violation(violation),
        };
        if let Err(violation) = write_log.check_known_to_all(host_index, replica, current_hosts) {
            return self.record_violation(violation);
        }

        if changes.has_changed {
            counts.tombstone_collections += u64::from(changes.has_dropped_tombstone);
            self.log_replica_hash(host_index, replica_kind, replica);
            self.check_no_inconsistency(host_index, replica_kind, replica);
        }
    }

    /// Adds the hash of a replica's contents to the trace.
    fn log_replica_hash(&mut self, host_index: u8, replica_kind: ReplicaKind, replica: &Replica) {
        let hash = replica.map().trie().root();
        let suffix = if replica.status().has_joined { "" } else { ", not joined" };
        let text =
            format_args!("its {} replica has the hash {hash:032x}{suffix}", replica_kind.as_str());
        self.event_log.add(Some(host_index), EventKind::Routine, text);
    }

    /// Records a violation if a replica's own consistency checks have failed.
    fn check_no_inconsistency(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        replica: &Replica,
    ) {
        if has_inconsistency(replica) {
            self.record_violation(NO_INTERNAL_ERRORS.broken(format!(
                "the {} replica of {} reports {}",
                replica_kind.as_str(),
                NodeName(host_index),
                describe_inconsistencies(replica)
            )));
        }
    }

    /// Records that a host has lost the data of a replica.
    pub fn lose_replica(&mut self, host_index: u8, replica_kind: ReplicaKind) {
        let ReplicaChecker { write_logs, current_hosts, counts, .. } = &mut self.replica_checker;
        let write_log = &mut write_logs[replica_kind_index(replica_kind)];
        counts.lost_writes += write_log.count_unreplicated(host_index) as u64;
        write_log.record_lost_state(host_index, current_hosts);
    }

    /// Counts a new client call and returns its number.
    pub fn begin_replica_call(&mut self) -> u64 {
        let counts = &mut self.replica_checker.counts;
        counts.operations += 1;
        counts.pending += 1;
        counts.operations
    }

    /// Counts a client call that has ended.
    pub fn end_replica_call(&mut self, is_outcome_known: bool) {
        let counts = &mut self.replica_checker.counts;
        counts.pending -= 1;
        counts.known_outcomes += u64::from(is_outcome_known);
    }

    /// Returns the id with which a node's CRDT replica marks its writes, or None if it is not known yet.
    ///
    /// A replica that loses its data gets a new id.
    pub fn replica_id(&self, host_index: u8, replica_kind: ReplicaKind) -> Option<Author> {
        self.replica_checker.write_logs[replica_kind_index(replica_kind)].author_at(host_index)
    }

    /// Checks the response to a successful put of `value`, or to a delete if there is no value.
    pub fn check_write_response(
        &mut self,
        session: ReplicaSession,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        response: ReplicaWriteResult,
    ) {
        // The response must repeat the timestamp and expiry time that the replica gave the write.
        let ReplicaWriteResult { stamp, deadline, .. } = response;
        let write_log = self.replica_checker.write_log(session.replica_kind);
        let result = write_log.check_acknowledgement(key, value, (stamp, deadline));
        self.record_any_violation(result);

        // From now on, the client must read this write or a newer one.
        record_seen_stamp(self.seen_stamps(session), key, stamp);
    }

    /// Remembers a write that a node has reported as not executed, to check that it never appears.
    pub fn record_rejected_write(
        &mut self,
        client: u8,
        replica_kind: ReplicaKind,
        key: &QualifiedKey,
        value: &Encoded,
    ) {
        self.replica_checker.rejected_writes.push(RejectedWrite {
            client,
            // The rejection is not in the trace yet; it will be the next event.
            time: self.event_log.next_time(),
            replica_kind,
            key: key.clone(),
            value: value.clone(),
        });
    }

    /// Checks the value that a read has returned, or the absence of a value.
    pub fn check_read_response(
        &mut self,
        session: ReplicaSession,
        key: &QualifiedKey,
        value: Option<&VisibleValue>,
    ) {
        // Track the newest write of this key that the client has seen in its session.
        let seen_stamps = self.seen_stamps(session);
        let previous_stamp = seen_stamps.get(key).copied();
        if let Some(value) = value {
            record_seen_stamp(seen_stamps, key, value.stamp);
        }

        // The value must come from a recorded write that is no older than the one seen before.
        // A key may be absent if its value has expired by the highest reading of any clock.
        let highest_clock_reading = self.highest_clock_reading();
        let write_log = self.replica_checker.write_log(session.replica_kind);
        let result = write_log.check_read(key, value, previous_stamp, highest_clock_reading);
        self.record_any_violation(result);
    }

    /// Returns, for each key, the timestamp of the newest write that the client has seen in this session.
    fn seen_stamps(&mut self, session: ReplicaSession) -> &mut BTreeMap<QualifiedKey, Stamp> {
        let ReplicaSession { client, replica_kind, source } = session;
        self.replica_checker
            .seen_stamps
            .entry((client, replica_kind))
            .or_default()
            .for_source(source)
    }

    /// Returns the highest time that the clock of any host has ever shown.
    pub fn highest_clock_reading(&self) -> UnixMillis {
        self.hosts.iter().map(Host::highest_clock_reading).max().unwrap_or(UnixMillis(0))
    }

    /// Records the violation if a check has failed.
    fn record_any_violation(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.record_violation(violation);
        }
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

fn value_hash(value: &Encoded) -> u64 {
    xxh3_64(value.as_bytes())
}
