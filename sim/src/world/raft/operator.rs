//! Changes the membership of a simulated Raft cluster, as a human operator would.
//!
//! Faults decide which hosts should be members. The simulated *operator* regularly compares this
//! with the current configuration and requests one change at a time. It adds missing nodes as
//! learners and promotes learners to voters. A promotion and the removal of the replaced voter form
//! one joint change. Finally, it removes members that should no longer belong to the cluster. It
//! sends each request to a random running node, and repeats it until the change has happened.

use std::collections::BTreeSet;

use plimsoll::raft::{FailureReason, MemberChange, RaftId, Request, RequestId, Response, Status};

use super::RaftPart;
use crate::choices::Subject;
use crate::coverage::{Coverage, Situation};
use crate::promises::Violation;
use crate::world::events::{HostIndex, RaftEvent, SentRequest};
use crate::world::host::Host;
use crate::world::run::{Injection, SHORTEST_DELAY_US};

/// Interval at which the simulated operator looks at the cluster, in microseconds.
pub(super) const OPERATOR_INTERVAL_US: u64 = 500_000;
/// Time that the simulated operator needs to replace a damaged disk, in microseconds.
const DISK_REPLACEMENT_US: u64 = 500_000;
/// Client id reserved for the simulated operator, who requests membership changes.
const OPERATOR_CLIENT_ID: u8 = u8::MAX;
/// Timeout of a membership change or a leadership transfer, in milliseconds.
const REQUEST_TIMEOUT_MS: u64 = 3_000;
/// Time for which a node keeps running after its removal from the cluster, in microseconds.
const REMOVED_NODE_LIFETIME_US: u64 = 8_000_000;
/// Maximum cluster size up to which the simulator adds random members.
const MEMBERS_MAX: usize = 5;
/// Minimum cluster size down to which the simulator removes random members.
const MEMBERS_MIN: usize = 3;

/// Simulated person who replaces disks and requests membership changes.
#[derive(Debug, Default)]
pub(super) struct Operator {
    /// Ids of the operator's requests that have no response yet.
    open_requests: BTreeSet<RequestId>,
    /// Number of membership changes requested so far.
    change_count: u32,
    /// True if the operator regularly replaces damaged disks and adjusts the membership.
    is_managing_members: bool,
}

impl Operator {
    /// Lets the simulated administrator replace damaged disks and add or remove members.
    pub const fn start_managing_members(&mut self) {
        self.is_managing_members = true;
    }

    /// Returns true if the simulated operator has sent this request and still awaits the response.
    pub fn has_sent(&self, request: RequestId) -> bool {
        self.open_requests.contains(&request)
    }

    pub fn forget_request(&mut self, request: RequestId) {
        self.open_requests.remove(&request);
    }

    pub fn handle_response(&mut self, response: &Response, coverage: &mut Coverage) {
        self.forget_request(response.request);
        if let Err(failure) = &response.result
            && matches!(failure.reason, FailureReason::Refused(_))
        {
            coverage.count_situation(Situation::ChangeRefused);
        }
    }
}

impl RaftPart<'_> {
    /// Does the periodic work of the operator, a simulated administrator of the cluster.
    pub(super) fn run_operator(&mut self) -> Result<(), Violation> {
        if self.run.is_over() {
            return Ok(());
        }

        self.run.schedule_after(OPERATOR_INTERVAL_US, RaftEvent::RunOperator);

        self.repair_stuck_bootstrap()?;

        // The members need no attention until a fault or a membership change has occurred.
        if self.raft.operator.is_managing_members {
            for index in self.hosts.indexes() {
                let host = &self.hosts[index];
                if host.raft.damage.has_corrupt_data && !host.is_up() {
                    self.start_on_new_disk(index, DISK_REPLACEMENT_US);
                }
            }
            self.stop_nodes_after_removal()?;
            self.request_next_membership_change();
        }
        Ok(())
    }

    /// Gives an empty disk to a stopped host. Its next node is a new member, with a new id.
    pub(super) fn replace_disk(&mut self, index: HostIndex) {
        self.hosts[index].erase_raft_folder();
        self.replica_part().reset_replicas_for_new_member(index);
    }

    /// Gives an empty disk to a stopped host, and starts a new node there after a delay.
    pub(super) fn start_on_new_disk(&mut self, index: HostIndex, delay_us: u64) {
        self.replace_disk(index);
        self.run.cancel_scheduled_events(index);
        self.run.schedule_start(index, delay_us);
    }

    /// Stops the nodes that were removed from the cluster some time ago, and empties their disks.
    fn stop_nodes_after_removal(&mut self) -> Result<(), Violation> {
        // After all faults have ended, removed nodes keep running, so the final checks see them.
        if self.run.have_faults_ended {
            return Ok(());
        }
        for index in self.hosts.indexes() {
            let Some(decided_us) = self.hosts[index].raft.removal_decided_us else { continue };
            if self.run.now_us < decided_us + REMOVED_NODE_LIFETIME_US {
                continue;
            }

            // If the node is still a voter, its removal isn't complete, and we may need its vote.
            if self.is_voter(index) {
                continue;
            }

            // Stop the node. With an empty disk, its host is a spare that a new member can use.
            self.stop_node(index)?;
            self.run.cancel_scheduled_events(index); // A crashed node has a pending restart.
            self.hosts[index].raft.removal_decided_us = None;
            self.replace_disk(index);
        }
        Ok(())
    }

    /// Requests the next membership change if the cluster's members differ from the desired ones.
    fn request_next_membership_change(&mut self) {
        let Some(leader) = self.hosts.leader() else { return };
        let status = self.hosts[leader].node().expect("the leader is running").status();

        // Raft allows one membership change at a time, so wait while one is in joint consensus,
        // where the old ("outgoing") voters still count. We count this case for test coverage.
        let is_in_joint_consensus = !status.outgoing.is_empty();
        if is_in_joint_consensus {
            self.run.coverage.count_situation(Situation::Joint);
            return;
        }

        let changes = self.next_changes(&status);
        if !changes.is_empty() {
            self.request_changes(changes);
        }
    }

    /// Returns the next membership changes to request. The list is empty if no change is due.
    fn next_changes(&self, leader_status: &Status) -> Vec<MemberChange> {
        let Status { voters, learners, .. } = leader_status;
        let members: BTreeSet<RaftId> = voters.union(learners).copied().collect();
        let desired_ids: BTreeSet<RaftId> = self.desired_members().map(Host::id).collect();

        // A new member first receives the log as a learner.
        if let Some(host) = self.desired_members().find(|host| !members.contains(&host.id)) {
            return vec![MemberChange::AddLearner(host.member())];
        }

        let is_up = |id: RaftId| self.hosts.with_id(id).is_some_and(Host::is_up);
        let to_promote = learners.iter().copied().find(|id| desired_ids.contains(id) && is_up(*id));
        let to_remove = members.iter().copied().find(|id| !desired_ids.contains(id));
        match (to_promote, to_remove) {
            // With several voters, we can do both in one change.
            (Some(learner), Some(member)) if voters.len() > 1 => {
                vec![MemberChange::Promote(learner), MemberChange::Remove(member)]
            }
            // Otherwise, we promote first. A sole voter can't leave before another voter exists.
            (Some(learner), _) => vec![MemberChange::Promote(learner)],
            (None, Some(member)) => vec![MemberChange::Remove(member)],
            (None, None) => Vec::new(),
        }
    }

    fn desired_members(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.raft.should_be_member)
    }

    fn request_changes(&mut self, changes: Vec<MemberChange>) {
        if self.network.has_cuts() {
            self.run.coverage.count_situation(Situation::ChangeInPartition);
        }
        if changes.iter().any(|change| matches!(change, MemberChange::Promote(_))) {
            self.run.coverage.count_situation(Situation::Promoted);
        }

        // Send the request to a random running node, which forwards it to the leader if necessary.
        // Each client operation has its own generator. The operator counts as one more client.
        self.raft.operator.change_count += 1;
        let n = self.raft.operator.change_count;
        let mut rng = self.run.rng_for(Subject::Operation { client: OPERATOR_CLIENT_ID, n });
        let running: Vec<_> = self.hosts.indexes().filter(|i| self.hosts[*i].is_up()).collect();
        let receiver = rng.pick(&running);
        self.send_operator_request(receiver, Request::Change(changes));
    }

    /// Starts a new node on an unused host, for the operator to add to the cluster.
    ///
    /// Does nothing if the cluster is full or not bootstrapped yet, or if all hosts are in use.
    pub(super) fn add_member(&mut self) -> Injection {
        if self.desired_members().count() >= MEMBERS_MAX || self.is_bootstrapping() {
            return Injection::Skipped;
        }

        let Some(index) = self.hosts.iter().find(|host| host.is_spare()).map(Host::index) else {
            return Injection::Skipped;
        };

        // We only start the node. The simulated operator will ask the cluster to add it.
        self.hosts[index].raft.should_be_member = true;
        self.start_on_new_disk(index, SHORTEST_DELAY_US);
        self.raft.operator.start_managing_members();
        Injection::Done
    }

    /// Marks a member for removal from the cluster.
    ///
    /// Does nothing during the bootstrap, or if too few members would remain.
    pub(super) fn remove_member(&mut self, index: HostIndex) -> Injection {
        if self.desired_members().count() <= MEMBERS_MIN || self.is_bootstrapping() {
            return Injection::Skipped;
        }

        let host = &mut self.hosts[index];
        if !host.raft.should_be_member {
            return Injection::Skipped;
        }

        // We only mark the node. The simulated operator will ask the cluster to remove it.
        host.raft.should_be_member = false;
        host.raft.removal_decided_us = Some(self.run.now_us);
        self.raft.operator.start_managing_members();
        Injection::Done
    }

    /// Asks the leader to hand its leadership to `target`.
    ///
    /// Does nothing unless `target` is a voter other than the leader.
    pub(super) fn request_leadership_transfer(&mut self, target: HostIndex) -> Injection {
        let Some(leader) = self.hosts.leader() else { return Injection::Skipped };
        if target == leader || !self.is_voter(target) {
            return Injection::Skipped;
        }
        self.send_operator_request(leader, Request::Transfer(self.hosts[target].id));
        Injection::Done
    }

    fn send_operator_request(&mut self, receiver: HostIndex, request: Request) {
        let id = RequestId(self.run.next_request_number());
        self.raft.operator.open_requests.insert(id);
        let request = Box::new(SentRequest { id, request, timeout_ms: REQUEST_TIMEOUT_MS });
        let arrival = RaftEvent::ReceiveRequest { node: receiver, request };
        self.run.schedule_after(SHORTEST_DELAY_US, arrival);
    }
}
