//! Requests of clients to CRDT replicas, and their random values.
//!
//! Each value is unique, so that it identifies its write. Nodes push small values to each other.
//! They only announce a large value, and other nodes then request it.

use plimsoll::entry::Ttl;
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;
use plimsoll::limits::{GOSSIP_PUSHED_BYTES_MAX, LINK_BYTES_MAX, VALUE_BYTES_MAX, simulated};
use plimsoll::value::{Encoded, Value};

use crate::rng::Rng;
use crate::scenario::Plan;

/// Maximum size of the unique number with which each generated test value begins, in bytes.
const OPERATION_NUMBER_BYTES_MAX: usize = 32;

/// Maximum number of bytes by which a large test value exceeds the size limit for gossip pushes.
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

/// Change that a client makes to one key.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Put { value: Encoded, ttl: Option<Ttl> },
    Delete,
}

impl Change {
    /// Returns the new value, or None for a delete.
    pub const fn value(&self) -> Option<&Encoded> {
        match self {
            Self::Put { value, .. } => Some(value),
            Self::Delete => None,
        }
    }
}

/// Request of a client to a CRDT replica.
#[derive(Clone, Debug)]
pub(crate) enum ReplicaRequest {
    Write { key: QualifiedKey, change: Change },
    Get { key: QualifiedKey },
    List,
}

impl ReplicaRequest {
    /// Returns the request as text, for example `put volatile/k3`.
    pub fn text(&self, replica_kind: ReplicaKind) -> String {
        match self {
            Self::Write { key, change: Change::Put { .. } } => format!("put {key:?}"),
            Self::Write { key, change: Change::Delete } => format!("delete {key:?}"),
            Self::Get { key } => format!("get {key:?}"),
            Self::List => format!("list all keys of the {} replica", replica_kind.as_str()),
        }
    }

    /// Returns a random get, list, put or delete request, in the proportions that `plan` sets.
    pub(super) fn random(
        plan: &Plan,
        key: QualifiedKey,
        operation_number: u64,
        rng: &mut Rng,
    ) -> Self {
        if percent_chance(plan.read_percent, rng) {
            let is_list = percent_chance(plan.list_percent, rng);
            return if is_list { Self::List } else { Self::Get { key } };
        }
        if percent_chance(plan.delete_percent, rng) {
            return Self::Write { key, change: Change::Delete };
        }

        // All other requests are puts. Each value is unique, so that it identifies its write.
        let ttl = random_ttl(plan, rng);
        let padding_bytes = random_padding_bytes(plan, rng).min(value_bytes_max());
        let value = unique_value(operation_number, padding_bytes);
        Self::Write { key, change: Change::Put { value, ttl } }
    }
}

fn random_ttl(plan: &Plan, rng: &mut Rng) -> Option<Ttl> {
    if !percent_chance(plan.ttl_percent, rng) {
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
    let has_shifting_partitions = plan.shift_ms > 0;
    if has_shifting_partitions {
        LARGE_PER_THOUSAND_WITH_SHIFTING_PARTITIONS
    } else {
        LARGE_PER_THOUSAND
    }
}

/// Returns true with the given probability, from 0 (never) to 100 (always).
const fn percent_chance(percent: u64, rng: &mut Rng) -> bool {
    rng.below(100) < percent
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

/// Returns the size up to which a value fits well into the queues of links and of gossip.
fn value_bytes_max() -> usize {
    let limits = ["LINK_BYTES_MAX", "CRDT_INBOX_BYTES_MAX"];
    limits.map(|name| simulated::value(name, LINK_BYTES_MAX) / 2).into_iter().min().unwrap_or(0)
}
