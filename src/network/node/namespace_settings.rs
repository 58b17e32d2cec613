//! Encoded settings of CRDT namespaces: the hash of a name, and whether the namespace is durable.
//!
//! Nodes publish their settings in this form, and save what they have decided in the same form
//! (`replica_driver/durability.rs`).
//!
//! ```text
//! setting or decision: fixed, with the upper 63 bits of the name's xxh3-64, then 1 if durable
//! ```

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::core::gossip::ReplicaKind;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::CRDT_CLAIMS_MAX;

/// Hash of a CRDT namespace's name. The lowest bit is always 0, to leave room for a flag.
pub(super) type NameHash = u64;

/// Number that states whether one CRDT namespace is stored on disk.
///
/// The upper 63 bits are a hash of the namespace's name. The lowest bit is 1 for "on disk".
pub(super) type PackedSetting = u64;

/// Flag bit that is added to the hash of a namespace's name if the namespace is stored on disk.
const DURABLE_FLAG: u64 = 1;

/// Encodes this node's CRDT namespaces for other nodes, each as a name hash and an "on disk" bit.
pub(super) fn published_settings(
    namespaces: &BTreeMap<Keyspace, ReplicaKind>,
) -> Vec<PackedSetting> {
    let published = namespaces.iter().take(CRDT_CLAIMS_MAX);
    published.map(|(name, durability)| pack(hash_name(name.as_str()), *durability)).collect()
}

/// Returns the namespaces that this node does not announce to other nodes, because the number of
/// namespaces in a gossip message is limited.
pub(super) fn unpublished_namespaces(
    namespaces: &BTreeMap<Keyspace, ReplicaKind>,
) -> impl Iterator<Item = &Keyspace> {
    namespaces.keys().skip(CRDT_CLAIMS_MAX)
}

/// Hashes the name of a namespace, leaving one bit free for the durability flag.
pub(super) fn hash_name(name: &str) -> NameHash {
    xxh3_64(name.as_bytes()) & !DURABLE_FLAG
}

/// Packs a namespace's name hash and its durability into one number.
pub(super) const fn pack(name_hash: NameHash, durability: ReplicaKind) -> PackedSetting {
    match durability {
        ReplicaKind::Durable => name_hash | DURABLE_FLAG,
        ReplicaKind::Volatile => name_hash,
    }
}

/// Splits an encoded namespace setting into its two parts: the hash of the namespace's name, and
/// the kind of replica (durable or volatile) that stores the namespace.
pub(super) const fn unpack(setting: PackedSetting) -> (NameHash, ReplicaKind) {
    let is_durable = setting & DURABLE_FLAG != 0;
    let durability = if is_durable { ReplicaKind::Durable } else { ReplicaKind::Volatile };
    (setting & !DURABLE_FLAG, durability)
}
