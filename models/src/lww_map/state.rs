//! The state of the model: replicas, the writes that they received, and a snapshot.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{LwwMap, WriteIdSet};

use super::bounds::Bounds;
use super::history::{History, KEYS, Writes};
use super::operations::{self, has_value_in_memory};

/// One state of a modelled cluster whose replicas each store a last-writer-wins map.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// All writes that clients have made in the cluster. They arrive at the replicas in any order.
    pub history: History,
    /// The replicas of the modelled cluster. Each has its own map and its own clock.
    pub replicas: Vec<Arc<Replica>>,
    /// The latest snapshot that any replica has taken.
    ///
    /// To keep the model small, all replicas share this one snapshot, and any of them can restart
    /// from it.
    pub snapshot: Option<Snapshot>,
}

/// A replica of the last-writer-wins map, with the set of writes that it has received.
///
/// Comparing two replicas with `==` checks their entries, their received writes, their clocks, and
/// which expired values are still in memory.
#[derive(Clone, Debug)]
pub struct Replica {
    map: LwwMap,
    received_writes: Writes,
    fingerprint: Fingerprint,
}

/// A cache that lets equal replicas share one allocation.
///
/// The model checker keeps millions of cluster states in memory, but they contain only a few
/// distinct replicas.
#[derive(Clone, Debug, Default)]
pub struct ReplicaCache(Arc<Mutex<HashSet<Arc<Replica>>>>);

/// A snapshot of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// The replica's entries, encoded as in a real snapshot.
    pub entries: Bytes,
    /// The writes that the replica had received when it took the snapshot.
    pub received_writes: Writes,
}

/// A summary of a last-writer-wins map that can be compared and hashed. Two maps count as equal if
/// their fingerprints are equal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Fingerprint {
    /// All entries of the map, encoded as bytes. Each value appears only as its hash, which is
    /// enough to compare maps.
    encoded_entries: Bytes,
    /// Hash over all entries of the map, taken from the root of its hash trie.
    root_hash: u128,
    /// Hash over all values that never expire.
    permanent_values_hash: u128,
    tombstone_count: usize,
    /// For each of the model's two keys, true if the map has the key's value in memory.
    has_value_in_memory: [bool; 2],
    expiry_clock: UnixMillis,
}

impl State {
    /// Creates replicas with empty maps.
    #[must_use]
    pub fn with_empty_maps(history: History, bounds: &Bounds) -> Self {
        let map = operations::new_map(BEFORE_DEADLINE);
        let replica = Arc::new(Replica::new(map, Writes::default()));
        Self { history, replicas: vec![replica; bounds.replicas.into()], snapshot: None }
    }

    /// Rebuilds a last-writer-wins map from a snapshot, for a replica that restarts at the time
    /// `now`.
    #[must_use]
    pub fn restore_map(&self, snapshot: &Snapshot, now: UnixMillis) -> LwwMap {
        operations::restore(&snapshot.entries, &self.write_ids(snapshot.received_writes), now)
    }

    /// Converts a set of writes from the model's bit set into the write ids that `LwwMap` uses.
    #[must_use]
    pub fn write_ids(&self, writes: Writes) -> WriteIdSet {
        self.history.writes_in(writes).map(|write| write.entry.write_id()).collect()
    }
}

impl Replica {
    /// Creates a replica from a map and the set of writes that were merged into the map.
    #[must_use]
    pub fn new(map: LwwMap, received_writes: Writes) -> Self {
        let fingerprint = Fingerprint::from_map(&map);
        Self { map, received_writes, fingerprint }
    }

    /// Returns this replica's key-value data, which is a last-writer-wins map.
    #[must_use]
    pub const fn map(&self) -> &LwwMap {
        &self.map
    }

    /// Returns the current time of this replica's clock, which decides when its values expire.
    pub(super) fn now(&self) -> UnixMillis {
        self.map.expiry_clock()
    }

    /// Returns the writes that this replica has received since it last lost its data.
    #[must_use]
    pub const fn received_writes(&self) -> Writes {
        self.received_writes
    }
}

impl Fingerprint {
    fn from_map(map: &LwwMap) -> Fingerprint {
        // The model checker recognizes visited states by fingerprint, so we record everything
        // in which two maps can differ. Even an expired value counts while it is still in memory.
        let [key_a, key_b] = &*KEYS;
        Fingerprint {
            encoded_entries: map.dump(),
            root_hash: map.trie().root(),
            permanent_values_hash: map.permanent_values_hash(),
            tombstone_count: map.tombstones_len(),
            has_value_in_memory: [has_value_in_memory(map, key_a), has_value_in_memory(map, key_b)],
            expiry_clock: map.expiry_clock(),
        }
    }
}

impl ReplicaCache {
    /// Interns the given replicas, so that equal replicas share one allocation.
    pub fn intern(&self, replicas: &mut [Arc<Replica>]) {
        let mut cache = self.0.lock().expect("no thread panics while it holds the lock");
        for replica in replicas {
            // A replica with several owners needs no lookup, because it already shares its memory.
            let is_already_shared = Arc::strong_count(replica) > 1;
            if is_already_shared {
                continue;
            }

            // To save memory, reuse an equal replica from the cache if there is one.
            if let Some(equal_replica) = cache.get(replica) {
                *replica = Arc::clone(equal_replica);
            } else {
                cache.insert(Arc::clone(replica));
            }
        }
    }
}

impl PartialEq for Replica {
    fn eq(&self, other: &Self) -> bool {
        self.received_writes == other.received_writes && self.fingerprint == other.fingerprint
    }
}

impl Eq for Replica {}

impl Hash for Replica {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.received_writes, &self.fingerprint).hash(state);
    }
}

/// The values that a replica's clock can take, in ascending order. The model allows only these
/// three.
pub const CLOCK_TIMES: [UnixMillis; 3] = [BEFORE_DEADLINE, AFTER_DEADLINE, AFTER_DEADLINE_AND_SKEW];

/// First value of a modelled clock. It lies before the deadline (time 10) at which all expiring
/// puts expire.
const BEFORE_DEADLINE: UnixMillis = UnixMillis(1);

/// Second value of a modelled clock, just after the deadline (time 10) of all expiring puts. A
/// replica with a slower clock may still serve their values.
pub(super) const AFTER_DEADLINE: UnixMillis = UnixMillis(11);

/// Last value of a modelled clock: just after the deadline of all expiring puts (time 10) plus the
/// maximum clock skew (10 ms). The puts have then expired on every clock.
const AFTER_DEADLINE_AND_SKEW: UnixMillis = UnixMillis(21);
