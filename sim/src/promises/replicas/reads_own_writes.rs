//! A client that stays at one replica never reads an older value than it has seen there.
//!
//! Otherwise, the client's own write could seem to be undone. Checked for every read.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Stamp, VisibleValue};
use plimsoll::kv::QualifiedKey;

use super::{Promise, Violation, Write, WriteLog};

pub(crate) const READS_OWN_WRITES: Promise = Promise {
    name: "reads own writes",
    sentence: "a client that stays at one replica never reads an older value than it has written or \
               read there",
};

impl WriteLog {
    /// Checks that a returned value is not older than the newest that the client has seen.
    pub(super) fn check_not_older(
        &self,
        key: &QualifiedKey,
        result: &VisibleValue,
        last_seen_timestamp: Option<Stamp>,
    ) -> Result<(), Violation> {
        if last_seen_timestamp.is_some_and(|last_seen| result.stamp < last_seen) {
            return Err(READS_OWN_WRITES.broken(format!(
                "a client read an old value: {}. It had already seen a newer write at this replica: {}{}",
                self.describe_write_at(key, Some(result.stamp)),
                self.describe_write_at(key, last_seen_timestamp),
                self.describe_key_history(key)
            )));
        }
        Ok(())
    }

    /// Checks that a value that the client has seen is missing only after a delete or an expiry.
    pub(super) fn check_absence_is_justified(
        &self,
        key: &QualifiedKey,
        last_seen_timestamp: Option<Stamp>,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        // If the client has seen a value before, only a delete or an expiry explains its absence.
        let Some(last_seen_timestamp) = last_seen_timestamp else { return Ok(()) };
        for write in self.writes_at_or_after(key, last_seen_timestamp) {
            // A value expires first on the node with the fastest clock.
            if write.is_delete() || write.is_expired_at(fastest_clock_time) {
                return Ok(());
            }
        }
        let last_seen_write = self.describe_write_at(key, Some(last_seen_timestamp));
        let history = self.describe_key_history(key);
        Err(READS_OWN_WRITES.broken(format!(
            "a client found no value of {key:?}, but it had seen one at this replica: \
             {last_seen_write}{history}"
        )))
    }

    fn writes_at_or_after(&self, key: &QualifiedKey, stamp: Stamp) -> impl Iterator<Item = &Write> {
        let ids_by_stamp = self.writes_by_key.get(key);
        let ids_from_stamp_on = ids_by_stamp.into_iter().flat_map(move |ids| ids.range(stamp..));
        ids_from_stamp_on.map(|(_stamp, id)| &self.writes[id])
    }
}
