//! The replicated map: the newest write of each key, with the indexes to find it.
//!
//! When two writes of a key are merged, the greater stamp wins. Two different writes with the same stamp
//! indicate a bug: the map counts a fault and keeps the greater value, as every other replica does.
//! Merging is therefore commutative, associative and idempotent in all cases.
//!
//! A value with a deadline passes through three states, without any write:
//! 1. *live* until its deadline;
//! 2. *expired* while the clock of another node may not have reached the deadline yet;
//! 3. *tombstone* afterwards. The map then frees the value, and keeps the key with its stamp.
//!
//! Whether an entry contains its value has no effect on comparisons, hashes and merges.
//!
//! Invariants: all indexes contain the same entries. The time of the map never goes back.

mod difference;

use std::hash::{Hash, Hasher};
use std::ops::Bound;

use bytes::Bytes;
use imbl::OrdSet;

use super::entry::{Entry, HashedEntry};
use super::order::EntryByKey;
use super::trie::Trie;
use super::write_id_set::WriteIdSet;
use super::write_index::WriteIndex;
use crate::clock::UnixMillis;
use crate::codec::{DecodeError, Reader, Writer};
use crate::kv::{KeyRef, QualifiedKey};

/// Minimum size of an encoded entry in bytes.
///
/// Before a list is decoded, its length is checked: the rest of the input must have room for so many entries.
const ENTRY_BYTES_MIN: usize = 2;

/// State of a key: it has a value, or its value has expired or was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The key has a value.
    Live,
    /// The value has expired by this node's clock, but perhaps not yet by the clock of another node.
    Expired,
    /// The key was deleted, or its value has expired by the clocks of all nodes.
    Tombstone,
}

/// Result of merging an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeResult {
    /// The entry won, and the map has changed.
    Changed,
    /// The map already had this write or a later one.
    ///
    /// An entry can arrive without its value, if that has expired on the sending replica. If a later copy
    /// contains the value, it is added to the entry, which does not count as a change.
    Same,
}

/// A map from keys to their newest writes. Cloning is O(1).
#[derive(Clone, Debug)]
pub struct LwwMap {
    /// All entries, sorted by key. Large values are left out here; only the field `trie` contains them.
    ///
    /// An ordered set may keep removed entries in memory for a while, which would waste memory for large
    /// values.
    entries: OrdSet<EntryByKey>,
    /// All entries, by author and number of the write.
    write_index: WriteIndex,
    /// Values with a deadline that have not expired yet, earliest deadline first.
    deadlines: OrdSet<(UnixMillis, EntryByKey)>,
    /// Values in the state [`KeyState::Expired`], earliest deadline first.
    expired: OrdSet<(UnixMillis, EntryByKey)>,
    /// All entries, by hash of the key.
    trie: Trie,
    /// XOR of the hashes of all values that never expire. Replicas with the same writes have the same one.
    permanent_values_hash: u128,
    /// Time up to which values have expired in this map. It never goes back.
    now: UnixMillis,
    /// Maximum difference between the clocks of two nodes, in milliseconds.
    clock_bound_ms: u64,
    /// Number of merges of two different writes with the same time and author. More than 0 is a bug.
    conflict_count: u64,
}

impl LwwMap {
    /// Creates an empty map. The clocks of two nodes may differ by up to `clock_bound_ms` milliseconds.
    #[must_use]
    pub fn new(clock_bound_ms: u64) -> Self {
        // For each key, the map contains an entry with its newest write. Several indexes find the entries: by
        // key, by write, by deadline (before and after it), and by hash.
        Self {
            entries: OrdSet::new(),
            write_index: WriteIndex::default(),
            deadlines: OrdSet::new(),
            expired: OrdSet::new(),
            trie: Trie::default(),
            // Combined hash of all values that never expire.
            permanent_values_hash: 0,
            // Values expire by this time. Clocks of other nodes may be behind by up to the bound.
            now: UnixMillis(0),
            clock_bound_ms,
            conflict_count: 0,
        }
    }

    /// Merges an entry: it replaces the entry of the same key if its write is later.
    pub fn merge(&mut self, entry: &Entry) -> MergeResult {
        // Most keys are new. To save a search, insert the entry before it is known whether it wins. The set
        // `entries` leaves out large values, which are only in the hash trie.
        let new_indexed = EntryByKey(entry.without_large_value());
        let Some(old_indexed) = self.entries.insert(new_indexed) else {
            self.update_indexes(entry, None);
            return MergeResult::Changed;
        };

        // The key existed already, and the insertion has replaced its entry. If that one wins, put it back.
        let old = self.with_value(&old_indexed.0).clone();
        if old.conflicts_with(entry) {
            self.conflict_count += 1;
        }
        if !old.is_replaced_by(entry) {
            self.entries.insert(old_indexed);
            return MergeResult::Same;
        }

        // The new entry wins. Usually, its write is later. Otherwise it is the same write again, with the
        // value that was missing in the old entry. That does not count as a change.
        self.update_indexes(entry, Some(&old));
        let is_same_write = old.register() == entry.register();
        if is_same_write { MergeResult::Same } else { MergeResult::Changed }
    }

    /// Merges all entries of another map.
    pub fn merge_map(&mut self, other: &Self) {
        for entry in other.iter() {
            self.merge(&entry.to_sendable());
        }
    }

    /// Stores an entry, even if the stored entry of the same key is newer.
    pub(super) fn set(&mut self, entry: &Entry) {
        let old = self.entries.insert(EntryByKey(entry.without_large_value()));
        let old = old.map(|old| self.with_value(&old.0).clone());
        self.update_indexes(entry, old.as_ref());
    }

    /// Removes the entry of a key, even if it marks a delete.
    ///
    /// Without this mark, an old value could return. The caller has checked that no other replica can send
    /// one.
    pub(super) fn remove(&mut self, entry: &Entry) {
        if let Some(old) = self.entries.remove(entry.key_bytes()) {
            let old = self.with_value(&old.0).clone();
            let old = old.hashed();
            self.trie.replace(Some(&old), None);
            self.remove_from_indexes(&old);
        }
    }

    /// Adds an entry to all indexes but `entries`, in place of the old entry of its key.
    fn update_indexes(&mut self, new: &Entry, old: Option<&Entry>) {
        // Each index finds the entries by another property. Compute their hashes once, for all indexes.
        let (new, old) = (new.hashed(), old.map(Entry::hashed));
        self.trie.replace(old.as_ref(), Some(&new));
        if let Some(old) = old {
            self.remove_from_indexes(&old);
        }
        self.write_index.insert(new.entry.clone());

        if new.fields.is_permanent_value() {
            // Replicas compare this combined hash, to check that they have the same values. XOR gives the
            // same result in any order, and a second XOR removes a hash again.
            self.permanent_values_hash ^= new.write_hash;
        } else if let Some(deadline) = new.fields.value_deadline() {
            // This set sorts such entries by deadline, and leaves out large values to save memory.
            self.deadlines.insert((deadline, EntryByKey(new.entry.without_large_value())));
            // If the deadline has passed already, the value expires at once.
            self.advance(self.now);
        }
    }

    /// Removes an entry from all indexes but `entries` and the trie.
    fn remove_from_indexes(&mut self, old: &HashedEntry<'_>) {
        self.write_index.remove(old.entry);
        if old.fields.is_permanent_value() {
            // Replicas compare this combined hash of all values that never expire, to check that they have
            // the same ones. A second XOR with the hash of an entry removes it.
            self.permanent_values_hash ^= old.write_hash;
        } else if let Some(deadline) = old.fields.value_deadline() {
            // A value with a deadline is in one of these two sets, depending on whether it has expired.
            let old = (deadline, EntryByKey(old.entry.clone()));
            self.deadlines.remove(&old);
            self.expired.remove(&old);
        }
    }

    /// Advances the time of the map, so that values expire. An earlier time has no effect.
    pub fn advance(&mut self, now: UnixMillis) {
        self.now = self.now.max(now);

        // Once the deadline has passed on this node's clock, the value is not returned any more.
        while let Some((deadline, entry)) = self.deadlines.get_min().cloned()
            && deadline <= self.now
        {
            self.deadlines.remove_min();
            self.expired.insert((deadline, entry));
        }

        // Once the deadline has passed on the clocks of all nodes, the memory of the value is freed.
        while let Some((deadline, entry)) = self.expired.get_min()
            && deadline.after(self.clock_bound_ms) < self.now
        {
            // `set` replaces the entry by one without its value, and removes the old one from all sets. The
            // next entry is then the first one in `expired`.
            self.set(&entry.0.to_tombstone());
        }
    }

    /// Returns the entry with its value.
    ///
    /// `indexed` is the same entry from an ordered set of this map, where large values are left out.
    fn with_value<'a>(&'a self, indexed: &'a Entry) -> &'a Entry {
        if !indexed.lacks_value() {
            return indexed;
        }
        self.trie.same_key(indexed).expect("the trie contains all entries")
    }

    /// Returns the entry of a key, even if it is deleted or expired.
    #[must_use]
    pub fn entry(&self, key: &QualifiedKey) -> Option<&Entry> {
        self.entries.get(key.as_bytes()).map(|found| self.with_value(&found.0))
    }

    /// Returns the entry with the same key as the given one.
    pub(super) fn same_key(&self, entry: &Entry) -> Option<&Entry> {
        self.entries.get(entry.key_bytes()).map(|found| self.with_value(&found.0))
    }

    /// Returns the entry of a key, or None if the key has no value at the time `now`.
    #[must_use]
    pub fn get(&self, key: &QualifiedKey, now: UnixMillis) -> Option<&Entry> {
        self.entry(key).filter(|entry| entry.is_shown(self.now.max(now)))
    }

    /// Returns the entries that have a value at the time `now`, sorted by key, beginning at `start`.
    pub fn range(&self, start: Bound<KeyRef<'_>>, now: UnixMillis) -> impl Iterator<Item = &Entry> {
        let now = self.now.max(now);
        // The bytes of a key are its keyspace, a NUL byte and the key itself.
        let start = start.map(|key| [key.keyspace.as_bytes(), b"\0", key.key].concat());
        let start = start.as_ref().map(Vec::as_slice);
        let entries = self.entries.range::<_, [u8]>((start, Bound::Unbounded));
        entries.map(|found| self.with_value(&found.0)).filter(move |entry| entry.is_shown(now))
    }

    /// Returns all entries, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().map(|found| self.with_value(&found.0))
    }

    /// Returns the current state of a key: with a value, expired or deleted.
    ///
    /// `entry` determines the key. Returns None if the map does not contain it.
    #[must_use]
    pub fn key_state(&self, entry: &Entry) -> Option<KeyState> {
        let entry = self.same_key(entry)?;
        if entry.is_tombstone() {
            return Some(KeyState::Tombstone);
        }
        let has_expired = entry.deadline().is_some_and(|deadline| deadline <= self.now);
        Some(if has_expired { KeyState::Expired } else { KeyState::Live })
    }

    /// Returns up to `count_max` tombstones (markers of deleted keys), in the order of their key hashes.
    ///
    /// The result begins after the given entry. After the greatest hash, it continues with the smallest one.
    pub fn tombstones_after(&self, entry: Option<&Entry>, count_max: usize) -> Vec<Entry> {
        // Replicas regularly check whether tombstones may be dropped, but only some of them at a time. Each
        // search continues after the last entry of the previous one, in the order of the key hashes. After the
        // greatest hash, or without a previous entry, it continues from 0.
        let last_hash = entry.map_or(u64::MAX, Entry::key_hash);
        let mut tombstones = match last_hash.checked_add(1) {
            Some(next_hash) => self.trie.tombstones(next_hash..=u64::MAX, count_max),
            None => Vec::new(),
        };
        let remaining = count_max - tombstones.len();
        tombstones.extend(self.trie.tombstones(0..=last_hash, remaining));
        tombstones
    }

    /// Returns the number of keys that have no value: deleted and expired ones.
    #[must_use]
    pub fn tombstones_len(&self) -> usize {
        self.trie.tombstones_len() + self.expired.len()
    }

    /// Returns true if no two entries belong to the same write.
    pub(super) fn has_one_key_for_each_write(&self) -> bool {
        // Of two entries with the same write, this index contains only one.
        self.write_index.len() == self.entries.len()
    }

    /// Returns the hash trie of all entries.
    #[must_use]
    pub const fn trie(&self) -> &Trie {
        &self.trie
    }

    /// Returns a hash of all values that never expire.
    ///
    /// The hash is equal on all replicas that have received the same writes. It does not depend on their
    /// clocks, nor on which deleted keys they have dropped from memory.
    #[must_use]
    pub const fn permanent_values_hash(&self) -> u128 {
        self.permanent_values_hash
    }

    /// Returns the time up to which values have expired in this map. It never goes back.
    #[must_use]
    pub const fn now(&self) -> UnixMillis {
        self.now
    }

    /// Returns the number of merges of two different writes with the same time and author.
    ///
    /// More than 0 indicates a bug.
    #[must_use]
    pub const fn faults(&self) -> u64 {
        self.conflict_count
    }

    /// Returns the number of keys, including deleted and expired ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns true if the map contains no key, not even a deleted one.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns all keys with the time and hash of their newest writes as bytes, without the values.
    ///
    /// Two maps contain the same writes if their bytes are equal.
    #[must_use]
    pub fn dump(&self) -> Bytes {
        let mut writer = Writer::new();
        self.iter().for_each(|entry| writer.raw(entry.bytes_before_value()));
        writer.finish()
    }

    /// Appends all entries, in the format of a snapshot.
    pub fn encode_entries(&self, writer: &mut Writer) {
        writer.count(self.len());
        self.iter().for_each(|entry| entry.encode(writer));
    }

    /// Reads a list of entries and stores them, even in place of newer ones.
    ///
    /// `coverage` contains all writes that the replica has received.
    ///
    /// # Errors
    /// If the bytes are invalid, or an entry is not in `coverage`. Do not use the map afterwards.
    pub fn decode_entries(
        &mut self,
        reader: &mut Reader,
        coverage: &WriteIdSet,
    ) -> Result<(), DecodeError> {
        // The list is sorted by key. `decode_after` fails if an entry does not follow the previous one.
        let mut previous = None;
        for _ in 0..reader.count(ENTRY_BYTES_MIN, "the number of entries")? {
            let entry = Entry::decode_after(reader, previous.as_ref())?;
            // A replica has only entries of writes that it has received. If this write is not among them
            // (the *coverage*), the data is corrupt.
            if !coverage.covers(entry.write_id()) {
                return Err(reader.expected("an entry that is covered"));
            }
            self.set(&entry);
            previous = Some(entry);
        }
        Ok(())
    }
}

/// Two maps are equal if their entries, their settings and their current times are equal.
impl PartialEq for LwwMap {
    fn eq(&self, other: &Self) -> bool {
        self.trie == other.trie
            && self.now == other.now
            && self.clock_bound_ms == other.clock_bound_ms
            && self.conflict_count == other.conflict_count
    }
}

impl Eq for LwwMap {}

impl Hash for LwwMap {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { trie, now, clock_bound_ms, conflict_count, .. } = self;
        (trie, now, clock_bound_ms, conflict_count).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crdt::{Author, Incarnation, MemberId, Stamp};
    use crate::entry::Key;
    use crate::hlc::HybridTime;
    use crate::keyspace::Keyspace;
    use crate::value::{Encoded, Value};

    /// Creates the entry of a write, or of a delete if `value` is None.
    fn entry(key: u64, counter: u64, value: Option<&Encoded>, deadline: Option<u64>) -> Entry {
        let keyspace = Keyspace::new("k").unwrap();
        let key = QualifiedKey::new(&keyspace, &Key::new(&format!("{key:05}")).unwrap());
        let author = Author { member: MemberId(1), incarnation: Incarnation(1) };
        // The write with the latest time wins. The numbers of the writes grow, so they also serve as times.
        let time = HybridTime { wall: UnixMillis(counter), logical: 0 };
        let stamp = Stamp { time, author };
        match value {
            Some(value) => Entry::put(&key, stamp, counter, value, deadline.map(UnixMillis)),
            None => Entry::delete(&key, stamp, counter),
        }
    }

    #[test]
    fn deleted_replaced_and_expired_values_are_freed() {
        let large = Encoded::new(&Value::from("x".repeat(4_000))).unwrap();
        let small = Encoded::new(&Value::from(1)).unwrap();
        let mut map = LwwMap::new(5_000);

        // The map first contains 3,000 large values. A third of them expire, a third are replaced by small
        // values, and a third are deleted.
        let mut old_entries = Vec::new();
        for key in 0..3_000 {
            let deadline = (key % 3 == 0).then_some(100_000 + key);
            let entry = entry(key, 1 + key, Some(&large), deadline);
            map.merge(&entry);
            old_entries.push(entry);
        }
        for key in 0..3_000 {
            match key % 3 {
                0 => {}
                1 => _ = map.merge(&entry(key, 3_001 + key, Some(&small), None)),
                _ => _ = map.merge(&entry(key, 3_001 + key, None, None)),
            }
        }
        // By now, a third of the values have expired on the clocks of all nodes. Another third were deleted.
        map.advance(UnixMillis(200_000));
        assert_eq!((map.len(), map.tombstones_len()), (3_000, 2_000));

        // Entries share their memory, so the map holds an old one if there is a second reference.
        let in_memory = old_entries.iter().filter(|entry| entry.reference_count() > 1).count();
        assert_eq!(in_memory, 0, "old values still in memory");
    }
}
