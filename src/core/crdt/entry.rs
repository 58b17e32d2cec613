//! Entry: a key with its newest write, as one block of shared memory.
//!
//! Memory, messages, log records and snapshots use the same bytes. An entry begins with a *header*: key,
//! stamp, sequence number of the write, then the deadline, length and hash of the value. Replicas compare
//! and merge only headers.
//!
//! The bytes after the header show whether the entry contains its value:
//! - no bytes: the entry is a tombstone, that is, a delete or an expired value whose memory was freed;
//! - a byte 0: the value is *omitted*. The write has a value, but this copy does not contain it;
//! - a byte 1: the value follows.
//!
//! A replica sends an expired value as omitted, not as a tombstone, because each replica decides by its own
//! clock when a value expires.

use std::fmt;

use bytes::Bytes;
use crdts::{CvRDT as _, LWWReg};
use triomphe::ThinArc;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

use super::stamp::{Author, Incarnation, MemberId, Stamp, WriteId};
use crate::core::kv::{Digest, QualifiedKey};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer, varint_at};
use crate::core::types::hlc::HybridTime;
use crate::core::types::limits::VALUE_BYTES_MAX;
use crate::core::types::value::Encoded;

/// Maximum size in bytes of an encoded entry, not counting its key and value.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 75;

/// Size in bytes above which an entry counts as large.
///
/// To save memory, the map's key index and deadline indexes omit the value of a large entry.
const LARGE_ENTRY_BYTES: usize = 512;

/// Memory of an entry's block without its key and value, in bytes.
const HEADER_MEMORY_BYTES: usize = 70;
/// Memory of an entry's places in the indexes of a map, in bytes. A deadline takes as much again.
const INDEX_MEMORY_BYTES: usize = 50;

const VALUE_HASH_BYTES: usize = 16;

// Marker byte after the header.
const VALUE_IS_OMITTED: u8 = 0;
const VALUE_FOLLOWS: u8 = 1;

/// Deadline, length and hash of a written value.
///
/// If a bug gives two writes the same timestamp, the write with the greater metadata wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ValueMetadata {
    /// Time at which the value expires, or None if it never does.
    pub deadline: Option<UnixMillis>,
    /// Length of the encoded value in bytes, or 0 for a delete.
    pub length: u32,
    /// Hash of the encoded value.
    pub digest: Digest,
}

/// A key with its timestamped value or tombstone, encoded in one reference-counted byte buffer.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Entry(ThinArc<(), u8>);

impl Entry {
    /// Creates an entry that sets `key` to `value`.
    #[must_use]
    pub fn put(
        key: &QualifiedKey,
        stamp: Stamp,
        sequence_number: u64,
        value: &Encoded,
        deadline: Option<UnixMillis>,
    ) -> Self {
        // Build the entry that represents a put, as a single buffer: a header, then the value.
        let size_max = ENTRY_OVERHEAD_BYTES + key.as_bytes().len() + value.len();
        let mut writer = Writer::with_capacity(size_max);

        // The stamp is the put's timestamp, which decides who wins a conflict. The sequence number
        // counts the writing replica's writes (1, 2, 3, ...), so that others can notice a gap.
        let metadata = ValueMetadata::new(value, deadline);
        encode_header(&mut writer, key, stamp, sequence_number, metadata);

        writer.byte(VALUE_FOLLOWS);
        writer.raw(value.as_bytes());
        Self::from_bytes(writer.as_slice())
    }

    /// Creates a tombstone, an entry that marks `key` as deleted.
    ///
    /// Each replica numbers its own writes 1, 2, 3, and so on. `sequence_number` is the number of
    /// this delete.
    #[must_use]
    pub fn delete(key: &QualifiedKey, stamp: Stamp, sequence_number: u64) -> Self {
        let mut writer = Writer::with_capacity(ENTRY_OVERHEAD_BYTES + key.as_bytes().len());
        encode_header(&mut writer, key, stamp, sequence_number, ValueMetadata::DELETED);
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
        FieldReader::new(self).read_key()
    }

    /// Returns the entry as a last-writer-wins register.
    ///
    /// The register holds the entry's timestamp, and the deadline, length and hash of its value.
    #[must_use]
    pub fn register(&self) -> LWWReg<ValueMetadata, Stamp> {
        let Fields { stamp, metadata, .. } = self.fields();
        LWWReg { val: metadata, marker: stamp }
    }

    /// Returns the timestamp of the write that created this entry.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        FieldReader::after_key(self).read_stamp()
    }

    /// Returns the unique id of the write that created this entry.
    #[must_use]
    pub fn write_id(&self) -> WriteId {
        let mut reader = FieldReader::after_key(self);
        WriteId { author: reader.read_stamp().author, counter: reader.read_varint() }
    }

    /// Returns the time at which the value expires, or None if it never does.
    #[must_use]
    pub fn deadline(&self) -> Option<UnixMillis> {
        self.fields().metadata.deadline
    }

    /// Returns true if a delete created this entry.
    #[must_use]
    pub fn is_delete(&self) -> bool {
        self.fields().metadata.is_delete()
    }

    /// Returns true if the entry is a tombstone, left by a delete or by an expired value.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.fields().is_tombstone()
    }

    /// Returns the value, or None if this entry does not contain one.
    #[must_use]
    pub fn value(&self) -> Option<Encoded> {
        let [VALUE_FOLLOWS, value @ ..] = self.fields().marker_and_value else { return None };
        // Share the entry's buffer instead of copying the value.
        let value_start = self.bytes().len() - value.len();
        let bytes = Bytes::from_owner(self.clone()).slice(value_start..);
        Some(Encoded::from_checked(bytes))
    }

    /// Returns true if the entry contains a value that has not expired at the time `now`.
    #[must_use]
    pub fn is_visible(&self, now: UnixMillis) -> bool {
        let Fields { metadata, marker_and_value, .. } = self.fields();
        let has_value = marker_and_value.first() == Some(&VALUE_FOLLOWS);
        let has_expired = metadata.deadline.is_some_and(|deadline| deadline <= now);
        has_value && !has_expired
    }

    /// Estimates how many bytes the entry adds to a message. The key is not counted.
    #[must_use]
    pub fn size(&self) -> usize {
        let value_bytes = match self.fields().marker_and_value {
            [_marker, value @ ..] => value.len(),
            [] => 0,
        };
        ENTRY_OVERHEAD_BYTES + value_bytes
    }

    /// Estimates the memory that the entry takes in a map, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let Fields { key, metadata, marker_and_value, .. } = self.fields();
        let has_deadline = metadata.deadline.is_some() && !marker_and_value.is_empty();
        Self::memory_bytes_of(key.len(), marker_and_value.len().saturating_sub(1), has_deadline)
    }

    /// Estimates the memory of an entry with a key and a value of these sizes, in bytes.
    ///
    /// The stamp counts with a fixed size, so that a put of the same size never adds data.
    pub(crate) const fn memory_bytes_of(key: usize, value: usize, has_deadline: bool) -> u64 {
        let header = key + HEADER_MEMORY_BYTES;
        // The indexes by key and by deadline each have their own header of a large entry.
        let in_index =
            INDEX_MEMORY_BYTES + if header + value > LARGE_ENTRY_BYTES { header } else { 0 };
        (header + value + in_index * (1 + has_deadline as usize)) as u64
    }

    /// Returns true if both entries share the same buffer, that is, one is a clone of the other.
    pub(super) fn ptr_eq(&self, other: &Self) -> bool {
        self.0.as_ptr() == other.0.as_ptr()
    }

    /// Returns the number of clones that share the entry's buffer.
    #[cfg(test)]
    pub(super) fn reference_count(&self) -> usize {
        ThinArc::strong_count(&self.0)
    }

    /// Returns a copy of the entry. If the entry is large, the copy omits the value.
    pub(super) fn without_large_value(&self) -> Self {
        let is_large = self.bytes().len() > LARGE_ENTRY_BYTES;
        if is_large { self.with_value_omitted() } else { self.clone() }
    }

    /// Returns true if the write has a value, but this copy of the entry does not contain it.
    pub(super) fn is_value_omitted(&self) -> bool {
        // Check the last byte first, to avoid parsing most entries.
        let ends_with_marker = self.bytes().last() == Some(&VALUE_IS_OMITTED);
        ends_with_marker && self.fields().marker_and_value == [VALUE_IS_OMITTED]
    }

    /// Returns a tombstone to replace this entry after its value has expired.
    pub(super) fn to_tombstone(&self) -> Self {
        Self::from_bytes(self.header())
    }

    /// Returns the copy of this entry that is sent to other replicas.
    ///
    /// Each replica expires values by its own clock. So if a value has expired and was freed here,
    /// the copy marks the value as omitted instead of deleted.
    pub(super) fn to_sendable(&self) -> Self {
        // Do not send an expired value as a tombstone: the receiver expires values by its own clock.
        let is_expired_value = self.is_tombstone() && !self.is_delete();
        if is_expired_value { self.with_value_omitted() } else { self.clone() }
    }

    fn with_value_omitted(&self) -> Self {
        Self::from_bytes(&[self.header(), &[VALUE_IS_OMITTED]].concat())
    }

    /// Parses the entry's bytes into its fields.
    fn fields(&self) -> Fields<'_> {
        // An entry is stored as encoded bytes. Parse only its header, and leave the value as it is.
        let mut reader = FieldReader::new(self);
        let key = reader.read_key();
        let key_end = reader.position;
        let timestamp = reader.read_stamp();
        let _sequence_number = reader.read_varint();
        let metadata = reader.read_value_metadata();
        let header_end = reader.position;

        Fields {
            key,
            stamp: timestamp,
            metadata,
            header_after_key: &self.bytes()[key_end..header_end],
            marker_and_value: &self.bytes()[header_end..],
        }
    }

    /// Returns the entry together with its parsed fields, its key hash and its content hash.
    pub(super) fn hashed(&self) -> HashedEntry<'_> {
        let fields = self.fields();
        let key_hash = xxh3_64(fields.key);
        let entry_hash = xxh3_128_with_seed(fields.header_after_key, key_hash);
        HashedEntry { entry: self, fields, key_hash, entry_hash }
    }

    /// Returns true if `incoming`, an entry with the same key, wins against this entry in a merge.
    pub(super) fn is_replaced_by(&self, incoming: &Self) -> bool {
        let (ours, theirs) = (self.register(), incoming.register());

        // Only a bug gives two values the same timestamp. Break the tie the same way everywhere.
        if ours.validate_merge(&theirs).is_err() {
            return ours.val < theirs.val;
        }

        // The last writer wins.
        let mut merged = ours.clone();
        merged.merge(theirs);
        if merged != ours {
            return true;
        }

        // Our copy may lack its value, if it had expired on the sender. Another copy of the write
        // can fill it in.
        self.is_value_omitted() && self.is_duplicate_of(incoming)
    }

    /// Returns true if both entries are copies of one write: their headers are identical.
    ///
    /// The values are not compared, because a copy may omit its value to save memory.
    pub(super) fn is_duplicate_of(&self, other: &Self) -> bool {
        self.header() == other.header()
    }

    /// Returns true if both entries have the same timestamp but different values, which indicates a bug.
    pub(super) fn has_same_stamp_but_other_value(&self, other: &Self) -> bool {
        self.register().validate_merge(&other.register()).is_err()
    }

    /// Returns true if both entries have the same timestamp, deadline, value length and value hash.
    pub(super) fn is_same_write(&self, other: &Self) -> bool {
        self.register() == other.register()
    }

    /// Returns the hash of the key, which determines where the entry is in the hash trie.
    pub(super) fn key_hash(&self) -> u64 {
        xxh3_64(self.key_bytes())
    }

    /// Appends the entry to a message, log record or snapshot.
    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.raw(self.to_sendable().bytes());
    }

    /// Decodes and validates an entry.
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        // An entry has the same bytes in memory as on the wire, so validate the bytes and then copy them.
        let mut reader_at_start = reader.clone();
        validate_entry(reader)?;
        let entry_length = reader_at_start.remaining() - reader.remaining();
        let bytes = reader_at_start.raw(entry_length, "an entry")?;
        Ok(Self::from_bytes(&bytes))
    }

    /// Decodes the next entry of a sorted list. Fails unless its key is greater than the key of `previous`.
    pub(super) fn decode_and_check_order(
        reader: &mut Reader,
        previous: Option<&Self>,
    ) -> Result<Self, DecodeError> {
        let entry = Self::decode(reader)?;
        if previous.is_some_and(|previous| previous.key_bytes() >= entry.key_bytes()) {
            return Err(reader.expected("keys in order"));
        }
        Ok(entry)
    }

    /// Returns the entry's header: all of its bytes before the value.
    pub(super) fn header(&self) -> &[u8] {
        let header_length = self.bytes().len() - self.fields().marker_and_value.len();
        &self.bytes()[..header_length]
    }

    fn bytes(&self) -> &[u8] {
        &self.0.slice
    }

    fn from_bytes(bytes: &[u8]) -> Self {
        Self(ThinArc::from_header_and_slice((), bytes))
    }
}

/// Encodes the header of an entry, which is everything except the value.
fn encode_header(
    writer: &mut Writer,
    key: &QualifiedKey,
    stamp: Stamp,
    sequence_number: u64,
    metadata: ValueMetadata,
) {
    writer.bytes(key.as_bytes());
    stamp.encode(writer);
    writer.unsigned(sequence_number);
    writer.optional(metadata.deadline.map(|deadline| deadline.0));
    writer.unsigned(u64::from(metadata.length));
    // A delete has no value, and therefore no digest of a value.
    if !metadata.is_delete() {
        writer.raw(&metadata.digest.0.to_be_bytes());
    }
}

/// Consumes one encoded entry from `reader`, and fails if any of its fields is invalid.
fn validate_entry(reader: &mut Reader) -> Result<(), DecodeError> {
    // Read each field only to check it. The string arguments are labels for errors.
    reader.parse_bytes("a key", |key| QualifiedKey::checked_text(key).map(drop))?;
    Stamp::decode(reader)?;
    WriteId::decode_counter(reader)?;
    let deadline = reader.optional("a deadline")?;
    let value_length = reader.unsigned("a length")?;

    // A delete has neither a value nor a deadline, so there is nothing more to read.
    let is_delete = value_length == 0 && deadline.is_none();
    if is_delete {
        return Ok(());
    }

    // Any other entry is a put, whose value must be neither empty nor too large.
    if !(1..=VALUE_BYTES_MAX as u64).contains(&value_length) {
        return Err(reader.expected("a length within the limit"));
    }
    validate_value(reader, value_length as usize)
}

/// Reads a value's hash and, unless it is omitted, the value. Fails if the value does not match the hash.
fn validate_value(reader: &mut Reader, value_length: usize) -> Result<(), DecodeError> {
    // The value's hash comes first, then a marker byte, and then the value unless it is omitted.
    // The strings name what we expected to read, for the error message.
    let expected_hash = reader.raw(VALUE_HASH_BYTES, "the hash of a value")?;
    let marker = reader.byte("whether the value follows")?;
    match marker {
        VALUE_IS_OMITTED => Ok(()),
        VALUE_FOLLOWS => {
            let value = Encoded::from_bytes(reader.raw(value_length, "a value")?)?;
            let actual_hash = xxh3_128(value.as_bytes()).to_be_bytes();
            if actual_hash != expected_hash[..] {
                return Err(reader.expected("a value that matches its hash"));
            }
            Ok(())
        }
        _ => Err(reader.expected("whether the value follows")),
    }
}

/// Fields of an entry, parsed from its bytes.
pub(super) struct Fields<'a> {
    key: &'a [u8],
    stamp: Stamp,
    metadata: ValueMetadata,
    /// Bytes of the entry's header that follow the key: the timestamp, the write's sequence number,
    /// and the value's deadline, length and hash.
    header_after_key: &'a [u8],
    /// Bytes after the entry's header: `[1, value...]` if the value is included, `[0]` if this copy
    /// omits the value, and nothing for a tombstone.
    marker_and_value: &'a [u8],
}

impl Fields<'_> {
    pub const fn is_tombstone(&self) -> bool {
        self.marker_and_value.is_empty()
    }
}

/// An entry with its parsed fields and its hashes, which are computed once and then reused.
pub(super) struct HashedEntry<'a> {
    pub entry: &'a Entry,
    pub fields: Fields<'a>,
    /// Hash of the entry's key. It determines the entry's position in the Merkle trie.
    pub key_hash: u64,
    /// Hash of the entry's header. It changes if the key, the timestamp or the value changes.
    pub entry_hash: u128,
}

impl HashedEntry<'_> {
    /// Returns true if the entry is a put without a deadline, so that its value never expires.
    pub const fn is_permanent_value(&self) -> bool {
        !self.fields.metadata.is_delete() && self.fields.metadata.deadline.is_none()
    }

    /// Returns the time at which the value expires, or None for a tombstone or a permanent value.
    pub const fn value_deadline(&self) -> Option<UnixMillis> {
        if self.fields.is_tombstone() { None } else { self.fields.metadata.deadline }
    }
}

impl AsRef<[u8]> for Entry {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} = {:?} {:?} {:?}",
            self.key(),
            self.write_id(),
            self.register(),
            self.value()
        )
    }
}

impl ValueMetadata {
    /// Placeholder metadata for a deleted key: no deadline, length 0 and hash 0.
    pub const DELETED: Self = Self { deadline: None, length: 0, digest: Digest(0) };

    fn new(value: &Encoded, deadline: Option<UnixMillis>) -> Self {
        let length = u32::try_from(value.len()).expect("values are smaller than 4 GiB");
        Self { deadline, length, digest: Digest(xxh3_128(value.as_bytes())) }
    }

    const fn is_delete(&self) -> bool {
        self.length == 0
    }
}

/// Cursor that reads the fields of an encoded entry in order.
///
/// Reading cannot fail, because every `Entry` holds valid bytes.
struct FieldReader<'a> {
    bytes: &'a [u8],
    /// Index of the next byte to read.
    position: usize,
}

impl<'a> FieldReader<'a> {
    fn new(entry: &'a Entry) -> Self {
        Self { bytes: entry.bytes(), position: 0 }
    }

    fn after_key(entry: &'a Entry) -> Self {
        let mut reader = Self::new(entry);
        reader.read_key();
        reader
    }

    fn read_key(&mut self) -> &'a [u8] {
        let length = self.read_varint();
        self.read_bytes(length as usize)
    }

    fn read_stamp(&mut self) -> Stamp {
        let wall = UnixMillis(self.read_varint());
        let logical = self.read_varint() as u32;
        let member = MemberId(u64::from_be_bytes(self.read_array()));
        let incarnation = Incarnation(self.read_varint());
        Stamp { time: HybridTime { wall, logical }, author: Author { member, incarnation } }
    }

    fn read_value_metadata(&mut self) -> ValueMetadata {
        let has_deadline = u8::from_be_bytes(self.read_array()) != 0;
        let deadline = has_deadline.then(|| UnixMillis(self.read_varint()));
        let length = self.read_varint() as u32;
        // Values are never empty, so the length 0 stands for a delete. A delete has no hash.
        if length == 0 {
            return ValueMetadata::DELETED;
        }
        let digest = Digest(u128::from_be_bytes(self.read_array()));
        ValueMetadata { deadline, length, digest }
    }

    fn read_varint(&mut self) -> u64 {
        varint_at(self.bytes, &mut self.position).expect("an entry contains only valid varints")
    }

    fn read_array<const LENGTH: usize>(&mut self) -> [u8; LENGTH] {
        self.read_bytes(LENGTH).try_into().expect("the slice has the length of the array")
    }

    fn read_bytes(&mut self, length: usize) -> &'a [u8] {
        let start = self.position;
        self.position += length;
        &self.bytes[start..self.position]
    }
}
