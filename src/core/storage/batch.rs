//! Batches: the data that is written and synced together, and its encoding.
//!
//! ```text
//! kind: byte                                        0 a batch, 1 the end marker of a segment
//! end of the log before it: index, term             reveals a missing earlier batch
//! hard state: term: fixed, vote: fixed, commit: fixed
//! installed snapshot: byte, [index, term]           0 none, 1 the log restarts after this index
//! entries: count, [first index], each: term, kind: byte, context, data
//! ```
//!
//! The encoding uses the primitives of [`crate::codec`]. The first index is present only if there
//! are entries. An end marker has no snapshot and no entries. Every batch repeats the hard
//! state, so that old segments can be removed.
//!
//! Checksums and lengths are part of the sectors that contain the batch.

use bytes::Bytes;

use crate::core::types::codec::{DecodeError, Reader, Writer};

/// State that a Raft member must remember in addition to its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HardState {
    /// Latest term that the member knows.
    pub term: u64,
    /// Candidate that received the member's vote in this term, or 0.
    pub vote: u64,
    /// Highest log index that the member knows to be committed.
    pub commit: u64,
}

/// Entry of the Raft log. Storage treats the entry's kind, metadata (`context`) and data as opaque.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoredEntry {
    /// Log index of the entry, starting at 1.
    pub index: u64,
    /// Term in which the entry was proposed.
    pub term: u64,
    /// Kind of the entry, for example a command or a membership change.
    pub kind: u8,
    /// Metadata of the entry, for example which node received the command from a client.
    pub context: Bytes,
    /// Data of the entry, for example an encoded command.
    pub data: Bytes,
}

/// Changes to the Raft log that are written and synced together.
///
/// First the term, vote and commit index are updated. Then the log may be reset to a snapshot.
/// Finally, the new entries are appended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// New term, vote and commit index, or None if they have not changed.
    pub hard_state: Option<HardState>,
    /// If set, discards all log entries and restarts the log after a snapshot with this
    /// `(index, term)`.
    ///
    /// The snapshot must already be saved on disk.
    pub reset: Option<(u64, u64)>,
    /// Consecutive entries to append. They replace all existing entries with the same or a higher
    /// index.
    pub entries: Vec<StoredEntry>,
}

/// Position in the Raft log: the index and term of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub index: u64,
    pub term: u64,
}

/// Batch of log entries, as decoded from a log file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredBatch {
    /// True if this batch only marks the end of its file. The log continues in the next file.
    pub is_end_marker: bool,
    /// Last log entry before the batch.
    pub previous_entry: Position,
    pub hard_state: HardState,
    /// If this batch installs a snapshot, the snapshot's last index and term.
    ///
    /// Installing a snapshot discards all log entries from previous batches.
    pub installed_snapshot: Option<Position>,
    pub entries: Vec<StoredEntry>,
}

/// Encodes a batch of log entries for a log file. `previous_entry` is the last entry before the batch.
pub(super) fn encode_batch(
    previous_entry: Position,
    hard_state: HardState,
    installed_snapshot: Option<Position>,
    entries: &[StoredEntry],
) -> Writer {
    let entry_bytes =
        entries.iter().map(|entry| ENTRY_OVERHEAD_BYTES + entry.context.len() + entry.data.len());
    let mut writer = Writer::with_capacity(BATCH_OVERHEAD_BYTES + entry_bytes.sum::<usize>());

    encode_header(&mut writer, KIND_BATCH, previous_entry, hard_state);
    // A flag says whether the batch installs a snapshot. If so, its log position follows.
    writer.optional_with(installed_snapshot, encode_position);
    encode_entries(&mut writer, entries);
    writer
}

fn encode_entries(writer: &mut Writer, entries: &[StoredEntry]) {
    // The indexes are consecutive, so only the first one is stored.
    writer.count(entries.len());
    if let Some(first) = entries.first() {
        writer.unsigned(first.index);
    }
    for entry in entries {
        writer.unsigned(entry.term);
        writer.byte(entry.kind);
        writer.bytes(&entry.context);
        writer.bytes(&entry.data);
    }
}

/// Encodes the marker that ends a log file and shows that the log continues in the next file.
pub(super) fn encode_end_marker(previous_entry: Position, hard_state: HardState) -> Writer {
    let mut writer = Writer::with_capacity(BATCH_OVERHEAD_BYTES);
    encode_header(&mut writer, KIND_END_MARKER, previous_entry, hard_state);
    writer
}

fn encode_header(writer: &mut Writer, kind: u8, previous_entry: Position, hard_state: HardState) {
    writer.byte(kind);
    encode_position(writer, previous_entry);
    encode_hard_state(writer, hard_state);
}

pub(super) fn encode_position(writer: &mut Writer, position: Position) {
    writer.unsigned(position.index);
    writer.unsigned(position.term);
}

pub(super) fn encode_hard_state(writer: &mut Writer, hard_state: HardState) {
    for number in [hard_state.term, hard_state.vote, hard_state.commit] {
        writer.fixed(number);
    }
}

/// Decodes a batch of log entries. The entries share the buffer of `bytes` instead of copying it.
pub(super) fn decode(bytes: Bytes) -> Result<StoredBatch, DecodeError> {
    let mut reader = Reader::new(bytes);
    let is_end_marker = match reader.byte("kind of a batch")? {
        KIND_BATCH => false,
        KIND_END_MARKER => true,
        _ => return Err(reader.expected("kind of a batch")),
    };
    let previous_entry = decode_position(&mut reader)?;
    let hard_state = decode_hard_state(&mut reader)?;

    // The marker at the end of a log file has no further fields.
    let mut installed_snapshot = None;
    let mut entries = Vec::new();
    if !is_end_marker {
        installed_snapshot = reader.optional_with("installed snapshot", decode_position)?;
        entries = decode_entries(&mut reader)?;
    }
    reader.finish("end of a batch")?;
    Ok(StoredBatch { is_end_marker, previous_entry, hard_state, installed_snapshot, entries })
}

fn decode_entries(reader: &mut Reader) -> Result<Vec<StoredEntry>, DecodeError> {
    // Reject a count of entries that could not fit into the remaining bytes.
    let count = reader.count(MIN_BYTES_PER_ENTRY, "entries")?;
    let mut entries = Vec::with_capacity(count);
    if count == 0 {
        return Ok(entries);
    }

    // Indexes are consecutive, so only the first is stored. They start at 1 and must not overflow.
    let first = reader.unsigned("first index")?;
    if first == 0 || first.checked_add(count as u64).is_none() {
        return Err(reader.expected("first index"));
    }
    for index in first..first + count as u64 {
        entries.push(StoredEntry {
            index,
            term: reader.unsigned("term of an entry")?,
            kind: reader.byte("kind of an entry")?,
            context: reader.bytes("context of an entry")?,
            data: reader.bytes("data of an entry")?,
        });
    }
    Ok(entries)
}

pub(super) fn decode_position(reader: &mut Reader) -> Result<Position, DecodeError> {
    Ok(Position { index: reader.unsigned("index")?, term: reader.unsigned("term")? })
}

pub(super) fn decode_hard_state(reader: &mut Reader) -> Result<HardState, DecodeError> {
    Ok(HardState {
        term: reader.fixed("hard state")?,
        vote: reader.fixed("hard state")?,
        commit: reader.fixed("hard state")?,
    })
}

const KIND_BATCH: u8 = 0;
const KIND_END_MARKER: u8 = 1;

/// Minimum encoded size of a log entry: one byte each for its term, kind, context length and data
/// length.
const MIN_BYTES_PER_ENTRY: usize = 4;

// Estimated size of the fields besides the entries' context and data. Used to size buffers.
const BATCH_OVERHEAD_BYTES: usize = 80;
const ENTRY_OVERHEAD_BYTES: usize = 24;
