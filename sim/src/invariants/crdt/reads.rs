//! Checks of the values that replicas return to clients.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, Stamp, VisibleValue, WriteId};
use plimsoll::kv::QualifiedKey;

use super::promises::{READS_OWN_WRITES, READS_THE_NEWEST, READS_WHAT_WAS_WRITTEN};
use super::{ClockReadings, Write, WriteLog};
use crate::invariants::Violation;
use crate::names::NodeName;

impl WriteLog {
    /// Checks that a read returns a value that was written, and not an older one than the client has seen.
    ///
    /// `last_seen_stamp` is the timestamp of the key's newest write that the client has seen at
    /// this replica. `latest_clock_time` is the highest reading of any node's clock so far.
    pub fn check_read(
        &self,
        key: &QualifiedKey,
        result: Option<&VisibleValue>,
        last_seen_stamp: Option<Stamp>,
        latest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        let Some(result) = result else {
            return self.check_absent(key, last_seen_stamp, latest_clock_time);
        };

        // The result must have the value and the deadline of the write with its timestamp.
        let write = self.find_write_id(key, result.stamp).map(|id| &self.writes[&id]);
        let is_as_written = write.is_some_and(|write| {
            write.deadline == result.deadline && write.value.as_ref() == Some(&result.value)
        });
        if !is_as_written {
            return Err(READS_WHAT_WAS_WRITTEN.broken(format!(
                "a client read {key:?} = {:?} with the deadline {:?}, but the write was: {}{}",
                result.value.decode(),
                result.deadline,
                self.describe_stamp(key, Some(result.stamp)),
                self.describe_key_history(key)
            )));
        }

        // At the same replica, a client must not see an older value than before.
        if Some(result.stamp) < last_seen_stamp {
            return Err(READS_OWN_WRITES.broken(format!(
                "a client read an old value: {}. It had already seen a newer write at this replica: {}{}",
                self.describe_stamp(key, Some(result.stamp)),
                self.describe_stamp(key, last_seen_stamp),
                self.describe_key_history(key)
            )));
        }
        Ok(())
    }

    /// Checks that a delete or an expiry explains why a read found no value.
    fn check_absent(
        &self,
        key: &QualifiedKey,
        last_seen_stamp: Option<Stamp>,
        latest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        // The key may be absent if the client has never seen a value.
        let Some(last_seen_stamp) = last_seen_stamp else { return Ok(()) };

        // Otherwise, the last seen write or a newer write must be a delete, or have expired.
        let is_deleted_or_expired = |id: &WriteId| {
            let write = &self.writes[id];
            write.value.is_none()
                || write.deadline.is_some_and(|deadline| deadline <= latest_clock_time)
        };
        if let Some(writes) = self.writes_by_key.get(key)
            && writes.range(last_seen_stamp..).any(|(_, id)| is_deleted_or_expired(id))
        {
            return Ok(());
        }
        Err(READS_OWN_WRITES.broken(format!(
            "a client found no value of {key:?}, but it had seen one at this replica: {}{}",
            self.describe_stamp(key, Some(last_seen_stamp)),
            self.describe_key_history(key)
        )))
    }

    /// Checks that a read returns the newest write of the key that the replica has received.
    ///
    /// Returns true if the read found no value because the value had expired.
    pub fn check_newest(
        &self,
        (node, replica): (u8, &Replica),
        key: &QualifiedKey,
        result: Option<&VisibleValue>,
        clocks: ClockReadings,
    ) -> Result<bool, Violation> {
        // For the coverage report, a passed check returns whether expiry has hidden the value.
        let observed = &self.observed[usize::from(node)];
        let newest = observed.newest_received.get(key).map(|(_, id)| &self.writes[id]);
        let has_expired = newest.is_some_and(|write| self.has_expired(write, replica, clocks));

        // The read must return the newest write, or nothing if that is a delete or has expired.
        let is_correct = match result {
            Some(result) => {
                let is_newest = newest.is_some_and(|write| write.stamp == result.stamp);
                is_newest && result.deadline.is_none_or(|deadline| deadline > clocks.now)
            }
            None => has_expired || newest.is_none_or(|write| write.value.is_none()),
        };
        if is_correct {
            let is_hidden_by_expiry = result.is_none() && has_expired;
            return Ok(is_hidden_by_expiry);
        }
        Err(READS_THE_NEWEST.broken(format!(
            "{} returns {} when its clock shows {:?}. The newest write that it knows: {}{}",
            NodeName(node),
            self.describe_stamp(key, result.map(|result| result.stamp)),
            clocks.now,
            self.describe_stamp(key, observed.newest_received_stamp(key)),
            self.describe_key_history(key)
        )))
    }

    /// Returns true if a replica may treat the value of a write as expired.
    fn has_expired(&self, write: &Write, replica: &Replica, clocks: ClockReadings) -> bool {
        // Only a value with a deadline can expire.
        let (Some(_value), Some(deadline)) = (&write.value, write.deadline) else { return false };

        // The replica may have expired the value by its own clock.
        if deadline <= clocks.expired_until {
            return true;
        }

        // Or a node with a faster clock may have removed the value from all replicas.
        let entry = replica.map().entry(&write.key);
        let is_removed = entry.is_none_or(|entry| entry.value().is_none());
        is_removed && self.earliest_removal_time(deadline) <= clocks.highest_on_any_node
    }
}
