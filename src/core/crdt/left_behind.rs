//! Finds the data that a store has left in the other replica, after a change of its setting `durable`.
//!
//! Such a store would look empty, so it refuses calls until its entries have moved:
//! 1. `plimsoll copy` reads the old entries in the order of their keys, and writes each to the store.
//! 2. The store accepts only these writes. So until the copy is complete, the store is empty or ends
//!    with a copied entry, and further old entries follow that one.
//! 3. Only then does the command delete the old entries. A move that is given up has lost nothing.
//!
//! Any other store is in use, and serves: earlier releases kept the old entries after a copy, and a
//! new node with the wrong setting accepts writes until it hears the others. The rule needs nothing
//! but the two replicas, so it also holds on a node that joins later.

use super::entry::Entry;
use super::lww::LwwMap;
use crate::core::kv::QualifiedKey;
use crate::core::types::clock::UnixMillis;
use crate::core::types::value::Encoded;

/// The entries that a store has left in the other replica.
pub(crate) struct LeftBehind<'a> {
    old: &'a LwwMap,
    /// The entry that has to be copied next.
    next: &'a Entry,
}

impl<'a> LeftBehind<'a> {
    /// Returns None if the store of a keyspace in the replica `new` may serve calls.
    pub fn find(old: &'a LwwMap, new: &LwwMap, keyspace: &str, now: UnixMillis) -> Option<Self> {
        // Most stores never had another setting.
        old.keyspace_after(keyspace, b"").next()?;

        let is_live = |entry: &&Entry| entry.is_visible(now.max(new.expiry_clock()));
        let mut last_key = None;
        if let Some(last) = new.keyspace_after(keyspace, b"").rfind(is_live) {
            let key = last_key.insert(last.key());
            if !has_value(old, key, &last.value()?) {
                return None;
            }
        }
        let copied_until = last_key.as_ref().map_or("", |key| key.key());
        let next = old.keyspace_after(keyspace, copied_until.as_bytes()).find(is_live)?;
        Some(Self { old, next })
    }

    /// Returns true if a put copies the next old entry, or repeats the copy of an earlier one.
    pub fn is_copied_by(&self, key: &QualifiedKey, value: &Encoded) -> bool {
        key.as_bytes() <= self.next.key_bytes() && has_value(self.old, key, value)
    }
}

/// Returns true if a key has this value, even if it has expired a moment ago.
fn has_value(map: &LwwMap, key: &QualifiedKey, value: &Encoded) -> bool {
    // Releases encode some values differently.
    let is_equal = |stored: Encoded| stored == *value || stored.decode() == value.decode();
    map.entry(key).and_then(Entry::value).is_some_and(is_equal)
}
