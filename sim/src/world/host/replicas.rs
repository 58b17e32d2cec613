//! State of the CRDT replicas on one host: their gossip node and their folder on the disk.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{MemberId, Replica, WriteResult};
use plimsoll::gossip::folder::{Persister, SnapshotSource, Unsynced};
use plimsoll::gossip::{Node, ReplicaKind};
use plimsoll::kv::QualifiedKey;
use plimsoll::storage::{MemDisk, Storage};

use super::Host;
use crate::faults::Fault;
use crate::names::{member_names, raft_id};
use crate::replica_workload::requests::Operation;
use crate::world::disk_faults::arm_disk_fault;
use crate::world::node_set::NodeSet;

/// The in-memory and the on-disk CRDT replica of one simulated computer.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    /// Gossip node, or None while the replicas are down.
    pub(crate) node: Option<Node>,
    /// Number of attempts to start the node. The loss of the disk does not reset the count.
    pub(crate) start_count: u64,
    pub(crate) next_tick: NextTick,
    pub disk: ReplicaFolder,
    /// Client writes that are waiting for a disk sync, keyed by operation number.
    pub(crate) pending_writes: BTreeMap<u64, AcceptedWrite>,
    /// Latest time that the wall clock has shown.
    pub(crate) highest_clock_reading: UnixMillis,
    /// For each replica, the highest wall clock reading since it last had no write in progress.
    ///
    /// A fault may set the clock back before a replica applies a write that it has accepted. The
    /// simulator therefore checks the write's timestamp against this reading.
    pub(crate) highest_clock_reading_during_writes: PerReplica<UnixMillis>,
    pub(crate) observed: ObservedNode,
}

/// Next timer tick of a node. Scheduling a new tick cancels the previous one.
#[derive(Debug, Default)]
pub(crate) struct NextTick {
    /// Sequence number of the newest tick. Ticks with an older number are ignored.
    pub number: u64,
    /// Time at which the node's timers fire next, in microseconds, or None if nothing is scheduled.
    pub due_us: Option<u64>,
}

/// Facts that the simulator has observed about a node since the node started.
#[derive(Debug, Default)]
pub(crate) struct ObservedNode {
    /// For each of the node's replicas, what its peers have reported about their clocks.
    pub clock_reports: PerReplica<ClockReports>,
    /// Latest time up to which the in-memory replica had expired values at any check.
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
    pub(crate) files: Option<MemDisk>,
    /// Persister of the last process. None if no process has used the folder.
    pub(crate) persister: Option<Persister>,
    /// Difference between the log index of a record and its number, as observed at the start.
    pub(crate) log_index_offset: u64,
    pub(crate) queue: DiskQueue,
    /// Copy of an earlier snapshot, from which the simulator can restore the node.
    pub(crate) backup: Option<Bytes>,
    /// True if the node must use the backup instead of its current data at its next start.
    pub(crate) should_restore_backup: bool,
}

/// Unfinished disk operations of the replicas.
#[derive(Debug, Default)]
pub(crate) struct DiskQueue {
    /// True if a write or a sync is scheduled.
    pub is_busy: bool,
    /// Change of the log that is written but not synced, and the fault that was injected into it.
    pub unsynced: Option<(Unsynced, Option<Fault>)>,
    /// Snapshot that is being saved in the background.
    pub snapshot_job: Option<Box<SnapshotSource>>,
    /// True if the node has stopped using its disk after an error.
    pub is_stopped_by_error: bool,
}

/// Tracks the clock reports that one replica has received from its peers.
///
/// Every [`Envelope`](plimsoll::crdt::Envelope) between replicas is a clock report, because it
/// carries the sender's current time.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClockReports {
    /// Arrival time of each peer's last message that was not delayed, in microseconds.
    ///
    /// Outdated messages are left out, because the receiving replica may ignore them.
    pub timely_arrivals_us: BTreeMap<MemberId, u64>,
    /// Arrival time of each peer's last delayed message, in microseconds.
    pub delayed_arrivals_us: BTreeMap<MemberId, u64>,
    /// Largest amount by which a sender's clock was ahead of the true time, in milliseconds.
    pub largest_clock_lead_ms: u64,
}

/// Copy of a replica's status and counters, from the last time that the simulator checked it.
///
/// The simulator compares the copy with the current values to detect changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaCounters {
    pub has_joined: bool,
    pub dropped_tombstones: u64,
    /// Number of writes rejected because their timestamps were in the future.
    pub rejected_future_writes: u64,
    /// Number of the replica's latest anti-entropy exchange with a peer, or 0 before the first.
    pub exchange_number: u64,
    pub exchanges_since_tick: u32,
}

/// Write that a node has accepted, but not yet acknowledged to the client.
#[derive(Clone, Debug)]
pub(crate) struct AcceptedWrite {
    pub operation: Operation,
    pub key: QualifiedKey,
    pub result: WriteResult,
    /// Time on the node's monotonic clock at which the write times out, in milliseconds.
    pub timeout_at_ms: u64,
}

/// One value for the volatile replica and one for the durable replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct PerReplica<T> {
    pub volatile: T,
    pub durable: T,
}

impl<T> Index<ReplicaKind> for PerReplica<T> {
    type Output = T;

    fn index(&self, kind: ReplicaKind) -> &T {
        match kind {
            ReplicaKind::Volatile => &self.volatile,
            ReplicaKind::Durable => &self.durable,
        }
    }
}

impl<T> IndexMut<ReplicaKind> for PerReplica<T> {
    fn index_mut(&mut self, kind: ReplicaKind) -> &mut T {
        match kind {
            ReplicaKind::Volatile => &mut self.volatile,
            ReplicaKind::Durable => &mut self.durable,
        }
    }
}

impl Replicas {
    /// Creates the state of a node that has never run, with an empty disk.
    pub fn new() -> Self {
        let disk = ReplicaFolder { files: Some(MemDisk::new()), ..ReplicaFolder::default() };
        Self { disk, ..Self::default() }
    }
}

impl Host {
    /// Returns the member id of the node that runs on this simulated computer.
    pub(crate) const fn member_id(&self) -> MemberId {
        MemberId(self.id.0)
    }

    /// Returns true if the host has a process with replicas, even if the process is paused.
    pub(crate) const fn runs_replicas(&self) -> bool {
        self.replicas.node.is_some()
    }

    /// Returns the node of a host that is known to be up.
    pub(crate) const fn running_node(&self) -> &Node {
        self.replicas.node.as_ref().expect("the node is up")
    }

    pub(crate) const fn running_node_mut(&mut self) -> &mut Node {
        self.replicas.node.as_mut().expect("the node is up")
    }

    /// Returns a replica that is known to be running.
    pub(crate) fn running_replica(&self, kind: ReplicaKind) -> &Replica {
        self.replica(kind).expect("the replica is running")
    }

    /// Returns a replica's counters as the simulator last observed them, for updating.
    pub(crate) fn counters_mut(&mut self, kind: ReplicaKind) -> &mut ReplicaCounters {
        &mut self.replicas.observed.counters[kind]
    }

    /// Returns the simulated time at which the node's next timer expires, or None if it is down.
    pub(crate) fn next_timer_expiry_us(&self, now_us: u64) -> Option<u64> {
        // The node sets its timers by its own monotonic clock. We wait for at least 1 ms, so that
        // simulated time always advances.
        let timer_due_ms = self.replicas.node.as_ref()?.due_ms();
        let wait_ms = timer_due_ms.saturating_sub(self.now(now_us).monotonic_ms).max(1);

        // That clock may run fast or slow, so it has to convert the wait to simulated time.
        Some(self.clock.timer_expiry_us(now_us, wait_ms * 1_000))
    }

    /// Returns the node's in-memory or on-disk replica, or None if that replica is not running.
    pub(crate) fn replica(&self, kind: ReplicaKind) -> Option<&Replica> {
        self.replicas.node.as_ref()?.replica(kind)
    }

    /// Returns true if the given replica is running and has no writes in progress.
    ///
    /// A write is in progress while the replica fetches it from a peer or waits for the disk.
    pub(crate) fn is_replica_idle(&self, kind: ReplicaKind) -> bool {
        let Some(replica) = self.replica(kind) else { return false };
        let is_fetching_writes = replica.exchange_server().is_some();
        let is_waiting_for_disk = kind == ReplicaKind::Durable && self.replicas.disk.queue.is_busy;
        !is_fetching_writes && !is_waiting_for_disk
    }

    /// Gives this simulated computer a new member id.
    ///
    /// The caller must erase the disk first, because its data belongs to the previous member.
    pub(crate) fn become_new_member(&mut self) {
        self.id = raft_id(self.index, self.disk_number() + 1);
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
    /// Returns true if the node has stopped using this folder after a disk error.
    pub const fn has_failed(&self) -> bool {
        self.queue.is_stopped_by_error
    }

    /// Returns the persister of a node that is known to be up.
    pub const fn persister(&self) -> &Persister {
        self.persister.as_ref().expect("the node is up")
    }

    pub const fn persister_mut(&mut self) -> &mut Persister {
        self.persister.as_mut().expect("the node is up")
    }

    /// Returns the epoch of the saved member list, or 0 if the folder is empty.
    pub fn list_epoch(&self) -> u64 {
        self.persister.as_ref().map_or(0, |it| it.metadata_on_disk().member_list.epoch)
    }

    /// Returns the storage. Panics if the replicas are down or the storage has failed.
    pub const fn storage_mut(&mut self) -> &mut Storage<MemDisk> {
        self.storage.as_mut().expect("the storage is open")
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

    /// Deletes all files of the folder. A backup is stored separately, and survives.
    pub fn erase(&mut self) {
        self.files = Some(MemDisk::new());
        self.persister = None;
        self.should_restore_backup = false;
    }
}

/// Describes one replica of a running node for failure reports.
fn describe_replica(node: &Node, kind: ReplicaKind) -> String {
    let Some(replica) = node.replica(kind) else {
        return "stopped after a disk failure".to_owned();
    };

    let status = replica.status();
    let mut text = if status.has_joined {
        format!("entries: {}, tombstones: {}", status.registers, status.tombstones)
    } else {
        "has not joined".to_owned()
    };
    text += &format!(", member list {}", status.epoch);

    // A tombstone must stay until all members have seen the delete.
    if !status.blocking.is_empty() {
        let names = member_names(status.blocking.iter().map(|MemberId(id)| *id));
        text += &format!(", keeps tombstones until it hears from {names}");
    }
    text
}
