//! Member lists. The CRDT replicas start when there is a first list, and then use each later one.

use std::sync::Arc;

use super::ReplicaDriver;
use crate::clock::Now;
use crate::crdt::{MemberList, Replica, StartOptions};
use crate::gossip::ReplicaKind;
use crate::node::replica_driver::persister::NO_PREVIOUS_INCARNATION;

impl ReplicaDriver {
    /// Handles a change of the cluster's members or their addresses, which Raft has reported.
    pub(super) fn update_members(&mut self) {
        let members = self.context.members.borrow_and_update().clone();
        self.context.links.set_cluster(members.cluster);

        // Gossip looks for other nodes at these addresses.
        let mut seeds: Vec<Arc<str>> = Vec::new();
        if let Some(network) = &self.context.options.network {
            seeds.extend(network.join.iter().map(|address| Arc::from(address.as_str())));
        }
        seeds.extend(members.addresses.values().map(Arc::clone));
        self.gossip.set_seeds(seeds);

        // Save the new member list if this node is in it, or has been removed from it.
        // The replicas get the list when it is on disk.
        let Some(persister) = &mut self.persister else { return };
        let is_member = members.list.members.contains(&self.context.own_id);
        if is_member || persister.has_ever_been_member() {
            persister.save_member_list(&members.list);
        }
    }

    /// Passes the saved member list to the replicas, and starts the replicas if they are not
    /// running.
    pub(super) fn use_saved_member_list(&mut self) {
        let Some(persister) = &self.persister else { return };
        let Some(saved_list) = persister.durable_member_list().cloned() else { return };
        if self.member_list.as_ref() == Some(&saved_list) {
            return;
        }

        let now = self.now();
        let are_replicas_started = self.member_list.is_some();
        if !are_replicas_started {
            self.start_replicas(&saved_list, now);
        }
        self.member_list = Some(saved_list);
        self.apply_member_list(now);
    }

    /// Starts the volatile and the durable replica.
    fn start_replicas(&mut self, members: &MemberList, now: Now) {
        let Some(persister) = &mut self.persister else { return };
        let volatile_options = StartOptions {
            member: self.context.own_id,
            // The node's restart counter.
            number: self.context.start_number,
            members: members.clone(),
            // Timestamps up to this time may have been used before the restart.
            reserved: persister.durable_metadata.reserved_until,
            is_durable: false,
            options: self.context.options.crdt,
        };
        let durable_options = StartOptions { is_durable: true, ..volatile_options.clone() };

        // The volatile replica cannot resume: it begins empty, and gets its data from other members.
        let saved_state = None;
        let volatile = Replica::begin(volatile_options, saved_state, NO_PREVIOUS_INCARNATION);
        self.gossip.start(ReplicaKind::Volatile, volatile, now);

        // If the durable replica needs a new log, it joins gossip later, when that log is on disk.
        if let Some(durable) = persister.start_replica(durable_options) {
            self.gossip.start(ReplicaKind::Durable, durable, now);
        }
    }

    /// Passes the current member list to the running replicas.
    pub(super) fn apply_member_list(&mut self, now: Now) {
        if let Some(list) = &self.member_list {
            self.gossip.set_list(list, now);
        }
        // The majority of the members decides which namespaces are durable, and may have changed.
        self.decide_durability();
    }
}
