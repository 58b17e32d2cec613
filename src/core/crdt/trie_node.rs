//! Nodes of the hash trie in memory; see `trie.rs`.
//!
//! A node is either a *branch* with four children, or a *bucket* with an unsorted list of entries. Each
//! level of branches consumes two bits of the key hash, beginning with the most significant bits. Clones of
//! a trie share their nodes, and a change copies only the nodes on its path.

use std::ops::RangeInclusive;

use triomphe::Arc;

use super::entry::{Entry, HashedEntry};
use crate::core::types::limits::{exceeds, limit};

/// Number of key hash bits that each level of the trie uses to choose a child.
pub(super) const BITS_PER_LEVEL: u8 = 2;

const CHILD_COUNT: usize = 1 << BITS_PER_LEVEL;

/// Maximum depth of the trie. At this depth, all 64 bits of the key hash are used up.
const DEPTH_MAX: u8 = 64 / BITS_PER_LEVEL;

/// Maximum number of entries in a bucket (a leaf of the trie). A fuller bucket is split.
const BUCKET_ENTRIES_MAX: usize = 32;

/// Minimum number of entries in the subtree of a branch. A smaller subtree collapses into one leaf.
const BRANCH_ENTRIES_MIN: u32 = 16;

/// Number of entries by which the capacity of a full bucket grows.
const BUCKET_GROWTH: usize = 4;

/// Node of the Merkle trie. The key hashes of all entries below one node share a prefix.
#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    pub stats: SubtreeStats,
    pub content: Content,
}

/// Content of a trie node: a leaf has entries, and a branch has child nodes.
#[derive(Clone, Debug)]
pub(super) enum Content {
    /// Leaf with an unsorted list of entries.
    Bucket(Vec<Entry>),
    /// Child nodes, selected by the next two bits of the key hash.
    Branch([Arc<Node>; CHILD_COUNT]),
}

/// Combined hash and counts of all entries in a subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SubtreeStats {
    /// XOR of the 128-bit hashes of all entries in the subtree, as `[high, low]`.
    ///
    /// A single `u128` would force 16-byte alignment, and so make each node larger.
    hash_halves: [u64; 2],
    /// Number of entries, including tombstones.
    pub entry_count: u32,
    pub tombstone_count: u32,
}

/// Differences between an old and a new version of a set of entries.
#[derive(Default)]
pub(super) struct Changes<'a> {
    /// Entries that only the old version has.
    pub removed: Vec<&'a Entry>,
    /// Entries that are in the new set of entries, but not in the old set.
    pub added: Vec<&'a Entry>,
}

impl Node {
    fn new_bucket(entries: Vec<Entry>) -> Self {
        Self {
            stats: SubtreeStats::from_entries(entries.iter()),
            content: Content::Bucket(entries),
        }
    }

    /// Inserts, replaces or removes the entry of one key in a subtree.
    pub fn update_entry(
        node: &mut Arc<Self>,
        key_hash: u64,
        to_remove: Option<&HashedEntry<'_>>,
        to_insert: Option<&HashedEntry<'_>>,
        depth: u8,
    ) {
        // Nodes are copy-on-write: `make_mut` copies this node if it is shared.
        let node = Arc::make_mut(node);

        // Each node keeps statistics about all entries below it.
        if let Some(new) = to_insert {
            node.stats.add(new);
        }
        if let Some(old) = to_remove {
            node.stats.remove(old);
        }

        // The entries themselves are in the leaves, called buckets. Descend to the key's bucket.
        match &mut node.content {
            Content::Branch(children) => {
                let child = &mut children[child_index(key_hash, depth)];
                Self::update_entry(child, key_hash, to_remove, to_insert, depth + 1);
                // Collapse a small subtree into one bucket, to save memory.
                if node.stats.entry_count < limit!(BRANCH_ENTRIES_MIN) {
                    node.content = Content::Bucket(node.entries().into_iter().cloned().collect());
                }
            }
            Content::Bucket(entries) => {
                let old_entry = to_remove.map(|old| old.entry);
                let new_entry = to_insert.map(|new| new.entry);
                replace_in_bucket(entries, old_entry, new_entry);
                if exceeds!(entries.len(), BUCKET_ENTRIES_MAX) && depth < DEPTH_MAX {
                    node.content = split_bucket(entries, depth);
                }
            }
        }
    }

    /// Looks up a key in this node's subtree. `depth` is the node's distance from the root.
    pub fn find(&self, key: &[u8], key_hash: u64, depth: u8) -> Option<&Entry> {
        match &self.content {
            Content::Bucket(entries) => entries.iter().find(|entry| entry.key_bytes() == key),
            Content::Branch(children) => {
                children[child_index(key_hash, depth)].find(key, key_hash, depth + 1)
            }
        }
    }

    /// Returns all entries in this node's subtree, in any order.
    pub fn entries(&self) -> Vec<&Entry> {
        let mut entries = Vec::with_capacity(self.stats.entry_count as usize);
        self.collect_entries(&mut entries);
        entries
    }

    fn collect_entries<'a>(&'a self, found: &mut Vec<&'a Entry>) {
        match &self.content {
            Content::Bucket(entries) => found.extend(entries),
            Content::Branch(children) => {
                children.iter().for_each(|child| child.collect_entries(found));
            }
        }
    }

    /// Finds the tombstones in this subtree whose key hashes are in `search_range`.
    ///
    /// It appends them to `found` in hash order, and stops once `found` has `wanted_count` or more.
    pub fn collect_tombstones(
        &self,
        search_range: &RangeInclusive<u64>,
        node_range: RangeInclusive<u64>,
        wanted_count: usize,
        found: &mut Vec<Entry>,
    ) {
        // This node holds the entries whose key hashes are in `node_range`. Skip it if that is
        // outside the search range, if it has no tombstones, or if we've already found enough.
        let is_outside_search =
            node_range.end() < search_range.start() || node_range.start() > search_range.end();
        if is_outside_search || self.stats.tombstone_count == 0 || found.len() >= wanted_count {
            return;
        }

        match &self.content {
            Content::Branch(children) => {
                for (index, child) in children.iter().enumerate() {
                    let child_range = child_hash_range(&node_range, index);
                    child.collect_tombstones(search_range, child_range, wanted_count, found);
                }
            }
            Content::Bucket(entries) => {
                let is_match = |entry: &&Entry| {
                    entry.is_tombstone() && search_range.contains(&entry.key_hash())
                };
                let mut tombstones: Vec<_> = entries.iter().filter(is_match).collect();
                tombstones.sort_by_cached_key(|entry| entry.key_hash());
                // This may exceed `wanted_count`. The caller cuts off the excess.
                found.extend(tombstones.into_iter().cloned());
            }
        }
    }

    /// Compares the old and the new version of a subtree, and adds the differences to `changes`.
    pub fn collect_changes<'a>(
        old: &'a Arc<Self>,
        new: &'a Arc<Self>,
        depth: u8,
        changes: &mut Changes<'a>,
    ) {
        // Skip unchanged subtrees, which both versions share.
        if Arc::ptr_eq(old, new) {
            return;
        }
        if let (Content::Branch(old_children), Content::Branch(new_children)) =
            (&old.content, &new.content)
        {
            for (old_child, new_child) in old_children.iter().zip(new_children) {
                Self::collect_changes(old_child, new_child, depth + 1, changes);
            }
            return;
        }

        // At least one version has no children, so look up each entry in the other version. The
        // lookup needs our depth in the trie, to know which bits of the key hash select a child.
        let removed = old.entries().into_iter().filter(|entry| !new.contains(entry, depth));
        changes.removed.extend(removed);
        let added = new.entries().into_iter().filter(|entry| !old.contains(entry, depth));
        changes.added.extend(added);
    }

    /// Returns true if this subtree contains `entry`, compared by pointer rather than by content.
    fn contains(&self, entry: &Entry, depth: u8) -> bool {
        match &self.content {
            Content::Bucket(entries) => entries.iter().any(|stored| stored.ptr_eq(entry)),
            Content::Branch(children) => {
                children[child_index(entry.key_hash(), depth)].contains(entry, depth + 1)
            }
        }
    }
}

impl Default for Content {
    fn default() -> Self {
        Self::Bucket(Vec::new())
    }
}

impl SubtreeStats {
    pub fn from_entries<'a>(entries: impl Iterator<Item = &'a Entry>) -> Self {
        let mut stats = Self::default();
        entries.for_each(|entry| stats.add(&entry.hashed()));
        stats
    }

    pub const fn hash(self) -> u128 {
        let [high, low] = self.hash_halves;
        ((high as u128) << 64) | low as u128
    }

    fn add(&mut self, entry: &HashedEntry<'_>) {
        self.xor_hash(entry.entry_hash);
        self.entry_count += 1;
        self.tombstone_count += u32::from(entry.fields.is_tombstone());
    }

    fn remove(&mut self, entry: &HashedEntry<'_>) {
        // A second XOR removes the entry from the combined hash.
        self.xor_hash(entry.entry_hash);
        self.entry_count -= 1;
        self.tombstone_count -= u32::from(entry.fields.is_tombstone());
    }

    const fn xor_hash(&mut self, entry_hash: u128) {
        let combined = self.hash() ^ entry_hash;
        self.hash_halves = [(combined >> 64) as u64, combined as u64];
    }
}

/// Removes `old` from an unsorted list of entries if given, and inserts `new` if given.
fn replace_in_bucket(entries: &mut Vec<Entry>, old: Option<&Entry>, new: Option<&Entry>) {
    // An insert has no `old` entry, and a removal has no `new` one. `old` must be in this bucket.
    let old_index = old.map(|old| {
        let index = entries.iter().position(|entry| entry.ptr_eq(old));
        index.expect("the trie contains all entries of the map")
    });
    match (old_index, new) {
        (Some(index), Some(new)) => entries[index] = new.clone(),
        (Some(index), None) => {
            entries.swap_remove(index);
        }
        (None, Some(new)) => {
            // Grow in small steps, because doubling the capacity would waste memory.
            if entries.len() == entries.capacity() {
                entries.reserve_exact(BUCKET_GROWTH);
            }
            entries.push(new.clone());
        }
        (None, None) => {}
    }
}

/// Turns an overfull bucket (a leaf of the trie) into a branch with smaller buckets below it.
fn split_bucket(entries: &mut Vec<Entry>, depth: u8) -> Content {
    let mut child_entries: [Vec<Entry>; CHILD_COUNT] = Default::default();
    for entry in entries.drain(..) {
        child_entries[child_index(entry.key_hash(), depth)].push(entry);
    }
    Content::Branch(child_entries.map(|entries| Arc::new(Node::new_bucket(entries))))
}

/// Returns the index of the child to follow for `key_hash`, in a trie branch at `depth`.
///
/// The root has depth 0.
pub(super) const fn child_index(key_hash: u64, depth: u8) -> usize {
    // Each level consumes the next bits of the hash, beginning with the most significant bits.
    let remaining_bits = 64 - BITS_PER_LEVEL * (depth + 1);
    (key_hash >> remaining_bits) as usize % CHILD_COUNT
}

/// Returns the range of key hashes that one child of a trie branch covers.
fn child_hash_range(parent_range: &RangeInclusive<u64>, child_index: usize) -> RangeInclusive<u64> {
    // The children divide the parent's range into equal parts. The range is inclusive, so
    // `end - start` is one less than its size. Rounding up makes up for that.
    let child_size = (parent_range.end() - parent_range.start()).div_ceil(CHILD_COUNT as u64);
    let first = parent_range.start() + child_size * child_index as u64;
    first..=first + (child_size - 1)
}
