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

    /// Lists all keys for a client, and checks the result against the writes that clients have
    /// made.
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
        // The read must return the newest write of the key that the replica has received.
        let result = entry.map(visible_value);
        self.check_read_is_newest(host_index, operation.replica_kind, key, result.as_ref())?;

        // While a client stays at one replica, it must never read an older write than before. We
        // keep a map of the newest timestamp that it has seen for each key. Look up the key, and
        // then update the map.
        let replica_id = self.hosts[host_index].running_replica_id(operation.replica_kind);
        let seen_stamps = self.clients.seen_stamps_mut(operation, host_index, replica_id);
        let previously_seen = seen_stamps.get(key).copied();
        if let Some(entry) = entry {
            record_seen_stamp(seen_stamps, key, entry.stamp());
        }

        // The result must match a real write, and must not be older than the previously seen one.
        // The key may also have no value, if the seen value has expired. The checker allows that
        // once the highest clock reading has reached the value's deadline.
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
        // The checker needs the clock readings to decide whether the value may have expired.
        let clocks = self.collect_clock_readings(host_index, replica_kind);
        let replica = self.hosts[host_index].running_replica(replica_kind);
        let write_checker = &self.write_checkers[replica_kind];
        let was_value_expired = write_checker.check_read_and_detect_expiry(
            (host_index, replica),
            key,
            result,
            clocks,
        )?;

        // The read was correct. The coverage report counts reads of expired values.
        if was_value_expired {
            self.run.coverage.count_situation(Situation::ExpiredRead);
        }
        Ok(())
    }

    /// Returns the times that the simulator needs to judge whether a value may have expired.
    fn collect_clock_readings(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) -> ClockReadings {
        // We return three times. The first is the current time on this host.
        let now = self.read_clock(host_index).wall;

        // The second is the time up to which the replica may have expired values. It can be later
        // than `now`: if a fault sets the clock back from 900 to 500, values up to 900 stay
        // expired.
        let host = &self.hosts[host_index];
        let expired_until = match replica_kind {
            // A volatile (in-memory) replica tracks this time itself.
            ReplicaKind::Volatile => {
                now.max(host.running_replica(replica_kind).map().expiry_clock())
            }
            // A durable replica's own record lags behind until the next disk sync. It can't have
            // expired values beyond the highest time that its host's clock has shown, so we use
            // that time.
            ReplicaKind::Durable => host.highest_clock_reading,
        };

        // The third is the highest clock reading on any node, because a node with a fast clock can
        // expire a value for all replicas.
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
