//! Compares the hash tries of two replicas, to find the keys in which they differ.
//!
//! The replica that compares sends the hashes of some nodes of its trie, beginning with the root. The
//! other replica returns those nodes that have a different hash in its own trie. The comparison then
//! continues with their children, down to the leaves, which contain the keys.

use std::collections::BTreeSet;

use super::trie::{Trie, TrieNode, TriePath};
use crate::core::kv::QualifiedKey;

/// Comparison of this replica's hash trie with that of another replica, to find keys that differ.
///
/// It starts at the root and follows the nodes whose hashes differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TrieComparison {
    /// Stack of the trie nodes that may differ between the two replicas, and must still be compared.
    pending_paths: Vec<TriePath>,
}

impl TrieComparison {
    /// Creates a comparison of two Merkle tries, in which only the root is waiting to be compared.
    #[must_use]
    pub fn new() -> Self {
        Self { pending_paths: vec![TriePath::ROOT] }
    }

    /// Returns the paths and local hashes of up to `count_max` subtrees to compare next.
    #[must_use]
    pub fn next_nodes(&self, trie: &Trie, count_max: usize) -> Vec<(TriePath, u128)> {
        let next_paths = self.pending_paths.iter().rev().take(count_max);
        next_paths.map(|path| (*path, trie.hash(*path))).collect()
    }

    /// Handles a peer's reply to the subtree hashes from [`TrieComparison::next_nodes`].
    ///
    /// The reply contains the peer's trie nodes that differ. Returns the path and the keys of each
    /// leaf among them. `request_size_max` must equal the limit given to `next_nodes`.
    pub fn handle_nodes(
        &mut self,
        local_trie: &Trie,
        request_size_max: usize,
        differing_nodes: Vec<(TriePath, TrieNode)>,
    ) -> Vec<(TriePath, Vec<QualifiedKey>)> {
        // We're comparing our Merkle trie with a remote one. We sent the hashes at some paths, and
        // got back the remote trie nodes that differ.
        let mut requested_paths = self.take_paths_of_last_request(request_size_max);

        let mut differing_leaves = Vec::new();
        for (path, node) in differing_nodes {
            // Ignore unrequested and duplicate nodes.
            let was_requested = requested_paths.remove(&path);
            if !was_requested {
                continue;
            }
            match node {
                TrieNode::Leaf(remote_keys) => differing_leaves.push((path, remote_keys)),
                TrieNode::Branch(remote_hashes) => {
                    // Descend into the children whose hashes differ.
                    for (child, remote_hash) in path.children().into_iter().zip(*remote_hashes) {
                        if local_trie.hash(child) != remote_hash {
                            self.pending_paths.push(child);
                        }
                    }
                }
            }
        }
        differing_leaves
    }

    fn take_paths_of_last_request(&mut self, count_max: usize) -> BTreeSet<TriePath> {
        // A request consists of the paths on top of the stack. They stay on the stack until the
        // response arrives, in case we have to resend the request.
        let remaining = self.pending_paths.len().saturating_sub(count_max);
        self.pending_paths.drain(remaining..).collect()
    }

    /// Returns true once the two Merkle tries have been compared completely.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.pending_paths.is_empty()
    }
}
