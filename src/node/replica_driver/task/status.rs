//! Information about other nodes from gossip, and the status of the replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ReplicaDriver;
use crate::clock::{Now, UnixMillis};
use crate::crdt::MemberId;
use crate::gossip::{KnownPeer, Peer};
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
            let Peer { id, address, about: encoded_metadata, .. } = peer;
            let status = GossipPeer {
                address: Arc::clone(address),
                is_up: *is_up,
                since_ms: *since_ms,
                metadata: PublishedMetadata::decode(encoded_metadata.clone()).ok(),
            };
            nodes.insert(RaftId(id.0), status);
        }

        self.context.gossip.send_modify(|view| {
            let first_report_ms = view.as_ref().map_or(now.monotonic_ms, |view| view.since_ms);
            *view = Some(GossipView { since_ms: first_report_ms, nodes });
        });
    }

    /// Decides by majority of the members which CRDT namespaces are durable, and saves the result.
    pub(super) fn decide_durability(&mut self) {
        let Some(member_list) = &self.member_list else { return };
        let Some(persister) = &mut self.persister else { return };

        // Collect the namespace settings that the other members have published through gossip.
        // Members that are down still count.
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
        let durability_conflicts = self.durability.conflicts(&self.context.options.namespaces);
        let timestamp_limit = match &self.persister {
            Some(persister) => persister.durable_metadata.reserved_until,
            None => UnixMillis(0),
        };
        CrdtStatus {
            spaces: replicas,
            sights: peers,
            disputes: durability_conflicts,
            reserved: timestamp_limit,
            clock_refusals: self.writes.clock_rejections,
            malformed: self.gossip.malformed(),
            lost: self.channels.gossip_messages.dropped(),
        }
    }
}

/// Returns the namespace settings that a member has published, or None if they have not arrived.
fn namespace_settings(view: Option<&GossipView>, member: MemberId) -> Option<&[PackedSetting]> {
    let peer = view?.nodes.get(&RaftId(member.0))?;
    Some(&peer.metadata.as_ref()?.namespaces)
}
