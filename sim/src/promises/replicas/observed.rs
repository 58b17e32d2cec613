//! State of a CRDT replica, as the simulator last observed it. The introduction of [`super`]
//! explains the terms.

use std::collections::BTreeMap;

use plimsoll::crdt::{Author, Entry, Replica, Stamp, WriteId, WriteIdSet};
use plimsoll::kv::QualifiedKey;

use super::Write;

/// State of a CRDT replica as the simulator last saw it. The state is kept while the node is down.
#[derive(Clone, Debug, Default)]
pub(super) struct ObservedReplica {
    /// Identity under which the replica writes: its member id and incarnation. None until observed.
    pub author: Option<Author>,
    /// Version of the member list that the replica uses. It grows with each change of the members.
    pub epoch: u64,
    /// True if the replica has fetched the data of other members, and serves clients.
    pub serves_clients: bool,
    /// All writes that the replica has received, including those that newer ones have replaced.
    pub received_writes: WriteIdSet,
    /// Hash of all the replica's entries.
    pub entries_hash: u128,
    /// For each key, the newest write that the replica has received.
    pub newest_received: BTreeMap<QualifiedKey, (Stamp, WriteId)>,
    /// Greatest timestamp of all writes that the replica has received.
    pub greatest_timestamp: Option<Stamp>,
    pub entries: BTreeMap<QualifiedKey, Entry>,
    /// Timestamp of each entry that is not a tombstone and never expires.
    pub non_expiring_values: BTreeMap<QualifiedKey, Stamp>,
    /// Ids of the writes that the replica has acknowledged to clients.
    pub acknowledged: Vec<WriteId>,
}

/// Differences between the entries of a replica at two consecutive observations.
#[derive(Debug, Default)]
pub(super) struct EntryChanges {
    /// Entries that are new or have replaced another entry.
    pub written: Vec<Entry>,
    /// Key and timestamp of each entry whose key is gone.
    pub dropped: Vec<(QualifiedKey, Stamp)>,
}

impl ObservedReplica {
    pub fn differs_from(&self, replica: &Replica) -> bool {
        self.author != Some(replica.author())
            || self.serves_clients != serves_clients(replica)
            || self.entries_hash != replica.map().trie().root()
            || self.received_writes != *replica.received_writes()
    }

    pub fn reset_for_new_author(&mut self, author: Author) {
        *self = Self {
            author: Some(author),
            epoch: self.epoch,
            // The replica must still have the writes that it has acknowledged.
            acknowledged: std::mem::take(&mut self.acknowledged),
            ..Self::default()
        };
    }

    pub fn record_received_write(&mut self, write: &Write) {
        let received = (write.timestamp, write.id);
        let newest_of_key = self.newest_received.entry(write.key.clone()).or_insert(received);
        if received > *newest_of_key {
            *newest_of_key = received;
        }

        if self.greatest_timestamp.is_none_or(|greatest| write.timestamp > greatest) {
            self.greatest_timestamp = Some(write.timestamp);
        }
    }

    /// Copies the replica's current entries, and returns how they differ from the previous copy.
    pub fn update_entries(&mut self, replica: &Replica) -> EntryChanges {
        let changes = self.compare_entries(replica);
        self.entries_hash = replica.map().trie().root();
        for (key, _timestamp) in &changes.dropped {
            self.entries.remove(key);
            self.non_expiring_values.remove(key);
        }
        for entry in &changes.written {
            let key = entry.key();
            if entry.is_delete() || entry.deadline().is_some() {
                self.non_expiring_values.remove(&key);
            } else {
                self.non_expiring_values.insert(key.clone(), entry.stamp());
            }
            self.entries.insert(key, entry.clone());
        }
        changes
    }

    fn compare_entries(&self, replica: &Replica) -> EntryChanges {
        // The old and the current entries are both sorted by key, so walk them side by side.
        let mut changes = EntryChanges::default();
        let mut current_entries = replica.map().iter().peekable();
        for (key, old_entry) in &self.entries {
            let is_before_key = |entry: &&Entry| entry.key_bytes() < key.as_bytes();
            while let Some(entry_of_new_key) = current_entries.next_if(is_before_key) {
                changes.written.push(entry_of_new_key.clone());
            }
            match current_entries.next_if(|entry| entry.key_bytes() == key.as_bytes()) {
                Some(entry) if entry == old_entry => {}
                Some(entry) => changes.written.push(entry.clone()),
                None => changes.dropped.push((key.clone(), old_entry.stamp())),
            }
        }
        changes.written.extend(current_entries.cloned());
        changes
    }

    pub fn has_received(&self, id: WriteId) -> bool {
        self.received_writes.contains(id)
    }

    pub fn has_received_write_or_newer(&self, key: &QualifiedKey, timestamp: Stamp) -> bool {
        self.newest_received_timestamp(key).is_some_and(|newest| newest >= timestamp)
    }

    pub fn newest_received_timestamp(&self, key: &QualifiedKey) -> Option<Stamp> {
        self.newest_received.get(key).map(|(timestamp, _)| *timestamp)
    }
}

/// Returns true if a replica has joined the cluster and accepts reads.
pub(super) fn serves_clients(replica: &Replica) -> bool {
    replica.check_readable().is_ok()
}
