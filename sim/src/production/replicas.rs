//! Checks the CRDT replicas of all hosts, with the invariants of `cargo sim`.
//!
//! Nodes report each write when they accept it, and the state of their replicas after every step.
//! Clients report the responses that they receive. A [`WriteLog`] for each space records all writes
//! and compares the replicas with them. There are two spaces: the volatile and the durable
//! replicas.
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

use super::hosts::Host;
use super::record::Relevance;
use super::state::RunState;
use crate::crdt::requests::{SeenStamps, record_seen_stamp};
use crate::crdt::{SPACES, space_index};
use crate::invariants::{Conditions, NO_ALARM, Promise, Violation, WriteLog, check_deadline};

/// Records the writes to the CRDT replicas, and compares the replicas and all responses with them.
pub(super) struct ReplicaChecker {
    /// Recorded writes to the volatile and to the durable replicas.
    write_logs: [WriteLog; 2],
    /// Host of each current or former member.
    member_hosts: BTreeMap<MemberId, u8>,
    /// Epoch of the newest member list. Each new list begins an epoch.
    list_epoch: u64,
    /// Hosts of the current cluster members, according to the newest member list.
    current_hosts: BTreeSet<u8>,
    /// Greatest stamp of each key that a client has seen in its current session. A later read must
    /// not return an older write.
    seen_stamps: BTreeMap<(u8, ReplicaKind), SeenStamps<ReadSource>>,
    /// Time to live of each value that a client writes, by the hash of the value.
    expected_ttls: BTreeMap<u64, Option<Ttl>>,
    /// Writes that have failed without an effect, according to their responses.
    rejected_writes: Vec<RejectedWrite>,
    pub counts: ReplicaCounts,
}

/// Session of a client with one replica. Within it, the client must see its own writes, and never
/// an older state than before.
#[derive(Clone, Copy)]
pub(super) struct ReplicaSession {
    pub client: u8,
    pub space: ReplicaKind,
    /// Replica from which the client reads. When the client changes to another replica, a new
    /// session begins.
    pub source: ReadSource,
}

/// Identifies the replica from which a client reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadSource {
    /// The client reads from the replica of the node in whose process it runs. The replica makes
    /// its writes under this author, and gets a new author when it loses data.
    Replica(Author),
    /// The client connects over the network. It reads from one replica as long as the connection
    /// with this number lasts.
    Connection(u64),
}

/// Write that has failed without an effect, according to its response.
struct RejectedWrite {
    client: u8,
    /// Time of the response.
    time: SimTime,
    space: ReplicaKind,
    key: QualifiedKey,
    value: Encoded,
}

/// Statistics of the CRDT replicas in a run. They show whether the run tested enough.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplicaCounts {
    /// Number of client calls.
    pub operations: u64,
    /// Number of client calls whose outcome the client knows.
    pub definite: u64,
    /// Number of calls that have not ended.
    pub open: u64,
    /// Number of writes that were lost because only one replica had them.
    pub lost: u64,
    /// Number of writes received from other replicas, counted for each receiving replica.
    pub merged: u64,
    /// Number of steps in which a replica deleted tombstones.
    pub collections: u64,
}

impl ReplicaCounts {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Self) {
        self.operations += other.operations;
        self.definite += other.definite;
        self.open += other.open;
        self.lost += other.lost;
        self.merged += other.merged;
        self.collections += other.collections;
    }

    /// Returns true if the run tested little: most outcomes are unknown, or no replica has received
    /// writes of another one or lost its own.
    pub const fn is_weak(&self) -> bool {
        let has_known_outcomes = self.operations > 0 && self.definite * 2 >= self.operations;
        // A replica without peers cannot merge writes, only lose them.
        let has_merged_or_lost = self.merged + self.lost > 0;
        !has_known_outcomes || !has_merged_or_lost
    }

    /// Returns true if the run lacks one of these situations: replicas receive writes from each
    /// other, lose writes, and delete tombstones.
    pub const fn is_incomplete(&self) -> bool {
        self.is_weak() || self.merged == 0 || self.lost == 0 || self.collections == 0
    }
}

impl fmt::Display for ReplicaCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, definite, lost, merged, collections, .. } = self;
        write!(
            f,
            "calls {operations}, of known outcome {definite}, writes merged {merged}, lost with their \
             node {lost}, collections {collections}"
        )
    }
}

impl ReplicaChecker {
    /// Creates a checker for the replicas on a number of hosts. `clock_bound_ms` is the largest
    /// clock difference that the replicas accept, in milliseconds.
    pub fn new(host_count: usize, clock_bound_ms: u64) -> Self {
        // The simulated hosts have CRDT replicas, which accept writes and exchange them later. The
        // checker records every write when a replica accepts it. It then compares the content of
        // all replicas, and all responses to clients, with the recorded writes. At the start of a
        // run there are none.
        Self {
            // Each host has two replicas: a volatile and a durable one.
            write_logs: SPACES.map(|_| WriteLog::new(host_count, clock_bound_ms)),
            // The hosts of the cluster members, according to the newest member list.
            member_hosts: BTreeMap::new(),
            list_epoch: 0,
            current_hosts: BTreeSet::new(),
            // What the clients expect: never an older write than before, and values that expire in
            // time.
            seen_stamps: BTreeMap::new(),
            expected_ttls: BTreeMap::new(),
            rejected_writes: Vec::new(),
            counts: ReplicaCounts::default(),
        }
    }

    /// Returns the latest time in any stamp or deadline.
    pub fn latest_instant(&self) -> UnixMillis {
        self.write_logs.iter().map(WriteLog::latest_instant).max().unwrap_or(UnixMillis(0))
    }

    /// Checks at the end of a run that all replicas of a space are equal and have the expected
    /// state of each key.
    pub fn check_end(
        &self,
        space: ReplicaKind,
        replicas: &[(u8, &Replica)],
    ) -> Result<(), Violation> {
        self.write_logs[space_index(space)].check_end(replicas)
    }

    /// Checks at the end of a run that no rejected write has taken effect.
    pub fn check_rejected_writes(&self) -> Result<(), Violation> {
        // Each value is written only once. If a replica has ever accepted the value of a rejected
        // write, the response to the client was wrong.
        for RejectedWrite { client, time, space, key, value } in &self.rejected_writes {
            if let Some(write) = self.write_logs[space_index(*space)].describe_write(key, value) {
                return Err(REJECTED_HAS_NO_EFFECT.broken(format!(
                    "replica client {client} learned at {time} that this write had failed, but it happened: \
                     {write}"
                )));
            }
        }
        Ok(())
    }

    /// Counts, at the end of a run, the writes that replicas have received from each other.
    pub fn count_merged(&mut self) {
        let merged: usize = self.write_logs.iter().map(WriteLog::count_merged).sum();
        self.counts.merged = merged as u64;
    }

    /// Allows the members on a host to use smaller stamps than before, because their replicas have
    /// lost the record of the stamps that they had reserved.
    pub fn forget_last_stamps(&mut self, host_index: u8) {
        for (member, host) in &self.member_hosts {
            if *host == host_index {
                for write_log in &mut self.write_logs {
                    write_log.forget_last_stamp(*member);
                }
            }
        }
    }

    fn write_log(&mut self, space: ReplicaKind) -> &mut WriteLog {
        &mut self.write_logs[space_index(space)]
    }

    /// Adopts the member list that a member uses, if it is newer than the current one.
    fn adopt_list(&mut self, member: MemberId, list: &MemberList) {
        // The cluster replaces its member list when members join or leave. A simulated node reports
        // the list that it uses, which may be outdated. A removed member may even have created a
        // list alone, which does not contain it.
        if list.epoch <= self.list_epoch || !list.members.contains(&member) {
            return;
        }
        self.list_epoch = list.epoch;
        let hosts = list.members.iter().filter_map(|member| self.member_hosts.get(member));
        self.current_hosts = hosts.copied().collect();

        // Only a removed member may have had some writes. These are now lost for good, so the
        // checks must not expect them from the other replicas any more.
        for write_log in &mut self.write_logs {
            write_log.forget_lost_writes(&self.current_hosts);
        }
    }
}

impl RunState {
    /// Records and checks a write that a node has accepted. `value` is None for a delete.
    pub fn record_replica_write(
        &mut self,
        index: u8,
        space: ReplicaKind,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        written: &WriteResult,
    ) {
        // A simulated node reports every write that its CRDT replica accepts. The checks later
        // compare all replicas with the recorded writes.
        let name = if value.is_some() { "put" } else { "delete" };
        let text = format_args!("accepts the {name} of {key:?}");
        self.event_log.add(Some(index), Relevance::Normal, text);

        let now = self.event_log.now();
        let write_log = self.replica_checker.write_log(space);
        let recorded = write_log.record_write(index, key, value.cloned(), written, now);
        self.record_result(recorded);

        // If the client has set a time to live, the value must expire at the right time. Each value
        // is written only once, so the checker finds the client's setting by the hash of the value.
        // The node calculates the deadline with its own clock, which is only known if no fault has
        // changed it.
        let host = &self.hosts[usize::from(index)];
        if let Some(value) = value
            && let Some(ttl) = self.replica_checker.expected_ttls.get(&xxh3_64(value.as_bytes()))
            && !host.has_changed_clock
        {
            // The node may have read its clock one millisecond earlier.
            let now = host.wall_time();
            let check = |time| check_deadline(key, written.deadline, *ttl, time);
            let checked = check(now).or_else(|_| check(UnixMillis(now.0 - 1)));
            self.record_result(checked);
        }
    }

    /// Records the time to live of a value before a client writes it.
    pub fn expect_ttl(&mut self, value: &Encoded, ttl: Option<Ttl>) {
        self.replica_checker.expected_ttls.insert(xxh3_64(value.as_bytes()), ttl);
    }

    /// Checks the replicas of a node after one of its steps.
    ///
    /// `list` contains the members of the cluster, or is None if the replicas do not know them yet.
    pub fn check_replicas(
        &mut self,
        index: u8,
        member: MemberId,
        list: Option<&MemberList>,
        replicas: &BTreeMap<ReplicaKind, Replica>,
    ) {
        // A simulated node shows its CRDT replicas after each step, such as the handling of a
        // message.
        self.replica_checker.member_hosts.insert(member, index);
        if let Some(list) = list {
            self.replica_checker.adopt_list(member, list);
        }
        let latest = self.latest_wall_time();
        for (space, replica) in replicas {
            self.check_replica(index, *space, replica, latest);
        }
    }

    /// Checks one replica of a node, and records its new hash if it has changed.
    /// `latest_on_any_node` is the latest time that any clock has shown.
    fn check_replica(
        &mut self,
        index: u8,
        space: ReplicaKind,
        replica: &Replica,
        latest_on_any_node: UnixMillis,
    ) {
        // This simulated node has just changed its CRDT replica, or may have. The checks compare
        // the timestamps in the replica with the clocks. A fault may have set the clock of the node
        // back, so its latest time can be later than its current one.
        let host = &self.hosts[usize::from(index)];
        let (wall, latest_on_node) = (host.wall_time(), host.latest_wall_time());
        let ReplicaChecker { write_logs, current_hosts, list_epoch, counts, .. } =
            &mut self.replica_checker;
        let conditions = Conditions {
            listed_nodes: current_hosts,
            epoch: *list_epoch,
            wall,
            // This simulator does not know when the newest writes arrived at the node. The latest
            // time of the clock makes this check less strict, but never wrong.
            latest_since_write_arrival: latest_on_node,
            latest_on_node,
            latest_on_any_node,
        };

        // The first check compares the replica with all recorded writes. The second one checks the
        // writes that the replica believes to be on every member.
        let write_log = &mut write_logs[space_index(space)];
        let checked = write_log.check_replica(index, replica, &conditions).and_then(|changes| {
            write_log.check_known_to_all(index, replica, current_hosts)?;
            Ok(changes)
        });
        let changes = match checked {
            Ok(changes) => changes,
            Err(violation) => return self.record_violation(violation),
        };
        if !changes.has_changed {
            return;
        }

        counts.collections += u64::from(changes.has_dropped);
        let status = replica.status();
        let hash = replica.map().trie().root();
        let joined = if status.has_joined { "" } else { ", not joined" };
        let text = format_args!("its {} replica has the hash {hash:032x}{joined}", space.as_str());
        self.event_log.add(Some(index), Relevance::Routine, text);

        // A replica also checks itself, and counts the inconsistencies that it finds. There must be
        // none.
        if (status.faults, status.divergences) != (0, 0) {
            self.record_violation(NO_ALARM.broken(format!(
                "the {} replica of {} reports {} faults and {} divergences",
                space.as_str(),
                NodeName(index),
                status.faults,
                status.divergences
            )));
        }
    }

    /// Records that a host has lost the data of a replica.
    pub fn lose_replica(&mut self, index: u8, space: ReplicaKind) {
        let ReplicaChecker { write_logs, current_hosts, counts, .. } = &mut self.replica_checker;
        let write_log = &mut write_logs[space_index(space)];
        counts.lost += write_log.count_unreplicated(index) as u64;
        write_log.record_lost_state(index, current_hosts);
    }

    /// Counts a new client call and returns its number.
    pub fn begin_replica_call(&mut self) -> u64 {
        let counts = &mut self.replica_checker.counts;
        counts.operations += 1;
        counts.open += 1;
        counts.operations
    }

    /// Counts a client call that has ended.
    pub fn end_replica_call(&mut self, is_outcome_known: bool) {
        let counts = &mut self.replica_checker.counts;
        counts.open -= 1;
        counts.definite += u64::from(is_outcome_known);
    }

    /// Returns the author under which the replica on a host makes its writes, or None if no node on
    /// this host has reported a replica yet. A replica that has lost data continues under a new
    /// author.
    pub fn replica_author(&self, index: u8, space: ReplicaKind) -> Option<Author> {
        self.replica_checker.write_logs[space_index(space)].author_at(index)
    }

    /// Checks the response to a successful write. `value` is None for a delete.
    pub fn check_write_response(
        &mut self,
        session: ReplicaSession,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        stamped: ReplicaWriteResult,
    ) {
        // The response names the timestamp and the deadline of the write. They must be those that
        // the simulated node has reported when it accepted this write.
        let ReplicaWriteResult { stamp, deadline, .. } = stamped;
        let write_log = self.replica_checker.write_log(session.space);
        let checked = write_log.check_acknowledgement(key, value, (stamp, deadline));
        self.record_result(checked);
        record_seen_stamp(self.seen_stamps(session), key, stamp);
    }

    /// Records a write that has failed without an effect, according to its response.
    pub fn record_rejected_write(
        &mut self,
        client: u8,
        space: ReplicaKind,
        key: &QualifiedKey,
        value: &Encoded,
    ) {
        // The caller records the response as the next event.
        let time = self.event_log.next_time();
        let (key, value) = (key.clone(), value.clone());
        let write = RejectedWrite { client, time, space, key, value };
        self.replica_checker.rejected_writes.push(write);
    }

    /// Checks the response to a read. `shown` is None if the read found no value.
    pub fn check_read_response(
        &mut self,
        session: ReplicaSession,
        key: &QualifiedKey,
        shown: Option<&VisibleValue>,
    ) {
        // As long as a client reads from the same replica, it must never see an older write of a
        // key than before. Each write has a stamp, and newer writes have greater ones.
        let seen_stamps = self.seen_stamps(session);
        let last_seen = seen_stamps.get(key).copied();
        if let Some(shown) = shown {
            record_seen_stamp(seen_stamps, key, shown.stamp);
        }

        // The result must be one of the recorded writes.
        let latest = self.latest_wall_time();
        let write_log = self.replica_checker.write_log(session.space);
        let checked = write_log.check_read(key, shown, last_seen, latest);
        self.record_result(checked);
    }

    /// Returns the greatest stamp of each key that the client has seen in this session.
    fn seen_stamps(&mut self, session: ReplicaSession) -> &mut BTreeMap<QualifiedKey, Stamp> {
        let ReplicaSession { client, space, source } = session;
        self.replica_checker.seen_stamps.entry((client, space)).or_default().for_source(source)
    }

    /// Returns the latest time that the clock of any host has ever shown.
    pub fn latest_wall_time(&self) -> UnixMillis {
        self.hosts.iter().map(Host::latest_wall_time).max().unwrap_or(UnixMillis(0))
    }

    /// Records the violation if a check has failed.
    fn record_result(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.record_violation(violation);
        }
    }
}

const REJECTED_HAS_NO_EFFECT: Promise = Promise {
    name: "rejected write has no effect",
    sentence: "a write that did not happen, according to its response, has no effect later",
};
