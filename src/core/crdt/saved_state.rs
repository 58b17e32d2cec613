//! Snapshots and log records from which a durable replica restores its state.
//!
//! A snapshot contains the whole state; each record contains the changes since the previous one. Both
//! contain the entries together with the ids of all received writes. If these ids were
//! ahead of the entries, the replica would claim to have writes that it lacks.
//!
//! Neither contains the reports of other members, which a restart may lose, or the member list, which
//! the caller saves.
//!
//! Snapshot, format version 1 (`src/core/types/codec.rs` defines the encodings):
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
use super::rule::{DroppedTombstones, MemberList, ReplicaState};
use super::stamp::{Author, Incarnation, MemberId, WriteId};
use super::write_id_set::WriteIdSet;
use crate::core::kv::wire::decode_key;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::hlc::HybridTime;

const MAGIC: &[u8] = b"PLIMCRDT";
const FORMAT_VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 16;
/// Size of a snapshot without its entries that is rarely exceeded, in bytes.
const TYPICAL_METADATA_BYTES: usize = 4 << 10;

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
    /// Time on the replica's logical clock. No write that it has seen has a later timestamp.
    pub(super) clock_time: HybridTime,
    /// Sequence number of the last log record that was applied to this state.
    pub(super) last_record_number: u64,
}

impl SavedState {
    /// Restores the state of a replica from the bytes of a snapshot.
    ///
    /// # Errors
    /// If the bytes are not a snapshot of this format version, or are corrupt.
    pub fn decode(bytes: &Bytes, clock_skew_max_ms: u64) -> Result<Self, DecodeError> {
        // A snapshot ends with a checksum of everything before it.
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

        // The snapshot replaces all log records up to this one.
        let last_record_number = reader.unsigned("the number of a record")?;
        let metadata = Metadata::decode(&mut reader)?;
        let received_writes = WriteIdSet::decode(&mut reader)?;
        let mut map = LwwMap::new(clock_skew_max_ms);
        map.decode_entries(&mut reader, &received_writes)?;
        reader.finish("the end of the snapshot")?;

        let saved = Self::from_parts(metadata, received_writes, map, last_record_number);
        saved.check_consistency(bytes.len())?;
        Ok(saved)
    }

    /// Applies the next log record to this state.
    ///
    /// # Errors
    /// If the record is invalid, or out of sequence.
    pub fn apply(&mut self, record: Bytes) -> Result<(), DecodeError> {
        let record_length = record.len();
        let mut reader = Reader::new(record);

        if reader.byte("a format version")? != FORMAT_VERSION {
            return Err(reader.expected("a record of this format version"));
        }
        let record_number = reader.unsigned("the number of a record")?;
        if Some(record_number) != self.last_record_number.checked_add(1) {
            return Err(reader.expected("the next record"));
        }

        // A log record has the full metadata, then the changes. We apply the changes to copies, so
        // that an invalid record has no effect.
        let metadata = Metadata::decode(&mut reader)?;
        let mut received_writes = self.state.received_writes.clone();
        received_writes.insert_all(&WriteIdSet::decode(&mut reader)?);

        // Remove dropped keys, and add new entries. Each entry's id must be in `received_writes`.
        let mut map = self.state.map.clone();
        remove_dropped_keys(&mut reader, &mut map)?;
        map.decode_entries(&mut reader, &received_writes)?;
        reader.finish("the end of the record")?;

        let updated = Self::from_parts(metadata, received_writes, map, record_number);
        updated.check_consistency(record_length)?;
        *self = updated;
        Ok(())
    }

    /// Applies a log record to bare entries. Unlike [`SavedState::apply`], it needs no earlier record.
    #[cfg(feature = "cli")]
    pub(crate) fn apply_to_entries(
        record: Bytes,
        entries: &mut std::collections::BTreeMap<crate::core::kv::QualifiedKey, super::Entry>,
    ) -> Result<(), DecodeError> {
        let mut reader = Reader::new(record);
        if reader.byte("a format version")? != FORMAT_VERSION {
            return Err(reader.expected("a record of this format version"));
        }
        reader.unsigned("the number of a record")?;
        Metadata::decode(&mut reader)?;
        WriteIdSet::decode(&mut reader)?;
        for _ in 0..reader.count(KEY_BYTES_MIN, "the number of dropped keys")? {
            entries.remove(&decode_key(&mut reader)?);
        }
        for _ in 0..reader.count(KEY_BYTES_MIN, "the number of entries")? {
            let entry = super::Entry::decode(&mut reader)?;
            entries.insert(entry.key(), entry);
        }
        reader.finish("the end of the record")
    }

    #[cfg(feature = "cli")]
    pub(crate) fn entries(&self) -> impl Iterator<Item = &super::Entry> {
        self.state.map.iter()
    }

    /// Assembles the state from the decoded parts of a snapshot or log record.
    fn from_parts(
        metadata: Metadata,
        received_writes: WriteIdSet,
        map: LwwMap,
        last_record_number: u64,
    ) -> Self {
        // The member list is saved separately, so it stays empty until the replica starts.
        let member_list = Arc::new(MemberList::default());
        let state = ReplicaState {
            received_writes,
            incarnations: metadata.incarnations,
            has_joined: metadata.has_joined,
            exchanged_with: metadata.exchanged_with,
            dropped_tombstones: metadata.dropped_tombstones,
            ..ReplicaState::new(metadata.own_id, member_list, map)
        };
        let write_counter = metadata.write_counter;
        Self { state, write_counter, clock_time: metadata.clock_time, last_record_number }
    }

    /// Returns the sequence number of the last log record that was applied to this state.
    #[must_use]
    pub const fn last_record_number(&self) -> u64 {
        self.last_record_number
    }

    /// Returns the identity of the replica that saved this state.
    #[must_use]
    pub fn author(&self) -> Author {
        self.state.author()
    }

    pub(super) fn encode_snapshot(&self) -> Bytes {
        // An expired entry gains a byte, which must not double the buffer.
        let entry_bytes: usize = self.state.map.iter().map(|entry| entry.as_ref().len() + 1).sum();
        let mut writer = Writer::with_capacity(entry_bytes + TYPICAL_METADATA_BYTES);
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
        if !has_entry_changes && self.has_same_metadata_and_write_ids(previous) {
            return None;
        }

        // After a join, the record has all entries. A buffer that doubles would take twice their size.
        let entry_bytes: usize = changes.added.iter().map(|entry| entry.as_ref().len() + 1).sum();
        let mut writer = Writer::with_capacity(entry_bytes + TYPICAL_METADATA_BYTES);
        writer.byte(FORMAT_VERSION);
        writer.unsigned(self.last_record_number);
        self.encode_metadata(&mut writer);

        // The changes are the ids of newly received writes, the removed keys and the added entries.
        let new_ids = self.state.received_writes.difference(&previous.state.received_writes);
        new_ids.encode(&mut writer);
        writer.count(changes.removed.len());
        changes.removed.iter().for_each(|entry| writer.bytes(entry.key_bytes()));
        writer.count(changes.added.len());
        changes.added.iter().for_each(|entry| entry.encode(&mut writer));
        Some(writer.finish())
    }

    /// Returns true if both states have the same metadata and the same set of received writes.
    ///
    /// The clock time is ignored, so that a mere clock change causes no log record.
    fn has_same_metadata_and_write_ids(&self, other: &Self) -> bool {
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
        // The members that we've copied from, all incarnations, and the dropped tombstones.
        encode_members(writer, &state.exchanged_with);
        encode_incarnations(writer, &state.incarnations);
        encode_counters_by_author(writer, &state.dropped_tombstones.highest_counters);
    }

    /// What a state fails to have if its replica has run from an older copy of its folder.
    pub(crate) const NO_FORGOTTEN_WRITES: &str = "no own write after the replica's last write";

    /// Checks the invariants of a decoded state.
    fn check_consistency(&self, input_length: usize) -> Result<(), DecodeError> {
        let expected = |what| DecodeError { what, offset: input_length };

        // The counter of our own writes must match the last one in the set of received writes.
        let last_own_counter = self.state.received_writes.last(self.author());
        if last_own_counter > self.write_counter {
            return Err(expected(Self::NO_FORGOTTEN_WRITES));
        }
        if last_own_counter != self.write_counter {
            return Err(expected("the replica's last write among the received writes"));
        }

        // A write changes exactly one key, so no two entries may have the same write id.
        if !self.state.map.has_unique_write_ids() {
            return Err(expected("one key for each write"));
        }
        Ok(())
    }
}

/// Fields with which each snapshot and log record begins; see [`SavedState`] and [`ReplicaState`].
struct Metadata {
    own_id: MemberId,
    write_counter: u64,
    clock_time: HybridTime,
    has_joined: bool,
    exchanged_with: OrdSet<MemberId>,
    incarnations: OrdMap<MemberId, Incarnation>,
    dropped_tombstones: DroppedTombstones,
}

impl Metadata {
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        // A replica is identified by its member id and its incarnation (which grows if it loses
        // data).
        let Author { member: own_id, incarnation: own_incarnation } = Author::decode(reader)?;
        let write_counter = reader.unsigned("the number of a write")?;
        let clock_time = HybridTime::decode(reader)?;
        let has_joined = decode_bool(reader, "whether the member has joined")?;
        let dropped_tombstone_count = reader.unsigned("the number of dropped entries")?;
        let members_copied_from = decode_members(reader)?;

        // The list of all members' incarnations must include our own.
        let incarnations = decode_incarnations(reader)?;
        if incarnations.get(&own_id) != Some(&own_incarnation) {
            return Err(reader.expected("the incarnation of the replica"));
        }

        let highest_counters = decode_counters_by_author(reader)?;
        let dropped_tombstones =
            DroppedTombstones { highest_counters, count: dropped_tombstone_count };

        Ok(Self {
            own_id,
            write_counter,
            clock_time,
            has_joined,
            exchanged_with: members_copied_from,
            incarnations,
            dropped_tombstones,
        })
    }
}

/// Reads a sorted list of keys from a log record, and removes them from the map.
fn remove_dropped_keys(reader: &mut Reader, map: &mut LwwMap) -> Result<(), DecodeError> {
    // A log record lists the keys that were dropped from the map. The reader rejects the count if
    // that many keys of the minimum size can't fit into the remaining input.
    let key_count = reader.count(KEY_BYTES_MIN, "the number of dropped keys")?;

    let mut previous_key = None;
    for _ in 0..key_count {
        let key = decode_key(reader)?;
        // Require sorted keys, so that each record has exactly one encoding.
        if previous_key.is_some_and(|previous| previous >= key) {
            return Err(reader.expected("keys in order"));
        }
        let Some(entry) = map.entry(&key).cloned() else {
            return Err(reader.expected("a dropped key that exists"));
        };
        map.remove(&entry);
        previous_key = Some(key);
    }
    Ok(())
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

/// Decodes each member's incarnation number, which grows when the member loses its data.
///
/// Fails unless the members are sorted by id.
pub(super) fn decode_incarnations(
    reader: &mut Reader,
) -> Result<OrdMap<MemberId, Incarnation>, DecodeError> {
    // An incarnation grows when a member loses data. It is encoded with the member id as `Author`.
    let count = reader.count(INCARNATION_BYTES_MIN, "the number of incarnations")?;

    let mut incarnations = OrdMap::new();
    let mut previous_member = None;
    for _ in 0..count {
        let Author { member, incarnation } = Author::decode(reader)?;
        // Require ascending member ids, so that each map has exactly one encoding.
        if previous_member.is_some_and(|previous| previous >= member) {
            return Err(reader.expected("members in order"));
        }
        incarnations.insert(member, incarnation);
        previous_member = Some(member);
    }
    Ok(incarnations)
}

pub(super) fn encode_counters_by_author(writer: &mut Writer, counters: &OrdMap<Author, u64>) {
    writer.count(counters.len());
    for (&author, &counter) in counters {
        WriteId { author, counter }.encode(writer);
    }
}

/// Decodes a map with one write counter for each author (a replica that makes writes).
///
/// Fails unless the authors are sorted.
pub(super) fn decode_counters_by_author(
    reader: &mut Reader,
) -> Result<OrdMap<Author, u64>, DecodeError> {
    // Each item is a write id: an author (a writing replica), followed by a counter.
    let item_count = reader.count(WRITE_ID_BYTES_MIN, "the number of authors")?;
    let mut counters = OrdMap::new();
    for _ in 0..item_count {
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
    members.iter().for_each(|member| member.encode(writer));
}

/// Decodes a set of member ids. Fails unless the ids are sorted.
fn decode_members(reader: &mut Reader) -> Result<OrdSet<MemberId>, DecodeError> {
    // The reader rejects a count if that many ids cannot fit into the remaining input.
    let member_count = reader.count(MEMBER_ID_BYTES, "the number of members")?;
    let mut members = OrdSet::new();
    for _ in 0..member_count {
        let member = MemberId::decode(reader)?;
        if members.get_max().is_some_and(|previous| *previous >= member) {
            return Err(reader.expected("members in order"));
        }
        members.insert(member);
    }
    Ok(members)
}
