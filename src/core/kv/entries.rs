//! The entries of all keyspaces: a sorted map, an index by deadline, and a digest.
//!
//! An expired entry stays in the map until it is removed. Readers compare its deadline with their clock.
//!
//! Invariants: the index contains exactly the entries with a deadline, and the digest is the sum of the
//! hashes of all entries. Operations take O(log n); a clone takes constant time.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdSet;

use super::blocks::Blocks;
use super::digest::Digest;
use super::key::{KeyRef, QualifiedKey};
use super::packed::Packed;
use super::record::{Record, data_bytes, encoded_len};
use crate::core::types::clock::UnixMillis;

/// Entries of all keyspaces, including expired entries that have not been removed yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entries {
    map: Blocks,
    /// Index of the keys that expire, sorted by expiry time.
    by_deadline: OrdSet<(UnixMillis, QualifiedKey)>,
    /// Sum of the hashes of all entries.
    digest: Digest,
    /// Encoded size of all keys and records, in bytes.
    encoded_len: usize,
    /// Estimated memory of all entries, in bytes.
    pub data_bytes: u64,
}

impl Entries {
    /// Collects the decoded entries of a snapshot. Their keys must ascend.
    pub fn from_sorted<E>(
        decoded: impl Iterator<Item = Result<(QualifiedKey, Record, Packed), E>>,
    ) -> Result<Self, E> {
        let mut entries = Self::default();
        entries.map = Blocks::from_sorted(decoded.map(|entry| {
            let (key, record, packed) = entry?;
            entries.digest.add_hash(record.hash());
            entries.encoded_len += encoded_len(&key, &record);
            entries.data_bytes += packed.data_bytes();
            entries.by_deadline.extend(record.deadline.map(|deadline| (deadline, key.clone())));
            Ok(packed)
        }))?;
        Ok(entries)
    }

    /// Stores a record under a key. Returns the replaced entry, if any.
    pub fn insert(&mut self, key: &QualifiedKey, record: Arc<Record>) -> Option<Packed> {
        let new_deadline = record.deadline;
        self.digest.add_hash(record.hash());
        self.encoded_len += encoded_len(key, &record);
        self.data_bytes +=
            data_bytes(key.as_bytes().len(), record.value.len(), new_deadline.is_some());
        let replaced = self.map.insert(Packed::new(key, record));
        if let Some(replaced) = &replaced {
            self.remove_from_totals(replaced);
            self.remove_deadline(key, replaced);
        }

        // Index the new deadline last. Otherwise, removing an equal old deadline would erase it.
        if let Some(deadline) = new_deadline {
            self.by_deadline.insert((deadline, key.clone()));
        }
        replaced
    }

    pub fn remove(&mut self, key: &QualifiedKey) {
        if let Some(removed) = self.map.remove(key.as_bytes()) {
            self.remove_from_totals(&removed);
            self.remove_deadline(key, &removed);
        }
    }

    fn remove_from_totals(&mut self, entry: &Packed) {
        self.digest.remove_hash(entry.hash());
        self.encoded_len -= entry.encoded_len();
        self.data_bytes -= entry.data_bytes();
    }

    fn remove_deadline(&mut self, key: &QualifiedKey, entry: &Packed) {
        if let Some(deadline) = entry.deadline() {
            self.by_deadline.remove(&(deadline, key.clone()));
        }
    }

    /// Returns the entry of a key, even if it has expired.
    pub fn get(&self, key: &QualifiedKey) -> Option<&Packed> {
        self.map.get(key.as_bytes())
    }

    /// Returns the entry of an encoded key, unless it has expired at `now`.
    pub fn get_live(&self, key: &[u8], now: UnixMillis) -> Option<&Packed> {
        self.map.get(key).filter(|entry| entry.is_live(now))
    }

    /// Returns the encoded size of all entries, in bytes.
    pub const fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Returns the entries from `start` on, in key order.
    pub fn range<'a>(&'a self, start: Bound<KeyRef<'_>>) -> impl Iterator<Item = &'a Packed> {
        self.map.range(start.map(KeyRef::to_bytes).as_ref().map(Vec::as_slice))
    }

    /// Returns all entries, in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Packed> {
        self.map.range(Bound::Unbounded)
    }

    /// Returns the estimated memory of the entries that `other` does not share, in bytes.
    #[cfg(feature = "node")]
    pub fn bytes_not_shared_with(&self, other: &Self) -> u64 {
        self.map.not_shared_with(&other.map).map(Packed::data_bytes).sum()
    }

    /// Returns the keys of expired entries, sorted by deadline, then by key.
    pub fn expired(&self, now: UnixMillis) -> impl Iterator<Item = &QualifiedKey> {
        let expired = self.by_deadline.iter().take_while(move |(deadline, _)| *deadline <= now);
        expired.map(|(_, key)| key)
    }

    /// Returns the earliest expiry time of any entry, or None if no entry expires.
    pub fn next_deadline(&self) -> Option<UnixMillis> {
        self.by_deadline.get_min().map(|(deadline, _)| *deadline)
    }

    /// Returns the number of entries, including expired ones.
    pub fn len(&self) -> usize {
        self.map.len()
    }

    /// Returns the number of entries that have an expiry time.
    pub fn expiring_len(&self) -> usize {
        self.by_deadline.len()
    }

    /// Returns the sum of the hashes of all entries.
    pub const fn digest(&self) -> Digest {
        self.digest
    }
}
