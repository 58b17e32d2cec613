//! Information about other nodes from gossip, and the status of the replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ReplicaDriver;
use crate::clock::{Now, UnixMillis};
use crate::crdt::MemberId;
use crate::gossip::KnownPeer;
use crate::node::metadata::{GossipPeer, GossipView, PublishedMetadata};
use crate::node::namespace_settings::PackedSetting;
use crate::node::replica_driver::REPLICA_KINDS;
use crate::node::replica_driver::durability::MemberSettings;
use crate::protocol::{CrdtStatus, PeerStatus, ReplicaStatus};
use crate::raft::RaftId;

impl ReplicaDriver {
    /// Sends the address, liveness and metadata of the other nodes to the Raft driver.
    pub(super) fn publish_peers(&self, now: Now) {
        let mut nodes = BTreeMap::new();
        for KnownPeer { peer, is_up, since_ms } in self.gossip.peers() {
            let status = GossipPeer {
                address: Arc::clone(&peer.address),
                is_up: *is_up,
                // Time at which the peer came up or went down.
                since_ms: *since_ms,
                // The metadata that the peer publishes about itself.
                metadata: PublishedMetadata::decode(peer.about.clone()).ok(),
            };
            nodes.insert(RaftId(peer.id.0), status);
        }

        self.context.gossip.send_modify(|view| {
            // The view as a whole keeps the time at which it was first published.
            let first_report_ms = view.as_ref().map_or(now.monotonic_ms, |view| view.since_ms);
            *view = Some(GossipView { since_ms: first_report_ms, nodes });
        });
    }

    /// Decides for each CRDT namespace whether its data is stored on disk, and saves the decision.
    ///
    /// The setting that most members have configured applies.
    pub(super) fn decide_durability(&mut self) {
        let Some(member_list) = &self.member_list else { return };
        let Some(persister) = &mut self.persister else { return };

        // The members vote on whether each namespace is durable or volatile. Collect the settings
        // that the other members have published through gossip. Members that are down still count.
        let own_id = self.context.own_id;
        let gossip_view = self.context.gossip.borrow();
        let mut other_settings = BTreeMap::new();
        let mut unheard_members = 0;
        for member in member_list.members.iter().filter(|member| **member != own_id) {
            if let Some(settings) = namespace_settings(gossip_view.as_ref(), *member) {
                other_settings.insert(*member, settings);
            } else {
                unheard_members += 1;
            }
        }

        let settings = MemberSettings {
            own_id,
            own_settings: &self.context.options.namespaces,
            other_settings,
            unheard_members,
            earlier_decisions: persister.durability_decisions(),
            // A node that was recently added to the cluster follows the other members.
            is_newcomer: persister.is_newcomer(),
        };
        let decisions = settings.decide();

        // Save the decisions, so that they still apply after a restart.
        let has_heard_all_members = unheard_members == 0;
        persister.save_durability_decisions(decisions.decisions_to_save(), has_heard_all_members);
        if decisions != *self.durability {
            self.durability = Arc::new(decisions);
        }
    }

    /// Returns the status of the replicas and of gossip, for clients and monitoring.
    pub(super) fn status(&self, now: Now) -> CrdtStatus {
        let mut replicas = BTreeMap::new();
        for kind in REPLICA_KINDS {
            if let Some(replica) = self.gossip.replica(kind) {
                let replication_lags = self.gossip.lags(kind, now);
                replicas.insert(kind, ReplicaStatus::from_replica(replica, replication_lags));
            }
        }

        let peers =
            self.gossip.peers().map(|peer| PeerStatus::from_peer(peer, now.monotonic_ms)).collect();
        let reserved_until = match &self.persister {
            Some(persister) => persister.durable_metadata.reserved_until,
            None => UnixMillis(0),
        };
        CrdtStatus {
            // The durable and the volatile replica.
            spaces: replicas,
            // The peers that gossip has sighted.
            sights: peers,
            // Namespaces that some members have configured as durable, and others as volatile.
            disputes: self.durability.conflicts(&self.context.options.namespaces),
            // Timestamps up to this time are reserved on disk for this node's writes.
            reserved: reserved_until,
            clock_refusals: self.writes.clock_rejections,
            malformed: self.gossip.malformed(),
            // Number of gossip messages dropped because the queue was full.
            lost: self.channels.gossip_messages.dropped(),
        }
    }
}

/// Returns the namespace settings that a member has published, or None if they have not arrived.
fn namespace_settings(view: Option<&GossipView>, member: MemberId) -> Option<&[PackedSetting]> {
    let peer = view?.nodes.get(&RaftId(member.0))?;
    Some(&peer.metadata.as_ref()?.namespaces)
}
