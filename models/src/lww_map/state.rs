//! The state of the model: replicas, the writes that they received, and a snapshot.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{LwwMap, WriteIdSet};

use super::bounds::Bounds;
use super::history::{History, Writes};
use super::operations::{Operations, has_value};

/// The state of all replicas of the map.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// All writes of the model. They are fixed from the start, and arrive at the replicas in any order.
    pub history: History,
    /// State of each replica.
    pub replicas: Vec<Arc<Replica>>,
    /// The last snapshot of a replica. Any replica can restart from it.
    pub snapshot: Option<Snapshot>,
}

/// A replica of the map, with the writes that it has received. The time of the map is the clock of the
/// replica.
///
/// Two replicas are equal if all their observable properties are equal. This is stricter than the equality of
/// the engine's map, which ignores whether an expired value was freed.
#[derive(Clone, Debug)]
pub struct Replica {
    map: LwwMap,
    received: Writes,
    observable: ObservableState,
}

/// All different replicas that the search has seen.
///
/// Equal replicas share their memory, because millions of states contain only a few different ones.
#[derive(Clone, Debug, Default)]
pub struct ReplicaCache(Arc<Mutex<HashSet<Arc<Replica>>>>);

/// A snapshot of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// The encoded entries of the map.
    pub entries: Bytes,
    /// The writes that the replica had received.
    pub received: Writes,
}

/// The observable properties of a map, by which replicas are compared.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ObservableState {
    /// All entries, encoded with hashes instead of their values.
    registers: Bytes,
    /// Two hashes: one of all entries together, and one of all values without a deadline.
    hashes: [u128; 2],
    /// Number of deleted keys, and of expired ones whose values were freed.
    tombstones: usize,
    /// One bit for each entry: 1 if the map still stores its value.
    stored_values: u8,
    now: UnixMillis,
}

impl State {
    /// Creates replicas with empty maps.
    #[must_use]
    pub fn new(history: History, operations: Operations, bounds: &Bounds) -> Self {
        let map = operations.new_map(CLOCK_TIMES[0]);
        let replica = Arc::new(Replica::new(map, Writes::default()));
        Self { history, replicas: vec![replica; bounds.replicas.into()], snapshot: None }
    }

    /// Returns the map of a replica that restarts from a snapshot at the time `now`.
    #[must_use]
    pub fn restore(&self, operations: Operations, snapshot: &Snapshot, now: UnixMillis) -> LwwMap {
        operations.restore(&snapshot.entries, &self.coverage(snapshot.received), now)
    }

    /// Converts a set of writes into the type that the engine uses for such sets.
    #[must_use]
    pub fn coverage(&self, writes: Writes) -> WriteIdSet {
        self.history.writes_in(writes).map(|write| write.entry.write_id()).collect()
    }
}

impl Replica {
    /// Creates a replica that has received these writes. `map` must contain the result of merging them.
    #[must_use]
    pub fn new(map: LwwMap, received: Writes) -> Self {
        // The search visits equal replicas only once, so this collects everything in which they can differ.
        // For example, a map frees the memory of an expired value at some time. The engine ignores this when
        // it compares two maps. Here, one bit for each entry shows whether it still has its value.
        let mut stored_values = 0;
        for entry in map.iter() {
            stored_values = stored_values << 1 | u8::from(has_value(entry));
        }

        let observable = ObservableState {
            registers: map.dump(),
            hashes: [map.trie().root(), map.permanent_values_hash()],
            tombstones: map.tombstones_len(),
            stored_values,
            now: map.now(),
        };
        Self { map, received, observable }
    }

    /// Returns the map of this replica.
    #[must_use]
    pub const fn map(&self) -> &LwwMap {
        &self.map
    }

    /// Returns the writes that this replica has received since it last lost its state.
    ///
    /// A write can arrive as a single message, or as a part of another replica's map.
    #[must_use]
    pub const fn received(&self) -> Writes {
        self.received
    }
}

impl ReplicaCache {
    /// Replaces each new replica by an equal one that exists already.
    pub fn share(&self, replicas: &mut [Arc<Replica>]) {
        // Millions of states contain the same few replicas, which therefore share their memory. A replica
        // that an event has just created has no other owner yet.
        let mut known = self.0.lock().expect("no thread panics while it holds the lock");
        for replica in replicas.iter_mut().filter(|replica| Arc::strong_count(replica) == 1) {
            match known.get(replica) {
                Some(equal) => *replica = Arc::clone(equal),
                None => _ = known.insert(Arc::clone(replica)),
            }
        }
    }
}

impl PartialEq for Replica {
    fn eq(&self, other: &Self) -> bool {
        self.received == other.received && self.observable == other.observable
    }
}

impl Eq for Replica {}

impl Hash for Replica {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.received, &self.observable).hash(state);
    }
}

/// The times that a clock can show, in order.
///
/// They lie before the deadline of a value, after it, and after the deadline plus the maximum difference
/// between clocks.
pub const CLOCK_TIMES: [UnixMillis; 3] = [UnixMillis(1), UnixMillis(11), UnixMillis(21)];
