//! Checks at the end of a run: the replicas have converged and lost no surviving write.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Replica, Stamp, WriteId};

use super::promises::{COLLECTED_AFTER_HEALING, REPLICAS_CONVERGE, SERVES_AFTER_HEALING};
use super::{WriteLog, WriteState};
use crate::invariants::Violation;
use crate::names::{NodeName, member_names};

impl WriteLog {
    /// Returns the latest time that occurs in any write, as its timestamp or as its deadline.
    ///
    /// At the end of a run, the simulator sets all clocks to this time. Otherwise, replicas would
    /// reject writes whose timestamps a wrong clock has set far into the future.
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
                return Err(SERVES_AFTER_HEALING.broken(details));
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

    /// Checks that each key of a converged replica has its newest write, and no stored write was
    /// lost.
    fn check_newest_writes_won(
        &self,
        converged: &Replica,
        members: &[(u8, &Replica)],
    ) -> Result<(), Violation> {
        let received_writes = converged.received_writes();
        for (key, writes) in &self.writes_by_key {
            let newest_first = || writes.values().rev();
            let newest_received = newest_first().find(|id| received_writes.contains(**id));
            let newest_surviving = newest_first().find(|id| self.must_survive(id, members));
            let received_stamp = newest_received.map(|id| self.writes[id].stamp);
            let surviving_stamp = newest_surviving.map(|id| self.writes[id].stamp);

            // The entry must be the newest received write, unless that is a delete or has expired.
            let expected_stamp = newest_received.and_then(|id| self.final_entry_stamp(*id));
            let entry_stamp = converged.map().entry(key).map(|entry| entry.stamp());

            // The replicas must have received each write that must survive, or a newer write.
            let has_lost_write = surviving_stamp.is_some_and(|surviving| {
                received_stamp.is_none_or(|received| received < surviving)
            });
            if entry_stamp != expected_stamp || has_lost_write {
                return Err(REPLICAS_CONVERGE.broken(format!(
                    "all replicas contain {}. The newest write that they know: {}. The newest write that \
                     survived: {}{}",
                    self.describe_stamp(key, entry_stamp),
                    self.describe_stamp(key, received_stamp),
                    self.describe_stamp(key, surviving_stamp),
                    self.describe_key_history(key)
                )));
            }
        }
        Ok(())
    }

    /// Returns the timestamp of the entry that a write leaves at the end of a run, or None if it
    /// leaves no entry.
    fn final_entry_stamp(&self, id: WriteId) -> Option<Stamp> {
        // By the end of a run, all deadlines have passed and all tombstones are dropped.
        let write = &self.writes[&id];
        let leaves_entry = write.value.is_some() && write.deadline.is_none();
        leaves_entry.then_some(write.stamp)
    }

    /// Returns true if a write is still stored on the node that accepted it, and that node is a
    /// member.
    fn must_survive(&self, id: &WriteId, members: &[(u8, &Replica)]) -> bool {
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

/// Checks that a replica has dropped all tombstones, and that nothing would keep it from dropping
/// more.
fn check_tombstones_dropped(node: u8, replica: &Replica) -> Result<(), Violation> {
    let status = replica.status();
    let blocking_members = &status.blocking;
    let has_fetched_from_all_members = status.is_whole;
    if status.tombstones == 0 && blocking_members.is_empty() && has_fetched_from_all_members {
        return Ok(());
    }
    Err(COLLECTED_AFTER_HEALING.broken(format!(
        "{} has {} tombstones and cannot drop tombstones because of these members: {}. \
         It has{} fetched missing data from every other member",
        NodeName(node),
        status.tombstones,
        member_names(blocking_members.iter().map(|member| member.0)),
        if has_fetched_from_all_members { "" } else { " not" }
    )))
}
