//! Reads of CRDT clients, and the checks of their results.
//!
//! A read must return the newest write that the replica has received, unless the value has expired.
//! A replica may reject reads, for example until it has joined.

use std::collections::BTreeMap;
use std::ops::Bound;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Entry, Replica, VisibleValue};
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

        // Check each key that clients use like a single read. An unlisted key was read as absent.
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

        // The result must match a real write, and must not be older than the previously seen one.
        // The highest reading of any clock tells the checker whether a value may have expired
        // since.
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
        // A read must return the replica's newest write of the key. It returns nothing if that
        // value has expired, so the checker needs to know the time too.
        let now = self.read_clock(host_index).wall;
        let replica = self.hosts[host_index].running_replica(replica_kind);
        let clock_readings = self.clock_readings_for_expiry(host_index, replica_kind, replica, now);
        let write_checker = &self.write_checkers[replica_kind];
        let was_value_expired =
            write_checker.check_newest((host_index, replica), key, result, clock_readings)?;

        // The read was correct. The coverage report counts reads of expired values.
        if was_value_expired {
            self.run.coverage.count_situation(Situation::ExpiredRead);
        }
        Ok(())
    }

    /// Returns the clock readings that decide whether a read may treat a value as expired.
    fn clock_readings_for_expiry(
        &self,
        host_index: u8,
        replica_kind: ReplicaKind,
        replica: &Replica,
        now: UnixMillis,
    ) -> ClockReadings {
        // The current time alone doesn't determine whether a value has expired, because a fault can
        // set the clock back. If the clock goes from 900 back to 500, a value with the deadline 800
        // stays expired. So we also need the time up to which the replica may have expired values.
        let expired_until = match replica_kind {
            // A volatile replica keeps track of that time itself.
            ReplicaKind::Volatile => now.max(replica.map().expiry_clock()),
            // A durable replica's own record lags behind until the next disk sync. We use an upper
            // bound instead: the highest time that the host's clock has ever shown.
            ReplicaKind::Durable => self.hosts[host_index].highest_clock_reading,
        };

        // Another node with a faster clock may also have expired the value, and removed it from all
        // replicas. That depends on the highest time that any node's clock has shown.
        let highest_on_any_node = self.highest_clock_reading;

        ClockReadings { now, expired_until, highest_on_any_node }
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
