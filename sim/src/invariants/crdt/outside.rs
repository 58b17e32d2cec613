//! Additional methods of [`WriteLog`] for `cargo madsim`, which simulates the complete production
//! node.
//!
//! Clients there run independently of the nodes, so they learn of a write some time after a replica
//! has accepted it.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Author, Stamp, WriteId};
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use super::{ACKNOWLEDGED_IS_KEPT, Write, WriteLog, WriteState};
use crate::invariants::Violation;

impl WriteLog {
    /// Checks the acknowledgement that a client has received for a put (with `value`) or a delete.
    pub fn check_acknowledgement(
        &mut self,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        (stamp, deadline): (Stamp, Option<UnixMillis>),
    ) -> Result<(), Violation> {
        // Look up the recorded write by the acknowledged timestamp.
        let id = self.find_write_id(key, stamp);
        let write = id.and_then(|id| self.writes.get(&id));

        // The acknowledged write must be the one that the client has requested.
        let is_as_requested =
            |write: &&Write| write.value.as_ref() == value && write.deadline == deadline;
        let (Some(id), Some(write)) = (id, write.filter(is_as_requested)) else {
            return Err(ACKNOWLEDGED_IS_KEPT.broken(format!(
                "the acknowledgement of a write to {key:?} names another write: {}{}",
                self.describe_stamp(key, Some(stamp)),
                self.describe_key_history(key)
            )));
        };

        // The replica must still have the write, unless it has lost its data in the meantime.
        if write.state == WriteState::Lost {
            return Ok(());
        }
        let node = write.node;
        self.acknowledge(node, id)
    }

    /// Describes the write of a value to a key, or returns None if no replica has accepted one.
    pub fn describe_write(&self, key: &QualifiedKey, value: &Encoded) -> Option<String> {
        let mut ids = self.writes_by_key.get(key)?.values();
        let id = ids.find(|id| self.writes[*id].value.as_ref() == Some(value))?;
        Some(self.describe_write_id(*id))
    }

    /// Returns the identity under which a node's replica writes, or None if it was not observed
    /// yet.
    pub fn author_at(&self, node: u8) -> Option<Author> {
        self.observed[usize::from(node)].author
    }

    /// Returns the number of writes that only the replica on this node has.
    pub fn count_unreplicated(&self, node: u8) -> usize {
        let node = usize::from(node);
        let is_only_on_node = |id: WriteId| {
            let mut other_nodes = (0..self.observed.len()).filter(|other| *other != node);
            self.observed[node].has_received(id)
                && !other_nodes.any(|other| self.observed[other].has_received(id))
        };
        self.writes.keys().filter(|id| is_only_on_node(**id)).count()
    }

    /// Returns how often a replica has merged a write from another node, summed over all replicas.
    pub fn count_merged(&self) -> usize {
        let mut count = 0;
        for (node, replica) in self.observed.iter().enumerate() {
            for (id, write) in &self.writes {
                let is_from_other_node = usize::from(write.node) != node;
                if is_from_other_node && replica.has_received(*id) {
                    count += 1;
                }
            }
        }
        count
    }
}
