//! Counts rare situations in the replicas, such as an interrupted exchange of data.
//!
//! The simulator finds no bugs in situations that it never produces. [`crate::coverage`] therefore
//! counts them in all runs, and reports those that never occurred.

use plimsoll::crdt::Status;
use plimsoll::gossip::ReplicaKind;

use super::ReplicaPart;
use crate::coverage::Situation;
use crate::promises::ReplicaChanges;
use crate::world::gossip_packet::{GossipPacket, host_of_member};
use crate::world::host::replicas::ReplicaCounters;
use crate::world::node_set::NodeSet;

/// Version number of the member list with which a cluster begins.
const FIRST_MEMBER_LIST_EPOCH: u64 = 1;

impl ReplicaCounters {
    /// Updates this copy from the replica's current status.
    const fn update(&mut self, status: &Status) {
        self.has_joined = status.has_joined;
        self.dropped_tombstones = status.dropped;
        self.rejected_future_writes = status.from_future;
    }
}

impl ReplicaPart<'_> {
    /// Counts a message for test coverage if its sender and receiver use different member lists.
    pub(super) fn count_member_list_mismatch(&mut self, packet: &GossipPacket) {
        // Only replicas have an incarnation number. The epoch is the version of a member list.
        let is_from_replica = packet.header.sender_incarnation > 0;
        let sender_epoch = packet.header.member_list_epoch;
        let receiver_epoch = self.hosts[packet.receiver()].replicas.disk.list_epoch();
        if is_from_replica && sender_epoch != receiver_epoch {
            self.run.coverage.count_situation(Situation::OtherList);
        }
    }

    /// Records a replica's request for missing writes, so that we can measure the test coverage.
    pub(super) fn record_exchange_request(&mut self, request: &GossipPacket) {
        // Remember which anti-entropy exchange this request belongs to, so that we notice when the
        // replica starts a new one.
        let requesting_host = &mut self.hosts[request.sender()];
        let counters = requesting_host.counters_mut(request.replica_kind());
        counters.exchanges_since_tick +=
            u32::from(counters.exchange_number != request.header.exchange_number);
        counters.exchange_number = request.header.exchange_number;

        if request.coverage_flags.requests_key_hashes {
            self.run.coverage.count_situation(Situation::KeyHashesCompared);
        }
    }

    /// Counts the rare effects of an anti-entropy response, for the test coverage report.
    ///
    /// `before` contains the receiver's counters from before it handled the response.
    pub(super) fn count_exchange_situations(
        &mut self,
        response: &GossipPacket,
        before: ReplicaCounters,
    ) {
        let after =
            self.hosts[response.receiver()].replicas.observed.counters[response.replica_kind()];
        let coverage = &mut self.run.coverage;

        // A replica joins by copying data from one joined peer, or else from all other members.
        let has_just_joined = after.has_joined && !before.has_joined;
        if has_just_joined && response.coverage_flags.is_response_from_joined_replica {
            coverage.count_situation(Situation::JoinedThroughOne);
        } else if has_just_joined {
            coverage.count_situation(Situation::JoinedWithEveryone);
        }

        let has_dropped_tombstone = after.dropped_tombstones > before.dropped_tombstones;
        if has_dropped_tombstone {
            coverage.count_situation(Situation::DroppedInExchange);
        }

        // Only a joined replica counts here: a joining one normally starts several exchanges.
        // A replica numbers its exchanges (attempts to fetch missing writes) from 1.
        let had_exchange = before.exchange_number > 0;
        if before.has_joined && had_exchange && after.exchange_number > before.exchange_number {
            coverage.count_situation(Situation::ExchangeBegunAnew);
        }

        if response.coverage_flags.has_large_entry {
            coverage.count_situation(Situation::LargeValueFetched);
        }
    }

    /// Counts a replica's dropped tombstones and rejected future timestamps, for test coverage.
    pub(super) fn count_replica_situations(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        changes: ReplicaChanges,
        status: &Status,
    ) {
        let host = &mut self.hosts[host_index];
        let counters = host.counters_mut(replica_kind);
        let before = *counters;
        counters.update(status);

        if counters.rejected_future_writes > before.rejected_future_writes {
            self.run.coverage.count_situation(Situation::FutureRefused);
        }

        if changes.has_dropped_tombstone {
            let coverage = &mut self.run.coverage;
            coverage.count_situation(Situation::Collected);

            let has_restarted = self.hosts[host_index].replicas.start_count > 1;
            if has_restarted {
                coverage.count_situation(Situation::CollectedAfterRestart);
            }

            let has_new_member_list = status.epoch > FIRST_MEMBER_LIST_EPOCH;
            if has_new_member_list {
                coverage.count_situation(Situation::CollectedInNewList);
            }
        }
    }

    /// Counts for test coverage that a node sees a peer again that it had considered failed.
    pub(super) fn count_recovered_peers_for_coverage(&mut self, host_index: u8) {
        let host = &mut self.hosts[host_index];
        let Some(node) = &host.replicas.node else { return };
        let failed_now: NodeSet = node
            .peers()
            .filter(|status| !status.is_up)
            .map(|status| host_of_member(status.peer.id))
            .collect();

        let failed_before = std::mem::replace(&mut host.replicas.observed.failed_peers, failed_now);
        let recovered_peers = failed_before.without(failed_now);
        if !recovered_peers.is_empty() {
            self.run.coverage.count_situation(Situation::SeenAgain);
        }
    }
}
