//! Entry: a key with its newest write, as one block of shared memory.
//!
//! Memory, messages, records and snapshots use the same bytes: key, stamp, number of the write,
//! deadline, length and hash of the value, then the value. The part between key and value is called the
//! *register*. It is all that replicas compare and merge.
//!
//! The bytes after the register show whether the entry contains its value:
//! - none: the entry is a tombstone, that is, a delete or an expired value;
//! - a byte 0: the value exists, but this copy does not contain it;
//! - a byte 1: the value follows.

use std::fmt;

use bytes::Bytes;
use crdts::LWWReg;
use triomphe::ThinArc;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

use super::stamp::{Author, Incarnation, MemberId, Stamp, WriteId};
use crate::clock::UnixMillis;
use crate::codec::{DecodeError, Reader, Writer, varint_at};
use crate::hlc::HybridTime;
use crate::kv::{Digest, QualifiedKey};
use crate::limits::VALUE_BYTES_MAX;
use crate::value::Encoded;

/// Maximum size in bytes of an entry in a message, without its key and value.
pub(super) const ENTRY_BYTES: usize = 75;

/// Size in bytes above which the ordered sets of the map store an entry without its value.
const INDEXED_BYTES_MAX: usize = 512;

// Byte between the hash of a value and the value itself.
const VALUE_IS_MISSING: u8 = 0;
const VALUE_FOLLOWS: u8 = 1;

/// Deadline, length and hash of a written value.
///
/// Writes of one key normally have different times. If two are equal because of a bug, the greater
/// content wins on all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ValueMetadata {
    /// Time at which the value expires.
    pub deadline: Option<UnixMillis>,
    /// Length of the encoded value in bytes, or 0 for a delete.
    pub length: u32,
    /// Hash of the encoded value.
    pub digest: Digest,
}

/// A key and its newest write. Clones share the memory.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Entry(ThinArc<(), u8>);

impl Entry {
    /// Creates the entry for a written value.
    ///
    /// `counter` is the number of the write; each author counts its own writes.
    #[must_use]
    pub fn put(
        key: &QualifiedKey,
        stamp: Stamp,
        counter: u64,
        value: &Encoded,
        deadline: Option<UnixMillis>,
    ) -> Self {
        let bytes = key.as_bytes().len() + value.len();
        let mut writer = Writer::with_capacity(ENTRY_BYTES + bytes);

        // The first part describes the write: key, time, number, and the deadline, length and hash of the
        // value. Replicas compare only this part.
        let value_description = ValueMetadata::of(value, deadline);
        write_all_but_value(&mut writer, key, stamp, counter, value_description);

        // The second part is the value itself.
        writer.byte(VALUE_FOLLOWS);
        writer.raw(value.as_bytes());
        Self::from_bytes(writer.as_slice())
    }

    /// Creates the entry for a deleted key.
    ///
    /// `counter` is the number of the write; each author counts its own writes.
    #[must_use]
    pub fn delete(key: &QualifiedKey, stamp: Stamp, counter: u64) -> Self {
        let mut writer = Writer::with_capacity(ENTRY_BYTES + key.as_bytes().len());
        write_all_but_value(&mut writer, key, stamp, counter, ValueMetadata::DELETED);
        Self::from_bytes(writer.as_slice())
    }

    /// Returns a copy of the key.
    #[must_use]
    pub fn key(&self) -> QualifiedKey {
        QualifiedKey::from_checked(self.key_str())
    }

    /// Returns the key as text; see [`QualifiedKey::as_str`].
    #[must_use]
    pub fn key_str(&self) -> &str {
        str::from_utf8(self.key_bytes()).expect("keys are valid UTF-8")
    }

    /// Returns the key as bytes; see [`QualifiedKey::as_bytes`].
    #[must_use]
    pub fn key_bytes(&self) -> &[u8] {
        FieldReader::new(self).key()
    }

    /// Returns the unique time and the content of the write, as a last-write-wins
    /// register of the crate `crdts`.
    #[must_use]
    pub fn register(&self) -> LWWReg<ValueMetadata, Stamp> {
        let Fields { stamp, content, .. } = self.fields();
        LWWReg { val: content, marker: stamp }
    }

    /// Returns the unique time of the write. The write with the greatest time is the newest one of its key.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        FieldReader::after_key(self).stamp()
    }

    /// Returns the identifier of the write: its author and number.
    #[must_use]
    pub fn write_id(&self) -> WriteId {
        let mut reader = FieldReader::after_key(self);
        WriteId { author: reader.stamp().author, counter: reader.unsigned() }
    }

    /// Returns the time at which the value expires, or None if it never does.
    #[must_use]
    pub fn deadline(&self) -> Option<UnixMillis> {
        self.fields().content.deadline
    }

    /// Returns true if the write was a delete.
    #[must_use]
    pub fn is_delete(&self) -> bool {
        self.fields().content.length == 0
    }

    /// Returns true if the entry is a delete, or an expired value whose bytes were freed.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.fields().is_tombstone()
    }

    /// Returns the value, or None if this entry does not contain one.
    #[must_use]
    pub fn value(&self) -> Option<Encoded> {
        let [VALUE_FOLLOWS, value @ ..] = self.fields().value_part else { return None };
        let start = self.0.slice.len() - value.len();
        // Sharing avoids a copy of large values and costs no more for small ones.
        let bytes = Bytes::from_owner(self.clone()).slice(start..);
        Some(Encoded::from_checked(bytes))
    }

    /// Returns true if the entry contains a value that has not expired at the time `now`.
    #[must_use]
    pub fn is_shown(&self, now: UnixMillis) -> bool {
        let Fields { content, value_part, .. } = self.fields();
        let has_value = value_part.first() == Some(&VALUE_FOLLOWS);
        let has_expired = content.deadline.is_some_and(|deadline| deadline <= now);
        has_value && !has_expired
    }

    /// Returns the approximate size in bytes of the entry in a message, without its key.
    #[must_use]
    pub fn size(&self) -> usize {
        ENTRY_BYTES + self.fields().value_part.len().saturating_sub(1)
    }

    /// Returns true if both entries share the same memory.
    pub(super) fn ptr_eq(&self, other: &Self) -> bool {
        self.0.as_ptr() == other.0.as_ptr()
    }

    /// Returns the number of clones that share the memory.
    #[cfg(test)]
    pub(super) fn reference_count(&self) -> usize {
        ThinArc::strong_count(&self.0)
    }

    /// Returns a copy of the entry for an ordered set: without its value if that is large.
    ///
    /// Such a set may keep removed entries for a while, which would waste memory for large values.
    pub(super) fn without_large_value(&self) -> Self {
        let is_large = self.0.slice.len() > INDEXED_BYTES_MAX;
        if is_large { self.without_value() } else { self.clone() }
    }

    /// Returns true if the write has a value that this entry does not contain.
    pub(super) fn lacks_value(&self) -> bool {
        // Reading the last byte is fast, and rules out most entries.
        let may_lack_value = self.0.slice.last() == Some(&VALUE_IS_MISSING);
        may_lack_value && self.fields().value_part == [VALUE_IS_MISSING]
    }

    /// Returns true if merging `other`, an entry of the same key, would not change this entry.
    pub(super) fn is_unchanged_by(&self, other: &Self) -> bool {
        let is_same_write = self.bytes_before_value() == other.bytes_before_value();
        self.stamp() > other.stamp() || is_same_write && !self.lacks_value()
    }

    /// Returns the entry without its value, so that the memory of an expired value can be freed.
    pub(super) fn to_tombstone(&self) -> Self {
        Self::from_bytes(self.bytes_before_value())
    }

    /// Returns the entry in the form that other replicas receive.
    ///
    /// Each replica decides by its own clock whether a value has expired. If this one has freed an expired
    /// value, it sends the entry as one whose value is missing.
    pub(super) fn to_sendable(&self) -> Self {
        let is_expired_value = self.is_tombstone() && !self.is_delete();
        if is_expired_value { self.without_value() } else { self.clone() }
    }

    fn without_value(&self) -> Self {
        Self::from_bytes(&[self.bytes_before_value(), &[VALUE_IS_MISSING]].concat())
    }

    /// Reads the parts of the entry from its bytes.
    pub(super) fn fields(&self) -> Fields<'_> {
        let mut reader = FieldReader::new(self);
        let key = reader.key();

        // The next bytes, the *register*, describe the write. They are the same on all replicas.
        let register_start = reader.position;
        // Time and author of the write.
        let stamp = reader.stamp();
        let _number_of_write = reader.unsigned();
        // Deadline, length and hash of the value.
        let content = reader.content();
        let register = &self.0.slice[register_start..reader.position];

        // The value itself comes last. A delete has none, and a replica may have freed an expired one.
        let value_part = &self.0.slice[reader.position..];
        Fields { key, stamp, content, register, value_part }
    }

    /// Reads the parts of the entry, and computes the hashes that the indexes of the map need.
    pub(super) fn hashed(&self) -> HashedEntry<'_> {
        let fields = self.fields();
        let key_hash = xxh3_64(fields.key);
        let write_hash = xxh3_128_with_seed(fields.register, key_hash);
        HashedEntry { entry: self, fields, key_hash, write_hash }
    }

    /// Returns true if `other`, an entry of the same key, replaces this one in a merge.
    ///
    /// The later write wins, or the greater content if both have the same time and author. If these are
    /// equal too, an entry with a value replaces one whose value is missing.
    pub(super) fn is_replaced_by(&self, other: &Self) -> bool {
        // Of two writes to a key, the one with the greater stamp wins: the later time, then the greater
        // author.
        let (own, new) = (self.fields(), other.fields());
        if own.stamp != new.stamp {
            return own.stamp < new.stamp;
        }
        // Two writes with the same stamp indicate a bug. All replicas must still keep the same one, so
        // the order of their contents decides: of their deadlines, lengths and hashes.
        if own.content != new.content {
            return own.content < new.content;
        }
        // Otherwise, this is the same write again. It replaces the entry only to add a missing value. The
        // bytes before the value must be equal, because they contain the number of the write.
        self.lacks_value() && self.bytes_before_value() == other.bytes_before_value()
    }

    /// Returns true if two different writes have the same time and author. That indicates a bug.
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        let (own, new) = (self.fields(), other.fields());
        own.stamp == new.stamp && own.content != new.content
    }

    /// Returns the hash of the key, which determines where the entry is in the hash trie.
    pub(super) fn key_hash(&self) -> u64 {
        xxh3_64(self.key_bytes())
    }

    /// Appends the entry to a message, record or snapshot.
    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.raw(&self.to_sendable().0.slice);
    }

    /// Reads an entry, and checks the value against its hash.
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        // An entry has the same bytes in memory as in a message. After `reader` has checked them field by
        // field, this second reader copies them as a whole.
        let mut copying_reader = reader.clone();

        let key = reader.bytes("a key")?;
        QualifiedKey::check(&key).ok_or(reader.expected("a key"))?;
        Stamp::decode(reader)?;
        WriteId::decode_counter(reader)?;
        let has_deadline = reader.optional("a deadline")?.is_some();
        let length = reader.unsigned("a length")?;
        // Values are never empty, so the length 0 stands for a delete.
        let is_delete = length == 0;
        if length > VALUE_BYTES_MAX as u64 || is_delete && has_deadline {
            return Err(reader.expected("a length within the limit"));
        }
        if !is_delete {
            check_value(reader, length as usize)?;
        }

        let entry_length = copying_reader.remaining() - reader.remaining();
        Ok(Self::from_bytes(&copying_reader.raw(entry_length, "an entry")?))
    }

    /// Reads the next entry of a list that is sorted by key. `previous` is the entry before it.
    ///
    /// Fails if the keys are not in order, so that each list has only one valid encoding.
    pub(super) fn decode_after(
        reader: &mut Reader,
        previous: Option<&Self>,
    ) -> Result<Self, DecodeError> {
        let entry = Self::decode(reader)?;
        if previous.is_some_and(|previous| previous.key_bytes() >= entry.key_bytes()) {
            return Err(reader.expected("keys in order"));
        }
        Ok(entry)
    }

    /// Returns the bytes that identify the write: key, time, author and number, and the hash of the value.
    pub(super) fn bytes_before_value(&self) -> &[u8] {
        &self.0.slice[..self.0.slice.len() - self.fields().value_part.len()]
    }

    fn from_bytes(bytes: &[u8]) -> Self {
        Self(ThinArc::from_header_and_slice((), bytes))
    }
}

/// Reads the hash of a value and, if it follows, the value itself. Fails if they do not match.
fn check_value(reader: &mut Reader, length: usize) -> Result<(), DecodeError> {
    // Some copies of an entry contain only the hash of the value, for example after the value has expired.
    let expected_hash = reader.raw(16, "a digest")?;
    match reader.byte("whether the value follows")? {
        VALUE_IS_MISSING => Ok(()),
        VALUE_FOLLOWS => {
            let value = Encoded::from_bytes(reader.raw(length, "a value")?)?;
            let hash = xxh3_128(value.as_bytes());
            if hash.to_be_bytes() != expected_hash[..] {
                return Err(reader.expected("a value that matches its register"));
            }
            Ok(())
        }
        _ => Err(reader.expected("whether the value follows")),
    }
}

/// Parts of an entry, read from its bytes.
pub(super) struct Fields<'a> {
    key: &'a [u8],
    stamp: Stamp,
    content: ValueMetadata,
    /// Bytes that describe the write without its value: time, author and number, and the deadline, length and
    /// hash of the value.
    register: &'a [u8],
    /// Last bytes of the entry: one byte shows whether this copy contains the value, which then follows.
    ///
    /// Empty if the key was deleted, or if its value has expired and was freed.
    value_part: &'a [u8],
}

impl Fields<'_> {
    /// Returns true if the entry is a delete, or an expired value whose bytes were freed.
    pub const fn is_tombstone(&self) -> bool {
        self.value_part.is_empty()
    }

    /// Returns true if the write set a value without a deadline, which never expires.
    pub const fn is_permanent_value(&self) -> bool {
        self.content.length > 0 && self.content.deadline.is_none()
    }

    /// Returns the deadline of a value that was not freed yet, or None if the entry has none.
    pub const fn value_deadline(&self) -> Option<UnixMillis> {
        if self.is_tombstone() { None } else { self.content.deadline }
    }
}

/// An entry with the hashes that the map needs to add or remove it.
pub(super) struct HashedEntry<'a> {
    pub entry: &'a Entry,
    pub fields: Fields<'a>,
    /// Hash of the key, which determines where the entry is in the hash trie.
    pub key_hash: u64,
    /// Hash of the key and its newest write: time, author, number and content.
    pub write_hash: u128,
}

impl AsRef<[u8]> for Entry {
    fn as_ref(&self) -> &[u8] {
        &self.0.slice
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (id, register) = (self.write_id(), self.register());
        write!(f, "{:?} = {id:?} {register:?} {:?}", self.key(), self.value())
    }
}

impl ValueMetadata {
    /// Content of a write that deletes the key.
    pub const DELETED: Self = Self { deadline: None, length: 0, digest: Digest(0) };

    fn of(value: &Encoded, deadline: Option<UnixMillis>) -> Self {
        let length = u32::try_from(value.len()).expect("the limit of values is below 4 GiB");
        Self { deadline, length, digest: Digest(xxh3_128(value.as_bytes())) }
    }
}

/// Reads the fields of an entry in order. They need no checks, because the entry was created from
/// valid fields.
struct FieldReader<'a> {
    bytes: &'a [u8],
    /// Index of the first byte that was not read yet.
    position: usize,
}

impl<'a> FieldReader<'a> {
    fn new(entry: &'a Entry) -> Self {
        Self { bytes: &entry.0.slice, position: 0 }
    }

    fn after_key(entry: &'a Entry) -> Self {
        let mut reader = Self::new(entry);
        reader.key();
        reader
    }

    fn key(&mut self) -> &'a [u8] {
        let length = self.unsigned();
        self.raw(length as usize)
    }

    fn stamp(&mut self) -> Stamp {
        let wall = UnixMillis(self.unsigned());
        let logical = self.unsigned() as u32;
        let member = self.raw(8).try_into().expect("8 bytes");
        let member = MemberId(u64::from_be_bytes(member));
        let incarnation = Incarnation(self.unsigned());
        Stamp { time: HybridTime { wall, logical }, author: Author { member, incarnation } }
    }

    fn content(&mut self) -> ValueMetadata {
        let has_deadline = self.raw(1) != [0];
        let deadline = has_deadline.then(|| UnixMillis(self.unsigned()));
        let length = self.unsigned() as u32;
        // Values are never empty, so the length 0 stands for a delete. It has no hash.
        if length == 0 {
            return ValueMetadata::DELETED;
        }
        let digest = self.raw(16).try_into().expect("16 bytes");
        ValueMetadata { deadline, length, digest: Digest(u128::from_be_bytes(digest)) }
    }

    fn unsigned(&mut self) -> u64 {
        varint_at(self.bytes, &mut self.position).expect("a number")
    }

    fn raw(&mut self, length: usize) -> &'a [u8] {
        let start = self.position;
        self.position += length;
        &self.bytes[start..self.position]
    }
}

/// Appends the key, and the time, number and content hash of its write, but not the value itself.
fn write_all_but_value(
    writer: &mut Writer,
    key: &QualifiedKey,
    stamp: Stamp,
    counter: u64,
    content: ValueMetadata,
) {
    // Each entry begins with this description of a write. Replicas compare only the description, so it
    // does not include the value, which the caller appends.
    writer.bytes(key.as_bytes());
    stamp.encode(writer);
    writer.unsigned(counter);
    writer.optional(content.deadline.map(|deadline| deadline.0));
    writer.unsigned(u64::from(content.length));
    // The length 0 stands for a delete, which has no hash.
    if content.length > 0 {
        writer.raw(&content.digest.0.to_be_bytes());
    }
}
