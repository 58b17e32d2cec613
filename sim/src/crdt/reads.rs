//! Reads of CRDT clients, and the checks of their results.
//!
//! A read must return the newest write that the replica has received, unless the value has expired.
//! A replica may reject reads, for example until it has joined.

use std::collections::BTreeMap;
use std::ops::Bound;

use plimsoll::crdt::{Entry, VisibleValue};
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;

use super::CrdtWorld;
use super::requests::{Operation, record_seen_stamp};
use crate::coverage::Situation;
use crate::invariants::{ClockReadings, READS_WHAT_WAS_WRITTEN, Violation};
use crate::names::NodeName;

impl CrdtWorld {
    /// Reads a key for a client, and checks the result.
    pub(super) fn get_and_check(
        &mut self,
        host_index: u8,
        operation: Operation,
        key: &QualifiedKey,
    ) -> Result<(), Violation> {
        // Read the key for a simulated client. The replica may reject the read, for example because
        // it is still joining the cluster.
        let now = self.read_clock(host_index);
        let replica = self.hosts[host_index].running_replica(operation.replica_kind);
        let entry = match replica.get(key, now.wall) {
            Ok(entry) => entry.cloned(),
            Err(rejection) => return self.handle_rejection(host_index, operation, rejection),
        };
        self.finish_read(host_index, operation);

        // The client has no use for the value. We only check that it is the right one.
        self.check_read(host_index, operation, key, entry.as_ref())
    }

    /// Lists all keys for a client, and checks the result for each key.
    pub(super) fn list_and_check(
        &mut self,
        host_index: u8,
        operation: Operation,
    ) -> Result<(), Violation> {
        // List all entries for a simulated client, only to check that they are the right ones.
        let now = self.read_clock(host_index);
        let replica = self.hosts[host_index].running_replica(operation.replica_kind);
        let result = replica.range(Bound::Unbounded, now.wall);
        let entries = match result.map(|entries| entries.cloned().collect::<Vec<_>>()) {
            Ok(entries) => entries,
            Err(rejection) => return self.handle_rejection(host_index, operation, rejection),
        };
        check_sorted_by_key(host_index, &entries)?;
        self.finish_read(host_index, operation);

        // Check the result as if the client had read every key separately. A key that is missing
        // from the list counts as a read that found no value.
        let entries_by_key: BTreeMap<_, _> =
            entries.into_iter().map(|entry| (entry.key(), entry)).collect();
        let all_keys = self.clients.keys(operation.replica_kind).to_vec();
        for key in &all_keys {
            self.check_read(host_index, operation, key, entries_by_key.get(key))?;
        }
        Ok(())
    }

    /// Records a successful read in the event trace, and marks the client's operation as finished.
    fn finish_read(&mut self, host_index: u8, operation: Operation) {
        self.run.record(Some(host_index), operation.success_event());
        self.clients.finish(operation.number);
    }

    /// Checks the result of a read: the entry of the key, or None if the key had no value.
    fn check_read(
        &mut self,
        host_index: u8,
        operation: Operation,
        key: &QualifiedKey,
        entry: Option<&Entry>,
    ) -> Result<(), Violation> {
        // The read must return the newest write of the key that the replica has received.
        let result = entry.map(visible_value);
        self.check_read_is_newest(host_index, operation.replica_kind, key, result.as_ref())?;

        // A client must never go back in time while it stays at one replica. We look up the newest
        // timestamp that it had seen for the key before, and then record the one that it sees now.
        let replica_id = self.hosts[host_index].running_replica_id(operation.replica_kind);
        let seen_stamps = self.clients.newest_seen_stamps(operation, host_index, replica_id);
        let previously_seen = seen_stamps.get(key).copied();
        if let Some(entry) = entry {
            record_seen_stamp(seen_stamps, key, entry.stamp());
        }

        // The result must match a real write, and must not be older than the previously seen one. A
        // seen value may also vanish by expiring, so the checker needs the highest clock reading.
        let write_checker = &self.write_checkers[operation.replica_kind];
        write_checker.check_read(key, result.as_ref(), previously_seen, self.highest_clock_reading)
    }

    fn check_read_is_newest(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        key: &QualifiedKey,
        result: Option<&VisibleValue>,
    ) -> Result<(), Violation> {
        // A read must return the replica's newest write of the key, unless that value has expired.
        // The checker tells from the clocks whether the value may have expired.
        let clocks = self.read_clocks_for_expiry(host_index, replica_kind);
        let host_and_replica = (host_index, self.hosts[host_index].running_replica(replica_kind));
        let write_checker = &self.write_checkers[replica_kind];
        let was_value_expired =
            write_checker.check_read_and_detect_expiry(host_and_replica, key, result, clocks)?;

        // The read was correct. The coverage report counts reads of expired values.
        if was_value_expired {
            self.run.coverage.count_situation(Situation::ExpiredRead);
        }
        Ok(())
    }

    /// Returns the clock readings that decide whether a read may treat a value as expired.
    fn read_clocks_for_expiry(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) -> ClockReadings {
        // A value stays expired if a fault sets the clock back. If the clock goes from 900 back to
        // 500, then `now` is 500, but `expired_until` may still be 900.
        let now = self.read_clock(host_index).wall;
        let host = &self.hosts[host_index];
        let expired_until = match replica_kind {
            // A volatile (in-memory) replica tells us up to which time it has expired values.
            ReplicaKind::Volatile => {
                now.max(host.running_replica(replica_kind).map().expiry_clock())
            }
            // A durable replica updates that time only after a disk sync, so we use the host's
            // highest clock reading as an upper bound.
            ReplicaKind::Durable => host.highest_clock_reading,
        };

        // Another node with a faster clock may also have expired a value for all replicas.
        ClockReadings { now, expired_until, highest_on_any_node: self.highest_clock_reading }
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
