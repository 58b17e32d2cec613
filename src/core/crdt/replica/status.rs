//! State of a replica that `plimsoll status` and the metrics report.

use super::Replica;
use crate::core::crdt::stamp::{Author, MemberId};

/// State of a replica, for administrators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Identity of the replica: its member id, and a number that grows each time it loses data.
    pub author: Author,
    /// Version of the current member list.
    pub epoch: u64,
    /// True once the replica has copied the cluster's data and may serve clients.
    pub has_joined: bool,
    /// True if the replica has caught up with every other member since it last lost its data.
    ///
    /// Until then, another member may hold old writes that this replica has never seen.
    pub is_whole: bool,
    /// Members that block the garbage collection of tombstones, because they may not have received them.
    pub blocking: Vec<MemberId>,
    /// Number of last-writer-wins registers in memory: one for each key, including deleted keys.
    pub registers: usize,
    /// Number of deleted and expired keys in memory.
    pub tombstones: usize,
    /// Number of tombstones that this replica has garbage-collected so far.
    pub dropped: u64,
    /// Number of faults in which two different values had the same timestamp. Should be 0.
    pub faults: u64,
    /// Number of times that this replica rejected a timestamp as too far in the future.
    pub from_future: u64,
    /// Number of times that this replica and a peer had received the same writes, but stored
    /// different values.
    ///
    /// More than 0 indicates a bug or faulty memory.
    pub divergences: u64,
}

impl Replica {
    /// Returns the state of the replica, for administrators.
    #[must_use]
    pub fn status(&self) -> Status {
        let blocking = self.state.members_blocking_tombstone_removal();
        Status { blocking, ..self.quick_status() }
    }

    /// Returns the [status](Replica::status) with an empty list [`Status::blocking`], whose
    /// computation reads up to 100 tombstones.
    #[must_use]
    pub fn quick_status(&self) -> Status {
        let state = &self.state;
        Status {
            // This replica's identity as a writer.
            author: state.author(),
            epoch: state.member_list.epoch,
            has_joined: state.has_joined,
            // A replica is "whole" once it has copied the data of all other members.
            is_whole: state.has_exchanged_with_all(),

            // The map stores each key as one last-writer-wins register.
            registers: state.map.len(),
            tombstones: state.map.tombstones_len(),
            dropped: state.dropped_tombstones.count,
            blocking: Vec::new(),
            // A fault is a pair of different values with the same timestamp.
            faults: state.map.conflict_count(),
            divergences: self.divergence_count,
            from_future: self.future_timestamp_count,
        }
    }
}
