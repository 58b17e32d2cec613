//! Queries of the [`WriteLog`] that only `cargo madsim`, the simulation of the production node,
//! needs.

use plimsoll::crdt::{Author, WriteId, WriteIdSet};

use super::WriteLog;

impl WriteLog {
    /// Returns the identity under which a node's replica writes, or None if it was never observed.
    pub fn author_at(&self, node: u8) -> Option<Author> {
        self.observed_replicas[usize::from(node)].author
    }

    pub fn received_at(&self, node: u8) -> &WriteIdSet {
        &self.observed_replicas[usize::from(node)].received_writes
    }

    /// Returns true if the replica of `node` has not joined, and `source` has data for it.
    pub fn could_join_through(&self, node: u8, source: u8) -> bool {
        let [node, source] = [node, source].map(|it| &self.observed_replicas[usize::from(it)]);
        !node.serves_clients
            && source.serves_clients
            && node.epoch == source.epoch
            && !source.entries.is_empty()
    }

    /// Returns the number of writes that only the replica on this node has.
    pub fn count_unreplicated(&self, node: u8) -> usize {
        let node = usize::from(node);
        let is_only_on_node = |id: WriteId| {
            let mut other_nodes = (0..self.observed_replicas.len()).filter(|other| *other != node);
            self.observed_replicas[node].has_received(id)
                && !other_nodes.any(|other| self.observed_replicas[other].has_received(id))
        };
        self.writes.keys().filter(|id| is_only_on_node(**id)).count()
    }

    /// Returns the number of writes received from other nodes, summed over all replicas.
    pub fn count_merged(&self) -> usize {
        let mut merged_count = 0;
        for (node, replica) in self.observed_replicas.iter().enumerate() {
            for (id, write) in &self.writes {
                let is_from_other_node = usize::from(write.node) != node;
                if is_from_other_node && replica.has_received(*id) {
                    merged_count += 1;
                }
            }
        }
        merged_count
    }
}
