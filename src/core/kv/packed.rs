//! An entry in one allocation: its key and record, as a snapshot encodes them ([`super::wire`]).
//!
//! Separate allocations for key, record and value would take half as much memory again. A reader
//! gets a copy of the value. That is too slow for a large value, which stays in a shared record.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use triomphe::ThinArc;

use super::digest::{Digest, entry_hash};
use super::key::QualifiedKey;
use super::record::{Record, byte_string_len, data_bytes};
use super::wire::{encode_key, encode_record, encode_version};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{Writer, varint_at};
use crate::core::types::entry::Version;
use crate::core::types::limits::exceeds;
use crate::core::types::value::Encoded;

/// Size of the largest value that is stored together with its key, in bytes.
const PACKED_VALUE_BYTES_MAX: usize = 1_024;

/// Encoded entry. Its header holds the record if the value is large, or if a reader borrows it.
#[derive(Clone, Debug)]
pub(super) struct Packed(ThinArc<OnceLock<Arc<Record>>, u8>);

/// Parts of an entry. The value is empty if it is too large to pack; no encoded value is empty.
struct Fields<'a> {
    value: &'a [u8],
    version: Version,
    deadline: Option<UnixMillis>,
}

/// What a store reads from an entry. Unlike a [`Record`], it costs no hash and no `Arc`.
pub(crate) struct Unpacked {
    pub value: Encoded,
    pub version: Version,
    pub deadline: Option<UnixMillis>,
}

impl Packed {
    pub fn new(key: &QualifiedKey, record: Arc<Record>) -> Self {
        let is_large = exceeds!(record.value.len(), PACKED_VALUE_BYTES_MAX);
        let value: &[u8] = if is_large { &[] } else { record.value.as_bytes() };
        let mut writer = Writer::with_capacity(key.as_bytes().len() + value.len() + 32);
        encode_key(&mut writer, key);
        writer.bytes(value);
        encode_version(&mut writer, record.version);
        writer.optional(record.deadline.map(|deadline| deadline.0));
        let header = if is_large { OnceLock::from(record) } else { OnceLock::new() };
        Self(ThinArc::from_header_and_slice(header, writer.as_slice()))
    }

    /// Copies an entry out of a snapshot, so that the snapshot can be freed.
    pub fn from_snapshot(key: &QualifiedKey, record: &Record, encoded: &[u8]) -> Self {
        if exceeds!(record.value.len(), PACKED_VALUE_BYTES_MAX) {
            return Self::new(key, Arc::new(record.clone().with_copied_value()));
        }
        Self(ThinArc::from_header_and_slice(OnceLock::new(), encoded))
    }

    pub fn key_bytes(&self) -> &[u8] {
        self.bytes_at(&mut 0)
    }

    pub fn key_text(&self) -> &str {
        str::from_utf8(self.key_bytes()).expect("the key was text")
    }

    pub fn key(&self) -> QualifiedKey {
        QualifiedKey::from_checked(self.key_text())
    }

    pub fn version(&self) -> Version {
        self.fields().version
    }

    pub fn deadline(&self) -> Option<UnixMillis> {
        self.fields().deadline
    }

    pub fn is_live(&self, now: UnixMillis) -> bool {
        self.deadline().is_none_or(|deadline| now < deadline)
    }

    pub fn unpack(&self) -> Unpacked {
        let Fields { value, version, deadline } = self.fields();
        let value = match self.0.header.header.get() {
            Some(record) => record.value.clone(),
            None => Encoded::from_checked(Bytes::copy_from_slice(value)),
        };
        Unpacked { value, version, deadline }
    }

    pub fn unpack_without_value(&self) -> Unpacked {
        let Fields { version, deadline, .. } = self.fields();
        Unpacked { value: Encoded::omitted(), version, deadline }
    }

    pub fn record_without_value(&self) -> Arc<Record> {
        let Unpacked { value, version, deadline } = self.unpack_without_value();
        let hash = entry_hash(self.key_bytes(), value.as_bytes(), version, deadline);
        Arc::new(Record { value, version, deadline, hash })
    }

    pub fn record(&self) -> Arc<Record> {
        self.0.header.header.get().cloned().unwrap_or_else(|| {
            let Unpacked { value, version, deadline } = self.unpack();
            Arc::new(Record { value, version, deadline, hash: self.hash() })
        })
    }

    /// Returns the record, and keeps it for as long as the entry exists.
    pub fn kept_record(&self) -> &Arc<Record> {
        self.0.header.header.get_or_init(|| self.record())
    }

    pub fn hash(&self) -> Digest {
        if let Some(record) = self.0.header.header.get() {
            return record.hash();
        }
        let Fields { value, version, deadline } = self.fields();
        entry_hash(self.key_bytes(), value, version, deadline)
    }

    pub fn encode(&self, writer: &mut Writer) {
        let Some(record) = self.large_record() else { return writer.raw(&self.0.slice) };
        writer.bytes(self.key_bytes());
        encode_record(writer, record);
    }

    pub fn encoded_len(&self) -> usize {
        let missing = self.large_record().map_or(0, |record| record.value.len());
        self.0.slice.len() - byte_string_len(0) + byte_string_len(missing)
    }

    pub fn data_bytes(&self) -> u64 {
        let Fields { value, deadline, .. } = self.fields();
        let value_bytes = self.0.header.header.get().map_or(value.len(), |it| it.value.len());
        data_bytes(self.key_bytes().len(), value_bytes, deadline.is_some())
    }

    fn large_record(&self) -> Option<&Arc<Record>> {
        self.0.header.header.get().filter(|_| self.fields().value.is_empty())
    }

    fn fields(&self) -> Fields<'_> {
        let offset = &mut 0;
        let (_key, value) = (self.bytes_at(offset), self.bytes_at(offset));
        let epoch = self.0.slice[*offset..].first_chunk().expect("an epoch follows the value");
        *offset += epoch.len();
        let (epoch, revision) = (u64::from_be_bytes(*epoch), self.number_at(offset));
        let deadline = (self.number_at(offset) == 1).then(|| UnixMillis(self.number_at(offset)));
        Fields { value, version: Version::Numbered { epoch, revision }, deadline }
    }

    fn bytes_at(&self, offset: &mut usize) -> &[u8] {
        let length = self.number_at(offset) as usize;
        *offset += length;
        &self.0.slice[*offset - length..*offset]
    }

    fn number_at(&self, offset: &mut usize) -> u64 {
        varint_at(&self.0.slice, offset).expect("`pack` has written a number here")
    }
}

impl PartialEq for Packed {
    fn eq(&self, other: &Self) -> bool {
        self.0.slice == other.0.slice && self.large_record() == other.large_record()
    }
}
