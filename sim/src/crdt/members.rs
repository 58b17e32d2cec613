//! Changes of the list of members.
//!
//! In production, Raft decides who is a member. Here, the simulator decides: each change creates a
//! list with the next *epoch*, a number that grows with each change. Every node receives the newest
//! list after a delay of its own, saves it, and uses it from then on. The process of a removed node
//! continues for a while, whether the node has received the new list or not.

use std::collections::BTreeSet;

use plimsoll::crdt::{MemberId, MemberList};
use plimsoll::gossip::ReplicaKind;
use plimsoll::raft::RaftId;

use super::{CrdtWorld, Event};
use crate::choices::Subject;
use crate::coverage::Mark;
use crate::invariants::Violation;
use crate::rng::Rng;
use crate::trace::EventKind;
use crate::world::host_of;

/// Delays after which nodes receive a new list of members.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ListDelays {
    /// Nodes that receive the new list of members almost at once, with one bit for each node.
    pub informed_nodes: u64,
    /// Delay in milliseconds after which all other nodes receive the new list of members. If 0,
    /// each node has a random delay.
    pub late_ms: u64,
}

impl CrdtWorld {
    /// Creates the next list of members, and schedules its arrival at each node.
    pub(super) fn set_members(&mut self, members: BTreeSet<MemberId>, delays: ListDelays) {
        // The simulator itself decides which nodes are members of the cluster. Each change creates
        // a new list of members with a greater *epoch*.
        let epoch = self.member_list.epoch + 1;
        self.listed_nodes = members.iter().map(|member| host_of(RaftId(member.0))).collect();
        self.member_list = MemberList { epoch, members };
        for write_log in &mut self.write_logs {
            write_log.forget_lost_writes(&self.listed_nodes);
        }

        // The nodes receive the list at different times, so some still use the previous one.
        for index in 0..u8::try_from(self.hosts.len()).expect("few nodes") {
            let arrival_us = self.run.now_us + self.list_delay_us(index, delays);
            self.queue.push(arrival_us, Event::ReceiveMemberList { host: index });
        }
        self.run.record_and_hash(None, EventKind::Word("the list of members changes"), epoch);
    }

    /// Returns the delay until a node receives the newest list of members, in microseconds.
    fn list_delay_us(&self, index: u8, delays: ListDelays) -> u64 {
        // When the members of the simulated cluster change, each node receives the new list of
        // members after a delay of its own. Some faults define which nodes receive it almost at
        // once, and after which time all others do.
        if delays.late_ms > 0 {
            let is_informed_at_once = delays.informed_nodes >> index & 1 == 1;
            let late_us = delays.late_ms * 1_000;
            return if is_informed_at_once { SHORTEST_LIST_DELAY_US } else { late_us };
        }

        // Otherwise, each delay is random. All nodes share the random numbers of this change, and
        // the first node uses the first number, the second node the second one, and so on.
        let n = u32::try_from(self.member_list.epoch).expect("few changes");
        let mut rng = self.run.rng_for(Subject::Joint { n });
        for _ in 0..index {
            rng.next();
        }
        rng.pick(&LIST_DELAYS_US)
    }

    /// Passes the newest list of members to a node, which first saves it on its disk.
    pub(super) fn receive_member_list(&mut self, index: u8) -> Result<(), Violation> {
        // The members of the simulated cluster have changed, and the new list of members arrives at
        // this node. A node that is down receives the list when it starts again.
        let host = &mut self.hosts[usize::from(index)];
        let has_list = host.metadata.member_list == self.member_list;
        if host.node.is_none() || host.disk_queue.has_failed || has_list {
            return Ok(());
        }
        if host.is_paused() {
            let retry = Event::ReceiveMemberList { host: index };
            self.queue.push(self.run.now_us + LIST_RETRY_US, retry);
            return Ok(());
        }

        // The replicas use the list once it is durable, so that a restart cannot bring back an
        // older one.
        let metadata = host.disk_queue.metadata.get_or_insert_with(|| host.metadata.clone());
        metadata.member_list = self.member_list.clone();
        self.schedule_disk_write(index);
        Ok(())
    }

    /// Adds a new member with an empty disk. Returns false if the node is already a member or still
    /// runs.
    pub(super) fn add_member(&mut self, index: u8) -> bool {
        // A simulated fault adds a member to the cluster. This host may still be in use, because
        // the process of a removed member runs on for a while.
        let host = &self.hosts[usize::from(index)];
        if self.listed_nodes.contains(&index) || host.node.is_some() {
            return false;
        }

        // An added member is always new, even if its host had a member before.
        self.replace_member(index);
        let mut members = self.member_list.members.clone();
        members.insert(self.hosts[usize::from(index)].member());
        self.count_membership_change();
        self.set_members(members, ListDelays::default());
        self.schedule_start(index, ADDED_STARTS_US);
        true
    }

    /// Removes a member for good. Returns false if the node is no member, or if too few would
    /// remain.
    pub(super) fn remove_member(&mut self, index: u8, delays: ListDelays) -> bool {
        // A simulated fault removes a member from the cluster.
        if !self.listed_nodes.contains(&index) || self.listed_nodes.len() <= MEMBERS_MIN {
            return false;
        }
        let mut members = self.member_list.members.clone();
        members.remove(&self.hosts[usize::from(index)].member());
        self.count_membership_change();
        self.set_members(members, delays);

        // The process of the removed member runs on for a while. It may not know of its removal.
        let n = u32::try_from(self.member_list.epoch).expect("few changes");
        let seed = self.run.rng_for(Subject::Joint { n }).next();
        let runs_on_us = Rng::of(seed, REMOVED_RUNS_CHOICE).pick(&REMOVED_RUNS_US);
        self.queue.push(self.run.now_us + runs_on_us, Event::StopRemoved { host: index });
        true
    }

    /// Replaces one member with another in a single change of the list.
    pub(super) fn replace_in_list(&mut self, old: MemberId, new: MemberId) {
        let mut members = self.member_list.members.clone();
        members.remove(&old);
        members.insert(new);
        self.count_membership_change();
        self.set_members(members, ListDelays::default());
    }

    /// Ends the process of a removed member for good. Does nothing if the node is a member again.
    pub(super) fn stop_removed(&mut self, index: u8) {
        // A removed member does not always learn of its removal, so its process has run on.
        if self.listed_nodes.contains(&index) {
            return;
        }

        // The seed decides which unsynced data survives. Here it does not matter, because the disk
        // is replaced.
        let crash_seed = 0;
        self.crash(index, crash_seed, None);
        self.replace_member(index);
    }

    /// Gives a node an empty disk and a new member id. The data of the previous member is lost.
    fn replace_member(&mut self, index: u8) {
        self.record_lost_state(ReplicaKind::Durable, index);
        let host = &mut self.hosts[usize::from(index)];
        host.replace_member();
        // This cancels a scheduled start of the previous member.
        host.generation += 1;
    }

    fn count_membership_change(&mut self) {
        if self.network.has_cuts() {
            self.run.coverage.mark(Mark::ChangeInPartition);
        }
    }
}

/// Shortest delay until a node receives a new list of members, in microseconds.
const SHORTEST_LIST_DELAY_US: u64 = 1_000;
/// Possible delays until a node receives a new list of members, in microseconds.
const LIST_DELAYS_US: [u64; 5] = [SHORTEST_LIST_DELAY_US, 30_000, 500_000, 3_000_000, 10_000_000];
/// Delay before the next attempt to send the new list of members to a paused node, in microseconds.
const LIST_RETRY_US: u64 = 500_000;
/// Delay between the addition of a member and its start, in microseconds.
const ADDED_STARTS_US: u64 = 200_000;
/// Possible times for which the process of a removed member runs on, in microseconds.
const REMOVED_RUNS_US: [u64; 3] = [1_000_000, 6_000_000, 20_000_000];
/// Number that is mixed into the seed of a membership change to choose one of [`REMOVED_RUNS_US`].
const REMOVED_RUNS_CHOICE: u64 = 1;
/// Smallest number of members that a removal may leave.
pub(super) const MEMBERS_MIN: usize = 2;
