//! Returns what the caller must save: log records, snapshots and the timestamp reservation.
//!
//! A *reservation* is a limit on disk, slightly in the future. The replica uses only timestamps below the
//! limit, and continues at the limit after a restart. It therefore never uses a timestamp twice.

use bytes::Bytes;

use super::Replica;
use crate::core::crdt::saved_state::SavedState;
use crate::core::types::clock::{Now, UnixMillis};

impl Replica {
    /// Returns true if this replica knows another member's clock, and can check its own against it.
    ///
    /// A replica that is the only member needs no check, and also returns true.
    #[must_use]
    pub fn can_check_clock(&self, now: Now) -> bool {
        self.state.is_only_member() || self.peer_clocks.is_any_known(now)
    }

    /// Returns the time up to which this replica wants to reserve timestamps for future writes.
    ///
    /// Reserving prevents the reuse of a timestamp after a restart. The caller saves the time on
    /// disk, then passes it to [`Replica::reserve`]. Returns None if enough timestamps are still
    /// reserved, or if the clock is wrong.
    #[must_use]
    pub fn wanted_reservation(&self, now: Now) -> Option<UnixMillis> {
        let now = self.time_for_stamps(now);
        self.clock.wanted_reservation(now.wall, || self.peer_clocks.median(now))
    }

    /// Reserves all timestamps before `until`, so that this replica may use them for writes.
    ///
    /// The caller must first save `until` on disk. After a restart, the replica's clock starts at
    /// the saved time, so no timestamp is used twice.
    pub fn reserve(&mut self, until: UnixMillis) {
        self.clock.reserve(until);
    }

    /// Returns an upper bound on the timestamps of all writes that this replica has made.
    ///
    /// After a clean stop, the caller may restart the replica with this bound as
    /// [`StartOptions::saved_timestamp_limit`](super::StartOptions::saved_timestamp_limit). The clock then need not jump
    /// ahead over timestamps that were never used.
    #[must_use]
    pub fn timestamp_upper_bound(&self) -> UnixMillis {
        self.clock.first_unused_time()
    }

    /// Returns the sequence number and the bytes of the next log record to save on disk.
    ///
    /// Returns None if nothing has changed since the previous record, or if too many records are
    /// still being saved. An in-memory replica always returns None.
    pub fn poll_record(&mut self) -> Option<(u64, Bytes)> {
        let record_number = self.journal.as_ref()?.next_record_number();
        let current = self.to_saved_state(record_number);
        let record = self.journal.as_mut()?.create_record(current)?;
        Some((record_number, record))
    }

    /// Notifies the replica that all log records up to `record_number` are on disk.
    pub fn handle_durable(&mut self, record_number: u64) {
        if let Some(journal) = &mut self.journal {
            journal.mark_durable(record_number);
        }
    }

    /// Encodes the replica's saved state as a snapshot, and returns `(record_number, bytes)`.
    ///
    /// The snapshot replaces all log records up to and including `record_number`.
    #[must_use]
    pub fn snapshot(&self) -> (u64, Bytes) {
        let saved = match &self.journal {
            Some(journal) => &journal.durable,
            // An in-memory replica has no log records.
            None => &self.to_saved_state(0),
        };
        (saved.last_record_number, saved.encode_snapshot())
    }

    /// Encodes a snapshot that includes even the log records that are not on disk yet.
    ///
    /// If the newest record is very large, the caller can save this snapshot instead. Returns that
    /// record's sequence number and the snapshot, or None for an in-memory replica.
    #[must_use]
    pub fn snapshot_for_record(&self) -> Option<(u64, Bytes)> {
        let newest = self.journal.as_ref()?.newest_state();
        Some((newest.last_record_number, newest.encode_snapshot()))
    }

    /// Returns true if the replica has received writes of its own that it does not remember.
    #[cfg(feature = "node")]
    pub(crate) fn has_forgotten_writes(&self) -> bool {
        self.state.received_writes.last(self.author()) > self.write_counter
    }

    /// Returns the map with the writes that are not on disk yet.
    #[cfg(feature = "node")]
    pub(crate) const fn newest_map(&self) -> &super::LwwMap {
        &self.state.map
    }

    fn to_saved_state(&self, last_record_number: u64) -> SavedState {
        SavedState {
            state: self.state.clone(),
            write_counter: self.write_counter,
            clock_time: self.clock.latest(),
            last_record_number,
        }
    }
}
