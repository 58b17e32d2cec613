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
use crate::world::replicas::{REPLICA_KINDS, replica_kind_index};
use requests::{Change, ReplicaRequest};
use responses::SeenStamps;

/// Keys of all clients of the replicas, and what the clients remember of their operations.
#[derive(Debug)]
pub(crate) struct ReplicaWorkload {
    /// All keys of the run: one list for each kind of replica.
    keys: [Vec<QualifiedKey>; 2],
    /// Time to live of each put that has one.
    requested_ttls: BTreeMap<ValueId, Ttl>,
    pub put_results: PutResults,
    /// Newest writes that each client has seen, by client index and kind of replica.
    seen_stamps: BTreeMap<(u8, ReplicaKind), SeenStamps>,
}

impl ReplicaWorkload {
    pub fn new(plan: &Plan) -> Self {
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
        let position = key_group_at(plan, now_us / 1_000) * plan.keys + rng.below(plan.keys);
        let key =
            self.keys(replica_kind)[usize::try_from(position).expect("fits in usize")].clone();

        let request = ReplicaRequest::random(plan, key, operation_number, rng);
        if let ReplicaRequest::Write { change: Change::Put { value, ttl: Some(ttl) }, .. } =
            &request
        {
            self.requested_ttls.insert(ValueId::of(value), *ttl);
        }
        (replica_kind, request)
    }
}

/// Returns the number of the group of keys that the clients use at a time.
///
/// The clients move on to a new group after each `key_life_ms`, unless that is 0.
fn key_group_at(plan: &Plan, time_ms: u64) -> u64 {
    time_ms.checked_div(plan.key_life_ms).unwrap_or(0)
}

/// Returns the keys `k0`, `k1` and so on in a keyspace.
fn numbered_keys(keyspace_name: &str, count: u64) -> Vec<QualifiedKey> {
    let keyspace = Keyspace::new(keyspace_name).expect("the keyspace name is valid");
    let key = |number| Key::new(&format!("k{number}")).expect("the key is valid");
    (0..count).map(|number| QualifiedKey::new(&keyspace, &key(number))).collect()
}
