//! Member lists. The CRDT replicas start when there is a first list, and then use each later one.

use std::sync::Arc;

use super::{ReplicaDisk, ReplicaDriver};

/// Time for which a new node lets the leader remove the member of its name, in milliseconds.
const REPLACEMENT_MS_MAX: u64 = 5_000;

impl ReplicaDriver {
    /// Handles a change of the cluster's members or their addresses, which Raft has reported.
    pub(super) fn update_members(&mut self) {
        // Raft decides who the members are. Get its latest view of the cluster.
        let view = self.context.members.borrow_and_update().clone();
        self.context.links.set_cluster(view.cluster);

        // Gossip looks for other nodes at the configured join addresses and at those of all
        // members.
        let mut seeds: Vec<Arc<str>> = Vec::new();
        if let Some(network) = &self.context.options.network {
            seeds.extend(network.join.iter().map(|address| Arc::from(address.as_str())));
        }
        seeds.extend(view.addresses.values().map(Arc::clone));
        self.gossip_node.set_seeds(seeds);

        // A node without a disk has no replicas, so it needs no member list.
        let Some(ReplicaDisk { persister, .. }) = &mut self.disk else { return };

        // Saving the first list starts our replicas, so we wait until we're a member. After that,
        // we save every list, even one that removes us.
        let is_member = view.list.members.contains(&self.context.own_id);
        let was_removed = !is_member && persister.has_ever_been_member();

        // That removal would start the copy of the data again.
        let namesakes = view.names.values().filter(|name| **name == self.context.options.name);
        if is_member && namesakes.count() > 1 && !persister.has_ever_been_member() {
            let now_ms = self.context.monotonic_ms();
            if now_ms < *self.first_list_due_ms.get_or_insert(now_ms + REPLACEMENT_MS_MAX) {
                return;
            }
        }
        self.first_list_due_ms = None;
        if is_member || was_removed {
            persister.save_member_list(&view.list);
        }
    }
}
