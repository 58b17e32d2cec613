//! Raft log in memory: all entries since the last compaction.
//!
//! raft-rs reads entries, terms and the configuration from this log and never from disk. The node
//! adds entries, installed snapshots and the hard state as soon as raft-rs returns them, before
//! they are durable. The driver reports separately when they are durable. At the end of this file
//! are the conversions between raft-rs's entries and those on disk.
//!
//! Invariant: the entries are consecutive from `first_index` to `last_index`.

use std::cell::Cell;
use std::collections::VecDeque;

use protobuf::ProtobufEnum as _;
use raft::eraftpb::{ConfState, Entry, EntryType, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::message::SnapshotId;
use super::state::SnapshotState;
use crate::core::kv::LogEntry;
use crate::core::storage::{HardState, StoredEntry};
use crate::core::types::clock::UnixMillis;
use crate::core::types::invariant::{Invariant, assert_invariant};
use crate::core::types::limits::{RAFT_MESSAGE_BYTES_MAX, crossed};

pub(super) const LOG_HAS_NO_GAP: Invariant = Invariant {
    name: "the entries in memory are consecutive",
    reason: "the log finds an entry by its position",
};

/// Log entries of a node since its last compaction.
#[derive(Debug)]
pub struct Log {
    entries: VecDeque<Entry>,
    /// Index of the last entry that was removed because a snapshot covers it.
    last_compacted_index: u64,
    /// Term of the last entry that was removed because a snapshot covers it.
    last_compacted_term: u64,
    /// Latest timestamp of the commands that compaction has removed from the log.
    last_compacted_timestamp: UnixMillis,
    /// Estimated memory that all entries in this log use, in bytes.
    entry_bytes: usize,
    /// Last index of the *released* entries: those that stay only for a follower that catches up.
    last_released_index: u64,
    /// Part of `entry_bytes` that the released entries use.
    released_bytes: usize,
    hard_state: HardState,
    configuration: ConfState,
    /// Snapshot for followers that need entries from before the start of the log.
    sendable_snapshot: Option<SendableSnapshot>,
    /// True if a follower needs a snapshot and none is ready.
    ///
    /// This is a `Cell`, because raft-rs asks for snapshots through a shared reference.
    follower_needs_snapshot: Cell<bool>,
}

/// Snapshot that the leader has in memory and can send to a follower.
#[derive(Debug)]
pub(super) struct SendableSnapshot {
    pub id: SnapshotId,
    /// Voters and learners that the snapshot lists.
    pub configuration: ConfState,
}

impl Log {
    /// Creates an empty log. Its first entry will directly follow the last entry that `snapshot`
    /// covers.
    fn empty_after(snapshot: &SnapshotState) -> Self {
        // The snapshot replaces all entries up to its index, so they count as compacted.
        Self {
            entries: VecDeque::new(),
            last_compacted_index: snapshot.index,
            last_compacted_term: snapshot.term,
            last_compacted_timestamp: snapshot.machine.log_time(),
            entry_bytes: 0,
            last_released_index: snapshot.index,
            released_bytes: 0,
            hard_state: snapshot.initial_hard_state(),
            configuration: snapshot.configuration.clone(),
            // We have no encoded copy of the snapshot yet that we could send to followers.
            sendable_snapshot: None,
            follower_needs_snapshot: Cell::new(false),
        }
    }

    /// Rebuilds the log after a restart, from the snapshot and the entries that the node has on
    /// disk.
    pub(super) fn recover(
        snapshot: &SnapshotState,
        hard_state: HardState,
        entries: Vec<StoredEntry>,
    ) -> Self {
        let mut log = Self::empty_after(snapshot);
        let entries = entries.into_iter().filter(|entry| entry.index > snapshot.index);
        let entries: Vec<_> = entries.map(from_stored).collect();
        log.append(&entries);

        // Restore the saved term, vote and commit index (the "hard state"). After a crash, the
        // snapshot may be ahead of the saved term and commit index. A snapshot contains no vote.
        log.hard_state = HardState {
            term: hard_state.term.max(snapshot.term),
            vote: hard_state.vote,
            commit: hard_state.commit.max(snapshot.index),
        };
        log
    }

    /// Returns the first index in the log.
    #[must_use]
    pub const fn first_index(&self) -> u64 {
        self.last_compacted_index + 1
    }

    /// Returns the last index in the log.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.last_compacted_index + self.entries.len() as u64
    }

    /// Returns the term of the entry at an index, or None if the entry is not in the log.
    ///
    /// As an exception, the log remembers the term of the last compacted entry. Raft needs that
    /// term to check that the next entry fits.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.last_compacted_index {
            return Some(self.last_compacted_term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// Returns the entry at an index, or None if it is not in the log.
    #[must_use]
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        let position = index.checked_sub(self.first_index())?;
        self.entries.get(usize::try_from(position).ok()?)
    }

    /// Returns the size of the entries in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.entry_bytes
    }

    /// Returns the size of the entries that stay only for a follower that catches up, in bytes.
    pub(super) const fn released_bytes(&self) -> usize {
        self.released_bytes
    }

    /// Returns the size of the other entries, in bytes.
    pub(super) const fn unreleased_bytes(&self) -> usize {
        self.entry_bytes - self.released_bytes
    }

    /// Returns the timestamp (*stamp*) of the newest command in the log, including compacted
    /// commands.
    #[must_use]
    pub fn newest_stamp(&self) -> UnixMillis {
        // Find the newest entry with a timestamp ("stamp"). Only commands have one.
        for entry in self.entries.iter().rev() {
            if entry.entry_type == EntryType::EntryNormal
                && let Some(stamp) = LogEntry::peek_stamp(&entry.data)
            {
                return stamp;
            }
        }
        // No command is left in the log, so use the newest one that compaction has removed.
        self.last_compacted_timestamp
    }

    pub(super) const fn hard_state(&self) -> HardState {
        self.hard_state
    }

    pub(super) const fn configuration(&self) -> &ConfState {
        &self.configuration
    }

    pub(super) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    pub(super) fn set_configuration(&mut self, mut configuration: ConfState) {
        // raft-rs lists the ids in the order of a hash, which differs between platforms.
        let ConfState { voters, learners, voters_outgoing, learners_next, .. } = &mut configuration;
        for ids in [voters, learners, voters_outgoing, learners_next] {
            ids.sort_unstable();
        }
        self.configuration = configuration;
    }

    /// Appends entries, after removing all existing entries at or after the first new index.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert_invariant!(
            LOG_HAS_NO_GAP,
            self.first_index() <= first.index && first.index <= self.last_index() + 1,
            "entry {} goes into a log from {} to {}",
            first.index,
            self.first_index(),
            self.last_index()
        );

        // A new leader may overwrite uncommitted entries, so truncate the log first.
        while self.last_index() >= first.index {
            let replaced = self.entries.pop_back().expect("the log contains its last index");
            self.entry_bytes -= entry_bytes(&replaced);
        }
        for entry in entries {
            self.entry_bytes += entry_bytes(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// Replaces the log with an empty one that continues after an installed snapshot.
    pub(super) fn reset_to_snapshot(&mut self, snapshot: &SnapshotState) {
        let hard_state = self.hard_state;
        *self = Self::empty_after(snapshot);
        self.hard_state = HardState { commit: hard_state.commit.max(snapshot.index), ..hard_state };
    }

    /// Marks the entries up to and including an index as released. A saved snapshot must cover them.
    pub(super) fn release_up_to(&mut self, index: u64) {
        let first = self.first_index().max(self.last_released_index + 1);
        let entries = (first..=index).filter_map(|index| self.entry(index));
        self.released_bytes += entries.map(entry_bytes).sum::<usize>();
        self.last_released_index = self.last_released_index.max(index);
    }

    /// Removes the released entries up to and including an index.
    pub(super) fn free_released_up_to(&mut self, index: u64) {
        self.compact_up_to(index.min(self.last_released_index));
    }

    /// Removes the entries up to and including an index.
    pub(super) fn compact_up_to(&mut self, index: u64) {
        while self.first_index() <= index {
            let Some(entry) = self.entries.pop_front() else { return };
            self.entry_bytes -= entry_bytes(&entry);
            if entry.index <= self.last_released_index {
                self.released_bytes -= entry_bytes(&entry);
            }
            self.last_compacted_index = entry.index;
            self.last_compacted_term = entry.term;

            // Commands carry timestamps, which must never decrease along the log. So we remember
            // the latest timestamp that we remove, and a future leader can continue from it.
            let is_membership_change = entry.entry_type != EntryType::EntryNormal;
            if !is_membership_change {
                let timestamp = LogEntry::peek_stamp(&entry.data).unwrap_or_default();
                self.last_compacted_timestamp = self.last_compacted_timestamp.max(timestamp);
            }
        }
    }

    /// Returns the index of the oldest entry to keep when the log is compacted after a snapshot.
    ///
    /// The log keeps a tail of the entries up to `snapshot_index`. The tail has at most
    /// `max_entries` entries, and at most `max_bytes` bytes.
    pub(super) fn first_index_to_retain(
        &self,
        snapshot_index: u64,
        max_entries: u64,
        max_bytes: usize,
    ) -> u64 {
        // The snapshot makes all entries up to its index redundant. We still retain the newest of
        // them, so that a follower that lags a little can catch up without the whole snapshot.
        let mut first_retained = snapshot_index + 1;
        let mut retained_count = 0;
        let mut retained_bytes = 0;

        // Walk backwards from the snapshot, until one more entry would exceed either limit.
        for index in (self.first_index()..=snapshot_index).rev() {
            let Some(entry) = self.entry(index) else { break };
            retained_count += 1;
            retained_bytes += entry_bytes(entry);
            if retained_count > max_entries || retained_bytes > max_bytes {
                break;
            }
            first_retained = index;
        }
        first_retained
    }

    /// Sets the snapshot for followers that need entries from before the start of the log.
    pub(super) fn set_sendable_snapshot(&mut self, snapshot: SendableSnapshot) {
        self.sendable_snapshot = Some(snapshot);
        self.follower_needs_snapshot.set(false);
    }

    pub(super) fn sendable_snapshot_id(&self) -> Option<SnapshotId> {
        self.sendable_snapshot.as_ref().map(|snapshot| snapshot.id)
    }

    /// Stops offering the snapshot to followers. A follower that needs one triggers a new snapshot.
    pub(super) fn clear_sendable_snapshot(&mut self) {
        self.sendable_snapshot = None;
    }

    /// Returns true if a follower needs a snapshot, and this node has no suitable snapshot to send.
    pub(super) const fn follower_needs_snapshot(&self) -> bool {
        self.follower_needs_snapshot.get()
    }
}

/// Returns the estimated memory that an entry uses, in bytes.
fn entry_bytes(entry: &Entry) -> usize {
    ENTRY_OVERHEAD_BYTES + entry.data.len() + entry.context.len()
}

/// Estimated memory of an entry in addition to its data, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 80;

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let HardState { term, vote, commit } = self.hard_state;
        let hard_state =
            raft::eraftpb::HardState { term, vote, commit, ..raft::eraftpb::HardState::default() };
        Ok(RaftState { hard_state, conf_state: self.configuration.clone() })
    }

    /// Returns the log entries in the index range `low..high`.
    ///
    /// Stops early if their total size would exceed `max_size` bytes, but always includes the first
    /// entry.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first_index() {
            return Err(StorageError::Compacted.into());
        }
        assert!(high <= self.last_index() + 1, "raft-rs never reads past the end of the log");

        // An entry larger than the limit is returned alone. Otherwise, it could never be sent.
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let mut entries = Vec::new();
        for index in low..high {
            let entry = self.entry(index).expect("the index is within the log");
            bytes += entry_bytes(entry) as u64;
            if crossed!(RAFT_MESSAGE_BYTES_MAX, bytes > bytes_max && !entries.is_empty()) {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.last_compacted_index {
            return Err(StorageError::Compacted.into());
        }
        self.term_at(index).ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(Self::first_index(self))
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(Self::last_index(self))
    }

    /// Returns the id and metadata of a snapshot, for a follower whose missing entries were
    /// compacted.
    ///
    /// The node sends the snapshot's data separately.
    fn snapshot(&self, min_requested_index: u64, _follower_id: u64) -> raft::Result<Snapshot> {
        // raft-rs requests a snapshot for a follower, and gives the minimum index it must cover.
        // The snapshot must also cover the last compacted index. For example, if we've compacted
        // entries 1-100, a snapshot at index 90 is useless, since we can't send 91-100 after it.
        if let Some(snapshot) = &self.sendable_snapshot
            && snapshot.id.index >= min_requested_index
            && snapshot.id.index >= self.last_compacted_index
        {
            return Ok(snapshot.id.to_raft_snapshot(snapshot.configuration.clone()));
        }

        // We have no such snapshot, so set the flag that makes the node take a new one. Until it's
        // ready, report the snapshot as temporarily unavailable, which makes raft-rs try again.
        self.follower_needs_snapshot.set(true);
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

/// Converts an entry of raft-rs to the form that is written to disk.
pub(super) fn to_stored(entry: Entry) -> StoredEntry {
    StoredEntry {
        index: entry.index,
        term: entry.term,
        kind: u8::try_from(entry.entry_type as i32).expect("raft-rs has three kinds of entries"),
        context: entry.context,
        data: entry.data,
    }
}

/// Converts an entry from disk back to an entry of raft-rs.
pub(super) fn from_stored(entry: StoredEntry) -> Entry {
    Entry {
        index: entry.index,
        term: entry.term,
        entry_type: EntryType::from_i32(entry.kind.into()).unwrap_or_default(),
        context: entry.context,
        data: entry.data,
        ..Entry::default()
    }
}

/// Converts the hard state of raft-rs (term, vote and commit index) to its form on disk.
pub(super) fn to_hard_state(hard_state: &raft::eraftpb::HardState) -> HardState {
    HardState { term: hard_state.term, vote: hard_state.vote, commit: hard_state.commit }
}
