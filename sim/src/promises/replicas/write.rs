//! Record of one write in the [`WriteLog`](super::WriteLog).

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Stamp, WriteId, WriteResult};
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use crate::trace::SimTime;

/// A put or delete that a CRDT replica has accepted from a client.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub id: WriteId,
    pub key: QualifiedKey,
    pub timestamp: Stamp,
    pub deadline: Option<UnixMillis>,
    /// Written value, or None for a delete.
    pub value: Option<Encoded>,
    /// Index of the node that accepted the write.
    pub node: u8,
    /// Time at which the node accepted the write.
    pub time: SimTime,
    pub state: WriteState,
}

impl Write {
    pub fn new(
        node: u8,
        key: &QualifiedKey,
        value: Option<Encoded>,
        result: &WriteResult,
        time: SimTime,
    ) -> Self {
        // A write with a disk record is pending until that record is synced.
        let awaits_disk_sync = result.record.is_some();
        let state = if awaits_disk_sync { WriteState::Pending } else { WriteState::Stored };
        Self {
            id: result.write_id, // A "dot" is a unique write id.
            key: key.clone(),
            timestamp: result.stamp,
            deadline: result.deadline,
            value,
            node,
            time,
            state,
        }
    }

    pub const fn is_delete(&self) -> bool {
        self.value.is_none()
    }

    pub fn is_expired_at(&self, time: UnixMillis) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= time)
    }

    pub const fn wall_clock_time(&self) -> UnixMillis {
        self.timestamp.time.wall
    }
}

/// State of a write at the node that accepted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteState {
    /// The client has not received a response yet. The write may not be durable.
    Pending,
    /// The replica has stored the write (on disk, if the replica is durable) and must not lose it.
    Stored,
    /// The replica has lost its data, and this write with it.
    Lost,
}
