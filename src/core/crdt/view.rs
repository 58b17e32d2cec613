//! Reads values and pages of values from a replica.

use super::entry::Entry;
use super::replica::{Replica, ReplicaRejection};
use super::stamp::Stamp;
use crate::core::kv::wire::decode_value;
use crate::core::kv::{KeyPage, PageQuery, QualifiedKey};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::value::Encoded;

/// Value of a key, as returned to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisibleValue {
    /// Value that the client stored, in its binary encoding.
    pub value: Encoded,
    /// Timestamp of the write. It is also the version of the entry.
    pub stamp: Stamp,
    /// Time at which the value expires, or None if it never does.
    pub deadline: Option<UnixMillis>,
}

impl Replica {
    /// Returns the value of a key, or None if the key is absent, deleted or expired.
    ///
    /// # Errors
    /// If the replica does not accept reads.
    pub fn visible_value(
        &self,
        key: &QualifiedKey,
        now: UnixMillis,
    ) -> Result<Option<VisibleValue>, ReplicaRejection> {
        Ok(self.get(key, now)?.and_then(VisibleValue::from_entry))
    }

    /// Returns one page of keys with their values, leaving out deleted and expired keys.
    ///
    /// The page also leaves out keys for which `may_read_key` returns false.
    ///
    /// # Errors
    /// Fails if the replica does not accept reads.
    pub fn page(
        &self,
        query: PageQuery<'_>,
        now: UnixMillis,
        may_read_key: impl Fn(&str) -> bool,
    ) -> Result<KeyPage<VisibleValue>, ReplicaRejection> {
        // Walk the live entries in key order, and add the readable ones until the page is full.
        let live_entries = self.range(query.start(), now)?;
        let to_item = |entry| to_page_item(entry, query.query.omits_values);
        Ok(query.fill(live_entries.map(to_page_candidate), may_read_key, to_item))
    }
}

fn to_page_candidate(live_entry: &Entry) -> (&str, Option<&Entry>) {
    // A candidate for a page is a key with its entry, which is `Some` unless it has expired.
    (live_entry.key_str(), Some(live_entry))
}

fn to_page_item(live_entry: &Entry, omits_value: bool) -> (QualifiedKey, VisibleValue, usize) {
    // We also return the value's size, which counts towards the size limit of the page.
    let mut item = VisibleValue::from_entry(live_entry).expect("a live entry has a value");
    if omits_value {
        item.value = Encoded::omitted();
    }
    let value_size = item.value.len();
    (live_entry.key(), item, value_size)
}

impl VisibleValue {
    /// Converts an entry to the form that clients receive.
    ///
    /// Returns None for a tombstone, and for a copy of an entry that omits the value.
    fn from_entry(entry: &Entry) -> Option<Self> {
        Some(Self { value: entry.value()?, stamp: entry.stamp(), deadline: entry.deadline() })
    }

    /// Appends the value, its timestamp and its deadline to `writer`.
    pub fn encode(&self, writer: &mut Writer) {
        writer.bytes(self.value.as_bytes());
        self.stamp.encode(writer);
        writer.optional(self.deadline.map(|deadline| deadline.0));
    }

    /// Reads the bytes that [`VisibleValue::encode`] wrote. The value shares the memory of the input.
    ///
    /// # Errors
    /// If the bytes are invalid.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let value = decode_value(reader)?;
        let stamp = Stamp::decode(reader)?;
        let deadline = reader.optional("a deadline")?.map(UnixMillis);
        Ok(Self { value, stamp, deadline })
    }
}
