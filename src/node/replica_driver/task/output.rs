//! Carries out the output of gossip: saves changes, sends messages, and responds to writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ReplicaDriver;
use crate::clock::Now;
use crate::gossip::ReplicaKind;
use crate::node::frames::Frame;
use crate::node::replica_driver::REPLICA_KINDS;
use crate::node::replica_driver::handle::PublishedReplicas;

/// Time in milliseconds for which a starting node waits to compare its clock with those of other nodes.
///
/// After this time, the node trusts its own clock.
const CLOCK_CHECK_TIMEOUT_MS: u64 = 3_000;

/// Time without writes, in milliseconds, after which a node counts as idle.
///
/// An idle node stops raising its timestamp limit, and so needs no disk access.
const IDLE_AFTER_MS: u64 = 1_000;

impl ReplicaDriver {
    /// Carries out the pending work of the CRDT replicas: disk writes, gossip messages and responses.
    ///
    /// Changes become visible to readers before the responses are sent.
    pub(super) fn process_output(&mut self) {
        self.raise_timestamp_limit_if_needed();
        self.save_records();
        self.send_messages();
        // Publish before responding, so that a caller can read its own write.
        self.publish_replicas();
        self.writes.respond();
    }

    /// Saves a higher timestamp limit before writes reach the current one.
    fn raise_timestamp_limit_if_needed(&mut self) {
        // So that a restart never repeats a timestamp, writes may only use timestamps below a limit
        // that is saved on disk. A write that hits the limit is blocked, so we raise it in advance.
        // There is no need to if we're idle, or already saving a new limit.
        let now = self.now();
        if self.is_idle(now) || self.is_saving_timestamp_limit() {
            return;
        }

        // We derive the limit from our clock, so a wrong clock could put it far into the future.
        if self.is_waiting_to_check_clock(now) {
            return;
        }

        // Ask the replicas for the new limit. They return None if the current limit is still high
        // enough, or if our clock is wrong.
        let Some(persister) = &mut self.persister else { return };
        if let Some(new_limit) = self.gossip.wanted_reservation(now) {
            persister.raise_timestamp_limit(new_limit);
        } else {
            // Blocked writes would wait in vain for a new limit. A retry lets them succeed or fail.
            self.writes.retry_blocked_writes(&mut self.gossip, now);
        }
    }

    /// Returns true if no client has written recently, and no write is waiting for a timestamp.
    fn is_idle(&self, now: Now) -> bool {
        let has_recent_write =
            self.last_write_ms.is_some_and(|write_ms| now.monotonic_ms < write_ms + IDLE_AFTER_MS);
        !has_recent_write && !self.writes.has_blocked_writes()
    }

    fn is_waiting_to_check_clock(&self, now: Now) -> bool {
        // A machine can boot with a wrong clock. So after a start, we wait until we can check ours
        // against the clock of another node. If none responds in time, we trust our own.
        let has_timed_out = now.monotonic_ms >= self.started_ms + CLOCK_CHECK_TIMEOUT_MS;
        !has_timed_out && !self.gossip.can_check_clock(now)
    }

    /// Sends new changes of the durable replica to the disk task.
    fn save_records(&mut self) {
        // Our durable replica lives inside `self.gossip`, and batches its changes into numbered
        // records. We hand those to the persister, which appends them to a log on disk.
        let Some(persister) = &mut self.persister else { return };

        // If the disk falls behind, we stop, and further changes pile up in the next record.
        while persister.accepts_record() {
            let Some((record_number, record)) = self.gossip.poll_record() else { break };

            // The persister also needs the replica, to save a snapshot in place of a huge record.
            let Some(replica) = self.gossip.replica(ReplicaKind::Durable) else { break };
            persister.save_record(record_number, record, replica);
        }

        // Once the log has grown large, a snapshot of the replica replaces it.
        if let Some(replica) = self.gossip.replica(ReplicaKind::Durable) {
            persister.save_snapshot_if_due(replica);
        }
    }

    fn send_messages(&mut self) {
        let members = self.context.members.borrow();
        while let Some(message) = self.gossip.poll_transmit() {
            // Gossip may not know the address of a member yet, but the Raft log contains it.
            let address = message.address.or_else(|| members.addresses.get(&message.to).cloned());
            if let Some(address) = address {
                self.context.links.send_frame(&address, Frame::Gossip(message.bytes));
            }
        }
    }

    /// Publishes copies of the replicas for readers.
    fn publish_replicas(&mut self) {
        // Our two replicas (durable and volatile) live inside `self.gossip`, which only this task
        // can access. Readers get copies of them, so that they never have to wait for this task.
        let mut replicas = BTreeMap::new();
        for kind in REPLICA_KINDS {
            if let Some(replica) = self.gossip.replica(kind) {
                replicas.insert(kind, replica.clone());
            }
        }

        // In a simulation, pass the replicas to the probe, which checks their invariants.
        if let Some(probe) = &self.context.options.probe {
            probe.replicas(self.context.own_id, self.member_list_in_use.as_ref(), &replicas);
        }

        // Along with the copies, we publish the durability of each namespace, which tells readers
        // whether the durable or the volatile replica stores that namespace.
        let durability = Arc::clone(&self.durability);
        self.channels.published.send_replace(PublishedReplicas {
            replicas,
            durability,
            stop_reason: None,
        });
    }
}
