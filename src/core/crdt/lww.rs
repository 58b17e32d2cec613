//! The replicated last-writer-wins (LWW) map: the newest write of each key, with the indexes to find it.
//!
//! When two writes of a key are merged, the greater stamp wins. Two different writes with the same stamp
//! indicate a bug: the map counts a conflict and keeps the greater value, as every other replica does.
//! Merging is therefore commutative, associative and idempotent in all cases.
//!
//! A value with a deadline passes through three states, without any write:
//! 1. *live* until its deadline;
//! 2. *expired* while the clock of another node may not have reached the deadline yet;
//! 3. *tombstone* afterwards. The map then frees the value, and keeps the key with its stamp.
//!
//! The sorted sets of `imbl` may keep a removed element in memory for a while. To waste no memory, they
//! contain large entries without their values; the hash trie has the full entries. Whether an entry
//! contains its value has no effect on comparisons, hashes and merges.
//!
//! Invariants: all indexes contain the same entries. Only a replica sets the expiry clock back.

mod difference;
mod live_counts;

use std::hash::{Hash, Hasher};
use std::ops::Bound;

use bytes::Bytes;
use imbl::OrdSet;

use self::live_counts::{LiveCounts, keyspace_of};
use super::entry::{Entry, HashedEntry};
use super::order::EntryByKey;
use super::trie::Trie;
use super::write_id_set::WriteIdSet;
use super::write_index::WriteIndex;
use crate::core::kv::{KeyRef, QualifiedKey};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};

/// Minimum size of an encoded entry in bytes. The decoder uses it to reject impossible list lengths.
const ENTRY_BYTES_MIN: usize = 2;

/// State of a key: it has a value, or its value has expired or was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The key has a value that has not expired.
    Live,
    /// The value has expired by this node's clock, but perhaps not yet by the clock of another node.
    Expired,
    /// The key was deleted, or its value expired so long ago that every node considers it expired.
    Tombstone,
}

/// Result of merging an entry into a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeResult {
    /// The map has changed: the merged entry is the newest write of its key.
    Changed,
    /// The map stays the same, because it already had this write or a newer one for the key.
    Same,
}

/// Last-writer-wins (LWW) map: it keeps the entry with the newest timestamp for each key. Cloning is O(1).
#[derive(Clone, Debug)]
pub struct LwwMap {
    /// Primary storage of all entries: a Merkle trie, arranged by the hashes of the keys.
    trie: Trie,
    /// Index of all entries, sorted by key. It omits large values to save memory.
    by_key: OrdSet<EntryByKey>,
    /// Index of all entries, sorted by write id.
    by_write_id: WriteIndex,
    /// Entries that will expire but have not expired yet, earliest deadline first.
    live_by_deadline: OrdSet<(UnixMillis, EntryByKey)>,
    /// Entries that have expired on this node's clock, earliest deadline first.
    ///
    /// Each keeps its value until even the slowest node's clock has passed the deadline.
    expired_by_deadline: OrdSet<(UnixMillis, EntryByKey)>,
    /// Number of values in each keyspace that have not expired by `expiry_clock`.
    live_counts: LiveCounts,
    /// XOR of the hashes of all values without a TTL. Replicas compare it to detect divergence.
    ///
    /// Values with a TTL are left out, because replicas expire them at different moments.
    permanent_values_hash: u128,
    /// Time against which the deadlines of values are checked.
    expiry_clock: UnixMillis,
    /// Maximum difference between the clocks of two nodes, in milliseconds.
    clock_skew_max_ms: u64,
    /// Number of times that two different values had the same timestamp, which indicates a bug.
    conflict_count: u64,
    /// Estimated memory of all entries, in bytes.
    pub(crate) memory_bytes: u64,
}

impl LwwMap {
    /// Creates an empty map.
    ///
    /// `clock_skew_max_ms` is the maximum difference between two nodes' clocks. The map keeps an
    /// expired value for that long, because a node with a slower clock may still need it.
    #[must_use]
    pub fn new(clock_skew_max_ms: u64) -> Self {
        Self {
            trie: Trie::default(),
            by_key: OrdSet::new(),
            by_write_id: WriteIndex::default(),
            live_by_deadline: OrdSet::new(),
            expired_by_deadline: OrdSet::new(),
            live_counts: LiveCounts::default(),
            permanent_values_hash: 0,
            expiry_clock: UnixMillis(0),
            clock_skew_max_ms,
            conflict_count: 0,
            memory_bytes: 0,
        }
    }

    /// Merges an entry into the map. It replaces the stored entry of its key if its timestamp is newer.
    pub fn merge(&mut self, new: &Entry) -> MergeResult {
        // The map keeps several indexes of its entries. Most keys are new, so we optimistically
        // store the entry in the index by key right away.
        let Some(old_in_index) = self.replace_in_key_index(new) else {
            self.update_other_indexes(None, new);
            return MergeResult::Changed;
        };

        // That index omits large values, so look up the complete old entry.
        let old = self.full_entry(&old_in_index).clone();

        // Two different values with the same timestamp indicate a bug.
        if old.has_same_stamp_but_other_value(new) {
            self.conflict_count += 1;
        }

        // If the old entry wins, put it back.
        if !old.is_replaced_by(new) {
            self.by_key.insert(old_in_index);
            return MergeResult::Same;
        }

        self.update_other_indexes(Some(&old), new);

        // Replacing a write with another copy of itself doesn't count as a change.
        if old.is_same_write(new) { MergeResult::Same } else { MergeResult::Changed }
    }

    /// Merges all entries of another map.
    pub fn merge_map(&mut self, other: &Self) {
        for entry in other.iter() {
            self.merge(&entry.to_sendable());
        }
    }

    /// Stores an entry, even if the stored entry of the same key is newer.
    fn overwrite(&mut self, entry: &Entry) {
        let displaced = self.replace_in_key_index(entry);
        let old = displaced.map(|displaced| self.full_entry(&displaced).clone());
        self.update_other_indexes(old.as_ref(), entry);
    }

    /// Removes the key of `entry` from the map completely, so that not even a tombstone remains.
    ///
    /// The caller must ensure that no other replica can still send an old value for the key.
    pub(super) fn remove(&mut self, entry: &Entry) {
        let Some(removed) = self.by_key.remove(entry.key_bytes()) else { return };
        let old = self.full_entry(&removed).clone();
        let old = old.hashed();
        self.trie.replace(Some(&old), None);
        self.remove_from_secondary_indexes(&old);
    }

    /// Stores `entry` in the key index, and returns the previous entry of its key, if any.
    fn replace_in_key_index(&mut self, entry: &Entry) -> Option<EntryByKey> {
        self.by_key.insert(EntryByKey(entry.without_large_value()))
    }

    /// Swaps `old` for `new` in the Merkle trie, the write id index and the deadline indexes.
    fn update_other_indexes(&mut self, old: Option<&Entry>, new: &Entry) {
        let old = old.map(Entry::hashed);
        let new = new.hashed();
        self.trie.replace(old.as_ref(), Some(&new));
        if let Some(old) = &old {
            self.remove_from_secondary_indexes(old);
        }
        self.add_to_secondary_indexes(&new);
    }

    /// Adds an entry to the indexes by write id and by deadline.
    fn add_to_secondary_indexes(&mut self, new: &HashedEntry<'_>) {
        self.by_write_id.insert(new.entry.clone());
        self.memory_bytes += new.entry.memory_bytes();

        // An entry is a permanent value, a value with a deadline, or a tombstone. A tombstone needs
        // no further index.
        if new.is_permanent_value() {
            // Replicas detect divergence by comparing the XOR of the hashes of all permanent
            // values. With XOR, the order of the writes is irrelevant.
            self.permanent_values_hash ^= new.entry_hash;
            self.live_counts.add(new.entry);
        } else if let Some(deadline) = new.value_deadline() {
            self.add_to_deadline_index(deadline, new.entry);
        }
    }

    fn add_to_deadline_index(&mut self, deadline: UnixMillis, entry: &Entry) {
        // The index sorts by deadline and then by key. It has no use for the entry's value, so we
        // leave out a large value rather than keep it in memory.
        self.live_by_deadline.insert((deadline, EntryByKey(entry.without_large_value())));
        self.live_counts.add(entry);

        // The deadline may have passed already.
        self.expire_values();
    }

    /// Removes an entry from the write id index and the deadline indexes.
    fn remove_from_secondary_indexes(&mut self, old: &HashedEntry<'_>) {
        self.by_write_id.remove(old.entry);
        self.memory_bytes -= old.entry.memory_bytes();

        // The entry is a permanent value, a value with a deadline, or a tombstone. A tombstone is
        // in no further index.
        if old.is_permanent_value() {
            // We keep the XOR of the hashes of all permanent values (those without a deadline).
            // XOR is its own inverse, so applying this entry's hash again takes it back out.
            self.permanent_values_hash ^= old.entry_hash;
            self.live_counts.remove(old.entry);
        } else if let Some(deadline) = old.value_deadline() {
            self.remove_from_deadline_indexes(deadline, old.entry);
        }
    }

    fn remove_from_deadline_indexes(&mut self, deadline: UnixMillis, entry: &Entry) {
        // Both indexes sort by deadline and then by key. The entry is in one of them, depending on
        // whether it has expired yet, so we simply remove it from both.
        let index_item = (deadline, EntryByKey(entry.clone()));
        if self.live_by_deadline.remove(&index_item).is_some() {
            self.live_counts.remove(entry);
        }
        self.expired_by_deadline.remove(&index_item);
    }

    /// Advances the map's clock to `now`, and expires the values that are due. The clock never goes back.
    pub fn advance(&mut self, now: UnixMillis) {
        self.expiry_clock = self.expiry_clock.max(now);
        self.expire_values();
    }

    /// Sets the clock back. The caller hides the values that have expired and are still stored.
    pub(super) fn set_back(&mut self, now: UnixMillis) {
        self.expiry_clock = now;
        for (deadline, entry) in std::mem::take(&mut self.expired_by_deadline) {
            self.live_counts.add(&entry.0);
            self.live_by_deadline.insert((deadline, entry));
        }
        self.expire_values();
    }

    fn expire_values(&mut self) {
        // Mark a value as expired once its deadline has passed on this node's clock.
        while let Some((deadline, entry)) = self.live_by_deadline.get_min().cloned()
            && deadline <= self.expiry_clock
        {
            self.live_by_deadline.remove_min();
            self.live_counts.remove(&entry.0);
            self.expired_by_deadline.insert((deadline, entry));
        }

        // On a node with a slower clock, the value is still live, and that node may fetch it from
        // us. So keep the value until its deadline has passed on all clocks.
        while let Some((deadline, entry)) = self.expired_by_deadline.get_min()
            && self.has_passed_on_all_clocks(*deadline)
        {
            // This takes the entry out of `expired_by_deadline`, so the loop moves on.
            self.overwrite(&entry.to_tombstone());
        }
    }

    fn has_passed_on_all_clocks(&self, deadline: UnixMillis) -> bool {
        // The slowest node's clock is at most the maximum skew behind ours.
        let slowest_clock = UnixMillis(self.expiry_clock.0.saturating_sub(self.clock_skew_max_ms));
        deadline < slowest_clock
    }

    /// Returns the complete version of an indexed entry. The indexes omit large values.
    fn full_entry<'a>(&'a self, EntryByKey(indexed): &'a EntryByKey) -> &'a Entry {
        if !indexed.is_value_omitted() {
            return indexed;
        }
        self.trie.entry_with_same_key(indexed).expect("the trie contains all entries")
    }

    /// Returns the entry of a key, even if it is deleted or expired.
    #[must_use]
    pub fn entry(&self, key: &QualifiedKey) -> Option<&Entry> {
        self.by_key.get(key.as_bytes()).map(|indexed| self.full_entry(indexed))
    }

    /// Looks up the key of `entry`, and returns the entry that the map currently stores for it.
    pub(super) fn entry_with_same_key(&self, entry: &Entry) -> Option<&Entry> {
        self.by_key.get(entry.key_bytes()).map(|indexed| self.full_entry(indexed))
    }

    /// Returns the entry of a key, or None if the key is absent, deleted or expired.
    #[must_use]
    pub fn get(&self, key: &QualifiedKey, now: UnixMillis) -> Option<&Entry> {
        let now = self.expiry_clock.max(now);
        self.entry(key).filter(|entry| entry.is_visible(now))
    }

    /// Returns the live entries from the key `start` onwards, sorted by key.
    pub fn range(&self, start: Bound<KeyRef<'_>>, now: UnixMillis) -> impl Iterator<Item = &Entry> {
        let now = self.expiry_clock.max(now);
        // A stored key consists of the keyspace, a NUL byte and the key itself.
        let start = start.map(|key| [key.keyspace.as_bytes(), b"\0", key.key].concat());
        let start = start.as_ref().map(Vec::as_slice);
        let indexed_entries = self.by_key.range::<_, [u8]>((start, Bound::Unbounded));
        indexed_entries
            .map(|indexed| self.full_entry(indexed))
            .filter(move |entry| entry.is_visible(now))
    }

    /// Returns the entries of a keyspace in the order of their keys, also deleted and expired ones.
    #[cfg(feature = "node")]
    pub(super) fn keyspace<'a>(
        &'a self,
        keyspace: &str,
    ) -> impl Iterator<Item = &'a Entry> + use<'a> {
        let start = [keyspace.as_bytes(), b"\0"].concat();
        let end = [keyspace.as_bytes(), b"\x01"].concat();
        let bounds = (Bound::Excluded(&start[..]), Bound::Excluded(&end[..]));
        self.by_key.range::<_, [u8]>(bounds).map(|indexed| self.full_entry(indexed))
    }

    /// Returns the number of values in a keyspace that have not expired, without visiting them.
    #[must_use]
    pub fn live_count(&self, keyspace: &str, now: UnixMillis) -> usize {
        let count = self.live_counts.get(keyspace);
        if count == 0 {
            return 0;
        }
        // Some values may have expired since the map's clock last advanced.
        let due = self.live_by_deadline.iter().take_while(|(deadline, _)| *deadline <= now);
        count - due.filter(|(_, entry)| keyspace_of(&entry.0) == keyspace.as_bytes()).count()
    }

    /// Returns the keyspaces that have a value which has not expired by the map's clock.
    pub fn keyspaces(&self) -> impl Iterator<Item = &str> {
        self.live_counts.keyspaces()
    }

    /// Returns all entries, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.by_key.iter().map(|indexed| self.full_entry(indexed))
    }

    /// Returns whether the key of `entry` is live, expired or a tombstone, or None if it is absent.
    #[must_use]
    pub fn key_state(&self, entry: &Entry) -> Option<KeyState> {
        let stored = self.entry_with_same_key(entry)?;
        if stored.is_tombstone() {
            return Some(KeyState::Tombstone);
        }
        let has_expired = stored.deadline().is_some_and(|deadline| deadline <= self.expiry_clock);
        Some(if has_expired { KeyState::Expired } else { KeyState::Live })
    }

    /// Returns the next `count_max` tombstones after the entry `cursor`, or fewer if they run out.
    ///
    /// The search goes by key hash, and wraps around.
    pub fn tombstones_after(&self, cursor: Option<&Entry>, count_max: usize) -> Vec<Entry> {
        // Tombstones are ordered by key hash, in a ring. Without a cursor, start at hash 0.
        let Some(cursor) = cursor else { return self.trie.tombstones(0..=u64::MAX, count_max) };

        // Search from the cursor to the end.
        let cursor_hash = cursor.key_hash();
        let mut tombstones = Vec::new();
        if cursor_hash < u64::MAX {
            tombstones = self.trie.tombstones(cursor_hash + 1..=u64::MAX, count_max);
        }

        // Wrap around, and search from the start to the cursor.
        let remaining = count_max - tombstones.len();
        tombstones.extend(self.trie.tombstones(0..=cursor_hash, remaining));
        tombstones
    }

    /// Returns the number of deleted and expired keys.
    #[must_use]
    pub fn tombstones_len(&self) -> usize {
        self.trie.tombstones_len() + self.expired_by_deadline.len()
    }

    /// Returns true if no two entries have the same write id.
    pub(super) fn has_unique_write_ids(&self) -> bool {
        // The index by write id keeps one entry per id, so duplicates would make it shorter.
        self.by_write_id.len() == self.by_key.len()
    }

    /// Returns the Merkle trie of all entries, which replicas compare to find differing keys.
    #[must_use]
    pub const fn trie(&self) -> &Trie {
        &self.trie
    }

    /// Returns a hash of all values that never expire.
    ///
    /// The hash is equal on all replicas that have received the same writes. It does not depend on their
    /// clocks, nor on which tombstones they have garbage-collected.
    #[must_use]
    pub const fn permanent_values_hash(&self) -> u128 {
        self.permanent_values_hash
    }

    /// Returns the map's current time, which decides whether a value has expired.
    #[must_use]
    pub const fn expiry_clock(&self) -> UnixMillis {
        self.expiry_clock
    }

    /// Returns how often two different values had the same timestamp. More than 0 indicates a bug.
    #[must_use]
    pub const fn conflict_count(&self) -> u64 {
        self.conflict_count
    }

    /// Returns the number of keys, including deleted and expired ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Returns true if the map contains no key, not even a deleted one.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Serializes all entries, so that two maps can be compared byte for byte.
    ///
    /// The dump contains the hash of each value instead of the value itself.
    #[must_use]
    pub fn dump(&self) -> Bytes {
        let mut writer = Writer::new();
        self.iter().for_each(|entry| writer.raw(entry.header()));
        writer.finish()
    }

    /// Encodes all entries into `writer`, for a snapshot.
    pub fn encode_entries(&self, writer: &mut Writer) {
        writer.count(self.len());
        self.iter().for_each(|entry| entry.encode(writer));
    }

    /// Decodes entries from a snapshot or log record into this map, overwriting existing keys.
    ///
    /// # Errors
    /// Fails if the bytes are invalid, or if an entry comes from a write that is not in
    /// `received_writes`. After a failure, the map is partly updated and must be discarded.
    pub fn decode_entries(
        &mut self,
        reader: &mut Reader,
        received_writes: &WriteIdSet,
    ) -> Result<(), DecodeError> {
        // Given the minimum size of an entry, the reader rejects a count too large for the input.
        let entry_count = reader.count(ENTRY_BYTES_MIN, "the number of entries")?;

        let mut previous = None;
        for _ in 0..entry_count {
            let entry = Entry::decode_and_check_order(reader, previous.as_ref())?;
            // An entry from a write that the replica never received indicates corrupt data.
            if !received_writes.contains(entry.write_id()) {
                return Err(reader.expected("an entry from a received write"));
            }
            self.overwrite(&entry);
            previous = Some(entry);
        }
        Ok(())
    }
}

/// Two maps are equal if their entries, their settings and their current times are equal.
impl PartialEq for LwwMap {
    fn eq(&self, other: &Self) -> bool {
        self.trie == other.trie
            && self.expiry_clock == other.expiry_clock
            && self.clock_skew_max_ms == other.clock_skew_max_ms
            && self.conflict_count == other.conflict_count
    }
}

impl Eq for LwwMap {}

impl Hash for LwwMap {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { trie, expiry_clock, clock_skew_max_ms, conflict_count, .. } = self;
        (trie, expiry_clock, clock_skew_max_ms, conflict_count).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::crdt::test_entries::{author, key, stamp};
    use crate::core::types::value::{Encoded, Value};

    const CLOCK_BOUND_MS: u64 = 5_000;

    #[test]
    fn live_count_equals_the_number_of_visible_entries() {
        let value = Encoded::new(&Value::from(1)).unwrap();
        let mut map = LwwMap::new(3);
        let mut now = UnixMillis(100);
        for step in 1..5_000 {
            let random = xxhash_rust::xxh3::xxh3_64(&u64::to_le_bytes(step));
            let key = key(format!("{}", random % 5));
            let stamp = stamp(author(1), step);
            let deadline = UnixMillis(now.0 - 2 + random / 64 % 12);
            match random / 8 % 8 {
                0 => _ = map.merge(&Entry::put(&key, stamp, step, &value, None)),
                1 | 2 => _ = map.merge(&Entry::put(&key, stamp, step, &value, Some(deadline))),
                3 => _ = map.merge(&Entry::delete(&key, stamp, step)),
                4 => map.advance(now),
                5 => {
                    now.0 -= 2;
                    map.set_back(now);
                }
                _ => now.0 += 2,
            }
            let visible = map.iter().filter(|entry| entry.is_visible(now)).count();
            assert_eq!(map.live_count(key.keyspace(), now), visible, "step {step}");
            assert_eq!(map.live_count("other", now), 0);
        }
    }

    #[test]
    fn deleted_replaced_and_expired_values_are_freed() {
        const KEY_COUNT: u64 = 3_000;
        let large = Encoded::new(&Value::from("x".repeat(4_000))).unwrap();
        let small = Encoded::new(&Value::from(1)).unwrap();
        let mut map = LwwMap::new(CLOCK_BOUND_MS);
        // Each write has a sequence number, which also serves as its timestamp.
        let stamp_at = |counter| stamp(author(1), counter);

        // Write large values. Every third value has a deadline.
        let mut large_entries = Vec::new();
        for index in 0..KEY_COUNT {
            let counter = 1 + index;
            let deadline = (index % 3 == 0).then_some(UnixMillis(100_000 + index));
            let entry = Entry::put(
                &key(format!("{index:05}")),
                stamp_at(counter),
                counter,
                &large,
                deadline,
            );
            map.merge(&entry);
            large_entries.push(entry);
        }

        // Let a third of the values expire, overwrite a third, and delete a third.
        for (index, large_entry) in (0..KEY_COUNT).zip(&large_entries) {
            let key = large_entry.key();
            let counter = 1 + KEY_COUNT + index;
            let replacement = match index % 3 {
                0 => continue,
                1 => Entry::put(&key, stamp_at(counter), counter, &small, None),
                _ => Entry::delete(&key, stamp_at(counter), counter),
            };
            map.merge(&replacement);
        }
        let long_after_all_deadlines = UnixMillis(200_000);
        map.advance(long_after_all_deadlines);

        // All keys remain in the map, the expired and the deleted third as tombstones.
        assert_eq!(map.len() as u64, KEY_COUNT);
        assert_eq!(map.tombstones_len() as u64, KEY_COUNT / 3 * 2);

        // Only this test still holds references to the large entries.
        let leaked = large_entries.iter().filter(|entry| entry.reference_count() > 1).count();
        assert_eq!(leaked, 0, "old values still in memory");
    }
}
