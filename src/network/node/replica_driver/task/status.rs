//! Information about other nodes from gossip, and the status of the replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{ReplicaDisk, ReplicaDriver};
use crate::core::crdt::MemberId;
use crate::core::gossip::{KnownPeer, ReplicaKind};
use crate::core::raft::RaftId;
use crate::core::types::clock::{Now, UnixMillis};
use crate::network::node::metadata::{GossipPeer, GossipView, PublishedMetadata};
use crate::network::node::namespace_settings::{PackedSetting, unpack};
use crate::network::node::replica_driver::REPLICA_KINDS;
use crate::network::node::replica_driver::durability::{MemberSettings, is_joining};
use crate::network::protocol::{CrdtStatus, PeerStatus, ReplicaStatus};

impl ReplicaDriver {
    /// Sends the address, liveness and metadata of the other nodes to the Raft driver.
    pub(super) fn publish_peers(&self, now: Now) {
        // The Raft driver uses gossip's view of the other nodes, for example to find failed ones.
        let mut nodes = BTreeMap::new();
        for known_peer in self.gossip_node.peers() {
            let MemberId(id) = known_peer.peer.id;
            nodes.insert(RaftId(id), status_for_raft_driver(known_peer));
        }

        // Replace the published view. A view also contains the time at which the first view was
        // published, so we carry that time over.
        let view_sender = &self.context.gossip;
        view_sender.send_modify(|view| {
            let first_published_ms = view.as_ref().map_or(now.monotonic_ms, |old| old.since_ms);
            *view = Some(GossipView { since_ms: first_published_ms, nodes });
        });
    }

    /// Decides for each CRDT namespace whether its data is stored on disk, and saves the decision.
    ///
    /// If the members' configurations differ, the majority wins.
    pub(super) fn decide_durability(&mut self) {
        self.joining = self.joining_replicas();
        let Some(ReplicaDisk { persister, .. }) = &mut self.disk else { return };
        let Some(member_list) = persister.member_list_in_use() else { return };

        // Each member configures its namespaces as durable or volatile. Collect the settings of the
        // other members, and count the members that we haven't heard from.
        let own_id = self.context.own_id;
        let gossip_view = self.context.gossip.borrow();
        let mut other_settings = BTreeMap::new();
        let mut unheard_members = 0;
        for member in member_list.members.iter().filter(|member| **member != own_id) {
            if let Some(settings) = last_heard_settings(gossip_view.as_ref(), *member) {
                other_settings.insert(*member, settings);
            } else {
                unheard_members += 1;
            }
        }

        let saved = persister.durability_decisions();
        let settings = MemberSettings {
            own_id,
            own_settings: &self.context.options.namespaces,
            other_settings,
            unheard_members,
            earlier_decisions: self.final_decisions.as_ref().unwrap_or(saved),
            is_newcomer: persister.is_newcomer(),
        };
        let mut decisions = settings.decide_by_majority();
        self.final_decisions = Some(decisions.decisions_to_save());
        let now = self.context.options.clock.now();
        let own_namespaces = self.context.options.namespaces.keys();
        let is_any_waiting =
            decisions.find_stages(own_namespaces.clone(), saved, |kind, namespace, stage| {
                let old = self.gossip_node.replica(kind.other());
                !stage.waits_for(old)
                    && old.is_some_and(|old| old.map().live_count(namespace, now) == 0)
            });

        // Save the decisions that must survive a restart.
        // A newcomer follows the others until it has saved their choice.
        let has_settled = unheard_members == 0 && !is_any_waiting;
        let persistent_decisions = decisions.merged_with(saved, own_namespaces);
        persister.save_decisions_and_newcomer_flag(persistent_decisions, has_settled);
        if decisions != *self.durability {
            self.durability = Arc::new(decisions);
        }
    }

    pub(super) fn joining_replicas(&self) -> BTreeSet<ReplicaKind> {
        let replica_of = |kind: &ReplicaKind| self.gossip_node.replica(*kind);
        REPLICA_KINDS.into_iter().filter(|kind| is_joining(replica_of(kind))).collect()
    }

    /// Tells the Raft driver which members it may remove.
    pub(super) fn judge_removals(&mut self, now: Now) {
        let members = self.context.members.borrow();
        let members = &members.list.members;
        let view = self.context.gossip.borrow();

        // A node that loses the vote on `durable` has still accepted writes while it was alone.
        let settings = members.iter().filter_map(|id| last_heard_settings(view.as_ref(), *id));
        let mut kinds = settings.flatten().map(|setting| unpack(*setting).1);
        let is_store_configured = kinds.any(|kind| kind == ReplicaKind::Durable)
            || self.context.options.namespaces.values().any(|kind| *kind == ReplicaKind::Durable);
        self.channels.removals.serve(&mut self.gossip_node, members, is_store_configured, now);
    }

    /// Returns the status of the replicas and of gossip, for clients and monitoring.
    pub(super) fn status(&self, now: Now) -> CrdtStatus {
        let mut replicas = BTreeMap::new();
        for kind in REPLICA_KINDS {
            if let Some(replica) = self.gossip_node.replica(kind) {
                let replication_lags = self.gossip_node.lags(kind, now);
                replicas.insert(kind, ReplicaStatus::from_replica(replica, replication_lags));
            }
        }

        let peers = self
            .gossip_node
            .peers()
            .map(|peer| PeerStatus::from_peer(peer, now.monotonic_ms))
            .collect();

        let durability_conflicts = self.durability.conflicts(&self.context.options.namespaces);

        CrdtStatus {
            replicas,
            peers,
            durability_conflicts,
            timestamp_limit: self
                .disk
                .as_ref()
                .map_or(UnixMillis(0), |disk| disk.persister.metadata_on_disk().reserved_until),
            clock_refusals: self.writes.clock_rejections,
            malformed: self.gossip_node.malformed(),
            lost: self.channels.gossip_messages.dropped(),
        }
    }
}

fn status_for_raft_driver(known_peer: &KnownPeer) -> GossipPeer {
    let KnownPeer { peer, is_up, since_ms: up_or_down_since_ms } = known_peer;
    GossipPeer {
        address: Arc::clone(&peer.address),
        is_up: *is_up,
        since_ms: *up_or_down_since_ms,
        // A peer that runs another version may publish metadata that we can't decode.
        metadata: PublishedMetadata::decode(peer.metadata.clone()).ok(),
    }
}

/// Returns a member's last known choice (on disk or in memory) for each of its CRDT namespaces.
///
/// The member does not have to be up.
fn last_heard_settings(view: Option<&GossipView>, member: MemberId) -> Option<&[PackedSetting]> {
    let peer = view?.nodes.get(&RaftId(member.0))?;
    Some(&peer.metadata.as_ref()?.namespaces)
}
