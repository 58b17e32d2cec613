//! Counts rare situations in the simulated CRDT nodes, such as an interrupted exchange of data.
//!
//! The simulator finds no bugs in situations that it never produces. [`crate::coverage`] therefore
//! counts them in all runs, and reports those that never occurred.

use plimsoll::crdt::Status;
use plimsoll::gossip::ReplicaKind;
use plimsoll::raft::RaftId;

use super::host::LastState;
use super::packet::{ASK, Packet};
use super::{CrdtWorld, space_index};
use crate::coverage::Mark;
use crate::invariants::ReplicaChanges;
use crate::trace::CrdtMessage;
use crate::world::host_of;

impl CrdtWorld {
    /// Counts a message whose sender uses another list of members than the receiver.
    pub(super) fn count_foreign_list(&mut self, receiver: u8, message: CrdtMessage) {
        // Only messages between replicas name the incarnation of the sender and its list.
        let [incarnation, epoch, ..] = message.numbers;
        let own_epoch = self.hosts[usize::from(receiver)].metadata.member_list.epoch;
        if incarnation > 0 && epoch != own_epoch {
            self.run.coverage.mark(Mark::OtherList);
        }
    }

    /// Remembers the number of the exchange if a replica requests missing data with this message.
    pub(super) fn record_exchange(&mut self, sender: u8, packet: &Packet) {
        // A replica fetches missing data from another one in an *exchange* of several requests and
        // answers. If the exchange fails, the replica starts another one, with a greater number. To
        // count that later, the simulator remembers the last number of each replica.
        if packet.message.kind != ASK {
            return;
        }
        let [_incarnation, _epoch, exchange, _step] = packet.message.numbers;
        let host = &mut self.hosts[usize::from(sender)];
        host.last_states[space_index(packet.space())].exchange = exchange;

        // Sometimes the replicas compare the hashes of their keys, to find those that differ.
        if packet.requests_trie_nodes {
            self.run.coverage.mark(Mark::KeyHashesCompared);
        }
    }

    /// Counts rare situations that can occur when a replica receives data that it has requested
    /// from another one.
    ///
    /// `before` is the state of the replica before it handled the answer.
    pub(super) fn count_exchange_situations(
        &mut self,
        index: u8,
        before: LastState,
        answer: &Packet,
    ) {
        // The simulator counts rare situations, to show which ones its runs have tested. Here, a
        // replica has just received data from another one.
        let after = self.hosts[usize::from(index)].last_states[space_index(answer.space())];

        // A new or restarted replica serves clients only after it has *joined*: after it has
        // fetched the data of the other members. One member is enough if it has joined itself,
        // because its data is then complete. Otherwise the replica needs the data of every other
        // member.
        if after.has_joined && !before.has_joined {
            let is_complete = answer.is_answer_of_joined;
            let mark = if is_complete { Mark::JoinedThroughOne } else { Mark::JoinedWithEveryone };
            self.run.coverage.mark(mark);
        }

        // A tombstone marks a deleted key. The other replica had already dropped the tombstone, so
        // this one drops its entry too.
        if after.dropped_tombstones > before.dropped_tombstones {
            self.run.coverage.mark(Mark::DroppedInExchange);
        }

        // The replicas transfer the data in an *exchange* of several messages. If the replica must
        // start again from the beginning, the new exchange has a greater number.
        let has_restarted_exchange = before.exchange > 0 && after.exchange > before.exchange;
        if has_restarted_exchange && before.has_joined {
            self.run.coverage.mark(Mark::ExchangeBegunAnew);
        }
        if answer.has_large_entry {
            self.run.coverage.mark(Mark::LargeValueFetched);
        }
    }

    /// Counts rare situations in a replica, such as the removal of a deleted key from memory, and
    /// remembers the state of the replica for the next call.
    pub(super) fn count_replica_situations(
        &mut self,
        index: u8,
        space: ReplicaKind,
        changes: ReplicaChanges,
        status: &Status,
    ) {
        // The simulator counts rare situations, to show which ones its runs have tested. The status
        // contains the number of rejected writes since the start of the replica. If it has grown,
        // the replica has just rejected a write.
        let host = &mut self.hosts[usize::from(index)];
        let last_state = &mut host.last_states[space_index(space)];
        if status.from_future > last_state.future_rejections {
            self.run.coverage.mark(Mark::FutureRefused);
        }
        last_state.has_joined = status.has_joined;
        last_state.dropped_tombstones = status.dropped;
        last_state.future_rejections = status.from_future;

        // A replica drops the tombstone of a deleted key once all other members know of the delete.
        if changes.has_dropped {
            self.run.coverage.mark(Mark::Collected);
            let has_restarted = host.starts > 1;
            if has_restarted {
                self.run.coverage.mark(Mark::CollectedAfterRestart);
            }
            // The first list of members has the epoch 1.
            let have_members_changed = status.epoch > 1;
            if have_members_changed {
                self.run.coverage.mark(Mark::CollectedInNewList);
            }
        }
    }

    /// Counts the situation that a node sees another one alive that it had considered failed.
    pub(super) fn count_returned_node(&mut self, index: u8) {
        // The simulator counts rare situations, to show which ones its runs have tested. Here, a
        // node was wrong about a failure, or the failed node has restarted.
        let host = &mut self.hosts[usize::from(index)];
        let Some(node) = &host.node else { return };

        // The failure detector of the node knows the state of all others. The set contains one bit
        // for each failed node.
        let mut failed_nodes = 0;
        for sight in node.peers() {
            if !sight.is_up {
                failed_nodes |= 1 << host_of(RaftId(sight.peer.id.0));
            }
        }
        let returned_nodes = host.failed_nodes & !failed_nodes;
        host.failed_nodes = failed_nodes;
        if returned_nodes != 0 {
            self.run.coverage.mark(Mark::SeenAgain);
        }
    }
}
