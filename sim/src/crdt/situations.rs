//! Counts rare situations in the simulated CRDT nodes, such as an interrupted exchange of data.
//!
//! The simulator finds no bugs in situations that it never produces. [`crate::coverage`] therefore
//! counts them in all runs, and reports those that never occurred.

use plimsoll::crdt::Status;
use plimsoll::gossip::ReplicaKind;

use super::CrdtWorld;
use super::node_set::NodeSet;
use super::packet::{EXCHANGE_REQUEST, Packet, ReplicaHeader, host_of_member};
use crate::coverage::Situation;
use crate::invariants::ReplicaChanges;

/// Version number of the member list with which a cluster begins.
const FIRST_MEMBER_LIST_EPOCH: u64 = 1;

/// Counters of a replica at the simulator's last check. The next check compares them to detect changes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplicaProgress {
    has_joined: bool,
    dropped_tombstones: u64,
    /// Number of writes rejected because their timestamps were in the future.
    rejected_future_writes: u64,
    /// Number of the replica's latest attempt to fetch missing data, or 0 before the first attempt.
    exchange_number: u64,
}

impl ReplicaProgress {
    /// Copies the counters from the current status of the replica.
    const fn update(&mut self, status: &Status) {
        self.has_joined = status.has_joined;
        self.dropped_tombstones = status.dropped;
        self.rejected_future_writes = status.from_future;
    }
}

impl CrdtWorld {
    /// Notes for the coverage report if the sender and the receiver of a message use different member lists.
    pub(super) fn count_member_list_mismatch(&mut self, packet: &Packet) {
        let ReplicaHeader { sender_incarnation, member_list_epoch: sender_epoch, .. } =
            packet.header;
        let is_from_replica = sender_incarnation > 0;
        let receiver_epoch = self.hosts[packet.receiver()].disk.metadata.member_list.epoch;
        if is_from_replica && sender_epoch != receiver_epoch {
            self.run.coverage.count_situation(Situation::OtherList);
        }
    }

    /// Notes an outgoing request for missing data, for the coverage report. Ignores other messages.
    pub(super) fn track_exchange_request(&mut self, packet: &Packet) {
        // In an exchange, a replica fetches the writes that it lacks from another replica.
        if packet.message.kind != EXCHANGE_REQUEST {
            return;
        }

        // Remember the number of the exchange, to notice later if the replica begins a new one.
        let progress = &mut self.hosts[packet.sender()].observed.progress[packet.replica_kind()];
        progress.exchange_number = packet.header.exchange_number;

        if packet.requests_key_hashes {
            self.run.coverage.count_situation(Situation::KeyHashesCompared);
        }
    }

    /// Notes for the coverage report which rare cases occurred when a replica received requested data.
    ///
    /// `before` contains the counters of the replica before it handled the answer.
    pub(super) fn count_exchange_situations(&mut self, answer: &Packet, before: ReplicaProgress) {
        // In an exchange, a replica copies the writes that it lacks from a peer. Compare its
        // counters before and after one answer, and count rare cases for the coverage report.
        let after = self.hosts[answer.receiver()].observed.progress[answer.replica_kind()];
        let coverage = &mut self.run.coverage;

        // A new replica joins (begins to serve clients) once it has copied enough data.
        let has_just_joined = after.has_joined && !before.has_joined;
        if has_just_joined && answer.is_response_from_joined_replica {
            // The data of one peer is enough if that peer has already joined.
            coverage.count_situation(Situation::JoinedThroughOne);
        } else if has_just_joined {
            // Otherwise the replica has needed the data of every peer.
            coverage.count_situation(Situation::JoinedWithEveryone);
        }

        // The answer may show that the peer has already dropped the tombstone of a deleted key.
        let has_dropped_tombstone = after.dropped_tombstones > before.dropped_tombstones;
        if has_dropped_tombstone {
            coverage.count_situation(Situation::DroppedInExchange);
        }

        // The answer may force the replica to begin again. Ignore a replica that is still joining,
        // for which a new exchange with the next peer is normal.
        let had_exchange = before.exchange_number > 0;
        let has_begun_new_exchange = after.exchange_number > before.exchange_number;
        if before.has_joined && had_exchange && has_begun_new_exchange {
            coverage.count_situation(Situation::ExchangeBegunAnew);
        }
        if answer.has_large_entry {
            coverage.count_situation(Situation::LargeValueFetched);
        }
    }

    /// Notes for the coverage report if a replica has just dropped a tombstone, or rejected a write with a
    /// future timestamp.
    pub(super) fn count_replica_situations(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        changes: ReplicaChanges,
        status: &Status,
    ) {
        // Count the rare situations that the run has reached, for the coverage report.
        let host = &mut self.hosts[host_index];
        let progress = &mut host.observed.progress[replica_kind];
        let before = *progress;
        progress.update(status);

        // A replica rejects a write whose timestamp is too far in the future.
        if progress.rejected_future_writes > before.rejected_future_writes {
            self.run.coverage.count_situation(Situation::FutureRefused);
        }

        // The remaining situations concern the garbage collection of tombstones.
        if !changes.has_dropped_tombstone {
            return;
        }
        self.run.coverage.count_situation(Situation::Collected);
        let has_restarted = host.start_count > 1;
        if has_restarted {
            self.run.coverage.count_situation(Situation::CollectedAfterRestart);
        }
        let has_new_member_list = status.epoch > FIRST_MEMBER_LIST_EPOCH;
        if has_new_member_list {
            self.run.coverage.count_situation(Situation::CollectedInNewList);
        }
    }

    /// Notes for the coverage report if a node sees a failed peer alive again.
    pub(super) fn count_peer_recovery(&mut self, host_index: u8) {
        let host = &mut self.hosts[host_index];
        let Some(node) = &host.node else { return };
        let failed_now: NodeSet = node
            .peers()
            .filter(|status| !status.is_up)
            .map(|status| host_of_member(status.peer.id))
            .collect();

        let failed_before = std::mem::replace(&mut host.observed.failed_peers, failed_now);
        let recovered_peers = failed_before.without(failed_now);
        if !recovered_peers.is_empty() {
            self.run.coverage.count_situation(Situation::SeenAgain);
        }
    }
}
