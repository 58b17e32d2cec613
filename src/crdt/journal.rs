//! Journal: creates the log records of a durable replica, and tracks which of them are on disk.
//!
//! The journal keeps a clone of the replica's state for each record that is being saved. When the record is
//! on disk, its clone becomes the *durable* state. Clients and other replicas see only the durable state, so
//! a crash takes back nothing that they have seen. `saved_state.rs` defines the format of the records.

use std::sync::Arc;

use bytes::Bytes;
use imbl::Vector;

use super::rule::MemberList;
use super::saved_state::SavedState;
use crate::limits::CRDT_PENDING_RECORDS_MAX;

/// Tracks which changes of a durable replica are on disk, and which are still being saved.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Journal {
    /// Newest state that is completely on disk. Clients and other replicas see only this state.
    pub durable: SavedState,
    /// Newer states whose log records are still being written to disk, oldest first.
    pending: Vector<SavedState>,
}

impl Journal {
    /// Creates a journal without unsaved changes. `durable` is the state that counts as already on disk.
    pub fn new(durable: SavedState) -> Self {
        Self { durable, pending: Vector::new() }
    }

    /// Sets the member list in the durable state and in all pending states.
    ///
    /// The list needs no log record, because the caller has already saved it.
    pub fn set_member_list(&mut self, list: &Arc<MemberList>) {
        self.durable.state.member_list = Arc::clone(list);
        for pending in &mut self.pending {
            pending.state.member_list = Arc::clone(list);
        }
    }

    pub fn next_record_number(&self) -> u64 {
        self.newest_state().last_record_number + 1
    }

    /// Encodes the changes from the previous log record to the state `current` as a new log record.
    ///
    /// Keeps `current` until the record is on disk. Returns None if nothing has changed, or if too many
    /// records are still being saved.
    pub fn create_record(&mut self, current: SavedState) -> Option<Bytes> {
        // While the disk is busy, let the changes accumulate for a later record.
        if self.pending.len() >= CRDT_PENDING_RECORDS_MAX {
            return None;
        }
        // If nothing has changed, no record is needed.
        let record = current.encode_changes_since(self.newest_state())?;

        // The state stays pending until the record is on disk.
        self.pending.push_back(current);
        Some(record)
    }

    /// Marks all log records up to `record_number` as saved on disk.
    pub fn mark_durable(&mut self, record_number: u64) {
        while self.pending.front().is_some_and(|oldest| oldest.last_record_number <= record_number)
        {
            self.durable = self.pending.pop_front().expect("the queue is not empty");
        }
    }

    /// Returns the replica's state as of the newest log record, even if that record is not on disk yet.
    pub fn newest_state(&self) -> &SavedState {
        self.pending.back().unwrap_or(&self.durable)
    }
}
