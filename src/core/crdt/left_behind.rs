//! Finds the data that a store has left in the other replica, after a change of its setting `durable`.
//!
//! Such a store would look empty or outdated. So there is one rule: a store refuses calls for as long
//! as the replica that it does not use has a live entry in its keyspace. An operator ends that state by
//! dropping the old entries, or by moving them with `plimsoll copy`:
//! 1. The command asks for the [`MoveState`], and stops if a copy would mix two sets of entries.
//! 2. It writes each old entry to the store, which accepts no other write.
//! 3. When the store has them all, it deletes the old entries. So a move that is given up has lost nothing.
//!
//! The rule needs nothing but the two replicas, so it also holds on a node that joins later.

use super::entry::Entry;
use super::lww::LwwMap;
use crate::core::kv::QualifiedKey;
use crate::core::types::clock::UnixMillis;
use crate::core::types::value::Encoded;

/// Maximum difference between the deadlines of an entry and its copy, in milliseconds.
///
/// A copy without an exact deadline counts its time to live from its write.
const DEADLINES_APART_MS_MAX: u64 = 10_000;

/// The entries that a store has left in the other replica.
pub(crate) struct LeftBehind {
    old: LwwMap,
    new: LwwMap,
    keyspace: String,
    now: UnixMillis,
}

/// The result of comparing the entries of a store with those that it has left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MoveState {
    /// The store has nothing but copies, and lacks some old entries.
    Unfinished,
    /// The store has a copy of each old entry.
    Copied,
    /// Each side has something of its own. Only the operator knows which one is outdated.
    Mixed,
}

impl LeftBehind {
    /// Returns None if the store of a keyspace in the replica `new` may serve calls.
    pub fn find(old: &LwwMap, new: &LwwMap, keyspace: &str, now: UnixMillis) -> Option<Self> {
        if old.live_count(keyspace, now) == 0 {
            return None;
        }
        Some(Self { old: old.clone(), new: new.clone(), keyspace: keyspace.to_owned(), now })
    }

    /// Returns true if the store has no entries of its own, and no copies yet.
    pub fn is_store_empty(&self) -> bool {
        self.new.live_count(&self.keyspace, self.now) == 0
    }

    /// Returns true if an old entry has this value, even if it has expired a moment ago.
    pub fn has(&self, key: &QualifiedKey, value: &Encoded) -> bool {
        self.old.entry(key).and_then(Entry::value).is_some_and(|old| is_same_value(&old, value))
    }

    /// Compares all entries of both replicas, which takes time in proportion to their number.
    pub fn move_state(&self) -> MoveState {
        let mut copy_count = 0;
        let mut has_own_entries = false;
        let mut are_copies_later = true;

        // Both replicas are sorted by key, so one pass finds the original of each entry of the store.
        let mut originals = self.live_entries(&self.old).peekable();
        for entry in self.live_entries(&self.new) {
            while originals.next_if(|old| old.key_bytes() < entry.key_bytes()).is_some() {}
            match originals.peek().filter(|original| is_copy(entry, original)) {
                Some(original) => {
                    copy_count += 1;
                    are_copies_later &= original.stamp() < entry.stamp();
                }
                // A copy may outlive its original by a moment.
                None => has_own_entries |= entry.is_visible(self.now.after(DEADLINES_APART_MS_MAX)),
            }
        }

        let has_all_copies = copy_count == self.live_entries(&self.old).count();
        match (has_all_copies, has_own_entries) {
            (false, false) => MoveState::Unfinished,
            (true, false) => MoveState::Copied,
            // The deletion of the originals was interrupted. If the store's entries are the earlier ones,
            // they are originals themselves, and those without a copy may have been deleted since.
            (true, true) if are_copies_later => MoveState::Copied,
            (_, true) => MoveState::Mixed,
        }
    }

    fn live_entries<'a>(&self, map: &'a LwwMap) -> impl Iterator<Item = &'a Entry> + use<'a> {
        let now = self.now.max(self.old.expiry_clock()).max(self.new.expiry_clock());
        map.keyspace(&self.keyspace).filter(move |entry| entry.is_visible(now))
    }
}

/// Returns true if two live entries have the same key, value and deadline.
fn is_copy(entry: &Entry, original: &Entry) -> bool {
    let is_same_deadline = match (entry.deadline(), original.deadline()) {
        (Some(copied), Some(original)) => copied.0.abs_diff(original.0) <= DEADLINES_APART_MS_MAX,
        (copied, original) => copied == original,
    };
    let values = entry.value().zip(original.value());
    entry.key_bytes() == original.key_bytes()
        && is_same_deadline
        && values.is_some_and(|(copied, original)| is_same_value(&copied, &original))
}

fn is_same_value(left: &Encoded, right: &Encoded) -> bool {
    // Releases encode some values differently.
    left == right || left.decode() == right.decode()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::crdt::test_entries::{author, key, stamp};
    use crate::core::types::value::Value;

    const NOW: UnixMillis = UnixMillis(1_000);
    const LATE: Option<UnixMillis> = Some(UnixMillis(900_000));

    /// Returns a map whose entries were written from `time` on.
    fn map(time: u64, entries: &[(&str, i64, Option<UnixMillis>)]) -> LwwMap {
        let mut map = LwwMap::new(5_000);
        for (time, (name, value, deadline)) in (time..).zip(entries) {
            let value = Encoded::new(&Value::from(*value)).unwrap();
            map.merge(&Entry::put(&key(name), stamp(author(1), time), time, &value, *deadline));
        }
        map
    }

    fn state(old: &LwwMap, new: &LwwMap) -> Option<MoveState> {
        LeftBehind::find(old, new, key("a").keyspace(), NOW).map(|left| left.move_state())
    }

    #[test]
    fn state_follows_the_steps_of_a_move() {
        let all = [("a", 1, None), ("b", 2, LATE), ("c", 3, None)];
        assert_eq!(state(&map(10, &all), &map(20, &[])), Some(MoveState::Unfinished));
        assert_eq!(state(&map(10, &all), &map(20, &all[1..2])), Some(MoveState::Unfinished));
        assert_eq!(state(&map(10, &all), &map(20, &all)), Some(MoveState::Copied));
        assert_eq!(state(&map(10, &all[2..]), &map(20, &all)), Some(MoveState::Copied));
        assert_eq!(state(&map(10, &[]), &map(20, &all)), None);
        // The copies were stamped by a slower clock.
        assert_eq!(state(&map(10, &all), &map(1, &all[..1])), Some(MoveState::Unfinished));
        assert_eq!(state(&map(10, &all), &map(1, &all)), Some(MoveState::Copied));
    }

    #[test]
    fn store_with_anything_of_its_own_is_mixed() {
        let old = map(10, &[("a", 1, None), ("c", 3, None)]);
        for own in [("a", 2, None), ("a", 1, LATE), ("b", 1, None), ("d", 1, None)] {
            assert_eq!(state(&old, &map(20, &[own])), Some(MoveState::Mixed), "{own:?}");
        }
        // The entries have moved the other way, and "b" was deleted afterwards.
        let outdated = map(1, &[("a", 1, None), ("b", 2, None), ("c", 3, None)]);
        assert_eq!(state(&old, &outdated), Some(MoveState::Mixed));
    }

    #[test]
    fn expired_entries_do_not_count() {
        let expired = ("b", 2, Some(NOW));
        assert_eq!(state(&map(10, &[expired]), &map(20, &[])), None);
        let late_copy = map(20, &[("b", 2, Some(NOW.after(500)))]);
        let old = map(10, &[("a", 1, None), expired]);
        assert_eq!(state(&old, &late_copy), Some(MoveState::Unfinished));
    }
}
