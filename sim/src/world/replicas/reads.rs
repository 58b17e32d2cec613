//! Reads of CRDT clients, and the checks of their results.
//!
//! A read must return the newest write that the replica has received, unless the value has expired.
//! A replica may reject reads, for example until it has joined.

use std::ops::Bound;

use plimsoll::crdt::{Entry, VisibleValue};
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::{KeyPage, QualifiedKey};

use super::ReplicaPart;
use crate::coverage::Situation;
use crate::promises::{ClockReadings, Violation};
use crate::replica_workload::ReadSource;
use crate::replica_workload::requests::Operation;

impl ReplicaPart<'_> {
    /// Reads a key for a client, and checks the result.
    pub(super) fn get_and_check(
        &mut self,
        host_index: u8,
        operation: Operation,
        key: &QualifiedKey,
    ) -> Result<(), Violation> {
        let now = self.read_clock(host_index);
        let replica = self.hosts[host_index].running_replica(operation.replica_kind);
        let value = match replica.get(key, now.wall) {
            Ok(entry) => entry.map(visible_value),
            Err(rejection) => return self.handle_rejection(host_index, operation, rejection),
        };
        self.acknowledge_read(host_index, operation);
        self.check_read(host_index, operation, key, value.as_ref())
    }

    /// Lists all keys for a client, and checks the result against the clients' writes.
    pub(super) fn list_and_check(
        &mut self,
        host_index: u8,
        operation: Operation,
    ) -> Result<(), Violation> {
        let now = self.read_clock(host_index);
        let replica = self.hosts[host_index].running_replica(operation.replica_kind);
        let result = replica.range(Bound::Unbounded, now.wall).map(collect_visible_values);
        let items = match result {
            Ok(items) => items,
            Err(rejection) => return self.handle_rejection(host_index, operation, rejection),
        };
        self.acknowledge_read(host_index, operation);

        // Check the list as if the client had read each key separately.
        let page = KeyPage { items, has_more: false };
        let start_after = "";
        let workload = &self.replicas.clients.workload;
        for (key, value) in workload.split_page_into_reads(operation, start_after, &page)? {
            self.check_read(host_index, operation, &key, value)?;
        }
        Ok(())
    }

    /// Records a successful read in the event trace, and marks the client's operation as finished.
    fn acknowledge_read(&mut self, host_index: u8, operation: Operation) {
        self.run.record(Some(host_index), operation.success_event());
        self.replicas.clients.finish(operation.number);
    }

    /// Checks the result of a read. `value` is None if the key was not found.
    fn check_read(
        &mut self,
        host_index: u8,
        operation: Operation,
        key: &QualifiedKey,
        value: Option<&VisibleValue>,
    ) -> Result<(), Violation> {
        let kind = operation.replica_kind;
        let now = self.read_clock(host_index).wall;

        // Find the time up to which the replica may have expired values. It can be later than
        // `now`, because values stay expired when a fault sets the clock back.
        let host = &self.hosts[host_index];
        let expired_until = match kind {
            ReplicaKind::Volatile => now
                .max(host.running_replica(kind).map().expiry_clock())
                .max(host.replicas.observed.last_checked_expiry),
            // A durable replica's expiry clock advances only after a disk sync, so we use the
            // host's highest clock reading as an upper bound.
            ReplicaKind::Durable => host.replicas.highest_clock_reading,
        };

        // A fast clock on any node can expire a value for all replicas.
        let clocks = ClockReadings {
            now,
            expired_until,
            highest_on_any_node: self.replicas.highest_clock_reading,
        };
        let replica = self.hosts[host_index].running_replica(kind);
        let write_checker = &self.replicas.write_checkers[kind];
        let was_value_expired = write_checker.check_read_and_detect_expiry(
            (host_index, replica),
            key,
            value,
            clocks,
        )?;

        if was_value_expired {
            self.run.coverage.count_situation(Situation::ExpiredRead);
        }

        // The client must never read an older value than it has already seen on this replica.
        let source = ReadSource::Replica(replica.author());
        let highest_clock_reading = self.replicas.highest_clock_reading;
        let workload = &mut self.replicas.clients.workload;
        workload.check_read(write_checker, operation, source, key, value, highest_clock_reading)
    }
}

fn collect_visible_values<'a>(
    entries: impl Iterator<Item = &'a Entry>,
) -> Vec<(QualifiedKey, VisibleValue)> {
    entries.map(|entry| (entry.key(), visible_value(entry))).collect()
}

fn visible_value(entry: &Entry) -> VisibleValue {
    VisibleValue {
        value: entry.value().expect("a read never returns a tombstone"),
        stamp: entry.stamp(),
        deadline: entry.deadline(),
    }
}
