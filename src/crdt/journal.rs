//! Snapshots and records from which a durable replica restores its state.
//!
//! A snapshot contains the whole state; each record contains the changes since the previous one. Both
//! contain the entries together with the *coverage*, the list of all received writes. If the coverage were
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
//! coverage                          see `Coverage::encode`
//! entries: count, each: key, entry  sorted by key; see `Entry::encode`
//! hash of the preceding bytes: 16 bytes
//! ```
//!
//! Record, format version 1:
//!
//! ```text
//! format version: byte  number of the record
//! metadata
//! coverage added since the previous record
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
//! last dropped writes: count, each: author, number                  sorted
//! ```

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet, Vector};
use xxhash_rust::xxh3::xxh3_128;

use super::lww::LwwMap;
use super::rule::{MemberList, State};
use super::stamp::{Author, Incarnation, MemberId, WriteId};
use super::write_id_set::WriteIdSet;
use crate::codec::{DecodeError, Reader, Writer};
use crate::hlc::HybridTime;
use crate::kv::wire::decode_key;
use crate::limits::CRDT_RECORDS_MAX;

const MAGIC: &[u8] = b"PLIMCRDT";
const FORMAT_VERSION: u8 = 1;
const HASH_BYTES: usize = 16;

// Minimum encoded sizes in bytes. Before a list is decoded, its length is checked: the rest of the input must
// have room for so many elements.
const KEY_BYTES_MIN: usize = 2;
const MEMBER_ID_BYTES: usize = 8;
const INCARNATION_BYTES_MIN: usize = 9;
const WRITE_ID_BYTES_MIN: usize = 10;

/// State of a replica that was restored from its disk: from a snapshot, and the records after it.
///
/// A snapshot contains the complete state, and each record the changes since the previous one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SavedState {
    pub(super) state: State,
    /// Number of the replica's last own write.
    pub(super) counter: u64,
    /// Latest time of the replica's hybrid clock.
    pub(super) time: HybridTime,
    /// Number of the last record that the state contains.
    pub(super) record: u64,
}

/// Log of a running replica. It creates records of all changes, and tracks which of them are on disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Journal {
    /// Last state that is completely on disk. The replica may show and send only this state.
    pub durable: SavedState,
    /// States that are not completely on disk yet: one for each record that the caller is still saving.
    ///
    /// The oldest one comes first.
    pending: Vector<SavedState>,
}

impl SavedState {
    /// Restores the state of a replica from the bytes of a snapshot.
    ///
    /// # Errors
    /// If the bytes are not a snapshot of this format version, or are corrupt.
    pub fn decode(bytes: &Bytes, clock_bound_ms: u64) -> Result<Self, DecodeError> {
        // Check the version before the hash: a snapshot of another version is not corrupt.
        let length = bytes.len().saturating_sub(HASH_BYTES);
        let mut reader = Reader::new(bytes.slice(..length));
        if reader.raw(MAGIC.len(), "a snapshot of a replica")? != MAGIC
            || reader.byte("a format version")? != FORMAT_VERSION
        {
            return Err(reader.expected("a snapshot of this format version"));
        }
        let hash = xxh3_128(&bytes[..length]).to_be_bytes();
        if bytes[length..] != hash {
            return Err(reader.expected("a snapshot that matches its digest"));
        }

        let record = reader.unsigned("the number of a record")?;
        let mut saved = Self::decode_metadata(&mut reader, LwwMap::new(clock_bound_ms), record)?;
        saved.state.received_writes = WriteIdSet::decode(&mut reader)?;
        saved.state.map.decode_entries(&mut reader, &saved.state.received_writes)?;
        reader.finish("the end of the snapshot")?;
        saved.check_consistency(bytes.len())?;
        Ok(saved)
    }

    /// Applies the changes in the next record of the log to this state.
    ///
    /// # Errors
    /// If the bytes are not a valid record, or not the next one.
    pub fn apply(&mut self, record: Bytes) -> Result<(), DecodeError> {
        // A replica saves its changes as numbered records. After a restart, it applies them one after the
        // other.
        let length = record.len();
        let mut reader = Reader::new(record);
        if reader.byte("a format version")? != FORMAT_VERSION {
            return Err(reader.expected("a record of this format version"));
        }
        let number = reader.unsigned("the number of a record")?;
        if Some(number) != self.record.checked_add(1) {
            return Err(reader.expected("the next record"));
        }

        // The record is applied to a copy, so that an invalid one changes nothing.
        let mut copy = Self::decode_metadata(&mut reader, self.state.map.clone(), number)?;
        // The record lists only the writes that the replica has received since the previous one.
        copy.state.received_writes = self.state.received_writes.clone();
        copy.state.received_writes.unite(&WriteIdSet::decode(&mut reader)?);
        copy.remove_dropped_keys(&mut reader)?;
        copy.state.map.decode_entries(&mut reader, &copy.state.received_writes)?;
        reader.finish("the end of the record")?;
        copy.check_consistency(length)?;
        *self = copy;
        Ok(())
    }

    /// Reads the list of keys that the replica has dropped, and removes their entries.
    fn remove_dropped_keys(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        // A replica drops a deleted key from memory once all members have received the delete. The next
        // record lists these keys, so that they disappear from the restored state too.
        let mut previous = None;
        for _ in 0..reader.count(KEY_BYTES_MIN, "the number of dropped keys")? {
            let key = decode_key(reader)?;
            // Only one order is valid, so that each record has exactly one encoding.
            if previous.is_some_and(|previous| previous >= key) {
                return Err(reader.expected("keys in order"));
            }
            // Only a key that earlier records have added can be removed.
            let Some(entry) = self.state.map.entry(&key).cloned() else {
                return Err(reader.expected("a dropped key that exists"));
            };
            self.state.map.remove(&entry);
            previous = Some(key);
        }
        Ok(())
    }

    /// Returns the number of the last record that the state contains.
    #[must_use]
    pub const fn record(&self) -> u64 {
        self.record
    }

    /// Returns the member to which the state belongs, and the member's incarnation at that time.
    ///
    /// The incarnation changes when the member loses data.
    #[must_use]
    pub fn author(&self) -> Author {
        self.state.author()
    }

    /// Returns the number of the last record that this state contains, and a snapshot of the state.
    pub(super) fn snapshot(&self) -> (u64, Bytes) {
        let mut writer = Writer::new();
        writer.raw(MAGIC);
        writer.byte(FORMAT_VERSION);
        // The snapshot replaces all records up to this number. The caller can then delete them.
        writer.unsigned(self.record);
        self.encode_metadata(&mut writer);
        // The ids of all received writes, and the newest entry of each key.
        self.state.received_writes.encode(&mut writer);
        self.state.map.encode_entries(&mut writer);
        // The hash detects damage on the disk.
        let hash = xxh3_128(writer.as_slice());
        writer.raw(&hash.to_be_bytes());
        (self.record, writer.finish())
    }

    /// Appends the metadata at the start of a snapshot or record: counters, clock and known members.
    fn encode_metadata(&self, writer: &mut Writer) {
        // This replica: its id, the number of its last write, its clock, and whether it accepts reads.
        let state = &self.state;
        state.author().encode(writer);
        writer.unsigned(self.counter);
        self.time.encode(writer);
        writer.byte(u8::from(state.has_joined));

        // A replica drops a deleted key from memory once all members have received the delete. This is the
        // number of keys that it has dropped.
        writer.unsigned(state.dropped_count);

        // Members from which this replica has fetched all data that it lacked.
        writer.count(state.exchanged_with.len());
        state.exchanged_with.iter().for_each(|member| writer.fixed(member.0));

        // The incarnation of each member, which changes when the member loses its data, and the newest
        // dropped delete of each author.
        write_incarnations(writer, &state.incarnations);
        write_last_dropped(writer, &state.last_dropped);
    }

    /// Reads the metadata at the start of a snapshot or record: counters, clock and known members.
    ///
    /// Returns a state with the entries of `map`, and without received writes. The caller then reads those
    /// that follow in the snapshot or record.
    fn decode_metadata(reader: &mut Reader, map: LwwMap, record: u64) -> Result<Self, DecodeError> {
        // State of the replica itself: its id, the number of its last write, its clock, whether it
        // accepts reads, and how many deletes it has dropped from memory.
        let author = Author::decode(reader)?;
        let counter = reader.unsigned("the number of a write")?;
        let time = HybridTime::decode(reader)?;
        let has_joined = match reader.byte("whether the member has joined")? {
            0 => false,
            1 => true,
            _ => return Err(reader.expected("whether the member has joined")),
        };
        let dropped_count = reader.unsigned("the number of dropped entries")?;

        // What the replica knows about other members: those whose data it has fetched, the incarnation of
        // each one (which changes when it loses its data), and which deletes were dropped from memory.
        let exchanged_with = read_members(reader)?;
        let incarnations = read_incarnations(reader)?;
        if incarnations.get(&author.member) != Some(&author.incarnation) {
            return Err(reader.expected("the incarnation of the replica"));
        }
        let last_dropped = read_last_dropped(reader)?;

        // The caller sets the list of members, and the writes that this replica has received. The other
        // fields are not saved, because the members report their states again after the restart.
        let state = State {
            incarnations,
            has_joined,
            exchanged_with,
            last_dropped,
            dropped_count,
            ..State::empty(author.member, Arc::default(), map)
        };
        // `record` is the number of the last record that the state contains.
        Ok(Self { state, counter, time, record })
    }

    /// Checks that the saved list of writes and the saved entries belong together.
    ///
    /// `offset` is the position in the bytes that an error reports.
    fn check_consistency(&self, offset: usize) -> Result<(), DecodeError> {
        // The replica numbers its own writes, and the last one has the number `counter`. The list must contain
        // it. The errors name what was expected instead of these bytes.
        if self.state.received_writes.last(self.state.author()) != self.counter {
            return Err(DecodeError { what: "a coverage of all own writes", offset });
        }
        // No two entries may belong to the same write.
        if !self.state.map.has_one_key_for_each_write() {
            return Err(DecodeError { what: "one key for each write", offset });
        }
        Ok(())
    }

    /// Returns true if a newer state differs from this one, apart from its entries.
    ///
    /// A record must then be saved even if no entry has changed.
    fn differs_apart_from_entries(&self, newer: &Self) -> bool {
        // These fields must survive a restart too. They change, for example, when a write arrives that a
        // newer one has already replaced: the replica has received it, but no entry changes.
        let (old, new) = (&self.state, &newer.state);
        self.counter != newer.counter
            || old.received_writes != new.received_writes
            || old.incarnations != new.incarnations
            || old.has_joined != new.has_joined
            || old.dropped_count != new.dropped_count
            || old.exchanged_with != new.exchanged_with
            || old.last_dropped != new.last_dropped
    }
}

impl Journal {
    /// Creates the log of a replica that starts. `durable` is its state, which counts as saved on disk.
    pub fn new(durable: SavedState) -> Self {
        Self { durable, pending: Vector::new() }
    }

    /// Sets a new member list, which the caller has already saved on disk.
    ///
    /// Records do not contain the list. It therefore changes at once in all states of the journal, also in
    /// those whose records are not on disk yet.
    pub fn set_list(&mut self, list: &Arc<MemberList>) {
        self.durable.state.member_list = Arc::clone(list);
        for saved in &mut self.pending {
            saved.state.member_list = Arc::clone(list);
        }
    }

    /// Returns the number that the next record will have.
    pub fn next_number(&self) -> u64 {
        self.newest_state().record + 1
    }

    /// Returns a record with the changes from the previous state to the current one, and its number.
    ///
    /// Returns None if nothing has changed, or if too many records are not on disk yet.
    pub fn next_record(&mut self, current: SavedState) -> Option<(u64, Bytes)> {
        // A durable replica saves its changes in numbered records. Only a few are written to the disk at the
        // same time: those of the states in `pending`.
        if self.pending.len() >= CRDT_RECORDS_MAX {
            return None;
        }
        let previous = self.newest_state();
        let (dropped, new) = current.state.map.changes_since(&previous.state.map);
        let has_changed_entries = !dropped.is_empty() || !new.is_empty();
        if !has_changed_entries && !previous.differs_apart_from_entries(&current) {
            return None;
        }

        // The record contains only the received writes and entries that the previous state lacks.
        let number = current.record;
        let mut writer = Writer::new();
        writer.byte(FORMAT_VERSION);
        writer.unsigned(number);
        current.encode_metadata(&mut writer);
        let new_writes = current.state.received_writes.difference(&previous.state.received_writes);
        new_writes.encode(&mut writer);
        writer.count(dropped.len());
        dropped.iter().for_each(|entry| writer.bytes(entry.key_bytes()));
        writer.count(new.len());
        new.iter().for_each(|entry| entry.encode(&mut writer));

        // The replica may show and send this state only after the record is on disk.
        self.pending.push_back(current);
        Some((number, writer.finish()))
    }

    /// Marks all records up to `number` as saved on disk.
    pub fn acknowledge(&mut self, number: u64) {
        while self.pending.front().is_some_and(|first| first.record <= number) {
            self.durable = self.pending.pop_front().expect("checked above");
        }
    }

    /// Returns the state after the newest record, which may not be on disk yet.
    pub fn newest_state(&self) -> &SavedState {
        self.pending.back().unwrap_or(&self.durable)
    }
}

/// Writes the incarnation of each member, which changes when the member loses data.
pub(super) fn write_incarnations(
    writer: &mut Writer,
    incarnations: &OrdMap<MemberId, Incarnation>,
) {
    writer.count(incarnations.len());
    for (member, incarnation) in incarnations {
        Author { member: *member, incarnation: *incarnation }.encode(writer);
    }
}

/// Reads the incarnation of each member, which changes when the member loses data.
///
/// Fails if the members are not in order.
pub(super) fn read_incarnations(
    reader: &mut Reader,
) -> Result<OrdMap<MemberId, Incarnation>, DecodeError> {
    // The incarnation of a member is a number that changes when it loses data. The list is sorted by member.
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

/// Appends, for each author of writes, the number of its newest delete that was dropped from memory.
///
/// Members drop a delete once all of them have received it.
pub(super) fn write_last_dropped(writer: &mut Writer, last_dropped: &OrdMap<Author, u64>) {
    writer.count(last_dropped.len());
    for (author, counter) in last_dropped {
        author.encode(writer);
        writer.unsigned(*counter);
    }
}

/// Reads, for each author of writes, the number of its newest delete that was dropped from memory.
pub(super) fn read_last_dropped(reader: &mut Reader) -> Result<OrdMap<Author, u64>, DecodeError> {
    // Members drop a delete from memory once all of them have received it, and cannot send it any more.
    // For each author of writes, this sorted list contains the number of its last dropped delete. It shows
    // a new member that it may have missed deletes.
    let mut last_dropped = OrdMap::new();
    for _ in 0..reader.count(WRITE_ID_BYTES_MIN, "the number of authors")? {
        let author = Author::decode(reader)?;
        if last_dropped.get_max().is_some_and(|(previous, _)| *previous >= author) {
            return Err(reader.expected("authors in order"));
        }
        last_dropped.insert(author, WriteId::decode_counter(reader)?);
    }
    Ok(last_dropped)
}

/// Reads a set of member ids. Fails if they are not in order.
fn read_members(reader: &mut Reader) -> Result<OrdSet<MemberId>, DecodeError> {
    let mut members = OrdSet::new();
    for _ in 0..reader.count(MEMBER_ID_BYTES, "the number of members")? {
        let member = MemberId(reader.fixed("a member")?);
        if members.get_max().is_some_and(|previous| *previous >= member) {
            return Err(reader.expected("members in order"));
        }
        members.insert(member);
    }
    Ok(members)
}
