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
        let members = self.context.members.borrow_and_update().clone();
        self.context.links.set_cluster(members.cluster);

        // Gossip looks for other nodes at seed addresses. As seeds, we use the join addresses from
        // our configuration, and the addresses of all members.
        let mut seeds: Vec<Arc<str>> = Vec::new();
        if let Some(network) = &self.context.options.network {
            seeds.extend(network.join.iter().map(|address| Arc::from(address.as_str())));
        }
        seeds.extend(members.addresses.values().map(Arc::clone));
        self.gossip_node.set_seeds(seeds);

        // The rest is only for the CRDT replicas. A node that runs without them has no persister.
        let Some(persister) = &mut self.persister else { return };

        // Save the member list. The replicas start using it once it is on disk. If we're not in the
        // list, we either haven't joined yet or were removed. Our replicas must learn of a removal.
        let is_member = members.list.members.contains(&self.context.own_id);
        let was_removed = !is_member && persister.has_ever_been_member();
        if is_member || was_removed {
            persister.save_member_list(&members.list);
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

        // The volatile replica always begins empty, and gets its data from the other members.
        self.gossip_node.start(ReplicaKind::Volatile, begin_empty_replica(volatile_options), now);

        // The durable replica usually resumes from its log at once. If the persister must first
        // write a new log, it returns None, and `handle_disk_event` starts the replica afterwards.
        if let Some(durable_replica) = self.persister_mut().start_replica(durable_options) {
            self.gossip_node.start(ReplicaKind::Durable, durable_replica, now);
        }
    }

    fn start_options(&self, kind: ReplicaKind, members: &MemberList) -> StartOptions {
        StartOptions {
            member: self.context.own_id,
            // The number of this start of the node. It lets members tell this run from earlier
            // runs.
            number: self.context.start_number,
            members: members.clone(),
            // The time at which the replica's clock starts. Earlier runs only used timestamps below
            // the limit on disk, so starting there ensures that no timestamp repeats.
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
