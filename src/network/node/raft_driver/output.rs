//! Carries out the output of the Raft node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::info;

use super::RunningMember;
use crate::core::crdt::{MemberId, MemberList};
use crate::core::raft::disk::DiskWork;
use crate::core::raft::sole_member::Service;
use crate::core::raft::{Envelope, FailureReason, REMOVED, RaftId, StateChange, Success};
use crate::network::node::events::SNAPSHOT;
use crate::network::node::frames::Frame;
use crate::network::node::handle::PublishedState;
use crate::network::node::replica_driver::ClusterMembers;

impl RunningMember {
    /// Does the work that the Raft node has queued: disk writes, messages, snapshots and responses.
    pub(super) fn process_output(&mut self) {
        let serves = self.lookout.sole_member.service() == Service::Serves;
        let until_ms = if serves { self.node.direct_reads_until_ms(self.driver.now()) } else { 0 };
        // A new member may acknowledge writes as soon as it gets a message.
        self.driver.direct_reads.until_ms.fetch_min(until_ms, Ordering::SeqCst);

        // The messages go first, because they have the longer way to a disk. This is safe:
        // if a message depends on a write, the node hands it out only after that write is durable.
        while let Some(envelope) = self.node.poll_transmit() {
            for envelope in self.commit_notices.pass(envelope).into_iter().flatten() {
                self.send_raft_message(envelope);
            }
        }
        // A leader that has removed itself may stop right away, and the others must learn of it.
        let is_leaving = self.node.is_removed() || self.node.stopped().is_some();
        while is_leaving && let Some(notice) = self.commit_notices.pop() {
            self.send_raft_message(notice);
        }
        while let Some(write) = self.node.poll_disk_write() {
            self.send_to_disk(DiskWork::Write(write));
        }
        if let Some(job) = self.node.poll_snapshot() {
            self.send_to_disk(DiskWork::SaveSnapshot(Box::new(job)));
        }

        if let Some(count) = &mut self.node.unreported_commands {
            self.driver.metrics.applied.add(std::mem::take(count));
        }

        // Publish the new state before responding, so that a client can read its own write.
        while let Some(change) = self.node.poll_state_change() {
            self.report_state_change(&change);
        }
        self.publish_changes();
        self.driver.direct_reads.until_ms.store(until_ms, Ordering::SeqCst);
        self.send_responses();
    }

    pub(super) fn send_to_disk(&self, work: DiskWork) {
        // If the disk task has ended, the driver learns it from the closed event queue.
        let _ = self.disk.work_sender.send(work);
    }

    pub(super) fn send_raft_message(&mut self, envelope: Envelope) {
        let receiver = envelope.to;
        if envelope.is_snapshot() {
            // This message only says "install it". The receiver already has the snapshot's data.
            self.report_completed_snapshot_transfer(receiver);
        }

        // If we know no address for the receiver, we drop the message. Raft tolerates such losses.
        if let Some(address) = self.newest_address_of(receiver) {
            self.driver.links.send_frame(&address, Frame::Message(envelope));
        }
    }

    /// Counts and logs a completed snapshot transfer.
    fn report_completed_snapshot_transfer(&self, to: RaftId) {
        self.driver.metrics.snapshots_sent.add(1);
        let node = &self.driver.options.name;
        let name = self.node.members().get(&to).map_or("?", |member| member.name.as_str());
        info!(target: SNAPSHOT, node, %to, name, "a member has received a snapshot");
    }

    /// Updates the metrics after the state machine has applied a log entry or installed a snapshot.
    fn report_state_change(&mut self, change: &StateChange) {
        match change {
            StateChange::Applied(_) => self.driver.metrics.applied.add(1),
            StateChange::Installed { index } => {
                self.installed_snapshots += 1;
                self.driver.metrics.snapshots_installed.add(1);
                let node = &self.driver.options.name;
                info!(target: SNAPSHOT, node, index, "has installed a snapshot");
            }
        }

        // Tests and simulators follow the progress of the state machine.
        if let Some(observer) = self.driver.options.observer.as_ref() {
            observer.progress(change);
        }
    }

    /// Makes the latest state machine and member list visible to other tasks, if new log entries
    /// were applied.
    fn publish_changes(&self) {
        let published_index = self.driver.state_sender.borrow().applied;
        if self.node.applied() != published_index {
            self.publish_state();
        }
        if self.driver.watches.scan(self.node.machine()) {
            self.driver.history_moves.send_replace(());
        }

        // The epoch is the version of the member list.
        let published_epoch = self.driver.members.borrow().list.epoch;
        if published_epoch != self.member_list_epoch() {
            self.publish_members();
        }
    }

    /// Withdraws the published state machine while `work` applies entries, and publishes the result.
    ///
    /// A write must first copy each part of the state that it shares with a published clone. Without
    /// that clone it copies nothing. Readers wait in the meantime.
    pub(super) fn apply_in_place(&mut self, work: impl FnOnce(&mut Self)) {
        self.driver.state_sender.clone().send_if_modified(|published| {
            let applied_before = published.applied;
            *published = PublishedState::after_panic();
            work(self);
            *published = self.current_state();
            published.applied != applied_before
        });
    }

    /// Makes a copy of the current state machine available to readers.
    pub(super) fn publish_state(&self) {
        self.driver.state_sender.send_replace(self.current_state());
    }

    /// Publishes the final state of a stopping node to its handles: a copy of the state machine,
    /// and the reason for the stop.
    pub(super) fn publish_final_state(&self, why: String) {
        let state = PublishedState { stopped: Some(why), ..self.current_state() };
        self.driver.state_sender.send_replace(state);
        self.driver.watches.close();
    }

    fn current_state(&self) -> PublishedState {
        PublishedState {
            machine: self.node.machine().clone(),
            applied: self.node.applied(),
            installs: self.installed_snapshots,
            stopped: None,
        }
    }

    /// Notifies the node's other tasks if the cluster id or the members have changed.
    pub(super) fn publish_members(&self) {
        let (mut addresses, mut names) = (BTreeMap::new(), BTreeMap::new());
        for (id, member) in self.node.members() {
            addresses.insert(MemberId(id.0), Arc::from(member.address.as_str()));
            names.insert(MemberId(id.0), member.name.clone());
        }
        let cluster = self.driver.identity.cluster;
        let is_sole_voter = self.node.is_sole_voter();
        let members =
            ClusterMembers { cluster, list: self.member_list(), addresses, names, is_sole_voter };

        // Wake the subscribers only if something has changed.
        self.driver.members.send_if_modified(|published| {
            let has_changed = *published != members;
            *published = members;
            has_changed
        });
    }

    /// Returns the member list for the CRDT replicas. They accept only a list with a higher epoch.
    fn member_list(&self) -> MemberList {
        let members = self.node.members().keys().map(|id| MemberId(id.0)).collect();
        let mut list = MemberList { epoch: self.member_list_epoch(), members };

        // If we were removed, our log may lack the removal, so we take ourselves off the list.
        let own_id = MemberId(self.driver.identity.id.0);
        if self.node.is_removed() && list.members.contains(&own_id) {
            list.members.remove(&own_id);
            list.epoch += 1; // The epoch is the version of the list.
        }
        list
    }

    /// Returns the version of the member list: the log index of the last addition or removal.
    fn member_list_epoch(&self) -> u64 {
        self.node.members_changed_at()
    }

    fn send_responses(&mut self) {
        while let Some(mut response) = self.node.poll_response() {
            // A request from before the notice of the removal has waited in vain. Its outcome stays.
            if let Err(failure) = &mut response.result
                && self.node.is_removed()
                && matches!(failure.reason, FailureReason::Timeout | FailureReason::NoLeader)
            {
                failure.reason = FailureReason::NoNode(REMOVED.to_owned());
            }
            let is_probe = self.probe.take_if(|probe| *probe == response.request).is_some();
            if matches!(response.result, Ok(Success::Read { .. })) {
                self.driver.monitor.record_read(&self.driver.options);
                self.check_vote(true);
            } else if is_probe {
                self.driver.monitor.record_failed_probe();
            }
            if let Some(mut response_sender) = self.response_senders.remove(&response.request) {
                response_sender.send(response.result);
            }
        }
    }
}
