//! Each write has a unique id, and a timestamp greater than all that its replica knows.
//!
//! The greatest timestamp wins, so a new write could otherwise lose against the value that it
//! replaces. Checked when a replica accepts a write.

use std::collections::BTreeMap;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{MemberId, Stamp, WriteId, WriteResult};
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use super::{Promise, Violation, Write, WriteLog, WriteState};
use crate::names::{MemberName, NodeName};
use crate::trace::SimTime;

pub(crate) const WRITES_ARE_UNIQUE_AND_ORDERED: Promise = Promise {
    name: "stamps grow",
    sentence: "each write gets a unique timestamp, greater than those of all writes that its \
               replica knows and of all earlier writes of its member; this also holds after a \
               restart, unless the disk was lost",
};

/// Timestamp of each member's latest write.
#[derive(Debug, Default)]
pub(super) struct LastTimestamps {
    by_member: BTreeMap<MemberId, Stamp>,
}

impl WriteLog {
    /// Records a write that the replica on a node has accepted, and checks its timestamp and id.
    pub fn record_write(
        &mut self,
        node: u8,
        key: &QualifiedKey,
        value: Option<Encoded>,
        result: &WriteResult,
        time: SimTime,
    ) -> Result<(), Violation> {
        let write = Write::new(node, key, value, result, time);
        self.check_timestamp_grows(&write)?;
        self.last_timestamps.by_member.insert(write.timestamp.author.member, write.timestamp);

        // An id may be reused only if a crash has undone the earlier write with that id.
        if self.writes.contains_key(&write.id) {
            self.check_earlier_write_was_undone(write.id)?;
            self.forget_write(write.id);
        }
        self.insert_write(write)
    }

    fn insert_write(&mut self, write: Write) -> Result<(), Violation> {
        let (id, timestamp) = (write.id, write.timestamp);
        let conflicting_id = self.find_write_id(&write.key, timestamp);

        // Insert the write even if it conflicts, so that the error below can describe both writes.
        self.writes_by_key.entry(write.key.clone()).or_default().insert(timestamp, id);
        self.writes.insert(id, write);

        if let Some(conflicting_id) = conflicting_id {
            return Err(WRITES_ARE_UNIQUE_AND_ORDERED.broken(format!(
                "two writes have the same timestamp: {}; {}",
                self.describe_write(conflicting_id),
                self.describe_write(id)
            )));
        }
        Ok(())
    }

    fn check_timestamp_grows(&self, new_write: &Write) -> Result<(), Violation> {
        let Some(greatest_timestamp) = self.greatest_timestamp_before(new_write) else {
            return Ok(());
        };
        if new_write.timestamp > greatest_timestamp {
            return Ok(());
        }

        let earlier_write =
            self.writes.values().find(|write| write.timestamp == greatest_timestamp);
        let (earlier_time, earlier_description) = match earlier_write {
            Some(write) => (write.wall_clock_time(), self.describe_write(write.id)),
            None => (UnixMillis::default(), "unknown".to_owned()),
        };
        Err(WRITES_ARE_UNIQUE_AND_ORDERED.broken(format!(
            "{} gave a new write to {:?} the timestamp {:?}, but an earlier write has \
             {earlier_time:?}: {earlier_description}",
            NodeName(new_write.node),
            new_write.key,
            new_write.wall_clock_time()
        )))
    }

    fn greatest_timestamp_before(&self, new_write: &Write) -> Option<Stamp> {
        let writer = new_write.timestamp.author.member;
        let greatest_made = self.last_timestamps.by_member.get(&writer).copied();
        let greatest_received = self.observed_replica(new_write.node).greatest_timestamp;
        [greatest_made, greatest_received].into_iter().flatten().max()
    }

    /// Checks that a write id is free for reuse: its earlier write was never stored or replicated.
    fn check_earlier_write_was_undone(&self, reused_id: WriteId) -> Result<(), Violation> {
        let was_stored = self.writes[&reused_id].state == WriteState::Stored;
        let is_on_any_replica =
            self.observed_replicas.iter().any(|replica| replica.has_received(reused_id));
        if !was_stored && !is_on_any_replica {
            return Ok(());
        }
        Err(WRITES_ARE_UNIQUE_AND_ORDERED.broken(format!(
            "{} uses the number {} again, which identifies this write: {}",
            MemberName(reused_id.author.member.0),
            reused_id.counter,
            self.describe_write(reused_id)
        )))
    }

    fn forget_write(&mut self, id: WriteId) {
        let Some(write) = self.writes.remove(&id) else { return };
        if let Some(writes_of_key) = self.writes_by_key.get_mut(&write.key) {
            writes_of_key.remove(&write.timestamp);
        }
    }

    /// Forgets the timestamp of a member's latest write. Call this when it has lost its disk.
    pub fn forget_last_stamp(&mut self, member: MemberId) {
        self.last_timestamps.by_member.remove(&member);
    }
}
