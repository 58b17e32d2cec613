//! State of one simulated host: its node, disk, clocks, open requests and waiting disk operations.
//!
//! Each disk has its own raft id: the low byte contains the index of the host plus one, and the
//! higher bytes count the disks of that host. The network can therefore deliver a message without a
//! table of addresses.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use plimsoll::raft::{DiskWrite, Identity, Member, Node, Now, RaftId, RequestId, SnapshotJob};
use plimsoll::storage::{Batch, MemDisk, SnapshotMeta, Storage, StorageOptions};

use super::clock::HostClock;
use super::events::Event;
use super::founder::Founder;
use crate::faults::Fault;
use crate::invariants::{
    CampaignMonitor, DurableState, EntryFingerprint, LastCheck, ReceivedEntries,
};

/// Simulated computer with its node.
#[derive(Debug)]
pub struct Host {
    /// Index of the host, from 0. It does not change when the host gets a new disk.
    pub(crate) index: u8,
    /// Raft id of the node, which belongs to the current disk.
    pub(crate) id: RaftId,
    /// Raft node while it runs as a member of the cluster.
    pub(crate) node: Option<Node>,
    /// State of the process while it belongs to no cluster yet.
    pub(crate) founder: Option<Founder>,
    pub(crate) clock: HostClock,
    /// Counter that grows when the process starts or ends. Events with an older value are ignored.
    pub(crate) generation: u32,
    /// Number of times that the process has started.
    pub(crate) starts: u32,
    /// Open storage while the process runs. Otherwise `disk` contains the disk.
    pub(crate) storage: Option<Storage<MemDisk>>,
    pub(crate) disk: Option<MemDisk>,
    pub(crate) is_disk_full: bool,
    /// Time by which faults prolong each disk operation, in microseconds.
    pub(crate) disk_delay_us: u64,
    /// True if a fault has damaged the disk, so that the node must refuse to start.
    pub(crate) is_disk_damaged: bool,
    /// True if a write since the last start went to a wrong offset, or the next one will.
    pub(crate) has_misdirected_write: bool,
    pub(crate) disk_queue: DiskQueue,
    /// Events that wait for a paused node; None if the node is not paused.
    pub(crate) inbox: Option<VecDeque<Event>>,
    /// True if the node was the leader when it was paused.
    pub(crate) was_leader_at_pause: bool,
    /// Requests without a response, by the ids that the node uses.
    pub(crate) open_requests: BTreeMap<RequestId, OpenRequest>,
    /// Number of requests since the last start. The node identifies each request by its number.
    pub(crate) request_count: u64,
    /// Raft state that the node has synced and must not lose.
    pub(crate) durable: DurableState,
    /// Log entries received from leaders since the last start.
    pub(crate) received_entries: ReceivedEntries,
    /// State of the node when its invariants were last checked.
    pub(crate) last_check: LastCheck,
    /// Observations that show whether the node has a reason to start an election, such as the time
    /// since its last message from a leader.
    pub(crate) campaign_monitor: CampaignMonitor,
    /// Time at which the node last became the leader, in microseconds.
    pub(crate) leader_since_us: u64,
    /// True if the simulated operator wants the node to be a member of the cluster.
    pub(crate) should_be_member: bool,
    /// True if the node started with an empty disk to bootstrap a cluster with others.
    pub(crate) is_founder: bool,
    /// True if the node has become a member of the cluster that it has bootstrapped with others.
    pub(crate) has_bootstrapped: bool,
    /// Time at which the node was removed, in microseconds; None for other nodes. A removed node
    /// runs on for a while.
    pub(crate) removed_us: Option<u64>,
}

/// Request that a node has received and not answered yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenRequest {
    /// Id that the workload uses for the request.
    pub id: RequestId,
    /// Deadline on the node's monotonic clock, in milliseconds.
    pub deadline_ms: u64,
    /// True if the request must succeed: a read that arrived while the cluster was stable.
    pub must_succeed: bool,
    /// Simulated time at which the request arrived, in microseconds.
    pub received_us: u64,
    /// Number of message faults in the run before the request arrived.
    pub earlier_message_faults: u64,
}

/// Disk operations of a node that are not complete.
#[derive(Debug, Default)]
pub(crate) struct DiskQueue {
    /// Changes that the node wants to save, and that are not written yet.
    pub waiting: VecDeque<DiskWrite>,
    /// True if a write or a sync is scheduled.
    pub is_busy: bool,
    /// True if the node has written a batch since its start.
    pub has_written: bool,
    /// Batch that is written but not synced.
    pub unsynced: Option<UnsyncedBatch>,
    /// Snapshot that the node is about to save.
    pub snapshot: Option<SnapshotJob>,
    /// Log entries that are not durable yet. Each element contains the entries that the node saves
    /// together, and a number that grows from one element to the next.
    pub unsynced_entries: VecDeque<(u64, Vec<EntryFingerprint>)>,
    /// Time since which the disk has been so far behind that the node keeps new log entries back,
    /// in microseconds. None if the node passes them on immediately.
    pub full_since_us: Option<u64>,
}

/// Batch of log entries that is written but not synced.
#[derive(Debug)]
pub(crate) struct UnsyncedBatch {
    /// Number of the newest change in the batch. The node learns that all changes up to this number
    /// are durable.
    pub number: u64,
    pub batch: Batch,
    /// Fault that affects this batch.
    pub fault: Option<Fault>,
}

impl Host {
    /// Creates a host with an empty disk and no running node.
    pub(crate) fn new(index: u8) -> Self {
        // A host is a simulated computer. It gets new disks after some faults, and each disk has
        // its own raft id. No process runs until the simulator starts one.
        Self {
            index,
            id: raft_id(index, FIRST_DISK),
            node: None,
            founder: None,
            clock: HostClock::right(),
            generation: 0,
            starts: 0,
            storage: None,
            disk: Some(MemDisk::new()),
            is_disk_full: false,
            disk_delay_us: 0,
            is_disk_damaged: false,
            has_misdirected_write: false,
            disk_queue: DiskQueue::default(),
            inbox: None,
            was_leader_at_pause: false,
            open_requests: BTreeMap::new(),
            request_count: 0,
            durable: DurableState::default(),
            received_entries: ReceivedEntries::default(),
            last_check: LastCheck::default(),
            campaign_monitor: CampaignMonitor::default(),
            leader_since_us: 0,
            should_be_member: false,
            is_founder: false,
            has_bootstrapped: false,
            removed_us: None,
        }
    }

    /// Returns the node if it runs as a member.
    #[must_use]
    pub const fn node(&self) -> Option<&Node> {
        self.node.as_ref()
    }

    /// Returns the index of the host, from 0.
    #[must_use]
    pub const fn index(&self) -> u8 {
        self.index
    }

    /// Returns the raft id, which belongs to the current disk.
    #[must_use]
    pub const fn id(&self) -> RaftId {
        self.id
    }

    /// Returns true if the node runs as a member. A paused node counts as running.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// Returns true if the process runs, either as a member or to bootstrap a cluster.
    pub(crate) const fn is_running(&self) -> bool {
        self.node.is_some() || self.founder.is_some()
    }

    /// Returns true if the node is paused.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.inbox.is_some()
    }

    /// Returns the time that the host's clocks show. `true_us` is the simulated time in
    /// microseconds.
    #[must_use]
    pub fn now(&self, true_us: u64) -> Now {
        self.clock.now(true_us)
    }

    /// Returns the name and id under which the cluster knows the node.
    pub(crate) fn member(&self) -> Member {
        Member { id: self.id, name: format!("n{}", self.index), address: String::new() }
    }

    /// Writes the first state of a member to the empty disk: its identity and the first snapshot of
    /// the cluster.
    pub(crate) fn write_first_state(
        &mut self,
        options: StorageOptions,
        identity: &Identity,
        snapshot: &(SnapshotMeta, Bytes),
    ) {
        // The simulation begins with a cluster that exists already. Each member starts from the
        // same first snapshot, which the simulator writes to its disk.
        let disk = self.disk.take().expect("it has not run");
        let (mut storage, _) = Storage::open(disk, options).expect("the disk is empty");
        storage.save_snapshot(snapshot.0, &snapshot.1).expect("the disk is sound");
        storage.save_identity(&identity.encode()).expect("the disk is sound");
        self.disk = Some(storage.into_disk());
    }

    /// Replaces the disk with an empty one, and changes the raft id.
    pub(crate) fn replace_disk(&mut self) {
        // The raft id contains the number of the disk, so the cluster takes this node for a new
        // one.
        let old_disk = self.id.0 >> DISK_SHIFT;
        self.id = raft_id(self.index, old_disk + 1);
        self.disk = Some(MemDisk::new());
        self.storage = None;
        self.is_disk_damaged = false;
        self.has_misdirected_write = false;
        self.is_founder = false;
        self.durable = DurableState::default();
    }
}

/// Returns the raft id for a host's n-th disk, counted from 1.
#[must_use]
pub const fn raft_id(index: u8, disk: u64) -> RaftId {
    RaftId(disk << DISK_SHIFT | (index as u64 + 1))
}

/// Returns the index of the host to which a raft id belongs.
#[must_use]
pub const fn host_of(id: RaftId) -> u8 {
    ((id.0 & 0xff) as u8).wrapping_sub(1)
}

/// Number of the disk that a host has at the beginning of a run.
pub(super) const FIRST_DISK: u64 = 1;
/// Position of the disk number in a raft id, in bits. The lower bits contain the index of the host
/// plus one.
const DISK_SHIFT: u32 = 8;
