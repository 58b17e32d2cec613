//! State of a CRDT replica, as the simulator last observed it. The introduction of [`super`]
//! explains the terms.

use std::collections::BTreeMap;

use plimsoll::crdt::{Author, Replica, Stamp, WriteId, WriteIdSet};
use plimsoll::kv::QualifiedKey;

/// Last observed state of a replica. While its node is down, the state from which the replica will
/// continue.
#[derive(Clone, Debug, Default)]
pub(super) struct ObservedReplica {
    /// Member and incarnation of the replica. A replica that has lost data gets a new incarnation.
    pub author: Option<Author>,
    /// Version of the member list that the replica uses. It grows with each change of the members.
    pub epoch: u64,
    /// True if the replica has fetched the data of other members, and serves clients.
    pub has_joined: bool,
    /// All writes that the replica has received, including those that newer ones have replaced.
    pub coverage: WriteIdSet,
    /// Root hash of the replica's hash trie, which changes with every change of an entry.
    pub trie_root: u128,
    /// Newest write of each key that the replica has received.
    pub newest_covered: BTreeMap<QualifiedKey, (Stamp, WriteId)>,
    /// Greatest stamp of all writes that the replica has received.
    pub greatest_stamp: Option<Stamp>,
    /// Stamp of the replica's entry for each key.
    pub entries: BTreeMap<QualifiedKey, Stamp>,
    /// Entries that have a value and no deadline.
    pub permanent_values: Vec<(QualifiedKey, Stamp)>,
    /// Writes that the replica has acknowledged to clients.
    pub acknowledged: Vec<WriteId>,
}

impl ObservedReplica {
    /// Returns true if the replica has changed since it was last observed.
    pub fn differs_from(&self, replica: &Replica) -> bool {
        // The root hash covers all entries, so there is no need to compare them.
        self.author != Some(replica.author())
            || self.has_joined != replica.shows().is_ok()
            || self.trie_root != replica.map().trie().root()
            || self.coverage != *replica.coverage()
    }

    /// Returns true if the replica has received the write of a key with this stamp, or a newer one.
    pub fn knows_write_or_newer(&self, key: &QualifiedKey, stamp: Stamp) -> bool {
        self.newest_covered_stamp(key).is_some_and(|newest| newest >= stamp)
    }

    /// Returns the stamp of the newest write of a key that the replica has received.
    pub fn newest_covered_stamp(&self, key: &QualifiedKey) -> Option<Stamp> {
        self.newest_covered.get(key).map(|(stamp, _)| *stamp)
    }
}
