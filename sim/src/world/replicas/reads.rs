//! Reads of CRDT clients, and the checks of their results.
//!
//! A read must return the newest write that the replica has received, unless the value has expired.
//! A replica may reject reads, for example until it has joined.

use std::collections::BTreeMap;
use std::ops::Bound;

use plimsoll::crdt::{Entry, VisibleValue};
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;

use super::requests::{Operation, record_seen_stamp};
use crate::coverage::Situation;
use crate::names::NodeName;
use crate::promises::{ClockReadings, READS_WHAT_WAS_WRITTEN, Violation};
use crate::world::World;

impl World {
    /// Reads a key for a client, and checks the result.
    pub(super) fn get_and_check(
        &mut self,
        host_index: u8,
        operation: Operation,
        key: &QualifiedKey,
    ) -> Result<(), Violation> {
        // The replica may reject the read, for example while it is joining the cluster.
        let now = self.read_clock(host_index);
        let replica = self.hosts[host_index].running_replica(operation.replica_kind);
        let entry = match replica.get(key, now.wall) {
            Ok(entry) => entry.cloned(),
            Err(rejection) => return self.handle_rejection(host_index, operation, rejection),
        };
        self.acknowledge_read(host_index, operation);
        self.check_read(host_index, operation, key, entry.as_ref())
    }

    /// Lists all keys for a client, and checks the result against the writes that clients have
    /// made.
    pub(super) fn list_and_check(
        &mut self,
        host_index: u8,
        operation: Operation,
    ) -> Result<(), Violation> {
        // List all entries that have not expired.
        let now = self.read_clock(host_index);
        let replica = self.hosts[host_index].running_replica(operation.replica_kind);
        let start_key = Bound::Unbounded;
        let result = replica.range(start_key, now.wall);
        let entries = match result.map(|entries| entries.cloned().collect::<Vec<_>>()) {
            Ok(entries) => entries,
            Err(rejection) => return self.handle_rejection(host_index, operation, rejection),
        };
        check_sorted_by_key(host_index, &entries)?;
        self.acknowledge_read(host_index, operation);

        // Check the result like a separate read of each key, including the keys that are missing.
        let entries_by_key: BTreeMap<_, _> =
            entries.into_iter().map(|entry| (entry.key(), entry)).collect();
        let all_keys = self.replicas.clients.keys(operation.replica_kind).to_vec();
        for key in &all_keys {
            self.check_read(host_index, operation, key, entries_by_key.get(key))?;
        }
        Ok(())
    }

    /// Records a successful read in the event trace, and marks the client's operation as finished.
    fn acknowledge_read(&mut self, host_index: u8, operation: Operation) {
        self.run.record(Some(host_index), operation.success_event());
        self.replicas.clients.finish(operation.number);
    }

    /// Checks that a client's read has returned the right result.
    ///
    /// `entry` holds the result, or None if the read found no value.
    fn check_read(
        &mut self,
        host_index: u8,
        operation: Operation,
        key: &QualifiedKey,
        entry: Option<&Entry>,
    ) -> Result<(), Violation> {
        let value = entry.map(visible_value);
        self.check_value_is_newest_on_replica(
            host_index,
            operation.replica_kind,
            key,
            value.as_ref(),
        )?;

        // Track the newest timestamp that this client has seen for the key at this replica.
        let replica_id = self.hosts[host_index].running_replica_id(operation.replica_kind);
        let seen_stamps = self.replicas.clients.seen_stamps_mut(operation, host_index, replica_id);
        let previously_seen = seen_stamps.get(key).copied();
        if let Some(entry) = entry {
            record_seen_stamp(seen_stamps, key, entry.stamp());
        }

        // The client must never read an older write than before. The highest clock reading in the
        // cluster shows whether a missing value may have expired.
        let write_checker = &self.replicas.write_checkers[operation.replica_kind];
        write_checker.check_read(
            key,
            value.as_ref(),
            previously_seen,
            self.replicas.highest_clock_reading,
        )
    }

    fn check_value_is_newest_on_replica(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        key: &QualifiedKey,
        value: Option<&VisibleValue>,
    ) -> Result<(), Violation> {
        // A read must return the replica's newest write of the key, or nothing if it has expired.
        let clocks = self.clocks_for_expiry_check(host_index, replica_kind);
        let replica = self.hosts[host_index].running_replica(replica_kind);
        let write_checker = &self.replicas.write_checkers[replica_kind];
        let was_value_expired = write_checker.check_read_and_detect_expiry(
            (host_index, replica),
            key,
            value,
            clocks,
        )?;

        // Count reads of expired values for the test coverage report.
        if was_value_expired {
            self.run.coverage.count_situation(Situation::ExpiredRead);
        }
        Ok(())
    }

    /// Returns the times that the simulator needs to judge whether a value may have expired.
    fn clocks_for_expiry_check(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) -> ClockReadings {
        let now = self.read_clock(host_index).wall;

        // Values stay expired when a fault sets the clock back, so this can be later than `now`.
        let host = &self.hosts[host_index];
        let expired_until = match replica_kind {
            ReplicaKind::Volatile => {
                now.max(host.running_replica(replica_kind).map().expiry_clock())
            }
            // A durable replica's expiry clock advances only after a disk sync, so we use the
            // host's highest clock reading as an upper bound.
            ReplicaKind::Durable => host.replicas.highest_clock_reading,
        };

        // A fast clock on any node can expire a value for all replicas.
        ClockReadings {
            now,
            expired_until,
            highest_on_any_node: self.replicas.highest_clock_reading,
        }
    }
}

fn visible_value(entry: &Entry) -> VisibleValue {
    VisibleValue {
        value: entry.value().expect("a read never returns a tombstone"),
        stamp: entry.stamp(),
        deadline: entry.deadline(),
    }
}

fn check_sorted_by_key(host_index: u8, entries: &[Entry]) -> Result<(), Violation> {
    if entries.is_sorted_by(|first, second| first.key_bytes() < second.key_bytes()) {
        return Ok(());
    }

    // A list in the wrong order breaks the invariant that reads return what was written.
    Err(READS_WHAT_WAS_WRITTEN.broken(format!(
        "{} returned a list that is not in the order of its keys",
        NodeName(host_index)
    )))
}
