//! Checks of a replica's received writes and entries, after each of its steps.

use std::collections::BTreeSet;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, Stamp, WriteId};
use plimsoll::kv::QualifiedKey;

use super::WriteLog;
use super::promises::{
    ACKNOWLEDGED_IS_KEPT, ASSUMED_REPLICATION_IS_RIGHT, NO_DELETE_IS_MISSED,
    NOTHING_FROM_THE_FUTURE, OLD_VALUES_NEVER_RETURN, REPLICA_MATCHES_RECEIVED_WRITES,
    SAME_WRITES_SAME_VALUES,
};
use crate::invariants::Violation;
use crate::names::NodeName;

impl WriteLog {
    /// Checks that no newly received write has a timestamp too far ahead of the replica's clock.
    ///
    /// Such a write would win against all later writes of its key. `latest_clock` is the highest
    /// reading of the clock since `newly_received` arrived.
    pub(super) fn check_no_future_write(
        &self,
        node: u8,
        newly_received: &[WriteId],
        latest_clock: UnixMillis,
    ) -> Result<(), Violation> {
        let latest_allowed = latest_clock.after(self.clock_bound_ms);
        let is_from_future = |id: &&WriteId| self.writes[*id].stamp.time.wall > latest_allowed;
        let Some(id) = newly_received.iter().find(is_from_future) else { return Ok(()) };
        Err(NOTHING_FROM_THE_FUTURE.broken(format!(
            "{} has accepted this write, whose timestamp is {:?}: {}. Its own clock has shown at most \
             {latest_clock:?} since the write arrived, and the clock bound is {} ms",
            NodeName(node),
            self.writes[id].stamp.time.wall,
            self.describe_write_id(*id),
            self.clock_bound_ms
        )))
    }

    /// Checks that a replica contains the newest write that it has received for each key.
    pub(super) fn check_entries(
        &self,
        node: u8,
        replica: &Replica,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        // The replica must contain the newest received write of each key, except for tombstones,
        // which it may have dropped.
        let observed = &self.observed[usize::from(node)];
        for (key, (stamp, id)) in &observed.newest_received {
            let entry = observed.entries.get(key).copied();
            let is_dropped_tombstone = entry.is_none()
                && self.is_delete_or_long_expired(&self.writes[id], fastest_clock_time);
            if entry != Some(*stamp) && !is_dropped_tombstone {
                return Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
                    "{} has received this write: {}. But it contains {}{}",
                    NodeName(node),
                    self.describe_write_id(*id),
                    self.describe_stamp(key, entry),
                    self.describe_key_history(key)
                )));
            }
        }

        // Each entry must be a write that the replica has received, with its original stamp and
        // deadline.
        for entry in replica.map().iter() {
            let key = entry.key();
            let is_as_written = self.writes.get(&entry.write_id()).is_some_and(|write| {
                write.key == key
                    && write.stamp == entry.stamp()
                    && write.deadline == entry.deadline()
            });
            if !is_as_written || !observed.newest_received.contains_key(&key) {
                return Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
                    "{} contains {entry:?}, but the write was {}{}",
                    NodeName(node),
                    self.describe_write_id(entry.write_id()),
                    self.describe_key_history(&key)
                )));
            }
        }
        Ok(())
    }

    /// Checks that a replica drops a tombstone only after all other replicas have received the delete.
    pub(super) fn check_dropped_tombstones(
        &self,
        node: u8,
        dropped: &[(QualifiedKey, Stamp)],
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        // A removed node may use an old member list, so it is exempt.
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // A member that has not received the delete could bring the old value back.
        for other in member_nodes {
            let replica = &self.observed[usize::from(*other)];
            let is_missing = |(key, stamp): &&(QualifiedKey, Stamp)| {
                !replica.has_received_write_or_newer(key, *stamp)
            };
            if replica.has_joined
                && let Some((key, stamp)) = dropped.iter().find(is_missing)
            {
                return Err(NO_DELETE_IS_MISSED.broken(format!(
                    "{} has dropped a tombstone that {} does not know: {}. The newest write of the key \
                     there: {}{}",
                    NodeName(node),
                    NodeName(*other),
                    self.describe_stamp(key, Some(*stamp)),
                    self.describe_stamp(key, replica.newest_received_stamp(key)),
                    self.describe_key_history(key)
                )));
            }
        }
        Ok(())
    }

    /// Checks that a replica that has just begun to serve clients has every write that had
    /// reached all members.
    pub(super) fn check_newly_joined(
        &self,
        node: u8,
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        // A removed node may use an old member list, so it is exempt.
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // The new replica must have every write that had reached all members, or a newer one. This
        // matters most for deletes: the members may drop those tombstones at any time.
        let observed = &self.observed[usize::from(node)];
        let mut required = self.min_stamps_to_join.iter();
        let missing =
            required.find(|(key, stamp)| !observed.has_received_write_or_newer(key, **stamp));
        let Some((key, stamp)) = missing else { return Ok(()) };
        Err(NO_DELETE_IS_MISSED.broken(format!(
            "{} has joined without a write that all others knew: {}. The newest write of the key there: \
             {}{}",
            NodeName(node),
            self.describe_stamp(key, Some(*stamp)),
            self.describe_stamp(key, observed.newest_received_stamp(key)),
            self.describe_key_history(key)
        )))
    }

    /// Checks that a replica considers a write fully replicated only if all members have received it.
    pub fn check_known_to_all(
        &self,
        node: u8,
        replica: &Replica,
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        // A removed node may use an old member list, so it is exempt.
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // The replica assumes that certain writes have reached all members, and drops their
        // tombstones. If the assumption is wrong, deleted values can come back.
        let writes_assumed_on_all = replica.known_to_all();
        for other in member_nodes.iter().filter(|other| **other != node) {
            let observed = &self.observed[usize::from(*other)];
            if observed.has_joined && !writes_assumed_on_all.is_subset(&observed.received_writes) {
                return Err(ASSUMED_REPLICATION_IS_RIGHT.broken(format!(
                    "{} assumes that {} knows these writes, but it does not: {}",
                    NodeName(node),
                    NodeName(*other),
                    self.describe_writes(
                        &writes_assumed_on_all.difference(&observed.received_writes)
                    )
                )));
            }
        }
        Ok(())
    }

    /// Checks that a replica never returns an older value of a key once a newer write has
    /// reached all members.
    pub(super) fn check_no_older_value(
        &self,
        node: u8,
        replica: &Replica,
        member_nodes: &BTreeSet<u8>,
        now: UnixMillis,
    ) -> Result<(), Violation> {
        // A removed node receives no more writes, so it may return old values.
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        for (key, (min_stamp, min_write_id)) in &self.oldest_readable_writes {
            let entry = replica.map().get(key, now);
            let stamp = entry.map(|entry| entry.stamp());
            if stamp.is_some_and(|stamp| stamp < *min_stamp) {
                return Err(OLD_VALUES_NEVER_RETURN.broken(format!(
                    "{} returns an old value: {}. All replicas had already known a newer write: {}{}",
                    NodeName(node),
                    self.describe_stamp(key, stamp),
                    self.describe_write_id(*min_write_id),
                    self.describe_key_history(key)
                )));
            }
        }
        Ok(())
    }

    /// Checks that replicas that have received the same writes contain the same values.
    ///
    /// Only values that expire may differ, because each replica removes them by its own clock.
    pub(super) fn check_equal_values(
        &self,
        node: u8,
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        // Two replicas that have received the same writes must have the same values.
        let this = &self.observed[usize::from(node)];
        for other_node in member_nodes.iter().filter(|other| **other != node) {
            let other = &self.observed[usize::from(*other_node)];
            let has_same_writes = other.has_joined && other.received_writes == this.received_writes;
            if !has_same_writes || other.non_expiring_values == this.non_expiring_values {
                continue;
            }

            // Show the history of one key whose values differ.
            let these_values = &this.non_expiring_values;
            let other_values = &other.non_expiring_values;
            let is_on_both = |value| these_values.contains(value) && other_values.contains(value);
            let difference =
                these_values.iter().chain(other_values).find(|value| !is_on_both(*value));
            let history =
                difference.map_or(String::new(), |(key, _)| self.describe_key_history(key));
            return Err(SAME_WRITES_SAME_VALUES.broken(format!(
                "{} and {} know the same writes, but contain different values{history}",
                NodeName(node),
                NodeName(*other_node)
            )));
        }
        Ok(())
    }

    /// Checks that the replica on a node still has these writes, which it has acknowledged to
    /// clients.
    pub(super) fn check_acknowledged(&self, node: u8, ids: &[WriteId]) -> Result<(), Violation> {
        let replica = &self.observed[usize::from(node)];
        let Some(id) = ids.iter().find(|id| !replica.has_received(**id)) else { return Ok(()) };
        Err(ACKNOWLEDGED_IS_KEPT.broken(format!(
            "{} has acknowledged a write and does not contain it: {}",
            NodeName(node),
            self.describe_write_id(*id)
        )))
    }
}
