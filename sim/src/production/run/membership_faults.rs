//! Faults that change the membership: hosts join, leave, move, or lose their disks.
//!
//! Each fault begins only while the cluster is *settled*: the previous change is complete, and the
//! members are the hosts that the simulator has added. The cluster can therefore always recover: at
//! most one member has lost its disk or changed its address, and most voters keep their disks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::client::Client;
use plimsoll::crdt::MemberId;
use plimsoll::error::{Error, ErrorKind};
use plimsoll::protocol::MemberStatus;
use plimsoll::raft::{Member, MemberChange, RaftId, Role};

use super::{FaultKind, Run, ScheduledEvent};
use crate::production::crash::DataLoss;
use crate::production::event_log::EventKind;
use crate::production::hosts::HostRole;
use crate::production::proxy::{OPERATOR, member_listen_address};
use crate::production::remote_clients::client_options;
use crate::production::removals::accept_loss_until_replaced;
use crate::production::runtime::spawn_in;
use crate::production::state::SharedState;

/// Smallest number of members after a removal.
const MEMBERS_MIN: usize = 3;
/// Possible delays between a node's removal from the cluster and its shutdown, in milliseconds.
const SHUTDOWN_AFTER_MS: [u64; 3] = [0, 300, 5_000];
/// Timeout of one attempt to change the membership.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before the simulated operator retries a failed membership change.
const CHANGE_PAUSE: Duration = Duration::from_millis(500);
/// Possible delays until the operator gives up a member whose host runs with empty disks, in milliseconds.
const GIVE_UP_AFTER_MS: [u64; 3] = [0, 8_000, 12_000];
/// Number of refusals after which the operator accepts the loss of a member's writes.
const REFUSALS_MAX: u32 = 3;

/// State of a cluster that has completed all membership changes.
pub(super) struct SettledCluster {
    /// Status that the Raft leader has reported.
    pub leader: MemberStatus,
    /// True if all members have applied the same log index and have the same state.
    pub has_equal_state_machines: bool,
}

impl Run {
    /// Returns the state of the cluster, or None while a membership change is incomplete.
    pub(super) async fn settled_cluster(&self) -> Option<SettledCluster> {
        // Ask each host that should be a member for its status, and list the expected members.
        let mut statuses = Vec::new();
        let mut expected_members = BTreeMap::new();
        let mut host_by_member = BTreeMap::new();
        for host_index in self.expected_member_hosts() {
            let status = self.status(host_index).await?;
            let id = status.raft.id;
            let state = self.shared.lock();
            let host = state.host(host_index);
            expected_members.insert(id, Member { id, name: host.name(), address: host.address() });
            host_by_member.insert(id, host_index);
            statuses.push(status);
        }

        // Find the leader. If several nodes claim to lead, we arbitrarily take the last one.
        let leader = statuses.iter().rfind(|status| status.raft.role == Role::Leader)?;

        // The cluster is settled when no membership change is in progress.
        let all_agree_on_members = statuses.iter().all(|status| status.members == expected_members);
        let has_expected_voters = self.has_expected_voters(&leader.raft, &host_by_member);
        let is_settled = all_agree_on_members && has_expected_voters && !self.has_leaving_host();
        if !is_settled {
            return None;
        }

        // Note whether all members also have the same data, by comparing digests (hashes).
        let has_equal_state_machines = statuses.iter().all(|status| {
            status.raft.applied == leader.raft.applied && status.digest == leader.digest
        });
        Some(SettledCluster { leader: leader.clone(), has_equal_state_machines })
    }

    /// Returns true until the cluster has completed its latest membership change.
    async fn is_membership_changing(&self) -> bool {
        self.settled_cluster().await.is_none()
    }

    /// Replaces the disks of a host with empty ones. The host then joins the cluster as a new node.
    pub(super) async fn lose_disk(&mut self, host_index: u8) {
        if !self.should_be_member(host_index) {
            return;
        }

        // The members that keep their disks must be a majority, or the cluster cannot recover.
        let member_count = self.expected_member_hosts().len();
        let intact_member_count = member_count - 1;
        let is_majority_intact = intact_member_count > member_count / 2;
        if !is_majority_intact {
            return;
        }

        // Also skip it while the cluster may still be replacing a member that lost its disk.
        let Some(SettledCluster { leader, .. }) = self.settled_cluster().await else { return };

        // Members that may not vote can leave only two voters, and Raft then needs both disks.
        let name = self.shared.lock().host(host_index).name();
        let is_voter = leader.raft.voters.iter().any(|id| leader.members[id].name == name);
        if is_voter && leader.raft.voters.len() < 3 {
            return;
        }

        let downtime_ms = self.random_downtime_ms();
        self.record_fault(FaultKind::LostDisk, host_index, &format!("for {downtime_ms} ms"));

        // Cut the power, and restart the host later with empty disks.
        self.shared.crash_host(host_index, DataLoss::AllUnsynced);
        self.shared.lock().replace_disks(host_index);

        // With `bootstrap_expect: 1`, a node that has addresses to join never creates a cluster.
        if self.shared.lock().plan.nodes == 1 {
            self.shared.lock().host_mut(host_index).role = HostRole::Joiner;
        }
        self.schedule(downtime_ms, ScheduledEvent::StartNode(host_index));

        // The new node waits for the operator, who may take some time to notice.
        let lost = leader.members.values().find(|member| member.name == name);
        let lost = lost.expect("a settled cluster has a member for each host").id;
        self.shared.lock().replica_checker.removals.record_lost_disks(MemberId(lost.0));
        let delay = Duration::from_millis(downtime_ms + self.rng.pick(&GIVE_UP_AFTER_MS));
        let operator = Client::new(client_options(OPERATOR, self.host_count()));
        let shared = self.shared.clone();
        spawn_in(self.helper_processes.operator, async move {
            sleep(delay).await;
            record_accepted_loss(&shared, host_index, lost);
            accept_loss_until_replaced(operator, lost).await;
        });
    }

    /// Adds a spare host to the cluster, unless another membership change is in progress.
    pub(super) async fn add_member(&mut self) {
        // We need a spare host, and we make only one membership change at a time.
        let spare_host =
            self.host_indexes().find(|host_index| self.host_role(*host_index) == HostRole::Spare);
        let Some(host_index) = spare_host else { return };
        if self.has_leaving_host() || self.is_membership_changing().await {
            return;
        }

        // Start a node on the host. As a joiner, the node asks the cluster to add it as a member.
        self.shared.lock().host_mut(host_index).role = HostRole::Joiner;
        self.record_fault(FaultKind::AddMember, host_index, "");
        self.start_node_soon(host_index);
    }

    /// Starts to remove a random member from the cluster, as an operator would.
    ///
    /// A background task repeats the request until it succeeds. The host is shut down afterwards.
    pub(super) async fn remove_member(&mut self) {
        // Keep a minimum number of members, and make only one membership change at a time.
        let member_hosts = self.expected_member_hosts();
        if member_hosts.len() <= MEMBERS_MIN || self.is_membership_changing().await {
            return;
        }

        // Pick a random member, and ask it for its Raft id. If it does not respond, we give up.
        let host_index = self.rng.pick(&member_hosts);
        let Some(status) = self.status(host_index).await else { return };
        let raft_id = status.raft.id;
        self.shared.lock().host_mut(host_index).role = HostRole::Leaving;
        self.record_fault(FaultKind::RemoveMember, host_index, "");

        // Request the removal in the background, with a client that plays the cluster's operator.
        let operator = Client::new(client_options(OPERATOR, self.host_count()));
        let task = request_removal(self.shared.clone(), operator, host_index, raft_id);
        spawn_in(self.helper_processes.operator, task);
    }

    /// Schedules the shutdown of hosts whose removal from the cluster is complete.
    pub(super) fn schedule_shutdown_of_removed_hosts(&mut self) {
        let removed_hosts = std::mem::take(&mut self.shared.lock().removed_hosts);
        for host_index in removed_hosts {
            // A removed node may keep running for a while, and must do no harm.
            let delay_ms = self.rng.pick(&SHUTDOWN_AFTER_MS);
            self.schedule(delay_ms, ScheduledEvent::ShutDownRemoved(host_index));
        }
    }

    /// Shuts down a removed host. It may join again later, with empty disks.
    pub(super) fn shut_down_removed(&mut self, host_index: u8) {
        self.shared.crash_host(host_index, DataLoss::AllUnsynced);
        let mut state = self.shared.lock();
        state.replace_disks(host_index);
        state.host_mut(host_index).role = HostRole::Spare;
    }

    /// Restarts a host at a new address that the other members do not know yet.
    pub(super) async fn move_host(&mut self, host_index: u8) {
        // Move only members, and only while no other membership change is in progress.
        if !self.should_be_member(host_index) || self.is_membership_changing().await {
            return;
        }

        // Other members reach the host through a proxy, so the host's address is a proxy address.
        let old_address = self.shared.lock().host(host_index).member_proxy_address();
        let new_address = self.assign_new_address(host_index);
        self.record_fault(FaultKind::MoveHost, host_index, &format!("to {new_address}"));

        // A node reads its address only at startup, so crash the node and restart it later.
        let data_loss = self.random_loss_of_unsynced_data();
        let downtime_ms = self.random_downtime_ms();
        self.crash_and_schedule_restart(host_index, data_loss, downtime_ms);

        // Make the proxy forward connections from the new address instead of the old one.
        self.proxy.close_address(old_address);
        self.start_proxy(host_index, new_address, member_listen_address(host_index));
    }

    fn assign_new_address(&self, host_index: u8) -> SocketAddr {
        // A host's address is derived from the number of its address changes, so counting one more
        // change gives the host a new address.
        let mut state = self.shared.lock();
        let host = state.host_mut(host_index);
        host.address_changes += 1;
        host.member_proxy_address()
    }

    fn host_role(&self, host_index: u8) -> HostRole {
        self.shared.lock().host(host_index).role
    }

    fn should_be_member(&self, host_index: u8) -> bool {
        self.host_role(host_index).should_be_member()
    }

    /// Returns true while a host is being removed from the cluster.
    fn has_leaving_host(&self) -> bool {
        self.shared.lock().hosts.iter().any(|host| host.role == HostRole::Leaving)
    }
}

/// Repeats the request to remove a member until it succeeds.
async fn request_removal(shared: SharedState, operator: Client, host_index: u8, raft_id: RaftId) {
    shared.lock().replica_checker.removals.record_request(MemberId(raft_id.0));
    let mut refusals = 0;
    loop {
        // The member may be down or cut off.
        if refusals >= REFUSALS_MAX {
            record_accepted_loss(&shared, host_index, raft_id);
            _ = operator.accept_loss(raft_id, CHANGE_TIMEOUT).await;
        }
        let result = operator.change(vec![MemberChange::Remove(raft_id)], CHANGE_TIMEOUT).await;
        let reason = result.as_ref().err().and_then(|error| error.detail("reason"));
        refusals += u32::from(reason == Some(&"unconfirmed_writes".into()));
        let (is_removed, outcome) = match result {
            Ok(_) => (true, "success".to_owned()),
            // An earlier attempt may have removed the member, although we got no response.
            Err(error) => (is_already_removed(&error), error.to_string()),
        };
        log_removal_attempt(&shared, host_index, &outcome);

        // Once the member is removed, the simulator can shut down its host. Until then, we retry.
        if is_removed {
            shared.lock().removed_hosts.push(host_index);
            return;
        }
        sleep(CHANGE_PAUSE).await;
    }
}

fn record_accepted_loss(shared: &SharedState, host_index: u8, member: RaftId) {
    let mut state = shared.lock();
    state.replica_checker.removals.exempt(MemberId(member.0));
    let text = format_args!("the operator accepts the loss of this member's writes");
    state.event_log.add(Some(host_index), EventKind::Major, text);
}

fn log_removal_attempt(shared: &SharedState, host_index: u8, outcome: &str) {
    let text = format_args!("the operator removes this member: {outcome}");
    shared.lock().event_log.add(Some(host_index), EventKind::Normal, text);
}

/// Returns true if the removal of a member failed only because the member was already removed.
fn is_already_removed(error: &Error) -> bool {
    let is_rejection = matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Unavailable);
    is_rejection && error.message().contains("is not a member")
}
