//! A read returns the newest value that the replica has received, unless it is deleted or expired.
//!
//! Otherwise, a client could read a stale or expired value, or miss a live one. Checked for every
//! read in `sim/src/world`.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, VisibleValue};
use plimsoll::kv::QualifiedKey;

use super::{Promise, Violation, Write, WriteLog};
use crate::names::NodeName;

pub(crate) const READS_THE_NEWEST: Promise = Promise {
    name: "reads the newest",
    sentence: "a read returns the newest value of the key that the replica knows, or nothing if \
               the value was deleted or has expired; a clock may be wrong by the clock bound",
};

/// Wall-clock readings, used to decide whether a value had expired when a client read it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReadings {
    /// Current wall-clock time on the node that serves the read.
    pub now: UnixMillis,
    /// Time up to which the replica may treat deadlines as passed.
    ///
    /// This is later than `now` if the node's clock has jumped back.
    pub expired_until: UnixMillis,
    /// Highest time that any clock has ever shown.
    pub highest_on_any_node: UnixMillis,
}

impl WriteLog {
    /// Checks that a read returns the newest value that the replica has received.
    ///
    /// Returns true if the read found no value because the value had expired.
    pub fn check_read_and_detect_expiry(
        &self,
        (node, replica): (u8, &Replica),
        key: &QualifiedKey,
        returned_value: Option<&VisibleValue>,
        clocks: ClockReadings,
    ) -> Result<bool, Violation> {
        // A read must return the newest received write, unless that is a delete or has expired.
        let newest_write = self.newest_received_write(node, key);
        let may_have_expired =
            newest_write.is_some_and(|write| self.may_have_expired(write, replica, clocks));
        let is_correct = match (returned_value, newest_write) {
            (Some(value), Some(write)) => is_unexpired_value_of(write, value, clocks.now),
            (None, Some(write)) => write.is_delete() || may_have_expired,
            (_, None) => returned_value.is_none(),
        };
        if !is_correct {
            let name = NodeName(node);
            let now = clocks.now;
            let returned = self.describe_write_at(key, returned_value.map(|value| value.stamp));
            let newest_timestamp = self.observed_replica(node).newest_received_timestamp(key);
            let newest = self.describe_write_at(key, newest_timestamp);
            let history = self.describe_key_history(key);
            return Err(READS_THE_NEWEST.broken(format!(
                "{name} returns {returned} when its clock shows {now:?}. \
                 The newest write that it knows: {newest}{history}"
            )));
        }

        let was_value_expired = returned_value.is_none() && may_have_expired;
        Ok(was_value_expired)
    }

    fn newest_received_write(&self, node: u8, key: &QualifiedKey) -> Option<&Write> {
        let (_stamp, id) = self.observed_replica(node).newest_received.get(key)?;
        Some(&self.writes[id])
    }

    fn may_have_expired(&self, write: &Write, replica: &Replica, clocks: ClockReadings) -> bool {
        let Some(deadline) = write.deadline else { return false };
        if write.is_delete() {
            return false;
        }
        if deadline <= clocks.expired_until {
            return true;
        }

        // A node with a faster clock may have removed the value from this replica.
        let is_removal_allowed = self.earliest_removal_time(deadline) <= clocks.highest_on_any_node;
        let stored_value = replica.map().entry(&write.key).and_then(|entry| entry.value());
        is_removal_allowed && stored_value.is_none()
    }
}

fn is_unexpired_value_of(write: &Write, value: &VisibleValue, now: UnixMillis) -> bool {
    let has_same_timestamp = value.stamp == write.timestamp;
    let has_expired = value.deadline.is_some_and(|deadline| deadline <= now);
    has_same_timestamp && !has_expired
}
