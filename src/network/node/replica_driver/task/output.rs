//! Carries out the output of gossip: saves changes, sends messages, and responds to writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ReplicaDisk, ReplicaDriver};
use crate::core::types::clock::Now;
use crate::core::types::limits::{CLOCK_REPORT_MS_MAX, reaches};
use crate::network::node::frames::Frame;
use crate::network::node::replica_driver::REPLICA_KINDS;
use crate::network::node::replica_driver::handle::PublishedReplicas;

/// Time in milliseconds for which a starting or waking node waits to compare its clock with those of other nodes.
///
/// After this time, the node trusts its own clock.
const CLOCK_CHECK_TIMEOUT_MS: u64 = 3_000;

/// Length of a pause, in milliseconds, after which the reports of all other clocks may have expired.
const LONG_PAUSE_MS: u64 = CLOCK_REPORT_MS_MAX / 2;

/// Time without writes, in milliseconds, after which a node counts as idle.
///
/// A busy node regularly saves an upper limit for its write timestamps. An idle node skips these
/// disk writes.
const IDLE_AFTER_MS: u64 = 1_000;

impl ReplicaDriver {
    /// Does the pending work of the CRDT replicas: disk writes, gossip messages and client
    /// responses.
    pub(super) fn process_output(&mut self) {
        // A write that has waited for one timestamp limit must not wait behind the next one too.
        self.save_changes();
        self.raise_timestamp_limit_if_needed();
        self.save_changes();
        self.send_messages();
        // Publish before responding, so that a caller can read its own write.
        self.publish_replicas();
        self.writes.respond();
    }

    fn save_changes(&mut self) {
        if let Some(disk) = &mut self.disk {
            disk.persister.save_changes(&mut self.gossip_node);
            disk.send_commands();
        }
    }

    /// Saves a higher upper limit for write timestamps to disk, before writes reach the current
    /// limit.
    fn raise_timestamp_limit_if_needed(&mut self) {
        // Writes may only use timestamps that are reserved on disk, up to a limit. While clients
        // are writing, we raise that limit in advance.
        let now = self.now();
        if now.monotonic_ms >= self.awake_ms.end + LONG_PAUSE_MS {
            self.awake_ms.start = now.monotonic_ms;
        }
        self.awake_ms.end = now.monotonic_ms;
        if self.is_idle(now) || self.is_saving_timestamp_limit() {
            return;
        }

        // The new limit comes from our clock, so we first want to compare clocks with a peer.
        if self.is_waiting_for_peer_clocks(now) {
            return;
        }

        let Some(ReplicaDisk { persister, .. }) = &mut self.disk else { return };
        if let Some(new_limit) = self.gossip_node.wanted_reservation(now) {
            persister.reserve_timestamps(new_limit, now);
        } else {
            // No higher limit is coming, so writes that wait for one must succeed or fail now.
            self.writes.retry_blocked_writes(&mut self.gossip_node, now);
        }
    }

    /// Returns true if no client has written recently, and no earlier write is waiting to execute.
    fn is_idle(&self, now: Now) -> bool {
        let has_recent_write =
            self.last_write_ms.is_some_and(|write_ms| now.monotonic_ms < write_ms + IDLE_AFTER_MS);
        !has_recent_write && !self.writes.has_blocked_writes()
    }

    fn is_waiting_for_peer_clocks(&self, now: Now) -> bool {
        // A machine can boot or wake up with a wrong clock. So we then wait until we can check ours
        // against the clock of another node. If none responds in time, we trust our own.
        let has_timed_out =
            reaches!(now.monotonic_ms.saturating_sub(self.awake_ms.start), CLOCK_CHECK_TIMEOUT_MS);
        !has_timed_out && !self.gossip_node.can_check_clock(now)
    }

    fn send_messages(&mut self) {
        let members = self.context.members.borrow();
        while let Some((message, is_bulk)) = self.gossip_node.poll_transmit_and_bulk() {
            // Gossip may not know the address of a member yet, but the Raft log contains it.
            let address = message.address.or_else(|| members.addresses.get(&message.to).cloned());
            let (links, frame) = (&mut self.context.links, Frame::Gossip(message.bytes));
            match address {
                Some(address) if message.to.0 == 0 => links.send_to_all_at(&address, frame),
                Some(address) => links.send_in_lane(&address, frame, is_bulk),
                None => {}
            }
        }
    }

    /// Makes the latest state of the CRDT replicas visible to client reads, by publishing copies.
    fn publish_replicas(&mut self) {
        // Readers get copies of the replicas, so that they never wait for this task.
        let mut replicas = BTreeMap::new();
        for kind in REPLICA_KINDS {
            if let Some(replica) = self.gossip_node.replica(kind) {
                replicas.insert(kind, replica.clone());
            }
        }

        // In a simulation, an observer checks the invariants of the replicas.
        if let Some(observer) = self.context.options.observer.as_ref() {
            let list = self.disk.as_ref().and_then(|disk| disk.persister.member_list_in_use());
            observer.replicas(self.context.own_id, list, &replicas);
            for (member, start) in self.gossip_node.confirmed_farewells() {
                observer.confirms_writes(member, start, &replicas);
            }
        }

        // Readers also need to know which namespaces are durable, to check their requests.
        let durability = Arc::clone(&self.durability);
        self.channels.replica_copies.send_replace(PublishedReplicas {
            replicas,
            durability,
            copy_states: REPLICA_KINDS.map(|kind| self.gossip_node.copy_state(kind)),
            is_leaving: self.is_leaving,
            stop_reason: None, // We're still running.
        });
    }
}
