//! Compares the hash tries of two replicas, to find the keys in which they differ.
//!
//! The replica that compares sends the hashes of some nodes of its trie, beginning with the root. The
//! other replica returns those nodes that have a different hash in its own trie. The comparison then
//! continues with their children, down to the leaves, which contain the keys.

use std::collections::BTreeSet;

use super::trie::{Trie, TrieNode, TriePath};
use crate::kv::QualifiedKey;

/// Comparison of this replica's hash trie with that of another replica, to find keys that differ.
///
/// It starts at the root and follows the nodes whose hashes differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TrieComparison {
    /// Paths of trie nodes that may differ on the two replicas, and are not compared yet.
    paths: Vec<TriePath>,
}

impl TrieComparison {
    /// Starts to compare the hash tries of two replicas, beginning at the root.
    #[must_use]
    pub fn new() -> Self {
        Self { paths: vec![TriePath::default()] }
    }

    /// Returns the next nodes to compare: their paths, and their hashes on this replica.
    #[must_use]
    pub fn next_nodes(&self, trie: &Trie, count_max: usize) -> Vec<(TriePath, u128)> {
        let next = self.paths.iter().rev().take(count_max);
        next.map(|path| (*path, trie.hash(*path))).collect()
    }

    /// Continues the comparison with the nodes that the other replica has returned.
    ///
    /// These are the nodes from the last [`TrieComparison::next_nodes`] that differ; `count_max` must be the
    /// same. Returns the leaves among them, with the keys that the other replica has there.
    pub fn handle_nodes(
        &mut self,
        trie: &Trie,
        count_max: usize,
        differing: Vec<(TriePath, TrieNode)>,
    ) -> Vec<(TriePath, Vec<QualifiedKey>)> {
        // Two replicas compare their hash tries, node by node. `paths` lists the nodes that are still to be
        // compared. The last `count_max` of them were sent to the other replica with their hashes. It has
        // returned the nodes that have another hash there, so all others are equal, and leave the list.
        let requested_start = self.paths.len().saturating_sub(count_max);
        let requested = self.paths.split_off(requested_start);
        let mut unanswered: BTreeSet<_> = requested.into_iter().collect();

        let mut leaves = Vec::new();
        for (path, node) in differing {
            // Ignore nodes that were not sent in this round, or that the answer contains twice.
            let is_expected = unanswered.remove(&path);
            if !is_expected {
                continue;
            }
            match node {
                TrieNode::Leaf(keys) => leaves.push((path, keys)),
                TrieNode::Branch(hashes) => {
                    // Continue with those children whose hashes differ.
                    for (child, other_hash) in path.children().into_iter().zip(*hashes) {
                        if trie.hash(child) != other_hash {
                            self.paths.push(child);
                        }
                    }
                }
            }
        }
        leaves
    }

    /// Returns true if the comparison is complete.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.paths.is_empty()
    }
}
