//! Finds the entries in which two maps differ: those that another replica lacks, and those that have
//! changed since an older state of the map.

use std::collections::BinaryHeap;
use std::ops::Bound;

use super::super::entry::Entry;
use super::super::order::EntryByKey;
use super::super::write_id_set::WriteIdSet;
use super::LwwMap;
use crate::kv::QualifiedKey;

/// A search for more than an eighth of all entries scans the whole map.
///
/// For so many entries, that is faster than finding each one through an index.
const SCAN_SHARE: u64 = 8;

impl LwwMap {
    /// Returns the entries of the given writes, sorted by key.
    ///
    /// The result begins after the key `after` and contains up to `entries_max` entries. It leaves out each
    /// write whose key was written again later.
    pub(in crate::crdt) fn entries_of(
        &self,
        writes: WriteIdSet,
        after: Option<&QualifiedKey>,
        entries_max: usize,
    ) -> Box<dyn Iterator<Item = Entry> + '_> {
        // Few writes are found one by one, through the index by author and number.
        let is_scan_faster = writes.len() > self.entries.len() as u64 / SCAN_SHARE;
        if !is_scan_faster {
            return Box::new(self.first_entries_of(&writes, after, entries_max).into_iter());
        }

        // For many writes, it is faster to examine all entries in the order of their keys.
        let start = after.map_or(Bound::Unbounded, |key| Bound::Excluded(key.as_bytes()));
        let entries = self.entries.range::<_, [u8]>((start, Bound::Unbounded));
        let wanted_entries = entries.filter(move |entry| writes.covers(entry.0.write_id()));
        let first_entries = wanted_entries.take(entries_max);
        Box::new(first_entries.map(|found| self.with_value(&found.0).clone()))
    }

    /// Returns the entries of the given writes, sorted by key: up to `entries_max` that follow the key
    /// `after`.
    fn first_entries_of(
        &self,
        writes: &WriteIdSet,
        after: Option<&QualifiedKey>,
        entries_max: usize,
    ) -> Vec<Entry> {
        // Another replica requests the entries of writes that it lacks. `after` is the last key that it has
        // received.
        let is_after =
            |entry: &Entry| after.is_none_or(|after| entry.key_bytes() > after.as_bytes());

        // The set of writes consists of ranges, because each author numbers its writes. `write_index` finds
        // the entries of a range in this order. A heap keeps those with the smallest keys: once it is full,
        // a smaller key replaces the greatest one.
        let mut smallest = BinaryHeap::new();
        for (author, range) in writes.ranges() {
            for entry in self.write_index.range(author, range).filter(|entry| is_after(entry)) {
                let entry = EntryByKey(entry.clone());
                if smallest.len() < entries_max {
                    smallest.push(entry);
                } else if let Some(mut greatest) = smallest.peek_mut()
                    && entry < *greatest
                {
                    *greatest = entry;
                }
            }
        }
        smallest.into_sorted_vec().into_iter().map(|entry| entry.0).collect()
    }

    /// Returns the changes from an older state of this map: the removed entries and the new ones.
    ///
    /// Both lists are sorted by key. An expired value whose memory was freed is no change.
    pub(in crate::crdt) fn changes_since(&self, old: &Self) -> (Vec<Entry>, Vec<Entry>) {
        let (mut removed, mut new) = self.trie.changes_since(&old.trie);
        // An old entry that was replaced by a new one does not count as removed.
        removed.retain(|entry| self.same_key(entry).is_none());
        // An expired value whose memory was freed is no change: the entry still describes the same write.
        new.retain(|entry| {
            let has_only_expired = entry.is_tombstone()
                && old.same_key(entry).is_some_and(|old| old.register() == entry.register());
            !has_only_expired
        });
        (sorted_by_key(removed), sorted_by_key(new))
    }
}

fn sorted_by_key(mut entries: Vec<&Entry>) -> Vec<Entry> {
    entries.sort_by_key(|entry| entry.key_bytes());
    entries.into_iter().cloned().collect()
}
