//! The operations of a replica. Each calls the engine's [`LwwMap`]. A deliberate bug can change one of them.

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::codec::{Reader, Writer};
use plimsoll::crdt::{Entry, KeyState, LwwMap, WriteIdSet};
use plimsoll::kv::QualifiedKey;

use super::mutants::Mutant;

/// The operations on a map: those of the engine, with at most one deliberate bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// Deliberate bug in the operations. None if they are correct.
    pub mutant: Option<Mutant>,
}

impl Operations {
    /// Creates an empty map whose clock shows the time `now`.
    #[must_use]
    pub fn new_map(self, now: UnixMillis) -> LwwMap {
        // The map frees an expired value when it has expired by all clocks. Tests inject a bug: the map
        // ignores that clocks differ.
        let clock_bound_ms =
            if self.has_injected_bug(Mutant::FreedAtDeadline) { 0 } else { BOUND_MS };
        let mut map = LwwMap::new(clock_bound_ms);
        map.advance(now);
        map
    }

    /// Merges a single write into a map.
    pub fn merge(self, map: &mut LwwMap, entry: &Entry) {
        match self.mutant {
            None => _ = map.merge(entry),
            Some(mutant) => self.merge_with_bug(mutant, map, entry),
        }
    }

    /// Merges a single write into a map with a deliberate bug.
    fn merge_with_bug(self, mutant: Mutant, map: &mut LwwMap, entry: &Entry) {
        // In a correct map, the newest write to each key wins. If two writes have the same time, their
        // authors decide. Tests inject one of these bugs, and the search must find it.
        let key = entry.key();
        let own_time = map.entry(&key).map(|own_entry| own_entry.stamp().time);
        match mutant {
            // The write that arrives last wins. The map therefore forgets its own write first.
            Mutant::LastArrivalWins if own_time.is_some() => *map = self.without(map, &key),
            // The write that arrives last wins if both have the same time.
            Mutant::TiesByArrival if own_time == Some(entry.stamp().time) => {
                *map = self.without(map, &key);
            }
            // The value arrives without its deadline.
            Mutant::DeadlineNotSent => {
                if let Some(value) = entry.value() {
                    let (stamp, counter) = (entry.stamp(), entry.write_id().counter);
                    map.merge(&Entry::put(&key, stamp, counter, &value, None));
                    return;
                }
            }
            // The map ignores a write that differs from its own one only in the deadline.
            Mutant::DeadlineNotCompared if has_same_value(map, entry) => return,
            _ => {}
        }
        map.merge(entry);

        // With some of the bugs, the map now forgets the entry of a deleted or expired key.
        self.forget_entry(map);
    }

    /// Merges the map of another replica into a map.
    pub fn merge_map(self, map: &mut LwwMap, other: &LwwMap) {
        // For each key, the newer write of both maps wins.
        if !self.has_injected_bug(Mutant::TiesKeepOwnWrite) {
            map.merge_map(other);
            return;
        }

        // Tests inject a bug: if two writes to a key have the same time, the map keeps its own one.
        for entry in other.iter() {
            let own_entry = map.entry(&entry.key());
            if own_entry.is_none_or(|own_entry| own_entry.stamp().time != entry.stamp().time) {
                map.merge(entry);
            }
        }
    }

    /// Advances the clock of a map, which can expire values.
    pub fn advance(self, map: &mut LwwMap, now: UnixMillis) {
        map.advance(now);
        if self.mutant.is_some() {
            // With some of the bugs, the map now forgets the entry of a deleted or expired key.
            self.forget_entry(map);
        }
    }

    /// Returns the encoded entries of a map, as a snapshot contains them.
    #[must_use]
    pub fn save(self, map: &LwwMap) -> Bytes {
        // Tests inject a bug: the snapshot does not contain deletes.
        let mut saved = map.clone();
        if self.has_injected_bug(Mutant::DeletesNotSaved) {
            for entry in map.iter().filter(|entry| entry.is_delete()) {
                saved = self.without(&saved, &entry.key());
            }
        }

        let mut writer = Writer::new();
        saved.encode_entries(&mut writer);
        writer.finish()
    }

    /// Creates a map from the encoded entries of a snapshot.
    ///
    /// `coverage` contains the writes that the replica had received. `now` is the time of its clock.
    #[must_use]
    pub fn restore(self, saved: &Bytes, coverage: &WriteIdSet, now: UnixMillis) -> LwwMap {
        let mut map = self.new_map(UnixMillis(0));
        let mut reader = Reader::new(saved.clone());
        map.decode_entries(&mut reader, coverage).expect("the snapshot has valid entries");
        reader.finish("the end").expect("the snapshot contains nothing else");
        self.advance(&mut map, now);
        map
    }

    /// Returns true if two maps are equal. One of them may have freed expired values that the other still
    /// stores.
    #[must_use]
    pub fn is_equal(self, one: &LwwMap, other: &LwwMap) -> bool {
        // After a value has expired, each map frees its memory at another time. The hashes and the encoded
        // entries do not depend on this.
        let is_equal = one.trie() == other.trie()
            && one.permanent_values_hash() == other.permanent_values_hash()
            && one.dump() == other.dump();

        // Tests inject a bug: two maps are different if only one of them has freed the value.
        if self.has_injected_bug(Mutant::FreedValuesCompared) {
            let stored_values = |map: &LwwMap| map.iter().map(has_value).collect::<Vec<_>>();
            return is_equal && stored_values(one) == stored_values(other);
        }
        is_equal
    }

    /// Removes an entry that a replica with an injected bug forgets too early.
    fn forget_entry(self, map: &mut LwwMap) {
        // A correct map keeps the entry of a deleted or expired key, so that no older value returns. Tests
        // inject a bug: the map forgets it. They use a single key, so this concerns at most one entry.
        let is_forgotten = |entry: &&Entry| match self.mutant {
            Some(Mutant::DeletesNotStored) => entry.is_delete(),
            Some(Mutant::ExpiredValuesForgotten) => map.key_state(entry) == Some(KeyState::Expired),
            _ => false,
        };
        let forgotten_key = map.iter().find(is_forgotten).map(Entry::key);
        if let Some(key) = forgotten_key {
            *map = self.without(map, &key);
        }
    }

    /// Returns a copy of the map without one key.
    ///
    /// The engine has no such operation: it removes a key only when no old value can return.
    fn without(self, map: &LwwMap, key: &QualifiedKey) -> LwwMap {
        let mut copy = self.new_map(map.now());
        for entry in map.iter().filter(|entry| entry.key_str() != key.as_str()) {
            copy.merge(entry);
        }
        copy
    }

    fn has_injected_bug(self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }
}

/// Returns true if an entry still stores its value. An expired entry may do so until the value is freed.
#[must_use]
pub fn has_value(entry: &Entry) -> bool {
    entry.is_shown(UnixMillis(0))
}

/// Returns true if a map has an entry with the same time, author and value. The deadlines may differ.
fn has_same_value(map: &LwwMap, entry: &Entry) -> bool {
    let stamp_and_digest = |entry: &Entry| (entry.stamp(), entry.register().val.digest);
    map.entry(&entry.key()).map(stamp_and_digest) == Some(stamp_and_digest(entry))
}

/// Maximum difference between the clocks of the replicas, in milliseconds.
pub const BOUND_MS: u64 = 10;
