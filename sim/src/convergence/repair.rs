//! Measures the traffic that repairs a replica in which some of many keys are missing or outdated.
//!
//! There are two ways to repair a replica:
//!
//! - By coverage, the normal case: the replica knows the ids of its writes, and requests the rest.
//! - By hash trie: the replica was restored from an old snapshot and still has keys that were deleted since.
//!   The other replica has already dropped the tombstones. Both compare their hash tries to find the keys to
//!   delete.

use bytes::Bytes;
use plimsoll::clock::Now;
use plimsoll::crdt::{Replica, SavedState};
use plimsoll::kv::QualifiedKey;

use super::swarm::{Swarm, key, value};

/// Id of the node on which all keys are written and deleted.
const WRITER_NODE: u64 = 1;
/// Id of the node whose replica falls behind and is repaired.
const LAGGING_NODE: u64 = 2;
/// Size of each key in bytes, including its prefix.
const KEY_BYTES: usize = 22;
/// Size of each value in bytes.
const VALUE_BYTES: usize = 64;
/// Arbitrary byte that fills a value whose content does not matter.
const ANY_FILL_BYTE: u8 = 9;
/// Number of distinct test values. Each value consists of one repeated byte, from 0 to 250.
const DISTINCT_VALUE_COUNT: usize = 251;
/// The benchmark discards the writer's unsent messages each time it has made this many writes.
const WRITES_PER_QUEUE_CLEARING: usize = 1_000;
/// Simulated time within which both nodes must join the cluster, in milliseconds.
const JOIN_TIME_MAX_MS: u64 = 60_000;
/// Longest simulated time that the repair of an outdated replica may take, in milliseconds.
const REPAIR_TIME_MAX_MS: u64 = 600_000;
/// Length of the range of future timestamps that a replica reserves for writes, in milliseconds.
const TIMESTAMP_HEADROOM_MS: u64 = 60_000;

/// Cost of bringing an outdated replica up to date: the traffic and the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repair {
    /// Number of keys in each replica.
    pub keys: usize,
    /// Number of keys in which the replicas differed before the repair.
    pub differing: usize,
    /// Number of bytes that both nodes sent in total.
    pub bytes: u64,
    /// Size of the keys and values that the outdated replica had to receive, in bytes.
    pub payload: u64,
    /// Total number of messages that the two replicas exchanged during the repair.
    pub messages: u64,
    /// Simulated duration of the repair, in milliseconds.
    pub took_ms: u64,
}

/// Two simulated CRDT replicas, used to measure the cost of repairing an outdated replica.
///
/// Both replicas hold the same test data: 22-byte keys with 64-byte values.
pub struct ReplicaPair {
    cluster: Swarm,
    /// Number of keys in each replica.
    key_count: usize,
}

impl ReplicaPair {
    /// Creates two replicas that both contain the same `key_count` keys.
    ///
    /// # Panics
    /// Panics if the second replica does not receive all keys.
    #[must_use]
    pub fn new(key_count: usize) -> Self {
        // Start a simulated cluster of two nodes.
        let node_count = 2;
        let seed = 1;
        let mut cluster = Swarm::new(node_count, seed);
        assert!(cluster.run_until(JOIN_TIME_MAX_MS, Swarm::has_converged), "both nodes join");

        // Fill both replicas with the same keys. Replicating each write separately would be slow,
        // so we write all keys on one node, and then let the other node fetch them in bulk.
        let mut pair = Self { cluster, key_count };
        pair.write_without_replicating(0..key_count);
        pair.run_until_equal();
        pair
    }

    /// Measures the traffic and the time needed to repair a replica that has missed some writes.
    ///
    /// The writes add `missed_count` new keys.
    ///
    /// # Panics
    /// Panics if the two replicas do not become equal.
    pub fn measure_repair_of_missed_writes(&mut self, missed_count: usize) -> Repair {
        let new_key_numbers = self.key_count..self.key_count + missed_count;
        self.write_without_replicating(new_key_numbers);
        self.key_count += missed_count;

        let missing_data_bytes = (missed_count * (KEY_BYTES + VALUE_BYTES)) as u64;
        self.measure_repair(missed_count, missing_data_bytes)
    }

    /// Measures the cost of repairing a replica that was restored from an old snapshot.
    ///
    /// The restore brings back `deleted_count` deleted keys, which the repair must remove again.
    ///
    /// # Panics
    /// Panics if the two replicas do not become equal, or do not drop the tombstones.
    pub fn measure_repair_after_restore(&mut self, deleted_count: usize) -> Repair {
        // Make the lagging node miss some deletes, by restoring a snapshot from before them.
        let (_, old_snapshot) = self.cluster.replica(LAGGING_NODE).snapshot();
        let deleted_keys = self.delete_and_drop_tombstones(deleted_count);
        self.restore_lagging_node(&old_snapshot);

        // The repair only has to remove keys, so no data is missing.
        let missing_data_bytes = 0;
        let repair_cost = self.measure_repair(deleted_count, missing_data_bytes);
        let repaired_map = self.cluster.replica(LAGGING_NODE).map();
        let is_gone = |key| repaired_map.entry(key).is_none();
        assert!(deleted_keys.iter().all(is_gone), "deleted keys are gone");

        // Write the deleted keys again, so that the next measurement starts with all keys.
        for key in &deleted_keys {
            self.cluster.put(WRITER_NODE, key, &value(VALUE_BYTES, ANY_FILL_BYTE));
        }
        self.run_until_equal();
        repair_cost
    }

    /// Deletes `count` keys, and waits until both replicas have garbage-collected the tombstones.
    /// Returns the deleted keys.
    fn delete_and_drop_tombstones(&mut self, count: usize) -> Vec<QualifiedKey> {
        // Pick the keys evenly: to delete 10 of 1,000 keys, pick the keys 0, 100, 200 and so on.
        let stride = self.key_count / count;
        let keys: Vec<_> = (0..count).map(|index| numbered_key(index * stride)).collect();
        for key in &keys {
            self.cluster.delete(WRITER_NODE, key);
        }

        // Wait until both replicas have garbage-collected the tombstones of these deletes.
        let has_no_tombstones = |cluster: &Swarm| {
            cluster.ids().all(|id| cluster.replica(id).map().tombstones_len() == 0)
        };
        let are_forgotten_in_time = self.cluster.run_until(REPAIR_TIME_MAX_MS, has_no_tombstones);
        assert!(are_forgotten_in_time, "deletes are forgotten");
        keys
    }

    fn restore_lagging_node(&mut self, snapshot: &Bytes) {
        // Each time a node loses data, as in a restore, its incarnation number grows.
        let old_incarnation = self.cluster.replica(LAGGING_NODE).author().incarnation;
        let new_incarnation_number = old_incarnation.0 + 1;
        self.cluster.stop(LAGGING_NODE);

        // Restart the node with the data that its old incarnation saved in the snapshot.
        let parameters = self.cluster.start_parameters(LAGGING_NODE, new_incarnation_number);
        let saved_state = SavedState::decode(snapshot, parameters.options.clock_bound_ms)
            .expect("the snapshot is valid");
        let restored_replica = Replica::begin(parameters, Some(saved_state), old_incarnation);
        self.cluster.start(LAGGING_NODE, new_incarnation_number, Some(restored_replica));
    }

    /// Writes a range of keys to one of the two replicas. The other replica misses these writes.
    fn write_without_replicating(&mut self, key_numbers: std::ops::Range<usize>) {
        // A running node would send each write at once, so we stop it and use its replica directly.
        let mut replica = self.cluster.stop(WRITER_NODE).expect("the node runs");

        // The replica still queues each write for sending. Discard these, so the peer misses them.
        let now = self.cluster.now();
        for key_number in key_numbers {
            write_numbered_key(&mut replica, key_number, now);
            if key_number % WRITES_PER_QUEUE_CLEARING == 0 {
                clear_send_queue(&mut replica);
            }
        }
        clear_send_queue(&mut replica);

        self.cluster.restart_with_data(WRITER_NODE, replica);
    }

    /// Runs the simulation until both replicas are equal, and returns the traffic and time it took.
    fn measure_repair(&mut self, differing: usize, payload: u64) -> Repair {
        // The replicas differ in `differing` keys, and the lagging one lacks `payload` bytes.
        let start_ms = self.cluster.now_ms();
        self.cluster.reset_traffic_counters();
        self.run_until_equal();
        Repair {
            keys: self.key_count,
            differing,
            bytes: self.cluster.sent.replica_bytes,
            payload,
            messages: self.cluster.sent.replica_messages,
            took_ms: self.cluster.now_ms() - start_ms,
        }
    }

    fn run_until_equal(&mut self) {
        let are_equal = |cluster: &Swarm| {
            let entry_count = |id| cluster.replica(id).map().len();
            cluster.has_converged() && entry_count(WRITER_NODE) == entry_count(LAGGING_NODE)
        };
        assert!(
            self.cluster.run_until(REPAIR_TIME_MAX_MS, are_equal),
            "both replicas become equal"
        );
    }
}

fn write_numbered_key(replica: &mut Replica, key_number: usize, now: Now) {
    // A replica must reserve timestamps before it gives them to writes, so that it never reuses one
    // after a restart. Normally its node makes the reservation, but this replica has no node.
    let reserved_until = now.wall.after(TIMESTAMP_HEADROOM_MS);
    replica.reserve(reserved_until);

    // Fill the value with one repeated byte. We vary that byte, so that neighboring keys differ.
    let fill_byte = u8::try_from(key_number % DISTINCT_VALUE_COUNT).expect("fits in u8");
    let new_value = value(VALUE_BYTES, fill_byte);
    let ttl = None;
    replica
        .put(&numbered_key(key_number), new_value, ttl, now)
        .expect("the replica accepts writes");
}

fn clear_send_queue(replica: &mut Replica) {
    while replica.poll_push().is_some() {}
}

fn numbered_key(number: usize) -> QualifiedKey {
    key(&format!("session/{number:010}"))
}
