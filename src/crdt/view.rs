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
    /// Unique time of the write. It is also the version of the entry.
    pub stamp: Stamp,
    /// Time at which the value expires, or None if it never does.
    pub deadline: Option<UnixMillis>,
}

impl Replica {
    /// Returns the value of a key at the time `wall`, or None if it is absent or expired.
    ///
    /// # Errors
    /// If the replica does not accept reads.
    pub fn shown(
        &self,
        key: &QualifiedKey,
        wall: UnixMillis,
    ) -> Result<Option<VisibleValue>, ReplicaRejection> {
        Ok(self.get(key, wall)?.and_then(VisibleValue::new))
    }

    /// Returns a page of the values at the time `wall`. It contains only keys that `is_visible` accepts.
    ///
    /// # Errors
    /// If the replica does not accept reads.
    pub fn page(
        &self,
        query: PageQuery<'_>,
        wall: UnixMillis,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<KeyPage<VisibleValue>, ReplicaRejection> {
        // `fill` collects a page of the entries that the client may see. Stores of other kinds also pass in
        // expired ones, as None, but this range contains only entries with a value.
        let entries = self.range(query.start(), wall)?;
        let entries_by_key = entries.map(|entry| (entry.key_str(), Some(entry)));

        // Converts a selected entry to its key, the item for the page, and the size of its value.
        let to_item = |entry: &Entry| {
            let shown =
                VisibleValue::new(entry).expect("the range contains only entries with a value");
            let bytes = shown.value.len();
            (entry.key(), shown, bytes)
        };
        Ok(query.fill(entries_by_key, is_visible, to_item))
    }
}

impl VisibleValue {
    /// Returns the value of an entry, or None if the entry contains none.
    fn new(entry: &Entry) -> Option<Self> {
        Some(Self { value: entry.value()?, stamp: entry.stamp(), deadline: entry.deadline() })
    }

    /// Appends the value, its unique time (stamp) and its deadline to `writer`.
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
