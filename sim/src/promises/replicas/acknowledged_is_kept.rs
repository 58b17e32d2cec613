//! A replica keeps every write that it has acknowledged, until it loses its data.
//!
//! Otherwise, a crash could undo a write to a durable replica that the client saw succeed. Checked
//! at the acknowledgement, and again when the replica continues as a new author.

use plimsoll::crdt::WriteId;
#[cfg(madsim)]
use plimsoll::{clock::UnixMillis, crdt::Stamp, kv::QualifiedKey, value::Encoded};

use super::{Promise, Violation, WriteLog, WriteState};
use crate::names::NodeName;

pub(crate) const ACKNOWLEDGED_WRITE_IS_KEPT: Promise = Promise {
    name: "acknowledged is kept",
    sentence: "a replica knows every write that it has acknowledged, until it loses its data; a \
               durable replica keeps its data when the node crashes",
};

/// Checks that a node counts a record as durable only after the record was synced.
///
/// A crash would show this mistake too, but only in the short time until the next sync.
pub(crate) fn check_record_is_synced(node: u8, record: u64, synced: u64) -> Result<(), Violation> {
    if record <= synced {
        return Ok(());
    }
    Err(ACKNOWLEDGED_WRITE_IS_KEPT.broken(format!(
        "{} counts record {record} as durable, but has synced only up to record {synced}",
        NodeName(node)
    )))
}

impl WriteLog {
    pub fn mark_acknowledged_and_check_kept(
        &mut self,
        node: u8,
        id: WriteId,
    ) -> Result<(), Violation> {
        self.observed_replicas[usize::from(node)].acknowledged.push(id);
        let write = self.writes.get_mut(&id).expect("the write is recorded");
        write.state = WriteState::Stored;
        self.check_has_acknowledged_writes(node, &[id])
    }

    pub(super) fn check_has_acknowledged_writes(
        &self,
        node: u8,
        ids: &[WriteId],
    ) -> Result<(), Violation> {
        let replica = &self.observed_replicas[usize::from(node)];
        let Some(id) = ids.iter().find(|id| !replica.has_received(**id)) else { return Ok(()) };
        Err(ACKNOWLEDGED_WRITE_IS_KEPT.broken(format!(
            "{} has acknowledged a write and does not contain it: {}",
            NodeName(node),
            self.describe_write(*id)
        )))
    }

    /// Checks that a replica has acknowledged the requested write, and still has it.
    ///
    /// For a delete, pass None as `requested_value`.
    #[cfg(madsim)]
    pub fn check_acknowledgement(
        &mut self,
        key: &QualifiedKey,
        requested_value: Option<&Encoded>,
        (timestamp, deadline): (Stamp, Option<UnixMillis>),
    ) -> Result<(), Violation> {
        // The acknowledged timestamp must belong to a write with the requested value and deadline.
        let matching_write = self
            .find_write(key, timestamp)
            .filter(|write| write.value.as_ref() == requested_value && write.deadline == deadline);
        let Some(write) = matching_write else {
            let named_write = self.describe_write_at(key, Some(timestamp));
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
}
