//! Information about other nodes from gossip, and the status of the replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Task;
use crate::clock::{Now, UnixMillis};
use crate::crdt::MemberId;
use crate::node::metadata::{GossipPeer, GossipView, PublishedMetadata};
use crate::node::replica_driver::SPACES;
use crate::node::replica_driver::durability::MemberSettings;
use crate::protocol::{CrdtStatus, PeerStatus, ReplicaStatus};
use crate::raft::RaftId;

impl Task {
    /// Sends the status of the other nodes, as gossip sees them, to the Raft driver.
    pub(super) fn publish_gossip(&mut self, now: Now) {
        // Collect what gossip knows about each other node: its address, whether it responds, and
        // the metadata that it publishes about itself.
        let mut nodes = BTreeMap::new();
        for node in self.node.peers() {
            let status = GossipPeer {
                address: Arc::clone(&node.peer.address),
                is_up: node.is_up,
                since_ms: node.since_ms,
                metadata: PublishedMetadata::decode(node.peer.about.clone()).ok(),
            };
            nodes.insert(RaftId(node.peer.id.0), status);
        }
        self.context.gossip.send_modify(|view| {
            // The time at which gossip started stays the same.
            let since_ms = view.as_ref().map_or(now.monotonic_ms, |view| view.since_ms);
            *view = Some(GossipView { since_ms, nodes });
        });

        // The metadata of a node also contains which CRDT namespaces it has configured as durable.
        // The value that most members have configured applies, so it may have changed.
        self.decide_durability();
    }

    /// Decides whether each CRDT namespace is durable or volatile, and saves the decisions.
    ///
    /// The configurations of the members may differ. The value that most members have configured
    /// applies.
    pub(super) fn decide_durability(&mut self) {
        let Some(member_list) = &self.member_list else { return };
        let Some(persister) = &mut self.persister else { return };

        // The configuration of each member says which CRDT namespaces are durable and which are
        // volatile. Members publish these settings through gossip. If they differ, the majority
        // decides, including members that are down at present.
        let own_id = self.context.own_id;
        let gossip = self.context.gossip.borrow();
        let settings_of = |member: MemberId| {
            let status = gossip.as_ref()?.nodes.get(&RaftId(member.0))?;
            Some(&*status.metadata.as_ref()?.namespaces)
        };
        let mut other_settings = BTreeMap::new();
        let mut missing_members = 0;
        for member in member_list.members.iter().filter(|member| **member != own_id) {
            if let Some(settings) = settings_of(*member) {
                other_settings.insert(*member, settings);
            } else {
                missing_members += 1;
            }
        }

        // A node that has decided before keeps this decision in case of a tie. A newcomer follows
        // the others, because they may already have data.
        let settings = MemberSettings {
            own_id,
            own_settings: &self.context.options.namespaces,
            other_settings,
            missing_members,
            earlier_decisions: persister.durability_decisions(),
            is_newcomer: persister.is_newcomer(),
        };
        let decisions = settings.decide();

        // After a restart, the node returns to the saved decisions until it receives the settings
        // of the others again.
        let knows_all_members = missing_members == 0;
        persister.save_durability_decisions(decisions.final_decisions(), knows_all_members);
        if decisions != *self.durability {
            self.durability = Arc::new(decisions);
        }
    }

    /// Returns the status of the replicas and of gossip, for clients and monitoring.
    pub(super) fn status(&self, now: Now) -> CrdtStatus {
        // A node has two CRDT replicas, a durable and a volatile one. `lags` compares a replica
        // with those of the other members: how many writes are missing, and for how long.
        let mut replicas = BTreeMap::new();
        for space in SPACES {
            if let Some(replica) = self.node.replica(space) {
                let lags = self.node.lags(space, now);
                replicas.insert(space, ReplicaStatus::of(replica, lags));
            }
        }

        // Gossip knows for each other node whether it responds.
        let sights = self.node.peers().map(|sight| PeerStatus::of(sight, now.monotonic_ms));
        let metadata = self.persister.as_ref().map(|persister| &persister.durable_metadata);
        CrdtStatus {
            spaces: replicas,
            sights: sights.collect(),
            // Namespaces that some members have configured as durable, and others as volatile.
            disputes: self.durability.disputes(&self.context.options.namespaces),
            // Writes get only timestamps before this time. It is saved on disk.
            reserved: metadata.map_or(UnixMillis(0), |metadata| metadata.reserved_until),
            // Number of writes that were rejected because clocks differ too much.
            clock_refusals: self.writes.clock_refusals,
            // Numbers of gossip messages that were invalid, and that did not fit into the queue.
            malformed: self.node.malformed(),
            lost: self.channels.messages.dropped(),
        }
    }
}
