//! State of a CRDT replica, as the simulator last observed it. The introduction of [`super`]
//! explains the terms.

use std::collections::BTreeMap;

use plimsoll::crdt::{Author, Entry, Replica, Stamp, WriteId, WriteIdSet};
use plimsoll::kv::QualifiedKey;

use super::Write;

/// State of a CRDT replica when the simulator last observed it. This copy remains available while
/// the replica is down.
#[derive(Clone, Debug, Default)]
pub(super) struct ObservedReplica {
    /// Author id that the replica puts on its writes, or None until the simulator first observes
    /// the replica.
    ///
    /// A replica gets a new author id each time it loses data.
    pub author: Option<Author>,
    /// Version of the member list that the replica uses. It grows with each change of the members.
    pub epoch: u64,
    /// True if the replica has fetched the data of other members, and serves clients.
    pub has_joined: bool,
    /// All writes that the replica has received, including those that newer ones have replaced.
    pub received_writes: WriteIdSet,
    /// Hash of all the replica's entries.
    pub entries_hash: u128,
    /// For each key, the newest write that the replica has received.
    pub newest_received: BTreeMap<QualifiedKey, (Stamp, WriteId)>,
    /// Greatest timestamp of all writes that the replica has received.
    pub greatest_timestamp: Option<Stamp>,
    /// Timestamp of the replica's entry for each key.
    pub entries: BTreeMap<QualifiedKey, Stamp>,
    /// Key and timestamp of each entry that is not a tombstone and never expires.
    pub non_expiring_values: Vec<(QualifiedKey, Stamp)>,
    /// Ids of the writes that the replica has acknowledged to clients.
    pub acknowledged: Vec<WriteId>,
}

impl ObservedReplica {
    /// Returns true if the replica has changed since it was last observed.
    pub fn differs_from(&self, replica: &Replica) -> bool {
        self.author != Some(replica.author())
            || self.has_joined != serves_clients(replica)
            || self.entries_hash != replica.map().trie().root()
            || self.received_writes != *replica.received_writes()
    }

    /// Resets the simulator's view of a replica that has lost data and now writes under a new
    /// author id.
    pub fn reset_for_new_author(&mut self, author: Author) {
        *self = Self {
            author: Some(author),
            epoch: self.epoch,
            // The replica must still have the writes that it has acknowledged.
            acknowledged: std::mem::take(&mut self.acknowledged),
            ..Self::default()
        };
    }

    /// Records that the replica has received a write, which may now be the newest write of its key.
    pub fn record_received_write(&mut self, write: &Write) {
        // Writes can arrive in any order, so we keep the write with the greatest timestamp as the
        // newest write of its key.
        let received = (write.timestamp, write.id);
        let newest_of_key = self.newest_received.entry(write.key.clone()).or_insert(received);
        if received > *newest_of_key {
            *newest_of_key = received;
        }

        // Also keep the greatest timestamp across all keys.
        if self.greatest_timestamp.is_none_or(|greatest| write.timestamp > greatest) {
            self.greatest_timestamp = Some(write.timestamp);
        }
    }

    /// Copies the replica's current keys and timestamps into this observation, for the invariant
    /// checks to compare.
    pub fn record_entries(&mut self, replica: &Replica) {
        let map = replica.map();
        let key_and_stamp = |entry: &Entry| (entry.key(), entry.stamp());
        let never_expires = |entry: &&Entry| !entry.is_delete() && entry.deadline().is_none();

        self.entries_hash = map.trie().root();
        self.entries = map.iter().map(key_and_stamp).collect();
        self.non_expiring_values = map.iter().filter(never_expires).map(key_and_stamp).collect();
    }

    /// Returns the entries that the replica has dropped: their keys are in `previous_entries`, but
    /// are now gone.
    pub fn dropped_since(
        &self,
        previous_entries: BTreeMap<QualifiedKey, Stamp>,
    ) -> Vec<(QualifiedKey, Stamp)> {
        previous_entries.into_iter().filter(|(key, _)| !self.entries.contains_key(key)).collect()
    }

    /// Returns a key whose value differs between two replicas, ignoring values that can expire.
    pub fn find_key_with_different_value<'a>(
        &'a self,
        other: &'a Self,
    ) -> Option<&'a QualifiedKey> {
        // Replicas expire values at different times, so we compare only values that never expire.
        // Each value is represented by its key and the timestamp of its write.
        let our_values = &self.non_expiring_values;
        let their_values = &other.non_expiring_values;
        let only_ours = our_values.iter().find(|value| !their_values.contains(value));
        let only_theirs = their_values.iter().find(|value| !our_values.contains(value));
        let (key, _timestamp) = only_ours.or(only_theirs)?;
        Some(key)
    }

    pub fn has_received(&self, id: WriteId) -> bool {
        self.received_writes.contains(id)
    }

    /// Returns true if the replica has received a write of `key` with this timestamp or a later one.
    pub fn has_received_write_or_newer(&self, key: &QualifiedKey, stamp: Stamp) -> bool {
        self.newest_received_stamp(key).is_some_and(|newest| newest >= stamp)
    }

    /// Returns the timestamp of the newest write of `key` that the replica has received.
    pub fn newest_received_stamp(&self, key: &QualifiedKey) -> Option<Stamp> {
        self.newest_received.get(key).map(|(stamp, _)| *stamp)
    }
}

/// Returns true if a replica has joined the cluster and accepts reads.
pub(super) fn serves_clients(replica: &Replica) -> bool {
    replica.check_readable().is_ok()
}
