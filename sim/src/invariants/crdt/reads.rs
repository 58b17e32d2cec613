//! Checks of the values that replicas return to clients.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, Stamp, VisibleValue, WriteId};
use plimsoll::kv::QualifiedKey;

use super::promises::{READS_OWN_WRITES, READS_THE_NEWEST, READS_WHAT_WAS_WRITTEN};
use super::{ClockReadings, Write, WriteLog};
use crate::invariants::Violation;
use crate::names::NodeName;

impl WriteLog {
    /// Checks the result of a read against the recorded writes.
    ///
    /// `result` is None if the read found no value. `last_seen` is the greatest stamp of the key
    /// that the client has seen at this replica. `latest` is the latest time that any clock has
    /// shown.
    pub fn check_read(
        &self,
        key: &QualifiedKey,
        result: Option<&VisibleValue>,
        last_seen: Option<Stamp>,
        latest: UnixMillis,
    ) -> Result<(), Violation> {
        // A client has read a key from a replica. The simulator has recorded all writes, and
        // compares the result with them.
        let Some(result) = result else { return self.check_absent(key, last_seen, latest) };

        // The timestamp (*stamp*) identifies the write. Its value and deadline must have arrived
        // unchanged.
        let write = self.find_id(key, result.stamp).map(|id| &self.writes[&id]);
        let is_as_written = write.is_some_and(|write| {
            write.deadline == result.deadline && write.value.as_ref() == Some(&result.value)
        });
        if !is_as_written {
            return Err(READS_WHAT_WAS_WRITTEN.broken(format!(
                "a client read {key:?} = {:?} with the deadline {:?}, but the write was: {}{}",
                result.value.decode(),
                result.deadline,
                self.stamp_text(key, Some(result.stamp)),
                self.key_history(key)
            )));
        }

        // At the same replica, a client must not see an older value than before.
        if Some(result.stamp) < last_seen {
            return Err(READS_OWN_WRITES.broken(format!(
                "a client read an old value: {}. It had already seen a newer write at this replica: {}{}",
                self.stamp_text(key, Some(result.stamp)),
                self.stamp_text(key, last_seen),
                self.key_history(key)
            )));
        }
        Ok(())
    }

    /// Checks that a delete or an expiry explains why a client found no value.
    ///
    /// `last_seen` is the greatest stamp of the key that the client has seen at this replica.
    fn check_absent(
        &self,
        key: &QualifiedKey,
        last_seen: Option<Stamp>,
        latest: UnixMillis,
    ) -> Result<(), Violation> {
        // A client has read a key from a replica and found no value. That is right if it has never
        // seen a value of the key.
        let Some(last_seen) = last_seen else { return Ok(()) };

        // It is also right if the last write that the client saw, or a newer one, is a delete or
        // has expired.
        let is_deleted_or_expired = |id: &WriteId| {
            let write = &self.writes[id];
            write.value.is_none() || write.deadline.is_some_and(|deadline| deadline <= latest)
        };
        if let Some(writes) = self.by_key.get(key)
            && writes.range(last_seen..).any(|(_, id)| is_deleted_or_expired(id))
        {
            return Ok(());
        }
        Err(READS_OWN_WRITES.broken(format!(
            "a client found no value of {key:?}, but it had seen one at this replica: {}{}",
            self.stamp_text(key, Some(last_seen)),
            self.key_history(key)
        )))
    }

    /// Checks that a replica returns the newest write of a key that it has received.
    ///
    /// `result` is None if the replica returns no value. Returns true if this is because the newest
    /// value has expired.
    pub fn check_newest(
        &self,
        (node, replica): (u8, &Replica),
        key: &QualifiedKey,
        result: Option<&VisibleValue>,
        clocks: ClockReadings,
    ) -> Result<bool, Violation> {
        // A client has read a key from a replica. The simulator has recorded all writes, and knows
        // the newest one of the key that this replica has received. The replica must return it,
        // unless it is a delete or has expired.
        let observed = &self.observed[usize::from(node)];
        let newest = observed.newest_covered.get(key).map(|(_, id)| &self.writes[id]);
        let has_expired = newest.is_some_and(|write| self.has_expired(write, replica, clocks));
        let is_right = match result {
            Some(result) => {
                let is_newest = newest.is_some_and(|write| write.stamp == result.stamp);
                is_newest && result.deadline.is_none_or(|deadline| deadline > clocks.now)
            }
            None => has_expired || newest.is_none_or(|write| write.value.is_none()),
        };
        if is_right {
            // The caller counts the reads that found no value because it had expired.
            let is_missing_because_expired = result.is_none() && has_expired;
            return Ok(is_missing_because_expired);
        }
        Err(READS_THE_NEWEST.broken(format!(
            "{} returns {} when its clock shows {:?}. The newest write that it knows: {}{}",
            NodeName(node),
            self.stamp_text(key, result.map(|result| result.stamp)),
            clocks.now,
            self.stamp_text(key, observed.newest_covered_stamp(key)),
            self.key_history(key)
        )))
    }

    /// Returns true if this write has a value that the replica need not return any more, because
    /// the deadline of the value has passed.
    fn has_expired(&self, write: &Write, replica: &Replica, clocks: ClockReadings) -> bool {
        // A value expires when the clock of the replica's node has passed the deadline.
        let has_expired_here =
            write.deadline.is_some_and(|deadline| deadline <= clocks.latest_on_node);

        // If the clock of another node is ahead, that node may remove the value from all replicas
        // even earlier.
        let entry = replica.map().entry(&write.key);
        let is_removed = entry.is_none_or(|entry| entry.value().is_none());
        let has_expired_elsewhere = self.is_tombstone(write, clocks.latest_on_any_node);
        write.value.is_some() && (has_expired_here || is_removed && has_expired_elsewhere)
    }
}
