//! Recovery: reads the log of a folder when it is opened, and determines its content.
//!
//! This module only reads, so a rejected folder stays unchanged. [`repair`](super::repair) then
//! cleans up after a crash.
//!
//! Invariants:
//! 1. The recovered entries follow the snapshot without gaps.
//! 2. Every recovered entry was written, and every synced entry is recovered.

use bytes::Bytes;

use super::batch::{HardState, Position, StoredBatch, StoredEntry};
use super::blob::snapshot_name;
use super::disk::Disk;
use super::segment::{
    self, FIRST_SEGMENT, HEADER_SECTOR, Header, SegmentEnd, SegmentFile, segment_name,
};
use super::{Damage, StorageError};

/// Log of a Raft member, as read from the files in its data folder.
#[derive(Debug, Default)]
pub(super) struct RecoveredLog {
    /// Segments of the log, oldest first.
    pub segments: Vec<Segment>,
    /// Number of sectors in the last segment.
    pub last_segment_sectors: u32,
    /// Whether the last segment ends cleanly or with a half-written batch, and at which sector.
    pub last_segment_end: SegmentEnd,
    /// If a crash came just after a new log file was created, the id of that still unused file.
    pub unused_segment: Option<u64>,
    pub max_batch_number: u64,
    /// Last batch of log entries that was completely written to disk, if any.
    pub last_batch: Option<LastBatch>,
    pub content: LogContent,
    pub entries_after_snapshot: Vec<StoredEntry>,
    /// Last index and term of a snapshot whose installation a crash has interrupted, or None.
    ///
    /// The snapshot was saved, but the log entries that it replaces were not discarded yet.
    pub pending_snapshot: Option<Position>,
}

/// Segment of the log, which is stored in one file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    pub number: u64,
    /// Last log entry before this segment.
    pub previous_entry: Position,
    pub sectors: u32,
}

/// Last batch of log entries that was completely written to disk, with its location in the log files.
#[derive(Debug)]
pub(super) struct LastBatch {
    /// Id of the segment (log file) in which these log entries are stored.
    pub segment: u64,
    pub first_sector: u32,
    /// The batch's bytes as they are on disk, including the sector headers.
    pub bytes: Bytes,
}

/// Log entries, term, vote and commit index that recovery has replayed so far.
#[derive(Clone, Debug, Default)]
pub(super) struct LogContent {
    /// Index and term of the entry that precedes the recovered log, like Raft's `prevLogIndex` and
    /// `prevLogTerm`.
    entry_before_log: Position,
    /// True if `entry_before_log.term` is valid.
    ///
    /// The term is unknown if the log was truncated back to an entry in a file that compaction has
    /// deleted.
    is_term_before_log_known: bool,
    entries: Vec<StoredEntry>,
    pub hard_state: HardState,
}

/// Result of comparing the recovered log with the newest snapshot: which log entries remain valid.
enum LogAfterSnapshot {
    /// The log agrees with the snapshot, and has these later entries.
    Entries(Vec<StoredEntry>),
    /// The log lacks the snapshot's last entry, so the snapshot replaces the whole log.
    ReplacedBySnapshot,
}

/// Reads the Raft log from its files on disk. Returns None for a new folder that has no log yet.
///
/// `snapshot` is the position of the last log entry that the newest snapshot covers.
pub(super) fn read_log_if_any<D: Disk>(
    disk: &D,
    segment_numbers: &[u64],
    snapshot: Option<Position>,
    is_new_folder: bool,
) -> Result<Option<RecoveredLog>, StorageError> {
    check_no_gaps(segment_numbers)?;

    // We create the log before anything else in a data folder. A new folder, which holds no other
    // data yet, may therefore have no log. We then return None, so that the caller creates one. In
    // any other folder, a missing log means that data was lost.
    let Some(&last_number) = segment_numbers.last() else {
        return if is_new_folder { Ok(None) } else { Err(missing_segment(FIRST_SEGMENT)) };
    };

    // Replay the segment files, oldest first.
    let mut log = RecoveredLog::default();
    for &number in segment_numbers {
        let file = SegmentFile::open(disk, number)?;

        // A crash while creating the log leaves only an empty first segment. That is no log either.
        if is_new_folder && segment_numbers == [FIRST_SEGMENT] && file.has_no_batches() {
            return Ok(None);
        }
        log.add_segment(&file)?;
    }

    // If the last file ends with a marker that announces another segment, that segment was lost.
    if log.expects_next_segment() {
        return Err(missing_segment(last_number + 1));
    }

    // Keep only the entries that continue from the snapshot's last entry.
    log.reconcile_with_snapshot(snapshot)?;
    Ok(Some(log))
}

fn check_no_gaps(segment_numbers: &[u64]) -> Result<(), StorageError> {
    for pair in segment_numbers.windows(2) {
        let expected = pair[0] + 1;
        if pair[1] != expected {
            return Err(missing_segment(expected));
        }
    }
    Ok(())
}

fn missing_segment(number: u64) -> StorageError {
    StorageError::Missing { file: segment_name(number) }
}

fn snapshot_damage(snapshot_index: u64, what: &str) -> Damage {
    Damage { file: snapshot_name(snapshot_index), sector: None, what: what.to_owned() }
}

impl RecoveredLog {
    /// Returns true if a crash has interrupted the writing of a batch.
    pub const fn has_torn_batch(&self) -> bool {
        matches!(self.last_segment_end, SegmentEnd::Torn(_))
    }

    /// Returns the file name of the last segment.
    pub fn last_segment_name(&self) -> String {
        let last_segment = self.segments.last().expect("a recovered log has a segment");
        segment_name(last_segment.number)
    }

    /// Returns where writing must continue, as a sector index within the newest log file.
    pub fn next_sector(&self) -> u32 {
        match self.last_segment_end {
            SegmentEnd::Open(sector) | SegmentEnd::Torn(sector) => sector,
            SegmentEnd::Sealed => unreachable!("the last segment is never sealed"),
        }
    }

    /// Returns true if recovery must find another log file, because the last one was sealed with an
    /// end marker.
    ///
    /// The initial state also counts as sealed, so that recovery expects the first file.
    fn expects_next_segment(&self) -> bool {
        self.last_segment_end == SegmentEnd::Sealed
    }

    /// Processes the next log file during recovery.
    ///
    /// Normally this replays the file's entries. If a crash came before the log switched to this
    /// file, the file is only noted as unused.
    fn add_segment(&mut self, file: &SegmentFile) -> Result<(), StorageError> {
        if self.expects_next_segment() {
            self.replay_segment(file)
        } else {
            // The previous segment has no end marker: a crash interrupted the switch to this file.
            self.record_unused_segment(file)
        }
    }

    /// Reads one segment (a log file) during recovery, and applies its entries to this in-memory
    /// log.
    fn replay_segment(&mut self, file: &SegmentFile) -> Result<(), StorageError> {
        // A segment is one file of the log. Its header records the state of the log before it.
        let header = file.header()?;
        if self.segments.is_empty() {
            // This is the oldest segment on disk, so its header is our starting point.
            self.content = LogContent::starting_after(header.previous_entry, header.hard_state);
            self.max_batch_number = header.last_used_batch_number();
        } else if !self.content.matches_header(&header) {
            return Err(file.damaged(HEADER_SECTOR, "the header contradicts the previous segment"));
        }

        let summary =
            segment::read_batches(file, self.max_batch_number, |batch| self.content.apply(batch))?;

        // This is now the last segment of the log. Record where it ends, to resume writing there.
        self.segments.push(Segment {
            number: file.number,
            previous_entry: header.previous_entry,
            sectors: header.sector_count,
        });
        self.last_segment_sectors = header.sector_count;
        self.last_segment_end = summary.end;
        self.max_batch_number = summary.max_batch_number;

        // Keep the last batch to rewrite it later: it may have reached only the OS cache.
        if let Some(sectors) = summary.last_batch_sectors {
            let first_sector = sectors.start;
            let bytes = file.copy(sectors)?;
            self.last_batch = Some(LastBatch { segment: file.number, first_sector, bytes });
        }
        Ok(())
    }

    /// Notes a log file that was created just before a crash, and never became part of the log.
    ///
    /// Fails in these cases, which a crash cannot cause and which therefore indicate damage:
    /// - The file contains entries.
    /// - Another unused file was already found.
    /// - The previous file ends with half-written data.
    fn record_unused_segment(&mut self, file: &SegmentFile) -> Result<(), StorageError> {
        if self.has_torn_batch() || self.unused_segment.is_some() {
            return Err(file.damaged(HEADER_SECTOR, "the previous segment has no end marker"));
        }
        file.check_unused()?;
        self.unused_segment = Some(file.number);
        Ok(())
    }

    /// Compares the recovered log with the newest snapshot, and stores the entries that follow the
    /// snapshot.
    ///
    /// If the log lacks the snapshot's last entry, marks the snapshot as pending installation
    /// instead.
    fn reconcile_with_snapshot(&mut self, snapshot: Option<Position>) -> Result<(), Damage> {
        match self.content.entries_after(snapshot)? {
            LogAfterSnapshot::Entries(entries) => self.entries_after_snapshot = entries,
            // The node crashed after saving the snapshot, and before resetting the log to it.
            LogAfterSnapshot::ReplacedBySnapshot => self.pending_snapshot = snapshot,
        }
        Ok(())
    }
}

impl LogContent {
    /// Returns an empty log whose first entry will follow `entry_before_log`.
    pub const fn starting_after(entry_before_log: Position, hard_state: HardState) -> Self {
        Self { entry_before_log, is_term_before_log_known: true, entries: Vec::new(), hard_state }
    }

    /// Returns the index and term of the last log entry.
    pub fn last_entry(&self) -> Position {
        let Some(last) = self.entries.last() else { return self.entry_before_log };
        Position { index: last.index, term: last.term }
    }

    const fn commit_index(&self) -> u64 {
        self.hard_state.commit
    }

    /// Returns true if the next log file's header agrees with what recovery has read so far: the
    /// same last entry, term, vote and commit index.
    fn matches_header(&self, header: &Header) -> bool {
        header.previous_entry == self.last_entry() && header.hard_state == self.hard_state
    }

    /// Applies a batch of log entries that recovery has read from disk.
    ///
    /// Fails if the batch was not written directly after the current last entry, or would leave a
    /// gap.
    fn apply(&mut self, batch: StoredBatch) -> Result<(), &'static str> {
        // Each batch records where the log ended before it, which reveals a lost batch.
        if batch.previous_entry != self.last_entry() {
            return Err("a batch does not continue the one before it");
        }
        self.hard_state = batch.hard_state; // Raft's term, vote and commit index.

        // A snapshot from the leader replaces the whole log.
        if let Some(snapshot) = batch.installed_snapshot {
            *self = Self::starting_after(snapshot, self.hard_state);
        }

        // The entries may overwrite the end of the log, as after a leader change, but leave no gap.
        let Some(first) = batch.entries.first() else { return Ok(()) };
        if first.index - 1 > self.last_entry().index {
            return Err("entries are missing before a batch");
        }
        self.truncate_after(first.index - 1);
        self.entries.extend(batch.entries);
        Ok(())
    }

    /// Removes all entries after `last_index`.
    fn truncate_after(&mut self, last_index: u64) {
        if last_index >= self.entry_before_log.index {
            self.entries.truncate((last_index - self.entry_before_log.index) as usize);
        } else {
            // The entry at `last_index` was in a file that compaction removed, so its term is lost.
            self.entries.clear();
            self.entry_before_log = Position { index: last_index, term: 0 };
            self.is_term_before_log_known = false;
        }
    }

    /// Compares the log with the newest snapshot, and returns which log entries remain valid.
    ///
    /// Returns an error if the two contradict each other, or if entries between them are missing.
    fn entries_after(&self, snapshot: Option<Position>) -> Result<LogAfterSnapshot, Damage> {
        self.check_no_entries_missing(snapshot.map_or(0, |snapshot| snapshot.index))?;

        // Without a snapshot, all entries remain valid.
        let Some(snapshot) = snapshot else {
            return Ok(LogAfterSnapshot::Entries(self.entries.clone()));
        };

        // If the log contains the snapshot's last entry, the later entries remain valid.
        if self.contains_last_entry_of(snapshot)? {
            let later = self.entries.iter().filter(|entry| entry.index > snapshot.index);
            return Ok(LogAfterSnapshot::Entries(later.cloned().collect()));
        }

        // Otherwise we must discard the log, which is only safe if the snapshot covers every
        // committed entry.
        if self.commit_index() > snapshot.index {
            let what = "the snapshot contradicts committed log entries";
            return Err(snapshot_damage(snapshot.index, what));
        }
        Ok(LogAfterSnapshot::ReplacedBySnapshot)
    }

    fn check_no_entries_missing(&self, snapshot_index: u64) -> Result<(), Damage> {
        // There must be no gap between the end of the snapshot and the start of the log.
        let has_gap = self.entry_before_log.index > snapshot_index;
        if has_gap {
            let what = "entries are missing between the snapshot and the log";
            return Err(snapshot_damage(snapshot_index, what));
        }

        // Every committed entry must be in the log or in the snapshot.
        if self.commit_index() > self.last_entry().index.max(snapshot_index) {
            return Err(snapshot_damage(snapshot_index, "the log ends before its commit index"));
        }
        Ok(())
    }

    fn contains_last_entry_of(&self, snapshot: Position) -> Result<bool, Damage> {
        // We compare the terms at the snapshot's index. If that is the entry just before the log,
        // compaction may have removed the file with its term, and then we can't compare.
        if snapshot.index == self.entry_before_log.index && !self.is_term_before_log_known {
            let what = "the log lacks the term of the snapshot's last entry";
            return Err(snapshot_damage(snapshot.index, what));
        }
        Ok(self.term_at(snapshot.index) == Some(snapshot.term))
    }

    /// Returns the term of the entry at `index`, or None if the index is outside the log.
    fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.entry_before_log.index {
            return Some(self.entry_before_log.term);
        }
        let offset = index.checked_sub(self.entry_before_log.index + 1)?;
        self.entries.get(offset as usize).map(|entry| entry.term)
    }
}
