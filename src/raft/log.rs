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
use super::state::State;
use crate::clock::UnixMillis;
use crate::codec::Writer;
use crate::kv::LogEntry;
use crate::storage::{HardState, StoredEntry};

/// Log entries of a node since its last compaction.
#[derive(Debug)]
pub struct Log {
    entries: VecDeque<Entry>,
    /// Index of the last entry that was removed because a snapshot covers it.
    compacted_index: u64,
    /// Term of the entry at the compacted index.
    compacted_term: u64,
    /// Latest timestamp of all commands up to the compacted index.
    compacted_time: UnixMillis,
    /// Size of the entries in bytes.
    bytes: usize,
    hard_state: HardState,
    conf: ConfState,
    /// Snapshot that is ready to be sent, and the configuration at its index.
    sendable_snapshot: Option<(SnapshotId, ConfState)>,
    /// True if a follower needs a snapshot and none is ready. A `Cell`, because raft-rs asks for
    /// snapshots through a shared reference.
    needs_snapshot: Cell<bool>,
}

impl Log {
    /// Returns an empty log that continues after the state in a snapshot.
    fn empty_after(state: &State) -> Self {
        // The snapshot replaces all entries up to its index. They count as compacted.
        Self {
            entries: VecDeque::new(),
            compacted_index: state.index,
            compacted_term: state.term,
            compacted_time: state.machine.log_time(),
            bytes: 0,
            hard_state: HardState { term: state.term, vote: 0, commit: state.index },
            conf: state.conf.clone(),
            sendable_snapshot: None,
            needs_snapshot: Cell::new(false),
        }
    }

    /// Returns the log of a node that restarts from a snapshot and the entries after it.
    pub(super) fn recover(state: &State, hard_state: HardState, entries: Vec<StoredEntry>) -> Self {
        let mut log = Self::empty_after(state);
        let entries = entries.into_iter().filter(|entry| entry.index > state.index);
        let entries: Vec<_> = entries.map(from_stored).collect();
        log.append(&entries);

        // After a crash, the disk can contain a snapshot that is newer than the hard state.
        log.hard_state = HardState {
            term: hard_state.term.max(state.term),
            vote: hard_state.vote,
            commit: hard_state.commit.max(state.index),
        };
        log
    }

    /// Returns the first index in the log.
    #[must_use]
    pub const fn first_index(&self) -> u64 {
        self.compacted_index + 1
    }

    /// Returns the last index in the log.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.compacted_index + self.entries.len() as u64
    }

    /// Returns the term of the entry at an index, or None if the entry is not in the log.
    ///
    /// The term of the last compacted entry is still known, because Raft compares it when it
    /// appends the first entry after it.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.compacted_index {
            return Some(self.compacted_term);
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
        self.bytes
    }

    /// Returns the timestamp of the newest command. A new leader never uses an earlier timestamp.
    #[must_use]
    pub fn newest_stamp(&self) -> UnixMillis {
        // Membership changes and the empty first entry of a leader have no timestamp.
        for entry in self.entries.iter().rev() {
            if entry.entry_type == EntryType::EntryNormal
                && let Some(timestamp) = LogEntry::stamp_of(&entry.data)
            {
                return timestamp;
            }
        }
        self.compacted_time
    }

    pub(super) const fn hard_state(&self) -> HardState {
        self.hard_state
    }

    pub(super) const fn conf(&self) -> &ConfState {
        &self.conf
    }

    pub(super) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    pub(super) fn set_conf(&mut self, conf: ConfState) {
        self.conf = conf;
    }

    /// Appends entries. The first new entry replaces all entries from its index on.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            self.first_index() <= first.index && first.index <= self.last_index() + 1,
            "entries are consecutive"
        );

        // Entries that are not committed can differ from those of a new leader. The leader's
        // entries count.
        while self.last_index() >= first.index {
            let replaced = self.entries.pop_back().expect("the last index is kept");
            self.bytes -= entry_bytes(&replaced);
        }
        for entry in entries {
            self.bytes += entry_bytes(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// Replaces the log with an empty one that continues after an installed snapshot.
    pub(super) fn reset(&mut self, state: &State) {
        let hard_state = self.hard_state;
        *self = Self::empty_after(state);
        self.hard_state = HardState { commit: hard_state.commit.max(state.index), ..hard_state };
    }

    /// Removes the entries up to and including an index.
    pub(super) fn compact(&mut self, index: u64) {
        while self.first_index() <= index {
            let Some(entry) = self.entries.pop_front() else { return };
            self.bytes -= entry_bytes(&entry);
            self.compacted_index = entry.index;
            self.compacted_term = entry.term;

            // A new leader continues from the latest timestamp, even if its command was removed.
            if entry.entry_type == EntryType::EntryNormal {
                let timestamp = LogEntry::stamp_of(&entry.data).unwrap_or_default();
                self.compacted_time = self.compacted_time.max(timestamp);
            }
        }
    }

    /// Returns the first index to keep when a snapshot covers the log up to `index`.
    ///
    /// The log keeps at most `entries_max` of the covered entries, and fewer if together they are
    /// larger than `bytes_max` bytes.
    pub(super) fn first_kept(&self, index: u64, entries_max: u64, bytes_max: usize) -> u64 {
        // The snapshot replaces the entries up to `index`. The newest of them stay in the log, so
        // that followers that are only a little behind don't need the whole snapshot.
        let earliest = self.first_index().max(index.saturating_sub(entries_max) + 1);

        // Go back from the newest of these entries until the limit in bytes is reached.
        let mut first_kept = index + 1;
        let mut kept_bytes = 0;
        for candidate in (earliest..=index).rev() {
            let Some(entry) = self.entry(candidate) else { break };
            kept_bytes += entry_bytes(entry);
            if kept_bytes > bytes_max {
                break;
            }
            first_kept = candidate;
        }
        first_kept
    }

    /// Sets the snapshot for followers that need entries from before the start of the log. None
    /// means that there is no suitable snapshot.
    pub(super) fn set_sendable_snapshot(&mut self, snapshot: Option<(SnapshotId, ConfState)>) {
        self.sendable_snapshot = snapshot;
        if self.sendable_snapshot.is_some() {
            self.needs_snapshot.set(false);
        }
    }

    /// Returns true if a follower needs a snapshot and none is ready.
    pub(super) const fn needs_snapshot(&self) -> bool {
        self.needs_snapshot.get()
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
        Ok(RaftState { hard_state, conf_state: self.conf.clone() })
    }

    /// Returns the entries from `low` up to but not including `high`, within a limit in bytes.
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
        assert!(high <= self.last_index() + 1, "raft-rs asks for entries that there are");

        // An entry larger than the limit is returned alone. Otherwise, it could never be sent.
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let mut entries = Vec::new();
        for index in low..high {
            let entry = self.entry(index).expect("between the first and the last index");
            bytes += entry_bytes(entry) as u64;
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.compacted_index {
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

    /// Returns the snapshot for a follower that needs entries from before the start of the log.
    ///
    /// The result contains the name of the snapshot instead of its data.
    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        // The log must continue where the snapshot ends. If there is no such snapshot, the node
        // takes one, and raft-rs asks again later.
        let index_min = request_index.max(self.compacted_index);
        let (name, conf) = match &self.sendable_snapshot {
            Some((name, conf)) if name.index >= index_min => (name, conf),
            _ => {
                self.needs_snapshot.set(true);
                return Err(StorageError::SnapshotTemporarilyUnavailable.into());
            }
        };

        // Snapshots can be large. The node sends the data separately, in chunks.
        let mut writer = Writer::with_capacity(40);
        name.write(&mut writer);
        let mut snapshot = Snapshot { data: writer.finish(), ..Snapshot::default() };
        let metadata = snapshot.mut_metadata();
        metadata.index = name.index;
        metadata.term = name.term;
        metadata.set_conf_state(conf.clone());
        Ok(snapshot)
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
