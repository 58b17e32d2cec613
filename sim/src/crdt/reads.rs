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
    pub(super) fn get(
        &mut self,
        host_index: u8,
        operation: Operation,
        key: &QualifiedKey,
    ) -> Result<(), Violation> {
        let now = self.read_clock(host_index);
        let host = &self.hosts[host_index];
        let Some(replica) = host.replica(operation.replica_kind) else { return Ok(()) };
        let entry = match replica.get(key, now.wall) {
            Ok(entry) => entry.cloned(),
            Err(rejection) => return self.handle_rejection(host_index, operation, rejection),
        };
        self.finish_read(host_index, operation);
        self.check_read(host_index, operation, key, entry.as_ref())
    }

    /// Lists all keys for a client, and checks the result for each key.
    pub(super) fn list(&mut self, host_index: u8, operation: Operation) -> Result<(), Violation> {
        let now = self.read_clock(host_index);
        let host = &self.hosts[host_index];
        let Some(replica) = host.replica(operation.replica_kind) else { return Ok(()) };
        let result = replica.range(Bound::Unbounded, now.wall);
        let entries = match result.map(|entries| entries.cloned().collect::<Vec<_>>()) {
            Ok(entries) => entries,
            Err(rejection) => return self.handle_rejection(host_index, operation, rejection),
        };
        if !entries.is_sorted_by(|first, second| first.key_bytes() < second.key_bytes()) {
            return Err(READS_WHAT_WAS_WRITTEN.broken(format!(
                "{} returned a list that is not in the order of its keys",
                NodeName(host_index)
            )));
        }
        self.finish_read(host_index, operation);

        // Check each key like a single read. A key that is not on the list has no value.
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
        let replica_kind = operation.replica_kind;
        let now = self.read_clock(host_index).wall;
        let Some(replica) = self.hosts[host_index].replica(replica_kind) else { return Ok(()) };

        // Remember the newest write of this key that the client has seen at this replica.
        let replica_id = replica.author();
        let seen_stamps = self.clients.seen_stamps(operation, host_index, replica_id);
        let previously_seen = seen_stamps.get(key).copied();
        if let Some(entry) = entry {
            record_seen_stamp(seen_stamps, key, entry.stamp());
        }

        // The result must be the replica's newest write, unless that value has expired. The check
        // fails on any other result, and reports whether expiry was the reason for an empty result.
        let result = entry.map(visible_value);
        let clocks = self.clock_readings_for_expiry(host_index, replica_kind, replica, now);
        let write_log = &self.write_logs[replica_kind];
        let is_empty_due_to_expiry =
            write_log.check_newest((host_index, replica), key, result.as_ref(), clocks)?;
        if is_empty_due_to_expiry {
            self.run.coverage.count_situation(Situation::ExpiredRead);
        }

        // The result must match a recorded write, and must not go back in time for this client.
        write_log.check_read(key, result.as_ref(), previously_seen, self.highest_clock_reading)
    }

    /// Returns the clock readings that decide whether a read may treat a value as expired.
    fn clock_readings_for_expiry(
        &self,
        host_index: u8,
        replica_kind: ReplicaKind,
        replica: &Replica,
        now: UnixMillis,
    ) -> ClockReadings {
        // An expired value stays expired, even if a fault sets the clock back afterwards.
        let expired_until = match replica_kind {
            // A volatile replica knows up to which time it has expired values.
            ReplicaKind::Volatile => now.max(replica.map().expiry_clock()),
            // A durable replica knows that only after its next sync, so assume the worst case.
            ReplicaKind::Durable => self.hosts[host_index].highest_clock_reading,
        };

        // A node with a faster clock may already have removed a value from all replicas.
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
