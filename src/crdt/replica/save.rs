//! Returns what the caller must save: log records, snapshots and the timestamp reservation.
//!
//! A *reservation* is a limit on disk, slightly in the future. The replica uses only timestamps below the
//! limit, and continues at the limit after a restart. It therefore never uses a timestamp twice.

use bytes::Bytes;

use super::Replica;
use crate::clock::{Now, UnixMillis};
use crate::crdt::saved_state::SavedState;

impl Replica {
    /// Returns true if this replica can compare its clock with another member's, or is the only member.
    #[must_use]
    pub fn can_check_clock(&self, now: Now) -> bool {
        self.state.is_only_member() || self.peer_clocks.is_any_known(now)
    }

    /// Returns a new upper limit for this replica's timestamps, which the caller should reserve on disk.
    ///
    /// The caller saves this time on disk, then passes it to [`Replica::reserve`]. Returns None if enough
    /// reserved timestamps are left, or if the clock is wrong.
    #[must_use]
    pub fn wanted_reservation(&self, now: Now) -> Option<UnixMillis> {
        self.clock.wanted_reservation(now.wall, || self.peer_clocks.median(now))
    }

    /// Allows the replica to use timestamps before `until`.
    ///
    /// The caller must have saved `until` on disk. A restarted replica continues from that time, so it never
    /// uses a timestamp twice.
    pub fn reserve(&mut self, until: UnixMillis) {
        self.clock.reserve(until);
    }

    /// Returns an upper bound on the timestamps of all writes that this member has made.
    ///
    /// After a clean stop, the caller may pass the bound to the next start as
    /// [`StartOptions::reserved`](super::StartOptions::reserved).
    #[must_use]
    pub fn timestamp_upper_bound(&self) -> UnixMillis {
        self.clock.first_unused_time()
    }

    /// Returns the sequence number and the bytes of the next log record to save on disk.
    ///
    /// Returns None if nothing has changed, if too many records are still being saved, or for an in-memory
    /// replica.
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

    /// Returns a snapshot of the state on disk, as `(number of the last log record in it, bytes)`.
    #[must_use]
    pub fn snapshot(&self) -> (u64, Bytes) {
        let saved = match &self.journal {
            Some(journal) => &journal.durable,
            // An in-memory replica has no log records.
            None => &self.to_saved_state(0),
        };
        (saved.last_record_number, saved.encode_snapshot())
    }

    /// Returns a snapshot that the caller may save in place of a very large log record.
    ///
    /// The result is `(number of the newest log record, bytes)`, and the snapshot includes that record.
    /// Returns None for an in-memory replica.
    #[must_use]
    pub fn snapshot_for_record(&self) -> Option<(u64, Bytes)> {
        let newest = self.journal.as_ref()?.newest_state();
        Some((newest.last_record_number, newest.encode_snapshot()))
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
