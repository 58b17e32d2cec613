//! Carries out the output of the Raft node.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::info;

use super::RunningMember;
use super::disk::Work;
use crate::crdt::{MemberId, MemberList};
use crate::node::events::SNAPSHOT;
use crate::node::handle::PublishedState;
use crate::node::replica_driver::ClusterMembers;
use crate::raft::{Envelope, StateChange};

impl RunningMember {
    /// Carries out all output of the Raft node: disk writes, messages, snapshots and responses.
    pub(super) fn process_output(&mut self) {
        // Messages leave while the disk is still writing. The Raft node holds back those that
        // depend on the write.
        while let Some(persist) = self.node.poll_persist() {
            self.send_to_disk(Work::Persist(persist));
        }
        while let Some(envelope) = self.node.poll_transmit() {
            self.transmit(envelope);
        }
        if let Some(job) = self.node.poll_snapshot() {
            self.send_to_disk(Work::Snapshot(Box::new(job)));
        }

        // Responses come last, so that a client which has received one can read its own write.
        while let Some(progress) = self.node.poll_progress() {
            self.record_progress(&progress);
        }
        self.publish_changes();
        self.send_responses();
    }

    pub(super) fn send_to_disk(&self, work: Work) {
        // If the disk task has ended, the driver learns it from the closed event queue.
        let _ = self.disk.work.send(work);
    }

    fn transmit(&mut self, envelope: Envelope) {
        let member = self.node.members().get(&envelope.to);
        if envelope.is_snapshot() {
            // The data of a snapshot is sent in parts. This last message follows when the member
            // has received all of them, and lets it install the snapshot.
            self.driver.metrics.snapshots_sent.add(1);
            let name = member.map_or("?", |member| member.name.as_str());
            let (node, to) = (&self.driver.options.name, envelope.to);
            info!(target: SNAPSHOT, node, %to, name, "a member has received a snapshot");
        }

        // A connection counts as dead if a member leaves messages unanswered for too long.
        if envelope.expects_answer() {
            self.unanswered.record_message(envelope.to);
        }

        // The receiver may no longer be a member. `links` then uses the address that the receiver
        // reported when it connected to this node.
        let member_address = member.map(|member| member.address.as_str());
        self.driver.links.send(member_address, envelope);
    }

    /// Counts an applied log entry or an installed snapshot. In a simulation, also reports it to
    /// the observer.
    fn record_progress(&mut self, progress: &StateChange) {
        match progress {
            StateChange::Applied(_) => self.driver.metrics.applied.add(1),
            StateChange::Installed { index } => {
                self.installs += 1;
                self.driver.metrics.snapshots_installed.add(1);
                let node = &self.driver.options.name;
                info!(target: SNAPSHOT, node, index, "has installed a snapshot");
            }
        }
        if let Some(probe) = &self.driver.options.probe {
            probe.progress(progress);
        }
    }

    /// Publishes the state machine and the members if the node has applied log entries.
    fn publish_changes(&self) {
        let has_applied_entries = self.node.applied() != self.driver.published.borrow().applied;
        if !has_applied_entries {
            return;
        }
        self.publish_state(None);

        // `listed_at` is the log index of the last change that added or removed a member. The
        // published member list contains this index as its epoch.
        let is_list_outdated = self.driver.members.borrow().list.epoch != self.node.listed_at();
        if is_list_outdated {
            self.publish_members();
        }
    }

    /// Publishes the current state machine for reads.
    ///
    /// `stopped` is the reason why the node has stopped, or None while it runs.
    pub(super) fn publish_state(&self, stopped: Option<String>) {
        self.driver.published.send_replace(PublishedState {
            machine: self.node.machine().clone(),
            applied: self.node.applied(),
            installs: self.installs,
            stopped,
        });
    }

    /// Publishes the cluster of this node and its current members, if they have changed.
    pub(super) fn publish_members(&self) {
        let mut addresses = BTreeMap::new();
        for (id, member) in self.node.members() {
            addresses.insert(MemberId(id.0), Arc::from(member.address.as_str()));
        }

        // The CRDT replicas use a new member list only if its epoch is greater than that of the old
        // one. The epoch is the log index of the last change that added or removed a member.
        let mut list = MemberList {
            epoch: self.node.listed_at(),
            members: addresses.keys().copied().collect(),
        };

        // A removed node gets no more log entries, so it may never apply the one that removes it.
        // It learns of its removal from another member. It then takes itself off the list, and
        // raises the epoch, so that the replicas use the changed list.
        let own_id = MemberId(self.driver.identity.id.0);
        if self.node.is_removed() && list.members.remove(&own_id) {
            list.epoch += 1;
        }

        // Wake the task of the CRDT replicas only if there is a difference.
        let members = ClusterMembers { cluster: self.driver.identity.cluster, list, addresses };
        self.driver.members.send_if_modified(|published| {
            let has_changed = *published != members;
            *published = members;
            has_changed
        });
    }

    fn send_responses(&mut self) {
        while let Some(response) = self.node.poll_response() {
            if let Some(answer) = self.waiting_callers.remove(&response.request) {
                // The caller may have gone away.
                let _ = answer.send(response.result);
            }
        }
    }
}
