//! Parameters and results of a replica's methods.

use crate::clock::UnixMillis;
use crate::crdt::entry::Entry;
use crate::crdt::message::Envelope;
use crate::crdt::rule::MemberList;
use crate::crdt::stamp::{Incarnation, MemberId, Stamp, WriteId};
use crate::crdt::write_id_set::WriteIdSet;
use crate::hlc::ClockRejection;
use crate::limits::{CRDT_CHUNK_BYTES, CRDT_CLOCK_BOUND_MS_DEFAULT, CRDT_TOMBSTONES_DEFAULT};

/// Settings of a replica. All members must use the same settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Options {
    /// Maximum difference between the clocks of two members, in milliseconds.
    pub clock_bound_ms: u64,
    /// Maximum number of tombstones. At this limit, writes to new keys are rejected, as they could add more.
    pub tombstones_max: usize,
    /// Maximum size of the entries in one message. A larger entry gets a message of its own.
    pub chunk_bytes: usize,
}

/// Parameters for starting a replica.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// Id of the member that starts.
    pub member: MemberId,
    /// Restart counter of the member. It must increase each time the member starts.
    pub number: u64,
    /// Newest member list that this member has received.
    pub members: MemberList,
    /// Upper bound on the timestamps that the member used before this restart, or 0 for the first start.
    ///
    /// Pass the last value given to [`Replica::reserve`](super::Replica::reserve). New writes get later
    /// timestamps, so no timestamp is used twice.
    pub reserved: UnixMillis,
    /// True if the replica persists each write before it serves or replicates the write.
    ///
    /// The caller then saves the log records from [`Replica::poll_record`](super::Replica::poll_record).
    pub is_durable: bool,
    /// Settings of the replica.
    pub options: Options,
}

/// Result of a successful put or delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteResult {
    /// Timestamp of the write. It is also the version of the entry.
    pub stamp: Stamp,
    /// Unique id of the write (a "dot" in the CRDT literature).
    pub dot: WriteId,
    /// Time at which the value expires, or None if it never does.
    pub deadline: Option<UnixMillis>,
    /// True if this replica had a live value for the key before the write.
    pub was_shown: bool,
    /// Sequence number of the log record with this write, or None for an in-memory replica.
    ///
    /// The caller acknowledges the write once the record is on disk.
    pub record: Option<u64>,
}

/// Reason why a replica rejects a read or write. A rejected call has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRejection {
    /// This member was removed from the cluster. It can never return.
    Removed,
    /// The replica has not joined the cluster yet: it must first copy the data of another member.
    NotJoined,
    /// A newer process runs with the same member id. Contains that process's incarnation number.
    Superseded(Incarnation),
    /// The replica cannot timestamp the write: a clock is wrong, or the reserved timestamps are used up.
    Clock(ClockRejection),
    /// The replica has too many tombstones to accept a write to a new key.
    Tombstones,
}

/// Result of handling a message from another replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageResult {
    /// Message that the caller must send in response.
    pub reply: Option<Envelope>,
    /// True if the sender has writes that this replica lacks.
    ///
    /// If these writes do not arrive soon, the caller makes the replica request them from the sender.
    pub is_behind: bool,
    /// Ids of all writes that the sender has received, or None if the message does not report them.
    pub told: Option<WriteIdSet>,
}

impl StartOptions {
    pub(super) const fn restart_counter(&self) -> u64 {
        self.number
    }

    /// Returns the number that distinguishes the member's new writes from those before it lost data.
    pub(super) const fn new_incarnation(&self) -> Incarnation {
        Incarnation(self.restart_counter())
    }

    pub(super) const fn saved_timestamp_limit(&self) -> UnixMillis {
        self.reserved
    }
}

impl WriteResult {
    pub(super) fn new(written: &Entry, had_value: bool, log_record_number: Option<u64>) -> Self {
        // Describe a successful put or delete to the caller that made it.
        Self {
            stamp: written.stamp(),
            // "Dot" is the CRDT literature's term for a write id.
            dot: written.write_id(),
            deadline: written.deadline(),
            // If the key had a value before this write, that value was shown to readers.
            was_shown: had_value,
            record: log_record_number,
        }
    }
}

impl MessageResult {
    /// Creates the result for a message in which the sender lists the writes that it has received.
    pub(super) const fn with_sender_writes(
        sender_writes: WriteIdSet,
        is_behind_sender: bool,
    ) -> Self {
        Self { reply: None, is_behind: is_behind_sender, told: Some(sender_writes) }
    }

    /// Returns the ids of all writes that the sender has, or None if the message did not list them.
    #[cfg(feature = "gossip")]
    pub(crate) fn into_sender_writes(self) -> Option<WriteIdSet> {
        self.told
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
