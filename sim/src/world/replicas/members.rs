//! Changes of the member list.
//!
//! In production, the list comes from Raft's log. Here, it comes from the simulator: from the
//! faults, or from the operator of the Raft cluster if there is one. Each change creates a list
//! with the next *epoch*, a number that grows with each change.
//!
//! Every node receives the newest list after a delay of its own, saves it, and uses it from then
//! on. The process of a removed node continues for a while, whether the node has received the new
//! list or not.

use std::collections::BTreeSet;

use plimsoll::crdt::{MemberId, MemberList};
use plimsoll::gossip::ReplicaKind;

use super::ReplicaPart;
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::replica_workload::REPLICA_KINDS;
use crate::rng::Rng;
use crate::world::disk_faults::POWER_FAILURE_SEED;
use crate::world::events::ReplicaEvent;
use crate::world::gossip_packet::host_of_member;
use crate::world::host::Host;
use crate::world::node_set::NodeSet;
use crate::world::run::WHOLE_CLUSTER;

/// Smallest number of members that a removal may leave.
pub(super) const MEMBERS_MIN: usize = 2;
/// Shortest delay until a node receives a new member list, in microseconds.
const SHORTEST_LIST_DELAY_US: u64 = 1_000;
/// Delays until a node receives a new member list, in microseconds. Each node draws one.
const LIST_DELAYS_US: [u64; 5] = [SHORTEST_LIST_DELAY_US, 30_000, 500_000, 3_000_000, 10_000_000];
/// Retry interval for delivering a member list to a node that is paused, in microseconds.
const LIST_RETRY_US: u64 = 500_000;
/// Delay between the addition of a member and its start, in microseconds.
const NEW_MEMBER_START_DELAY_US: u64 = 200_000;
/// Possible delays between the removal of a member and the end of its process, in microseconds.
const STOP_DELAYS_US: [u64; 3] = [1_000_000, 6_000_000, 20_000_000];
/// Value mixed into the random seed when we pick how long a removed member keeps running.
///
/// It makes this choice independent of other random choices.
const STOP_DELAY_SALT: u64 = 1;

/// Determines how long each node has to wait for a new member list.
#[derive(Clone, Copy, Debug)]
pub(super) enum MemberListDelays {
    /// Each node receives the new member list after a random delay.
    Random,
    /// The `early_nodes` receive the new member list immediately, and all others after `late_ms`.
    Fixed { early_nodes: NodeSet, late_ms: u64 },
}

impl ReplicaPart<'_> {
    /// Creates the next member list, and schedules its arrival at each node.
    pub(super) fn set_members(&mut self, members: BTreeSet<MemberId>, delays: MemberListDelays) {
        let epoch = self.replicas.member_list.epoch + 1;
        self.replicas.member_hosts = members.iter().copied().map(host_of_member).collect();
        self.replicas.member_list = MemberList { epoch, members };

        // A write that only a removed member had is now lost, so our checks must stop expecting it.
        for replica_kind in REPLICA_KINDS {
            self.replicas.write_checkers[replica_kind]
                .forget_lost_writes(&self.replicas.member_hosts);
        }

        // Each host receives the list after its own delay, so the hosts disagree for a while.
        for host_index in self.hosts.indexes() {
            let delay_us = self.member_list_arrival_delay_us(host_index, delays);
            self.run.schedule_after(delay_us, ReplicaEvent::ReceiveMemberList { host_index });
        }
        self.run.record_text(WHOLE_CLUSTER, "the list of members changes", epoch);
    }

    /// Returns the delay until a node receives the newest member list, in microseconds.
    fn member_list_arrival_delay_us(&self, host_index: u8, delays: MemberListDelays) -> u64 {
        match delays {
            MemberListDelays::Fixed { early_nodes, .. } if early_nodes.contains(host_index) => {
                SHORTEST_LIST_DELAY_US
            }
            MemberListDelays::Fixed { late_ms, .. } => late_ms * 1_000,
            MemberListDelays::Random => {
                // All hosts get the same generator. To give each its own delay, host 0 uses the
                // first random number, host 1 the second, and so on.
                let mut rng = self.rng_for_member_list(self.replicas.member_list.epoch);
                for _earlier_host in 0..host_index {
                    rng.next();
                }
                rng.pick(&LIST_DELAYS_US)
            }
        }
    }

    /// Returns the random number generator for one membership change.
    ///
    /// `epoch` is the version number of the member list that the change creates.
    pub(super) fn rng_for_member_list(&self, epoch: u64) -> Rng {
        let membership_change_id = Subject::Joint { n: u32::try_from(epoch).expect("fits in u32") };
        self.run.rng_for(membership_change_id)
    }

    /// Passes the newest member list to a node, which first saves the list on its disk.
    pub(super) fn receive_newest_member_list(&mut self, host_index: u8) {
        let newest_list = &self.replicas.member_list;
        let host = &mut self.hosts[host_index];
        if host.replicas.disk.list_epoch() == newest_list.epoch {
            return;
        }

        // A node that is down, or whose disk has failed, gets the list after its next start.
        if !host.runs_replicas() || host.replicas.disk.has_failed() {
            return;
        }

        if host.is_paused() {
            self.run.schedule_after(LIST_RETRY_US, ReplicaEvent::ReceiveMemberList { host_index });
            return;
        }

        // The node saves the list before it uses it, so that a restart cannot undo the change.
        host.replicas.disk.persister_mut().save_member_list(newest_list);
        self.schedule_replica_write(host_index);
    }

    /// Returns true if a simulated computer is unused, so that a new member can start on it.
    pub(super) fn can_add_member(&self, host_index: u8) -> bool {
        // The process of a removed member keeps running for a while.
        !self.replicas.member_hosts.contains(&host_index) && !self.hosts[host_index].runs_replicas()
    }

    /// Adds a member with an empty disk to the cluster, on an unused simulated computer.
    pub(super) fn add_replica_member(&mut self, host_index: u8) {
        self.reset_host_for_new_member(host_index);
        let mut members = self.replicas.member_list.members.clone();
        members.insert(self.hosts[host_index].member_id());
        self.change_members(members, MemberListDelays::Random);
        self.run.schedule_start(host_index, NEW_MEMBER_START_DELAY_US);
    }

    /// Returns true if a node is a member, and enough other members would remain without it.
    pub(super) fn can_remove_member(&self, host_index: u8) -> bool {
        self.replicas.member_hosts.contains(&host_index)
            && self.replicas.member_hosts.len() > MEMBERS_MIN
    }

    /// Removes a member for good.
    pub(super) fn remove_replica_member(&mut self, host_index: u8, delays: MemberListDelays) {
        let mut members = self.replicas.member_list.members.clone();
        members.remove(&self.hosts[host_index].member_id());
        self.change_members(members, delays);

        // The removed node keeps running for a while, and may not know of its removal.
        let seed = self.rng_for_member_list(self.replicas.member_list.epoch).next();
        let stop_delay_us = Rng::for_purpose(seed, STOP_DELAY_SALT).pick(&STOP_DELAYS_US);
        self.run.schedule_after(stop_delay_us, ReplicaEvent::StopRemovedMember { host_index });
    }

    /// Updates the CRDT member list to match the intended members of the Raft cluster.
    pub(crate) fn follow_raft_membership(&mut self) {
        let raft_hosts = self.hosts.iter().filter(|host| host.raft.should_be_member);
        let raft_members = raft_hosts.map(Host::member_id);
        let crdt_members = &self.replicas.member_list.members;
        let are_equal = raft_members.clone().count() == crdt_members.len()
            && raft_members.clone().all(|member| crdt_members.contains(&member));
        if !are_equal {
            self.change_members(raft_members.collect(), MemberListDelays::Random);
        }
    }

    /// Changes the members of a running cluster.
    ///
    /// A change during a network partition is counted in the test coverage report.
    pub(super) fn change_members(&mut self, members: BTreeSet<MemberId>, delays: MemberListDelays) {
        let is_partitioned = self.network.has_cuts();
        if is_partitioned {
            self.run.coverage.count_situation(Situation::ChangeInPartition);
        }
        self.set_members(members, delays);
    }

    /// Stops a removed member and erases its disk, unless a new member has taken over its host.
    pub(super) fn stop_removed_member(&mut self, host_index: u8) {
        if !self.replicas.member_hosts.contains(&host_index) {
            self.crash(host_index, POWER_FAILURE_SEED, None);
            self.reset_host_for_new_member(host_index);
        }
    }

    fn reset_host_for_new_member(&mut self, host_index: u8) {
        self.reset_replicas_for_new_member(host_index);
        // A start of the previous member may still be scheduled.
        self.run.cancel_scheduled_events(host_index);
    }

    /// Erases the replicas of a stopped host, and gives the host a new member id.
    pub(crate) fn reset_replicas_for_new_member(&mut self, host_index: u8) {
        self.record_data_loss(host_index, ReplicaKind::Durable);
        let host = &mut self.hosts[host_index];
        host.replicas.disk.erase();
        host.become_new_member();
    }
}
