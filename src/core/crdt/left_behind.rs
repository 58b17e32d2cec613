//! Finds the data that a store has left in the other replica, after a change of its setting `durable`.
//!
//! Such a store would look empty, so it refuses calls until its entries have moved:
//! 1. `plimsoll copy` reads the old entries in the order of their keys, and writes each to the store.
//! 2. The store accepts only these writes. So until the copy is complete, the store is empty or ends
//!    with a copied entry, and further old entries follow that one.
//! 3. Only then does the command delete the old entries. A move that is given up has lost nothing.
//!
//! After a return to the former setting, the store refuses calls too, until the partial copy is dropped.
//! If the store changed beside that copy, a later move would revive its deleted keys.
//!
//! Any other store is in use, and serves: earlier releases kept the old entries after a copy, and a
//! new node with the wrong setting accepts writes until it hears the others. The rule needs nothing
//! but the two replicas, so it also holds on a node that joins later.

use super::entry::Entry;
use super::lww::LwwMap;
use crate::core::kv::QualifiedKey;
use crate::core::types::clock::UnixMillis;
use crate::core::types::value::Encoded;

/// Time before its deadline from which a store no longer waits for an entry, in milliseconds.
///
/// The copy skips expired entries by its own reading of the clock.
const EXPIRY_MARGIN_MS: u64 = 2_000;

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

        let now = now.max(new.expiry_clock());
        let next = next_to_copy(old, new, keyspace, now)
            .or_else(|| first_abandoned_copy(old, new, keyspace, now))?;
        Some(Self { old, next })
    }

    /// Returns true if a put copies the next old entry, or repeats the copy of an earlier one.
    pub fn is_copied_by(&self, key: &QualifiedKey, value: &Encoded) -> bool {
        key.as_bytes() <= self.next.key_bytes() && self.has(key, value)
    }

    /// Returns true if the old entries have this one too. It is then right, whichever replica is outdated.
    pub fn has(&self, key: &QualifiedKey, value: &Encoded) -> bool {
        has_value(self.old, key, value)
    }
}

/// Returns the old entry that follows the store's last one, if the store is empty or ends with a copy.
fn next_to_copy<'a>(
    old: &'a LwwMap,
    new: &LwwMap,
    keyspace: &str,
    now: UnixMillis,
) -> Option<&'a Entry> {
    let mut last_key = None;
    if let Some(last) = new.keyspace_after(keyspace, b"").rfind(|entry| entry.is_visible(now)) {
        let key = last_key.insert(last.key());
        if !has_value(old, key, &last.value()?) {
            return None;
        }
    }
    let copied_until = last_key.as_ref().map_or("", |key| key.key());
    let soon = now.after(EXPIRY_MARGIN_MS);
    old.keyspace_after(keyspace, copied_until.as_bytes()).find(|entry| entry.is_visible(soon))
}

/// Returns the old entry under the store's first key, if that entry is a later copy of the store's own.
fn first_abandoned_copy<'a>(
    old: &'a LwwMap,
    new: &LwwMap,
    keyspace: &str,
    now: UnixMillis,
) -> Option<&'a Entry> {
    let original = new.keyspace_after(keyspace, b"").find(|entry| entry.is_visible(now))?;
    let key = original.key();
    let copy = old.get(&key, now)?;
    (original.stamp() < copy.stamp() && has_value(old, &key, &original.value()?)).then_some(copy)
}

/// Returns true if a key has this value, even if it has expired a moment ago.
fn has_value(map: &LwwMap, key: &QualifiedKey, value: &Encoded) -> bool {
    // Releases encode some values differently.
    let is_equal = |stored: Encoded| stored == *value || stored.decode() == value.decode();
    map.entry(key).and_then(Entry::value).is_some_and(is_equal)
}
