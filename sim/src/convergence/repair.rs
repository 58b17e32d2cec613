//! Measures the traffic that repairs a replica in which some of many keys are missing or outdated.
//!
//! There are two ways to repair a replica:
//!
//! - By coverage, the normal case: the replica knows the ids of its writes, and requests the rest.
//! - By hash trie: the replica was restored from an old snapshot and still has keys that were deleted since.
//!   The other replica has already dropped the tombstones. Both compare their hash tries to find the keys to
//!   delete.

use bytes::Bytes;
use plimsoll::crdt::{Replica, SavedState};
use plimsoll::kv::QualifiedKey;

use super::swarm::{Sent, Swarm, key, value};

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
/// Number of distinct values that are written.
const DISTINCT_VALUES: usize = 251;
/// Number of offline writes between two discards of the messages that the replica has queued.
const DISCARD_INTERVAL: usize = 1_000;
/// Simulated time within which both nodes must join the cluster, in milliseconds.
const JOIN_TIME_MAX_MS: u64 = 60_000;
/// Simulated time within which both replicas must be equal again, in milliseconds.
const REPAIR_TIME_MAX_MS: u64 = 600_000;
/// Distance between the clock and the highest timestamp that the writer may use, in milliseconds.
const TIMESTAMP_LIMIT_LEAD_MS: u64 = 60_000;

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
    /// Number of messages that both nodes sent in total.
    pub messages: u64,
    /// Time until both replicas were equal again, in milliseconds.
    pub took_ms: u64,
}

/// Former name of [`ReplicaPair`].
#[deprecated(note = "renamed to `ReplicaPair`")]
pub type Twins = ReplicaPair;

/// Two replicas with the same keys. Each key has 22 bytes, and each value 64.
pub struct ReplicaPair {
    swarm: Swarm,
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
        let node_count = 2;
        let seed = 1;
        let mut swarm = Swarm::new(node_count, seed);
        assert!(swarm.run_until(JOIN_TIME_MAX_MS, Swarm::has_converged), "both nodes join");

        // Write all keys on one node, and then let the other node catch up.
        let mut pair = Self { swarm, key_count };
        pair.write_while_offline(0..key_count);
        pair.run_until_equal();
        pair
    }

    /// Lets one replica miss `missed_count` new writes, and measures the cost of catching up.
    ///
    /// # Panics
    /// Panics if the two replicas do not become equal.
    pub fn measure_repair_of_missed_writes(&mut self, missed_count: usize) -> Repair {
        let new_key_numbers = self.key_count..self.key_count + missed_count;
        self.write_while_offline(new_key_numbers);
        self.key_count += missed_count;

        let payload_bytes = (missed_count * (KEY_BYTES + VALUE_BYTES)) as u64;
        self.measure_repair(missed_count, payload_bytes)
    }

    /// Measures the cost of repairing a replica that was restored from an old snapshot.
    ///
    /// The snapshot contains `deleted_count` keys that were deleted since, and the repair must remove them.
    ///
    /// # Panics
    /// Panics if the two replicas do not become equal, or do not drop the tombstones.
    pub fn measure_repair_after_restore(&mut self, deleted_count: usize) -> Repair {
        let (_, old_snapshot) = self.swarm.replica(LAGGING_NODE).snapshot();
        let deleted_keys = self.delete_and_drop_tombstones(deleted_count);
        self.restart_from_snapshot(&old_snapshot);

        // No tombstones remain, so the replicas must compare hashes to find the deleted keys.
        // The repair only removes keys, and transfers no values.
        let payload_bytes = 0;
        let repair = self.measure_repair(deleted_count, payload_bytes);
        let repaired = self.swarm.replica(LAGGING_NODE).map();
        assert!(
            deleted_keys.iter().all(|key| repaired.entry(key).is_none()),
            "deleted keys are gone"
        );

        // Write the deleted keys again for the next measurement.
        for key in &deleted_keys {
            self.swarm.put(WRITER_NODE, key, &value(VALUE_BYTES, ANY_FILL_BYTE));
        }
        self.run_until_equal();
        repair
    }

    /// Deletes evenly spaced keys, and waits until both replicas have dropped the tombstones.
    fn delete_and_drop_tombstones(&mut self, count: usize) -> Vec<QualifiedKey> {
        let spacing = self.key_count / count;
        let keys: Vec<_> = (0..count).map(|index| numbered_key(index * spacing)).collect();
        for key in &keys {
            self.swarm.delete(WRITER_NODE, key);
        }
        let has_no_tombstones =
            |swarm: &Swarm| swarm.ids().all(|id| swarm.replica(id).map().tombstones_len() == 0);
        assert!(
            self.swarm.run_until(REPAIR_TIME_MAX_MS, has_no_tombstones),
            "deletes are forgotten"
        );
        keys
    }

    fn restart_from_snapshot(&mut self, snapshot: &Bytes) {
        // A replica that has lost data needs a new incarnation number, to keep its write ids unique.
        let old_incarnation = self.swarm.replica(LAGGING_NODE).author().incarnation;
        let new_incarnation_number = old_incarnation.0 + 1;
        self.swarm.stop(LAGGING_NODE);

        let start = self.swarm.start_parameters(LAGGING_NODE, new_incarnation_number);
        let old_state = SavedState::decode(snapshot, start.options.clock_bound_ms)
            .expect("the snapshot is valid");
        // The new replica accepts the state only if the state belongs to the old incarnation.
        let replica = Replica::begin(start, Some(old_state), old_incarnation);
        self.swarm.start(LAGGING_NODE, new_incarnation_number, Some(replica));
    }

    /// Writes a range of keys on one node, without sending the writes to the other node.
    fn write_while_offline(&mut self, key_numbers: std::ops::Range<usize>) {
        // A running node would send each write at once, so write to the replica of the stopped node.
        let mut replica = self.swarm.stop(WRITER_NODE).expect("the node runs");

        let now = self.swarm.now();
        for number in key_numbers {
            // A replica stamps writes only with times that were reserved for it in advance.
            replica.reserve(now.wall.after(TIMESTAMP_LIMIT_LEAD_MS));

            let fill_byte = u8::try_from(number % DISTINCT_VALUES).expect("fits in u8");
            let value = value(VALUE_BYTES, fill_byte);
            replica
                .put(&numbered_key(number), value, None, now)
                .expect("the replica accepts writes");
            if number % DISCARD_INTERVAL == 0 {
                discard_unsent_writes(&mut replica);
            }
        }
        discard_unsent_writes(&mut replica);

        // The replica has lost no data, so the node restarts with the same incarnation number.
        let incarnation_number = replica.author().incarnation.0;
        self.swarm.start(WRITER_NODE, incarnation_number, Some(replica));
    }

    /// Runs the nodes until both replicas are equal, and returns the cost.
    fn measure_repair(&mut self, differing_keys: usize, payload_bytes: u64) -> Repair {
        let start_ms = self.swarm.now_ms();
        self.swarm.sent = Sent::default();
        self.run_until_equal();
        Repair {
            keys: self.key_count,
            differing: differing_keys,
            bytes: self.swarm.sent.replica_bytes,
            payload: payload_bytes,
            messages: self.swarm.sent.replica_messages,
            took_ms: self.swarm.now_ms() - start_ms,
        }
    }

    fn run_until_equal(&mut self) {
        let are_equal = |swarm: &Swarm| {
            let entry_count = |id| swarm.replica(id).map().len();
            swarm.has_converged() && entry_count(WRITER_NODE) == entry_count(LAGGING_NODE)
        };
        assert!(self.swarm.run_until(REPAIR_TIME_MAX_MS, are_equal), "both replicas become equal");
    }
}

fn discard_unsent_writes(replica: &mut Replica) {
    while replica.poll_push().is_some() {}
}

fn numbered_key(number: usize) -> QualifiedKey {
    key(&format!("session/{number:010}"))
}
