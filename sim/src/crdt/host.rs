//! State of a simulated host: its CRDT node, its clock and its disk.
//!
//! The id of a member belongs to one disk, so a replaced member has a new id. The disk uses the
//! storage of Raft, and contains:
//!
//! - [`ReplicaMetadata`], saved as the identity of the storage.
//! - Snapshots and records of the durable replica, saved as Raft snapshots and log entries. The
//!   term of an entry is the incarnation of the replica. The index of an entry is the number of the
//!   record plus the index at which the incarnation began.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Index, IndexMut, Range};

use bytes::Bytes;
use plimsoll::clock::{Now, UnixMillis};
use plimsoll::crdt::{Author, MemberId, MemberList, Replica};
use plimsoll::gossip::{Node, ReplicaKind};
use plimsoll::storage::{MemDisk, Storage};

use super::PerReplica;
use super::clocks::ClockReports;
use super::events::{Event, ProcessId};
use super::metadata::ReplicaMetadata;
use super::node_set::NodeSet;
use super::situations::ReplicaCounters;
use super::writes::AcceptedWrite;
use crate::faults::Fault;
use crate::names::{MemberName, member_names};
use crate::world::{HostClock, arm_disk_fault, crash_and_maybe_lose_power, raft_id};

/// Queue length at which a paused node starts to drop incoming network messages.
const POSTPONED_EVENTS_MAX: usize = 2_000;
const FIRST_MEMBER_NUMBER: u64 = 1;

/// All simulated computers, by host index.
#[derive(Debug)]
pub(super) struct Hosts(Vec<Host>);

impl Hosts {
    pub fn new(count: u8) -> Self {
        Self((0..count).map(Host::new).collect())
    }

    pub fn count(&self) -> u8 {
        u8::try_from(self.0.len()).expect("at most 255 hosts")
    }

    pub fn indexes(&self) -> Range<u8> {
        0..self.count()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Host> {
        self.0.iter()
    }
}

impl Index<u8> for Hosts {
    type Output = Host;

    fn index(&self, host_index: u8) -> &Host {
        &self.0[usize::from(host_index)]
    }
}

impl IndexMut<u8> for Hosts {
    fn index_mut(&mut self, host_index: u8) -> &mut Host {
        &mut self.0[usize::from(host_index)]
    }
}

/// Simulated computer with its node, its clock and its disk.
#[derive(Debug)]
pub(super) struct Host {
    /// Counts the cluster members that have used this computer: 1 for the first, 2 for its
    /// successor.
    member_number: u64,
    /// Running node, or None while the node is down.
    pub node: Option<Node>,
    /// Id of the node's current process. Scheduled events with another process id are ignored.
    pub process_id: ProcessId,
    /// Number of attempts to start the node. The loss of the disk does not reset the count.
    pub start_count: u64,
    /// Events that wait for the end of a pause, or None if the node is not paused.
    pub events_postponed_by_pause: Option<VecDeque<Event>>,
    /// Time at which the node was last paused, resumed or crashed, in microseconds.
    pub last_crash_or_pause_us: u64,
    pub next_tick: NextTick,
    pub disk: HostDisk,
    /// Client writes that are waiting for a disk sync, keyed by operation number.
    pub pending_writes: BTreeMap<u64, AcceptedWrite>,
    /// Member list with which the node first started.
    ///
    /// To test the simulator, a special build has a deliberate bug that restores this list on
    /// restart.
    pub first_member_list: Option<MemberList>,
    pub clock: HostClock,
    /// Latest time that the wall clock has shown.
    pub highest_clock_reading: UnixMillis,
    /// For each replica, the highest wall clock reading since the replica was last idle.
    ///
    /// A replica checks a write's timestamp against this host's clock, but may apply the write
    /// later. A fault may set the clock back in between, so the simulator judges the timestamp by
    /// this reading.
    pub highest_clock_reading_during_writes: PerReplica<UnixMillis>,
    pub observed: ObservedNode,
}

/// Next timer tick of a node. Only the newest scheduled tick runs, and `number` identifies it.
#[derive(Debug, Default)]
pub(super) struct NextTick {
    pub number: u64,
    /// Time at which the node's timers fire next, in microseconds, or None if nothing is scheduled.
    pub due_us: Option<u64>,
}

/// Facts that the simulator has observed about a node since the node started.
#[derive(Debug, Default)]
pub(super) struct ObservedNode {
    /// For each of the node's replicas, what its peers have reported about their clocks.
    pub clock_reports: PerReplica<ClockReports>,
    /// Expiry progress of the in-memory replica, as of the simulator's last check.
    ///
    /// The replica had removed all values with deadlines up to this time.
    pub last_checked_expiry: UnixMillis,
    pub counters: PerReplica<ReplicaCounters>,
    /// Peers that the node considers failed.
    pub failed_peers: NodeSet,
}

/// Disk of a simulated computer, with its pending operations and its faults.
#[derive(Debug, Default)]
pub(super) struct HostDisk {
    /// Storage through which the node uses the disk, or None if the node is down or the disk has
    /// failed.
    pub storage: Option<Storage<MemDisk>>,
    /// Simulated files of the disk, or None while a running node's storage engine owns them.
    pub files: Option<MemDisk>,
    /// Metadata that the node has saved.
    pub metadata: ReplicaMetadata,
    /// Offset that converts the number of a replica's change (record) to its index in the log.
    ///
    /// A replica that has lost data numbers its records from the start again, but the indexes of a
    /// log must always grow.
    pub log_index_offset: u64,
    pub queue: DiskQueue,
    pub is_full: bool,
    /// Extra latency that injected faults add to each disk operation, in microseconds.
    pub extra_delay_us: u64,
    /// Copy of an earlier snapshot, from which the simulator can restore the node.
    pub backup: Option<Bytes>,
    /// True if the node must use the backup instead of its current data at its next start.
    pub should_restore_backup: bool,
}

/// Unfinished disk operations of a node.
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
    /// True if the disk has failed. The node no longer uses the disk.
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

impl Host {
    /// Creates a host with an empty disk, a correct clock and no running node.
    fn new(host_index: u8) -> Self {
        Self {
            member_number: FIRST_MEMBER_NUMBER,
            disk: HostDisk::empty(),

            // The node has never run.
            node: None,
            first_member_list: None,
            process_id: ProcessId::initial(host_index),
            start_count: 0,
            events_postponed_by_pause: None,
            last_crash_or_pause_us: 0,
            next_tick: NextTick::default(),
            pending_writes: BTreeMap::new(),
            observed: ObservedNode::default(),

            // The clock has never been read.
            clock: HostClock::accurate(),
            highest_clock_reading: UnixMillis(0),
            highest_clock_reading_during_writes: PerReplica::default(),
        }
    }

    /// Returns the member id of the node that runs on this simulated computer.
    pub const fn member_id(&self) -> MemberId {
        let id = raft_id(self.process_id.host_index, self.member_number);
        MemberId(id.0)
    }

    /// Returns true if the node's process exists, even if the process is paused.
    pub const fn is_up(&self) -> bool {
        self.node.is_some()
    }

    pub const fn is_paused(&self) -> bool {
        self.events_postponed_by_pause.is_some()
    }

    /// Returns the node of a host that is known to be up.
    pub const fn running_node(&self) -> &Node {
        self.node.as_ref().expect("the node is up")
    }

    pub const fn running_node_mut(&mut self) -> &mut Node {
        self.node.as_mut().expect("the node is up")
    }

    /// Returns a replica that is known to be running.
    pub fn running_replica(&self, kind: ReplicaKind) -> &Replica {
        self.replica(kind).expect("the replica is running")
    }

    /// Returns the id of a running replica. Its writes carry this id as their author.
    pub fn running_replica_id(&self, kind: ReplicaKind) -> Author {
        self.running_replica(kind).author()
    }

    /// Gives mutable access to the simulator's copy of a replica's statistics.
    pub fn counters_mut(&mut self, kind: ReplicaKind) -> &mut ReplicaCounters {
        &mut self.observed.counters[kind]
    }

    /// Returns the simulated time at which the node's next timer expires, or None if the node is
    /// down.
    pub fn next_timer_expiry_us(&self, now_us: u64) -> Option<u64> {
        // The node sets its timers by its own monotonic clock. We wait for at least 1 ms, so that
        // simulated time always advances.
        let timer_due_ms = self.node.as_ref()?.due_ms();
        let wait_ms = timer_due_ms.saturating_sub(self.now(now_us).monotonic_ms).max(1);

        // That clock may run fast or slow, so it has to convert the wait to simulated time.
        Some(self.clock.timer_expiry_us(now_us, wait_ms * 1_000))
    }

    /// Queues an event until the node's pause ends. Drops a network message if the queue is full.
    pub fn postpone(&mut self, event: Event) {
        let postponed = self.events_postponed_by_pause.as_mut().expect("the node is paused");
        let is_message = matches!(event, Event::Deliver(_));
        if is_message && postponed.len() >= POSTPONED_EVENTS_MAX {
            return;
        }
        postponed.push_back(event);
    }

    /// Cancels all events that are scheduled for the node's current process.
    ///
    /// Each event carries a process id, and the simulator ignores events with an outdated id.
    pub const fn cancel_scheduled_events(&mut self) {
        self.process_id = self.process_id.next();
    }

    /// Returns what this host's clock shows when the true simulated time is `true_us` microseconds.
    pub fn now(&self, true_us: u64) -> Now {
        self.clock.now(true_us)
    }

    /// Returns the node's in-memory or on-disk replica, or None if that replica is not running.
    pub fn replica(&self, kind: ReplicaKind) -> Option<&Replica> {
        self.node.as_ref()?.replica(kind)
    }

    /// Returns true if the given replica is running and has no writes in progress.
    ///
    /// A write is in progress while the replica fetches it from a peer or waits for the disk.
    pub fn is_replica_idle(&self, kind: ReplicaKind) -> bool {
        let Some(replica) = self.replica(kind) else { return false };
        let is_fetching_writes = replica.exchange_server().is_some();
        let is_waiting_for_disk = kind == ReplicaKind::Durable && !self.disk.queue.is_synced();
        !is_fetching_writes && !is_waiting_for_disk
    }

    /// Gives this simulated computer a new member id.
    ///
    /// The caller must erase the disk first, because its data belongs to the previous member.
    pub fn become_new_member(&mut self) {
        self.member_number += 1;
        // The new member must never be restored from the data of its predecessor.
        self.disk.backup = None;
        self.first_member_list = None;
    }

    /// Describes the host's clock and node for failure reports.
    pub fn describe(&self, now_us: u64) -> String {
        let name = MemberName(self.member_id().0);
        let node_text = self.describe_node();
        match self.clock.error_ms(now_us) {
            0 => format!("{name}: {node_text}"),
            error_ms => format!("{name}, wall clock wrong by {error_ms} ms: {node_text}"),
        }
    }

    fn describe_node(&self) -> String {
        let Some(node) = &self.node else { return "down".to_owned() };
        let start_number = self.start_count;
        let paused = if self.is_paused() { ", paused" } else { "" };
        let volatile = describe_replica(node, ReplicaKind::Volatile);
        let durable = describe_replica(node, ReplicaKind::Durable);
        format!(
            "start {start_number}{paused}\n  volatile replica: {volatile}\n  durable replica: {durable}"
        )
    }
}

impl HostDisk {
    fn empty() -> Self {
        Self { files: Some(MemDisk::new()), ..Self::default() }
    }

    /// Returns true if the running node has stopped using the disk after an error.
    pub const fn has_failed(&self) -> bool {
        self.queue.is_stopped_by_error
    }

    /// Returns true if new metadata is waiting to be saved.
    pub const fn has_queued_metadata(&self) -> bool {
        self.queue.metadata.is_some()
    }

    /// Returns the node's storage. Panics if the node is down or its disk has failed.
    pub const fn storage_mut(&mut self) -> &mut Storage<MemDisk> {
        self.storage.as_mut().expect("the storage is open")
    }

    /// Marks the disk as idle, so that the next write can begin.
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

    /// Simulates a crash, which closes the storage without a sync.
    ///
    /// `crash_seed` decides whether the crash is a power failure. Returns true if it is.
    pub fn crash(&mut self, crash_seed: u64) -> bool {
        // An open storage owns the simulated files, so we take them back first.
        if let Some(storage) = self.storage.take() {
            self.files = Some(storage.into_disk());
        }
        match &mut self.files {
            Some(files) => crash_and_maybe_lose_power(files, crash_seed),
            None => false,
        }
    }

    /// Converts the replica's own number for a change (record) to that change's index in the log.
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
    pub fn queue_metadata(&mut self) -> &mut ReplicaMetadata {
        self.queue.metadata.get_or_insert_with(|| self.metadata.clone())
    }

    /// Queues a disk write that saves a new member list.
    pub fn queue_member_list(&mut self, member_list: MemberList) {
        self.queue_metadata().member_list = member_list;
    }

    /// Simulates a full disk, or ends that fault.
    pub fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
        if let Some(storage) = &mut self.storage {
            let capacity_bytes = if is_full { Some(0) } else { None };
            storage.disk_mut().set_capacity(capacity_bytes);
        }
    }

    /// Deletes all files of the simulated disk. A backup is stored separately, and survives.
    pub fn erase(&mut self) {
        self.files = Some(MemDisk::new());
        self.metadata = ReplicaMetadata::default();
        self.should_restore_backup = false;
    }
}

impl DiskQueue {
    /// Returns true if the disk is idle, and all records are written and synced.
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
    let member_list_version = status.epoch;
    text += &format!(", member list {member_list_version}");

    // A tombstone must stay until all members have seen the delete.
    if !status.blocking.is_empty() {
        let names = member_names(status.blocking.iter().map(|MemberId(id)| *id));
        text += &format!(", keeps tombstones until it hears from {names}");
    }
    text
}
