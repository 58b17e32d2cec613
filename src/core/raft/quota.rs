//! The *quota*: how much data a node admits, so that it can still delete, restart and save snapshots.
//!
//! The driver reports how much memory and disk the node has. Four rules follow from that:
//! 1. Beyond the quota, the leader rejects a write that adds data, before it proposes it. The state
//!    machine knows no quota, so members may have different ones, and data above it still opens.
//!    The write waits instead if the removal of expired entries may make room for it.
//! 2. A snapshot is due before the log takes the room that the snapshot needs, and when it would
//!    free most of the folder.
//! 3. While that snapshot is being saved, writes wait rather than let the log outgrow the disk or the memory.
//! 4. Writes also wait while the uncommitted entries take their part of the memory.
//!
//! A leader also has memory to spare, in which it keeps entries for a follower that catches up.
//!
//! The CRDT replicas share the memory. Each side may use what the other leaves, and always a small
//! part of the reserve, so that neither shuts the other out. `src/core/gossip/quota.rs` admits their puts.

use std::collections::VecDeque;

use super::message::ForwardRejection;
use super::request::FULL;
use crate::core::storage::DiskSpace;
use crate::core::types::limits::{
    HISTORY_BYTES_MAX, RAFT_MESSAGE_BYTES_MAX, RAFT_UNCOMMITTED_BYTES_MAX, limit,
};

/// Most memory that is set aside for the program, the log and the recent changes, in bytes.
const MEMORY_RESERVE_BYTES: u64 = 512 << 20;
/// Further reserve for each entry, in bytes. Transactions can put a million small ones into the recent changes.
const EVENT_BYTES: u64 = 250;
/// Size up to which a put may replace an entry on the fullest disk, as a lock's renewal does, in bytes.
const SMALL_PUT_BYTES: u64 = 4 << 10;
/// Space that a snapshot must free to be worth its cost, in bytes.
const WORTH_FREEING_BYTES: u64 = 4 << 20;

/// What limits the data of a node.
#[derive(Debug, Default)]
pub(crate) struct Quota {
    /// Quota of the configuration, in bytes. It replaces that of the memory.
    pub configured_bytes: Option<u64>,
    /// Memory that the process may use, in bytes.
    pub memory_bytes: Option<u64>,
    /// Memory that the CRDT replicas need, in bytes.
    pub replica_bytes: u64,
    pub disk: Option<DiskSpace>,
    /// Log index and size of each put that the leader has proposed and not applied.
    proposals: VecDeque<(u64, u64)>,
    proposed_bytes: u64,
}

/// What a node has now. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub data: u64,
    pub entry_count: u64,
    pub next_snapshot: u64,
    pub saved_snapshot: u64,
    pub is_saving: bool,
    pub has_peers: bool,
}

impl Usage {
    /// Returns the memory that four bytes of data need at most, in bytes.
    ///
    /// A start holds the snapshot beside the data. A follower that gets a snapshot also has its
    /// old data. The allocator adds up to a quarter to the data.
    const fn memory_per_four_bytes(self) -> u64 {
        if self.has_peers { 14 } else { 9 }
    }

    /// Divides the memory into the budget for data and the reserve.
    fn divide(self, memory: u64) -> (u64, u64) {
        let reserve = MEMORY_RESERVE_BYTES.min(memory / 2 + EVENT_BYTES * self.entry_count);
        (memory.saturating_sub(reserve), reserve)
    }
}

impl Quota {
    /// Returns the quota in bytes, and how to raise it.
    pub fn limit(&self, usage: Usage) -> Option<(u64, &'static str)> {
        let of_memory = |bytes: u64| {
            let (budget, reserve) = usage.divide(bytes);
            // This part of the reserve is twice that of the replicas, so they are full first.
            let left = budget.min(budget.saturating_sub(self.replica_bytes) + reserve / 8);
            let remedy = match left < budget {
                true => "delete those of CRDT stores, give the node more memory",
                false => "give the node more memory",
            };
            (left / usage.memory_per_four_bytes() * 4, remedy)
        };
        // The disk holds two snapshots with their recent changes, and an eighth is for the log.
        let history = limit!(HISTORY_BYTES_MAX) as u64 / 8 * 9;
        let of_disk =
            |disk: DiskSpace| (disk.room / 16 * 7).saturating_sub(history).max(disk.room / 8);
        let limits = [
            self.configured_bytes.zip(Some("raise cluster.raft.quota")),
            self.memory_bytes.filter(|_| self.configured_bytes.is_none()).map(of_memory),
            self.disk.map(of_disk).zip(Some(FREE_THE_DISK)),
        ];
        limits.into_iter().flatten().min()
    }

    /// Returns the memory that the Raft stores leave to the CRDT replicas, in bytes.
    #[cfg(feature = "node")]
    pub fn limit_of_replicas(&self, usage: Usage) -> Option<u64> {
        let (budget, reserve) = usage.divide(self.memory_bytes?);
        let needed = |data: u64| (data / 4).saturating_mul(usage.memory_per_four_bytes());
        // A configured size does not yield to the replicas, so they keep room for it.
        let promised = self.configured_bytes.map_or(0, needed).min(budget / 2);
        let taken = needed(usage.data).max(promised);
        Some(budget.saturating_sub(taken) + reserve / 16)
    }

    /// Returns true if the data is well above the quota, as after another program has filled the disk.
    ///
    /// The other members may have more room, so such a node leaves the decisions to them.
    pub fn is_outgrown(&self, usage: Usage) -> bool {
        self.limit(usage).is_some_and(|(quota, _)| usage.data - usage.data / 16 > quota)
    }

    /// Decides on a command whose puts have this size. `adds_data` compares them with what they replace.
    ///
    /// `expects_room` tells whether the data may soon shrink by a number of bytes.
    pub(super) fn admit(
        &self,
        usage: Usage,
        put_bytes: u64,
        adds_data: impl FnOnce() -> bool,
        expects_room: impl FnOnce(u64) -> bool,
    ) -> Result<(), ForwardRejection> {
        let unapplied = self.proposed_bytes + put_bytes;
        let reject = |excess, why| match expects_room(excess) {
            true => ForwardRejection::Busy,
            false => ForwardRejection::Refused(why),
        };
        if let Some((quota, remedy)) = self.limit(usage)
            && usage.data + self.proposed_bytes + put_bytes > quota
            && adds_data()
        {
            return Err(reject(
                usage.data + unapplied - quota,
                format!(
                    "{FULL}: the node has {} bytes of data, and {put_bytes} more would pass its quota of {quota}; \
                 delete entries, {remedy}, or move data to a store.sql",
                    usage.data + self.proposed_bytes
                ),
            ));
        }
        let Some(disk) = self.disk else { return Ok(()) };
        // Even a put that replaces an entry adds to the recent changes, which a snapshot contains.
        let excess = (usage.next_snapshot + unapplied).saturating_sub(disk.room / 16 * 7);
        if put_bytes > SMALL_PUT_BYTES && excess > 0 {
            let why = format!("{FULL}: the next snapshot would not fit; {FREE_THE_DISK}");
            return Err(reject(excess, why));
        }
        let fills_disk = disk.log + unapplied > room_for_log(disk, usage) / 4 * 3;
        let fills_memory = (disk.full_segments + unapplied) / 2 > self.log_bytes_max();
        if (fills_disk || fills_memory) && (usage.is_saving || self.proposed_bytes > 0) {
            return Err(ForwardRejection::Busy);
        }
        Ok(())
    }

    /// Returns the size of the puts that the leader has proposed and not applied, in bytes.
    pub(super) const fn reserved_bytes(&self) -> u64 {
        self.proposed_bytes
    }

    pub(super) fn record_proposal(&mut self, index: u64, put_bytes: u64) {
        self.proposals.push_back((index, put_bytes));
        self.proposed_bytes += put_bytes;
    }

    pub(super) fn forget_proposals(&mut self, up_to_index: u64) {
        while let Some((_, bytes)) = self.proposals.pop_front_if(|it| it.0 <= up_to_index) {
            self.proposed_bytes -= bytes;
        }
    }

    /// Returns the size of the uncommitted entries from which a leader lets writes wait, in bytes.
    ///
    /// On their way to the disk and to the followers, entries are copied several times.
    pub(super) fn uncommitted_bytes_max(&self) -> u64 {
        // raft-rs requires room for a whole message.
        let of_memory = |bytes: u64| (bytes / 64).max(limit!(RAFT_MESSAGE_BYTES_MAX));
        self.memory_bytes.map_or(u64::MAX, of_memory).min(limit!(RAFT_UNCOMMITTED_BYTES_MAX))
    }

    /// Returns the size of the log that a start can hold in memory, in bytes.
    pub(super) fn log_bytes_max(&self) -> u64 {
        self.memory_bytes.map_or(u64::MAX, |bytes| bytes / 24)
    }

    /// Returns the size of a log for which the data leaves memory, in bytes.
    ///
    /// A log can double while a snapshot is saved, and a start needs twice its size.
    pub(super) fn spare_log_bytes(&self, usage: Usage) -> u64 {
        let taken = usage.data / 4 * usage.memory_per_four_bytes() + self.replica_bytes;
        self.memory_bytes.map_or(u64::MAX, |bytes| usage.divide(bytes).0.saturating_sub(taken) / 4)
    }

    /// Returns the size of the entries that a leader can keep for followers that catch up, in bytes.
    ///
    /// A leader holds its data and the snapshot that it sends, but no second copy of the data, as a
    /// follower does. The entries get half of what that leaves, because the allocator adds to them.
    pub(super) fn kept_log_bytes_max(&self, usage: Usage) -> u64 {
        let Some(memory) = self.memory_bytes else { return u64::MAX };
        let (budget, _) = usage.divide(memory);
        let taken = usage.data / 4 * 9 + self.replica_bytes;
        // The reserve has room for the log of a start, which a running leader does not need.
        (budget.saturating_sub(taken) / 2).max(self.log_bytes_max())
    }

    /// Returns true if a snapshot fits on the disk. A failed one would stop the node.
    pub(super) fn has_room_for_snapshot(&self, usage: Usage) -> bool {
        self.disk.is_none_or(|disk| disk.log <= room_for_log(disk, usage))
    }

    /// Returns true if a snapshot should free space on the disk, or shorten the log that a start reads.
    pub(super) fn needs_snapshot(&self, usage: Usage) -> bool {
        let Some(disk) = self.disk else { return false };
        let removable = usage.saved_snapshot + disk.full_segments;
        let is_tight = disk.log > room_for_log(disk, usage) / 2;
        let frees_some =
            disk.full_segments > 0 || usage.saved_snapshot / 8 * 7 > usage.next_snapshot;
        is_tight && frees_some
            || removable > 4 * usage.next_snapshot + WORTH_FREEING_BYTES
            || disk.full_segments > self.log_bytes_max()
    }
}

const FREE_THE_DISK: &str = "free space on the disk";

const fn room_for_log(disk: DiskSpace, usage: Usage) -> u64 {
    disk.room.saturating_sub(usage.saved_snapshot + usage.next_snapshot)
}
