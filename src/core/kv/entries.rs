//! The entries of all keyspaces: a sorted map, an index by deadline, and a digest.
//!
//! An expired entry stays in the map until it is removed. Readers compare its deadline with their clock.
//!
//! Invariants: the index contains exactly the entries with a deadline, and the digest is the sum of the
//! hashes of all entries. Operations take O(log n); a clone takes constant time.

use std::ops::Bound;
use std::sync::Arc;

use equivalent::Comparable;
use imbl::{OrdMap, OrdSet};

use super::digest::Digest;
use super::key::{KeyRef, QualifiedKey};
use super::record::{Record, encoded_len};
use crate::clock::UnixMillis;

/// Entries of all keyspaces, including expired entries that have not been removed yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entries {
    map: OrdMap<QualifiedKey, Arc<Record>>,
    /// Index of the keys that expire, sorted by expiry time.
    by_deadline: OrdSet<(UnixMillis, QualifiedKey)>,
    /// Sum of the hashes of all entries.
    digest: Digest,
    /// Encoded size of all keys and records, in bytes.
    encoded_len: usize,
}

impl Entries {
    /// Stores a record (value, version and expiry time) under a key. Returns the replaced record,
    /// if any.
    pub fn insert(&mut self, key: &QualifiedKey, record: Arc<Record>) -> Option<Arc<Record>> {
        // Store the new record, and count it in the running totals (digest and encoded size).
        let new_deadline = record.deadline;
        self.add_to_totals(key, &record);
        let old_record = self.map.insert(key.clone(), record);

        // If we replaced a record, it must no longer count in the totals or in the deadline index.
        if let Some(old_record) = &old_record {
            self.remove_from_totals(key, old_record);
            self.remove_deadline(key, old_record);
        }

        // Index the new deadline last. Otherwise, removing an equal old deadline would erase it.
        if let Some(deadline) = new_deadline {
            self.by_deadline.insert((deadline, key.clone()));
        }
        old_record
    }

    /// Removes a key and returns its record.
    pub fn remove(&mut self, key: &QualifiedKey) -> Option<Arc<Record>> {
        let old = self.map.remove(key)?;
        self.remove_from_totals(key, &old);
        self.remove_deadline(key, &old);
        Some(old)
    }

    fn add_to_totals(&mut self, key: &QualifiedKey, record: &Record) {
        self.digest.add_hash(record.hash());
        self.encoded_len += encoded_len(key, record);
    }

    fn remove_from_totals(&mut self, key: &QualifiedKey, record: &Record) {
        self.digest.remove_hash(record.hash());
        self.encoded_len -= encoded_len(key, record);
    }

    fn remove_deadline(&mut self, key: &QualifiedKey, record: &Record) {
        if let Some(deadline) = record.deadline {
            self.by_deadline.remove(&(deadline, key.clone()));
        }
    }

    /// Returns the record of a key, even if it has expired.
    pub fn get<K: Comparable<QualifiedKey>>(&self, key: &K) -> Option<&Arc<Record>> {
        self.map.get(key)
    }

    /// Returns the encoded size of all entries, in bytes.
    pub const fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Returns the entries from `start` on, in key order.
    pub fn range<'a>(
        &'a self,
        start: Bound<KeyRef<'_>>,
    ) -> impl Iterator<Item = (&'a QualifiedKey, &'a Arc<Record>)> {
        self.map.range((start, Bound::Unbounded))
    }

    /// Returns all entries, in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&QualifiedKey, &Arc<Record>)> {
        self.map.iter()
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
