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
        // A node has two replicas, one in memory and one on disk. Check each replica, and remember
        // whether it has just joined the cluster.
        let mut newly_joined = Vec::new();
        for replica_kind in REPLICA_KINDS {
            let changes = self.check_replica(host_index, replica_kind)?;
            if changes.has_joined {
                newly_joined.push(replica_kind);
            }
        }

        // Each host tracks which writes it believes all members have. A newly joined replica must
        // have these writes too, so we check the belief of every host again.
        for replica_kind in newly_joined {
            for believing_host in self.hosts.indexes() {
                self.check_fully_replicated_writes(believing_host, replica_kind)?;
            }
        }

        // For the test coverage report, count whether the node sees a failed peer alive again.
        // Finally, check that the node has not expired any value too early.
        self.count_peer_recovery(host_index);
        self.check_no_early_expiry(host_index)
    }

    /// Checks the invariants of one replica. Returns the changes since the previous check.
    fn check_replica(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) -> Result<ReplicaChanges, Violation> {
        // There is nothing to check if the node is down or has stopped the replica.
        let Some(replica) = self.hosts[host_index].replica(replica_kind) else {
            return Ok(ReplicaChanges::default());
        };
        let status = replica.status();

        // The replica's data must match the writes of the clients, and its node must report no
        // errors.
        let changes = self.check_against_client_writes(host_index, replica_kind)?;
        let node = self.hosts[host_index].running_node();
        check_error_counters(host_index, node, replica_kind, &status)?;

        // The coverage report counts rare situations, such as a dropped tombstone.
        self.count_replica_situations(host_index, replica_kind, changes, &status);
        Ok(changes)
    }

    /// Checks a running replica's data against all client writes.
    ///
    /// Returns how the replica has changed since the previous check.
    fn check_against_client_writes(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) -> Result<ReplicaChanges, Violation> {
        // The write checker has recorded every write of the clients. To judge the replica's data
        // against these writes, it also needs to know the cluster's members and clocks.
        let host = &self.hosts[host_index];
        let members_and_clocks = MembersAndClocks {
            // The nodes on the newest member list, and the version (epoch) of that list.
            listed_nodes: &self.member_hosts,
            epoch: self.member_list.epoch,
            // The current time on this host's wall clock.
            wall: host.now(self.run.now_us).wall,
            // A fault may have set a clock back after the replica acted on a later time. We
            // therefore also pass the highest past readings: since this replica was last idle, on
            // this host, and on any host.
            highest_since_write_arrival: host.highest_clock_reading_since_idle[replica_kind],
            highest_on_node: host.highest_clock_reading,
            highest_on_any_node: self.highest_clock_reading,
        };
        let replica = host.running_replica(replica_kind);
        let write_checker = &mut self.write_checkers[replica_kind];
        let changes = write_checker.check_replica(host_index, replica, &members_and_clocks)?;

        // Once the data has passed the check, we add it to the run's hash. The hash later shows
        // whether two runs with the same seed have produced the same data.
        if changes.has_changed {
            self.run.hash = mix(self.run.hash ^ contents_hash(replica));
        }

        // An idle replica has no writes left to which its past clock readings could apply.
        self.reset_highest_clock_reading_if_idle(host_index, replica_kind);
        Ok(changes)
    }

    /// Checks that all members really have each write that a replica considers fully replicated.
    pub(super) fn check_fully_replicated_writes(
        &self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) -> Result<(), Violation> {
        let Some(replica) = self.hosts[host_index].replica(replica_kind) else { return Ok(()) };

        // The replica assumes that some writes are fully replicated. Check that all members have
        // really received these writes.
        let write_checker = &self.write_checkers[replica_kind];
        write_checker.check_assumed_replication(host_index, replica, &self.member_hosts)
    }
}

/// Checks that a node reports no internal errors and no malformed messages.
///
/// The node must also report no divergence, in which two replicas have received the same writes but
/// hold different values.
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
