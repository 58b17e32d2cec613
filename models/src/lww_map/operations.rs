//! The operations of a replica. Each calls the engine's [`LwwMap`]. A deliberate bug can change one of them.

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::codec::{Reader, Writer};
use plimsoll::crdt::{Entry, KeyState, LwwMap, WriteIdSet};
use plimsoll::kv::QualifiedKey;

use super::mutants::Mutant;

pub use crate::old_names::lww_map_operations::*;

/// Maximum difference between the clocks of the replicas, in milliseconds.
pub const CLOCK_SKEW_MAX_MS: u64 = 10;

/// A time before all writes and deadlines.
const START_OF_TIME: UnixMillis = UnixMillis(0);

/// A wrapper around the operations of [`LwwMap`], the last-writer-wins map. It holds no data of a
/// map.
///
/// A test can inject one deliberate bug into the wrapper, which the model checker must then find.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MapImplementation {
    /// The injected bug, or None for the correct behavior.
    pub mutant: Option<Mutant>,
}

impl MapImplementation {
    /// Creates an empty map, and sets its clock to `now`. The map uses this clock to expire values.
    #[must_use]
    pub fn new_map(self, now: UnixMillis) -> LwwMap {
        // Deliberate bug: assume perfect clocks. The map then frees expired values too early.
        let assumes_perfect_clocks = self.has_injected_bug(Mutant::FreedAtDeadline);
        let clock_skew_ms = if assumes_perfect_clocks { 0 } else { CLOCK_SKEW_MAX_MS };

        // The map keeps an expired value in memory for `clock_skew_ms` after its deadline.
        let mut map = LwwMap::new(clock_skew_ms);
        map.advance(now);
        map
    }

    /// Merges a single write into a map.
    pub fn merge(self, map: &mut LwwMap, entry: &Entry) {
        match self.mutant {
            None => _ = map.merge(entry),
            Some(mutant) => self.buggy_merge(mutant, map, entry),
        }
    }

    /// Performs a deliberately wrong merge of a single write.
    fn buggy_merge(self, mutant: Mutant, map: &mut LwwMap, incoming: &Entry) {
        let key = incoming.key();
        let stored_time = map.entry(&key).map(|stored| stored.stamp().time);
        let is_tie = stored_time == Some(incoming.stamp().time);

        // `self` wraps the real map operations, and adds a deliberate bug (a mutant) for testing.
        match mutant {
            // Remove the stored entry first, so that the incoming write wins even if it is older.
            Mutant::LastArrivalWins if stored_time.is_some() => {
                self.erase_entry(map, &key);
                map.merge(incoming);
            }
            // Remove the stored entry first, so that the incoming write wins every tie.
            Mutant::TiesByArrival if is_tie => {
                self.erase_entry(map, &key);
                map.merge(incoming);
            }
            // Lose the deadline, so that the value never expires.
            Mutant::DeadlineNotSent => {
                map.merge(&without_deadline(incoming));
            }
            // Ignore a write that differs from the stored entry only in its deadline.
            Mutant::DeadlineNotCompared if stores_same_stamp_and_value(map, incoming) => {}
            // Merge correctly, but keep no tombstone for a delete, so an older value can return.
            Mutant::DeletesNotStored => {
                map.merge(incoming);
                self.remove_first_tombstone(map);
            }
            // Merge correctly, but keep no tombstone for an expired value.
            Mutant::ExpiredValuesForgotten => {
                map.merge(incoming);
                self.remove_first_expired_entry(map);
            }
            // In all other cases, the bug does not affect this merge.
            _ => {
                map.merge(incoming);
            }
        }
    }

    /// Merges all entries of `other`, the map of another replica, into `map`.
    pub fn merge_map(self, map: &mut LwwMap, other: &LwwMap) {
        // This method wraps the real merge, so that a test can inject a deliberate bug (a mutant)
        // through `self`. Without that bug, we simply call the real merge.
        if !self.has_injected_bug(Mutant::TiesKeepOwnWrite) {
            map.merge_map(other);
            return;
        }

        // With the bug, `map` keeps its own write whenever the incoming write has the same time.
        // The result then depends on which map is merged into which.
        for incoming in other.iter() {
            let own_time = map.entry(&incoming.key()).map(|own| own.stamp().time);
            let is_tie = own_time == Some(incoming.stamp().time);
            if !is_tie {
                map.merge(incoming);
            }
        }
    }

    /// Advances a map's current time to `now`. Values whose deadline has passed expire.
    pub fn advance(self, map: &mut LwwMap, now: UnixMillis) {
        map.advance(now);

        // A test can inject a bug (a mutant) that keeps no tombstone, so an older value can return.
        match self.mutant {
            Some(Mutant::DeletesNotStored) => self.remove_first_tombstone(map),
            Some(Mutant::ExpiredValuesForgotten) => self.remove_first_expired_entry(map),
            _ => {}
        }
    }

    /// Encodes the entries of a map for a snapshot.
    #[must_use]
    pub fn save(self, map: &LwwMap) -> Bytes {
        // `self` wraps the real map operations, so that a test can inject a bug. This bug leaves
        // the tombstones out of the snapshot.
        let mut saved_map = map.clone();
        if self.has_injected_bug(Mutant::DeletesNotSaved) {
            for tombstone in map.iter().filter(|entry| entry.is_delete()) {
                self.erase_entry(&mut saved_map, &tombstone.key());
            }
        }

        let mut writer = Writer::new();
        saved_map.encode_entries(&mut writer);
        writer.finish()
    }

    /// Rebuilds a map from the encoded entries of a snapshot, and advances the map's time to `now`.
    #[must_use]
    pub fn restore(self, encoded: &Bytes, received_writes: &WriteIdSet, now: UnixMillis) -> LwwMap {
        let mut map = self.new_map(START_OF_TIME);
        let mut reader = Reader::new(encoded.clone());
        map.decode_entries(&mut reader, received_writes).expect("the snapshot has valid entries");
        reader.finish("the end").expect("the snapshot contains nothing else");
        self.advance(&mut map, now);
        map
    }

    /// Returns true if two maps have the same entries.
    ///
    /// A correct comparison ignores whether an expired value is still in memory. A test can inject
    /// a bug that does not.
    #[must_use]
    pub fn is_equal(self, left: &LwwMap, right: &LwwMap) -> bool {
        // Deliberate bug: also compare which values are still in memory.
        // Each replica frees expired values by its own clock, so equal maps can differ in this.
        if self.has_injected_bug(Mutant::FreedValuesCompared) {
            let have_same_values_in_memory =
                left.iter().map(has_value).eq(right.iter().map(has_value));
            return have_same_entries(left, right) && have_same_values_in_memory;
        }
        have_same_entries(left, right)
    }

    /// Simulates a bug that loses tombstones. Its test has one key, so one removal suffices.
    fn remove_first_tombstone(self, map: &mut LwwMap) {
        let deleted_key = map.iter().find(|entry| entry.is_delete()).map(Entry::key);
        if let Some(key) = deleted_key {
            self.erase_entry(map, &key);
        }
    }

    /// Simulates a bug that forgets expired values. Its test has one key, so one removal suffices.
    fn remove_first_expired_entry(self, map: &mut LwwMap) {
        let is_expired = |entry: &&Entry| map.key_state(entry) == Some(KeyState::Expired);
        let expired_key = map.iter().find(is_expired).map(Entry::key);
        if let Some(key) = expired_key {
            self.erase_entry(map, &key);
        }
    }

    /// Removes a key without leaving a tombstone. Tests use this to simulate bugs in the map.
    fn erase_entry(self, map: &mut LwwMap, key: &QualifiedKey) {
        // The map has no such method, so rebuild the map from all other entries.
        let mut rebuilt = self.new_map(map.expiry_clock());
        for entry in map.iter().filter(|entry| entry.key_str() != key.as_str()) {
            rebuilt.merge(entry);
        }
        *map = rebuilt;
    }

    fn has_injected_bug(self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }
}

/// Returns true if an entry's value is in memory. An expired value stays in memory until the map
/// frees it.
#[must_use]
pub fn has_value(entry: &Entry) -> bool {
    // No value has expired at the start of time, so every value in memory is visible then.
    entry.is_visible(START_OF_TIME)
}

/// Returns a copy of an entry whose value, if it has one, never expires.
fn without_deadline(entry: &Entry) -> Entry {
    let Some(value) = entry.value() else { return entry.clone() };
    let sequence_number = entry.write_id().counter;
    let deadline = None;
    Entry::put(&entry.key(), entry.stamp(), sequence_number, &value, deadline)
}

fn have_same_entries(left: &LwwMap, right: &LwwMap) -> bool {
    // Compare the hash tries, the hashes of all values without a deadline, and the encoded entries.
    left.trie() == right.trie()
        && left.permanent_values_hash() == right.permanent_values_hash()
        && left.dump() == right.dump()
}

/// Returns true if the map stores an entry with the same timestamp, author and value as `incoming`.
/// Their expiry deadlines may differ.
fn stores_same_stamp_and_value(map: &LwwMap, incoming: &Entry) -> bool {
    let Some(stored) = map.entry(&incoming.key()) else { return false };
    let value_hash = |entry: &Entry| entry.register().val.digest;
    stored.stamp() == incoming.stamp() && value_hash(stored) == value_hash(incoming)
}
