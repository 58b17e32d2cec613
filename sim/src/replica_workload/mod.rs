//! Workload of the clients of CRDT replicas, for `cargo sim` and `cargo madsim`.
//!
//! The clients put, delete, get and list a few keys, so that their writes often compete. This
//! module chooses each operation, and `responses` checks its result. A simulator decides only when
//! a client sends a request, and carries the request to a node.

pub(crate) mod requests;
mod responses;

use std::collections::BTreeMap;

use plimsoll::entry::{Key, Ttl};
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;

pub(crate) use responses::ReadSource;

use crate::promises::{PutResults, ValueId};
use crate::rng::Rng;
use crate::scenario::Plan;
use requests::{Change, ReplicaRequest};
use responses::SeenStamps;

/// The two replicas of each node: one in memory and one on disk.
pub(crate) const REPLICA_KINDS: [ReplicaKind; 2] = [ReplicaKind::Volatile, ReplicaKind::Durable];

/// Generates the requests of simulated CRDT clients, and checks the responses.
#[derive(Debug)]
pub(crate) struct ReplicaWorkload {
    /// All keys of the run: one list for each kind of replica.
    keys: [Vec<QualifiedKey>; 2],
    /// Time to live of each put that has one.
    requested_ttls: BTreeMap<ValueId, Ttl>,
    pub put_results: PutResults,
    /// Timestamps of the newest writes that each client has seen, by client and kind of replica.
    seen_stamps: BTreeMap<(u8, ReplicaKind), SeenStamps>,
}

impl ReplicaWorkload {
    pub fn new(plan: &Plan) -> Self {
        // The clients move on to a new group of keys from time to time. Create all groups now.
        let group_count = key_group_at(plan, plan.duration_ms) + 1;
        let key_count = plan.keys * group_count;
        Self {
            keys: [numbered_keys("volatile", key_count), numbered_keys("durable", key_count)],
            requested_ttls: BTreeMap::new(),
            put_results: PutResults::default(),
            seen_stamps: BTreeMap::new(),
        }
    }

    /// Returns all keys that the clients use in one kind of replica. They share one keyspace.
    pub fn keys(&self, replica_kind: ReplicaKind) -> &[QualifiedKey] {
        &self.keys[replica_kind_index(replica_kind)]
    }

    /// Chooses a random replica, key and request. `operation_number` must be unique in the run.
    pub fn draw_request(
        &mut self,
        plan: &Plan,
        now_us: u64,
        operation_number: u64,
        rng: &mut Rng,
    ) -> (ReplicaKind, ReplicaRequest) {
        let replica_kind = rng.pick(&REPLICA_KINDS);

        // The clients use one group of keys at a time. Pick a key from the current group.
        let group_start = key_group_at(plan, now_us / 1_000) * plan.keys;
        let key_index = usize::try_from(group_start + rng.below(plan.keys)).expect("fits in usize");
        let key = self.keys(replica_kind)[key_index].clone();
        let request = ReplicaRequest::random(plan, key, operation_number, rng);

        // Remember a put's time to live, so that we can check its expiry deadline later.
        if let ReplicaRequest::Write { change, .. } = &request
            && let Change::Put { value, ttl: Some(ttl) } = change
        {
            self.requested_ttls.insert(ValueId::of(value), *ttl);
        }
        (replica_kind, request)
    }
}

/// Returns the index of the group of keys that the clients use at `time_ms`.
///
/// The clients move on to a new group every `key_life_ms`, or never if that is 0.
fn key_group_at(plan: &Plan, time_ms: u64) -> u64 {
    time_ms.checked_div(plan.key_life_ms).unwrap_or(0)
}

/// Returns the keys `k0`, `k1` and so on in a keyspace.
fn numbered_keys(keyspace_name: &str, count: u64) -> Vec<QualifiedKey> {
    let keyspace = Keyspace::new(keyspace_name).expect("the keyspace name is valid");
    let key = |number| Key::new(&format!("k{number}")).expect("the key is valid");
    (0..count).map(|number| QualifiedKey::new(&keyspace, &key(number))).collect()
}

/// Returns the position of `kind` in [`REPLICA_KINDS`].
pub(crate) const fn replica_kind_index(kind: ReplicaKind) -> usize {
    match kind {
        ReplicaKind::Volatile => 0,
        ReplicaKind::Durable => 1,
    }
}
