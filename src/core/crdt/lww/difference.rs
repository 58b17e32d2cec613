//! Finds the entries in which two maps differ: those that another replica lacks, and those that have
//! changed since an older state of the map.

use std::collections::BinaryHeap;
use std::ops::Bound;

use super::LwwMap;
use crate::core::crdt::entry::Entry;
use crate::core::crdt::order::EntryByKey;
use crate::core::crdt::trie_node::Changes;
use crate::core::crdt::write_id_set::WriteIdSet;
use crate::core::kv::QualifiedKey;

/// Cost of finding one entry through an index, relative to visiting one entry in a full scan.
const INDEX_LOOKUP_COST: u64 = 8;

impl LwwMap {
    /// Returns the stored entries whose write ids are in `write_ids`, sorted by key.
    ///
    /// The result starts after `after_key`, and has at most `limit` entries.
    pub(in crate::core::crdt) fn entries_with_write_ids(
        &self,
        write_ids: WriteIdSet,
        after_key: Option<&QualifiedKey>,
        limit: usize,
    ) -> Box<dyn Iterator<Item = Entry> + '_> {
        // For a few writes, look up each entry in the index.
        let is_scan_faster = write_ids.len() > self.len() as u64 / INDEX_LOOKUP_COST;
        if !is_scan_faster {
            return Box::new(self.look_up_sorted_page(&write_ids, after_key, limit).into_iter());
        }

        // For many writes, scan all entries in key order.
        let start = after_key.map_or(Bound::Unbounded, |key| Bound::Excluded(key.as_bytes()));
        let scanned = self.by_key.range::<_, [u8]>((start, Bound::Unbounded));
        let matching =
            scanned.filter(move |EntryByKey(entry)| write_ids.contains(entry.write_id()));
        Box::new(matching.take(limit).map(|indexed| self.full_entry(indexed).clone()))
    }

    /// Looks up the entry of each write id in an index, and returns the entries sorted by key.
    ///
    /// Returns only the first `limit` entries after `after_key`.
    fn look_up_sorted_page(
        &self,
        write_ids: &WriteIdSet,
        after_key: Option<&QualifiedKey>,
        limit: usize,
    ) -> Vec<Entry> {
        let is_after_key =
            |entry: &&Entry| after_key.is_none_or(|key| entry.key_bytes() > key.as_bytes());

        // We want the `limit` smallest keys, but the index is sorted by write id. So we collect
        // them in a max-heap. Once it is full, a smaller key evicts the greatest.
        let mut smallest = BinaryHeap::new();
        for (writer, sequence_numbers) in write_ids.ranges() {
            for entry in self.by_write_id.range(writer, sequence_numbers).filter(is_after_key) {
                let entry = EntryByKey(entry.clone());
                if smallest.len() < limit {
                    smallest.push(entry);
                } else if let Some(mut greatest) = smallest.peek_mut()
                    && entry < *greatest
                {
                    *greatest = entry;
                }
            }
        }
        smallest.into_sorted_vec().into_iter().map(|EntryByKey(entry)| entry).collect()
    }

    /// Returns the entries that were removed or written since an older version of this map, sorted by key.
    pub(in crate::core::crdt) fn changes_since<'a>(&'a self, old_map: &'a Self) -> Changes<'a> {
        let Changes { mut removed, mut added } = self.trie.changes_since(&old_map.trie);

        // An overwritten entry does not count as removed, because its key still exists.
        removed.retain(|entry| self.entry_with_same_key(entry).is_none());

        // The tombstone of an expired value does not count as added, because expiry is not a write.
        let has_only_expired = |entry: &Entry| {
            entry.is_tombstone()
                && old_map.entry_with_same_key(entry).is_some_and(|old| old.is_same_write(entry))
        };
        added.retain(|entry| !has_only_expired(entry));

        removed.sort_by_key(|entry| entry.key_bytes());
        added.sort_by_key(|entry| entry.key_bytes());
        Changes { removed, added }
    }
}
