//! A replica contains the newest received write of each key, and nothing that no client wrote.
//!
//! Other replicas do not send a received write again, so a missing write would stay missing.
//! Checked whenever a replica changes; its entries only after it has joined.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Entry, WriteId, WriteIdSet};
use plimsoll::kv::QualifiedKey;

use super::observed::EntryChanges;
use super::{Promise, Violation, Write, WriteLog, write_ids};
use crate::names::NodeName;

pub(crate) const REPLICA_MATCHES_RECEIVED_WRITES: Promise = Promise {
    name: "covered write is kept",
    sentence: "a joined replica contains the newest write that it knows of each key, unless it has \
               dropped that write as a tombstone; until a replica loses its data, it never forgets \
               that it has received a write",
};

impl WriteLog {
    /// Records which writes a replica has received, and returns the ids of those that are new.
    pub(super) fn record_received_writes(
        &mut self,
        node: u8,
        received_now: &WriteIdSet,
    ) -> Result<Vec<WriteId>, Violation> {
        // A replica must never forget that it has received a write.
        let received_before = &self.observed_replica(node).received_writes;
        let forgotten = received_before.difference(received_now);
        if !forgotten.is_empty() {
            return Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
                "{} no longer knows writes that it had known: {}",
                NodeName(node),
                self.describe_writes(&forgotten)
            )));
        }

        // Each newly received id must belong to a write that a client has really made.
        let new_ids = received_now.difference(received_before);
        let observed_replica = &mut self.observed_replicas[usize::from(node)];
        for id in write_ids(&new_ids) {
            let Some(write) = self.writes.get(&id) else {
                return Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
                    "{} claims to know {}",
                    NodeName(node),
                    self.describe_write(id)
                )));
            };
            observed_replica.record_received_write(write);
        }
        observed_replica.received_writes = received_now.clone();
        Ok(write_ids(&new_ids).collect())
    }

    /// Checks every key of a replica. `fastest_clock_time` is the highest reading of any clock.
    pub(super) fn check_all_entries(
        &self,
        node: u8,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        let replica = self.observed_replica(node);
        for key in replica.newest_received.keys() {
            self.check_has_newest_write(node, key, fastest_clock_time)?;
        }
        replica.entries.values().try_for_each(|entry| self.check_entry_was_written(node, entry))
    }

    /// Checks the keys that have received a write or whose entry has changed since the last check.
    pub(super) fn check_changed_entries(
        &self,
        node: u8,
        new_writes: &[WriteId],
        changes: &EntryChanges,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        for write_id in new_writes {
            self.check_has_newest_write(node, &self.writes[write_id].key, fastest_clock_time)?;
        }
        for (key, _timestamp) in &changes.dropped {
            self.check_has_newest_write(node, key, fastest_clock_time)?;
        }
        for entry in &changes.written {
            self.check_has_newest_write(node, &entry.key(), fastest_clock_time)?;
            self.check_entry_was_written(node, entry)?;
        }
        Ok(())
    }

    fn check_has_newest_write(
        &self,
        node: u8,
        key: &QualifiedKey,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        // The replica's entry must come from the newest write of the key that it has received.
        let replica = self.observed_replica(node);
        let Some(&(newest_timestamp, newest_id)) = replica.newest_received.get(key) else {
            return Ok(());
        };
        let entry_timestamp = replica.entries.get(key).map(Entry::stamp);
        let is_correct = match entry_timestamp {
            Some(timestamp) => timestamp == newest_timestamp,
            // The replica may have dropped a tombstone or an expired value.
            None => self.is_delete_or_long_expired(&self.writes[&newest_id], fastest_clock_time),
        };
        if is_correct {
            return Ok(());
        }

        let node = NodeName(node);
        let write = self.describe_write(newest_id);
        let entry = self.describe_write_at(key, entry_timestamp);
        let history = self.describe_key_history(key);
        Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
            "{node} has received this write: {write}. But it contains {entry}{history}"
        )))
    }

    fn check_entry_was_written(&self, node: u8, entry: &Entry) -> Result<(), Violation> {
        // The entry must equal a client's write, and the replica must have received its key.
        let key = entry.key();
        let matches_write = self.writes.get(&entry.write_id()).is_some_and(|write| {
            write.key == key
                && write.timestamp == entry.stamp()
                && write.deadline == entry.deadline()
        });
        let has_received_key = self.observed_replica(node).newest_received.contains_key(&key);
        if matches_write && has_received_key {
            return Ok(());
        }

        let node = NodeName(node);
        let write = self.describe_write(entry.write_id());
        let history = self.describe_key_history(&key);
        Err(REPLICA_MATCHES_RECEIVED_WRITES
            .broken(format!("{node} contains {entry:?}, but the write was {write}{history}")))
    }

    fn is_delete_or_long_expired(&self, write: &Write, fastest_clock_time: UnixMillis) -> bool {
        let has_passed = |deadline| self.earliest_removal_time(deadline) <= fastest_clock_time;
        write.is_delete() || write.deadline.is_some_and(has_passed)
    }
}
