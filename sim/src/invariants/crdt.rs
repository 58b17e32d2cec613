//! Invariants of CRDT replicas.
//!
//! Each simulated node has a volatile and a durable replica. A [`WriteLog`] records all writes to
//! one of these two kinds, as soon as a node accepts them. After every step, the log compares what
//! the affected replica covers and contains with the recorded writes. It determines the newest
//! covered write of each key by itself and does not rely on the engine. It examines only newly
//! covered writes, so that a check costs no more than the step.
//!
//! `docs/design/crdt.md` explains the rules of the replicas. Terms:
//!
//! - A replica *covers* a write if it has received the write, even if a newer write has replaced
//!   it. The *coverage* of a replica is the set of these writes. Reports say that it *knows* them.
//! - A replica has *joined* once it has received everything that it must know before it serves
//!   clients.
//! - A *listed* node is on the newest list of members. Each new list begins an *epoch*.
//! - A *stamp* is the unique timestamp of a write. The write with the greatest stamp wins.
//! - The *id* of a write consists of its author and a number.
//! - An *author* is one incarnation of a member. A member begins a new incarnation when it has lost
//!   data.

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
use plimsoll::crdt::{Entry, MemberId, Replica, Stamp, WriteId, WriteIdSet, WriteResult};
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use super::Violation;
use crate::names::{MemberName, NodeName};
use crate::trace::SimTime;
use observed::ObservedReplica;
pub(crate) use promises::*;

/// Write that a replica has accepted.
#[derive(Clone, Debug)]
struct Write {
    key: QualifiedKey,
    stamp: Stamp,
    deadline: Option<UnixMillis>,
    /// Written value, or None for a delete.
    value: Option<Encoded>,
    /// Index of the node that accepted the write.
    node: u8,
    /// Time at which the node accepted the write.
    time: SimTime,
    state: WriteState,
}

/// State of a write at the node that accepted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteState {
    /// The client has not received a response yet. The write may not be durable.
    Pending,
    /// The replica has stored the write, and must not lose it. A durable replica has synced it.
    Stored,
    /// The replica has lost its data, and this write with it.
    Lost,
}

/// All writes to the volatile or to the durable replicas, and the last observed state of each
/// replica.
#[derive(Debug)]
pub(crate) struct WriteLog {
    writes: BTreeMap<WriteId, Write>,
    /// Writes of each key in the order of their stamps.
    by_key: BTreeMap<QualifiedKey, BTreeMap<Stamp, WriteId>>,
    /// Last observed state of the replica on each node.
    observed: Vec<ObservedReplica>,
    /// Stamp of each member's latest write.
    last_stamps: BTreeMap<MemberId, Stamp>,
    /// Oldest write of each key that a replica may still return. Older values must not reappear.
    ///
    /// Either all members have received this write, or it is a delete, and a member has already
    /// dropped its tombstone (the marker of the deleted key) from memory.
    oldest_allowed: BTreeMap<QualifiedKey, (Stamp, WriteId)>,
    /// Timestamp that the newest received write of each key must have, or exceed, before a replica
    /// may begin to serve clients.
    ///
    /// The map is cleared whenever no member serves clients, because a new replica then cannot get
    /// the writes from another.
    required_to_join: BTreeMap<QualifiedKey, Stamp>,
    clock_bound_ms: u64,
}

/// Members and clocks at the time when a replica is checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions<'a> {
    /// Indexes of the nodes on the newest list of members.
    pub listed_nodes: &'a BTreeSet<u8>,
    /// Number of the newest list of members.
    pub epoch: u64,
    /// Current time of the checked node's clock.
    pub wall: UnixMillis,
    /// Latest time that the node's clock has shown since the newly accepted writes arrived.
    ///
    /// A replica may accept a write some time after its arrival. The timestamp of the write may be
    /// later than this time by at most the clock bound.
    pub latest_since_write_arrival: UnixMillis,
    /// Latest time that the node's clock has ever shown.
    pub latest_on_node: UnixMillis,
    /// Latest time that any clock has ever shown.
    pub latest_on_any_node: UnixMillis,
}

/// Clocks at the time when a client reads from a replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReadings {
    /// Current time of the node's clock.
    pub now: UnixMillis,
    /// Latest time that the node's clock has ever shown.
    pub latest_on_node: UnixMillis,
    /// Latest time that any clock has ever shown.
    pub latest_on_any_node: UnixMillis,
}

/// Changes in a replica since its previous check. The simulator counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaChanges {
    /// True if the replica has changed since the last check.
    pub has_changed: bool,
    /// True if the replica has dropped an entry without a replacement.
    pub has_dropped: bool,
    /// True if the replica has just begun to serve clients.
    pub has_joined: bool,
}

impl WriteLog {
    /// Creates an empty log for a cluster with this number of nodes.
    pub fn new(nodes: usize, clock_bound_ms: u64) -> Self {
        // The simulator records all writes and observes all replicas. From both, it derives the
        // oldest write of each key that a replica may still return (`oldest_allowed`), and the
        // writes that a replica must have received before it serves clients (`required_to_join`).
        Self {
            writes: BTreeMap::new(),
            by_key: BTreeMap::new(),
            observed: vec![ObservedReplica::default(); nodes],
            last_stamps: BTreeMap::new(),
            oldest_allowed: BTreeMap::new(),
            required_to_join: BTreeMap::new(),
            clock_bound_ms,
        }
    }

    /// Records a write that the replica on a node has accepted, and checks its stamp.
    pub fn record_write(
        &mut self,
        node: u8,
        key: &QualifiedKey,
        value: Option<Encoded>,
        written: &WriteResult,
        time: SimTime,
    ) -> Result<(), Violation> {
        // A replica has accepted a new write, and has given it a timestamp (*stamp*). The write
        // with the greatest stamp wins. The new stamp must therefore exceed those of all writes
        // that the replica has received, and of all earlier writes of its member.
        let WriteResult { stamp, dot: id, deadline, record, .. } = *written;
        let greatest_received = self.observed[usize::from(node)].greatest_stamp;
        let last_of_member = self.last_stamps.get(&stamp.author.member).copied();
        let greatest_before = last_of_member.max(greatest_received);
        if greatest_before >= Some(stamp) {
            let mut writes = self.writes.iter();
            let earlier = writes.find(|(_, write)| Some(write.stamp) == greatest_before);
            return Err(STAMPS_GROW.broken(format!(
                "{} gave a new write to {key:?} the timestamp {:?}, but an earlier write has {:?}: {}",
                NodeName(node),
                stamp.time.wall,
                earlier.map(|(_, write)| write.stamp.time.wall).unwrap_or_default(),
                earlier.map_or("unknown".to_owned(), |(id, _)| self.write_text(*id))
            )));
        }
        self.last_stamps.insert(stamp.author.member, stamp);

        // The id consists of the author and number of the write. If a crash has undone an earlier
        // write before it was durable, the new one may have the same id.
        self.forget_undone_write(id)?;

        // Only a durable replica has a record to sync. A volatile one has stored the write already.
        let state = if record.is_none() { WriteState::Stored } else { WriteState::Pending };
        let write = Write { key: key.clone(), stamp, deadline, value, node, time, state };
        self.writes.insert(id, write);
        match self.by_key.entry(key.clone()).or_default().insert(stamp, id) {
            None => Ok(()),
            Some(other) => Err(STAMPS_GROW.broken(format!(
                "two writes have the same timestamp: {}; {}",
                self.write_text(other),
                self.write_text(id)
            ))),
        }
    }

    /// Forgets an earlier write with the same id: the author and number that identify a write.
    ///
    /// A crash may undo a write before any other replica has received it. The node then uses the
    /// id for another write.
    fn forget_undone_write(&mut self, id: WriteId) -> Result<(), Violation> {
        // Each node numbers its writes, and the number (a part of the id) identifies a new write.
        // An earlier write may have had the same number only if a crash has undone it before
        // it was durable.
        let Some(write) = self.writes.remove(&id) else { return Ok(()) };

        // The earlier write was not undone if it was stored, or if any replica still has it.
        let is_covered = self.observed.iter().any(|replica| replica.coverage.covers(id));
        if write.state == WriteState::Stored || is_covered {
            let member = MemberName(id.author.member.0);
            self.writes.insert(id, write);
            return Err(STAMPS_GROW.broken(format!(
                "{member} uses the number {} again, which identifies this write: {}",
                id.counter,
                self.write_text(id)
            )));
        }

        if let Some(writes) = self.by_key.get_mut(&write.key) {
            writes.remove(&write.stamp);
        }
        Ok(())
    }

    /// Records that a replica has acknowledged a write to its client, and checks that it still has
    /// the write.
    pub fn acknowledge(&mut self, node: u8, id: WriteId) -> Result<(), Violation> {
        self.observed[usize::from(node)].acknowledged.push(id);
        let write = self.writes.get_mut(&id).expect("the write is recorded");
        write.state = WriteState::Stored;
        self.check_acknowledged(node, &[id])
    }

    /// Records that the replica on a node has lost all or part of its state.
    pub fn record_lost_state(&mut self, node: u8, listed_nodes: &BTreeSet<u8>) {
        self.observed[usize::from(node)] = ObservedReplica::default();
        for write in self.writes.values_mut().filter(|write| write.node == node) {
            write.state = WriteState::Lost;
        }
        self.forget_lost_writes(listed_nodes);
    }

    /// Forgets the stamp of a member's latest write, because the member has lost its disk.
    ///
    /// The timestamps of a member's writes normally grow. But only the disk contained a limit after
    /// which they would continue, so the next write may have an earlier timestamp than the latest.
    pub fn forget_last_stamp(&mut self, member: MemberId) {
        self.last_stamps.remove(&member);
    }

    /// Allows older values of a key again if all members have lost the newer write.
    ///
    /// Call this after a change of the member list. `listed_nodes` are the nodes on the new list.
    pub fn forget_lost_writes(&mut self, listed_nodes: &BTreeSet<u8>) {
        // Once all members have received a write, no replica may return an older value of its key.
        // This rule ends if all members have lost the write, for example together with their disks.
        let observed = &self.observed;
        self.oldest_allowed.retain(|_, (_, id)| {
            let mut replicas = listed_nodes.iter().map(|node| &observed[usize::from(*node)]);
            replicas.any(|replica| replica.coverage.covers(*id))
        });
        self.reset_required_to_join(listed_nodes);
    }

    /// Allows new replicas to serve clients without certain writes, if no member is left that could
    /// send them these writes.
    fn reset_required_to_join(&mut self, listed_nodes: &BTreeSet<u8>) {
        // A replica *joins* once it has fetched the data of the other members, and then serves
        // clients.
        let mut replicas = listed_nodes.iter().map(|node| &self.observed[usize::from(*node)]);
        let is_any_joined = replicas.any(|replica| replica.has_joined);
        if !is_any_joined {
            self.required_to_join.clear();
        }
    }

    /// Checks the replica on a node after a step. Returns what has changed since the last call.
    pub fn check_replica(
        &mut self,
        node: u8,
        replica: &Replica,
        conditions: &Conditions<'_>,
    ) -> Result<ReplicaChanges, Violation> {
        // After each event that a node has handled, the simulator compares its replica with all
        // recorded writes. Most events do not change the replica, so there is nothing to check.
        let observed = &mut self.observed[usize::from(node)];
        observed.epoch = replica.epoch();
        if !observed.differs_from(replica) {
            return Ok(ReplicaChanges::default());
        }

        // A replica that has lost data continues as a new author of writes, and may have fewer of
        // them. It must still have the acknowledged ones, unless the simulator has removed them
        // from its disk.
        let author = replica.author();
        let is_new_author = observed.author != Some(author);
        if is_new_author {
            let before = std::mem::take(observed);
            observed.author = Some(author);
            observed.epoch = before.epoch;
            observed.acknowledged = before.acknowledged;
            self.reset_required_to_join(conditions.listed_nodes);
        }
        let has_joined = replica.shows().is_ok();
        let observed = &mut self.observed[usize::from(node)];
        let has_just_joined = has_joined && !observed.has_joined;
        observed.has_joined = has_joined;

        // Check the writes that the replica has received since the last call.
        let newly_covered = self.record_coverage(node, replica.coverage())?;
        let latest_clock = if is_new_author {
            // A new author starts with writes that arrived at an unknown time.
            conditions.latest_on_node
        } else {
            conditions.latest_since_write_arrival
        };
        self.check_future(node, &newly_covered, latest_clock)?;
        if is_new_author {
            self.check_acknowledged(node, &self.observed[usize::from(node)].acknowledged)?;
        }

        // A replica that has not joined serves no clients, so its entries may still be wrong.
        let dropped = self.record_entries(node, replica);
        if has_joined {
            self.check_entries(node, replica, conditions)?;
            if has_just_joined {
                self.check_joiner(node, conditions)?;
            }
            self.forbid_older_values(node, &newly_covered, &dropped, conditions);
            self.check_dropped(node, &dropped, conditions)?;
            self.check_no_older_value(node, replica, conditions)?;
            self.check_equal(node, conditions)?;
        }
        let has_dropped = !dropped.is_empty();
        Ok(ReplicaChanges { has_changed: true, has_dropped, has_joined: has_just_joined })
    }

    /// Records which writes a replica has received. Returns those that are new since the last call.
    fn record_coverage(
        &mut self,
        node: u8,
        coverage: &WriteIdSet,
    ) -> Result<Vec<WriteId>, Violation> {
        // The coverage of a replica is the set of all writes that it has received, including those
        // that newer ones have replaced. A replica must not forget any of them.
        let observed = &mut self.observed[usize::from(node)];
        let lost = observed.coverage.difference(coverage);
        if !lost.is_empty() {
            return Err(COVERED_WRITE_IS_KEPT.broken(format!(
                "{} no longer knows writes that it had known: {}",
                NodeName(node),
                self.writes_text(&lost)
            )));
        }

        // The set consists of ranges, because each author numbers its writes consecutively. The
        // author and the number together identify a write.
        let mut newly_covered = Vec::new();
        for (author, (first, last)) in coverage.difference(&observed.coverage).ranges() {
            for counter in first..=last {
                let id = WriteId { author, counter };
                let Some(write) = self.writes.get(&id) else {
                    return Err(COVERED_WRITE_IS_KEPT.broken(format!(
                        "{} claims to know {}",
                        NodeName(node),
                        self.write_text(id)
                    )));
                };
                let covered = (write.stamp, id);
                let newest = observed.newest_covered.entry(write.key.clone()).or_insert(covered);
                *newest = covered.max(*newest);
                observed.greatest_stamp = observed.greatest_stamp.max(Some(write.stamp));
                newly_covered.push(id);
            }
        }
        observed.coverage = coverage.clone();
        Ok(newly_covered)
    }

    /// Records the replica's entries. Returns those that it has dropped without a replacement.
    fn record_entries(&mut self, node: u8, replica: &Replica) -> Vec<(QualifiedKey, Stamp)> {
        // A replica contains one entry for each key: its value, or a tombstone after a delete. Once
        // all members know of the delete, the replica may drop the tombstone.
        let observed = &mut self.observed[usize::from(node)];
        let map = replica.map();
        let key_and_stamp = |entry: &Entry| (entry.key(), entry.stamp());
        let is_permanent = |entry: &&Entry| !entry.is_delete() && entry.deadline().is_none();

        observed.trie_root = map.trie().root();
        observed.permanent_values = map.iter().filter(is_permanent).map(key_and_stamp).collect();

        // The replica has dropped all earlier entries whose key it no longer contains.
        let entries = map.iter().map(key_and_stamp).collect();
        let entries_before = std::mem::replace(&mut observed.entries, entries);
        let is_dropped = |(key, _): &(QualifiedKey, Stamp)| !observed.entries.contains_key(key);
        entries_before.into_iter().filter(is_dropped).collect()
    }

    /// Returns true if the write is a delete, or has expired by every clock.
    ///
    /// `latest` is the latest time that any clock has shown.
    fn is_tombstone(&self, write: &Write, latest: UnixMillis) -> bool {
        let has_passed = |deadline: UnixMillis| deadline.after(self.clock_bound_ms) <= latest;
        write.value.is_none() || write.deadline.is_some_and(has_passed)
    }

    /// Finds writes that make all older values of their key invalid for good, and records them.
    ///
    /// These are writes that all members have received, and deletes whose tombstone a member has
    /// dropped.
    fn forbid_older_values(
        &mut self,
        node: u8,
        newly_covered: &[WriteId],
        dropped_tombstones: &[(QualifiedKey, Stamp)],
        conditions: &Conditions<'_>,
    ) {
        // The replica on this node has just received some writes. If all other members have one of
        // them too, no replica may return an older value of its key from now on.
        for id in newly_covered {
            if self.have_all_received(*id, conditions) {
                self.forbid_values_before(*id);
            }
        }

        // A replica may drop the tombstone of a deleted key only if all members have received the
        // delete. So after that, too, no replica may return the old value. Removed nodes do not
        // count, because they use an old list of members.
        let is_member = conditions.listed_nodes.contains(&node);
        for (key, stamp) in dropped_tombstones {
            if is_member && let Some(delete) = self.find_id(key, *stamp) {
                self.forbid_values_before(delete);
            }
        }
    }

    /// Returns true if the replicas of all members have received a write.
    fn have_all_received(&self, id: WriteId, conditions: &Conditions<'_>) -> bool {
        conditions.listed_nodes.iter().all(|node| {
            let replica = &self.observed[usize::from(*node)];
            replica.has_joined && replica.epoch == conditions.epoch && replica.coverage.covers(id)
        })
    }

    /// Records that no replica may return an older value than this write any more.
    fn forbid_values_before(&mut self, id: WriteId) {
        let Write { key, stamp, .. } = &self.writes[&id];
        let oldest = self.oldest_allowed.entry(key.clone()).or_insert((*stamp, id));
        *oldest = (*oldest).max((*stamp, id));

        // A new replica must receive this write, or a newer one, before it serves clients.
        let required = self.required_to_join.entry(key.clone()).or_insert(*stamp);
        *required = (*required).max(*stamp);
    }

    /// Returns the identifier of the write with this key and stamp, or None if no replica has
    /// accepted one.
    fn find_id(&self, key: &QualifiedKey, stamp: Stamp) -> Option<WriteId> {
        self.by_key.get(key)?.get(&stamp).copied()
    }
}
