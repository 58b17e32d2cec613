//! Sorted map of packed entries. A clone takes constant time, and shares all unchanged blocks.
//!
//! The entries lie in sorted *blocks*, so each costs little more than a pointer. A persistent tree
//! finds a block by its *start*, the lowest key that belongs into it. A comparison with an entry
//! usually misses the processor's cache, so a block also has one byte of each key's hash, its *tag*.
//!
//! Invariant: the first block starts at the empty key, and no other block is empty.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use xxhash_rust::xxh3::xxh3_64;

use super::packed::Packed;
use crate::core::types::limits::{limit, reaches};

/// Number of entries at which a block is split.
const BLOCK_KEYS_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct Blocks {
    by_start: OrdMap<Arc<[u8]>, Arc<Block>>,
    len: usize,
}

#[derive(Clone, Debug, Default)]
struct Block {
    tags: Vec<u8>,
    entries: Vec<Packed>,
}

impl Blocks {
    /// Builds the map from entries with ascending keys, without a search for each.
    pub fn from_sorted<E>(entries: impl Iterator<Item = Result<Packed, E>>) -> Result<Self, E> {
        let (mut blocks, mut entries) = (Self::default(), entries.peekable());
        while entries.peek().is_some() {
            let entries: Vec<_> =
                entries.by_ref().take(limit!(BLOCK_KEYS_MAX) - 1).collect::<Result<_, _>>()?;
            let tags = entries.iter().map(|entry| tag(entry.key_bytes())).collect();
            let start = if blocks.len == 0 { &[] } else { entries[0].key_bytes() };
            blocks.len += entries.len();
            blocks.by_start.insert(start.into(), Arc::new(Block { tags, entries }));
        }
        Ok(blocks)
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, key: &[u8]) -> Option<&Packed> {
        let (_, block) = self.by_start.get_prev(key)?;
        Some(&block.entries[block.position(key)?])
    }

    /// Returns the entries whose memory `other` does not share.
    #[cfg(feature = "node")]
    pub fn not_shared_with<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Packed> {
        let changed_blocks = self.by_start.iter().filter(|(start, block)| {
            !other.by_start.get(*start).is_some_and(|theirs| Arc::ptr_eq(block, theirs))
        });
        changed_blocks.flat_map(|(_, block)| &block.entries).filter(|entry| {
            // An entry contains its key, so equal addresses mean the same entry.
            let key = entry.key_bytes();
            !other.get(key).is_some_and(|theirs| std::ptr::eq(key, theirs.key_bytes()))
        })
    }

    /// Stores an entry, and returns the one that had its key.
    pub fn insert(&mut self, entry: Packed) -> Option<Packed> {
        if self.by_start.is_empty() {
            self.by_start.insert(Arc::default(), Arc::default());
        }
        let key = entry.key_bytes();
        let (_, block) = self.by_start.get_prev_mut(key).expect("no key precedes the first block");
        let block = Arc::make_mut(block);
        if let Some(position) = block.position(key) {
            return Some(std::mem::replace(&mut block.entries[position], entry));
        }

        // Keys often come in ascending order.
        let position = match block.entries.last() {
            Some(last) if last.key_bytes() < key => block.entries.len(),
            _ => block.entries.partition_point(|other| other.key_bytes() < key),
        };
        block.tags.insert(position, tag(key));
        block.entries.insert(position, entry);
        self.len += 1;
        if reaches!(block.entries.len(), BLOCK_KEYS_MAX) {
            let half = block.entries.len() / 2;
            let upper =
                Block { tags: block.tags.split_off(half), entries: block.entries.split_off(half) };
            self.by_start.insert(upper.entries[0].key_bytes().into(), Arc::new(upper));
        }
        None
    }

    pub fn remove(&mut self, key: &[u8]) -> Option<Packed> {
        let (start, block) = self.by_start.get_prev_mut(key)?;
        let position = block.position(key)?;
        let block = Arc::make_mut(block);
        block.tags.remove(position);
        let removed = block.entries.remove(position);
        self.len -= 1;

        // Dissolve a small block. Its range then belongs to the block before it.
        if block.entries.len() <= limit!(BLOCK_KEYS_MAX) / 4 && !start.is_empty() {
            let (start, rest) = (Arc::clone(start), std::mem::take(&mut block.entries));
            self.by_start.remove(&start);
            self.len -= rest.len();
            for entry in rest {
                self.insert(entry);
            }
        }
        Some(removed)
    }

    /// Returns the entries from `from` on, in key order.
    pub fn range<'a>(&'a self, from: Bound<&[u8]>) -> impl Iterator<Item = &'a Packed> + use<'a> {
        let (key, is_excluded) = match from {
            Bound::Included(key) => (key, false),
            Bound::Excluded(key) => (key, true),
            Bound::Unbounded => (&[][..], false),
        };
        let precedes = |it: &Packed| it.key_bytes() < key || is_excluded && it.key_bytes() == key;
        let (start, skipped) = match self.by_start.get_prev(key) {
            Some((start, block)) => (Arc::clone(start), block.entries.partition_point(precedes)),
            None => (Arc::default(), 0),
        };
        self.by_start.range(start..).flat_map(|(_, block)| &block.entries).skip(skipped)
    }
}

impl Block {
    fn position(&self, key: &[u8]) -> Option<usize> {
        let wanted = tag(key);
        let mut entries = self.tags.iter().zip(&self.entries);
        entries.position(|(tag, entry)| *tag == wanted && entry.key_bytes() == key)
    }
}

fn tag(key: &[u8]) -> u8 {
    xxh3_64(key) as u8
}

/// Equal entries can lie in different blocks, for example after a snapshot.
impl PartialEq for Blocks {
    fn eq(&self, other: &Self) -> bool {
        self.range(Bound::Unbounded).eq(other.range(Bound::Unbounded))
    }
}

impl Eq for Blocks {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::core::kv::wire::{encode_key, encode_record};
    use crate::core::kv::{QualifiedKey, Record};
    use crate::core::types::clock::UnixMillis;
    use crate::core::types::codec::Writer;
    use crate::core::types::entry::Version;
    use crate::core::types::value::{Encoded, Value};

    fn key(number: u64) -> QualifiedKey {
        QualifiedKey::from_checked(&format!("a\0{number}"))
    }

    /// Returns a record whose value is small or large, with or without a deadline.
    fn record(key: &QualifiedKey, revision: u64) -> Arc<Record> {
        let value = Encoded::new(&Value::from("v".repeat(revision as usize % 1_100))).unwrap();
        let deadline = revision.is_multiple_of(3).then_some(UnixMillis(revision << 40));
        Arc::new(Record::new(
            key,
            value,
            Version::Numbered { epoch: !revision, revision },
            deadline,
        ))
    }

    #[test]
    fn packed_entry_has_the_encoding_and_hash_of_its_record() {
        for revision in 0..1_100 {
            let (key, mut expected) = (key(revision), Writer::new());
            let record = record(&key, revision);
            encode_key(&mut expected, &key);
            encode_record(&mut expected, &record);
            let packed = Packed::new(&key, Arc::clone(&record));
            for _before_and_after_a_borrow in 0..2 {
                let mut actual = Writer::new();
                packed.encode(&mut actual);
                assert_eq!(actual.as_slice(), expected.as_slice());
                assert_eq!((packed.encoded_len(), packed.hash()), (expected.len(), record.hash()));
                assert_eq!(packed.kept_record(), &record);
                assert_eq!(packed, Packed::new(&key, Arc::clone(&record)));
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn blocks_and_their_clones_match_a_sorted_map(
            numbers in proptest::collection::vec(0..400_u64, 3_000),
        ) {
            let (mut blocks, mut map, mut clones) = (Blocks::default(), BTreeMap::new(), Vec::new());
            for (step, number) in (0_u64..).zip(numbers) {
                let (key, only_removes) = (key(number), (800..2_400).contains(&step));
                let entry = Packed::new(&key, record(&key, step));
                let key = key.as_bytes().to_vec();
                prop_assert_eq!(blocks.get(&key), map.get(&key));
                for from in [Bound::Included(&key[..]), Bound::Excluded(&key[..])] {
                    let expected = map.range::<[u8], _>((from, Bound::Unbounded)).map(|(_, it)| it);
                    prop_assert!(blocks.range(from).take(3).eq(expected.take(3)));
                }
                if only_removes {
                    prop_assert_eq!(blocks.remove(&key), map.remove(&key));
                } else {
                    prop_assert_eq!(blocks.insert(entry.clone()), map.insert(key, entry));
                }
                prop_assert_eq!(blocks.len(), map.len());
                prop_assert!(blocks.by_start.len() <= 1 + map.len() / 16);
                if step % 100 == 0 {
                    clones.push((blocks.clone(), map.clone()));
                }
            }
            for (blocks, map) in clones {
                prop_assert!(blocks.range(Bound::Unbounded).eq(map.values()));
                let loaded = Blocks::from_sorted(map.values().cloned().map(Ok::<_, ()>)).unwrap();
                prop_assert!(map.iter().all(|(key, entry)| loaded.get(key) == Some(entry)));
                prop_assert!(loaded == blocks && loaded.len() == map.len());
            }
        }
    }
}
