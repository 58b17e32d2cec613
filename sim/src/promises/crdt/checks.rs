//! Checks of a replica's received writes and entries, after each of its steps.

use std::collections::BTreeSet;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, Stamp, WriteId};
use plimsoll::kv::QualifiedKey;

use super::WriteLog;
use super::observed::ObservedReplica;
use super::promises::{
    ACKNOWLEDGED_WRITE_IS_KEPT, NO_DELETE_IS_MISSED, NOTHING_FROM_THE_FUTURE,
    OLD_VALUES_NEVER_RETURN, REPLICA_MATCHES_RECEIVED_WRITES, REPLICATION_IS_NOT_OVERESTIMATED,
    SAME_WRITES_SAME_VALUES,
};
use crate::names::NodeName;
use crate::promises::Violation;

impl WriteLog {
    /// Checks that no newly received write has a timestamp too far ahead of the replica's clock.
    ///
    /// Such a write would win against all later writes of its key.
    pub(super) fn check_no_future_write(
        &self,
        node: u8,
        newly_received: &[WriteId],
        highest_clock_reading: UnixMillis,
    ) -> Result<(), Violation> {
        // A write may be ahead of the replica's clock by at most the maximum clock skew. The clock
        // can jump back, so we compare with the highest time that it has shown.
        let max_clock_skew_ms = self.max_clock_skew_ms;
        let latest_allowed_time = highest_clock_reading.after(max_clock_skew_ms);
        for id in newly_received {
            let write_time = self.writes[id].wall_clock_time();
            if write_time > latest_allowed_time {
                let node = NodeName(node);
                let write = self.describe_write_id(*id);
                return Err(NOTHING_FROM_THE_FUTURE.broken(format!(
                    "{node} has accepted this write, whose timestamp is {write_time:?}: {write}. \
                     Its own clock has shown at most {highest_clock_reading:?} since the \
                     write arrived, and the clock bound is {max_clock_skew_ms} ms"
                )));
            }
        }
        Ok(())
    }

    /// Checks that a replica contains the newest write that it has received for each key.
    pub(super) fn check_has_newest_writes(
        &self,
        node: u8,
        fastest_clock_time: UnixMillis,
    ) -> Result<(), Violation> {
        let replica = self.observed_replica(node);
        for (key, (newest_stamp, newest_id)) in &replica.newest_received {
            // The last writer wins, so the key's entry must have the newest received timestamp.
            let entry_stamp = replica.entries.get(key).copied();
            if entry_stamp == Some(*newest_stamp) {
                continue;
            }

            // Replicas eventually drop the entries of deleted keys and of long-expired values.
            let newest_write = &self.writes[newest_id];
            let may_be_dropped = self.is_delete_or_long_expired(newest_write, fastest_clock_time);
            if entry_stamp.is_none() && may_be_dropped {
                continue;
            }

            let node = NodeName(node);
            let write = self.describe_write_id(*newest_id);
            let entry = self.describe_stamp(key, entry_stamp);
            let history = self.describe_key_history(key);
            return Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
                "{node} has received this write: {write}. But it contains {entry}{history}"
            )));
        }
        Ok(())
    }

    /// Checks that each entry of a replica matches a write that a client has really made.
    pub(super) fn check_entries_match_writes(
        &self,
        node: u8,
        replica: &Replica,
    ) -> Result<(), Violation> {
        for entry in replica.map().iter() {
            // The entry must have the key, timestamp and deadline of the write that created it.
            let key = entry.key();
            let matches_write = self.writes.get(&entry.write_id()).is_some_and(|write| {
                write.key == key
                    && write.timestamp == entry.stamp()
                    && write.deadline == entry.deadline()
            });

            // A replica gets its entries from the writes that it receives. If it has received no
            // write of this key, the entry can't be genuine either, and we report it in the same
            // way.
            let has_received_key = self.observed_replica(node).newest_received.contains_key(&key);

            if !matches_write || !has_received_key {
                let node = NodeName(node);
                let write = self.describe_write_id(entry.write_id());
                let history = self.describe_key_history(&key);
                return Err(REPLICA_MATCHES_RECEIVED_WRITES.broken(format!(
                    "{node} contains {entry:?}, but the write was {write}{history}"
                )));
            }
        }
        Ok(())
    }

    /// Checks that a replica drops a tombstone only after all members have received the delete.
    pub(super) fn check_dropped_tombstones(
        &self,
        node: u8,
        dropped_tombstones: &[(QualifiedKey, Stamp)],
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        // We don't check a node that was removed from the cluster, since its list of the members
        // may be outdated.
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // A node may drop a tombstone only once every member has received the delete, or a newer
        // write of the key. A member that has neither could bring the deleted value back. We skip
        // members that don't serve clients yet, since they are still fetching their data.
        for (member, replica) in self.replicas_serving_clients(member_nodes) {
            for (key, delete_stamp) in dropped_tombstones {
                if replica.has_received_write_or_newer(key, *delete_stamp) {
                    continue;
                }
                let (node, member) = (NodeName(node), NodeName(member));
                let delete = self.describe_stamp(key, Some(*delete_stamp));
                let newest_on_member = self.describe_stamp(key, replica.newest_received_stamp(key));
                let history = self.describe_key_history(key);
                return Err(NO_DELETE_IS_MISSED.broken(format!(
                    "{node} has dropped a tombstone that {member} does not know: {delete}. \
                     The newest write of the key there: {newest_on_member}{history}"
                )));
            }
        }
        Ok(())
    }

    /// Returns the node index and replica of each node in `nodes` that serves clients.
    fn replicas_serving_clients(
        &self,
        nodes: &BTreeSet<u8>,
    ) -> impl Iterator<Item = (u8, &ObservedReplica)> {
        // A replica serves clients once it has joined, that is, fetched the other members' data.
        let replicas = nodes.iter().map(|node| (*node, self.observed_replica(*node)));
        replicas.filter(|(_, replica)| replica.has_joined)
    }

    /// Checks that a newly joined replica has caught up on the writes that all other members had
    /// received.
    pub(super) fn check_newly_joined(
        &self,
        node: u8,
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        // A node that the cluster has already removed receives no writes, so skip it.
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // The new replica needs each write that all other members had, or a newer one of that key.
        let replica = self.observed_replica(node);
        for (key, required_stamp) in &self.stamps_required_to_join {
            if replica.has_received_write_or_newer(key, *required_stamp) {
                continue;
            }
            let node = NodeName(node);
            let missing_write = self.describe_stamp(key, Some(*required_stamp));
            let newest_on_node = self.describe_stamp(key, replica.newest_received_stamp(key));
            let history = self.describe_key_history(key);
            return Err(NO_DELETE_IS_MISSED.broken(format!(
                "{node} has joined without a write that all others knew: {missing_write}. \
                 The newest write of the key there: {newest_on_node}{history}"
            )));
        }
        Ok(())
    }

    /// Checks that a replica considers a write fully replicated only if all members have it.
    pub fn check_assumed_replication(
        &self,
        node: u8,
        replica: &Replica,
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        // We don't check a node that was removed from the cluster, since its list of the members
        // may be outdated.
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // The replica tracks the writes that it assumes all members have received. Compare that
        // assumption with the writes that each other member has really received. We skip members
        // that don't serve clients yet, because they are still fetching their data.
        let assumed_writes = replica.known_to_all();
        for (member, member_replica) in self.replicas_serving_clients(member_nodes) {
            let received_writes = &member_replica.received_writes;
            if member == node || assumed_writes.is_subset(received_writes) {
                continue;
            }
            let (node, member) = (NodeName(node), NodeName(member));
            let missing_writes = self.describe_writes(&assumed_writes.difference(received_writes));
            return Err(REPLICATION_IS_NOT_OVERESTIMATED.broken(format!(
                "{node} assumes that {member} knows these writes, but it does not: {missing_writes}"
            )));
        }
        Ok(())
    }

    /// Checks that a replica never returns an old value once all members have received a newer
    /// write of the key.
    pub(super) fn check_no_older_value(
        &self,
        node: u8,
        replica: &Replica,
        member_nodes: &BTreeSet<u8>,
        now: UnixMillis,
    ) -> Result<(), Violation> {
        // A node that was removed from the cluster receives no writes, so it may return old values.
        if !member_nodes.contains(&node) {
            return Ok(());
        }

        // Once a write is fully replicated (all members have received it), no replica may return
        // an older value of its key. Read each such key as a client would. Finding no value is
        // fine, since the key may have been deleted or may have expired.
        for (key, (replicated_stamp, replicated_id)) in &self.fully_replicated_writes {
            let Some(entry) = replica.map().get(key, now) else { continue };
            if entry.stamp() < *replicated_stamp {
                let node = NodeName(node);
                let old_value = self.describe_stamp(key, Some(entry.stamp()));
                let replicated_write = self.describe_write_id(*replicated_id);
                let history = self.describe_key_history(key);
                return Err(OLD_VALUES_NEVER_RETURN.broken(format!(
                    "{node} returns an old value: {old_value}. \
                     All replicas had already known a newer write: {replicated_write}{history}"
                )));
            }
        }
        Ok(())
    }

    /// Checks that replicas that have received the same writes contain the same values.
    pub(super) fn check_equal_values(
        &self,
        node: u8,
        member_nodes: &BTreeSet<u8>,
    ) -> Result<(), Violation> {
        // Two replicas that have received the same writes must have the same values, so we compare
        // this replica with every other one that serves clients and has the same writes.
        let replica = self.observed_replica(node);
        for (other_node, other_replica) in self.replicas_serving_clients(member_nodes) {
            if other_node == node || other_replica.received_writes != replica.received_writes {
                continue;
            }

            // Each replica expires values by its own clock, so we compare only non-expiring values.
            let has_same_values = other_replica.non_expiring_values == replica.non_expiring_values;
            if has_same_values {
                continue;
            }

            // The values differ. To help with debugging, show the history of one affected key.
            let history = match replica.find_key_with_different_value(other_replica) {
                Some(key) => self.describe_key_history(key),
                None => String::new(),
            };
            return Err(SAME_WRITES_SAME_VALUES.broken(format!(
                "{} and {} know the same writes, but contain different values{history}",
                NodeName(node),
                NodeName(other_node)
            )));
        }
        Ok(())
    }

    /// Checks that the replica on a node still has these writes, which it has acknowledged to
    /// clients.
    pub(super) fn check_acknowledged(&self, node: u8, ids: &[WriteId]) -> Result<(), Violation> {
        let replica = &self.observed_replicas[usize::from(node)];
        let Some(id) = ids.iter().find(|id| !replica.has_received(**id)) else { return Ok(()) };
        Err(ACKNOWLEDGED_WRITE_IS_KEPT.broken(format!(
            "{} has acknowledged a write and does not contain it: {}",
            NodeName(node),
            self.describe_write_id(*id)
        )))
    }
}
