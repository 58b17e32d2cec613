//! Checks of the values that replicas return to clients.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, Stamp, VisibleValue};
use plimsoll::kv::QualifiedKey;

use super::promises::{READS_OWN_WRITES, READS_THE_NEWEST, READS_WHAT_WAS_WRITTEN};
use super::{ClockReadings, Write, WriteLog};
use crate::invariants::Violation;
use crate::names::NodeName;

impl WriteLog {
    /// Checks that a read returns a value that was written, and not an older one than the client has seen.
    ///
    /// `last_seen_stamp` is the timestamp of the key's newest write that the client has seen at
    /// this replica. `fastest_clock_time` is the highest reading of any node's clock so far.
    pub fn check_read(
        &self,
        key: &QualifiedKey,
        result: Option<&VisibleValue>,
        last_seen_stamp: Option<Stamp>,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        let Some(result) = result else {
            return self.check_absent(key, last_seen_stamp, fastest_clock_time);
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
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        // A client has read the key and found no value. That's fine if it has never seen one.
        let Some(last_seen_stamp) = last_seen_stamp else { return Ok(()) };

        // Otherwise, the write that it saw last, or a newer one, must be a delete or have expired.
        // Any node may have expired the value, so we go by the fastest clock in the cluster.
        for write in self.writes_at_or_after(key, last_seen_stamp) {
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

    /// Checks that a read returns the newest write of the key that the replica has received.
    ///
    /// Returns true if the read found no value because the value had expired.
    pub fn check_read_and_detect_expiry(
        &self,
        (node, replica): (u8, &Replica),
        key: &QualifiedKey,
        returned_value: Option<&VisibleValue>,
        clocks: ClockReadings,
    ) -> Result<bool, Violation> {
        // A read must reflect the newest write of the key that the replica has received.
        let newest_write = self.newest_received_write(node, key);
        let may_have_expired =
            newest_write.is_some_and(|write| self.may_have_expired(write, replica, clocks));
        let is_correct = match (returned_value, newest_write) {
            // A returned value must come from the newest write, and must not have expired yet.
            (Some(value), Some(write)) => {
                let has_expired = value.deadline.is_some_and(|deadline| deadline <= clocks.now);
                value.stamp == write.stamp && !has_expired
            }
            // The read may return nothing only if the newest write is a delete or has expired.
            (None, Some(write)) => write.is_delete() || may_have_expired,
            // If the replica has received no write, the read must return nothing.
            (_, None) => returned_value.is_none(),
        };
        if !is_correct {
            let name = NodeName(node);
            let now = clocks.now;
            let returned = self.describe_stamp(key, returned_value.map(|value| value.stamp));
            let newest_stamp = self.replica_on(node).newest_received_stamp(key);
            let newest = self.describe_stamp(key, newest_stamp);
            let history = self.describe_key_history(key);
            return Err(READS_THE_NEWEST.broken(format!(
                "{name} returns {returned} when its clock shows {now:?}. \
                 The newest write that it knows: {newest}{history}"
            )));
        }

        // Tell the caller if the read hit an expired value. It counts such reads for test coverage.
        let has_hit_expired_value = returned_value.is_none() && may_have_expired;
        Ok(has_hit_expired_value)
    }

    #[deprecated(note = "renamed to `check_read_and_detect_expiry`")] // TEMPORARY
    pub fn check_newest(
        &self,
        node_and_replica: (u8, &Replica),
        key: &QualifiedKey,
        returned_value: Option<&VisibleValue>,
        clocks: ClockReadings,
    ) -> Result<bool, Violation> {
        self.check_read_and_detect_expiry(node_and_replica, key, returned_value, clocks)
    }

    /// Returns the newest write of a key that the replica on a node has received.
    fn newest_received_write(&self, node: u8, key: &QualifiedKey) -> Option<&Write> {
        let (_stamp, id) = self.replica_on(node).newest_received.get(key)?;
        Some(&self.writes[id])
    }

    /// Returns true if a replica may treat the value of a write as expired.
    fn may_have_expired(&self, write: &Write, replica: &Replica, clocks: ClockReadings) -> bool {
        // Only a value with a deadline can expire.
        let (Some(_value), Some(deadline)) = (&write.value, write.deadline) else { return false };

        // Each node has its own clock. The replica expires the value once its own clock reaches the
        // deadline, and the value stays expired even if that clock jumps back later.
        if clocks.own_clock_may_have_reached(deadline) {
            return true;
        }

        // Another node with a faster clock may also remove the value from all replicas. It must
        // first wait until the removal time, which is the deadline plus a margin for clock skew.
        let removal_time = self.earliest_removal_time(deadline);
        let stored_value = replica.map().entry(&write.key).and_then(|entry| entry.value());
        stored_value.is_none() && clocks.any_clock_has_reached(removal_time)
    }
}
