//! Snapshots and log records from which a durable replica restores its state.
//!
//! A snapshot contains the whole state; each record contains the changes since the previous one. Both
//! contain the entries together with the ids of all received writes. If these ids were
//! ahead of the entries, the replica would claim to have writes that it lacks.
//!
//! Neither contains the reports of other members, which a restart may lose, or the member list, which
//! the caller saves.
//!
//! Snapshot, format version 1 (`src/codec.rs` defines the encodings):
//!
//! ```text
//! "PLIMCRDT"  format version: byte  number of the last record that it replaces
//! metadata                          see below
//! received writes                   see `WriteIdSet::encode`
//! entries: count, each: key, entry  sorted by key; see `Entry::encode`
//! hash of the preceding bytes: 16 bytes
//! ```
//!
//! Record, format version 1:
//!
//! ```text
//! format version: byte  number of the record
//! metadata
//! writes received since the previous record
//! dropped keys: count, each: key             sorted
//! new entries: count, each: key, entry       sorted by key
//! ```
//!
//! Metadata, complete in both:
//!
//! ```text
//! author  number of its last write  hybrid time: wall, logical
//! has joined: byte  number of dropped entries
//! members exchanged with: count, each: member: fixed                sorted
//! incarnations: count, each: member: fixed, incarnation             sorted
//! dropped tombstones: count, each: author, highest number           sorted
//! ```

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_128;

use super::lww::LwwMap;
use super::rule::{DroppedTombstones, ReplicaState};
use super::stamp::{Author, Incarnation, MemberId, WriteId};
use super::write_id_set::WriteIdSet;
use crate::codec::{DecodeError, Reader, Writer};
use crate::hlc::HybridTime;
use crate::kv::wire::decode_key;

const MAGIC: &[u8] = b"PLIMCRDT";
const FORMAT_VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 16;

// Minimum encoded sizes in bytes. The decoder rejects a list that cannot fit into the remaining input.
const KEY_BYTES_MIN: usize = 2;
const MEMBER_ID_BYTES: usize = 8;
const INCARNATION_BYTES_MIN: usize = 9;
const WRITE_ID_BYTES_MIN: usize = 10;

/// Persistent state of a replica. It is restored from a snapshot and the log records after the snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SavedState {
    pub(super) state: ReplicaState,
    /// Sequence number of the replica's latest write.
    pub(super) write_counter: u64,
    /// Latest timestamp that the replica has created or received.
    pub(super) clock_time: HybridTime,
    /// Sequence number of the last log record that was applied to this state.
    pub(super) last_record_number: u64,
}

impl SavedState {
    /// Restores the state of a replica from the bytes of a snapshot.
    ///
    /// # Errors
    /// If the bytes are not a snapshot of this format version, or are corrupt.
    pub fn decode(bytes: &Bytes, clock_bound_ms: u64) -> Result<Self, DecodeError> {
        let checksum_start = bytes.len().saturating_sub(CHECKSUM_BYTES);
        let (body, checksum) = bytes.split_at(checksum_start);
        let mut reader = Reader::new(bytes.slice(..checksum_start));

        // Check the version first, so that another version is not reported as corruption.
        if reader.raw(MAGIC.len(), "a snapshot of a replica")? != MAGIC
            || reader.byte("a format version")? != FORMAT_VERSION
        {
            return Err(reader.expected("a snapshot of this format version"));
        }
        if checksum != xxh3_128(body).to_be_bytes() {
            return Err(reader.expected("a snapshot that matches its checksum"));
        }

        let last_record_number = reader.unsigned("the number of a record")?;
        let empty_map = LwwMap::new(clock_bound_ms);
        let mut saved = Self::decode_metadata(&mut reader, empty_map, last_record_number)?;
        saved.state.received_writes = WriteIdSet::decode(&mut reader)?;
        saved.state.map.decode_entries(&mut reader, &saved.state.received_writes)?;
        reader.finish("the end of the snapshot")?;

        saved.check_consistency().map_err(|what| DecodeError { what, offset: bytes.len() })?;
        Ok(saved)
    }

    /// Applies the next log record to this state.
    ///
    /// # Errors
    /// If the record is invalid, or out of sequence.
    pub fn apply(&mut self, record: Bytes) -> Result<(), DecodeError> {
        let end_offset = record.len();
        let mut reader = Reader::new(record);
        if reader.byte("a format version")? != FORMAT_VERSION {
            return Err(reader.expected("a record of this format version"));
        }
        let record_number = reader.unsigned("the number of a record")?;
        if Some(record_number) != self.last_record_number.checked_add(1) {
            return Err(reader.expected("the next record"));
        }

        // Apply the record to a copy, so that an invalid record changes nothing.
        let mut updated =
            Self::decode_metadata(&mut reader, self.state.map.clone(), record_number)?;
        let new_writes = WriteIdSet::decode(&mut reader)?;
        updated.state.received_writes = self.state.received_writes.clone();
        updated.state.received_writes.insert_all(&new_writes);
        updated.apply_key_removals(&mut reader)?;
        updated.state.map.decode_entries(&mut reader, &updated.state.received_writes)?;
        reader.finish("the end of the record")?;

        updated.check_consistency().map_err(|what| DecodeError { what, offset: end_offset })?;
        *self = updated;
        Ok(())
    }

    /// Reads a sorted list of keys from a log record, and removes them from the map.
    fn apply_key_removals(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        let mut previous_key = None;
        for _ in 0..reader.count(KEY_BYTES_MIN, "the number of dropped keys")? {
            let key = decode_key(reader)?;
            // Require sorted keys, so that each record has exactly one encoding.
            if previous_key.is_some_and(|previous| previous >= key) {
                return Err(reader.expected("keys in order"));
            }
            let Some(entry) = self.state.map.entry(&key).cloned() else {
                return Err(reader.expected("a dropped key that exists"));
            };
            self.state.map.remove(&entry);
            previous_key = Some(key);
        }
        Ok(())
    }

    /// Returns the sequence number of the last log record that was applied to this state.
    #[must_use]
    pub const fn last_record_number(&self) -> u64 {
        self.last_record_number
    }

    /// Returns the identity under which the saved replica was writing.
    #[must_use]
    pub fn author(&self) -> Author {
        self.state.author()
    }

    pub(super) fn encode_snapshot(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.raw(MAGIC);
        writer.byte(FORMAT_VERSION);
        writer.unsigned(self.last_record_number);
        self.encode_metadata(&mut writer);
        self.state.received_writes.encode(&mut writer);
        self.state.map.encode_entries(&mut writer);

        let checksum = xxh3_128(writer.as_slice());
        writer.raw(&checksum.to_be_bytes());
        writer.finish()
    }

    /// Encodes the changes since `previous` as a log record, or returns None if nothing has changed.
    pub(super) fn encode_changes_since(&self, previous: &Self) -> Option<Bytes> {
        let changes = self.state.map.changes_since(&previous.state.map);
        let has_entry_changes = !changes.removed.is_empty() || !changes.added.is_empty();
        if !has_entry_changes && self.equals_apart_from_entries(previous) {
            return None;
        }

        let mut writer = Writer::new();
        writer.byte(FORMAT_VERSION);
        writer.unsigned(self.last_record_number);
        self.encode_metadata(&mut writer);

        let new_writes = self.state.received_writes.difference(&previous.state.received_writes);
        new_writes.encode(&mut writer);
        writer.count(changes.removed.len());
        changes.removed.iter().for_each(|entry| writer.bytes(entry.key_bytes()));
        writer.count(changes.added.len());
        changes.added.iter().for_each(|entry| entry.encode(&mut writer));
        Some(writer.finish())
    }

    /// Returns true if two states have the same persistent fields, apart from their entries and clocks.
    fn equals_apart_from_entries(&self, other: &Self) -> bool {
        self.write_counter == other.write_counter
            && self.state.received_writes == other.state.received_writes
            && self.state.incarnations == other.state.incarnations
            && self.state.has_joined == other.state.has_joined
            && self.state.exchanged_with == other.state.exchanged_with
            && self.state.dropped_tombstones == other.state.dropped_tombstones
    }

    /// Encodes the metadata with which each snapshot and log record begins.
    fn encode_metadata(&self, writer: &mut Writer) {
        let state = &self.state;
        state.author().encode(writer);
        writer.unsigned(self.write_counter);
        self.clock_time.encode(writer);
        writer.byte(u8::from(state.has_joined));
        writer.unsigned(state.dropped_tombstones.count);
        encode_members(writer, &state.exchanged_with);
        encode_incarnations(writer, &state.incarnations);
        encode_counters_by_author(writer, &state.dropped_tombstones.highest_counters);
    }

    /// Decodes the metadata with which each snapshot and log record begins.
    ///
    /// In the result, the member list and the set of received writes are still empty.
    fn decode_metadata(
        reader: &mut Reader,
        map: LwwMap,
        last_record_number: u64,
    ) -> Result<Self, DecodeError> {
        let author = Author::decode(reader)?;
        let write_counter = reader.unsigned("the number of a write")?;
        let clock_time = HybridTime::decode(reader)?;
        let has_joined = decode_bool(reader, "whether the member has joined")?;
        let dropped_count = reader.unsigned("the number of dropped entries")?;
        let exchanged_with = decode_members(reader)?;
        let incarnations = decode_incarnations(reader)?;
        if incarnations.get(&author.member) != Some(&author.incarnation) {
            return Err(reader.expected("the incarnation of the replica"));
        }
        let highest_counters = decode_counters_by_author(reader)?;

        // The member list is saved separately, and set when the replica starts.
        let member_list = Arc::default();
        let state = ReplicaState {
            incarnations,
            has_joined,
            exchanged_with,
            dropped_tombstones: DroppedTombstones { highest_counters, count: dropped_count },
            ..ReplicaState::new(author.member, member_list, map)
        };
        Ok(Self { state, write_counter, clock_time, last_record_number })
    }

    /// Checks the invariants of a decoded state. The error describes what was expected.
    fn check_consistency(&self) -> Result<(), &'static str> {
        // The replica must have received its own latest write.
        let last_own_counter = self.state.received_writes.last(self.author());
        if last_own_counter != self.write_counter {
            let expected = "the replica's last write among the received writes";
            return Err(expected);
        }

        // A write changes exactly one key, so no two entries may have the same write id.
        if !self.state.map.has_unique_write_ids() {
            let expected = "one key for each write";
            return Err(expected);
        }
        Ok(())
    }
}

/// Decodes a byte that must be 0 or 1. `what` describes the flag in error messages.
pub(super) fn decode_bool(reader: &mut Reader, what: &'static str) -> Result<bool, DecodeError> {
    match reader.byte(what)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(reader.expected(what)),
    }
}

pub(super) fn encode_incarnations(
    writer: &mut Writer,
    incarnations: &OrdMap<MemberId, Incarnation>,
) {
    writer.count(incarnations.len());
    for (&member, &incarnation) in incarnations {
        Author { member, incarnation }.encode(writer);
    }
}

/// Decodes a map from member ids to incarnation numbers. Fails unless the ids are sorted.
pub(super) fn decode_incarnations(
    reader: &mut Reader,
) -> Result<OrdMap<MemberId, Incarnation>, DecodeError> {
    let mut incarnations = OrdMap::new();
    for _ in 0..reader.count(INCARNATION_BYTES_MIN, "the number of incarnations")? {
        let Author { member, incarnation } = Author::decode(reader)?;
        if incarnations.get_max().is_some_and(|(previous, _)| *previous >= member) {
            return Err(reader.expected("members in order"));
        }
        incarnations.insert(member, incarnation);
    }
    Ok(incarnations)
}

pub(super) fn encode_counters_by_author(writer: &mut Writer, counters: &OrdMap<Author, u64>) {
    writer.count(counters.len());
    for (&author, &counter) in counters {
        WriteId { author, counter }.encode(writer);
    }
}

/// Decodes a map from writing replicas to sequence numbers. Fails unless the replicas are sorted.
pub(super) fn decode_counters_by_author(
    reader: &mut Reader,
) -> Result<OrdMap<Author, u64>, DecodeError> {
    let mut counters = OrdMap::new();
    for _ in 0..reader.count(WRITE_ID_BYTES_MIN, "the number of authors")? {
        let author = Author::decode(reader)?;
        if counters.get_max().is_some_and(|(previous, _)| *previous >= author) {
            return Err(reader.expected("authors in order"));
        }
        counters.insert(author, WriteId::decode_counter(reader)?);
    }
    Ok(counters)
}

fn encode_members(writer: &mut Writer, members: &OrdSet<MemberId>) {
    writer.count(members.len());
    members.iter().for_each(|member| writer.fixed(member.0));
}

/// Decodes a set of member ids. Fails unless the ids are sorted.
fn decode_members(reader: &mut Reader) -> Result<OrdSet<MemberId>, DecodeError> {
    // The reader rejects a count if that many ids cannot fit into the remaining input.
    let member_count = reader.count(MEMBER_ID_BYTES, "the number of members")?;
    let mut members = OrdSet::new();
    for _ in 0..member_count {
        let member = MemberId(reader.fixed("a member")?);
        if members.get_max().is_some_and(|previous| *previous >= member) {
            return Err(reader.expected("members in order"));
        }
        members.insert(member);
    }
    Ok(members)
}
