//! Encoded settings of CRDT namespaces: the hash of a name, and whether the namespace is durable.
//!
//! Nodes publish their settings in this form, and save what they have decided in the same form
//! (`crdt/durability.rs`).
//!
//! ```text
//! setting or decision: fixed, with the upper 63 bits of the name's xxh3-64, then 1 if durable
//! ```

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::gossip::ReplicaKind;
use crate::keyspace::Keyspace;
use crate::limits::CRDT_CLAIMS_MAX;

/// Encodes a node's configuration of its CRDT namespaces, to send it to other nodes.
///
/// Each number contains the hash of a namespace's name, and 1 in the lowest bit if it is durable.
pub(super) fn published_settings(namespaces: &BTreeMap<Keyspace, ReplicaKind>) -> Vec<u64> {
    let published = namespaces.iter().take(CRDT_CLAIMS_MAX);
    published.map(|(keyspace, space)| encode(hash(keyspace.as_str()), *space)).collect()
}

/// Returns the hash of a namespace's name. Its lowest bit is 0, because [`encode`] uses this bit.
pub(super) fn hash(keyspace: &str) -> u64 {
    xxh3_64(keyspace.as_bytes()) & !1
}

/// Encodes that a namespace is durable or volatile: as the hash of its name, with 1 in the lowest
/// bit if it is durable.
pub(super) fn encode(name_hash: u64, space: ReplicaKind) -> u64 {
    name_hash | u64::from(space == ReplicaKind::Durable)
}

/// Decodes a number from [`encode`]. Returns the hash of a namespace's name, and whether the
/// namespace is durable or volatile.
pub(super) const fn decode(setting: u64) -> (u64, ReplicaKind) {
    let space = if setting & 1 == 1 { ReplicaKind::Durable } else { ReplicaKind::Volatile };
    (setting & !1, space)
}
