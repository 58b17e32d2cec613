//! Operations of CRDT clients, and the versions that each client has seen.
//!
//! Both simulators use this module: `cargo sim`, and `cargo madsim` with the production node.

use std::collections::BTreeMap;

use plimsoll::crdt::Stamp;
use plimsoll::entry::{Key, Ttl};
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use plimsoll::limits::{GOSSIP_PUSHED_BYTES_MAX, LINK_BYTES_MAX, VALUE_BYTES_MAX};
use plimsoll::value::{Encoded, Value};

use crate::rng::Rng;
use crate::scenario::Plan;

/// An operation of a client.
#[derive(Clone, Debug)]
pub(crate) enum ReplicaRequest {
    Put { key: QualifiedKey, value: Encoded, ttl: Option<Ttl> },
    Delete { key: QualifiedKey },
    Get { key: QualifiedKey },
    List,
}

impl ReplicaRequest {
    /// Returns the operation as text, for example `put volatile/k3`. `space` is the kind of replica
    /// that it uses.
    pub fn text(&self, space: ReplicaKind) -> String {
        match self {
            Self::Put { key, .. } => format!("put {key:?}"),
            Self::Delete { key } => format!("delete {key:?}"),
            Self::Get { key } => format!("get {key:?}"),
            Self::List => format!("list all keys of the {} replica", space.as_str()),
        }
    }

    /// Returns a random operation on a key. `number` is the unique number of the operation.
    pub fn random(plan: &Plan, key: QualifiedKey, number: u64, rng: &mut Rng) -> Self {
        // A simulated client reads or writes a key. The plan contains the settings of the run, such
        // as the percentage of reads.
        if is_drawn(plan.read_percent, rng) {
            let is_list = is_drawn(plan.list_percent, rng);
            return if is_list { Self::List } else { Self::Get { key } };
        }
        if is_drawn(plan.delete_percent, rng) {
            return Self::Delete { key };
        }
        let mut ttl = None;
        if is_drawn(plan.ttl_percent, rng) {
            let ttl_ms = rng.between(1, plan.ttl_ms_max);
            ttl = Ttl::from_ms(ttl_ms).expect("within the limits");
        }

        // Nodes push small values to each other. They announce a large value only by a digest, and
        // other nodes then request it. Runs with shifting partitions need more of these messages.
        // One value in a thousand has nearly the greatest size.
        let has_shifting_partitions = plan.shift_ms > 0;
        let large_per_thousand = if has_shifting_partitions { 150 } else { 15 };
        let padding_bytes = match rng.below(1_000) {
            0 => VALUE_BYTES_MAX - NUMBER_BYTES_MAX,
            n if n <= large_per_thousand => {
                let excess_bytes = rng.below(LARGE_EXCESS_BYTES_MAX);
                GOSSIP_PUSHED_BYTES_MAX + usize::try_from(excess_bytes).expect("small")
            }
            _ => 0,
        };
        // A larger value would not fit into the queue of messages for a member.
        let padding_bytes = padding_bytes.min(LINK_BYTES_MAX / 2);
        Self::Put { key, value: value(number, padding_bytes), ttl }
    }
}

/// Space for the unique number at the beginning of a value, in bytes.
const NUMBER_BYTES_MAX: usize = 32;
/// Most large values of the simulated clients are up to this many bytes too large for a *push*, in
/// which a node sends new values to others without a request.
const LARGE_EXCESS_BYTES_MAX: u64 = 20_000;

/// Returns true with a probability of `percent` in a hundred.
const fn is_drawn(percent: u64, rng: &mut Rng) -> bool {
    rng.below(100) < percent
}

/// Newest writes that a client has seen at the replica that it currently uses.
///
/// A client that stays at one replica must never read an older write than it has seen there.
/// `Source` identifies the replica.
#[derive(Debug)]
pub(crate) struct SeenStamps<Source> {
    /// Replica that the client currently uses; None before its first operation.
    source: Option<Source>,
    /// Timestamp of the newest write of each key that the client has seen at this replica.
    stamps: BTreeMap<QualifiedKey, Stamp>,
}

impl<Source: PartialEq> SeenStamps<Source> {
    /// Returns the timestamp of the newest write of each key that the client has seen at this
    /// replica.
    ///
    /// If the client has used another replica until now, its stamps are forgotten.
    pub fn for_source(&mut self, source: Source) -> &mut BTreeMap<QualifiedKey, Stamp> {
        let source = Some(source);
        if self.source != source {
            *self = Self { source, stamps: BTreeMap::new() };
        }
        &mut self.stamps
    }
}

impl<Source> Default for SeenStamps<Source> {
    fn default() -> Self {
        Self { source: None, stamps: BTreeMap::new() }
    }
}

/// Records that a client has seen the write of a key with this stamp.
pub(crate) fn record_seen_stamp(
    seen: &mut BTreeMap<QualifiedKey, Stamp>,
    key: &QualifiedKey,
    stamp: Stamp,
) {
    let greatest = seen.entry(key.clone()).or_insert(stamp);
    *greatest = stamp.max(*greatest);
}

/// Returns the keys that clients use in the volatile and in the durable replicas.
///
/// Clients use `plan.keys` keys at a time. They change to the next ones after each
/// `plan.key_life_ms`, unless that is 0.
pub(crate) fn keys(plan: &Plan) -> [Vec<QualifiedKey>; 2] {
    // The simulated clients use few keys, so that their writes often compete.
    let changes = plan.duration_ms.checked_div(plan.key_life_ms).unwrap_or(0);
    let count = plan.keys * (changes + 1);
    ["volatile", "durable"].map(|name| {
        let keyspace = Keyspace::new(name).expect("a good name");
        let key = |n| Key::new(&format!("k{n}")).expect("a good key");
        (0..count).map(|n| QualifiedKey::new(&keyspace, &key(n))).collect()
    })
}

/// Returns a value that no other operation writes.
///
/// `number` is the unique number of the operation. `padding` is the number of additional bytes.
pub(crate) fn value(number: u64, padding: usize) -> Encoded {
    let value = if padding == 0 {
        Value::from(number.cast_signed())
    } else {
        Value::from(format!("{number}{}", ".".repeat(padding)).as_str())
    };
    Encoded::new(&value).expect("within the limits")
}
