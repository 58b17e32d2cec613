//! Requests of CRDT clients, and the writes that each client has seen.
//!
//! Both simulators use this module: `cargo sim`, and `cargo madsim` with the production node.
//!
//! Clients use few keys, so that their writes often compete. Each value is unique, so that a check
//! can tell which write a read has returned. Nodes push small values to each other. They only
//! announce a large value, and other nodes then request it.

use std::collections::BTreeMap;

use plimsoll::crdt::Stamp;
use plimsoll::entry::{Key, Ttl};
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use plimsoll::limits::{GOSSIP_PUSHED_BYTES_MAX, LINK_BYTES_MAX, VALUE_BYTES_MAX};
use plimsoll::value::{Encoded, Value};

use super::rounds::has_shifting_partitions;
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::trace::EventKind;

/// Maximum size of the unique number with which each generated test value begins, in bytes.
const OPERATION_NUMBER_BYTES_MAX: usize = 32;
/// Most padding in a test value. The value must fit well into the send queue of a network link,
/// which some builds make very small.
const PADDING_BYTES_MAX: usize = LINK_BYTES_MAX / 2;
/// Nodes send values to their peers unasked only up to a size limit. A large test value exceeds
/// that limit by at most this many bytes.
const LARGE_VALUE_EXCESS_BYTES_MAX: u64 = 20_000;
/// Chance that a simulated client writes a large value, in parts per thousand.
const LARGE_PER_THOUSAND: u64 = 15;
/// Chance per thousand that a client writes a large value, if the network partitions keep changing.
///
/// Such simulations test how replicas fetch missing data, and large values must always be fetched.
const LARGE_PER_THOUSAND_WITH_SHIFTING_PARTITIONS: u64 = 150;

/// Identifies a read or a write of a simulated client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    /// Sequence number of the operation, unique across all clients.
    pub number: u64,
    pub client_index: u8,
    /// Selects which of a node's two replicas the operation uses: in memory or on disk.
    pub replica_kind: ReplicaKind,
}

impl Operation {
    /// Returns a trace event that records the success of this operation.
    pub const fn success_event(self) -> EventKind {
        let outcome = "done";
        EventKind::Answer { request: self.number, how: outcome }
    }

    /// Returns a trace event that records the rejection of this operation.
    pub const fn rejection_event(self) -> EventKind {
        // The trace shows the outcome "none" for an operation that had no effect.
        let outcome = "none";
        EventKind::Answer { request: self.number, how: outcome }
    }
}

/// Change that a client makes to one key.
pub(super) enum Change {
    Put { value: Encoded, ttl: Option<Ttl> },
    Delete,
}

/// Request of a client to a CRDT replica.
#[derive(Clone, Debug)]
pub(crate) enum ReplicaRequest {
    Put { key: QualifiedKey, value: Encoded, ttl: Option<Ttl> },
    Delete { key: QualifiedKey },
    Get { key: QualifiedKey },
    List,
}

impl ReplicaRequest {
    /// Returns the request as text, for example `put volatile/k3`.
    pub fn text(&self, replica_kind: ReplicaKind) -> String {
        match self {
            Self::Put { key, .. } => format!("put {key:?}"),
            Self::Delete { key } => format!("delete {key:?}"),
            Self::Get { key } => format!("get {key:?}"),
            Self::List => format!("list all keys of the {} replica", replica_kind.as_str()),
        }
    }

    /// Returns a random get, list, put or delete request, in the proportions that `plan` sets.
    pub fn random(plan: &Plan, key: QualifiedKey, operation_number: u64, rng: &mut Rng) -> Self {
        let is_read = percent_chance(plan.read_percent, rng);
        if is_read {
            let is_list = percent_chance(plan.list_percent, rng);
            return if is_list { Self::List } else { Self::Get { key } };
        }
        let is_delete = percent_chance(plan.delete_percent, rng);
        if is_delete {
            return Self::Delete { key };
        }
        let ttl = random_ttl(plan, rng);
        let padding_bytes = random_padding_bytes(plan, rng).min(PADDING_BYTES_MAX);
        Self::Put { key, value: unique_value(operation_number, padding_bytes), ttl }
    }
}

fn random_ttl(plan: &Plan, rng: &mut Rng) -> Option<Ttl> {
    let has_ttl = percent_chance(plan.ttl_percent, rng);
    if !has_ttl {
        return None;
    }
    let ttl_ms = rng.between(1, plan.ttl_ms_max);
    Ttl::from_ms(ttl_ms).expect("the plan allows only valid TTLs")
}

/// Picks a random number of padding bytes for a test value. Most values get no padding.
fn random_padding_bytes(plan: &Plan, rng: &mut Rng) -> usize {
    let large_per_thousand = large_values_per_thousand(plan);
    match rng.below(1_000) {
        // Rarely, pad the value to the maximum size. The operation number takes up the rest.
        0 => VALUE_BYTES_MAX - OPERATION_NUMBER_BYTES_MAX,
        // Sometimes, make the value too large for gossip to push, so that peers must request it.
        roll if roll <= large_per_thousand => {
            let excess_bytes = rng.below(LARGE_VALUE_EXCESS_BYTES_MAX);
            GOSSIP_PUSHED_BYTES_MAX + usize::try_from(excess_bytes).expect("fits in usize")
        }
        _ => 0,
    }
}

const fn large_values_per_thousand(plan: &Plan) -> u64 {
    // Runs with shifting partitions test how replicas request missing data. Large values cause such
    // requests, so these runs write more of them.
    if has_shifting_partitions(plan) {
        LARGE_PER_THOUSAND_WITH_SHIFTING_PARTITIONS
    } else {
        LARGE_PER_THOUSAND
    }
}

/// Returns true with the given probability, from 0 (never) to 100 (always).
const fn percent_chance(percent: u64, rng: &mut Rng) -> bool {
    rng.below(100) < percent
}

/// Remembers the newest timestamp that a client has seen for each key.
///
/// While the client stays at one replica, it must never read an older write than before. `Source`
/// is the type of the replica's id.
#[derive(Debug)]
pub(crate) struct SeenStamps<Source> {
    /// Id of the replica that the client reads from, or None before the client's first operation.
    source: Option<Source>,
    /// For each key, the timestamp of the newest write that the client has seen.
    stamps: BTreeMap<QualifiedKey, Stamp>,
}

impl<Source: PartialEq> SeenStamps<Source> {
    /// Returns the newest timestamp that the client has seen for each key at the replica `source`.
    ///
    /// If the client last used a different replica, all timestamps are cleared first.
    pub fn for_source(&mut self, source: Source) -> &mut BTreeMap<QualifiedKey, Stamp> {
        if self.source.as_ref() != Some(&source) {
            self.source = Some(source);
            self.stamps.clear();
        }
        &mut self.stamps
    }
}

impl<Source> Default for SeenStamps<Source> {
    fn default() -> Self {
        Self { source: None, stamps: BTreeMap::new() }
    }
}

/// Records that a client has seen a write of `key`. Keeps only the newest timestamp for each key.
pub(crate) fn record_seen_stamp(
    seen: &mut BTreeMap<QualifiedKey, Stamp>,
    key: &QualifiedKey,
    stamp: Stamp,
) {
    let newest = seen.entry(key.clone()).or_insert(stamp);
    *newest = stamp.max(*newest);
}

/// Returns all keys that the simulated clients use.
///
/// The first list is for the in-memory replicas, and the second for the on-disk replicas.
pub(crate) fn keys_by_replica_kind(plan: &Plan) -> [Vec<QualifiedKey>; 2] {
    // The clients move on to a new group of keys after each `key_life_ms`, unless that is 0.
    let Plan { keys: keys_per_group, key_life_ms, duration_ms, .. } = *plan;
    let group_count = duration_ms.checked_div(key_life_ms).unwrap_or(0) + 1;
    let key_count = keys_per_group * group_count;
    [numbered_keys("volatile", key_count), numbered_keys("durable", key_count)]
}

/// Returns the keys `k0`, `k1` and so on in a keyspace.
fn numbered_keys(keyspace_name: &str, count: u64) -> Vec<QualifiedKey> {
    let keyspace = Keyspace::new(keyspace_name).expect("the keyspace name is valid");
    let key = |number| Key::new(&format!("k{number}")).expect("the key is valid");
    (0..count).map(|number| QualifiedKey::new(&keyspace, &key(number))).collect()
}

/// Returns a unique value for a write: the number of the operation, followed by padding.
pub(crate) fn unique_value(operation_number: u64, padding_bytes: usize) -> Encoded {
    let value = if padding_bytes == 0 {
        Value::from(operation_number.cast_signed())
    } else {
        let padding = ".".repeat(padding_bytes);
        Value::from(format!("{operation_number}{padding}").as_str())
    };
    Encoded::new(&value).expect("the value is within the size limit")
}
