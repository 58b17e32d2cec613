//! After all faults are repaired, all replicas contain the newest surviving write of each key.
//!
//! Otherwise, clients would read different or outdated values forever. Checked at the end of a run.

use plimsoll::crdt::{Replica, Stamp, WriteId};
use plimsoll::kv::QualifiedKey;

use super::{Promise, Violation, Write, WriteLog, WriteState};
use crate::names::NodeName;

pub(crate) const REPLICAS_CONVERGE: Promise = Promise {
    name: "replicas converge",
    sentence: "after all faults are repaired, all replicas contain the same entries, and the \
               surviving write with the greatest timestamp wins; an acknowledged write is lost \
               only if every replica that had it lost its data or was removed",
};

impl WriteLog {
    pub(super) fn check_same_replica(
        &self,
        (node, replica): (u8, &Replica),
        (first_node, first_replica): (u8, &Replica),
    ) -> Result<(), Violation> {
        let has_same_writes = replica.received_writes() == first_replica.received_writes();
        let has_same_entries = replica.map().dump() == first_replica.map().dump();
        if !has_same_writes || !has_same_entries {
            let difference = self.describe_difference((node, replica), (first_node, first_replica));
            let Some((lacking, write)) =
                self.oldest_missing_write((node, replica), (first_node, first_replica))
            else {
                return Err(REPLICAS_CONVERGE.broken(difference));
            };
            let oldest = self.describe_write(write.id);
            let details = format!(
                "the oldest write that {} lacks is {oldest}\n{difference}",
                NodeName(lacking)
            );
            let violation = REPLICAS_CONVERGE.broken(details);
            return Err(violation.last_event_at(lacking, format_args!("{:?}", write.key)));
        }
        Ok(())
    }

    /// Returns the oldest write that only one of two replicas has, and the node that lacks it.
    fn oldest_missing_write(
        &self,
        (node_a, replica_a): (u8, &Replica),
        (node_b, replica_b): (u8, &Replica),
    ) -> Option<(u8, &Write)> {
        let missing = self.writes.values().filter_map(|write| {
            let is_on_a = replica_a.received_writes().contains(write.id);
            let is_on_b = replica_b.received_writes().contains(write.id);
            (is_on_a != is_on_b).then_some((if is_on_a { node_b } else { node_a }, write))
        });
        missing.min_by_key(|(_, write)| write.time.step)
    }

    pub(super) fn check_newest_write_won(
        &self,
        key: &QualifiedKey,
        converged_replica: &Replica,
        members: &[(u8, &Replica)],
    ) -> Result<(), Violation> {
        // The key's entry must come from its newest received write. This check runs last, when only
        // permanent values (neither deleted nor expiring) still have entries.
        let received = converged_replica.received_writes();
        let newest_received = self.find_newest_write(key, |id| received.contains(*id));
        let actual_timestamp = entry_timestamp(converged_replica, key);
        let expected_timestamp = newest_received.and_then(Write::timestamp_if_permanent);
        let has_wrong_entry = actual_timestamp != expected_timestamp;

        // The replicas must not have missed a newer write that survived all faults.
        let newest_survivor = self.find_newest_write(key, |id| self.has_survived(id, members));
        let has_missed_survivor = newest_survivor.is_some_and(|survivor| {
            newest_received.is_none_or(|write| write.timestamp < survivor.timestamp)
        });

        if has_wrong_entry || has_missed_survivor {
            let entry = self.describe_write_at(key, actual_timestamp);
            let known = self.describe_write_at(key, newest_received.map(|write| write.timestamp));
            let survivor =
                self.describe_write_at(key, newest_survivor.map(|write| write.timestamp));
            let history = self.describe_key_history(key);
            return Err(REPLICAS_CONVERGE.broken(format!(
                "all replicas contain {entry}. The newest write that they know: {known}. \
                 The newest write that survived: {survivor}{history}"
            )));
        }
        Ok(())
    }

    fn find_newest_write(
        &self,
        key: &QualifiedKey,
        predicate: impl Fn(&WriteId) -> bool,
    ) -> Option<&Write> {
        let mut newest_first = self.writes_by_key.get(key)?.values().rev();
        let id = newest_first.find(|id| predicate(id))?;
        Some(&self.writes[id])
    }

    fn has_survived(&self, id: &WriteId, members: &[(u8, &Replica)]) -> bool {
        let write = &self.writes[id];
        write.state == WriteState::Stored && members.iter().any(|(node, _)| *node == write.node)
    }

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
        let mut keys = self.writes_by_key.keys();
        let key =
            keys.find(|key| entry_timestamp(replica_a, key) != entry_timestamp(replica_b, key));
        let history = key.map_or(String::new(), |key| self.describe_key_history(key));
        format!("{a} and {b} know the same writes, but contain different entries{history}")
    }
}

fn entry_timestamp(replica: &Replica, key: &QualifiedKey) -> Option<Stamp> {
    replica.map().entry(key).map(|entry| entry.stamp())
}

impl Write {
    /// Returns the timestamp of this write, or None if it is a delete or has an expiry deadline.
    fn timestamp_if_permanent(&self) -> Option<Stamp> {
        let is_permanent_value = self.value.is_some() && self.deadline.is_none();
        is_permanent_value.then_some(self.timestamp)
    }
}
