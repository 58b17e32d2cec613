//! Hash trie: detects whether two maps are equal, and finds the keys in which they differ.
//!
//! The 64-bit hash of its key determines where an entry is: the hexadecimal digits are the path from the
//! root. The hash of a node is the XOR of the hashes of all entries below it. Two replicas compare the
//! hashes of their roots, then those of the children where they differ, down to single keys.
//!
//! Other replicas see a node with at most [`LEAF_KEYS_MAX`] entries as a leaf, and every other node as a
//! branch with sixteen children. The shape therefore depends only on the contents. In memory, the trie
//! uses larger buckets of entries, and branches with four children (`trie_node.rs`). That saves memory,
//! and copies less when a clone changes. Nodes that exist only for other replicas are computed on request.
//!
//! Equal maps have equal hashes. Different maps may have equal hashes by accident, which is extremely
//! unlikely, or through an attack, against which the hashes offer no protection.

use std::hash::{Hash, Hasher};
use std::ops::RangeInclusive;

use triomphe::Arc;

use super::entry::{Entry, HashedEntry};
use super::trie_node::{BITS_PER_LEVEL, Changes, Content, Node, SubtreeStats, child_index};
use crate::core::kv::QualifiedKey;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::limits::exceeds;

/// Number of children per branch when replicas compare their Merkle tries: one per hex digit.
pub const FANOUT: usize = 16;

/// Maximum number of keys that a replica lists when it describes a subtree to a peer.
///
/// It describes a larger subtree by the hashes of the subtree's children instead.
const LEAF_KEYS_MAX: u32 = 8;

const KEY_HASH_BITS: u8 = 64;

/// Number of bits in a hexadecimal digit of a key hash.
const BITS_PER_DIGIT: u8 = 4;

/// Maximum depth of the hash trie: the number of hexadecimal digits in the hash of a key.
const DEPTH_MAX: u8 = KEY_HASH_BITS / BITS_PER_DIGIT;

const ROOT_DEPTH: u8 = 0;

/// Merkle tree that contains the entries of a map, arranged by the hashes of their keys. Cloning is O(1).
///
/// Two replicas compare the hashes of subtrees to find the keys in which they differ.
#[derive(Clone, Debug, Default)]
pub struct Trie {
    root: Arc<Node>,
}

/// Path from the root of the Merkle trie to a subtree, as a sequence of hex digits.
///
/// For example, the path "AB" leads to all entries whose key hashes start with 0xAB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TriePath {
    /// Depth of the node, which is the length of its hash prefix in hexadecimal digits.
    depth: u8,
    /// Hex digits of the path, padded with zeros: the path "AB" is `0xAB00_0000_0000_0000`.
    prefix: u64,
}

/// Description of one Merkle trie node, which a replica sends to a peer for comparison.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TrieNode {
    /// Inner node of the trie, with one hash for each child. An empty child has the hash 0.
    Branch(Box<[u128; FANOUT]>),
    /// Small subtree of the trie, described by the list of all its keys.
    Leaf(Vec<QualifiedKey>),
}

/// Result of looking up a key hash prefix in the trie: the deepest node that covers the prefix.
enum EnclosingNode<'a> {
    /// Trie node that holds all entries with the searched hash prefix, and no other entries.
    Exact(&'a Node),
    /// Leaf of the trie that holds all entries with the searched hash prefix, and perhaps others.
    WithOtherEntries(&'a Node),
}

impl Trie {
    /// Inserts, replaces or removes one key's entry in the trie.
    ///
    /// An insert has no `old` entry, and a removal has no `new` entry.
    pub(super) fn replace(&mut self, old: Option<&HashedEntry<'_>>, new: Option<&HashedEntry<'_>>) {
        if let Some(entry) = new.or(old) {
            Node::update_entry(&mut self.root, entry.key_hash, old, new, ROOT_DEPTH);
        }
    }

    /// Returns the stored entry that has the same key as `entry`.
    pub(super) fn entry_with_same_key(&self, entry: &Entry) -> Option<&Entry> {
        self.root.find(entry.key_bytes(), entry.key_hash(), ROOT_DEPTH)
    }

    /// Returns the root hash, which combines the hashes of all entries.
    #[must_use]
    pub fn root(&self) -> u128 {
        self.root.stats.hash()
    }

    /// Returns the combined hash of all entries in the subtree at `path`.
    #[must_use]
    pub fn hash(&self, path: TriePath) -> u128 {
        self.subtree_stats(path).hash()
    }

    /// Returns the entries in the subtree at `path`, sorted by key hash.
    #[must_use]
    pub fn entries(&self, path: TriePath) -> Vec<&Entry> {
        let mut entries = match self.enclosing_node(path) {
            EnclosingNode::Exact(node) => node.entries(),
            EnclosingNode::WithOtherEntries(node) => entries_with_prefix(node, path),
        };
        entries.sort_by_cached_key(|entry| (entry.key_hash(), entry.key_bytes()));
        entries
    }

    /// Describes the subtree at `path`, unless its hash equals another replica's `other_hash`.
    #[must_use]
    pub fn node_if_different(&self, path: TriePath, other_hash: u128) -> Option<TrieNode> {
        let subtree = self.subtree_stats(path);
        if subtree.hash() == other_hash {
            return None;
        }

        // Describe a small subtree by its keys, and a large subtree by the hashes of its children.
        if !exceeds!(subtree.entry_count, LEAF_KEYS_MAX) || path.depth == DEPTH_MAX {
            let keys = self.entries(path).into_iter().map(Entry::key).collect();
            return Some(TrieNode::Leaf(keys));
        }
        let hashes: Box<[_]> = path.children().into_iter().map(|child| self.hash(child)).collect();
        Some(TrieNode::Branch(hashes.try_into().expect("a branch has 16 children")))
    }

    pub(super) fn tombstones_len(&self) -> usize {
        self.root.stats.tombstone_count as usize
    }

    /// Returns the first `count_max` tombstones whose key hashes are in a range, sorted by key hash.
    pub(super) fn tombstones(
        &self,
        key_hashes: RangeInclusive<u64>,
        count_max: usize,
    ) -> Vec<Entry> {
        // Search from the root, which covers all hashes.
        let root_range = 0..=u64::MAX;
        let mut found = Vec::new();
        self.root.collect_tombstones(&key_hashes, root_range, count_max, &mut found);

        // The search adds whole leaves, so it may have found too many.
        found.truncate(count_max);
        found
    }

    /// Returns the entries that were removed and added since an older version of this trie.
    pub(super) fn changes_since<'a>(&'a self, old: &'a Self) -> Changes<'a> {
        let mut changes = Changes::default();
        Node::collect_changes(&old.root, &self.root, ROOT_DEPTH, &mut changes);
        changes
    }

    /// Returns the combined hash and the count of the entries in the subtree at `path`.
    fn subtree_stats(&self, path: TriePath) -> SubtreeStats {
        match self.enclosing_node(path) {
            EnclosingNode::Exact(node) => node.stats,
            EnclosingNode::WithOtherEntries(node) => {
                SubtreeStats::from_entries(entries_with_prefix(node, path).into_iter())
            }
        }
    }

    /// Descends the trie along `path` as far as possible, and returns the node that it reaches.
    fn enclosing_node(&self, path: TriePath) -> EnclosingNode<'_> {
        // Follow the path from the root. Each level uses the next few bits to pick a child.
        let level_count = path.prefix_bits() / BITS_PER_LEVEL;
        let mut node = &*self.root;
        for level in 0..level_count {
            match &node.content {
                Content::Branch(children) => node = &children[child_index(path.prefix, level)],
                // We reached a leaf before the path ended, so it may hold other entries as well.
                Content::Bucket(_) => return EnclosingNode::WithOtherEntries(node),
            }
        }
        EnclosingNode::Exact(node)
    }
}

fn entries_with_prefix(node: &Node, path: TriePath) -> Vec<&Entry> {
    let mut entries = node.entries();
    entries.retain(|entry| path.is_prefix_of(entry.key_hash()));
    entries
}

/// Two `Trie`s are equal if they have the same root hash and the same number of entries.
impl PartialEq for Trie {
    fn eq(&self, other: &Self) -> bool {
        self.root() == other.root() && self.root.stats.entry_count == other.root.stats.entry_count
    }
}

impl Eq for Trie {}

impl Hash for Trie {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.root().hash(state);
    }
}

impl TriePath {
    pub(super) const ROOT: Self = Self { depth: 0, prefix: 0 };

    /// Returns the length of this trie path in bits. Each hex digit of the path has 4 bits.
    const fn prefix_bits(self) -> u8 {
        self.depth * BITS_PER_DIGIT
    }

    fn is_prefix_of(self, key_hash: u64) -> bool {
        if self.depth == 0 {
            return true;
        }
        let suffix_bits = KEY_HASH_BITS - self.prefix_bits();
        (key_hash >> suffix_bits) == (self.prefix >> suffix_bits)
    }

    /// Returns the 16 paths one level further down the trie, or none at the maximum depth.
    pub(super) fn children(self) -> Vec<Self> {
        if self.depth == DEPTH_MAX {
            return Vec::new();
        }

        // Each child appends one hex digit to the prefix: "AB" has the children "AB0" to "ABF". The
        // digits fill the `u64` from the left, and the remaining bits are padding.
        let child_depth = self.depth + 1;
        let padding_bits = KEY_HASH_BITS - BITS_PER_DIGIT * child_depth;
        let append_digit =
            |digit: u64| Self { depth: child_depth, prefix: self.prefix | (digit << padding_bits) };
        (0x0..=0xf).map(append_digit).collect()
    }

    pub(super) fn encode(self, writer: &mut Writer) {
        writer.byte(self.depth);
        writer.fixed(self.prefix);
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        // A path is a hash prefix of `depth` hex digits, padded with zeros to 64 bits. For example,
        // the path "AB" has depth 2 and the prefix 0xAB00_0000_0000_0000.
        let depth = reader.byte("a depth")?;
        let prefix = reader.fixed("digits of a path")?;
        if depth > DEPTH_MAX {
            return Err(reader.expected("a path"));
        }

        // Require the padding to be all zeros, so that each path has only one encoding.
        let padding_bits = KEY_HASH_BITS - BITS_PER_DIGIT * depth;
        if prefix.trailing_zeros() < u32::from(padding_bits) {
            return Err(reader.expected("a path"));
        }
        Ok(Self { depth, prefix })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::core::crdt::TrieComparison;
    use crate::core::crdt::test_entries::{author, key, stamp};

    const NODES_PER_REQUEST_MAX: usize = 256;
    const EMPTY_HASH: u128 = 0;

    const OLD_TIME_MS: u64 = 1;
    const NEW_TIME_MS: u64 = 2;

    fn entry_for_key(key_number: u64, time_ms: u64) -> Entry {
        let counter = key_number + 1;
        Entry::delete(&key(key_number), stamp(author(1), time_ms), counter)
    }

    /// Builds a test trie with one tombstone for each number. The number determines the key.
    fn trie_with_keys(key_numbers: impl IntoIterator<Item = u64>) -> Trie {
        let mut trie = Trie::default();
        for key_number in key_numbers {
            trie.replace(None, Some(&entry_for_key(key_number, OLD_TIME_MS).hashed()));
        }
        trie
    }

    /// Removes a key from a trie, and returns its entry.
    fn remove(trie: &mut Trie, key_number: u64) -> Entry {
        let old =
            trie.entry_with_same_key(&entry_for_key(key_number, OLD_TIME_MS)).unwrap().clone();
        trie.replace(Some(&old.hashed()), None);
        old
    }

    /// Replaces the stored entry of a key by `new`, and returns the old entry.
    fn swap_entry(trie: &mut Trie, new: &Entry) -> Entry {
        let old = trie.entry_with_same_key(new).unwrap().clone();
        trie.replace(Some(&old.hashed()), Some(&new.hashed()));
        old
    }

    /// Returns all nodes of the trie that contain at least one entry, each with its path.
    fn non_empty_nodes(trie: &Trie) -> Vec<(TriePath, TrieNode)> {
        let mut nodes = Vec::new();
        let mut paths_to_visit = vec![TriePath::ROOT];
        while let Some(path) = paths_to_visit.pop() {
            // Skip empty nodes.
            let Some(node) = trie.node_if_different(path, EMPTY_HASH) else { continue };
            if matches!(node, TrieNode::Branch(_)) {
                paths_to_visit.extend(path.children());
            }
            nodes.push((path, node));
        }
        nodes
    }

    #[test]
    fn equal_contents_have_equal_tries_after_any_changes() {
        let expected = trie_with_keys(0..500);
        let mut changed = trie_with_keys((0..2_000).rev());
        assert_ne!(expected, changed);

        // Remove the entries that the expected trie does not contain.
        for key_number in 500..2_000 {
            remove(&mut changed, key_number);
        }
        assert_eq!(expected, changed);
        assert_eq!(non_empty_nodes(&expected), non_empty_nodes(&changed));

        // Replace an entry, then put the old entry back.
        let old = swap_entry(&mut changed, &entry_for_key(7, NEW_TIME_MS));
        assert_ne!(expected.root(), changed.root());
        swap_entry(&mut changed, &old);
        assert_eq!(expected, changed, "replacing an entry can be undone");

        // Remove all remaining entries.
        for key_number in 0..500 {
            remove(&mut changed, key_number);
        }
        assert_eq!(changed, Trie::default());
        assert_eq!(changed.root(), EMPTY_HASH);
        assert_eq!(expected.entries(TriePath::ROOT).len(), 500, "the other trie is unchanged");
    }

    #[test]
    fn small_nodes_are_leaves_and_large_nodes_are_branches() {
        for key_count in [1, 8, 9, 40, 700] {
            let trie = trie_with_keys(0..key_count);
            let mut keys_in_leaves = 0;
            for (path, node) in non_empty_nodes(&trie) {
                let entries = trie.entries(path);
                match node {
                    // A node with up to 8 entries is a leaf, which lists their keys.
                    TrieNode::Leaf(keys) => {
                        assert!(keys.len() <= 8);
                        let expected: Vec<_> = entries.iter().map(|entry| entry.key()).collect();
                        assert_eq!(keys, expected);
                        keys_in_leaves += keys.len() as u64;
                    }
                    // A larger node is a branch. Its hash is the XOR of the hashes of all
                    // entries below it, and therefore also the XOR of its children's hashes.
                    TrieNode::Branch(child_hashes) => {
                        assert!(entries.len() > 8);
                        let entry_hashes = entries.iter().map(|entry| entry.hashed().entry_hash);
                        let entries_xor = entry_hashes.fold(0, |xor, hash| xor ^ hash);
                        let children_xor = child_hashes.iter().fold(0_u128, |xor, hash| xor ^ hash);
                        assert_eq!(children_xor, entries_xor);
                        assert_eq!(trie.hash(path), entries_xor);
                    }
                }
            }
            assert_eq!(keys_in_leaves, key_count);
        }
    }

    #[test]
    fn changes_since_returns_removed_and_added_entries() {
        // Remove one entry, and overwrite another.
        let old = trie_with_keys(0..3_000);
        let mut new = old.clone();
        let (key_to_remove, key_to_overwrite) = (5, 6);
        let removed = remove(&mut new, key_to_remove);
        let replacement = entry_for_key(key_to_overwrite, NEW_TIME_MS);
        let overwritten = swap_entry(&mut new, &replacement);

        let mut changes = new.changes_since(&old);
        changes.removed.sort_by_key(|entry| entry.key());
        assert_eq!(changes.removed, [&removed, &overwritten]);
        assert_eq!(changes.added, [&replacement]);

        // Filling an empty trie adds all entries.
        let empty = Trie::default();
        let filling = old.changes_since(&empty);
        assert_eq!(filling.removed.len(), 0);
        assert_eq!(filling.added.len(), 3_000);

        // Emptying a trie removes all entries.
        let emptying = empty.changes_since(&old);
        assert_eq!(emptying.removed.len(), 3_000);
        assert_eq!(emptying.added.len(), 0);
    }

    #[test]
    fn tombstones_are_sorted_by_key_hash() {
        // All test entries are tombstones.
        let trie = trie_with_keys(0..1_000);
        assert_eq!(trie.tombstones_len(), 1_000);

        // Searching the whole range of hashes returns every entry of the trie, in order.
        let no_limit = usize::MAX;
        let all = trie.tombstones(0..=u64::MAX, no_limit);
        assert!(all.is_sorted_by_key(Entry::key_hash));
        assert!(all.iter().eq(trie.entries(TriePath::ROOT)));

        // A range of hashes includes both ends, and the result can be limited.
        let hashes = all[100].key_hash()..=all[200].key_hash();
        assert_eq!(trie.tombstones(hashes.clone(), no_limit), all[100..=200]);
        assert_eq!(trie.tombstones(hashes, 7), all[100..107]);
    }

    /// Returns the nodes of `trie` whose hashes differ from the given hashes.
    fn differing_nodes(trie: &Trie, hashes: Vec<(TriePath, u128)>) -> Vec<(TriePath, TrieNode)> {
        let node_if_different = |(path, hash)| Some((path, trie.node_if_different(path, hash)?));
        hashes.into_iter().filter_map(node_if_different).collect()
    }

    #[test]
    fn comparison_finds_different_keys_in_few_rounds() {
        // Only the local trie has the keys 0, 1 and 2. Only the remote trie has the key 70,000.
        let local = trie_with_keys(0..20_000);
        let remote = trie_with_keys((3..20_000).chain([70_000]));
        let mut differing_keys = Vec::new();
        let mut rounds = 0;
        let mut node_count = 0;

        let mut comparison = TrieComparison::new();
        while !comparison.is_over() {
            // In each round, we send the hashes of some local trie nodes, and get back the remote
            // trie nodes that differ.
            let request = comparison.next_nodes(&local, NODES_PER_REQUEST_MAX);
            rounds += 1;
            node_count += request.len();
            let response = differing_nodes(&remote, request);

            // Branches in the response lead to another round. Leaves reveal the differing keys.
            let remote_leaves = comparison.handle_nodes(&local, NODES_PER_REQUEST_MAX, response);
            for (path, remote_keys) in remote_leaves {
                let local_keys: BTreeSet<_> =
                    local.entries(path).into_iter().map(Entry::key).collect();
                let remote_keys = BTreeSet::from_iter(remote_keys);
                differing_keys.extend(local_keys.symmetric_difference(&remote_keys).cloned());
            }
        }
        differing_keys.sort();
        assert_eq!(differing_keys, [0, 1, 2, 70_000].map(key));

        // Each round descends one level. With 16 children per node, 6 levels are plenty for 20,000
        // keys. On each level, we compare at most one node for each of the 4 differing keys.
        assert!(rounds <= 6, "{rounds} rounds");
        assert!(node_count <= 6 * 4, "{node_count} nodes compared");
    }

    #[test]
    fn comparison_ignores_a_duplicate_node() {
        // The tries differ in three keys, and are large enough that their roots have children.
        let local = trie_with_keys(0..300);
        let remote = trie_with_keys(3..300);

        // A comparison first waits for the remote root, which differs from the local root.
        let mut comparison = TrieComparison::new();
        let local_root_hash = local.hash(TriePath::ROOT);
        let remote_root = remote.node_if_different(TriePath::ROOT, local_root_hash).unwrap();
        let root_once = vec![(TriePath::ROOT, remote_root.clone())];
        let root_twice = vec![(TriePath::ROOT, remote_root.clone()), (TriePath::ROOT, remote_root)];

        // Receiving the remote root twice has the same effect as receiving it once.
        let mut with_duplicate = comparison.clone();
        comparison.handle_nodes(&local, NODES_PER_REQUEST_MAX, root_once);
        with_duplicate.handle_nodes(&local, NODES_PER_REQUEST_MAX, root_twice);
        assert_eq!(with_duplicate, comparison);

        // The root wasn't simply ignored, or the comparison would be over.
        assert!(!comparison.is_over());
    }
}
