//! Reads values and pages of values from a replica.

use super::entry::Entry;
use super::replica::{Replica, ReplicaRejection};
use super::stamp::Stamp;
use crate::clock::UnixMillis;
use crate::codec::{DecodeError, Reader, Writer};
use crate::kv::wire::decode_value;
use crate::kv::{KeyPage, PageQuery, QualifiedKey};
use crate::value::Encoded;

/// Value of a key, as returned to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisibleValue {
    /// Encoded value.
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

    /// Returns a page of live values. It contains only keys that pass the filter `may_read_key`.
    ///
    /// # Errors
    /// If the replica does not accept reads.
    pub fn page(
        &self,
        query: PageQuery<'_>,
        now: UnixMillis,
        may_read_key: impl Fn(&str) -> bool,
    ) -> Result<KeyPage<VisibleValue>, ReplicaRejection> {
        // Walk the live entries in key order, and add the readable ones until the page is full.
        let live_entries = self.range(query.start(), now)?;
        Ok(query.fill(live_entries.map(to_page_candidate), may_read_key, to_page_item))
    }
}

fn to_page_candidate(live_entry: &Entry) -> (&str, Option<&Entry>) {
    // A candidate for a page is a key with its entry, which is `Some` unless it has expired.
    (live_entry.key_str(), Some(live_entry))
}

fn to_page_item(live_entry: &Entry) -> (QualifiedKey, VisibleValue, usize) {
    // We also return the value's size, which counts towards the size limit of the page.
    let item = VisibleValue::from_entry(live_entry).expect("a live entry has a value");
    let value_size = item.value.len();
    (live_entry.key(), item, value_size)
}

impl VisibleValue {
    /// Converts an entry to the form that clients receive, or returns None if the entry has no value.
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
