//! A replica contains the newest received write of each key, and nothing that no client wrote.
//!
//! Other replicas do not send a received write again, so a missing write would stay missing.
//! Checked whenever a replica changes; its entries only after it has joined.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, WriteId, WriteIdSet};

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

    pub(super) fn check_has_newest_writes(
        &self,
        node: u8,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        // For each key, the replica's entry must come from the newest write that it has received.
        let replica = self.observed_replica(node);
        for (key, (newest_timestamp, newest_id)) in &replica.newest_received {
            let entry_timestamp = replica.entries.get(key).copied();
            if entry_timestamp == Some(*newest_timestamp) {
                continue;
            }

            // The entry may be missing if it was a tombstone or an expired value.
            let newest_write = &self.writes[newest_id];
            let may_be_dropped = self.is_delete_or_long_expired(newest_write, fastest_clock_time);
            if entry_timestamp.is_none() && may_be_dropped {
                continue;
            }

            let node = NodeName(node);
            let write = self.describe_write(*newest_id);
            let entry = self.describe_write_at(key, entry_timestamp);
            let history = self.describe_key_history(key);
            return Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
                "{node} has received this write: {write}. But it contains {entry}{history}"
            )));
        }
        Ok(())
    }

    pub(super) fn check_entries_match_writes(
        &self,
        node: u8,
        replica: &Replica,
    ) -> Result<(), Violation> {
        for entry in replica.map().iter() {
            // Each entry must equal a recorded write, and the replica must have received its key.
            let key = entry.key();
            let matches_write = self.writes.get(&entry.write_id()).is_some_and(|write| {
                write.key == key
                    && write.timestamp == entry.stamp()
                    && write.deadline == entry.deadline()
            });
            let has_received_key = self.observed_replica(node).newest_received.contains_key(&key);
            if !matches_write || !has_received_key {
                let node = NodeName(node);
                let write = self.describe_write(entry.write_id());
                let history = self.describe_key_history(&key);
                return Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
                    "{node} contains {entry:?}, but the write was {write}{history}"
                )));
            }
        }
        Ok(())
    }

    fn is_delete_or_long_expired(&self, write: &Write, fastest_clock_time: UnixMillis) -> bool {
        let has_passed = |deadline| self.earliest_removal_time(deadline) <= fastest_clock_time;
        write.is_delete() || write.deadline.is_some_and(has_passed)
    }
}
