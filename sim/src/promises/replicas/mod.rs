//! Promises of CRDT replicas.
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
//! - A write is *fully replicated* once all members have received it, or once a member has dropped
//!   it as a tombstone.

pub(super) mod acknowledged_is_kept;
pub(super) mod assumed_coverage_is_right;
pub(super) mod collected_after_healing;
pub(super) mod covered_write_is_kept;
pub(super) mod deletes_are_known;
pub(super) mod equal_coverage;
pub(super) mod no_alarm;
pub(super) mod nothing_comes_back;
pub(super) mod nothing_from_the_future;
pub(super) mod reads_own_writes;
pub(super) mod reads_the_newest;
pub(super) mod reads_what_was_written;
pub(super) mod rejected_write_has_no_effect;
pub(super) mod replicas_converge;
pub(super) mod seen_after_healing;
pub(super) mod serves_after_healing;
pub(super) mod stamps_grow;

mod observed;
#[cfg(madsim)]
mod production;
mod text;
mod write;

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, Stamp, VisibleValue, WriteId, WriteIdSet};
use plimsoll::kv::QualifiedKey;

use super::{Promise, Violation};
use observed::{ObservedReplica, serves_clients};
use write::{Write, WriteState};

/// Without it, a healthy cluster could refuse writes. `sim/src/world/replicas/clocks.rs` tracks the
/// clock reports that each replica has received, and checks each rejection.
pub(crate) const REJECTION_IS_JUSTIFIED: Promise = Promise {
    name: "clocks reject for a reason",
    sentence: "a replica rejects a write because of clocks only if a clock is or was wrong, a delayed \
               message reported an old time, or its reserved range of time is not durable yet",
};

/// Without it, one wrong clock could delete values. `sim/src/world/replicas/clocks.rs` tracks the
/// clock reports that the volatile replica has received, and checks its expiry after each step.
pub(crate) const NO_EARLY_CRDT_EXPIRY: Promise = Promise {
    name: "one clock expires nothing",
    sentence: "a replica that knows other nodes' clocks expires nothing by a time that is more than the \
               clock bound ahead of all of them",
};

/// Without it, a late push could bring back a deleted value. `sim/src/world/replicas/messages.rs`
/// compares the volatile replica before and after each push.
pub(crate) const UNJOINED_REPLICA_IGNORES_PUSHES: Promise = Promise {
    name: "unjoined replica ignores pushes",
    sentence: "a replica that has not joined accepts only writes that it has requested",
};

/// Without it, a replica that can't join could fill the network with its requests.
/// `sim/src/world/replicas/drive.rs` counts the exchanges.
pub(crate) const EXCHANGES_ARE_PACED: Promise = Promise {
    name: "exchanges are paced",
    sentence: "between two ticks, a replica starts at most four exchanges for each node",
};

/// Records all client writes to a cluster's CRDT replicas, and checks the replicas against them.
#[derive(Debug)]
pub(crate) struct WriteLog {
    writes: BTreeMap<WriteId, Write>,
    /// Writes of each key in the order of their timestamps.
    writes_by_key: BTreeMap<QualifiedKey, BTreeMap<Stamp, WriteId>>,
    /// Last observed state of the replica on each node.
    observed_replicas: Vec<ObservedReplica>,
    last_timestamps: stamps_grow::LastTimestamps,
    replicated_writes: nothing_comes_back::ReplicatedWrites,
    required_to_join: deletes_are_known::RequiredToJoin,
    /// Largest tolerated difference between the clocks of two nodes, in milliseconds.
    max_clock_skew_ms: u64,
}

/// Current members and clock readings of the cluster, as input for checking a CRDT replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MembersAndClocks<'a> {
    /// Indexes of the nodes that are currently members.
    pub listed_nodes: &'a BTreeSet<u8>,
    /// Version of the cluster's member list, which grows with each membership change.
    pub epoch: u64,
    /// Current wall-clock time on the node whose CRDT replica is being checked.
    pub wall: UnixMillis,
    /// Highest reading of the node's clock since the writes that are being checked arrived.
    ///
    /// This exceeds the current reading if the clock has jumped back.
    pub highest_since_write_arrival: UnixMillis,
    /// Highest time that the node's clock has ever shown.
    pub highest_on_node: UnixMillis,
    /// Highest time that any clock has ever shown.
    pub highest_on_any_node: UnixMillis,
}

/// Flags that show how a CRDT replica has changed since the simulator last checked it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaChanges {
    pub has_changed: bool,
    pub has_dropped_tombstone: bool,
    pub has_joined: bool,
}

impl WriteLog {
    pub fn new(node_count: usize, max_clock_skew_ms: u64) -> Self {
        Self {
            writes: BTreeMap::new(),
            writes_by_key: BTreeMap::new(),
            observed_replicas: vec![ObservedReplica::default(); node_count],
            last_timestamps: Default::default(),
            replicated_writes: Default::default(),
            required_to_join: Default::default(),
            max_clock_skew_ms,
        }
    }

    /// Checks the invariants of a CRDT replica after an event, and returns how it has changed.
    pub fn check_replica(
        &mut self,
        node: u8,
        replica: &Replica,
        cluster: &MembersAndClocks<'_>,
    ) -> Result<ReplicaChanges, Violation> {
        let observed = &mut self.observed_replicas[usize::from(node)];
        observed.epoch = replica.epoch();
        if !observed.differs_from(replica) {
            return Ok(ReplicaChanges::default());
        }

        // A replica that has lost data continues under a new author id, possibly with fewer writes.
        let member_nodes = cluster.listed_nodes;
        let is_new_author = observed.author != Some(replica.author());
        if is_new_author {
            observed.reset_for_new_author(replica.author());
            self.drop_unsatisfiable_join_requirements(member_nodes);
        }
        let observed = &mut self.observed_replicas[usize::from(node)];
        let has_just_joined = serves_clients(replica) && !observed.serves_clients;
        observed.serves_clients = serves_clients(replica);

        let new_ids = self.record_received_writes(node, replica.received_writes())?;
        if is_new_author {
            // A new author starts with writes that may have arrived at any earlier time.
            self.check_no_future_write(node, &new_ids, cluster.highest_on_node)?;
            self.check_has_acknowledged_writes(node, &self.observed_replica(node).acknowledged)?;
        } else {
            self.check_no_future_write(node, &new_ids, cluster.highest_since_write_arrival)?;
        }
        let changes = self.observed_replicas[usize::from(node)].update_entries(replica);

        // No client can read the entries before the replica has joined.
        if serves_clients(replica) {
            if has_just_joined {
                self.check_all_entries(node, cluster.highest_on_any_node)?;
                self.check_newly_joined(node, member_nodes)?;
            } else {
                self.check_changed_entries(node, &new_ids, &changes, cluster.highest_on_any_node)?;
            }
            self.record_fully_replicated_writes(
                node,
                &new_ids,
                &changes.dropped,
                member_nodes,
                cluster.epoch,
            );
            self.check_dropped_tombstones(node, &changes.dropped, member_nodes)?;
            self.check_no_older_value(node, replica, member_nodes, cluster.wall)?;
            self.check_equal_values(node, member_nodes)?;
        }
        let has_dropped_tombstone = !changes.dropped.is_empty();
        Ok(ReplicaChanges { has_changed: true, has_dropped_tombstone, has_joined: has_just_joined })
    }

    /// Checks that a read returns a value that was really written, and that the value is not stale.
    ///
    /// `last_seen_timestamp` belongs to the newest value that the client has seen at this replica.
    /// `fastest_clock_time` is the highest reading of any clock, and decides what may have expired.
    pub fn check_read(
        &self,
        key: &QualifiedKey,
        result: Option<&VisibleValue>,
        last_seen_timestamp: Option<Stamp>,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        let Some(result) = result else {
            return self.check_absence_is_justified(key, last_seen_timestamp, fastest_clock_time);
        };
        self.check_was_written(key, result)?;
        self.check_not_older(key, result, last_seen_timestamp)
    }

    /// Checks at the end of a run that all replicas have converged, and have lost no stored write.
    pub fn check_converged(&self, replicas: &[(u8, &Replica)]) -> Result<(), Violation> {
        let Some((first_node, first_replica)) = replicas.first() else { return Ok(()) };
        for (node, replica) in replicas {
            serves_after_healing::check_has_joined(*node, replica)?;
            self.check_same_replica((*node, replica), (*first_node, first_replica))?;
            collected_after_healing::check_has_no_tombstones(*node, replica)?;
        }

        // The replicas agree, but they could agree on wrong data. Check the first on behalf of all.
        for key in self.writes_by_key.keys() {
            self.check_newest_write_won(key, first_replica, replicas)?;
        }
        Ok(())
    }

    /// Returns the latest time among the timestamps and expiry deadlines of all writes.
    ///
    /// At the end of a run, the simulator advances all clocks to at least this time, so that no
    /// write lies in the future.
    pub fn latest_instant(&self) -> UnixMillis {
        let mut latest = UnixMillis(0);
        for write in self.writes.values() {
            latest = latest.max(write.wall_clock_time()).max(write.deadline.unwrap_or_default());
        }
        latest
    }

    /// Records that the CRDT replica on a node has lost some or all of its data.
    pub fn record_lost_state(&mut self, node: u8, member_nodes: &BTreeSet<u8>) {
        self.observed_replicas[usize::from(node)] = ObservedReplica::default();
        for write in self.writes.values_mut().filter(|write| write.node == node) {
            write.state = WriteState::Lost;
        }
        self.forget_lost_writes(member_nodes);
    }

    fn record_fully_replicated_writes(
        &mut self,
        node: u8,
        newly_received: &[WriteId],
        dropped_tombstones: &[(QualifiedKey, Stamp)],
        member_nodes: &BTreeSet<u8>,
        member_list_version: u64,
    ) {
        for write_id in newly_received {
            if self.have_all_members_received(*write_id, member_nodes, member_list_version) {
                self.mark_fully_replicated(*write_id);
            }
        }

        // A member drops a tombstone only once all members have received the delete. A removed node
        // proves nothing, because its member list may be outdated.
        if !member_nodes.contains(&node) {
            return;
        }
        for (key, timestamp) in dropped_tombstones {
            if let Some(delete_id) = self.find_write_id(key, *timestamp) {
                self.mark_fully_replicated(delete_id);
            }
        }
    }

    fn have_all_members_received(&self, id: WriteId, members: &BTreeSet<u8>, epoch: u64) -> bool {
        members.iter().all(|node| {
            let replica = self.observed_replica(*node);
            let has_current_member_list = replica.epoch == epoch;
            replica.serves_clients && has_current_member_list && replica.has_received(id)
        })
    }

    fn mark_fully_replicated(&mut self, id: WriteId) {
        let Write { key, timestamp, .. } = &self.writes[&id];
        self.replicated_writes.record(key, *timestamp, id);
        self.required_to_join.record(key, *timestamp);
    }

    fn observed_replica(&self, node: u8) -> &ObservedReplica {
        &self.observed_replicas[usize::from(node)]
    }

    fn replicas_serving_clients(
        &self,
        nodes: &BTreeSet<u8>,
    ) -> impl Iterator<Item = (u8, &ObservedReplica)> {
        let replicas = nodes.iter().map(|node| (*node, self.observed_replica(*node)));
        replicas.filter(|(_, replica)| replica.serves_clients)
    }

    /// Returns a value's deadline plus the clock skew. From then on, any node may delete the value.
    fn earliest_removal_time(&self, deadline: UnixMillis) -> UnixMillis {
        deadline.after(self.max_clock_skew_ms)
    }

    fn find_write(&self, key: &QualifiedKey, timestamp: Stamp) -> Option<&Write> {
        self.find_write_id(key, timestamp).map(|id| &self.writes[&id])
    }

    fn find_write_id(&self, key: &QualifiedKey, timestamp: Stamp) -> Option<WriteId> {
        self.writes_by_key.get(key)?.get(&timestamp).copied()
    }
}

fn write_ids(set: &WriteIdSet) -> impl Iterator<Item = WriteId> {
    set.ranges().flat_map(|(author, (first_counter, last_counter))| {
        (first_counter..=last_counter).map(move |counter| WriteId { author, counter })
    })
}
