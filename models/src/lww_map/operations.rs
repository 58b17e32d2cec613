//! The operations of a replica. Each calls the engine's [`LwwMap`].

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::codec::{Reader, Writer};
use plimsoll::crdt::{Entry, LwwMap, WriteIdSet};
use plimsoll::kv::QualifiedKey;

/// Maximum difference between the clocks of the replicas, in milliseconds.
pub const CLOCK_SKEW_MAX_MS: u64 = 10;

/// A time before all writes and deadlines.
const START_OF_TIME: UnixMillis = UnixMillis(0);

/// Creates an empty map, and sets its clock to `now`. The map uses this clock to expire values.
#[must_use]
pub fn new_map(now: UnixMillis) -> LwwMap {
    // The map keeps an expired value in memory until all clocks have passed its deadline.
    let mut map = LwwMap::new(CLOCK_SKEW_MAX_MS);
    map.advance(now);
    map
}

/// Merges a single write into a map.
pub fn merge(map: &mut LwwMap, incoming: &Entry) {
    map.merge(incoming);
}

/// Merges all entries of `other`, the map of another replica, into `map`.
pub fn merge_map(map: &mut LwwMap, other: &LwwMap) {
    map.merge_map(other);
}

/// Advances a map's clock to `new_time`. Values whose deadline has passed expire.
pub fn advance(map: &mut LwwMap, new_time: UnixMillis) {
    map.advance(new_time);
}

/// Encodes the entries of a map for a snapshot.
#[must_use]
pub fn save(map: &LwwMap) -> Bytes {
    let mut writer = Writer::new();
    map.encode_entries(&mut writer);
    writer.finish()
}

/// Rebuilds a map from the encoded entries of a snapshot, and advances the map's time to `now`.
#[must_use]
pub fn restore(encoded: &Bytes, received_writes: &WriteIdSet, now: UnixMillis) -> LwwMap {
    let mut map = new_map(START_OF_TIME);
    let mut reader = Reader::new(encoded.clone());
    map.decode_entries(&mut reader, received_writes).expect("the snapshot has valid entries");
    reader.finish("the end").expect("the snapshot contains nothing else");
    advance(&mut map, now);
    map
}

/// Returns true if two maps have the same entries, even if only one has freed an expired value.
#[must_use]
pub fn is_equal(left: &LwwMap, right: &LwwMap) -> bool {
    // Compare the hash tries, the hashes of all values without a deadline, and the encoded entries.
    left.trie() == right.trie()
        && left.permanent_values_hash() == right.permanent_values_hash()
        && left.dump() == right.dump()
}

/// Returns true if an entry's value is in memory. An expired value stays in memory until the map
/// frees it.
#[must_use]
pub fn has_value(entry: &Entry) -> bool {
    // No value has expired at the start of time, so every value in memory is visible then.
    entry.is_visible(START_OF_TIME)
}

pub(super) fn has_value_in_memory(map: &LwwMap, key: &QualifiedKey) -> bool {
    map.entry(key).is_some_and(has_value)
}
