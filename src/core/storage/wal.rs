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
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::StorageError;
use super::batch::{self, Batch, HardState, Position, StoredEntry};
use super::disk::{Disk, SECTOR_BYTES, sync_folder};
use super::recovery::{RecoveredLog, Segment};
use super::sector::{self, BatchAddress};
use super::segment::{FIRST_BATCH_SECTOR, FIRST_SEGMENT, Header, segment_name};
use crate::core::types::invariant::{Invariant, assert_invariant, checks_itself};
use crate::core::types::limits::{BATCH_BYTES_MAX, SEGMENT_BYTES, crossed, limit};

const ONE_UNSYNCED_BATCH: Invariant = Invariant {
    name: "a batch is written only when the one before it was synced",
    reason: "recovery tells a torn write from damage by its place at the end of the log",
};
const NO_GAP: Invariant = Invariant {
    name: "the entries on disk are consecutive",
    reason: "recovery rejects a log with a gap",
};
const COMMIT_IS_STORED: Invariant = Invariant {
    name: "the saved commit index lies within the log or a snapshot",
    reason: "recovery rejects a log that lacks committed entries",
};
const RESET_HAS_A_SNAPSHOT: Invariant = Invariant {
    name: "a snapshot is saved before it replaces the log",
    reason: "after a crash, the folder would have neither",
};
const BATCH_FITS: Invariant = Invariant {
    name: "a batch and an end marker fit into their segment",
    reason: "recovery reads no sector beyond the size in the segment's header",
};

/// Write-ahead log of a Raft member, open for appending.
#[derive(Debug, Default)]
pub(super) struct Wal {
    /// Most sectors in a new segment, unless a larger batch needs more.
    sectors_per_new_segment: u32,
    /// Size to which the folder could grow when it was last measured, in bytes.
    pub room: Option<u64>,
    removed_bytes: u64,
    /// Segments of the log, oldest first. Batches are written to the last one.
    segments: VecDeque<Segment>,
    /// File name of the last segment.
    last_segment_name: String,
    /// Number of sectors in the last segment.
    last_segment_sectors: u32,
    /// Position at which the next write goes, as a disk sector index within the newest log file.
    next_sector: u32,
    /// Sequence number of the next batch of log entries to be written.
    next_batch_number: u64,
    hard_state: HardState,
    /// Index and term of the last log entry.
    last_entry: Position,
    /// Last index and term of a snapshot whose installation a crash has interrupted, or None.
    ///
    /// The snapshot was saved, but the log entries that it replaces were not discarded yet. The
    /// next write discards them.
    pub pending_snapshot: Option<Position>,
    /// True if a batch was written and is not durable yet.
    has_unsynced_batch: bool,
    /// True if the next log file is already preallocated (filled with zeros).
    has_spare: bool,
    /// Size of the spare that was made last, perhaps on another thread.
    pub spare_sectors: Arc<AtomicU32>,
    /// Reusable buffer in which log data is formatted as disk sectors before it is written.
    buffer: Vec<u8>,
}

/// Encoded end marker of a segment, and the place at which it must be written.
struct EndMarker {
    file_name: String,
    offset: u64,
    bytes: Vec<u8>,
}

impl Wal {
    /// Creates the log and its first segment in an empty folder.
    pub fn create<D: Disk>(disk: &mut D, segment_bytes: usize) -> Result<Self, StorageError> {
        let sectors_per_new_segment = sectors_per_segment(segment_bytes);
        let mut wal = Self { sectors_per_new_segment, next_batch_number: 1, ..Self::default() };
        wal.create_segment(disk, FIRST_SEGMENT, 0)?;
        Ok(wal)
    }

    /// Opens an existing log for writing. The log must have been repaired and synced.
    pub fn resume(segment_bytes: usize, log: &RecoveredLog) -> Self {
        // The write-ahead log is a series of files (segments), divided into disk sectors. Continue
        // writing where the recovered log ends.
        Self {
            sectors_per_new_segment: sectors_per_segment(segment_bytes),
            segments: log.segments.iter().copied().collect(),
            last_segment_name: log.last_segment_name(),
            last_segment_sectors: log.last_segment_sectors,
            next_sector: log.next_sector(),
            next_batch_number: log.max_batch_number + 1,
            hard_state: log.content.hard_state, // Raft's term, vote and commit index.
            last_entry: log.content.last_entry(),
            pending_snapshot: log.pending_snapshot,
            ..Self::default()
        }
    }

    /// Appends a batch of log entries, without syncing it.
    ///
    /// A batch may also update Raft's commit index. The entry at that index must be in the log, or
    /// in the newest snapshot, which ends at `newest_snapshot_index`.
    pub fn write<D: Disk>(
        &mut self,
        disk: &mut D,
        batch: &Batch,
        newest_snapshot_index: u64,
    ) -> Result<(), StorageError> {
        assert_invariant!(
            ONE_UNSYNCED_BATCH,
            !self.has_unsynced_batch,
            "batch {} is not synced",
            self.next_batch_number - 1
        );
        if let Some((index, _)) = batch.reset
            && checks_itself()
        {
            assert_invariant!(
                RESET_HAS_A_SNAPSHOT,
                index <= newest_snapshot_index,
                "the log restarts after {index}, and the snapshot ends at {newest_snapshot_index}"
            );
        }

        // The new entries follow our last entry, unless the batch replaces the log with a snapshot.
        let snapshot_position = self.take_snapshot_to_install(batch);
        let append_after = snapshot_position.unwrap_or(self.last_entry);
        let new_last_entry = last_entry_after_appending(append_after, &batch.entries);

        // The hard state is Raft's term, vote and commit index. Committed entries must be stored.
        let hard_state = batch.hard_state.unwrap_or(self.hard_state);
        let commit_index = hard_state.commit;
        let max_stored_index = new_last_entry.index.max(newest_snapshot_index);
        assert_invariant!(
            COMMIT_IS_STORED,
            commit_index <= max_stored_index,
            "commit {commit_index} is beyond {max_stored_index}"
        );

        // Record where the log ended before this batch, so that recovery can detect a lost batch.
        let bytes =
            batch::encode_batch(self.last_entry, hard_state, snapshot_position, &batch.entries);
        assert!(bytes.len() <= BATCH_BYTES_MAX, "the caller keeps batches within their limit");

        let batch_sectors = sector::sectors_needed(bytes.len()) as u32;
        if crossed!(SEGMENT_BYTES, !self.has_room_for(batch_sectors)) {
            self.start_next_segment(disk, batch_sectors)?;
        }
        self.append(disk, bytes.as_slice())?;

        self.hard_state = hard_state;
        self.last_entry = new_last_entry;
        self.has_unsynced_batch = true;
        Ok(())
    }

    /// Returns true if the last segment has room for a batch, and for the end marker after it.
    const fn has_room_for(&self, batch_sectors: u32) -> bool {
        self.next_sector + batch_sectors + END_MARKER_SECTORS <= self.last_segment_sectors
    }

    /// Returns the index and term of the snapshot that writing `batch` will install, if any.
    ///
    /// This is the batch's own snapshot, or else `self.pending_snapshot`. The latter is cleared in
    /// both cases.
    fn take_snapshot_to_install(&mut self, batch: &Batch) -> Option<Position> {
        let pending_snapshot = self.pending_snapshot.take();
        match batch.reset {
            Some((index, term)) => Some(Position { index, term }),
            // If a crash has interrupted the installation of a snapshot, this batch completes it.
            None => pending_snapshot,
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

    /// Returns the size in sectors of the spare (the preallocated next log file), if one is needed
    /// now.
    ///
    /// A spare is needed once half of the current log file is used, unless one exists already.
    pub fn needed_spare_sectors(&self) -> Option<u32> {
        if self.has_spare || self.next_sector <= self.last_segment_sectors / 2 {
            return None;
        }
        Some(self.next_segment_sectors())
    }

    /// Returns half the size of the log, so that a small log has small files and a large one few.
    ///
    /// Segments that this process has removed still count, because each change of segments takes several syncs.
    fn next_segment_sectors(&self) -> u32 {
        let bytes =
            ((self.bytes().0 + self.removed_bytes) / 2).min(self.room.unwrap_or(u64::MAX) / 128);
        let unit = limit!(SEGMENT_BYTES_MIN) as u64;
        crossed!(SEGMENT_BYTES_MIN, bytes >= 2 * unit);
        let sectors = (bytes / unit).max(1) * unit / SECTOR_BYTES as u64;
        sectors.min(self.sectors_per_new_segment.into()) as u32
    }

    #[cfg(feature = "node")]
    pub fn limit_segments(&mut self, bytes: u64) {
        let bytes = sector_offset(self.sectors_per_new_segment)
            .min(bytes.next_multiple_of(SEGMENT_BYTES_MIN as u64));
        self.sectors_per_new_segment = sectors_per_segment(bytes as usize);
    }

    /// Returns the size of all segments, and of those before the last, in bytes.
    pub fn bytes(&self) -> (u64, u64) {
        let all = self.segments.iter().map(|it| sector_offset(it.sectors)).sum();
        (all, all - sector_offset(self.last_segment_sectors))
    }

    /// Lets the log use the spare, a file that has been preallocated and synced, as its next log
    /// file.
    pub const fn adopt_spare(&mut self) {
        self.has_spare = true;
    }

    /// Removes the oldest segments as long as all their entries are at or before `up_to_index`.
    pub fn compact<D: Disk>(&mut self, disk: &mut D, up_to_index: u64) -> Result<(), StorageError> {
        // The last segment is still being written, so it always stays.
        while self.segments.len() > 1 {
            // The oldest segment ends where the second one begins. We must keep the oldest segment
            // if it has entries beyond `up_to_index`.
            let oldest_last_index = self.segments[1].previous_entry.index;
            if oldest_last_index > up_to_index {
                break;
            }
            remove_segment_durably(disk, self.segments[0].number)?;
            self.removed_bytes += sector_offset(self.segments[0].sectors);
            self.segments.pop_front();
        }
        Ok(())
    }

    /// Writes an encoded batch to the last segment, which has enough free sectors.
    fn append<D: Disk>(&mut self, disk: &mut D, bytes: &[u8]) -> Result<(), StorageError> {
        let sectors = sector::sectors_needed(bytes.len()) as u32;
        if checks_itself() {
            assert_invariant!(
                BATCH_FITS,
                self.has_room_for(sectors),
                "{sectors} sectors start at sector {} of {}",
                self.next_sector,
                self.last_segment_sectors
            );
        }
        let address = self.next_batch_address();
        sector::encode(&mut self.buffer, address, bytes);
        disk.write(&self.last_segment_name, sector_offset(self.next_sector), &self.buffer)?;
        self.next_sector += sectors;
        self.next_batch_number += 1;
        Ok(())
    }

    /// Closes the current log file and starts a new one, large enough for a batch of `batch_sectors` sectors.
    fn start_next_segment<D: Disk>(
        &mut self,
        disk: &mut D,
        batch_sectors: u32,
    ) -> Result<(), StorageError> {
        // We close the old segment with an end marker, which shows that the log continues in the
        // next file. Prepare the marker now, while the old segment is still the current one.
        let end_marker = self.prepare_end_marker();

        // Create the new segment. It has the usual size, unless the batch needs more.
        let needed_sectors = HEADER_SECTORS + batch_sectors + END_MARKER_SECTORS;
        let new_number = self.last_segment_number() + 1;
        self.create_segment(disk, new_number, needed_sectors)?;

        // Write the end marker only now that the new segment is durable. Recovery treats an end
        // marker without a following segment as a lost file.
        disk.write(&end_marker.file_name, end_marker.offset, &end_marker.bytes)?;
        Ok(disk.sync(&end_marker.file_name)?)
    }

    /// Encodes the end marker of the current segment, without writing it.
    fn prepare_end_marker(&mut self) -> EndMarker {
        // An end marker is a batch without entries. It shows that the log continues in a new file.
        let marker = batch::encode_end_marker(self.last_entry, self.hard_state);
        let address = self.next_batch_address();
        self.next_batch_number += 1;

        // Format the marker as a disk sector. Taking our scratch buffer saves an allocation.
        let mut bytes = std::mem::take(&mut self.buffer);
        sector::encode(&mut bytes, address, marker.as_slice());

        let file_name = self.last_segment_name.clone();
        EndMarker { file_name, offset: sector_offset(address.first_sector), bytes }
    }

    /// Creates and syncs an empty log file, and makes it the file that new batches are written to.
    fn create_segment<D: Disk>(
        &mut self,
        disk: &mut D,
        number: u64,
        needed_sectors: u32,
    ) -> Result<(), StorageError> {
        let spare_sectors = self.spare_sectors.load(Ordering::Acquire);
        let takes_spare = self.has_spare && spare_sectors >= needed_sectors;
        let sectors = if takes_spare {
            spare_sectors
        } else {
            needed_sectors.max(self.next_segment_sectors())
        };

        // The header records where the log stands now. Recovery starts from this header once
        // compaction has removed the earlier segments.
        let header = Header {
            sector_count: sectors,
            next_batch_number: self.next_batch_number,
            previous_entry: self.last_entry,
            hard_state: self.hard_state,
        };
        header.encode_header_sector(&mut self.buffer, number);

        // A new segment file consists of the header, followed by zeros up to its full size.
        let name = segment_name(number);
        if takes_spare {
            // We have a spare: a preallocated file of zeros of this size. It only needs the header.
            self.has_spare = false;
            disk.write(SPARE, 0, &self.buffer)?;
            disk.sync(SPARE)?;
            disk.rename(SPARE, &name)?;
        } else {
            disk.write(&name, 0, &self.buffer)?;
            write_zeros(disk, &name, FIRST_BATCH_SECTOR..sectors)?;
            disk.sync(&name)?;
        }

        // A spare that has become too small would prevent a larger one.
        if self.has_spare && spare_sectors < self.next_segment_sectors() {
            self.has_spare = false;
            disk.remove(SPARE)?;
        }

        // Sync the folder as well, or a crash could lose the file's name.
        sync_folder(disk)?;

        // From now on, batches go to the new segment.
        self.segments.push_back(Segment { number, previous_entry: self.last_entry, sectors });
        self.last_segment_name = name;
        self.last_segment_sectors = sectors;
        self.next_sector = FIRST_BATCH_SECTOR;
        Ok(())
    }

    fn next_batch_address(&self) -> BatchAddress {
        BatchAddress {
            segment_number: self.last_segment_number(),
            first_sector: self.next_sector,
            batch_number: self.next_batch_number,
        }
    }

    fn last_segment_number(&self) -> u64 {
        self.segments.back().expect("there is always a segment").number
    }
}

/// Returns the index and term of the log's last entry once `entries` have been appended.
///
/// # Panics
/// If the entries have gaps, or would leave a gap after `log_end`.
fn last_entry_after_appending(log_end: Position, entries: &[StoredEntry]) -> Position {
    let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return log_end };

    // The entries may overwrite the end of the log, but must not leave a gap.
    assert_invariant!(
        NO_GAP,
        (1..=log_end.index + 1).contains(&first.index),
        "entry {} does not follow the log, which ends with {}",
        first.index,
        log_end.index,
    );
    for (entry, expected_index) in entries.iter().zip(first.index..) {
        assert_invariant!(
            NO_GAP,
            entry.index == expected_index,
            "a batch has entry {} in place of {expected_index}",
            entry.index
        );
    }
    Position { index: last.index, term: last.term }
}

/// Removes a segment file and syncs the folder, so that a crash cannot bring the file back.
pub(super) fn remove_segment_durably<D: Disk>(
    disk: &mut D,
    number: u64,
) -> Result<(), StorageError> {
    disk.remove(&segment_name(number))?;
    Ok(sync_folder(disk)?)
}

/// Preallocates the next log file by filling it with zeros.
///
/// The folder is not synced, because losing this file in a crash does no harm.
pub(super) fn create_spare<D: Disk>(disk: &mut D, sectors: u32) -> Result<(), StorageError> {
    write_zeros(disk, SPARE, 0..sectors)?;
    Ok(disk.sync(SPARE)?)
}

/// Replaces sectors of a file with zeros.
pub(super) fn write_zeros<D: Disk>(
    disk: &mut D,
    file_name: &str,
    sectors: Range<u32>,
) -> Result<(), StorageError> {
    // Several small writes need less memory than a single large one. Each ends at a multiple of
    // the full length, because a direct write that splits a block of the file system is slow.
    let full_length = ZEROS.len() as u64;
    let end = sector_offset(sectors.end);
    let mut offset = sector_offset(sectors.start);
    while offset < end {
        let length = (end - offset).min(full_length - offset % full_length);
        disk.write(file_name, offset, &ZEROS[..length as usize])?;
        offset += length;
    }
    Ok(())
}

/// Returns the offset of a sector in its segment, in bytes.
pub(super) fn sector_offset(sector: u32) -> u64 {
    u64::from(sector) * SECTOR_BYTES as u64
}

/// Converts a segment size from bytes to sectors, rounding down.
///
/// The minimum is three sectors: one each for the header, the data and the end marker.
fn sectors_per_segment(bytes: usize) -> u32 {
    let sectors = u32::try_from(bytes / SECTOR_BYTES).expect("a segment is shorter than 2 TiB");
    sectors.max(HEADER_SECTORS + 1 + END_MARKER_SECTORS)
}

/// Size of the first segments, in bytes. Later ones have a multiple of it.
const SEGMENT_BYTES_MIN: usize = 64 << 10;
/// Size of a log file's header, in disk sectors.
const HEADER_SECTORS: u32 = 1;
/// Size of the marker that ends a log file, in disk sectors.
const END_MARKER_SECTORS: u32 = 1;

/// Name of the preallocated file that becomes the next log segment.
pub(super) const SPARE: &str = "spare.new";

static ZEROS: [u8; 1 << 18] = [0; 1 << 18];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::storage::MemDisk;
    use crate::core::types::invariant::broken_by;

    #[test]
    fn batch_beyond_the_end_of_its_segment_breaks_an_invariant() {
        let mut disk = MemDisk::new();
        let mut wal = Wal::create(&mut disk, 3 * SECTOR_BYTES).unwrap();
        assert_eq!(broken_by(|| wal.append(&mut disk, b"fits").unwrap()), None);
        assert_eq!(broken_by(|| wal.append(&mut disk, b"too much").unwrap()), Some(&BATCH_FITS));
    }
}
