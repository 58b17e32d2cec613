//! State of the CRDT replicas on one host: their gossip node and their folder on the disk.
//!
//! The folder uses the storage of Raft, and contains:
//!
//! - [`ReplicaMetadata`], saved as the identity of the storage.
//! - Snapshots and records of the durable replica, saved as Raft snapshots and log entries. The
//!   term of an entry is the incarnation of the replica. The index of an entry is the number of the
//!   record plus the index at which the incarnation began.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Author, MemberId, MemberList, Replica};
use plimsoll::gossip::{Node, ReplicaKind};
use plimsoll::storage::{MemDisk, Storage};

use super::PerReplica;
use super::clocks::ClockReports;
use super::metadata::ReplicaMetadata;
use super::node_set::NodeSet;
use super::situations::ReplicaCounters;
use super::writes::AcceptedWrite;
use crate::faults::Fault;
use crate::names::member_names;
use crate::world::{Host, arm_disk_fault};

/// The in-memory and the on-disk CRDT replica of one simulated computer.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    /// Gossip node, or None while the replicas are down.
    pub(super) node: Option<Node>,
    /// Number of attempts to start the node. The loss of the disk does not reset the count.
    pub(super) start_count: u64,
    pub(super) next_tick: NextTick,
    pub disk: ReplicaFolder,
    /// Client writes that are waiting for a disk sync, keyed by operation number.
    pub(super) pending_writes: BTreeMap<u64, AcceptedWrite>,
    /// Latest time that the wall clock has shown.
    pub(super) highest_clock_reading: UnixMillis,
    /// For each replica, the highest wall clock reading since it last had no write in progress.
    ///
    /// A fault may set the clock back before a replica applies a write that it has accepted. The
    /// simulator therefore checks the write's timestamp against this reading.
    pub(super) highest_clock_reading_during_writes: PerReplica<UnixMillis>,
    pub(super) observed: ObservedNode,
}

/// Next timer tick of a node. Scheduling a new tick cancels the previous one.
#[derive(Debug, Default)]
pub(super) struct NextTick {
    /// Sequence number of the newest tick. Ticks with an older number are ignored.
    pub number: u64,
    /// Time at which the node's timers fire next, in microseconds, or None if nothing is scheduled.
    pub due_us: Option<u64>,
}

/// Facts that the simulator has observed about a node since the node started.
#[derive(Debug, Default)]
pub(super) struct ObservedNode {
    /// For each of the node's replicas, what its peers have reported about their clocks.
    pub clock_reports: PerReplica<ClockReports>,
    /// Time up to which the in-memory replica had expired values when the simulator last checked.
    pub last_checked_expiry: UnixMillis,
    pub counters: PerReplica<ReplicaCounters>,
    /// Peers that the node considers failed.
    pub failed_peers: NodeSet,
}

/// Simulated disk folder of a node's CRDT replicas, with its pending operations.
#[derive(Debug, Default)]
pub(crate) struct ReplicaFolder {
    /// Open storage, or None if the node is down or a disk error has closed the storage.
    pub storage: Option<Storage<MemDisk>>,
    /// Simulated files while the storage is closed. None while it is open, because it owns them.
    pub(super) files: Option<MemDisk>,
    /// Metadata that the node has saved.
    pub(super) metadata: ReplicaMetadata,
    /// Offset to add to the number of a replica's change to get its index in the log.
    ///
    /// A replica that loses data restarts its numbering, but log indexes must always grow.
    pub(super) log_index_offset: u64,
    pub(super) queue: DiskQueue,
    /// Copy of an earlier snapshot, from which the simulator can restore the node.
    pub(super) backup: Option<Bytes>,
    /// True if the node must use the backup instead of its current data at its next start.
    pub(super) should_restore_backup: bool,
}

/// Unfinished disk operations of the replicas.
#[derive(Debug, Default)]
pub(super) struct DiskQueue {
    /// Metadata that the node saves next, or None.
    pub metadata: Option<ReplicaMetadata>,
    /// Changes that are waiting to be written to the log, as (sequence number, encoded change).
    pub records: VecDeque<(u64, Bytes)>,
    /// True if a write or a sync is scheduled.
    pub is_busy: bool,
    /// Records that are written but not synced.
    pub unsynced: Option<UnsyncedBatch>,
    /// Size of the records that were written since the last snapshot, in bytes.
    pub bytes_since_snapshot: u64,
    pub has_scheduled_snapshot: bool,
    /// True if the node has stopped using its disk after an error.
    pub is_stopped_by_error: bool,
}

/// Batch of log records that a node has written to disk, but not yet synced.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnsyncedBatch {
    /// Number of the newest unsynced record.
    pub last_record_number: u64,
    /// Injected disk fault that makes this batch fail to be written or synced, if any.
    pub injected_fault: Option<Fault>,
}

impl Replicas {
    /// Creates the state of a node that has never run, with an empty disk.
    pub fn new() -> Self {
        Self { disk: ReplicaFolder::empty(), ..Self::default() }
    }
}

impl Host {
    /// Returns the member id of the node that runs on this simulated computer.
    pub(super) const fn member_id(&self) -> MemberId {
        MemberId(self.id.0)
    }

    /// Returns true if the host has a process with replicas, even if the process is paused.
    pub(crate) const fn runs_replicas(&self) -> bool {
        self.replicas.node.is_some()
    }

    /// Returns the node of a host that is known to be up.
    pub(super) const fn running_node(&self) -> &Node {
        self.replicas.node.as_ref().expect("the node is up")
    }

    pub(super) const fn running_node_mut(&mut self) -> &mut Node {
        self.replicas.node.as_mut().expect("the node is up")
    }

    /// Returns a replica that is known to be running.
    pub(super) fn running_replica(&self, kind: ReplicaKind) -> &Replica {
        self.replica(kind).expect("the replica is running")
    }

    /// Returns the id of a running replica. Its writes carry this id as their author.
    pub(super) fn running_replica_id(&self, kind: ReplicaKind) -> Author {
        self.running_replica(kind).author()
    }

    /// Returns a replica's counters as the simulator last observed them, for updating.
    pub(super) fn counters_mut(&mut self, kind: ReplicaKind) -> &mut ReplicaCounters {
        &mut self.replicas.observed.counters[kind]
    }

    /// Returns the simulated time at which the node's next timer expires, or None if it is down.
    pub(super) fn next_timer_expiry_us(&self, now_us: u64) -> Option<u64> {
        // The node sets its timers by its own monotonic clock. We wait for at least 1 ms, so that
        // simulated time always advances.
        let timer_due_ms = self.replicas.node.as_ref()?.due_ms();
        let wait_ms = timer_due_ms.saturating_sub(self.now(now_us).monotonic_ms).max(1);

        // That clock may run fast or slow, so it has to convert the wait to simulated time.
        Some(self.clock.timer_expiry_us(now_us, wait_ms * 1_000))
    }

    /// Returns the node's in-memory or on-disk replica, or None if that replica is not running.
    pub(super) fn replica(&self, kind: ReplicaKind) -> Option<&Replica> {
        self.replicas.node.as_ref()?.replica(kind)
    }

    /// Returns true if the given replica is running and has no writes in progress.
    ///
    /// A write is in progress while the replica fetches it from a peer or waits for the disk.
    pub(super) fn is_replica_idle(&self, kind: ReplicaKind) -> bool {
        let Some(replica) = self.replica(kind) else { return false };
        let is_fetching_writes = replica.exchange_server().is_some();
        let is_waiting_for_disk =
            kind == ReplicaKind::Durable && !self.replicas.disk.queue.is_synced();
        !is_fetching_writes && !is_waiting_for_disk
    }

    /// Gives this simulated computer a new member id.
    ///
    /// The caller must erase the disk first, because its data belongs to the previous member.
    pub(super) fn become_new_member(&mut self) {
        self.take_next_id();
        // The new member must never be restored from the data of its predecessor.
        self.replicas.disk.backup = None;
    }

    /// Describes both replicas for failure reports, one per line. Empty if the node is down.
    pub(crate) fn describe_replicas(&self) -> String {
        let Some(node) = &self.replicas.node else { return String::new() };
        let volatile = describe_replica(node, ReplicaKind::Volatile);
        let durable = describe_replica(node, ReplicaKind::Durable);
        format!("\n  volatile replica: {volatile}\n  durable replica: {durable}")
    }
}

impl ReplicaFolder {
    fn empty() -> Self {
        Self { files: Some(MemDisk::new()), ..Self::default() }
    }

    /// Returns true if the node has stopped using this folder after a disk error.
    pub const fn has_failed(&self) -> bool {
        self.queue.is_stopped_by_error
    }

    /// Returns true if new metadata is waiting to be saved.
    pub const fn has_queued_metadata(&self) -> bool {
        self.queue.metadata.is_some()
    }

    /// Returns the storage. Panics if the replicas are down or the storage has failed.
    pub const fn storage_mut(&mut self) -> &mut Storage<MemDisk> {
        self.storage.as_mut().expect("the storage is open")
    }

    /// Marks the queue as idle, so that the next write can begin.
    pub const fn mark_idle(&mut self) {
        self.queue.is_busy = false;
    }

    /// Arms the given fault, if any, so that an upcoming disk operation fails.
    pub fn inject_fault(&mut self, fault: Option<Fault>) {
        if let Some(fault) = fault
            && let Some(storage) = &mut self.storage
        {
            arm_disk_fault(storage.disk_mut(), fault);
        }
    }

    /// Closes the storage without a sync if it is open, and returns the files.
    pub fn close(&mut self) -> &mut MemDisk {
        if let Some(storage) = self.storage.take() {
            self.files = Some(storage.into_disk());
        }
        self.files.as_mut().expect("a host has a folder for its replicas")
    }

    /// Converts the sequence number of a replica's change to the change's index in the log.
    pub const fn log_index(&self, record_number: u64) -> u64 {
        self.log_index_offset + record_number
    }

    pub fn last_queued_log_index(&self) -> Option<u64> {
        self.queue.records.back().map(|(record_number, _)| self.log_index(*record_number))
    }

    pub fn last_unsynced_log_index(&self) -> Option<u64> {
        self.queue.unsynced.map(|batch| self.log_index(batch.last_record_number))
    }

    /// Returns the metadata that the node will save next, so that the caller can update it.
    ///
    /// If no metadata is queued yet, this queues a copy of the saved metadata.
    pub(super) fn queue_metadata(&mut self) -> &mut ReplicaMetadata {
        self.queue.metadata.get_or_insert_with(|| self.metadata.clone())
    }

    /// Queues a disk write that saves a new member list.
    pub fn queue_member_list(&mut self, member_list: MemberList) {
        self.queue_metadata().member_list = member_list;
    }

    /// Deletes all files of the folder. A backup is stored separately, and survives.
    pub fn erase(&mut self) {
        self.files = Some(MemDisk::new());
        self.metadata = ReplicaMetadata::default();
        self.should_restore_backup = false;
    }
}

impl DiskQueue {
    /// Returns true if the queue is idle, and all records are written and synced.
    fn is_synced(&self) -> bool {
        !self.is_busy && self.records.is_empty() && self.unsynced.is_none()
    }
}

/// Describes one replica of a running node for failure reports.
fn describe_replica(node: &Node, kind: ReplicaKind) -> String {
    let Some(replica) = node.replica(kind) else {
        return "stopped after a disk failure".to_owned();
    };

    let status = replica.status();
    let mut text = if status.has_joined {
        // Each entry is a last-writer-wins register.
        format!("entries: {}, tombstones: {}", status.registers, status.tombstones)
    } else {
        "has not joined".to_owned()
    };
    // The epoch is the version number of the member list.
    text += &format!(", member list {}", status.epoch);

    // A tombstone must stay until all members have seen the delete.
    if !status.blocking.is_empty() {
        let names = member_names(status.blocking.iter().map(|MemberId(id)| *id));
        text += &format!(", keeps tombstones until it hears from {names}");
    }
    text
}
