//! Checks the replicas of a simulated node after each of its events.
//!
//! This module collects the facts. The rules themselves are in [`crate::invariants`].

use plimsoll::crdt::{Replica, Status};
use plimsoll::gossip::{Node, ReplicaKind};

use super::{CrdtWorld, REPLICA_KINDS};
use crate::invariants::{MembersAndClocks, NO_INTERNAL_ERRORS, ReplicaChanges, Violation};
use crate::names::NodeName;
use crate::rng::mix;

impl CrdtWorld {
    /// Checks the invariants of a node that has just handled an event.
    pub(super) fn check_node(&mut self, host_index: u8) -> Result<(), Violation> {
        let mut newly_joined = Vec::new();
        for replica_kind in REPLICA_KINDS {
            let changes = self.check_replica(host_index, replica_kind)?;
            if changes.has_joined {
                newly_joined.push(replica_kind);
            }
        }

        // A replica that has just joined must have each write that any node considers fully
        // replicated, so repeat this check on every host.
        for replica_kind in newly_joined {
            for each_host in self.hosts.indexes() {
                self.check_fully_replicated_writes(each_host, replica_kind)?;
            }
        }

        // Note for the coverage report if the node sees a failed peer alive again.
        self.count_peer_recovery(host_index);

        self.check_no_early_expiry(host_index)
    }

    /// Checks the invariants of one replica. Returns the changes since the previous check.
    fn check_replica(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) -> Result<ReplicaChanges, Violation> {
        let host = &self.hosts[host_index];
        let Some(node) = &host.node else { return Ok(ReplicaChanges::default()) };
        let Some(replica) = node.replica(replica_kind) else {
            return Ok(ReplicaChanges::default());
        };

        // Compare the replica with the writes that clients have made.
        let highest_since_write_arrival =
            host.highest_clock_reading_since_write_arrival[replica_kind];
        let members_and_clocks = MembersAndClocks {
            listed_nodes: &self.member_hosts,
            epoch: self.member_list.epoch,
            wall: host.now(self.run.now_us).wall,
            // Clocks can jump back, so the check also needs their highest readings.
            highest_since_write_arrival,
            highest_on_node: host.highest_clock_reading,
            highest_on_any_node: self.highest_clock_reading,
        };
        let write_log = &mut self.write_logs[replica_kind];
        let changes = write_log.check_replica(host_index, replica, &members_and_clocks)?;
        if changes.has_changed {
            // Hash the new contents, to detect if two runs of the same seed differ.
            self.run.hash = mix(self.run.hash ^ contents_hash(replica));
        }

        let status = replica.status();
        check_error_counters(host_index, node, replica_kind, &status)?;
        self.forget_clock_readings_if_idle(host_index, replica_kind);
        self.count_replica_situations(host_index, replica_kind, changes, &status);
        Ok(changes)
    }

    /// Checks that a replica considers a write fully replicated only if all members have received it.
    pub(super) fn check_fully_replicated_writes(
        &self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) -> Result<(), Violation> {
        let Some(replica) = self.hosts[host_index].replica(replica_kind) else { return Ok(()) };
        self.write_logs[replica_kind].check_known_to_all(host_index, replica, &self.member_hosts)
    }
}

/// Checks that a node's own counters show no internal error, divergence or malformed message.
fn check_error_counters(
    host_index: u8,
    node: &Node,
    replica_kind: ReplicaKind,
    status: &Status,
) -> Result<(), Violation> {
    let Status { faults, divergences, .. } = *status;
    let malformed = node.malformed();
    if faults == 0 && divergences == 0 && malformed == 0 {
        return Ok(());
    }
    Err(NO_INTERNAL_ERRORS.broken(format!(
        "the {} replica of {} reports {faults} faults and {divergences} divergences, and the node \
         {malformed} malformed messages",
        replica_kind.as_str(),
        NodeName(host_index),
    )))
}

/// Returns a 64-bit hash of the entries of a replica.
pub(super) fn contents_hash(replica: &Replica) -> u64 {
    let full_hash: u128 = replica.map().trie().root();
    (full_hash >> u64::BITS) as u64
}
