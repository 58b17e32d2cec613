//! Checks of the values that replicas return to clients.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, Stamp, VisibleValue};
use plimsoll::kv::QualifiedKey;

use super::promises::{READS_OWN_WRITES, READS_THE_NEWEST, READS_WHAT_WAS_WRITTEN};
use super::{ClockReadings, Write, WriteLog};
use crate::names::NodeName;
use crate::promises::Violation;

impl WriteLog {
    /// Checks that a read returns a value that was really written, and that the value is not stale.
    ///
    /// A value is stale if it is older than `last_seen_stamp`, the newest that the client has
    /// seen at this replica. A missing value may have expired by `fastest_clock_time`, the highest
    /// reading of any clock so far.
    pub fn check_read(
        &self,
        key: &QualifiedKey,
        result: Option<&VisibleValue>,
        last_seen_stamp: Option<Stamp>,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        // A missing value must be explained by a delete or an expiry.
        let Some(result) = result else {
            return self.check_absent(key, last_seen_stamp, fastest_clock_time);
        };

        // The result must match the recorded write with the same stamp (a unique timestamp).
        let is_as_written = self.find_write(key, result.stamp).is_some_and(|write| {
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

        // A client must not read an older value than it has already written or read at this
        // replica.
        if last_seen_stamp.is_some_and(|last_seen| result.stamp < last_seen) {
            return Err(READS_OWN_WRITES.broken(format!(
                "a client read an old value: {}. It had already seen a newer write at this replica: {}{}",
                self.describe_stamp(key, Some(result.stamp)),
                self.describe_stamp(key, last_seen_stamp),
                self.describe_key_history(key)
            )));
        }
        Ok(())
    }

    /// Checks a read that found no value. If the client saw a value earlier, the key must have been
    /// deleted or have expired.
    fn check_absent(
        &self,
        key: &QualifiedKey,
        last_seen_stamp: Option<Stamp>,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        // A client has read the key and found no value. That's fine if it has never seen one.
        let Some(last_seen_stamp) = last_seen_stamp else { return Ok(()) };

        // The client has seen a value, so something must have removed that value since. Look for a
        // delete or an expired value, starting at the write that the client saw last.
        for write in self.writes_at_or_after(key, last_seen_stamp) {
            // A value expires first on the node with the fastest clock.
            if write.is_delete() || write.is_expired_at(fastest_clock_time) {
                return Ok(());
            }
        }
        let last_seen_write = self.describe_stamp(key, Some(last_seen_stamp));
        let history = self.describe_key_history(key);
        Err(READS_OWN_WRITES.broken(format!(
            "a client found no value of {key:?}, but it had seen one at this replica: \
             {last_seen_write}{history}"
        )))
    }

    /// Returns the writes of a key whose timestamp is `stamp` or greater.
    fn writes_at_or_after(&self, key: &QualifiedKey, stamp: Stamp) -> impl Iterator<Item = &Write> {
        // A key that was never written has no entry in `writes_by_key`, and yields no writes.
        let ids_by_stamp = self.writes_by_key.get(key);
        let ids_from_stamp_on = ids_by_stamp.into_iter().flat_map(move |ids| ids.range(stamp..));
        ids_from_stamp_on.map(|(_stamp, id)| &self.writes[id])
    }

    /// Checks that a read returns the replica's newest write of the key, and detects reads of
    /// expired values.
    ///
    /// Returns an error if the read was wrong. Otherwise, returns whether the value was missing
    /// because it had expired.
    pub fn check_read_and_detect_expiry(
        &self,
        (node, replica): (u8, &Replica),
        key: &QualifiedKey,
        returned_value: Option<&VisibleValue>,
        clock_readings: ClockReadings,
    ) -> Result<bool, Violation> {
        // The read must reflect the newest write of the key that the replica has received.
        let newest_write = self.newest_received_write(node, key);
        let may_have_expired =
            newest_write.is_some_and(|write| self.may_have_expired(write, replica, clock_readings));
        let is_correct = match (returned_value, newest_write) {
            (Some(value), Some(write)) => is_unexpired_value_of(write, value, clock_readings.now),
            (None, Some(write)) => write.is_delete() || may_have_expired,
            (_, None) => returned_value.is_none(),
        };
        if !is_correct {
            let name = NodeName(node);
            let now = clock_readings.now;
            let returned = self.describe_stamp(key, returned_value.map(|value| value.stamp));
            let newest_stamp = self.observed_replica(node).newest_received_stamp(key);
            let newest = self.describe_stamp(key, newest_stamp);
            let history = self.describe_key_history(key);
            return Err(READS_THE_NEWEST.broken(format!(
                "{name} returns {returned} when its clock shows {now:?}. \
                 The newest write that it knows: {newest}{history}"
            )));
        }

        let was_value_expired = returned_value.is_none() && may_have_expired;
        Ok(was_value_expired)
    }

    /// Returns the newest write of a key that the replica on a node has received.
    fn newest_received_write(&self, node: u8, key: &QualifiedKey) -> Option<&Write> {
        let (_stamp, id) = self.observed_replica(node).newest_received.get(key)?;
        Some(&self.writes[id])
    }

    /// Returns true if `replica` is allowed to treat the value that `write` stored as expired.
    fn may_have_expired(&self, write: &Write, replica: &Replica, clocks: ClockReadings) -> bool {
        let (Some(_value), Some(deadline)) = (&write.value, write.deadline) else { return false };

        // The replica may expire the value by its own clock.
        if clocks.may_have_expired_locally(deadline) {
            return true;
        }

        // Or a node with a faster clock has already removed the value from this replica.
        let is_removal_allowed = clocks.any_clock_has_reached(self.earliest_removal_time(deadline));
        let stored_value = replica.map().entry(&write.key).and_then(|entry| entry.value());
        is_removal_allowed && stored_value.is_none()
    }
}

/// Returns true if `value` has the timestamp of `write`, and has not expired by `now`.
fn is_unexpired_value_of(write: &Write, value: &VisibleValue, now: UnixMillis) -> bool {
    let has_same_timestamp = value.stamp == write.timestamp;
    let has_expired = value.deadline.is_some_and(|deadline| deadline <= now);
    has_same_timestamp && !has_expired
}
