//! Hash trie: detects whether two maps are equal, and finds the keys in which they differ.
//!
//! The 64-bit hash of its key determines where an entry is: the hexadecimal digits are the path from the
//! root. The hash of a node is the XOR of the hashes of all entries below it. Two replicas compare the
//! hashes of their roots, then those of the children where they differ, down to single keys.
//!
//! Other replicas see a node with at most [`LEAF_KEYS_MAX`] entries as a leaf, and every other node as a
//! branch with sixteen children. The shape therefore depends only on the contents. In memory, the trie
//! uses larger blocks of entries, and branches with four children (`trie_node.rs`). That saves memory,
//! and copies less when a clone changes. Nodes that exist only for other replicas are computed on request.
//!
//! Equal maps have equal hashes. Different maps may have equal hashes by accident, which is extremely
//! unlikely, or through an attack, against which the hashes offer no protection.

use std::hash::{Hash, Hasher};
use std::ops::RangeInclusive;

use triomphe::Arc;

use super::entry::{Entry, HashedEntry};
use super::trie_node::{Content, Node, Totals, child_index};
use crate::codec::{DecodeError, Reader, Writer};
use crate::kv::QualifiedKey;

/// Number of children of a branch of the hash trie, in messages between replicas.
///
/// In memory, the branches have fewer children.
pub const FANOUT: usize = 16;

/// Maximum number of keys in a leaf of the hash trie, in messages between replicas.
///
/// If more keys have the same hash, the leaf contains all of them.
const LEAF_KEYS_MAX: u32 = 8;

/// Maximum depth of the hash trie: the number of hexadecimal digits in the hash of a key.
const DEPTH_MAX: u8 = 16;

/// Tree that contains the entries of a map, sorted by the hashes of their keys. Cloning is O(1).
///
/// Each node has a hash of all entries below it. By these hashes, two replicas find the keys in which they
/// differ.
#[derive(Clone, Debug, Default)]
pub struct Trie {
    root: Arc<Node>,
}

/// Path from the root of a hash trie to a node: the first hexadecimal digits of the key hashes below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TriePath {
    /// Number of digits.
    depth: u8,
    /// Hexadecimal digits of the key hashes, one for each level, beginning with the most significant one.
    ///
    /// The digits after the first `depth` ones are 0.
    digits: u64,
}

/// Node of the hash trie, sent to a replica whose own node has a different hash.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TrieNode {
    /// Hashes of the children, or 0 for an empty child.
    Branch(Box<[u128; FANOUT]>),
    /// Keys of all entries below the node.
    Leaf(Vec<QualifiedKey>),
}

impl Trie {
    /// Replaces the entry `old` by `new`, an entry of the same key.
    ///
    /// If `old` is None, `new` is added. If `new` is None, `old` is removed.
    pub(super) fn replace(&mut self, old: Option<&HashedEntry<'_>>, new: Option<&HashedEntry<'_>>) {
        if let Some(entry) = new.or(old) {
            Node::replace(&mut self.root, entry.key_hash, old, new, 0);
        }
    }

    /// Returns the entry with the same key as the given one.
    pub(super) fn same_key(&self, entry: &Entry) -> Option<&Entry> {
        self.root.find(entry.key_bytes(), entry.key_hash(), 0)
    }

    /// Returns the hash of all entries.
    #[must_use]
    pub fn root(&self) -> u128 {
        self.root.totals.hash()
    }

    /// Returns the hash of the entries below a path.
    #[must_use]
    pub fn hash(&self, path: TriePath) -> u128 {
        self.totals(path).hash()
    }

    /// Returns the entries whose key hashes begin with the digits of a path, sorted by key hash.
    #[must_use]
    pub fn entries(&self, path: TriePath) -> Vec<&Entry> {
        // The node in memory may also contain entries of other paths.
        let mut entries = self.node_in_memory(path).node.entries();
        entries.retain(|entry| path.contains(entry.key_hash()));
        entries.sort_by_cached_key(|entry| (entry.key_hash(), entry.key_bytes()));
        entries
    }

    /// Returns a node of this trie, or None if the node has the hash `other_hash` too.
    ///
    /// Another replica has sent the hash, which is that of the same node in its own trie. If the hashes are
    /// equal, both tries contain the same entries below the node.
    #[must_use]
    pub fn node_if_different(&self, path: TriePath, other_hash: u128) -> Option<TrieNode> {
        // Another replica compares its entries with those of this one. Both have a hash trie of their
        // entries. Equal hashes of a node show that the entries below it are equal, too.
        let totals = self.totals(path);
        if totals.hash() == other_hash {
            return None;
        }
        // The keys themselves are sent once there are only a few.
        if totals.entries <= LEAF_KEYS_MAX || path.depth == DEPTH_MAX {
            let entries = self.entries(path);
            return Some(TrieNode::Leaf(entries.into_iter().map(Entry::key).collect()));
        }
        let hashes: Box<[_]> = path.children().into_iter().map(|child| self.hash(child)).collect();
        Some(TrieNode::Branch(hashes.try_into().expect("a branch has 16 children")))
    }

    /// Returns the number of tombstones: deleted keys, and expired values whose memory was freed.
    pub(super) fn tombstones_len(&self) -> usize {
        self.root.totals.tombstones as usize
    }

    /// Returns the first `count_max` tombstones (markers of deleted keys) whose key hashes are in a range.
    ///
    /// They are sorted by key hash.
    pub(super) fn tombstones(
        &self,
        key_hashes: RangeInclusive<u64>,
        count_max: usize,
    ) -> Vec<Entry> {
        let mut found = Vec::new();
        self.root.find_tombstones(&key_hashes, 0..=u64::MAX, count_max, &mut found);
        found.truncate(count_max);
        found
    }

    /// Returns the entries that only the older trie `old` has, and those that only this one has.
    ///
    /// Nodes that both tries share in memory are skipped.
    pub(super) fn changes_since<'a>(&'a self, old: &'a Self) -> (Vec<&'a Entry>, Vec<&'a Entry>) {
        let mut only_old = Vec::new();
        let mut only_new = Vec::new();
        Node::difference(&old.root, &self.root, 0, &mut only_old, &mut only_new);
        (only_old, only_new)
    }

    /// Returns the hash and number of the entries below a path.
    fn totals(&self, path: TriePath) -> Totals {
        let NodeInMemory { node, is_exact } = self.node_in_memory(path);
        if is_exact {
            return node.totals;
        }
        // The node also contains entries of other paths, so the totals must be computed.
        let entries = node.entries().into_iter();
        Totals::of_all(entries.filter(|entry| path.contains(entry.key_hash())))
    }

    /// Returns the node that stores all entries below a path.
    ///
    /// Few entries are not worth a node of their own. A larger node then stores them together with entries
    /// of other paths.
    fn node_in_memory(&self, path: TriePath) -> NodeInMemory<'_> {
        // The path consists of hexadecimal digits. In memory, a branch has only 4 children instead of 16, so
        // each digit takes two levels.
        let mut node = &*self.root;
        for depth in 0..2 * path.depth {
            let Content::Branch(children) = &node.content else {
                // This node has no children. It also contains the entries of other paths.
                return NodeInMemory { node, is_exact: false };
            };
            node = &children[child_index(path.digits, depth)];
        }
        NodeInMemory { node, is_exact: true }
    }
}

/// Result of a search for the node that stores all entries below a path of the trie.
struct NodeInMemory<'a> {
    node: &'a Node,
    /// False if the node also contains other entries than those searched for. The caller must ignore them.
    is_exact: bool,
}

/// Two tries are equal if they have the same hash and the same number of entries.
impl PartialEq for Trie {
    fn eq(&self, other: &Self) -> bool {
        self.root() == other.root() && self.root.totals.entries == other.root.totals.entries
    }
}

impl Eq for Trie {}

impl Hash for Trie {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.root().hash(state);
    }
}

impl TriePath {
    /// Returns true if a key with this hash is below the path: the hash begins with the same digits.
    fn contains(self, key_hash: u64) -> bool {
        if self.depth == 0 {
            return true;
        }
        let unused_bits = 64 - 4 * u32::from(self.depth);
        key_hash >> unused_bits == self.digits >> unused_bits
    }

    /// Returns the paths of the 16 children. A path with all digits of a key hash has none.
    pub(super) fn children(self) -> Vec<Self> {
        if self.depth == DEPTH_MAX {
            return Vec::new();
        }
        // A path consists of the first digits of a 64-bit hash, beginning at the most significant bits. Each
        // child adds a digit of 4 bits after them.
        let depth = self.depth + 1;
        let shift = 64 - 4 * u32::from(depth);
        (0..FANOUT as u64)
            .map(|digit| Self { depth, digits: self.digits | digit << shift })
            .collect()
    }

    pub(super) fn encode(self, writer: &mut Writer) {
        writer.byte(self.depth);
        writer.fixed(self.digits);
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let depth = reader.byte("a depth")?;
        let digits = reader.fixed("digits of a path")?;
        // The digits after the path must be 0, so that each path has only one encoding.
        let unused_digits = digits.checked_shl(4 * u32::from(depth)).unwrap_or(0);
        if depth > DEPTH_MAX || unused_digits != 0 {
            return Err(reader.expected("a path"));
        }
        Ok(Self { depth, digits })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::UnixMillis;
    use crate::crdt::{Author, Incarnation, MemberId, Stamp, TrieComparison};
    use crate::entry::Key;
    use crate::hlc::HybridTime;
    use crate::keyspace::Keyspace;

    /// Maximum number of trie nodes whose hashes a replica sends in one message of a comparison.
    const NODES_MAX: usize = 256;

    /// Returns the entry after the first write to the key with this number.
    fn entry(number: u64) -> Entry {
        entry_at(number, 1)
    }

    /// Returns the entry after a second write to the key with this number.
    fn newer_entry(number: u64) -> Entry {
        entry_at(number, 2)
    }

    fn entry_at(number: u64, wall: u64) -> Entry {
        let keyspace = Keyspace::new("k").unwrap();
        let key = QualifiedKey::new(&keyspace, &Key::new(&number.to_string()).unwrap());
        let author = Author { member: MemberId(1), incarnation: Incarnation(1) };
        let time = HybridTime { wall: UnixMillis(wall), logical: 0 };
        Entry::delete(&key, Stamp { time, author }, number + 1)
    }

    /// Returns a trie that contains the keys with these numbers.
    fn trie(numbers: impl IntoIterator<Item = u64>) -> Trie {
        let mut trie = Trie::default();
        for number in numbers {
            trie.replace(None, Some(&entry(number).hashed()));
        }
        trie
    }

    /// Removes a key from a trie, and returns its entry.
    fn remove(trie: &mut Trie, number: u64) -> Entry {
        let old = trie.same_key(&entry(number)).unwrap().clone();
        trie.replace(Some(&old.hashed()), None);
        old
    }

    /// Replaces the entry of a key by a new one, and returns the old one.
    fn replace(trie: &mut Trie, new: &Entry) -> Entry {
        let old = trie.same_key(new).unwrap().clone();
        trie.replace(Some(&old.hashed()), Some(&new.hashed()));
        old
    }

    /// Returns all nodes of a trie, in the form in which another replica receives them.
    fn all_nodes(trie: &Trie) -> Vec<(TriePath, TrieNode)> {
        // An empty node has the hash 0. Compared with that, all other nodes are different.
        let empty_hash = 0;
        let (mut paths, mut nodes) = (vec![TriePath::default()], Vec::new());
        while let Some(path) = paths.pop() {
            let Some(node) = trie.node_if_different(path, empty_hash) else { continue };
            if matches!(node, TrieNode::Branch(_)) {
                paths.extend(path.children());
            }
            nodes.push((path, node));
        }
        nodes
    }

    #[test]
    fn equal_contents_have_equal_tries_after_any_changes() {
        // The hash trie of a map must depend only on the entries, not on those that the map had before.
        let expected = trie(0..500);
        let mut changed = trie((0..2_000).rev());
        assert_ne!(expected, changed);

        // Remove the entries that the expected trie does not contain.
        for number in 500..2_000 {
            remove(&mut changed, number);
        }
        assert_eq!(expected, changed);
        assert_eq!(all_nodes(&expected), all_nodes(&changed));

        // Replace an entry, then put the old one back.
        let old = replace(&mut changed, &newer_entry(7));
        assert_ne!(expected.root(), changed.root());
        replace(&mut changed, &old);
        assert_eq!(expected, changed, "replacing an entry can be undone");

        for number in 0..500 {
            remove(&mut changed, number);
        }
        assert_eq!(changed, Trie::default());
        assert_eq!(changed.root(), 0);
        assert_eq!(expected.entries(TriePath::default()).len(), 500, "the other trie is unchanged");
    }

    #[test]
    fn node_with_few_keys_is_a_leaf() {
        // Replicas send each other nodes of their hash tries: a leaf with up to 8 keys, or a branch with the
        // hashes of its 16 children.
        for count in [1, 8, 9, 40, 700] {
            let trie = trie(0..count);
            let mut keys_in_leaves = 0;
            for (path, node) in all_nodes(&trie) {
                let entries = trie.entries(path);
                match node {
                    TrieNode::Leaf(keys) => {
                        assert!(keys.len() <= 8);
                        let expected: Vec<_> = entries.iter().map(|entry| entry.key()).collect();
                        assert_eq!(keys, expected);
                        keys_in_leaves += keys.len() as u64;
                    }
                    TrieNode::Branch(child_hashes) => {
                        assert!(entries.len() > 8);
                        // The hash of a node is the XOR of all entries below it, and of its children.
                        let of_entries =
                            entries.iter().fold(0, |all, entry| all ^ entry.hashed().write_hash);
                        let of_children = child_hashes.iter().fold(0_u128, |all, hash| all ^ hash);
                        assert_eq!(of_children, of_entries);
                        assert_eq!(trie.hash(path), of_entries);
                    }
                }
            }
            assert_eq!(keys_in_leaves, count);
        }
    }

    #[test]
    fn changes_are_the_entries_of_only_one_trie() {
        // `changes_since` returns the entries that only the old trie has, and those that only the new one has.
        // Remove one entry, and replace another one.
        let old = trie(0..3_000);
        let mut new = old.clone();
        let removed = remove(&mut new, 5);
        let replacement = newer_entry(6);
        let replaced = replace(&mut new, &replacement);

        let (mut only_old, only_new) = new.changes_since(&old);
        only_old.sort_by_key(|entry| entry.key());
        assert_eq!(only_old, [&removed, &replaced]);
        assert_eq!(only_new, [&replacement]);

        // Compared with an empty trie, all entries are new. In the other direction, all were removed.
        let empty = Trie::default();
        let (only_empty, only_old) = old.changes_since(&empty);
        assert_eq!((only_empty.len(), only_old.len()), (0, 3_000));
        let (only_old, only_empty) = empty.changes_since(&old);
        assert_eq!((only_old.len(), only_empty.len()), (3_000, 0));
    }

    #[test]
    fn tombstones_are_sorted_by_key_hash() {
        // All 1,000 entries are tombstones, which mark deleted keys.
        let trie = trie(0..1_000);
        assert_eq!(trie.tombstones_len(), 1_000);
        let all = trie.tombstones(0..=u64::MAX, usize::MAX);
        assert!(all.is_sorted_by_key(Entry::key_hash));
        assert!(all.iter().eq(trie.entries(TriePath::default())));

        // Both ends of a range of hashes are included, and its result can be limited.
        let (start, end) = (all[100].key_hash(), all[200].key_hash());
        assert_eq!(trie.tombstones(start..=end, usize::MAX), all[100..=200]);
        assert_eq!(trie.tombstones(start..=end, 7), all[100..107]);
    }

    #[test]
    fn comparison_finds_different_keys_in_few_rounds() {
        // The second trie lacks three keys of the first one, and has another one.
        let (first, second) = (trie(0..20_000), trie((3..20_000).chain([70_000])));
        let mut differing_keys = Vec::new();
        let (mut rounds, mut node_count) = (0, 0);

        // In each round, the first replica sends the hashes of some nodes. The second one returns those
        // nodes that differ in its trie. The comparison continues below them, down to the leaves.
        let mut comparison = TrieComparison::new();
        while !comparison.is_over() {
            let nodes = comparison.next_nodes(&first, NODES_MAX);
            rounds += 1;
            node_count += nodes.len();
            let mut differing_nodes = Vec::new();
            for (path, first_hash) in nodes {
                let node = second.node_if_different(path, first_hash);
                differing_nodes.extend(node.map(|node| (path, node)));
            }

            // `handle_nodes` returns the leaves among these nodes: the path of each, and the keys that
            // the second trie has there. Find the keys that only one of the tries contains.
            for (path, second_keys) in comparison.handle_nodes(&first, NODES_MAX, differing_nodes) {
                let first_keys: Vec<_> = first.entries(path).into_iter().map(Entry::key).collect();
                let only_first = first_keys.iter().filter(|key| !second_keys.contains(key));
                differing_keys.extend(only_first.cloned());
                let only_second = second_keys.iter().filter(|key| !first_keys.contains(key));
                differing_keys.extend(only_second.cloned());
            }
        }

        differing_keys.sort();
        let mut expected = [0, 1, 2, 70_000].map(|number| entry(number).key());
        expected.sort();
        assert_eq!(differing_keys, expected);
        assert!(rounds <= 6, "{rounds} rounds");
        assert!(node_count <= 24, "{node_count} nodes compared");
    }

    #[test]
    fn repeated_answer_is_ignored() {
        // Two replicas compare their hash tries, which differ in three keys. The first one sends the hash of
        // its root node, and the second one returns its own root node, because that has another hash.
        let (first, second) = (trie(0..300), trie(3..300));
        let mut comparison = TrieComparison::new();
        let (root, first_hash) = comparison.next_nodes(&first, NODES_MAX)[0];
        let answer = (root, second.node_if_different(root, first_hash).unwrap());

        // The same answer twice has the same effect as once.
        let mut comparison_with_repetition = comparison.clone();
        comparison.handle_nodes(&first, NODES_MAX, vec![answer.clone()]);
        comparison_with_repetition.handle_nodes(&first, NODES_MAX, vec![answer.clone(), answer]);
        assert_eq!(comparison_with_repetition, comparison);
        assert!(!comparison.is_over());
    }
}
