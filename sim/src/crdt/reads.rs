//! Reads of CRDT clients, and the checks of their results.

use std::collections::BTreeMap;
use std::ops::Bound;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Entry, Replica, VisibleValue};
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;

use super::clients::Call;
use super::requests::record_seen_stamp;
use super::{CrdtWorld, space_index};
use crate::coverage::Mark;
use crate::invariants::{ClockReadings, READS_WHAT_WAS_WRITTEN, Violation};
use crate::names::NodeName;
use crate::trace::EventKind;

impl CrdtWorld {
    /// Reads a key for a client, and checks the result.
    pub(super) fn get(
        &mut self,
        index: u8,
        call: Call,
        key: &QualifiedKey,
    ) -> Result<(), Violation> {
        // A simulated client reads a key from the volatile or the durable replica of a node. Either
        // may reject reads, for example until it has fetched the data of the other members.
        let now = self.read_clock(index);
        let Some(replica) = self.replica(index, call.space) else { return Ok(()) };
        let entry = match replica.get(key, now.wall) {
            Ok(entry) => entry.cloned(),
            Err(refusal) => return self.handle_refusal(index, call, refusal),
        };
        self.finish_read(index, call);
        self.check_result(index, call, key, entry.as_ref())
    }

    /// Lists all keys for a client, and checks the result for each key.
    pub(super) fn list(&mut self, index: u8, call: Call) -> Result<(), Violation> {
        // A simulated client lists all keys of the volatile or the durable replica of a node. The
        // result must be in the order of the keys.
        let now = self.read_clock(index);
        let Some(replica) = self.replica(index, call.space) else { return Ok(()) };
        let entries = replica.range(Bound::Unbounded, now.wall);
        let entries = match entries.map(|entries| entries.cloned().collect::<Vec<_>>()) {
            Ok(entries) => entries,
            Err(refusal) => return self.handle_refusal(index, call, refusal),
        };
        if !entries.is_sorted_by(|one, other| one.key_bytes() < other.key_bytes()) {
            return Err(READS_WHAT_WAS_WRITTEN.broken(format!(
                "{} returned a list that is not in the order of its keys",
                NodeName(index)
            )));
        }
        self.finish_read(index, call);

        // Check each key like a single read. A key that is not on the list has no value.
        let entries: BTreeMap<_, _> =
            entries.into_iter().map(|entry| (entry.key(), entry)).collect();
        for key in self.clients.keys[space_index(call.space)].clone() {
            self.check_result(index, call, &key, entries.get(&key))?;
        }
        Ok(())
    }

    /// Ends a successful read.
    fn finish_read(&mut self, index: u8, call: Call) {
        let event = EventKind::Answer { request: call.number, how: "done" };
        self.run.record(Some(index), event);
        self.clients.finish(call.number);
    }

    /// Returns one replica of a node, or None if the node or the replica does not run.
    pub(super) fn replica(&self, index: u8, space: ReplicaKind) -> Option<&Replica> {
        self.hosts[usize::from(index)].replica(space)
    }

    /// Checks the entry that a client has read, and records that the client has seen it.
    ///
    /// The entry is None if the replica returned no value for the key.
    fn check_result(
        &mut self,
        index: u8,
        call: Call,
        key: &QualifiedKey,
        entry: Option<&Entry>,
    ) -> Result<(), Violation> {
        // A simulated client has read a key. The result may be missing because the value has
        // expired, which depends on the clocks.
        let now = self.read_clock(index).wall;
        let Some(replica) = self.replica(index, call.space) else { return Ok(()) };
        let author = replica.author();
        let clocks = self.clock_readings(index, call.space, replica, now);

        // The stamp of a write contains its time. Remember the newest write that this client has
        // seen in this replica.
        let seen_stamps = self.clients.seen_stamps(call, index, author);
        let last_seen = seen_stamps.get(key).copied();
        if let Some(entry) = entry {
            record_seen_stamp(seen_stamps, key, entry.stamp());
        }

        // The result must be the newest write that this replica has received.
        let result = entry.map(|entry| VisibleValue {
            value: entry.value().expect("a read returns no deletes"),
            stamp: entry.stamp(),
            deadline: entry.deadline(),
        });
        let Some(replica) = self.replica(index, call.space) else { return Ok(()) };
        let write_log = &self.write_logs[space_index(call.space)];
        let has_expired = write_log.check_newest((index, replica), key, result.as_ref(), clocks)?;
        if has_expired {
            self.run.coverage.mark(Mark::ExpiredRead);
        }

        // It must also be as a client has written it, and not older than what this client has seen.
        write_log.check_read(key, result.as_ref(), last_seen, self.latest_wall)
    }

    /// Returns the clock times that decide whether a value has expired for a reader. `now` is the
    /// current time of the node's clock.
    fn clock_readings(
        &self,
        index: u8,
        space: ReplicaKind,
        replica: &Replica,
        now: UnixMillis,
    ) -> ClockReadings {
        // A value expires when the clock of its node has passed the deadline. It does not come back
        // if a fault sets the clock back, so the latest time of this clock counts too.
        let latest_on_node = match space {
            // The volatile replica knows the latest time by which it has expired values.
            ReplicaKind::Volatile => now.max(replica.map().now()),
            // The durable replica updates that time only after a sync.
            ReplicaKind::Durable => self.hosts[usize::from(index)].latest_wall,
        };

        // A node with a faster clock may have removed the value from all replicas even before.
        ClockReadings { now, latest_on_node, latest_on_any_node: self.latest_wall }
    }
}
