//! Member lists. The CRDT replicas start when there is a first list, and then use each later one.

use std::sync::Arc;

use super::Task;
use crate::clock::Now;
use crate::crdt::{Incarnation, MemberList, Replica, StartOptions};
use crate::gossip::ReplicaKind;

impl Task {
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
        self.node.set_seeds(seeds);

        // The CRDT replicas use a member list only when it is on disk. They start when this node
        // becomes a member, and must also learn of its removal.
        let Some(persister) = &mut self.persister else { return };
        let is_member = members.list.members.contains(&self.context.own_id);
        let was_removed = !is_member && persister.was_member();
        if is_member || was_removed {
            persister.save_member_list(&members.list);
        }
    }

    /// Gives the replicas the member list that is on disk, if it has changed. The first list starts
    /// them.
    pub(super) fn use_saved_member_list(&mut self) {
        // The epoch of a list grows with each change; 0 means that there is no list yet.
        let Some(persister) = &self.persister else { return };
        let list = persister.durable_metadata.member_list.clone();
        let is_unchanged = self.member_list.as_ref() == Some(&list);
        if list.epoch == 0 || is_unchanged {
            return;
        }

        let now = self.now();
        let previous_list = self.member_list.replace(list.clone());
        if previous_list.is_none() {
            self.start_replicas(&list, now);
        }
        self.apply_member_list(now);
    }

    /// Starts the replicas with the first member list.
    fn start_replicas(&mut self, list: &MemberList, now: Now) {
        // Each namespace is either on disk or only in memory, so the node has two replicas. New
        // writes get only timestamps after `reserved`, so that none repeats after a restart.
        let Some(persister) = &mut self.persister else { return };
        let parameters = |is_durable| StartOptions {
            member: self.context.own_id,
            number: self.context.start_number,
            members: list.clone(),
            reserved: persister.durable_metadata.reserved_until,
            is_durable,
            options: self.context.options.crdt,
        };
        let (volatile, durable) = (parameters(false), parameters(true));

        // The volatile replica always starts empty, and gets its data from other members.
        let volatile = Replica::begin(volatile, None, Incarnation(0));
        self.node.start(ReplicaKind::Volatile, volatile, now);

        // The durable replica joins gossip now if the disk has all of its data. Otherwise, it
        // begins a new log, and joins only when the start of this log is on disk.
        if let Some(replica) = persister.start(durable) {
            self.node.start(ReplicaKind::Durable, replica, now);
        }
    }

    /// Passes the current member list to the running replicas.
    ///
    /// The members also decide together whether each namespace is durable, so this node repeats the
    /// decision.
    pub(super) fn apply_member_list(&mut self, now: Now) {
        if let Some(list) = &self.member_list {
            self.node.set_list(list, now);
        }
        self.decide_durability();
    }
}
