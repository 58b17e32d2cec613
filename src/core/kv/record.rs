//! The record of a key: its value, version and deadline.

use super::digest::{Digest, entry_hash};
use super::key::QualifiedKey;
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::varint_len;
use crate::core::types::entry::Version;
use crate::core::types::value::Encoded;

/// Stored value of a key, with its version and expiry time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The value.
    pub value: Encoded,
    /// Version of the write that created this record.
    pub version: Version,
    /// Time at which the entry expires, or None if it never does.
    pub deadline: Option<UnixMillis>,
    /// Cached hash of the whole entry: its key, value, version and deadline.
    pub(super) hash: Digest,
}

impl Record {
    pub(super) fn new(
        key: &QualifiedKey,
        value: Encoded,
        version: Version,
        deadline: Option<UnixMillis>,
    ) -> Self {
        let hash = entry_hash(key.as_bytes(), value.as_bytes(), version, deadline);
        Self { value, version, deadline, hash }
    }

    /// Returns the record with its value copied into a buffer of its own.
    ///
    /// A decoded value points into the message or snapshot that contained it, and would keep that
    /// whole buffer in memory.
    pub(super) fn with_copied_value(self) -> Self {
        Self {
            value: Encoded::from_checked(bytes::Bytes::copy_from_slice(self.value.as_bytes())),
            ..self
        }
    }

    /// Returns true if the entry has not yet expired at `now`.
    #[must_use]
    pub fn is_live(&self, now: UnixMillis) -> bool {
        self.deadline.is_none_or(|deadline| now < deadline)
    }

    /// Returns the revision in which the record was written.
    pub(super) const fn revision(&self) -> u64 {
        match self.version {
            Version::Numbered { revision, .. } => revision,
            // Other stores, such as the CRDT store, use versions without a revision. The state
            // machine never puts one of them into a record.
            Version::Unversioned | Version::Stamped { .. } => 0,
        }
    }

    pub(super) const fn hash(&self) -> Digest {
        self.hash
    }
}

/// Returns the encoded size of a key and its record in bytes, in the format of [`super::wire`].
pub(super) fn encoded_len(key: &QualifiedKey, record: &Record) -> usize {
    let key_len = byte_string_len(key.as_bytes().len());
    let value_len = byte_string_len(record.value.len());

    // The version is a fixed-width epoch, followed by a varint revision.
    let version_len = size_of::<u64>() + varint_len(record.revision());

    // The optional deadline is a flag byte, followed by a varint if the record has a deadline.
    let deadline_len = 1 + record.deadline.map_or(0, |UnixMillis(millis)| varint_len(millis));
    key_len + value_len + version_len + deadline_len
}

/// Returns the encoded size of a byte string: a varint length, followed by the bytes.
pub(super) const fn byte_string_len(length: usize) -> usize {
    varint_len(length as u64) + length
}

/// Estimates the memory of an entry, in bytes. The index of deadlines has a second copy of the key.
pub(super) const fn data_bytes(key_bytes: usize, value_bytes: usize, has_deadline: bool) -> u64 {
    const OVERHEAD_BYTES: usize = 100;
    (value_bytes + (key_bytes + OVERHEAD_BYTES) * (1 + has_deadline as usize)) as u64
}
