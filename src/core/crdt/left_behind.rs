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
//! A store that refuses calls and has entries of its own accepts no copy. Those entries are either
//! left from an earlier move, or the right ones beside a few stray writes. Only the operator knows which.
//!
//! Any other store is in use, and serves: earlier releases kept the old entries after a copy, and a
//! new node with the wrong setting accepts writes until it hears the others. The rule needs nothing
//! but the two replicas, so it also holds on a node that joins later.

use std::ops::Bound;

use super::entry::Entry;
use super::lww::LwwMap;
use crate::core::kv::{KeyRef, QualifiedKey};
use crate::core::types::clock::UnixMillis;
use crate::core::types::value::Encoded;

/// Time before its deadline from which a store no longer waits for an entry, in milliseconds.
///
/// The copy skips expired entries by its own reading of the clock.
const EXPIRY_MARGIN_MS: u64 = 2_000;

/// Number of a store's first entries for which each call looks for a later copy in the other replica.
const ORIGINALS_MAX: usize = 64;

/// The entries that a store has left in the other replica.
pub(crate) struct LeftBehind<'a> {
    old: &'a LwwMap,
    new: &'a LwwMap,
    /// The entry that has to be copied next.
    next: &'a Entry,
    now: UnixMillis,
}

/// The reason why a store that has left entries behind refuses a put.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PutRefusal {
    /// The put copies neither the next old entry nor an earlier one.
    IsNoCopy,
    /// The copy would mix the old entries with other entries of the store.
    StoreHasOwnEntries,
}

impl<'a> LeftBehind<'a> {
    /// Returns None if the store of a keyspace in the replica `new` may serve calls.
    pub fn find(old: &'a LwwMap, new: &'a LwwMap, keyspace: &str, now: UnixMillis) -> Option<Self> {
        // Most stores never had another setting.
        old.keyspace_after(keyspace, b"").next()?;

        let now = now.max(new.expiry_clock());
        let next = next_to_copy(old, new, keyspace, now)
            .or_else(|| first_later_copy(old, new, keyspace, now))?;
        Some(Self { old, new, next, now })
    }

    /// Returns the first keyspace whose store refuses calls, among those that `has_chosen` the replica `new`.
    pub fn find_keyspace(
        old: &LwwMap,
        new: &LwwMap,
        has_chosen: impl Fn(&str) -> bool,
        now: UnixMillis,
    ) -> Option<String> {
        let mut keyspace = String::new();
        loop {
            // No key has this byte, so the range starts in the next keyspace.
            let end = KeyRef { keyspace: &keyspace, key: b"\xff" };
            let key = old.range(Bound::Excluded(end), now).next()?.key();
            key.keyspace().clone_into(&mut keyspace);
            if has_chosen(&keyspace) && LeftBehind::find(old, new, &keyspace, now).is_some() {
                return Some(keyspace);
            }
        }
    }

    /// Accepts a put that copies the next old entry, or repeats the copy of an earlier one.
    pub fn check_put(&self, key: &QualifiedKey, value: &Encoded) -> Result<(), PutRefusal> {
        if key.as_bytes() > self.next.key_bytes() || !self.has(key, value) {
            return Err(PutRefusal::IsNoCopy);
        }
        if !self.continues_checked_copy(key) && self.store_has_own_entries(key.keyspace()) {
            return Err(PutRefusal::StoreHasOwnEntries);
        }
        Ok(())
    }

    /// Returns true if an earlier put of this move has scanned the store, which would be too slow for each put.
    fn continues_checked_copy(&self, key: &QualifiedKey) -> bool {
        let first_old = self.lasting_entries(self.old, key.keyspace()).next();
        if first_old.is_none_or(|first| key.as_bytes() <= first.key_bytes()) {
            return false;
        }
        // What an earlier move has left is older than the entries that are being copied now. The last
        // entry counts too, because the first copies may have been stamped by a slower clock.
        let mut entries = self.lasting_entries(self.new, key.keyspace());
        [entries.next(), entries.next_back()].into_iter().flatten().any(|entry| {
            self.old.entry(&entry.key()).is_some_and(|original| original.stamp() < entry.stamp())
        })
    }

    /// Returns true if the store has an entry that the old entries lack, or have with another value.
    fn store_has_own_entries(&self, keyspace: &str) -> bool {
        let is_copy =
            |entry: &Entry| entry.value().is_some_and(|value| self.has(&entry.key(), &value));
        !self.lasting_entries(self.new, keyspace).all(is_copy)
    }

    /// Returns the entries of a keyspace that do not expire within the margin.
    fn lasting_entries(
        &self,
        map: &'a LwwMap,
        keyspace: &str,
    ) -> impl DoubleEndedIterator<Item = &'a Entry> + use<'a> {
        let soon = self.now.after(EXPIRY_MARGIN_MS);
        map.keyspace_after(keyspace, b"").filter(move |entry| entry.is_visible(soon))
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

/// Returns an old entry that is a later copy of one of the store's first entries.
///
/// The entries have then moved the other way, in part or completely, and some may have changed since.
fn first_later_copy<'a>(
    old: &'a LwwMap,
    new: &LwwMap,
    keyspace: &str,
    now: UnixMillis,
) -> Option<&'a Entry> {
    let mut originals =
        new.keyspace_after(keyspace, b"").filter(|entry| entry.is_visible(now)).peekable();
    // A move the other way has written all old entries after those of the store.
    let first_old = old.keyspace_after(keyspace, b"").find(|entry| entry.is_visible(now))?;
    if first_old.stamp() < originals.peek()?.stamp() {
        return None;
    }
    originals.take(ORIGINALS_MAX).find_map(|original| {
        let key = original.key();
        let copy = old.get(&key, now)?;
        let is_copy = original.stamp() < copy.stamp() && has_value(old, &key, &original.value()?);
        is_copy.then_some(copy)
    })
}

/// Returns true if a key has this value, even if it has expired a moment ago.
fn has_value(map: &LwwMap, key: &QualifiedKey, value: &Encoded) -> bool {
    // Releases encode some values differently.
    let is_equal = |stored: Encoded| stored == *value || stored.decode() == value.decode();
    map.entry(key).and_then(Entry::value).is_some_and(is_equal)
}
