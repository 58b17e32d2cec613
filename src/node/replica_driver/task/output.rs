//! Carries out the output of gossip: saves changes, sends messages, and responds to writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ReplicaDriver;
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

    /// Reserves more timestamps for writes before they run out, by saving a higher upper limit to disk.
    ///
    /// A restarted node continues at the saved limit, so no timestamp is used twice.
    fn raise_timestamp_limit_if_needed(&mut self) {
        let now = self.now();
        let Some(persister) = &mut self.persister else { return };

        // Writes need timestamps below a limit that is saved on disk. An idle node needs no new
        // limit.
        let has_recent_write =
            self.last_write_ms.is_some_and(|write_ms| now.monotonic_ms < write_ms + IDLE_AFTER_MS);
        let is_idle = !has_recent_write && !self.writes.has_blocked_writes();
        if is_idle || persister.is_saving_timestamp_limit() {
            return;
        }

        // A machine can boot with a wrong clock, and a limit in the far future would outlast
        // restarts. So first wait for the clocks of other nodes.
        let has_just_started = now.monotonic_ms < self.started_ms + CLOCK_CHECK_TIMEOUT_MS;
        if has_just_started && !self.gossip.can_check_clock(now) {
            return;
        }

        // Ask the replicas up to which time they want to reserve timestamps.
        let Some(new_limit) = self.gossip.wanted_reservation(now) else {
            // No higher limit is coming, so blocked writes must not keep waiting. They succeed if the
            // current limit suffices, and fail if the clock is wrong.
            self.writes.retry_blocked_writes(&mut self.gossip, now);
            return;
        };
        persister.raise_timestamp_limit(new_limit);
    }

    /// Sends new changes of the durable replica to the disk task.
    fn save_records(&mut self) {
        let Some(persister) = &mut self.persister else { return };

        // The gossip node owns the durable replica, and returns the replica's changes as log records.
        while persister.accepts_record()
            && let Some((record_number, bytes)) = self.gossip.poll_record()
            && let Some(replica) = self.gossip.replica(ReplicaKind::Durable)
        {
            // In place of a very large record, the persister saves a snapshot of the replica.
            persister.save_record(record_number, bytes, replica);
        }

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

    /// Publishes copies of the replicas, so that reads do not have to wait for the driver.
    fn publish_replicas(&mut self) {
        let mut replicas = BTreeMap::new();
        for kind in REPLICA_KINDS {
            if let Some(replica) = self.gossip.replica(kind) {
                replicas.insert(kind, replica.clone());
            }
        }

        // In a simulation, pass the replicas to the probe, which checks their invariants.
        if let Some(probe) = &self.context.options.probe {
            probe.replicas(self.context.own_id, self.member_list.as_ref(), &replicas);
        }

        // Readers also need to know which namespaces are durable.
        let durability = Arc::clone(&self.durability);
        self.channels.published.send_replace(PublishedReplicas {
            replicas,
            durability,
            stop_reason: None,
        });
    }
}
