//! Index that finds entries by their write ids.
//!
//! The index stores entries in sorted *blocks*, like the leaves of a B-tree, so that each entry costs little
//! more than a pointer. A block contains consecutive entries of one author. It is stored under its *start*:
//! the lowest write id that belongs into the block. Its range ends before the start of the next block.

use imbl::OrdMap;
use triomphe::Arc;

use super::entry::Entry;
use super::stamp::{Author, WriteId};
use crate::core::types::limits::{limit, reaches};

/// Maximum number of entries in a block.
const BLOCK_ENTRIES_MAX: usize = 32;

/// Minimum number of entries that a block of the index should have.
///
/// A block that shrinks below this size is merged into the previous block, if the entries fit.
const BLOCK_ENTRIES_MIN: usize = 8;

/// Index of a map's entries, sorted by write id. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub(super) struct WriteIndex {
    /// All entries in the order of their ids, split into small blocks like the leaves of a B-tree.
    ///
    /// The map key is the lowest id that a block may hold.
    blocks: OrdMap<WriteId, Arc<Vec<Entry>>>,
    /// Total number of entries in all blocks.
    len: usize,
}

impl WriteIndex {
    /// Adds an entry, or replaces the entry with the same write id.
    pub fn insert(&mut self, entry: Entry) {
        // Entries are kept in small blocks, sorted by write id. Each writer has its own blocks.
        let id = entry.write_id();
        let Some((_block_start, block)) = self.block_for(id) else {
            self.insert_first_block_of_author(entry);
            return;
        };

        // Writes usually arrive in order, so most entries belong at the end and need no search.
        let belongs_at_end = block.last().is_none_or(|last| last.write_id() < id);
        let position = if belongs_at_end {
            block.len()
        } else {
            block.partition_point(|old| old.write_id() < id)
        };

        if let Some(old) = block.get_mut(position)
            && old.write_id() == id
        {
            *old = entry;
        } else if !reaches!(block.len(), BLOCK_ENTRIES_MAX) {
            block.insert(position, entry);
            self.len += 1;
        } else if belongs_at_end {
            // Don't split the full block, or sequential writes would leave every block half empty.
            self.insert_into_next_or_new_block(entry);
        } else {
            // Split the full block, and try again.
            let second_half = block.split_off(limit!(BLOCK_ENTRIES_MAX) / 2);
            self.blocks.insert(second_half[0].write_id(), Arc::new(second_half));
            self.insert(entry);
        }
    }

    fn insert_first_block_of_author(&mut self, entry: Entry) {
        // A block is stored under the lowest write id that it may hold. We use the author's lowest
        // possible id, so that any earlier writes that are still on their way land here too.
        let lowest_id = WriteId { author: entry.write_id().author, counter: 0 };
        self.blocks.insert(lowest_id, Arc::new(vec![entry]));
        self.len += 1;
    }

    /// Inserts an entry that belongs at the end of a full block of the index.
    ///
    /// The entry goes to the front of the following block, or into a new block if that is full too.
    fn insert_into_next_or_new_block(&mut self, entry: Entry) {
        let id = entry.write_id();
        let mut block = self.take_next_block_with_room(id).unwrap_or_default();
        Arc::make_mut(&mut block).insert(0, entry);
        // Blocks are keyed by their start, which is now the id of the new entry.
        self.blocks.insert(id, block);
        self.len += 1;
    }

    /// Takes the first block of entries after `id` out of the index, if `id` can be added to it.
    ///
    /// The block must have room, and must hold writes of the replica that made the write `id`.
    fn take_next_block_with_room(&mut self, id: WriteId) -> Option<Arc<Vec<Entry>>> {
        let (&next_start, next_block) = self.blocks.get_next(&id)?;
        if next_start.author != id.author || next_block.len() >= limit!(BLOCK_ENTRIES_MAX) {
            return None;
        }
        self.blocks.remove(&next_start)
    }

    /// Removes exactly this entry from the index. Does nothing if the index does not contain it.
    ///
    /// Entries are compared by pointer, because corrupt data may have two with the same write id.
    pub fn remove(&mut self, entry: &Entry) {
        // Entries are kept in small blocks, sorted by write id. Find this very entry in its block.
        let Some((block_start, block)) = self.block_for(entry.write_id()) else { return };
        let Some(position) = block.iter().position(|stored| stored.ptr_eq(entry)) else { return };
        block.remove(position);
        let is_block_small = block.len() < BLOCK_ENTRIES_MIN;
        self.len -= 1;

        // Many small blocks would waste memory.
        if is_block_small {
            self.merge_into_previous_block(block_start);
        }
    }

    /// Returns the entries written by `author` whose write counters are in `first..=last`.
    pub fn range(&self, author: Author, (first, last): (u64, u64)) -> impl Iterator<Item = &Entry> {
        let first_id = WriteId { author, counter: first };
        let last_id = WriteId { author, counter: last };
        // The block that contains the first entry usually starts before that entry.
        let scan_start = self.blocks.get_prev(&first_id).map_or(first_id, |(start, _)| *start);
        let entries = self.blocks.range(scan_start..=last_id).flat_map(|(_, block)| block.iter());
        entries.filter(move |entry| (first_id..=last_id).contains(&entry.write_id()))
    }

    /// Returns the number of entries.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Finds the block (a short, sorted list of entries) that covers `id`, and its start id.
    fn block_for(&mut self, id: WriteId) -> Option<(WriteId, &mut Vec<Entry>)> {
        let (start, block) = self.blocks.get_prev_mut(&id)?;
        // Each block contains the entries of only one author.
        if start.author != id.author {
            return None;
        }
        Some((*start, Arc::make_mut(block)))
    }

    /// Merges a small block of index entries into the block before it, if the entries fit.
    ///
    /// `start` is the id at which the small block starts.
    fn merge_into_previous_block(&mut self, start: WriteId) {
        // Blocks are stored under their start ids, and `block_for` finds the last block that starts
        // at or before an id. So once we've taken this block out, it finds the previous block.
        let Some(block) = self.blocks.remove(&start) else { return };
        let previous_block = self.block_for(start);

        // Move the entries into the previous block if they fit. Otherwise, put this block back,
        // unless it is empty and can simply be discarded.
        if let Some((_, previous)) = previous_block
            && previous.len() + block.len() <= limit!(BLOCK_ENTRIES_MAX)
        {
            previous.extend(block.iter().cloned());
        } else if !block.is_empty() {
            self.blocks.insert(start, block);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::core::crdt::test_entries::{author, key, stamp};

    const WRITES_PER_AUTHOR: u64 = 700;

    fn entry(author: Author, counter: u64) -> Entry {
        Entry::delete(&key(format!("{author}/{counter}")), stamp(author, counter), counter)
    }

    fn authors() -> [Author; 2] {
        [author(1), author(2)]
    }

    /// Returns the numbers 1 to `WRITES_PER_AUTHOR` in four orders, for inserting test entries.
    fn insertion_orders() -> [Vec<u64>; 4] {
        let ascending = (1..=WRITES_PER_AUTHOR).collect();
        let descending = (1..=WRITES_PER_AUTHOR).rev().collect();

        // A stride that is coprime to the count visits each number once.
        let stride = 331;
        let shuffled = (0..WRITES_PER_AUTHOR).map(|n| 1 + n * stride % WRITES_PER_AUTHOR).collect();

        // Fill one block of the index, then count down from the top. Each further number belongs at
        // the end of that full block, and makes it overflow.
        let block_size = BLOCK_ENTRIES_MAX as u64;
        let first_block = 1..=block_size;
        let rest_descending = (block_size + 1..=WRITES_PER_AUTHOR).rev();
        let overflowing_first_block = first_block.chain(rest_descending).collect();

        [ascending, descending, shuffled, overflowing_first_block]
    }

    #[test]
    fn index_matches_a_reference_map_for_any_insertion_order() {
        for write_numbers in insertion_orders() {
            // Insert the same entries into the index and into a reference map.
            let mut index = WriteIndex::default();
            let mut expected = BTreeMap::new();
            for write_number in write_numbers {
                for author in authors() {
                    let entry = entry(author, write_number);
                    expected.insert(entry.write_id(), entry.clone());
                    index.insert(entry);
                }
            }
            assert_index_matches(&index, &expected);

            // Remove two thirds of the entries.
            for (_, entry) in expected.extract_if(.., |id, _| id.counter % 3 != 0) {
                index.remove(&entry);
            }
            assert_index_matches(&index, &expected);

            // Remove the rest.
            expected.values().for_each(|entry| index.remove(entry));
            assert_index_matches(&index, &BTreeMap::new());
            assert!(index.blocks.is_empty());
        }
    }

    /// Asserts that the index contains exactly the expected entries, and is not fragmented.
    fn assert_index_matches(index: &WriteIndex, expected: &BTreeMap<WriteId, Entry>) {
        let entry_count = expected.len();
        assert_eq!(index.len(), entry_count);

        // Check for fragmentation. Each author may have one block below the minimum size.
        let regular_blocks_max = entry_count / BLOCK_ENTRIES_MIN;
        let small_blocks_max = authors().len();
        let block_count = index.blocks.len();
        assert!(
            block_count <= regular_blocks_max + small_blocks_max,
            "{block_count} blocks of {entry_count} entries"
        );

        // Range queries must return the same entries as the expected map.
        let ranges = [(1, WRITES_PER_AUTHOR), (5, 5), (100, 230), (WRITES_PER_AUTHOR, u64::MAX)];
        for author in authors() {
            for (first, last) in ranges {
                let ids = WriteId { author, counter: first }..=WriteId { author, counter: last };
                let expected_entries = expected.range(ids).map(|(_, entry)| entry);
                let found = index.range(author, (first, last));
                assert!(found.eq(expected_entries), "{first} to {last} of {author}");
            }
        }
    }

    #[test]
    fn new_entry_replaces_old_entry_of_the_same_write() {
        // Create two separate entries with the same write id: the same author and counter.
        let counter = 1;
        let old = entry(author(1), counter);
        let new = entry(author(1), counter);

        let mut index = WriteIndex::default();
        index.insert(old.clone());
        index.insert(new.clone());
        assert_eq!(index.len(), 1);

        // `remove` compares pointers, so it reveals which entry the index has kept.
        index.remove(&old);
        assert_eq!(index.len(), 1, "the old entry was already replaced");
        index.remove(&new);
        assert_eq!(index.len(), 0);
    }
}
