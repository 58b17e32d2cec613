//! Additional methods of [`WriteLog`] for `cargo madsim`, which simulates the complete production
//! node.
//!
//! Clients there run independently of the nodes, so they learn of a write some time after a replica
//! has accepted it.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Author, Stamp, WriteId};
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use super::{ACKNOWLEDGED_WRITE_IS_KEPT, WriteLog, WriteState};
use crate::promises::Violation;

impl WriteLog {
    /// Checks that a replica has acknowledged the write that the client requested, and still has
    /// that write.
    ///
    /// For a delete, pass None as `requested_value`.
    pub fn check_acknowledgement(
        &mut self,
        key: &QualifiedKey,
        requested_value: Option<&Encoded>,
        acknowledgement: (Stamp, Option<UnixMillis>),
    ) -> Result<(), Violation> {
        // The acknowledgement must identify a recorded write with the requested value.
        let (stamp, deadline) = acknowledgement;
        let matching_write = self
            .find_write(key, stamp)
            .filter(|write| write.value.as_ref() == requested_value && write.deadline == deadline);
        let Some(write) = matching_write else {
            let named_write = self.describe_stamp(key, Some(stamp));
            let history = self.describe_key_history(key);
            return Err(ACKNOWLEDGED_WRITE_IS_KEPT.broken(format!(
                "the acknowledgement of a write to {key:?} names another write: \
                 {named_write}{history}"
            )));
        };

        // The replica must still have the write, unless a fault has destroyed its data since.
        if write.state == WriteState::Lost {
            return Ok(());
        }
        self.mark_acknowledged_and_check_kept(write.node, write.id)
    }

    /// Describes the write that set `key` to `value`, or returns None if no replica has
    /// accepted such a write.
    pub fn describe_write(&self, key: &QualifiedKey, value: &Encoded) -> Option<String> {
        let mut ids = self.writes_by_key.get(key)?.values();
        let id = ids.find(|id| self.writes[*id].value.as_ref() == Some(value))?;
        Some(self.describe_write_id(*id))
    }

    /// Returns the author id that a node's replica puts on its writes.
    ///
    /// Returns None until the simulator has first observed the replica.
    pub fn author_at(&self, node: u8) -> Option<Author> {
        self.observed_replicas[usize::from(node)].author
    }

    /// Returns the number of writes that only the replica on this node has.
    pub fn count_unreplicated(&self, node: u8) -> usize {
        let node = usize::from(node);
        let is_only_on_node = |id: WriteId| {
            let mut other_nodes = (0..self.observed_replicas.len()).filter(|other| *other != node);
            self.observed_replicas[node].has_received(id)
                && !other_nodes.any(|other| self.observed_replicas[other].has_received(id))
        };
        self.writes.keys().filter(|id| is_only_on_node(**id)).count()
    }

    /// Counts the writes that each replica has merged from other nodes, and returns the sum for all
    /// replicas.
    pub fn count_merged(&self) -> usize {
        // A replica merges each write that it receives from another node.
        let mut merged_count = 0;
        for (node, replica) in self.observed_replicas.iter().enumerate() {
            for (id, write) in &self.writes {
                let is_from_other_node = usize::from(write.node) != node;
                if is_from_other_node && replica.has_received(*id) {
                    merged_count += 1;
                }
            }
        }
        merged_count
    }
}
