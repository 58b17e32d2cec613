//! Checks the replicas of a simulated node after each of its events.
//!
//! This module collects the facts. The rules themselves are in [`crate::promises`].

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::Replica;
use plimsoll::gossip::ReplicaKind;

use super::ReplicaPart;
use crate::promises::{MembersAndClocks, ReplicaChanges, Violation, check_error_counters};
use crate::replica_workload::REPLICA_KINDS;
use crate::rng::mix;

impl ReplicaPart<'_> {
    /// Checks the invariants of a node that has just handled an event.
    pub(super) fn check_replicas(&mut self, host_index: u8) -> Result<(), Violation> {
        let mut just_joined = Vec::new();
        for kind in REPLICA_KINDS {
            let changes = self.check_replica(host_index, kind)?;
            if changes.has_joined {
                just_joined.push(kind);
            }
        }

        // A replica that has just joined must have every write that any host considers fully
        // replicated.
        for kind in just_joined {
            for any_host in self.hosts.indexes() {
                self.check_fully_replicated_writes(any_host, kind)?;
            }
        }

        self.count_recovered_peers_for_coverage(host_index);
        self.check_no_early_expiry(host_index)
    }

    /// Checks the invariants of one replica. Returns the changes since the previous check.
    fn check_replica(
        &mut self,
        host_index: u8,
        kind: ReplicaKind,
    ) -> Result<ReplicaChanges, Violation> {
        let Some(replica) = self.hosts[host_index].replica(kind) else {
            return Ok(ReplicaChanges::default());
        };
        let status = replica.quick_status();

        let changes = self.check_against_client_writes(host_index, kind)?;
        // The highest past clock reading matters only while the replica has writes in progress.
        let host = &mut self.hosts[host_index];
        if host.is_replica_idle(kind) {
            host.replicas.highest_clock_reading_during_writes[kind] = UnixMillis(0);
        }

        let node = self.hosts[host_index].running_node();
        check_error_counters(host_index, node, kind, &status)?;

        self.count_replica_situations(host_index, kind, changes, &status);
        Ok(changes)
    }

    /// Checks a running replica's data against all client writes. Returns how the data has changed.
    fn check_against_client_writes(
        &mut self,
        host_index: u8,
        kind: ReplicaKind,
    ) -> Result<ReplicaChanges, Violation> {
        let host = &self.hosts[host_index];
        let members_and_clocks = MembersAndClocks {
            listed_nodes: &self.replicas.member_hosts,
            epoch: self.replicas.member_list.epoch,
            wall: host.now(self.run.now_us).wall,
            // A fault can set a clock back, so we also pass the highest past readings.
            highest_since_write_arrival: host.replicas.highest_clock_reading_during_writes[kind],
            highest_on_node: host.replicas.highest_clock_reading,
            highest_on_any_node: self.replicas.highest_clock_reading,
        };
        let replica = host.running_replica(kind);
        let write_checker = &mut self.replicas.write_checkers[kind];
        let changes = write_checker.check_replica(host_index, replica, &members_and_clocks)?;

        if changes.has_changed {
            self.run.hash = mix(self.run.hash ^ contents_hash(replica));
        }
        Ok(changes)
    }

    /// Checks that all members really have each write that a replica considers fully replicated.
    pub(super) fn check_fully_replicated_writes(
        &self,
        host_index: u8,
        kind: ReplicaKind,
    ) -> Result<(), Violation> {
        let Some(replica) = self.hosts[host_index].replica(kind) else { return Ok(()) };

        let write_checker = &self.replicas.write_checkers[kind];
        write_checker.check_assumed_replication(host_index, replica, &self.replicas.member_hosts)
    }
}

/// Returns a 64-bit hash of the entries of a replica.
pub(super) fn contents_hash(replica: &Replica) -> u64 {
    let full_hash: u128 = replica.map().trie().root();
    (full_hash >> u64::BITS) as u64
}
