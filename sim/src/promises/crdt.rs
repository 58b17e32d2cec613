//! Invariants of CRDT replicas.
//!
//! Each simulated node has a volatile and a durable replica. A [`WriteLog`] records all writes to
//! one of these two kinds, as soon as a node accepts them. After every step, the log compares what
//! the affected replica has received and contains with the recorded writes. It determines the
//! newest received write of each key by itself and does not rely on the engine. It examines only
//! newly received writes, so that a check costs no more than the step.
//!
//! `docs/design/crdt.md` explains the rules of the replicas. Terms:
//!
//! - The writes that a replica has *received* include its own, and those that newer writes have
//!   replaced. [`Replica::received_writes`] returns them. Reports say that it *knows* or *covers* them.
//! - A replica has *joined* once it has fetched the data of the other members and serves clients.
//! - A *member* is on the newest member list. Each new list begins an *epoch*. A removed node may
//!   still use an old list and receives no writes, so most checks exempt it.
//! - A *stamp* is the unique timestamp of a write. The write with the greatest stamp wins.
//! - The *id* of a write consists of its author and a counter.
//! - An *author* is one incarnation of a member. A member begins a new incarnation when it has lost
//!   data.
//! - A *tombstone* is the entry of a deleted key. A replica drops it once all members have it.

mod checks;
mod end;
mod observed;
#[cfg(madsim)]
mod outside;
mod promises;
mod reads;
mod text;

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{MemberId, Replica, Stamp, WriteId, WriteIdSet, WriteResult};
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use super::Violation;
use crate::names::{MemberName, NodeName};
use crate::trace::SimTime;
use observed::{ObservedReplica, serves_clients};
pub(crate) use promises::*;

/// Write that a replica has accepted.
#[derive(Clone, Debug)]
struct Write {
    id: WriteId,
    key: QualifiedKey,
    timestamp: Stamp,
    deadline: Option<UnixMillis>,
    /// Written value, or None for a delete.
    value: Option<Encoded>,
    /// Index of the node that accepted the write.
    node: u8,
    /// Time at which the node accepted the write.
    time: SimTime,
    state: WriteState,
}

impl Write {
    fn new(
        node: u8,
        key: &QualifiedKey,
        value: Option<Encoded>,
        result: &WriteResult,
        time: SimTime,
    ) -> Self {
        // A write with a disk record is pending until that record is synced.
        let awaits_disk_sync = result.record.is_some();
        let state = if awaits_disk_sync { WriteState::Pending } else { WriteState::Stored };
        Self {
            id: result.dot, // A "dot" is a unique write id.
            key: key.clone(),
            timestamp: result.stamp,
            deadline: result.deadline,
            value,
            node,
            time,
            state,
        }
    }

    const fn is_delete(&self) -> bool {
        self.value.is_none()
    }

    /// Returns true if the write has a deadline, and a clock that shows `time` has reached it.
    fn is_expired_at(&self, time: UnixMillis) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= time)
    }

    /// Returns the wall-clock part of the write's timestamp.
    const fn wall_clock_time(&self) -> UnixMillis {
        self.timestamp.time.wall
    }
}

/// State of a write at the node that accepted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteState {
    /// The client has not received a response yet. The write may not be durable.
    Pending,
    /// The replica has stored the write (on disk, if the replica is durable) and must not lose it.
    Stored,
    /// The replica has lost its data, and this write with it.
    Lost,
}

/// Checks CRDT replicas against a log of all client writes.
///
/// In-memory replicas and on-disk replicas have separate logs.
#[derive(Debug)]
pub(crate) struct WriteLog {
    writes: BTreeMap<WriteId, Write>,
    /// Writes of each key in the order of their timestamps.
    writes_by_key: BTreeMap<QualifiedKey, BTreeMap<Stamp, WriteId>>,
    /// Last observed state of the replica on each node.
    observed_replicas: Vec<ObservedReplica>,
    /// Timestamp of each member's latest write.
    last_timestamp_by_member: BTreeMap<MemberId, Stamp>,
    /// Newest fully replicated write of each key. No replica may return an older value.
    ///
    /// A write is fully replicated once all members have received it. A delete also counts as fully
    /// replicated once any member has garbage-collected the delete's tombstone.
    fully_replicated_writes: BTreeMap<QualifiedKey, (Stamp, WriteId)>,
    /// For each key, the minimum timestamp that a new replica must have received before it may
    /// serve clients.
    stamps_required_to_join: BTreeMap<QualifiedKey, Stamp>,
    /// Largest tolerated difference between the clocks of two nodes, in milliseconds.
    max_clock_skew_ms: u64,
}

/// Current cluster members and clock readings. The invariant checks of a CRDT replica need both.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MembersAndClocks<'a> {
    /// Indexes of the nodes that are currently members.
    pub listed_nodes: &'a BTreeSet<u8>,
    /// Version of the newest member list.
    pub epoch: u64,
    /// Current wall-clock time on the node whose CRDT replica is being checked.
    pub wall: UnixMillis,
    /// Highest time that the node's clock has shown since the newly received writes arrived.
    ///
    /// The clock may have jumped back since the replica accepted those writes, so the current time
    /// may be too low to judge their timestamps.
    pub highest_since_write_arrival: UnixMillis,
    /// Highest time that the node's clock has ever shown.
    pub highest_on_node: UnixMillis,
    /// Highest time that any clock has ever shown.
    pub highest_on_any_node: UnixMillis,
}

/// Newest list of the cluster's members.
#[derive(Clone, Copy, Debug)]
struct MemberList<'a> {
    /// Indexes of the nodes that are members.
    nodes: &'a BTreeSet<u8>,
    /// Version number of the member list, called its epoch. It grows with each change of the
    /// members.
    epoch: u64,
}

/// Wall-clock readings, used to decide whether a value had expired when a client read it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReadings {
    /// Current wall-clock time on the node that serves the read.
    pub now: UnixMillis,
    /// Latest deadline that the replica could already treat as passed.
    ///
    /// This is later than `now` if the node's clock has jumped back.
    pub expired_until: UnixMillis,
    /// Highest time that any clock has ever shown.
    pub highest_on_any_node: UnixMillis,
}

/// Flags that show how a CRDT replica has changed since the simulator last checked it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaChanges {
    /// True if the replica has changed since the last check.
    pub has_changed: bool,
    /// True if the replica has dropped a tombstone since the last check.
    pub has_dropped_tombstone: bool,
    /// True if the replica has just finished joining the cluster, and now serves clients.
    pub has_joined: bool,
}

impl ClockReadings {
    /// Returns true if the replica could treat `deadline` as passed, judging by its own clock.
    ///
    /// The clock can jump back, so we compare with `expired_until` instead of the current time.
    fn may_have_expired_locally(self, deadline: UnixMillis) -> bool {
        deadline <= self.expired_until
    }

    /// Returns true if the clock of any node has ever reached `time`.
    fn any_clock_has_reached(self, time: UnixMillis) -> bool {
        time <= self.highest_on_any_node
    }
}

impl MemberList<'_> {
    fn contains(self, node: u8) -> bool {
        self.nodes.contains(&node)
    }
}

impl WriteLog {
    /// Creates an empty write log for nodes whose clocks differ by up to `max_clock_skew_ms`.
    pub fn new(node_count: usize, max_clock_skew_ms: u64) -> Self {
        Self {
            writes: BTreeMap::new(),
            writes_by_key: BTreeMap::new(),
            observed_replicas: vec![ObservedReplica::default(); node_count],
            last_timestamp_by_member: BTreeMap::new(),
            fully_replicated_writes: BTreeMap::new(),
            stamps_required_to_join: BTreeMap::new(),
            max_clock_skew_ms,
        }
    }

    /// Returns the last observed state of the replica on a node.
    fn observed_replica(&self, node: u8) -> &ObservedReplica {
        &self.observed_replicas[usize::from(node)]
    }

    /// Records a write that the replica on a node has accepted, and checks its timestamp and id.
    pub fn record_write(
        &mut self,
        node: u8,
        key: &QualifiedKey,
        value: Option<Encoded>,
        result: &WriteResult,
        time: SimTime,
    ) -> Result<(), Violation> {
        let write = Write::new(node, key, value, result, time);

        // The write's timestamp must be greater than every timestamp that the node has seen.
        self.check_timestamp_grows(&write)?;
        self.record_last_timestamp(write.timestamp);

        // The write's id must be unique, with one exception: if a crash has undone an earlier
        // write, the node may reuse its id. We then forget the undone write.
        if self.writes.contains_key(&write.id) {
            self.check_earlier_write_was_undone(write.id)?;
            self.forget_write(write.id);
        }

        self.insert_write(write)
    }

    /// Records a new write, and checks that its timestamp is unique among the writes to the same
    /// key.
    fn insert_write(&mut self, write: Write) -> Result<(), Violation> {
        let (id, timestamp) = (write.id, write.timestamp);
        let conflicting_id = self.find_write_id(&write.key, timestamp);

        // Insert the write even if it conflicts, so that the error below can describe both writes.
        self.writes_by_key.entry(write.key.clone()).or_default().insert(timestamp, id);
        self.writes.insert(id, write);

        // The greatest timestamp wins, so two writes of a key must never have the same timestamp.
        if let Some(conflicting_id) = conflicting_id {
            return Err(WRITES_ARE_UNIQUE_AND_ORDERED.broken(format!(
                "two writes have the same timestamp: {}; {}",
                self.describe_write_id(conflicting_id),
                self.describe_write_id(id)
            )));
        }
        Ok(())
    }

    /// Remembers `timestamp` as the latest timestamp that its author has issued.
    fn record_last_timestamp(&mut self, timestamp: Stamp) {
        self.last_timestamp_by_member.insert(timestamp.author.member, timestamp);
    }

    /// Checks that a new write has a greater timestamp than all writes that its node knows.
    fn check_timestamp_grows(&self, new_write: &Write) -> Result<(), Violation> {
        // The write with the greatest timestamp wins. A new write must win against all writes that
        // its node has made or received before, so it needs a greater timestamp than any of them.
        let Some(greatest_timestamp) = self.greatest_timestamp_before(new_write) else {
            return Ok(());
        };
        if new_write.timestamp > greatest_timestamp {
            return Ok(());
        }

        // The timestamp is too small. Look up the earlier write, so that the error can name it. The
        // error shows only the wall-clock part of each timestamp.
        let earlier_write =
            self.writes.values().find(|write| write.timestamp == greatest_timestamp);
        let (earlier_time, earlier_description) = match earlier_write {
            Some(write) => (write.wall_clock_time(), self.describe_write_id(write.id)),
            None => (UnixMillis::default(), "unknown".to_owned()),
        };
        Err(WRITES_ARE_UNIQUE_AND_ORDERED.broken(format!(
            "{} gave a new write to {:?} the timestamp {:?}, but an earlier write has \
             {earlier_time:?}: {earlier_description}",
            NodeName(new_write.node),
            new_write.key,
            new_write.wall_clock_time()
        )))
    }

    /// Returns the greatest timestamp that a node had issued or received before it made
    /// `new_write`.
    fn greatest_timestamp_before(&self, new_write: &Write) -> Option<Stamp> {
        // Consider both the writes that the writer has made itself and those that it has received.
        let writer = new_write.timestamp.author.member;
        let greatest_made = self.last_timestamp_by_member.get(&writer).copied();
        let greatest_received = self.observed_replica(new_write.node).greatest_timestamp;
        [greatest_made, greatest_received].into_iter().flatten().max()
    }

    /// Checks that a node may reuse a write id. This is allowed only if a crash has undone the
    /// earlier write.
    fn check_earlier_write_was_undone(&self, reused_id: WriteId) -> Result<(), Violation> {
        // A node may reuse the id of an earlier write only if a crash has undone that write. A
        // write is undone if the node never stored it, and no replica has received it.
        let was_stored = self.writes[&reused_id].state == WriteState::Stored;
        let is_on_any_replica =
            self.observed_replicas.iter().any(|replica| replica.has_received(reused_id));
        if !was_stored && !is_on_any_replica {
            return Ok(());
        }
        Err(WRITES_ARE_UNIQUE_AND_ORDERED.broken(format!(
            "{} uses the number {} again, which identifies this write: {}",
            MemberName(reused_id.author.member.0),
            reused_id.counter,
            self.describe_write_id(reused_id)
        )))
    }

    /// Removes a write from the log, if it is recorded.
    fn forget_write(&mut self, id: WriteId) {
        let Some(write) = self.writes.remove(&id) else { return };
        if let Some(writes_of_key) = self.writes_by_key.get_mut(&write.key) {
            writes_of_key.remove(&write.timestamp);
        }
    }

    /// Records that a replica has acknowledged a write to a client, and checks that the
    /// replica has the write.
    pub fn mark_acknowledged_and_check_kept(
        &mut self,
        node: u8,
        id: WriteId,
    ) -> Result<(), Violation> {
        self.observed_replicas[usize::from(node)].acknowledged.push(id);
        let write = self.writes.get_mut(&id).expect("the write is recorded");
        write.state = WriteState::Stored;
        self.check_acknowledged(node, &[id])
    }

    /// Records that the replica on a node has lost all or part of its state.
    pub fn record_lost_state(&mut self, node: u8, member_nodes: &BTreeSet<u8>) {
        self.observed_replicas[usize::from(node)] = ObservedReplica::default();
        for write in self.writes.values_mut().filter(|write| write.node == node) {
            write.state = WriteState::Lost;
        }
        self.forget_lost_writes(member_nodes);
    }

    /// Exempts a member from the check that its next timestamp exceeds its previous one.
    ///
    /// Call this when the member has lost its disk, and therefore no longer knows its old
    /// timestamps.
    pub fn forget_last_stamp(&mut self, member: MemberId) {
        self.last_timestamp_by_member.remove(&member);
    }

    /// Stops expecting replicas to have writes that no member has any more.
    ///
    /// The checks then tolerate older values of those keys. Call this after each change of the
    /// members.
    pub fn forget_lost_writes(&mut self, member_nodes: &BTreeSet<u8>) {
        // A write counts as fully replicated only while some member still has the write.
        let observed = &self.observed_replicas;
        self.fully_replicated_writes.retain(|_, (_, write_id)| {
            member_nodes.iter().any(|node| observed[usize::from(*node)].has_received(*write_id))
        });
        self.waive_catch_up_if_no_source(member_nodes);
    }

    /// Drops the requirement that new replicas fetch all earlier writes, if no member can supply
    /// any data.
    fn waive_catch_up_if_no_source(&mut self, member_nodes: &BTreeSet<u8>) {
        // New replicas fetch their data from members that have joined.
        let has_source =
            member_nodes.iter().any(|node| self.observed_replicas[usize::from(*node)].has_joined);
        if !has_source {
            self.stamps_required_to_join.clear();
        }
    }

    /// Checks that a CRDT replica's data is consistent with the writes that clients have made.
    ///
    /// Call this after the replica's node has handled an event. Returns how the replica has changed
    /// since its last check.
    pub fn check_replica(
        &mut self,
        node: u8,
        replica: &Replica,
        conditions: &MembersAndClocks<'_>,
    ) -> Result<ReplicaChanges, Violation> {
        let observed = &mut self.observed_replicas[usize::from(node)];
        observed.epoch = replica.epoch();
        if !observed.differs_from(replica) {
            return Ok(ReplicaChanges::default());
        }

        let members = MemberList { nodes: conditions.listed_nodes, epoch: conditions.epoch };

        // A replica that has lost data continues under a new author id, possibly with fewer writes.
        let is_new_author = observed.author != Some(replica.author());
        if is_new_author {
            observed.reset_for_new_author(replica.author());
            self.waive_catch_up_if_no_source(members.nodes);
        }
        let has_joined = serves_clients(replica);
        let observed = &mut self.observed_replicas[usize::from(node)];
        let has_just_joined = has_joined && !observed.has_joined;
        observed.has_joined = has_joined;

        // Check the writes that the replica has received since the last check.
        let newly_received = self.record_received_writes(node, replica.received_writes())?;
        if is_new_author {
            // A new author starts with writes that may have arrived at any earlier time.
            self.check_no_future_write(node, &newly_received, conditions.highest_on_node)?;
            self.check_acknowledged(node, &self.observed_replicas[usize::from(node)].acknowledged)?;
        } else {
            self.check_no_future_write(
                node,
                &newly_received,
                conditions.highest_since_write_arrival,
            )?;
        }

        let observed = &mut self.observed_replicas[usize::from(node)];
        let previous_entries = std::mem::take(&mut observed.entries);
        observed.record_entries(replica);
        let dropped = observed.dropped_since(previous_entries);

        // Check the entries only after the replica has joined. Before that, no client can read
        // them.
        if has_joined {
            self.check_has_newest_writes(node, conditions.highest_on_any_node)?;
            self.check_entries_match_writes(node, replica)?;
            if has_just_joined {
                self.check_newly_joined(node, members.nodes)?;
            }
            self.record_fully_replicated_writes(node, &newly_received, &dropped, members);
            self.check_dropped_tombstones(node, &dropped, members.nodes)?;
            self.check_no_older_value(node, replica, members.nodes, conditions.wall)?;
            self.check_equal_values(node, members.nodes)?;
        }
        let has_dropped_tombstone = !dropped.is_empty();
        Ok(ReplicaChanges { has_changed: true, has_dropped_tombstone, has_joined: has_just_joined })
    }

    /// Updates our copy of a replica's set of received writes, and returns the ids of the new
    /// writes.
    fn record_received_writes(
        &mut self,
        node: u8,
        received_now: &WriteIdSet,
    ) -> Result<Vec<WriteId>, Violation> {
        // A replica must never forget a write that it has received.
        let received_before = &self.observed_replica(node).received_writes;
        let forgotten = received_before.difference(received_now);
        if !forgotten.is_empty() {
            return Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
                "{} no longer knows writes that it had known: {}",
                NodeName(node),
                self.describe_writes(&forgotten)
            )));
        }

        // Record each newly received write. It must be a write that some node has really made.
        let new_ids = received_now.difference(received_before);
        let observed_replica = &mut self.observed_replicas[usize::from(node)];
        for id in write_ids(&new_ids) {
            let Some(write) = self.writes.get(&id) else {
                return Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
                    "{} claims to know {}",
                    NodeName(node),
                    self.describe_write_id(id)
                )));
            };
            observed_replica.record_received_write(write);
        }
        observed_replica.received_writes = received_now.clone();
        Ok(write_ids(&new_ids).collect())
    }

    /// Returns true if replicas may have removed a write's entry: the write is a delete, or its
    /// value expired long ago.
    fn is_delete_or_long_expired(&self, write: &Write, fastest_clock_time: UnixMillis) -> bool {
        let has_passed = |deadline| self.earliest_removal_time(deadline) <= fastest_clock_time;
        write.is_delete() || write.deadline.is_some_and(has_passed)
    }

    /// Returns the earliest time at which a node may remove an expired value on behalf of all
    /// replicas.
    fn earliest_removal_time(&self, deadline: UnixMillis) -> UnixMillis {
        // The node's clock must have passed the deadline by the tolerated clock difference.
        deadline.after(self.max_clock_skew_ms)
    }

    /// Records which writes have now reached all members.
    fn record_fully_replicated_writes(
        &mut self,
        node: u8,
        newly_received: &[WriteId],
        dropped_tombstones: &[(QualifiedKey, Stamp)],
        members: MemberList<'_>,
    ) {
        for write_id in newly_received {
            if self.have_all_members_received(*write_id, members) {
                self.mark_fully_replicated(*write_id);
            }
        }

        // A member drops a tombstone only once all members have received the delete. A removed node
        // proves nothing, because its member list may be outdated.
        if !members.contains(node) {
            return;
        }
        for (key, timestamp) in dropped_tombstones {
            if let Some(delete_id) = self.find_write_id(key, *timestamp) {
                self.mark_fully_replicated(delete_id);
            }
        }
    }

    /// Returns true if every member's replica has received the write with this id.
    fn have_all_members_received(&self, id: WriteId, members: MemberList<'_>) -> bool {
        members.nodes.iter().all(|node| {
            let replica = &self.observed_replicas[usize::from(*node)];
            let has_current_member_list = replica.epoch == members.epoch;
            replica.has_joined && has_current_member_list && replica.has_received(id)
        })
    }

    /// Records that all members have a write. From now on, no replica may return an older value.
    fn mark_fully_replicated(&mut self, id: WriteId) {
        let Write { key, timestamp: stamp, .. } = &self.writes[&id];
        let oldest = self.fully_replicated_writes.entry(key.clone()).or_insert((*stamp, id));
        *oldest = (*oldest).max((*stamp, id));

        // A new replica must receive this write, or a newer one, before it serves clients.
        let required = self.stamps_required_to_join.entry(key.clone()).or_insert(*stamp);
        *required = (*required).max(*stamp);
    }

    fn find_write(&self, key: &QualifiedKey, timestamp: Stamp) -> Option<&Write> {
        self.find_write_id(key, timestamp).map(|id| &self.writes[&id])
    }

    /// Returns the id of the write with this key and timestamp, or None if no replica has accepted one.
    fn find_write_id(&self, key: &QualifiedKey, stamp: Stamp) -> Option<WriteId> {
        self.writes_by_key.get(key)?.get(&stamp).copied()
    }
}

/// Returns each id in a set of write ids.
fn write_ids(set: &WriteIdSet) -> impl Iterator<Item = WriteId> {
    // A write id consists of the write's author and a counter. To save space, the set stores
    // consecutive counters of an author as one range, such as 1-100. Expand each range.
    set.ranges().flat_map(|(author, (first_counter, last_counter))| {
        (first_counter..=last_counter).map(move |counter| WriteId { author, counter })
    })
}
