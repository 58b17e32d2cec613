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
use crate::core::types::limits::{CRDT_PENDING_RECORDS_MAX, reaches};

/// Tracks which changes to a CRDT replica are already on disk, and which are still being saved.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Journal {
    /// Newest state that is completely on disk. Clients and other replicas see only this state.
    pub durable: SavedState,
    /// One copy of the replica's state for each log record that is not on disk yet, oldest first.
    pending: Vector<SavedState>,
}

impl Journal {
    /// Creates a journal with no unsaved changes, starting from the replica state `durable`.
    pub fn new(durable: SavedState) -> Self {
        Self { durable, pending: Vector::new() }
    }

    /// Updates the member list in every copy of the replica's state that the journal holds.
    ///
    /// This creates no log record, because the caller saves the member list separately.
    pub fn set_member_list(&mut self, list: &Arc<MemberList>) {
        self.durable.state.member_list = Arc::clone(list);
        for pending in &mut self.pending {
            pending.state.member_list = Arc::clone(list);
        }
    }

    pub fn next_record_number(&self) -> u64 {
        self.newest_state().last_record_number + 1
    }

    /// Creates the next log record, which holds all changes since the previous record.
    ///
    /// Returns None if nothing has changed, or if too many records are still being saved.
    pub fn create_record(&mut self, state_to_save: SavedState) -> Option<Bytes> {
        // We keep one state for each record that is still being written to disk. If there are too
        // many, let the changes accumulate for a later record.
        let records_being_written = self.pending.len();
        if reaches!(records_being_written, CRDT_PENDING_RECORDS_MAX) {
            return None;
        }
        // If nothing has changed, no record is needed.
        let record = state_to_save.encode_changes_since(self.newest_state())?;
        self.pending.push_back(state_to_save);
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
