//! Write-ahead log: appends batches to segment files, with one sync per batch.
//!
//! A *spare* is a file of zeros that was made durable in advance and can become the next segment.
//! Only [`recovery`](super::recovery) reads the log, once, when the folder is opened.
//!
//! Invariants:
//! 1. A batch starts at a new sector, lies in one segment, and is written only after the previous
//!    batch is durable. A batch that is larger than a segment gets a segment of its own size.
//! 2. A batch is only written over zeros. To change segments, the log first writes and syncs the
//!    new segment and its name. Then it writes and syncs the end of the old segment, and only then
//!    it uses the new one. If there is a spare, only the header of the new segment must be written
//!    and synced.
//! 3. The number of a batch is higher than all batch numbers that were ever found in the folder.
//! 4. Segments are removed from the oldest on, and each removal is synced, so the remaining
//!    segments have no gaps. A segment is removed only if a snapshot covers the log up to the start
//!    of the next segment.

use std::collections::VecDeque;
use std::ops::Range;

use super::StorageError;
use super::batch::{self, Batch, HardState, Position, StoredEntry};
use super::disk::{Disk, SECTOR_BYTES};
use super::recovery::{LastBatch, RecoveredLog, Segment};
use super::sector;
use super::segment::{FIRST_BATCH_SECTOR, FIRST_SEGMENT, Header, segment_name};
use crate::limits::BATCH_BYTES_MAX;

/// Write-ahead log of an open folder.
#[derive(Debug, Default)]
pub(super) struct Wal {
    /// Number of sectors in a new segment, unless a larger batch needs more.
    segment_sectors: u32,
    /// Segments of the log, oldest first. Batches are written to the last one.
    segments: VecDeque<Segment>,
    /// File name of the last segment.
    last_segment_name: String,
    /// Number of sectors in the last segment.
    last_segment_sectors: u32,
    /// First unused sector of the last segment.
    next_sector: u32,
    /// Sequence number of the next batch of log entries to be written.
    next_batch_number: u64,
    hard_state: HardState,
    /// Index and term of the last log entry.
    last_entry: Position,
    /// Last index and term of a snapshot that must still replace the log entries, or None.
    ///
    /// This is set if the node crashed after saving the snapshot, but before discarding the old
    /// entries. The next write discards them.
    interrupted_reset: Option<Position>,
    /// True if a batch was written and is not durable yet.
    has_unsynced_batch: bool,
    /// True if the next log file is already preallocated (filled with zeros).
    has_spare: bool,
    /// Buffer in which batches are split into sectors.
    buffer: Vec<u8>,
}

impl Wal {
    /// Creates the log and its first segment in an empty folder.
    pub fn create<D: Disk>(disk: &mut D, segment_bytes: usize) -> Result<Self, StorageError> {
        let segment_sectors = sectors_per_segment(segment_bytes);
        let mut wal = Self { segment_sectors, next_batch_number: 1, ..Self::default() };
        wal.create_segment(disk, FIRST_SEGMENT, segment_sectors)?;
        Ok(wal)
    }

    /// Opens an existing log for writing, after repairing the effects of a crash and syncing the log.
    ///
    /// `has_zeroing_marker` is true if an earlier repair was interrupted (see [`ZEROING_MARKER`]).
    pub fn resume<D: Disk>(
        disk: &mut D,
        segment_bytes: usize,
        log: &RecoveredLog,
        has_zeroing_marker: bool,
    ) -> Result<Self, StorageError> {
        if let Some(number) = log.unused_segment {
            disk.remove(&segment_name(number))?;
            disk.sync_names()?;
        }
        erase_torn_batch(disk, log, has_zeroing_marker)?;
        make_tail_durable(disk, log)?;

        Ok(Self {
            segment_sectors: sectors_per_segment(segment_bytes),
            segments: log.segments.iter().copied().collect(),
            last_segment_name: log.last_segment_name(),
            last_segment_sectors: log.last_segment_sectors,
            next_sector: log.next_sector(),
            next_batch_number: log.max_batch_number + 1,
            hard_state: log.content.hard_state,
            last_entry: log.content.last_entry(),
            interrupted_reset: log.interrupted_reset,
            ..Self::default()
        })
    }

    /// Appends a batch of log entries, without syncing it.
    ///
    /// `snapshot_index` is the newest snapshot's last index. The commit index must not exceed both
    /// this index and the end of the log.
    pub fn write<D: Disk>(
        &mut self,
        disk: &mut D,
        batch: &Batch,
        snapshot_index: u64,
    ) -> Result<(), StorageError> {
        assert!(
            !self.has_unsynced_batch,
            "a batch is written only when the one before it was synced"
        );

        // A reset drops all entries, so that the log continues after a snapshot.
        let reset_position = self.reset_position_for(batch);
        let log_end = reset_position.unwrap_or(self.last_entry);
        let new_log_end = log_end_after_appending(log_end, &batch.entries);

        // Every committed entry must be in the log or in a snapshot.
        let hard_state = batch.hard_state.unwrap_or(self.hard_state);
        let commit_index = hard_state.commit;
        let last_index = new_log_end.index.max(snapshot_index);
        assert!(commit_index <= last_index, "commit {commit_index} is beyond {last_index}");

        let bytes = batch::encode(self.last_entry, hard_state, reset_position, &batch.entries);
        assert!(bytes.len() <= BATCH_BYTES_MAX, "the caller keeps batches within their limit");

        // Start a new segment file unless the batch and an end marker fit into the current one.
        let sectors = sector::count_for(bytes.len()) as u32;
        if self.next_sector + sectors + END_MARKER_SECTORS > self.last_segment_sectors {
            self.start_next_segment(disk, sectors)?;
        }
        self.append(disk, bytes.as_slice())?;

        self.hard_state = hard_state;
        self.last_entry = new_log_end;
        self.interrupted_reset = None;
        self.has_unsynced_batch = true;
        Ok(())
    }

    /// Returns the last index and term of the snapshot that replaces the log when `batch` is
    /// written, or None.
    fn reset_position_for(&self, batch: &Batch) -> Option<Position> {
        match batch.reset {
            Some((index, term)) => Some(Position { index, term }),
            // If a crash has interrupted an earlier reset of the log, this batch completes it.
            None => self.interrupted_reset,
        }
    }

    /// Makes the last written batch durable.
    pub fn sync<D: Disk>(&mut self, disk: &mut D) -> Result<(), StorageError> {
        if self.has_unsynced_batch {
            disk.sync(&self.last_segment_name)?;
            self.has_unsynced_batch = false;
        }
        Ok(())
    }

    /// Returns the size in sectors of the next log file to preallocate, or None if it is not time yet.
    ///
    /// Preallocation is due once half of the current file is used.
    pub const fn needed_spare_sectors(&self) -> Option<u32> {
        if self.has_spare || self.next_sector <= self.last_segment_sectors / 2 {
            return None;
        }
        Some(self.segment_sectors)
    }

    /// Records that the next log file has been preallocated and synced, so that the log can use it.
    pub const fn adopt_spare(&mut self) {
        self.has_spare = true;
    }

    /// Removes the oldest segments as long as all their entries are at or before `index`.
    pub fn compact<D: Disk>(&mut self, disk: &mut D, index: u64) -> Result<(), StorageError> {
        // The last segment is still being written, so it always stays.
        while self.segments.len() > 1 {
            // The oldest segment ends where the second one begins.
            let oldest_last_index = self.segments[1].previous_entry.index;
            if oldest_last_index > index {
                break;
            }
            disk.remove(&segment_name(self.segments[0].number))?;
            disk.sync_names()?;
            self.segments.pop_front();
        }
        Ok(())
    }

    /// Writes an encoded batch to the last segment, which has enough free sectors.
    fn append<D: Disk>(&mut self, disk: &mut D, bytes: &[u8]) -> Result<(), StorageError> {
        let segment = self.last_segment_number();
        sector::encode(&mut self.buffer, segment, self.next_sector, self.next_batch_number, bytes);
        disk.write(&self.last_segment_name, sector_offset(self.next_sector), &self.buffer)?;
        self.next_sector += sector::count_for(bytes.len()) as u32;
        self.next_batch_number += 1;
        Ok(())
    }

    /// Closes the current log file and starts a new one, large enough for a batch of `batch_sectors` sectors.
    fn start_next_segment<D: Disk>(
        &mut self,
        disk: &mut D,
        batch_sectors: u32,
    ) -> Result<(), StorageError> {
        // Encode the old segment's end marker first, because the marker takes the next batch number.
        let old_name = self.last_segment_name.clone();
        let end_marker_offset = sector_offset(self.next_sector);
        let end_marker = self.encode_end_marker();
        self.next_batch_number += 1;

        let needed_sectors = HEADER_SECTORS + batch_sectors + END_MARKER_SECTORS;
        let new_number = self.last_segment_number() + 1;
        self.create_segment(disk, new_number, needed_sectors.max(self.segment_sectors))?;

        // Write the end marker only now that the new segment is durable. Recovery treats an end
        // marker without a following segment as a lost file.
        disk.write(&old_name, end_marker_offset, &end_marker)?;
        Ok(disk.sync(&old_name)?)
    }

    /// Returns the sector that marks the end of the current segment file.
    fn encode_end_marker(&mut self) -> Vec<u8> {
        let marker = batch::encode_end_marker(self.last_entry, self.hard_state);
        let segment = self.last_segment_number();
        let mut output = std::mem::take(&mut self.buffer);
        sector::encode(
            &mut output,
            segment,
            self.next_sector,
            self.next_batch_number,
            marker.as_slice(),
        );
        output
    }

    /// Creates and syncs an empty log file, and makes it the file that new batches are written to.
    fn create_segment<D: Disk>(
        &mut self,
        disk: &mut D,
        number: u64,
        sectors: u32,
    ) -> Result<(), StorageError> {
        // The header repeats the state of the log, because earlier segments may be removed.
        let header = Header {
            sectors,
            next_batch_number: self.next_batch_number,
            previous_entry: self.last_entry,
            hard_state: self.hard_state,
        };
        header.encode(&mut self.buffer, number);
        let name = segment_name(number);
        if self.has_spare && sectors == self.segment_sectors {
            // The spare is a preallocated file of synced zeros, so only the header must be written.
            self.has_spare = false;
            disk.write(SPARE, 0, &self.buffer)?;
            disk.sync(SPARE)?;
            disk.rename(SPARE, &name)?;
        } else {
            disk.write(&name, 0, &self.buffer)?;
            write_zeros(disk, &name, FIRST_BATCH_SECTOR..sectors)?;
            disk.sync(&name)?;
        }
        disk.sync_names()?;

        self.segments.push_back(Segment { number, previous_entry: self.last_entry });
        self.last_segment_name = name;
        self.last_segment_sectors = sectors;
        self.next_sector = FIRST_BATCH_SECTOR;
        Ok(())
    }

    fn last_segment_number(&self) -> u64 {
        self.segments.back().expect("there is always a segment").number
    }
}

/// Returns the index and term of the log's last entry once `entries` have been appended.
///
/// # Panics
/// If the entries have gaps, or would leave a gap after `log_end`.
fn log_end_after_appending(log_end: Position, entries: &[StoredEntry]) -> Position {
    let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return log_end };

    // The entries may overwrite the end of the log, but must not leave a gap.
    assert!(
        (1..=log_end.index + 1).contains(&first.index),
        "entry {} does not follow the log, which ends with {}",
        first.index,
        log_end.index,
    );
    for (entry, expected_index) in entries.iter().zip(first.index..) {
        assert_eq!(entry.index, expected_index, "the entries of a batch are consecutive");
    }
    Position { index: last.index, term: last.term }
}

/// Overwrites a torn (half-written) batch with zeros, because new batches need zeroed sectors.
///
/// The caller must sync the zeros before [`ZEROING_MARKER`] is removed.
fn erase_torn_batch<D: Disk>(
    disk: &mut D,
    log: &RecoveredLog,
    has_zeroing_marker: bool,
) -> Result<(), StorageError> {
    // A marker file exists until the zeros are durable. If an earlier start has left the marker
    // behind, write the zeros again, even if no torn batch is visible.
    if !log.has_torn_batch() && !has_zeroing_marker {
        return Ok(());
    }
    if !has_zeroing_marker {
        create_zeroing_marker(disk)?;
    }
    let rest_of_segment = log.next_sector()..log.last_segment_sectors;
    write_zeros(disk, &log.last_segment_name(), rest_of_segment)
}

/// Makes the end of a recovered log durable, by writing its last batch again and syncing it.
fn make_tail_durable<D: Disk>(disk: &mut D, log: &RecoveredLog) -> Result<(), StorageError> {
    // After a failed sync, Linux treats the unwritten pages as clean, and no later sync writes
    // them. Only the last batch can be affected, so write that batch again.
    if let Some(LastBatch { segment, first_sector, bytes }) = &log.last_batch {
        disk.write(&segment_name(*segment), sector_offset(*first_sector), bytes)?;
    }

    // Sync the last two segments: if the newest one is still empty, the last batch is in the other.
    for segment in log.segments.iter().rev().take(2) {
        disk.sync(&segment_name(segment.number))?;
    }
    Ok(())
}

/// Preallocates the next log file by filling it with zeros.
///
/// The folder is not synced, because losing this file in a crash does no harm.
pub(super) fn create_spare<D: Disk>(disk: &mut D, sectors: u32) -> Result<(), StorageError> {
    write_zeros(disk, SPARE, 0..sectors)?;
    Ok(disk.sync(SPARE)?)
}

/// Creates and syncs the file [`ZEROING_MARKER`], which shows that a half-written batch is being erased.
///
/// If the repair is interrupted, the file makes the next start repeat it.
fn create_zeroing_marker<D: Disk>(disk: &mut D) -> Result<(), StorageError> {
    disk.write(ZEROING_MARKER, 0, b"cutting")?;
    disk.sync(ZEROING_MARKER)?;
    Ok(disk.sync_names()?)
}

/// Replaces sectors of a file with zeros.
fn write_zeros<D: Disk>(
    disk: &mut D,
    file_name: &str,
    sectors: Range<u32>,
) -> Result<(), StorageError> {
    // Several small writes need less memory than a single large one.
    let end = sector_offset(sectors.end);
    let mut offset = sector_offset(sectors.start);
    while offset < end {
        let length = (end - offset).min(ZEROS.len() as u64);
        disk.write(file_name, offset, &ZEROS[..length as usize])?;
        offset += length;
    }
    Ok(())
}

/// Returns the offset of a sector in its segment, in bytes.
fn sector_offset(sector: u32) -> u64 {
    u64::from(sector) * SECTOR_BYTES as u64
}

/// Converts a segment size from bytes to sectors, rounding down.
///
/// The minimum is three sectors: one each for the header, the data and the end marker.
fn sectors_per_segment(bytes: usize) -> u32 {
    let sectors = u32::try_from(bytes / SECTOR_BYTES).expect("a segment is shorter than 2 TiB");
    sectors.max(HEADER_SECTORS + 1 + END_MARKER_SECTORS)
}

/// Number of sectors of a segment's header.
const HEADER_SECTORS: u32 = 1;
/// Number of sectors of the marker that ends a log file.
const END_MARKER_SECTORS: u32 = 1;

/// Name of the preallocated file that becomes the next log segment.
pub(super) const SPARE: &str = "spare.new";

/// Name of the marker file that exists while recovery overwrites a half-written batch with zeros.
///
/// If the sync of the zeros fails, the next start may read zeros from the page cache although the
/// disk still has the batch. The marker makes that start write the zeros again.
pub(super) const ZEROING_MARKER: &str = "cutting.new";

static ZEROS: [u8; 1 << 18] = [0; 1 << 18];
