//! Member lists. The CRDT replicas start when there is a first list, and then use each later one.

use std::sync::Arc;

use super::ReplicaDriver;
use crate::clock::Now;
use crate::crdt::{MemberList, StartOptions};
use crate::gossip::ReplicaKind;
use crate::node::replica_driver::persister::begin_empty_replica;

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

        // A node without a persister has no replicas, so it needs no member list.
        let Some(persister) = &mut self.persister else { return };

        // Saving the first list starts our replicas, so we wait until we're a member. After that,
        // we save every list, even one that removes us.
        let is_member = view.list.members.contains(&self.context.own_id);
        let was_removed = !is_member && persister.has_ever_been_member();
        if is_member || was_removed {
            persister.save_member_list(&view.list);
        }
    }

    /// Passes the member list on disk to this node's two CRDT replicas (durable and volatile).
    /// Starts them first if they are not running yet.
    pub(super) fn use_member_list_on_disk(&mut self) {
        // The replicas may only use a member list once it's on disk. If there is no such list, or
        // they already use it, we have nothing to do.
        let Some(persister) = &self.persister else { return };
        let Some(list_on_disk) = persister.member_list_on_disk().cloned() else { return };
        if self.member_list_in_use.as_ref() == Some(&list_on_disk) {
            return;
        }

        // The replicas can't run without a member list, so we start them when we get the first one.
        let now = self.now();
        let is_first_list = self.member_list_in_use.is_none();
        if is_first_list {
            self.start_replicas(&list_on_disk, now);
        }
        self.member_list_in_use = Some(list_on_disk);
        self.pass_member_list_to_replicas(now);
    }

    /// Starts the volatile and the durable replica.
    fn start_replicas(&mut self, members: &MemberList, now: Now) {
        // A node has two replicas: a volatile one in memory, and a durable one on disk.
        let volatile_options = self.start_options(ReplicaKind::Volatile, members);
        let durable_options = self.start_options(ReplicaKind::Durable, members);

        // The volatile replica starts empty, and gets its data from the other members.
        let volatile_replica = begin_empty_replica(volatile_options);
        self.gossip_node.start(ReplicaKind::Volatile, volatile_replica, now);

        // The durable replica starts now if it is ready, or else once its new log is on disk.
        if let Some(durable_replica) = self.persister_mut().start_replica_if_ready(durable_options)
        {
            self.gossip_node.start(ReplicaKind::Durable, durable_replica, now);
        }
    }

    fn start_options(&self, kind: ReplicaKind, members: &MemberList) -> StartOptions {
        StartOptions {
            member: self.context.own_id,
            number: self.context.start_number,
            members: members.clone(),
            // Timestamps below this limit were reserved by earlier runs, and must not be reused.
            reserved: self.timestamp_limit_on_disk(),
            is_durable: kind == ReplicaKind::Durable,
            options: self.context.options.crdt,
        }
    }

    /// Passes the current member list to the running replicas.
    pub(super) fn pass_member_list_to_replicas(&mut self, now: Now) {
        if let Some(list) = &self.member_list_in_use {
            self.gossip_node.set_list(list, now);
        }
        // The majority of the members decides which namespaces are durable, and may have changed.
        self.decide_durability();
    }
}
