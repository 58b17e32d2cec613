//! Checks at the end of a run: the replicas have converged and lost no surviving write.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, WriteId};
use plimsoll::kv::QualifiedKey;

use super::promises::{
    AVAILABLE_AFTER_HEALING, REPLICAS_CONVERGE, TOMBSTONES_DROPPED_AFTER_HEALING,
};
use super::{Write, WriteLog, WriteState};
use crate::invariants::Violation;
use crate::names::{NodeName, member_names};

impl WriteLog {
    /// Returns the latest point in time that any write mentions, as its timestamp or its expiry deadline.
    ///
    /// The simulator finally advances all clocks at least this far, so that no write seems
    /// to be from the future.
    pub fn latest_instant(&self) -> UnixMillis {
        let mut latest = UnixMillis(0);
        for write in self.writes.values() {
            latest = latest.max(write.stamp.time.wall).max(write.deadline.unwrap_or_default());
        }
        latest
    }

    /// Checks at the end of a run that all replicas have converged, and have lost no stored write.
    pub fn check_end(&self, replicas: &[(u8, &Replica)]) -> Result<(), Violation> {
        // Compare each replica with the first one.
        let Some((first_node, first)) = replicas.first() else { return Ok(()) };
        for (node, replica) in replicas {
            if !replica.status().has_joined {
                let details = format!("the replica of {} has not joined", NodeName(*node));
                return Err(AVAILABLE_AFTER_HEALING.broken(details));
            }
            let has_same_writes = replica.received_writes() == first.received_writes();
            if !has_same_writes || replica.map().dump() != first.map().dump() {
                let difference = self.describe_difference((*node, replica), (*first_node, first));
                return Err(REPLICAS_CONVERGE.broken(difference));
            }
            check_tombstones_dropped(*node, replica)?;
        }
        self.check_newest_writes_won(first, replicas)
    }

    /// Checks that the newest write of each key has won after convergence, and that no stored write was lost.
    fn check_newest_writes_won(
        &self,
        converged: &Replica,
        members: &[(u8, &Replica)],
    ) -> Result<(), Violation> {
        for key in self.writes_by_key.keys() {
            let newest_received =
                self.find_newest_write(key, |id| converged.received_writes().contains(*id));

            // The newest received write must win. If that write is a delete or has a time to live,
            // the key must be gone by the end of the run.
            let expected_stamp = match newest_received {
                Some(write) if write.is_permanent_value() => Some(write.stamp),
                _ => None,
            };
            let actual_stamp = converged.map().entry(key).map(|entry| entry.stamp());
            let has_wrong_entry = actual_stamp != expected_stamp;

            // The replicas must have received the newest write that has survived the faults.
            let newest_survivor = self.find_newest_write(key, |id| self.has_survived(id, members));
            let has_lost_write = match (newest_survivor, newest_received) {
                (Some(survivor), Some(received)) => survivor.stamp > received.stamp,
                (Some(_), None) => true,
                (None, _) => false,
            };

            if has_wrong_entry || has_lost_write {
                return Err(REPLICAS_CONVERGE.broken(format!(
                    "all replicas contain {}. The newest write that they know: {}. The newest write that \
                     survived: {}{}",
                    self.describe_stamp(key, actual_stamp),
                    self.describe_stamp(key, newest_received.map(|write| write.stamp)),
                    self.describe_stamp(key, newest_survivor.map(|write| write.stamp)),
                    self.describe_key_history(key)
                )));
            }
        }
        Ok(())
    }

    /// Returns the newest write of a key among those whose id matches a predicate.
    fn find_newest_write(
        &self,
        key: &QualifiedKey,
        predicate: impl Fn(&WriteId) -> bool,
    ) -> Option<&Write> {
        let mut newest_first = self.writes_by_key.get(key)?.values().rev();
        let id = newest_first.find(|id| predicate(id))?;
        Some(&self.writes[id])
    }

    /// Returns true if the node that accepted a write still stores it, and is still a member.
    fn has_survived(&self, id: &WriteId, members: &[(u8, &Replica)]) -> bool {
        let write = &self.writes[id];
        write.state == WriteState::Stored && members.iter().any(|(node, _)| *node == write.node)
    }

    /// Describes how two replicas differ.
    fn describe_difference(
        &self,
        (node, replica): (u8, &Replica),
        (other_node, other): (u8, &Replica),
    ) -> String {
        let name = NodeName(node);
        let other_name = NodeName(other_node);
        let this_writes = replica.received_writes();
        let other_writes = other.received_writes();
        let only_other = other_writes.difference(this_writes);
        let only_this = this_writes.difference(other_writes);
        if !only_other.is_empty() || !only_this.is_empty() {
            return format!(
                "{name} and {other_name} know different writes. Only {other_name} knows: {}. Only {name} \
                 knows: {}",
                self.describe_writes(&only_other),
                self.describe_writes(&only_this)
            );
        }

        // The replicas know the same writes, so they differ in the entry of some key.
        let key = self.writes_by_key.keys().find(|key| {
            let stamp = |replica: &Replica| replica.map().entry(key).map(|entry| entry.stamp());
            stamp(replica) != stamp(other)
        });
        let history_lines = key.map_or(String::new(), |key| self.describe_key_history(key));
        format!(
            "{name} and {other_name} know the same writes, but contain different entries{history_lines}"
        )
    }
}

impl Write {
    /// Returns true if the write stores a value that never expires.
    const fn is_permanent_value(&self) -> bool {
        self.value.is_some() && self.deadline.is_none()
    }
}

/// Checks that a replica has dropped all tombstones, and that nothing blocks the removal of future ones.
fn check_tombstones_dropped(node: u8, replica: &Replica) -> Result<(), Violation> {
    // A replica may drop tombstones once it is whole (has fetched the missing entries from all
    // members), and no member blocks it by possibly lacking a delete.
    let status = replica.status();
    let blocking_members = &status.blocking;
    let has_fetched_from_all_members = status.is_whole;
    if status.tombstones == 0 && blocking_members.is_empty() && has_fetched_from_all_members {
        return Ok(());
    }
    Err(TOMBSTONES_DROPPED_AFTER_HEALING.broken(format!(
        "{} has {} tombstones and cannot drop tombstones because of these members: {}. \
         It has{} fetched missing data from every other member",
        NodeName(node),
        status.tombstones,
        member_names(blocking_members.iter().map(|member| member.0)),
        if has_fetched_from_all_members { "" } else { " not" }
    )))
}
