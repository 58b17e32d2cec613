//! Finds the data that a store has left in the other replica, after a change of its setting `durable`.
//!
//! Such a store would look empty, so it refuses calls until its entries have moved:
//! 1. `plimsoll copy` reads the old entries in the order of their keys, and writes each to the store.
//! 2. The store accepts only that write, and the node then deletes the old entry.
//! 3. So until the move is complete, each entry of the store precedes all old keys, and is younger.
//!
//! Any other store is in use, and serves: earlier releases kept the old entries after a copy, and a
//! new node with the wrong setting accepts writes until it hears the others. The rule needs nothing
//! but the two replicas, so it also holds on a node that joins later.

use super::entry::Entry;
use super::lww::LwwMap;
use crate::core::kv::{KeyRef, QualifiedKey};
use crate::core::types::clock::UnixMillis;
use crate::core::types::value::Encoded;

/// The entries that a store has left in the other replica.
pub(crate) struct LeftBehind<'a> {
    old: &'a LwwMap,
    /// The entry that has to move next.
    next: &'a Entry,
}

impl<'a> LeftBehind<'a> {
    /// Returns None if a store in the replica `new` may serve calls. `next` is its first live entry in `old`.
    pub fn find(old: &'a LwwMap, next: &'a Entry, new: &LwwMap, now: UnixMillis) -> Option<Self> {
        let next_key = next.key();
        let keyspace = next_key.keyspace();
        let beginning = KeyRef { keyspace, key: b"" };
        let start = KeyRef { keyspace, key: next_key.key().as_bytes() };
        let has_later_key = new.first_in_keyspace(start, now).is_some();
        let first = new.first_in_keyspace(beginning, now);
        let is_in_use = has_later_key || first.is_some_and(|first| first.stamp() < next.stamp());
        (!is_in_use).then_some(Self { old, next })
    }

    /// Returns true if a put is the next step of the move.
    pub fn is_moved_by(&self, key: &QualifiedKey, value: &Encoded, expires: bool) -> bool {
        // The entry may have expired since the command has read it.
        if expires && key.as_bytes() < self.next.key_bytes() {
            return self.old.entry(key).is_some_and(|entry| entry.deadline().is_some());
        }
        // Releases encode some values differently.
        let is_equal = |old: Encoded| old == *value || old.decode() == value.decode();
        key.as_bytes() == self.next.key_bytes() && self.next.value().is_some_and(is_equal)
    }
}
