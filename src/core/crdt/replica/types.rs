//! Parameters and results of a replica's methods.

use crate::core::crdt::entry::Entry;
use crate::core::crdt::message::Envelope;
use crate::core::crdt::rule::MemberList;
use crate::core::crdt::stamp::{Incarnation, MemberId, Stamp, WriteId};
use crate::core::crdt::write_id_set::WriteIdSet;
use crate::core::types::clock::UnixMillis;
use crate::core::types::hlc::ClockRejection;
use crate::core::types::limits::{
    CRDT_CHUNK_BYTES, CRDT_CLOCK_BOUND_MS_DEFAULT, CRDT_TOMBSTONES_DEFAULT,
};

/// Settings of a replica. All members must use the same settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Options {
    /// Maximum difference between the clocks of two members, in milliseconds.
    pub clock_bound_ms: u64,
    /// Maximum number of tombstones (markers of deleted or expired keys).
    ///
    /// Any new key can later become a tombstone, so writes to new keys are rejected at this limit.
    pub tombstones_max: usize,
    /// Maximum size of the entries in one message. A larger entry gets a message of its own.
    pub chunk_bytes: usize,
}

/// Parameters for starting a replica.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// Id of the member that starts.
    pub member: MemberId,
    /// Number of this start. The caller must pass a greater number each time it starts the member.
    pub restart_counter: u64,
    /// Latest known list of the cluster's members.
    pub members: MemberList,
    /// Upper bound on the timestamps that the member used before this restart, or 0 for the first start.
    ///
    /// Pass the last time that was saved on disk for [`Replica::reserve`](super::Replica::reserve).
    /// New writes get later timestamps, so no timestamp is used twice.
    pub saved_timestamp_limit: UnixMillis,
    /// True if each write must be on disk before the replica serves or replicates it.
    ///
    /// The replica does no IO itself: the caller saves the log records that
    /// [`Replica::poll_record`](super::Replica::poll_record) returns.
    pub is_durable: bool,
    /// Settings of the replica.
    pub options: Options,
}

/// Result of a successful put or delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteResult {
    /// Timestamp of the write. Clients see this timestamp as the key's version.
    pub stamp: Stamp,
    /// Unique id of the write.
    pub write_id: WriteId,
    /// Time at which the value expires, or None if it never does.
    pub deadline: Option<UnixMillis>,
    /// True if this replica had a value for the key just before the write, on disk or not.
    pub was_shown: bool,
    /// Identifies the log record that will persist this write, or None for an in-memory replica.
    ///
    /// The caller acknowledges the write once the record with this number is on disk.
    pub record: Option<u64>,
}

/// Reason why a replica rejects a read or write. A rejected call has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRejection {
    /// This member was removed from the cluster. It can never return.
    Removed,
    /// The replica has not joined the cluster yet: it must first copy the data of another member.
    NotJoined,
    /// A newer process has taken over this replica's member id.
    ///
    /// To replace that process, start the replica again with a start number above this value.
    Superseded(Incarnation),
    /// The replica cannot timestamp the write. Either a clock is wrong, or the replica's clock has
    /// reached the timestamp limit that is saved on disk.
    Clock(ClockRejection),
    /// The replica is at its limit of tombstones (markers of deleted or expired keys).
    ///
    /// It rejects writes to new keys, because each new key can become another tombstone.
    Tombstones,
}

/// Result of handling a message from another replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageResult {
    /// Message that the caller must send in response.
    pub reply: Option<Envelope>,
    /// True if the sender has writes that this replica lacks.
    ///
    /// If these writes do not arrive soon, the caller should start to fetch them.
    pub is_behind: bool,
    /// Write ids that the sender listed in its message, or None if the message has no such list.
    ///
    /// The list contains every write that the sender has received.
    pub sender_writes: Option<WriteIdSet>,
}

impl StartOptions {
    /// Returns the incarnation number for a member that starts after losing its data.
    ///
    /// The number is part of each write id, so new writes cannot reuse the ids of lost writes.
    pub(super) const fn new_incarnation(&self) -> Incarnation {
        Incarnation(self.restart_counter)
    }
}

impl WriteResult {
    pub(super) fn new(written: &Entry, had_value: bool, log_record_number: Option<u64>) -> Self {
        Self {
            stamp: written.stamp(),
            write_id: written.write_id(),
            deadline: written.deadline(),
            // A key is "shown" to readers while it has a value.
            was_shown: had_value,
            record: log_record_number,
        }
    }
}

impl MessageResult {
    /// Creates the result of `Replica::handle` for a message that lists the sender's writes.
    pub(super) const fn with_sender_writes(
        sender_writes: WriteIdSet,
        is_behind_sender: bool,
    ) -> Self {
        Self { reply: None, is_behind: is_behind_sender, sender_writes: Some(sender_writes) }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            clock_bound_ms: CRDT_CLOCK_BOUND_MS_DEFAULT,
            tombstones_max: CRDT_TOMBSTONES_DEFAULT,
            chunk_bytes: CRDT_CHUNK_BYTES,
        }
    }
}
