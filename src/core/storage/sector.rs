//! Sectors: blocks of 512 bytes, each with a checksum and its position in the log.
//!
//! ```text
//!   0  checksum, 8: xxh3 of the 504 bytes that follow
//!   8  segment, 8: the number of the segment
//!  16  batch, 8: the number of the batch
//!  24  place, 4: index of the sector in the segment
//!  28  first, 4, and last, 4: the batch's first and last sector
//!  36  used, 2: bytes of the batch in this sector, 1 to 472
//!  38  format version, 1: 1
//!  39  zero, 1
//!  40  the bytes, then zeros
//! ```
//!
//! Numbers are unsigned and big-endian. All sectors of a batch except the last are full. A sector
//! that was never written contains only zeros, and a written sector never does.
//!
//! An invalid sector is reported and never repaired.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::disk::SECTOR_BYTES;
use crate::core::types::limits::REVISION_MAX;

/// Format version of all files.
pub(super) const FORMAT_VERSION: u8 = 1;

/// Number of bytes that a sector can hold after its header.
pub(super) const PAYLOAD_BYTES: usize = SECTOR_BYTES - HEADER_BYTES;

/// Content of a sector that was read from a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sector {
    /// The sector contains only zeros: it was never written, or was cleared.
    Empty,
    /// The sector is valid, and holds a part of a batch of log entries.
    PartOfBatch(BatchSectors),
    /// The sector has an unknown format version.
    UnknownVersion(u8),
    /// The sector is damaged, for the given reason.
    Damaged(&'static str),
}

/// Location of a batch of log entries: its sequence number, and its first and last sector in the log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchSectors {
    pub number: u64,
    pub first_sector: u32,
    pub last_sector: u32,
}

/// Destination of a batch of log entries (log file and first sector), plus the batch's sequence
/// number.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchAddress {
    pub segment_number: u64,
    pub first_sector: u32,
    pub batch_number: u64,
}

/// Returns how many disk sectors are needed to store `bytes` bytes of log data.
pub(super) const fn sectors_needed(bytes: usize) -> usize {
    bytes.div_ceil(PAYLOAD_BYTES)
}

/// Splits an encoded batch into checksummed sectors, and stores them in `output`.
///
/// The previous content of `output` is discarded.
pub(super) fn encode(output: &mut Vec<u8>, address: BatchAddress, batch_bytes: &[u8]) {
    // We split the batch into payloads, and store each one in a disk sector behind a small header.
    let BatchAddress { segment_number, first_sector, batch_number } = address;
    let sector_count = sectors_needed(batch_bytes.len());
    let last_sector = first_sector + sector_count as u32 - 1;
    output.clear();
    output.resize(sector_count * SECTOR_BYTES, 0);

    for (index_in_batch, payload) in batch_bytes.chunks(PAYLOAD_BYTES).enumerate() {
        let sector = &mut output[index_in_batch * SECTOR_BYTES..][..SECTOR_BYTES];

        // Record where the sector belongs, so that a reader notices if the disk misplaces it.
        let sector_number = first_sector + index_in_batch as u32;
        sector[SEGMENT_NUMBER_FIELD].copy_from_slice(&segment_number.to_be_bytes());
        sector[SECTOR_NUMBER_FIELD].copy_from_slice(&sector_number.to_be_bytes());

        // Record where the batch starts and ends, so that a reader notices missing sectors.
        sector[BATCH_NUMBER_FIELD].copy_from_slice(&batch_number.to_be_bytes());
        sector[FIRST_SECTOR_FIELD].copy_from_slice(&first_sector.to_be_bytes());
        sector[LAST_SECTOR_FIELD].copy_from_slice(&last_sector.to_be_bytes());

        sector[VERSION_OFFSET] = FORMAT_VERSION;
        sector[PAYLOAD_LENGTH_FIELD].copy_from_slice(&(payload.len() as u16).to_be_bytes());
        sector[HEADER_BYTES..HEADER_BYTES + payload.len()].copy_from_slice(payload);

        // The checksum covers the rest of the sector, so compute it last.
        let checksum = xxh3_64(&sector[CHECKSUM_FIELD.end..]);
        sector[CHECKSUM_FIELD].copy_from_slice(&checksum.to_be_bytes());
    }
}

/// Determines whether a sector of a log file is empty, valid, damaged or of an unknown format version.
///
/// `segment_number` and `index` are the file and the position from which the sector was read.
pub(super) fn classify(sector: &[u8], segment_number: u64, index: u32) -> Sector {
    if sector == ZEROS {
        return Sector::Empty;
    }
    if read_field(sector, CHECKSUM_FIELD) != xxh3_64(&sector[CHECKSUM_FIELD.end..]) {
        return Sector::Damaged("its checksum is wrong");
    }
    if sector[VERSION_OFFSET] != FORMAT_VERSION {
        return Sector::UnknownVersion(sector[VERSION_OFFSET]);
    }

    // A disk can write a valid sector to a wrong place.
    let is_misplaced = read_field(sector, SEGMENT_NUMBER_FIELD) != segment_number
        || read_field(sector, SECTOR_NUMBER_FIELD) != u64::from(index);
    if is_misplaced {
        return Sector::Damaged("it belongs elsewhere");
    }

    let batch = BatchSectors {
        number: read_field(sector, BATCH_NUMBER_FIELD),
        first_sector: read_field(sector, FIRST_SECTOR_FIELD) as u32,
        last_sector: read_field(sector, LAST_SECTOR_FIELD) as u32,
    };
    if batch.number > REVISION_MAX {
        return Sector::Damaged("its batch number is too large");
    }
    let is_within_batch = (batch.first_sector..=batch.last_sector).contains(&index);
    // All sectors of a batch are full, except that the last one may hold as little as one byte.
    let is_last_sector = index == batch.last_sector;
    let min_payload_len = if is_last_sector { 1 } else { PAYLOAD_BYTES };
    let is_length_valid = (min_payload_len..=PAYLOAD_BYTES).contains(&payload_len(sector));

    // The header has one unused byte, which we always write as zero.
    let is_unused_byte_zero = sector[UNUSED_OFFSET] == 0;
    if !is_within_batch || !is_length_valid || !is_unused_byte_zero {
        return Sector::Damaged("its header is inconsistent");
    }
    Sector::PartOfBatch(batch)
}

/// Returns the data of a sector, without header and padding. The sector must be valid.
pub(super) fn payload(sector: &[u8]) -> &[u8] {
    &sector[HEADER_BYTES..HEADER_BYTES + payload_len(sector)]
}

fn payload_len(sector: &[u8]) -> usize {
    read_field(sector, PAYLOAD_LENGTH_FIELD) as usize
}

/// Reads the big-endian number in a field of the sector.
fn read_field(sector: &[u8], field: Range<usize>) -> u64 {
    sector[field].iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

// Positions of the fields in a sector, as the table at the start of this file describes them.
const CHECKSUM_FIELD: Range<usize> = 0..8;
const SEGMENT_NUMBER_FIELD: Range<usize> = 8..16;
const BATCH_NUMBER_FIELD: Range<usize> = 16..24;
const SECTOR_NUMBER_FIELD: Range<usize> = 24..28;
const FIRST_SECTOR_FIELD: Range<usize> = 28..32;
const LAST_SECTOR_FIELD: Range<usize> = 32..36;
const PAYLOAD_LENGTH_FIELD: Range<usize> = 36..38;
const VERSION_OFFSET: usize = 38;
const UNUSED_OFFSET: usize = 39;
/// Size of a sector's header in bytes. The payload follows the header.
const HEADER_BYTES: usize = 40;
const ZEROS: [u8; SECTOR_BYTES] = [0; SECTOR_BYTES];
