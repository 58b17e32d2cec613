//! State of one simulated host: its node, disk, clocks, open requests and waiting disk operations.
//!
//! A node that loses its disk must return as a new member, so each disk has its own Raft id. The
//! low byte of the id contains the index of the host plus one, and the higher bytes count the disks
//! of that host. The network can therefore deliver a message without a table of addresses.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, Index, IndexMut, Range};

use bytes::Bytes;
use plimsoll::limits::RAFT_UNSYNCED_WRITES_MAX;
use plimsoll::raft::{
    DiskWrite, Envelope, Identity, Member, Node, Now, RaftId, RequestId, Role, SnapshotJob,
};
use plimsoll::storage::{Batch, MemDisk, Recovered, SnapshotMeta, Storage, StorageOptions};

use super::bootstrap_node::BootstrapNode;
use super::clock::HostClock;
use super::disk_faults::arm_disk_fault;
use super::events::{Event, HostIndex, ProcessId};
use crate::faults::Fault;
use crate::invariants::{
    CampaignMonitor, DurableState, EntryFingerprint, LastCheck, ReceivedEntries, Violation,
};

/// The disks of a simulated computer are numbered from this value. A replacement gets the next one.
const FIRST_DISK_NUMBER: u64 = 1;
/// Width of the lowest field of a Raft id, in bits. This field identifies the simulated computer.
const HOST_BITS: u32 = 8;
/// Maximum number of events that wait for a paused node. Further messages are lost.
const POSTPONED_EVENTS_MAX: usize = 2_000;

/// Simulated computer with its node.
#[derive(Debug)]
pub struct Host {
    pub(super) index: HostIndex,
    /// Raft id of the node. A node that loses its disk returns with a new id.
    pub(super) id: RaftId,
    pub(super) clock: HostClock,

    /// Raft node, or None if the process is down or has no cluster yet.
    pub(super) node: Option<Node>,
    /// Running node that belongs to no cluster yet, or None.
    pub(super) bootstrap_node: Option<BootstrapNode>,
    /// Counter that grows with each start and crash, to invalidate the events scheduled until then.
    generation: u32,
    /// Number of times that the process has started.
    pub(super) start_count: u32,
    /// Current pause of the process, or None if the process is not paused.
    pub(super) pause: Option<Pause>,
    /// Requests that the node has not answered yet.
    ///
    /// The key is the local id under which the node received the request, not the client's id.
    pub(super) open_requests: BTreeMap<RequestId, OpenRequest>,
    /// Last request id that the simulator has assigned on this host. A crash resets it to 0.
    pub(super) last_local_request_id: u64,

    /// The running process's storage, which owns the disk. None while the process is down.
    pub(super) storage: Option<Storage<MemDisk>>,
    /// Disk of the host while its process is down. None while the process runs, because `storage`
    /// then owns the disk.
    pub(super) disk: Option<MemDisk>,
    pub(super) disk_faults: DiskFaults,
    pub(super) disk_queue: DiskQueue,

    /// Raft state that the node has synced and must not lose.
    pub(super) durable: DurableState,
    /// Log entries received from leaders since the last start.
    pub(super) received_entries: ReceivedEntries,
    /// State of the node when its invariants were last checked.
    pub(super) last_check: LastCheck,
    /// Monitor that detects needless elections, such as while the node still hears from a leader.
    pub(super) campaign_monitor: CampaignMonitor,
    /// Time at which the node last became the leader, in microseconds.
    pub(super) leader_since_us: u64,

    /// True if the simulated operator wants the node to be a member of the cluster.
    pub(super) should_be_member: bool,
    /// True if the node started with an empty disk to bootstrap a cluster with other nodes.
    pub(super) should_bootstrap: bool,
    /// True if the node is a founding member: it has started a new cluster together with its peers.
    pub(super) has_bootstrapped: bool,
    /// Time at which the operator decided to remove the node from the cluster, in microseconds.
    pub(super) removal_decided_us: Option<u64>,
}

/// Suspension of a process by the operating system.
#[derive(Debug)]
pub(super) struct Pause {
    /// Events that the process will handle after the pause.
    pub postponed_events: VecDeque<Event>,
    /// True if the node was the leader when the pause began.
    pub was_leader: bool,
}

/// Request that a node has received and not answered yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenRequest {
    /// Id by which the client knows the request.
    pub id: RequestId,
    /// Deadline on the node's monotonic clock, in milliseconds.
    pub deadline_ms: u64,
    /// True if the request is a read that must succeed, because the cluster was healthy on arrival.
    pub is_read_that_must_succeed: bool,
    /// Simulated time at which the request arrived, in microseconds.
    pub received_us: u64,
    /// Value of the cluster's counter of message faults when the request arrived.
    ///
    /// The counter grows with each lost, duplicated or delayed message.
    pub message_faults_at_arrival: u64,
}

/// Injected faults that currently affect a disk.
#[derive(Debug, Default)]
pub(super) struct DiskFaults {
    pub is_full: bool,
    /// Extra duration of each operation on a slow disk, in microseconds.
    pub delay_us: u64,
    /// True if synced data is corrupt. The node must then refuse to start.
    pub is_damaged: bool,
    /// True if the simulator has told the disk to put one write at a wrong file offset.
    ///
    /// The flag stays set until the process crashes, whether or not the write has happened yet.
    pub has_misdirected_write: bool,
}

impl DiskFaults {
    pub const fn may_have_corrupted_data(&self) -> bool {
        self.is_damaged || self.has_misdirected_write
    }
}

/// Disk operations of a node that are not complete.
#[derive(Debug, Default)]
pub(super) struct DiskQueue {
    /// Writes that the node has requested, and that wait for the disk to become idle.
    pub waiting: VecDeque<DiskWrite>,
    /// True if the simulated disk is busy writing or syncing log entries.
    pub is_busy: bool,
    /// True if the node has tried to write to its Raft log since it started.
    pub has_attempted_write: bool,
    /// Batch that is written but not synced.
    pub unsynced_batch: Option<UnsyncedBatch>,
    /// Snapshot that the node is about to save.
    pub snapshot_job: Option<SnapshotJob>,
    /// Sequence number and log entries of each unsynced write, oldest first.
    ///
    /// The simulator checks the entries after the sync.
    pub entries_to_check: VecDeque<(u64, Vec<EntryFingerprint>)>,
    /// Time since which the node has been blocked by a full write queue, in microseconds.
    ///
    /// Each new write updates this field, and sets it to None if the queue still has room.
    pub full_since_us: Option<u64>,
}

impl DiskQueue {
    /// Adds a write to the queue, with fingerprints (hashes) of its log entries for later checks.
    pub fn push(&mut self, write: DiskWrite, fingerprints: Vec<EntryFingerprint>, now_us: u64) {
        self.entries_to_check.push_back((write.number, fingerprints));
        self.waiting.push_back(write);

        // At this limit, the node hands out no further write until a sync has made room.
        let unsynced_write_count = self.entries_to_check.len();
        let is_full = unsynced_write_count >= RAFT_UNSYNCED_WRITES_MAX;
        self.full_since_us = is_full.then_some(now_us);
    }

    /// Returns a lower bound for the time at which the entries of a new disk write were proposed.
    pub fn earliest_proposal_us(&self, now_us: u64) -> u64 {
        // A node normally writes an entry as soon as the entry is proposed. But while this queue is
        // full, the node holds its entries back. For example, if the queue filled up 3 ms ago, the
        // entries may have waited for 3 ms.
        self.full_since_us.unwrap_or(now_us)
    }

    /// Takes the oldest disk write off the list of writes to check, and returns its log entries.
    ///
    /// Writes are numbered in order. Returns None if the oldest one comes after
    /// `last_synced_write`.
    pub fn pop_synced_entries(&mut self, last_synced_write: u64) -> Option<Vec<EntryFingerprint>> {
        let oldest = self.entries_to_check.pop_front_if(|(number, _)| *number <= last_synced_write);
        oldest.map(|(_number, entries)| entries)
    }
}

/// Batch of log entries that is written but not synced.
#[derive(Debug)]
pub(super) struct UnsyncedBatch {
    /// Sequence number of the last write request in this batch. A batch can merge several requests.
    pub write_number: u64,
    pub batch: Batch,
    /// Injected disk fault that affects this batch.
    pub fault: Option<Fault>,
}

impl Host {
    /// Creates a host with an empty disk and no running node.
    fn new(index: HostIndex) -> Self {
        Self {
            index,
            // A node that loses its disk becomes a new member, so each disk has its own Raft id.
            id: raft_id(index, FIRST_DISK_NUMBER),
            clock: HostClock::accurate(),

            // No process runs yet, either as a cluster member or to bootstrap a cluster.
            node: None,
            bootstrap_node: None,
            start_count: 0,
            generation: 0,
            pause: None,
            open_requests: BTreeMap::new(),
            last_local_request_id: 0,

            // The storage is opened on the disk when a process starts.
            disk: Some(MemDisk::new()),
            storage: None,
            disk_faults: DiskFaults::default(),
            disk_queue: DiskQueue::default(),

            // The invariant checks have observed nothing so far.
            durable: DurableState::default(),
            received_entries: ReceivedEntries::default(),
            last_check: LastCheck::default(),
            campaign_monitor: CampaignMonitor::default(),
            leader_since_us: 0,

            // The host has no role in the cluster yet.
            should_be_member: false,
            should_bootstrap: false,
            has_bootstrapped: false,
            removal_decided_us: None,
        }
    }

    /// Returns the Raft node, or None if the process is down or has no cluster yet.
    #[must_use]
    pub const fn node(&self) -> Option<&Node> {
        self.node.as_ref()
    }

    /// Returns the index of the host, from 0.
    #[must_use]
    pub const fn index(&self) -> u8 {
        self.index
    }

    /// Returns the Raft id of the node. A node that loses its disk returns with a new id.
    #[must_use]
    pub const fn id(&self) -> RaftId {
        self.id
    }

    /// Returns true if the Raft node is running or paused.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// Returns true if the process is running, but still looking for a cluster to start or join.
    pub(super) const fn is_bootstrapping(&self) -> bool {
        self.bootstrap_node.is_some()
    }

    pub(super) const fn is_up_or_bootstrapping(&self) -> bool {
        self.is_up() || self.is_bootstrapping()
    }

    /// Returns true if the node should bootstrap a cluster and belongs to no cluster yet.
    pub(super) const fn is_waiting_for_cluster(&self) -> bool {
        self.should_bootstrap && !self.has_bootstrapped
    }

    /// Returns true if this simulated computer is unused, so that a new member can run on it.
    pub(super) const fn is_spare(&self) -> bool {
        let is_being_removed = self.removal_decided_us.is_some();
        !self.should_be_member && !self.is_up() && !is_being_removed
    }

    /// Returns true if the node is paused.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Returns true if the node considers itself the leader.
    pub(super) fn is_leader(&self) -> bool {
        self.node().is_some_and(|node| node.role() == Role::Leader)
    }

    /// Returns the last term in which this node was the leader, or 0. A restart resets it to 0.
    pub(super) const fn last_term_as_leader(&self) -> u64 {
        self.last_check.led_term
    }

    /// Reads the host's monotonic clock and wall clock.
    ///
    /// `true_us` is the simulator's own time, in microseconds.
    #[must_use]
    pub fn now(&self, true_us: u64) -> Now {
        self.clock.now(true_us)
    }

    /// Returns the name and id under which the cluster knows the node.
    pub(super) fn member(&self) -> Member {
        Member { id: self.id, name: format!("n{}", self.index), address: String::new() }
    }

    pub(super) const fn current_process(&self) -> ProcessId {
        ProcessId { host: self.index, generation: self.generation }
    }

    /// Returns the id that the host's process will have after its next start.
    pub(super) const fn next_process(&self) -> ProcessId {
        ProcessId { host: self.index, generation: self.generation + 1 }
    }

    /// Records that a new process starts on this host, and cancels the host's scheduled events.
    pub(super) const fn begin_new_process(&mut self) {
        self.start_count += 1;
        self.cancel_scheduled_events();
    }

    /// Makes a newly created Raft node the running node of this host.
    pub(super) fn install_node(&mut self, node: Node, storage: Storage<MemDisk>) {
        self.node = Some(node);
        self.storage = Some(storage);

        // Forget the state of the previous process.
        self.disk_queue = DiskQueue::default();
        self.last_check = LastCheck::default();
        self.campaign_monitor = CampaignMonitor::default();
    }

    /// Cancels all scheduled events of this simulated host, such as ticks or a restart.
    pub(super) const fn cancel_scheduled_events(&mut self) {
        // The simulator drops events that were scheduled with an older value of this counter.
        self.generation += 1;
    }

    /// Queues an event for a paused process, which handles the event when it resumes.
    pub(super) fn postpone(&mut self, event: Event) {
        let pause = self.pause.as_mut().expect("only a paused process postpones events");
        let is_full = pause.postponed_events.len() >= POSTPONED_EVENTS_MAX;
        let is_message = matches!(event, Event::Deliver(_));
        // Drop messages beyond the limit, like a full socket buffer.
        if is_full && is_message {
            return;
        }
        pause.postponed_events.push_back(event);
    }

    pub(super) const fn storage_mut(&mut self) -> &mut Storage<MemDisk> {
        self.storage.as_mut().expect("a running process has a storage")
    }

    /// Closes the storage without a sync, and returns the disk.
    pub(super) fn close_storage(&mut self) -> MemDisk {
        self.storage.take().expect("a running process has a storage").into_disk()
    }

    /// Makes one of the next disk operations of the running process fail, if a fault is given.
    pub(super) fn inject_disk_fault(&mut self, fault: Option<Fault>) {
        if let Some(fault) = fault {
            arm_disk_fault(self.storage_mut().disk_mut(), fault);
        }
    }

    /// Checks that the state recovered from disk has all data that the node had synced.
    ///
    /// Later checks compare against this recovered state.
    pub(super) fn check_and_record_recovered_state(
        &mut self,
        recovered: &Recovered,
    ) -> Result<(), Violation> {
        // Require the whole log, with no exception for entries that a write was replacing.
        let overwritten_after = None;
        self.durable.check_recovered(self.index, recovered, overwritten_after)?;
        self.durable = DurableState::from_recovered(recovered);
        Ok(())
    }

    /// Checks that the node has synced to disk everything that an outgoing message promises.
    ///
    /// For example, the node must sync a log entry before it acknowledges the entry.
    pub(super) fn check_synced_before_sending(&self, envelope: &Envelope) -> Result<(), Violation> {
        self.durable.check_message(envelope, &self.received_entries)
    }

    /// Makes the disk accept writes again after it was full.
    pub(super) fn clear_disk_full_fault(&mut self) {
        self.disk_faults.is_full = false;
        if let Some(storage) = &mut self.storage {
            storage.disk_mut().set_capacity(None);
        }
    }

    /// Prepares a new host's disk as if the host were already a member of a cluster.
    ///
    /// Writes the member's identity and a snapshot of the cluster's initial state.
    pub(super) fn write_first_state(
        &mut self,
        options: StorageOptions,
        identity: &Identity,
        (snapshot_meta, snapshot_bytes): &(SnapshotMeta, Bytes),
    ) {
        let disk = self.disk.take().expect("the host has a disk before its first start");
        let (mut storage, _) = Storage::open(disk, options).expect("an empty disk can be opened");
        storage.save_snapshot(*snapshot_meta, snapshot_bytes).expect("a new disk has no faults");
        storage.save_identity(&identity.encode()).expect("a new disk has no faults");
        self.disk = Some(storage.into_disk());
    }

    /// Replaces the disk with an empty one, and gives the node a new Raft id.
    pub(super) fn replace_disk(&mut self) {
        self.id = raft_id(self.index, self.disk_number() + 1);
        self.disk = Some(MemDisk::new());
        self.storage = None;
        self.disk_faults.is_damaged = false;
        self.disk_faults.has_misdirected_write = false;
        self.should_bootstrap = false;
        self.durable = DurableState::default();
    }

    pub(super) const fn has_replacement_disk(&self) -> bool {
        self.disk_number() != FIRST_DISK_NUMBER
    }

    const fn disk_number(&self) -> u64 {
        self.id.0 >> HOST_BITS
    }
}

/// All computers of a simulated cluster, by their index.
pub(super) struct Hosts(Vec<Host>);

impl Hosts {
    pub fn new(count: u8) -> Self {
        Self((0..count).map(Host::new).collect())
    }

    pub fn indexes(&self) -> Range<HostIndex> {
        0..u8::try_from(self.len()).expect("a world has few hosts")
    }

    /// Returns the host whose node currently has this Raft id, or None.
    pub fn with_id(&self, id: RaftId) -> Option<&Host> {
        self.get(usize::from(host_of(id))).filter(|host| host.id == id)
    }

    /// Returns the running leader with the newest term, or None.
    pub fn leader(&self) -> Option<HostIndex> {
        // A paused or disconnected leader may not know yet that a newer leader exists.
        let leads = |node: &Node| node.role() == Role::Leader && node.stopped().is_none();
        let leaders = self.iter().filter(|host| host.node().is_some_and(leads));
        leaders.max_by_key(|host| host.last_check.term).map(Host::index)
    }
}

impl Deref for Hosts {
    type Target = Vec<Host>;

    fn deref(&self) -> &Vec<Host> {
        &self.0
    }
}

impl Index<HostIndex> for Hosts {
    type Output = Host;

    fn index(&self, index: HostIndex) -> &Host {
        &self.0[usize::from(index)]
    }
}

impl IndexMut<HostIndex> for Hosts {
    fn index_mut(&mut self, index: HostIndex) -> &mut Host {
        &mut self.0[usize::from(index)]
    }
}

/// Returns the Raft id of the node on a simulated computer.
///
/// A node that loses its disk must rejoin as a new member, so the id includes the disk's number.
/// The computer's first disk is number 1.
#[must_use]
pub const fn raft_id(host_index: u8, disk_number: u64) -> RaftId {
    RaftId((disk_number << HOST_BITS) | (host_index as u64 + 1))
}

/// Returns the index of the simulated computer that runs the node with this Raft id.
#[must_use]
pub const fn host_of(id: RaftId) -> u8 {
    // The low byte of the id is the index of the host plus one.
    ((id.0 & 0xff) as u8).wrapping_sub(1)
}
