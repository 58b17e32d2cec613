//! Checks at the end of a run: the replicas have converged and lost no surviving write.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, Stamp, WriteId};
use plimsoll::kv::QualifiedKey;

use super::promises::{
    AVAILABLE_AFTER_HEALING, REPLICAS_CONVERGE, TOMBSTONES_DROPPED_AFTER_HEALING,
};
use super::{Write, WriteLog, WriteState};
use crate::names::{NodeName, member_names};
use crate::promises::Violation;

impl WriteLog {
    /// Returns the latest time among the timestamps and expiry deadlines of all writes.
    ///
    /// At the end of a run, the simulator advances all clocks to at least this time, so that no
    /// write lies in the future.
    pub fn latest_instant(&self) -> UnixMillis {
        let mut latest = UnixMillis(0);
        for write in self.writes.values() {
            latest = latest.max(write.wall_clock_time()).max(write.deadline.unwrap_or_default());
        }
        latest
    }

    /// Checks at the end of a run that all replicas have converged, and have lost no stored write.
    pub fn check_converged(&self, replicas: &[(u8, &Replica)]) -> Result<(), Violation> {
        // The run is over: all faults are healed, and the replicas have had time to catch up.
        let Some((first_node, first_replica)) = replicas.first() else { return Ok(()) };
        for (node, replica) in replicas {
            // Every replica must be available again, which requires that it has joined the cluster.
            if !replica.status().has_joined {
                let details = format!("the replica of {} has not joined", NodeName(*node));
                return Err(AVAILABLE_AFTER_HEALING.broken(details));
            }

            // All replicas must be equal, so we compare each one with the first.
            let has_same_writes = replica.received_writes() == first_replica.received_writes();
            let has_same_entries = replica.map().dump() == first_replica.map().dump();
            if !has_same_writes || !has_same_entries {
                let difference =
                    self.describe_difference((*node, replica), (*first_node, first_replica));
                return Err(REPLICAS_CONVERGE.broken(difference));
            }

            check_tombstones_dropped(*node, replica)?;
        }

        // The replicas agree, but they could agree on wrong data. Check the first on behalf of all.
        for key in self.writes_by_key.keys() {
            self.check_newest_write_won(key, first_replica, replicas)?;
        }
        Ok(())
    }

    /// Checks that the replicas have converged on the newest write of a key, ignoring writes that
    /// faults destroyed.
    fn check_newest_write_won(
        &self,
        key: &QualifiedKey,
        converged_replica: &Replica,
        members: &[(u8, &Replica)],
    ) -> Result<(), Violation> {
        // The key's entry must come from its newest received write. This check runs last, when only
        // permanent values (neither deleted nor expiring) still have entries.
        let received = converged_replica.received_writes();
        let newest_received = self.find_newest_write(key, |id| received.contains(*id));
        let actual_timestamp = converged_replica.map().entry(key).map(|entry| entry.stamp());
        let expected_timestamp = newest_received.and_then(Write::timestamp_if_permanent);
        let has_wrong_entry = actual_timestamp != expected_timestamp;

        // The replicas must not have missed a newer write that survived all faults.
        let newest_survivor = self.find_newest_write(key, |id| self.has_survived(id, members));
        let has_missed_survivor = newest_survivor.is_some_and(|survivor| {
            newest_received.is_none_or(|write| write.timestamp < survivor.timestamp)
        });

        if has_wrong_entry || has_missed_survivor {
            let entry = self.describe_stamp(key, actual_timestamp);
            let known = self.describe_stamp(key, newest_received.map(|write| write.timestamp));
            let survivor = self.describe_stamp(key, newest_survivor.map(|write| write.timestamp));
            let history = self.describe_key_history(key);
            return Err(REPLICAS_CONVERGE.broken(format!(
                "all replicas contain {entry}. The newest write that they know: {known}. \
                 The newest write that survived: {survivor}{history}"
            )));
        }
        Ok(())
    }

    /// Returns the newest write of `key` whose id satisfies `predicate`.
    fn find_newest_write(
        &self,
        key: &QualifiedKey,
        predicate: impl Fn(&WriteId) -> bool,
    ) -> Option<&Write> {
        let mut newest_first = self.writes_by_key.get(key)?.values().rev();
        let id = newest_first.find(|id| predicate(id))?;
        Some(&self.writes[id])
    }

    /// Returns true if a write has survived: its original node still stores it and is still a
    /// cluster member.
    fn has_survived(&self, id: &WriteId, members: &[(u8, &Replica)]) -> bool {
        let write = &self.writes[id];
        write.state == WriteState::Stored && members.iter().any(|(node, _)| *node == write.node)
    }

    /// Describes how two replicas differ.
    fn describe_difference(
        &self,
        (node_a, replica_a): (u8, &Replica),
        (node_b, replica_b): (u8, &Replica),
    ) -> String {
        let (a, b) = (NodeName(node_a), NodeName(node_b));
        let only_on_b = replica_b.received_writes().difference(replica_a.received_writes());
        let only_on_a = replica_a.received_writes().difference(replica_b.received_writes());
        if !only_on_b.is_empty() || !only_on_a.is_empty() {
            return format!(
                "{a} and {b} know different writes. Only {b} knows: {}. Only {a} knows: {}",
                self.describe_writes(&only_on_b),
                self.describe_writes(&only_on_a)
            );
        }

        // The replicas know the same writes, so they differ in the entry of some key.
        let key = self.writes_by_key.keys().find(|key| {
            let stamp = |replica: &Replica| replica.map().entry(key).map(|entry| entry.stamp());
            stamp(replica_a) != stamp(replica_b)
        });
        let history = key.map_or(String::new(), |key| self.describe_key_history(key));
        format!("{a} and {b} know the same writes, but contain different entries{history}")
    }
}

impl Write {
    /// Returns the timestamp of this write if its value is permanent, or None for a delete or an
    /// expiring value.
    fn timestamp_if_permanent(&self) -> Option<Stamp> {
        // A run ends only after all values with a time to live have expired, and all tombstones
        // have been dropped. So only a value that never expires still has an entry.
        let is_permanent_value = self.value.is_some() && self.deadline.is_none();
        is_permanent_value.then_some(self.timestamp)
    }
}

/// Checks that a replica has garbage-collected all tombstones, and that nothing blocks further
/// collection.
fn check_tombstones_dropped(node: u8, replica: &Replica) -> Result<(), Violation> {
    // At the end of a run, the replica must have no tombstones left.
    let status = replica.status();
    let tombstone_count = status.tombstones;

    // It must also be able to drop future tombstones. A member that may lack a delete blocks that,
    // and so does data that the replica has yet to fetch.
    let blocking_members = &status.blocking;
    let has_fetched_missing_data = status.is_whole;
    let can_drop_future_tombstones = blocking_members.is_empty() && has_fetched_missing_data;
    if tombstone_count == 0 && can_drop_future_tombstones {
        return Ok(());
    }

    // The message shows all three conditions, even those that hold.
    let node = NodeName(node);
    let blocking_names = member_names(blocking_members.iter().map(|member| member.0));
    let has_or_has_not = if has_fetched_missing_data { "has" } else { "has not" };
    Err(TOMBSTONES_DROPPED_AFTER_HEALING.broken(format!(
        "{node} has {tombstone_count} tombstones and cannot drop tombstones because of these \
         members: {blocking_names}. It {has_or_has_not} fetched missing data from every other \
         member"
    )))
}
