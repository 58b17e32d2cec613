//! The clean stop: waits until other members have this node's writes, and says how many they lack.
//!
//! The wait has two parts, which share one time limit. During the first, the node serves all calls.
//! The second follows the close of the request queue, and covers the writes of the meantime. If the
//! first part is slow, these would pile up. The node then refuses further CRDT writes, and passes all
//! earlier ones on while it still serves the other calls.

use super::{Refusal, ReplicaDriver, Request};
use crate::core::types::clock::Now;
use crate::network::node::replica_driver::REPLICA_KINDS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Serving,
    /// The request queue is closed, and accepted writes wait for the disk.
    FinishingWrites,
    PassingWritesOn,
}

impl ReplicaDriver {
    /// Makes the CRDT replicas stop accepting requests.
    pub(super) fn begin_shutdown(&mut self) {
        self.stage = Stage::FinishingWrites;
        // The queued requests fail at once. A refused write can move to another node.
        self.channels.requests.close();
        while let Ok(request) = self.channels.requests.try_recv() {
            if let Request::Write(write) = request {
                _ = write.result_sender.send(Err(Refusal::Stopping));
            }
        }
    }

    /// Returns true if the task may end.
    pub(super) fn continue_shutdown(&mut self, now: Now) -> bool {
        if self.stage == Stage::FinishingWrites {
            // Without a higher limit on its way, blocked writes might wait forever.
            if !self.is_saving_timestamp_limit() {
                self.writes.reject_blocked_writes();
            }
            if !self.writes.has_unfinished_writes() {
                self.stage = Stage::PassingWritesOn;
                self.gossip_node.leave(now);
                self.gossip_node.say_farewell(now);
                self.process_output();
            }
        }
        if !self.gossip_node.may_stop(now) {
            if !self.refuses_writes && self.gossip_node.is_departure_slow(now) {
                self.refuses_writes = true;
                self.gossip_node.leave(now);
            }
            return false;
        }
        self.waiting_for_departure.clear();
        self.stage == Stage::PassingWritesOn
    }

    pub(super) fn report_unconfirmed_writes(&self) {
        for kind in REPLICA_KINDS {
            let count = self.gossip_node.count_unconfirmed(kind);
            if count > 0 {
                self.logger.log_unconfirmed_writes(kind, count);
            }
            if let Some(observer) = self.context.options.observer.as_ref()
                && let Some(replica) = self.gossip_node.replica(kind)
                && self.stage == Stage::PassingWritesOn
            {
                observer.replica_closed(kind, replica, count);
            }
        }
    }
}
