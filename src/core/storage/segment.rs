//! Segments: the files of the write-ahead log.
//!
//! A segment has a fixed number of sectors. Sector 0 is the header of the segment. It has the form
//! of a batch of one sector. Its batch number is that of the next batch at its creation:
//!
//! ```text
//! "PLIMLOG"  sectors of the segment: fixed
//! end of the log before it: index, term
//! hard state: term: fixed, vote: fixed, commit: fixed
//! ```
//!
//! Batches follow without gaps, then zeros. If there is a next segment, the last batch of this one
//! is an end marker (see [`batch`](super::batch)).
//!
//! A crash can leave a *torn* batch, of which only some sectors were written. [`read_batches`]
//! distinguishes a torn batch from damage. Invariant: it accepts as torn only what a crash can
//! leave of a single batch that was never synced, that is, some of its sectors, and zeros in all
//! others up to the end of the segment. The number of a torn batch counts as used, or recovery
//! could mistake its sectors for those of a later batch.

use std::cell::{Ref, RefCell};
use std::ops::Range;

use bytes::Bytes;

use super::batch::{self, HardState, Position, StoredBatch};
use super::disk::{Disk, SECTOR_BYTES};
use super::sector::{self, BatchAddress, BatchSectors, Sector};
use super::{Damage, StorageError};
use crate::core::types::codec::{DecodeError, Reader, Writer};

/// Number of the segment with which a new log starts.
pub(super) const FIRST_SEGMENT: u64 = 1;
/// Index of the sector that contains a segment's header.
pub(super) const HEADER_SECTOR: u32 = 0;
/// Index of the sector at which a segment's first batch starts.
pub(super) const FIRST_BATCH_SECTOR: u32 = HEADER_SECTOR + 1;

/// Header of a segment, which is one of the files that contain the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// Size of the log file in disk sectors, including the header.
    pub sector_count: u32,
    /// Lowest sequence number that a batch of entries in this log file may have. Earlier log files
    /// use the numbers below it.
    pub next_batch_number: u64,
    /// Index and term of the last log entry at the time this log file was created.
    pub previous_entry: Position,
    /// Raft term, vote and commit index at the time this log file was created.
    pub hard_state: HardState,
}

/// Segment file that is being read.
pub(super) struct SegmentFile<'a> {
    /// Number of the segment.
    pub number: u64,
    disk: &'a dyn Disk,
    length: usize,
    /// Offset and bytes of the part that is in memory.
    part: RefCell<(usize, Bytes)>,
}

/// How a segment (one log file) ends: sealed, open for more entries, or half-written after a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SegmentEnd {
    /// The log file is finished: it ends with a marker that shows that the log continues in the
    /// next file.
    #[default]
    Sealed,
    /// The segment is empty from this sector on, so the next batch can be written there.
    Open(u32),
    /// A crash left a batch of log entries half-written. The payload is the batch's first sector.
    Torn(u32),
}

/// Summary of a segment (one log file) that recovery has read: whether it is sealed, open or
/// half-written, and where its last entries are.
#[derive(Clone, Debug)]
pub(super) struct SegmentSummary {
    pub end: SegmentEnd,
    /// Highest sequence number found so far on a batch (a group of log entries that are written
    /// together).
    ///
    /// Half-written batches count too.
    pub max_batch_number: u64,
    /// Disk sectors that hold the last completely written batch of entries in this log file, if
    /// any.
    pub last_batch_sectors: Option<Range<u32>>,
}

/// Batch of log entries that was found complete in a log file, and is not decoded yet.
pub(super) struct CompleteBatch {
    number: u64,
    pub sectors: Range<u32>,
    pub bytes: Bytes,
}

/// Progress of [`read_batches`] through one log file.
struct ReadProgress {
    /// Index of the next disk sector to read from the log file.
    next_sector: u32,
    max_batch_number: u64,
    last_batch_sectors: Option<Range<u32>>,
    has_end_marker: bool,
}

/// Error message that describes the damage in a log file, such as "entries are missing before a
/// batch".
type DamageReason = &'static str;

/// Returns the file name of a segment.
pub(super) fn segment_name(number: u64) -> String {
    format!("{PREFIX}{number:016x}")
}

/// Returns the segment number in a file name, or None if the file is not a segment.
pub(super) fn parse_segment_name(name: &str) -> Option<u64> {
    let number = u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok()?;
    (segment_name(number) == name).then_some(number)
}

impl Header {
    /// Encodes the header of a segment. The result replaces the content of `buffer`.
    pub fn encode_header_sector(&self, buffer: &mut Vec<u8>, segment_number: u64) {
        let mut writer = Writer::with_capacity(64);
        writer.raw(MAGIC);
        writer.fixed(u64::from(self.sector_count));
        batch::encode_position(&mut writer, self.previous_entry);
        batch::encode_hard_state(&mut writer, self.hard_state);

        // Every sector has a field for a batch number. The header stores `next_batch_number` there.
        let address = BatchAddress {
            segment_number,
            first_sector: HEADER_SECTOR,
            batch_number: self.next_batch_number,
        };
        sector::encode(buffer, address, writer.as_slice());
    }

    /// Returns the highest sequence number that a batch of entries in an earlier log file can have.
    pub const fn last_used_batch_number(&self) -> u64 {
        self.next_batch_number.saturating_sub(1)
    }

    fn decode(payload: &[u8], next_batch_number: u64) -> Result<Self, DecodeError> {
        // The payload holds every field of a log file's header except `next_batch_number`.
        // The strings name the fields in error messages.
        let mut reader = Reader::new(Bytes::copy_from_slice(payload));
        if reader.raw(MAGIC.len(), "header")?.as_ref() != MAGIC {
            return Err(reader.expected("header"));
        }

        let sector_count: u64 = reader.fixed("sectors")?;
        let sector_count = u32::try_from(sector_count).map_err(|_| reader.expected("sectors"))?;
        let previous_entry = batch::decode_position(&mut reader)?;
        let hard_state = batch::decode_hard_state(&mut reader)?;
        reader.finish("end of the header")?;
        Ok(Self { sector_count, next_batch_number, previous_entry, hard_state })
    }
}

impl<'a> SegmentFile<'a> {
    /// Opens a segment, whose parts are read as they are needed.
    pub fn open(disk: &'a dyn Disk, number: u64) -> Result<Self, StorageError> {
        let (length, part) = disk.read_part(&segment_name(number), 0)?;
        Ok(Self { number, disk, length, part: RefCell::new((0, part)) })
    }

    /// Reads a whole segment, so that each later error concerns its content.
    #[cfg(feature = "cli")]
    pub fn load(disk: &'a dyn Disk, number: u64) -> Result<Self, StorageError> {
        let bytes = disk.read(&segment_name(number))?;
        Ok(Self { number, disk, length: bytes.len(), part: RefCell::new((0, bytes)) })
    }

    /// Decodes the header of the segment and checks the length of the file.
    pub fn header(&self) -> Result<Header, StorageError> {
        let damaged = |what: &str| self.damaged(HEADER_SECTOR, what);

        // The header is stored like a batch of one sector, with the number of the next batch.
        let Sector::PartOfBatch(header_batch) = self.classify_sector(HEADER_SECTOR)? else {
            return Err(damaged("the header is missing"));
        };
        let sector = self.sector(HEADER_SECTOR)?;
        let header = Header::decode(sector::payload(&sector), header_batch.number)
            .map_err(|error| damaged(&error.to_string()))?;

        // A segment file is created at its full size, so any other length means damage.
        let expected_len = u64::from(header.sector_count) * SECTOR_BYTES as u64;
        if self.length as u64 != expected_len {
            return Err(damaged("the file's length does not match its header"));
        }
        Ok(header)
    }

    /// Checks that no entries were ever written to this log file.
    ///
    /// All sectors after the header must be empty. The header's sector may be empty too, because a
    /// crash can interrupt the creation of the file.
    pub fn check_unused(&self) -> Result<(), StorageError> {
        for index in 0..self.sector_count() {
            match self.classify_sector(index)? {
                Sector::Empty => {}
                Sector::PartOfBatch(_) if index == HEADER_SECTOR => {}
                _ => return Err(self.damaged(index, "the previous segment has no end marker")),
            }
        }
        Ok(())
    }

    /// Returns true if the segment is undamaged and contains no batch.
    pub fn has_no_batches(&self) -> bool {
        self.check_unused().is_ok()
    }

    pub fn sector_count(&self) -> u32 {
        (self.length / SECTOR_BYTES) as u32
    }

    /// Returns the bytes of one sector.
    fn sector(&self, index: u32) -> Result<Ref<'_, [u8]>, StorageError> {
        let offset = index as usize * SECTOR_BYTES;
        let in_memory = || {
            Ref::filter_map(self.part.borrow(), |(start, bytes)| {
                bytes.get(offset.checked_sub(*start)?..)?.get(..SECTOR_BYTES)
            })
            .ok()
        };
        if let Some(sector) = in_memory() {
            return Ok(sector);
        }
        // The next part gets the memory of this one.
        self.part.take();
        self.part.replace((offset, self.disk.read_part(&segment_name(self.number), offset)?.1));
        in_memory().ok_or_else(|| self.damaged(index, "the file has shrunk while it was read"))
    }

    /// Returns the bytes of a range of sectors.
    pub fn copy(&self, sectors: Range<u32>) -> Result<Bytes, StorageError> {
        let mut bytes = Vec::with_capacity(sectors.len() * SECTOR_BYTES);
        for index in sectors {
            bytes.extend_from_slice(&self.sector(index)?);
        }
        Ok(bytes.into())
    }

    /// Validates one sector of this log file, and returns whether it is empty or holds log data.
    ///
    /// Fails if the sector is damaged. Sectors past the end of the file count as empty.
    pub fn classify_sector(&self, index: u32) -> Result<Sector, StorageError> {
        if index >= self.sector_count() {
            return Ok(Sector::Empty);
        }
        match sector::classify(&self.sector(index)?, self.number, index) {
            Sector::Damaged(reason) => Err(self.damaged(index, reason)),
            Sector::UnknownVersion(version) => {
                Err(StorageError::Version { file: segment_name(self.number), version })
            }
            sector => Ok(sector),
        }
    }

    /// Reads a batch of log entries, which occupies consecutive disk sectors from `first_sector`
    /// on.
    ///
    /// Returns None if no batch starts there, or if some of its sectors were not written.
    pub fn read_complete_batch(
        &self,
        first_sector: u32,
    ) -> Result<Option<CompleteBatch>, StorageError> {
        // Each sector names the batch that it is part of: its number, first sector and last sector.
        let Sector::PartOfBatch(batch) = self.classify_sector(first_sector)? else {
            return Ok(None);
        };
        if batch.first_sector != first_sector || batch.last_sector >= self.sector_count() {
            return Ok(None);
        }

        // The batch is complete if all sectors in its range are part of it.
        let mut bytes =
            Vec::with_capacity((first_sector..=batch.last_sector).count() * sector::PAYLOAD_BYTES);
        for index in first_sector..=batch.last_sector {
            if self.classify_sector(index)? != Sector::PartOfBatch(batch) {
                return Ok(None);
            }
            bytes.extend_from_slice(sector::payload(&self.sector(index)?));
        }
        let sectors = first_sector..batch.last_sector + 1;
        Ok(Some(CompleteBatch { number: batch.number, sectors, bytes: bytes.into() }))
    }

    /// Returns an error that reports damage in a sector of this segment.
    pub fn damaged(&self, sector: u32, what: &str) -> StorageError {
        let sector = Some(u64::from(sector));
        StorageError::Damaged(Damage {
            file: segment_name(self.number),
            sector,
            what: what.to_owned(),
        })
    }
}

/// Reads a segment file, and calls `apply` with each completely written batch.
pub(super) fn read_batches(
    file: &SegmentFile,
    max_batch_number: u64,
    mut apply: impl FnMut(StoredBatch) -> Result<(), DamageReason>,
) -> Result<SegmentSummary, StorageError> {
    let mut progress = ReadProgress {
        next_sector: FIRST_BATCH_SECTOR,
        max_batch_number,
        last_batch_sectors: None,
        has_end_marker: false,
    };

    // A segment is one file of the log, and holds a series of batches. Read all complete ones.
    while let Some(complete_batch) = file.read_complete_batch(progress.next_sector)? {
        let CompleteBatch { number, sectors, bytes } = complete_batch;
        let damaged = |reason: &str| file.damaged(sectors.start, reason);

        // Batches are numbered in the order in which they were written, across all segments.
        if number <= progress.max_batch_number {
            return Err(damaged("the batch number does not increase"));
        }
        let batch = batch::decode(bytes).map_err(|error| damaged(&error.to_string()))?;
        let is_end_marker = batch.is_end_marker;
        apply(batch).map_err(damaged)?;

        progress.next_sector = sectors.end;
        progress.max_batch_number = number;
        progress.last_batch_sectors = Some(sectors);

        // An end marker is a special last batch, after which the log continues in a new segment.
        if is_end_marker {
            progress.has_end_marker = true;
            break;
        }
    }

    summarize_segment(file, progress)
}

/// Determines whether a log file is sealed, open for more entries, or ends with half-written data.
fn summarize_segment(
    file: &SegmentFile,
    progress: ReadProgress,
) -> Result<SegmentSummary, StorageError> {
    let ReadProgress { next_sector, max_batch_number, last_batch_sectors, has_end_marker } =
        progress;

    // After the last complete batch, a crash may have left a torn (half-written) one.
    let torn_batch = find_torn_batch(file, next_sector, max_batch_number)?;

    let end = if has_end_marker {
        // An end marker seals the segment. We never write after it, so any data there is damage.
        if torn_batch.is_some() {
            return Err(file.damaged(next_sector, "data follows the segment's end marker"));
        }
        SegmentEnd::Sealed
    } else if torn_batch.is_some() {
        SegmentEnd::Torn(next_sector)
    } else if next_sector == file.sector_count() {
        return Err(file.damaged(next_sector - 1, "the segment is full, but has no end marker"));
    } else {
        SegmentEnd::Open(next_sector)
    };

    // A torn batch has the highest number so far, and no later batch may reuse that number.
    let max_batch_number = torn_batch.map_or(max_batch_number, |torn_batch| torn_batch.number);
    Ok(SegmentSummary { end, max_batch_number, last_batch_sectors })
}

/// Returns the half-written batch that a crash left at `start_sector`, or None if the rest of the
/// segment is empty.
///
/// Returns an error if the rest of the segment contains any other data.
pub(super) fn find_torn_batch(
    file: &SegmentFile,
    start_sector: u32,
    last_complete_batch_number: u64,
) -> Result<Option<BatchSectors>, StorageError> {
    // We sync each batch before writing the next, so only the last one can be torn (half-written).
    let mut torn_batch: Option<BatchSectors> = None;
    for index in start_sector..file.sector_count() {
        // Each sector records which batch it belongs to. Empty sectors are skipped.
        let Sector::PartOfBatch(batch) = file.classify_sector(index)? else { continue };

        let belongs_to_torn_batch = match torn_batch {
            // The torn batch must start right after the last complete one, with a higher number.
            None => batch.first_sector == start_sector && batch.number > last_complete_batch_number,
            Some(torn_batch) => batch == torn_batch,
        };
        if !belongs_to_torn_batch {
            // Another batch was written, so the disk must have lost a synced batch before it.
            return Err(file.damaged(index, "an earlier batch is missing"));
        }
        torn_batch = Some(batch);
    }
    Ok(torn_batch)
}

const PREFIX: &str = "log-";
const MAGIC: &[u8] = b"PLIMLOG";
