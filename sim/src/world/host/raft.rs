//! State of the Raft member on one host: its node, folder, open requests and disk queue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use plimsoll::limits::{RAFT_UNSYNCED_WRITES_MAX, simulated};
use plimsoll::raft::disk::DiskWork;
use plimsoll::raft::steps::Observer;
use plimsoll::raft::{
    Bootstrap, BootstrapStatus, BootstrapWrite, DiskWrite, Identity, Member, Node, RaftId,
    RequestId, Role, SnapshotJob, Status,
};
use plimsoll::storage::{MemDisk, Recovered, SnapshotMeta, Storage, StorageOptions};

use super::Host;
use crate::faults::Fault;
use crate::names::{MemberName, member_names};
use crate::promises::{
    CampaignMonitor, DurableState, EntryFingerprint, LastCheck, ReceivedEntries, Violation,
};
use crate::world::disk_faults::arm_disk_fault;

/// State of the Raft node on one simulated computer, including its disk and its open requests.
#[derive(Debug, Default)]
pub(crate) struct RaftMember {
    /// Raft node, or None if the process is down or has no cluster yet.
    pub(crate) node: Option<Node>,
    /// Running node that belongs to no cluster yet, or None.
    pub(crate) bootstrap_node: Option<BootstrapNode>,
    /// Number of times that the process has started.
    pub(crate) start_count: u32,
    /// Requests that await the node's response, by the id that the simulator gave them on arrival.
    pub(crate) open_requests: BTreeMap<RequestId, OpenRequest>,
    /// Last request id that the simulator has assigned on this host. A crash resets it to 0.
    pub(crate) last_local_request_id: u64,

    /// Open Raft storage, or None while the process is down.
    pub storage: Option<Storage<MemDisk>>,
    /// Disk with the Raft files while the process is down. While it runs, `storage` owns the disk.
    pub(crate) disk: Option<MemDisk>,
    pub damage: Damage,
    pub(crate) disk_queue: DiskQueue,

    /// Raft state that the node has synced and must not lose.
    pub(crate) durable: DurableState,
    /// Log entries received from leaders since the last start.
    pub(crate) received_entries: ReceivedEntries,
    /// Observer that translates the node's inputs and outputs into abstract steps.
    pub(crate) observer: Observer,
    /// State of the node when its invariants were last checked.
    pub last_check: LastCheck,
    /// Monitor that detects needless elections, such as while the node still hears from a leader.
    pub(crate) campaign_monitor: CampaignMonitor,
    /// Time at which the node last became the leader, in microseconds.
    pub(crate) leader_since_us: u64,
    /// Milliseconds by which a script sets the monotonic clock back while the node starts a request.
    pub backdating_ms: u8,
    /// Election priority that a script gives the node, or None for that of the plan.
    pub(crate) scripted_priority: Option<i64>,

    /// True if the simulated operator wants the node to be a member of the cluster.
    pub should_be_member: bool,
    /// True if the node started with an empty disk to bootstrap a cluster with other nodes.
    pub(crate) should_bootstrap: bool,
    /// True if the node is a founding member: it has started a new cluster together with its peers.
    pub(crate) has_bootstrapped: bool,
    /// Time at which the operator decided to remove the node from the cluster, in microseconds.
    pub(crate) removal_decided_us: Option<u64>,
}

impl RaftMember {
    /// Creates the state of a Raft node that has never run, with an empty disk.
    pub fn new() -> Self {
        Self { disk: Some(MemDisk::new()), ..Self::default() }
    }

    /// Closes any open storage without syncing it, and returns the disk with the Raft files.
    pub fn close_storage(&mut self) -> &mut MemDisk {
        if let Some(storage) = self.storage.take() {
            self.disk = Some(storage.into_disk());
        }
        self.disk.as_mut().expect("a host has a Raft folder")
    }
}

/// Running node that belongs to no cluster yet.
#[derive(Debug)]
pub(crate) struct BootstrapNode {
    pub protocol: Bootstrap,
    /// State that the node is about to write to disk, or None if no write is scheduled.
    pub pending_save: Option<BootstrapWrite>,
}

/// Damage that the simulator has done to a node's Raft files.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// True if synced data is corrupt. The node must then refuse to start.
    pub has_corrupt_data: bool,
    /// True if the simulator has set up the disk to put one write at a wrong file offset.
    ///
    /// The next crash of the process clears the flag.
    pub has_misdirected_write: bool,
}

impl Damage {
    pub const fn may_have_corrupt_data(&self) -> bool {
        self.has_corrupt_data || self.has_misdirected_write
    }
}

/// Request that a node has received and still has to respond to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenRequest {
    /// Id by which the client knows the request.
    pub id: RequestId,
    /// Deadline on the node's monotonic clock, in milliseconds.
    pub deadline_ms: u64,
    /// True if the request is a read that must succeed, because the cluster was healthy on arrival.
    pub is_read_that_must_succeed: bool,
    /// Simulated time at which the request arrived, in microseconds.
    pub received_us: u64,
    /// Total number of lost, duplicated or delayed Raft messages when the request arrived.
    pub message_faults_at_arrival: u64,
}

/// Pending disk operations of a Raft node.
#[derive(Debug, Default)]
pub(crate) struct DiskQueue {
    /// Writes that the node has requested, and that wait for the disk to become idle.
    pub waiting: VecDeque<DiskWork>,
    /// True if the Raft member is writing or syncing log entries.
    pub is_busy: bool,
    /// True if the node has tried to write to its Raft log since it started.
    pub has_attempted_write: bool,
    /// Batch that is written but not synced.
    pub unsynced_batch: Option<UnsyncedBatch>,
    /// Snapshot that the node is about to save.
    pub snapshot_job: Option<SnapshotJob>,
    /// Commands that this process has applied since it last began or installed a snapshot.
    pub commands_since_snapshot: u64,
    /// Sequence number and log entries of each unsynced write, oldest first.
    ///
    /// The simulator checks the entries after the sync.
    pub entries_to_check: VecDeque<(u64, Vec<EntryFingerprint>)>,
    /// Time at which the write queue became full, in microseconds.
    ///
    /// None if the queue still had room after the latest write was added.
    pub full_since_us: Option<u64>,
}

impl DiskQueue {
    /// Returns true while a snapshot is being saved: the node's own, or one from the leader.
    pub fn has_snapshot(&self) -> bool {
        self.snapshot_job.is_some()
            || self.unsynced_batch.as_ref().is_some_and(|it| it.write.snapshot.is_some())
            || self
                .waiting
                .iter()
                .any(|work| matches!(work, DiskWork::Write(it) if it.snapshot.is_some()))
    }

    /// Adds a write to the queue, with fingerprints (hashes) of its log entries for later checks.
    pub fn push(&mut self, write: DiskWrite, fingerprints: Vec<EntryFingerprint>, now_us: u64) {
        self.entries_to_check.push_back((write.number, fingerprints));
        self.waiting.push_back(DiskWork::Write(write));

        // At this limit, the node hands out no further write until a sync has made room.
        let unsynced_write_count = self.entries_to_check.len();
        let is_full = unsynced_write_count
            >= simulated::value("RAFT_UNSYNCED_WRITES_MAX", RAFT_UNSYNCED_WRITES_MAX);
        self.full_since_us = is_full.then_some(now_us);
    }

    /// Returns the earliest time at which the entries of a new disk write can have been proposed.
    pub fn earliest_proposal_us(&self, now_us: u64) -> u64 {
        // A node normally writes an entry as soon as the entry is proposed. But while this queue is
        // full, the node holds its entries back. For example, if the queue filled up 3 ms ago, the
        // entries may have waited for 3 ms.
        self.full_since_us.unwrap_or(now_us)
    }

    /// Removes the oldest unchecked disk write if it is synced, and returns its log entries.
    ///
    /// All writes with a sequence number up to `last_synced_write` are synced.
    pub fn pop_synced_entries(&mut self, last_synced_write: u64) -> Option<Vec<EntryFingerprint>> {
        let oldest = self.entries_to_check.pop_front_if(|(number, _)| *number <= last_synced_write);
        oldest.map(|(_number, entries)| entries)
    }
}

/// Batch of log entries that is written but not synced.
#[derive(Debug)]
pub(crate) struct UnsyncedBatch {
    /// One or more merged writes.
    pub write: DiskWrite,
    /// Injected disk fault that affects this batch.
    pub fault: Option<Fault>,
}

impl Host {
    /// Returns the Raft node, or None if the process is down or has no cluster yet.
    #[must_use]
    pub const fn node(&self) -> Option<&Node> {
        self.raft.node.as_ref()
    }

    /// Returns true if the Raft node is running or paused.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        self.raft.node.is_some()
    }

    /// Returns true if the process is running, but still looking for a cluster to start or join.
    pub(crate) const fn is_bootstrapping(&self) -> bool {
        self.raft.bootstrap_node.is_some()
    }

    pub(crate) const fn is_up_or_bootstrapping(&self) -> bool {
        self.is_up() || self.is_bootstrapping()
    }

    /// Returns true if the node should bootstrap a cluster and belongs to no cluster yet.
    pub(crate) const fn is_waiting_for_cluster(&self) -> bool {
        self.raft.should_bootstrap && !self.raft.has_bootstrapped
    }

    /// Returns true if this simulated computer is unused, so that a new member can run on it.
    pub(crate) const fn is_spare(&self) -> bool {
        let is_being_removed = self.raft.removal_decided_us.is_some();
        !self.raft.should_be_member && !self.is_up() && !is_being_removed
    }

    /// Returns true if the node considers itself the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.node().is_some_and(|node| node.role() == Role::Leader)
    }

    /// Returns the last term in which this node was the leader, or 0. A restart resets it to 0.
    pub(crate) const fn last_term_as_leader(&self) -> u64 {
        self.raft.last_check.led_term
    }

    /// Returns the name and id under which the cluster knows the node.
    pub(crate) fn member(&self) -> Member {
        Member { id: self.id, name: format!("n{}", self.index), address: String::new() }
    }

    /// Makes a newly created Raft node the running node of this host.
    pub(crate) fn install_node(&mut self, node: Node, storage: Storage<MemDisk>) {
        self.raft.observer = Observer::after_start(&node);
        self.raft.node = Some(node);
        self.raft.storage = Some(storage);

        self.raft.disk_queue = DiskQueue::default();
        self.raft.last_check = LastCheck::default();
        self.raft.campaign_monitor = CampaignMonitor::default();
    }

    pub(crate) const fn storage_mut(&mut self) -> &mut Storage<MemDisk> {
        self.raft.storage.as_mut().expect("a running process has a storage")
    }

    /// Makes one of the Raft member's next disk operations fail, if a fault is given.
    pub(crate) fn inject_disk_fault(&mut self, fault: Option<Fault>) {
        if let Some(fault) = fault {
            arm_disk_fault(self.storage_mut().disk_mut(), fault);
        }
    }

    /// Checks that the state recovered from disk has all data that the node had synced.
    ///
    /// Later checks compare against this recovered state.
    pub(crate) fn check_and_record_recovered_state(
        &mut self,
        recovered: &Recovered,
    ) -> Result<(), Violation> {
        // Require the whole log, with no exception for entries that a write was replacing.
        self.raft.durable.check_recovered(self.index, recovered, None)?;
        self.raft.durable = DurableState::from_recovered(recovered);
        Ok(())
    }

    /// Prepares a new host's disk as if the host were already a cluster member.
    ///
    /// Writes the member's identity and a snapshot of the cluster's initial state.
    pub(crate) fn write_first_state(
        &mut self,
        options: StorageOptions,
        identity: &Identity,
        (snapshot_meta, snapshot_bytes): &(SnapshotMeta, Bytes),
    ) {
        let disk = self.raft.disk.take().expect("the host has a disk before its first start");
        let (mut storage, _) = Storage::open(disk, options).expect("an empty disk can be opened");
        storage.save_snapshot(*snapshot_meta, snapshot_bytes).expect("a new disk has no faults");
        storage.save_identity(&identity.encode()).expect("a new disk has no faults");
        self.raft.disk = Some(storage.into_disk());
    }

    /// Deletes all files of the Raft member.
    pub(crate) fn erase_raft_folder(&mut self) {
        self.raft.disk = Some(MemDisk::new());
        self.raft.storage = None;
        self.raft.damage = Damage::default();
        self.raft.should_bootstrap = false;
        self.raft.durable = DurableState::default();
    }

    /// Describes the Raft node's state for failure reports, or returns None if the node is down.
    pub(crate) fn describe_raft(&self, now_us: u64) -> Option<String> {
        match &self.raft.bootstrap_node {
            Some(node) => Some(bootstrap_text(&node.protocol.status(self.now(now_us)))),
            None => self.node().map(|node| status_text(&node.status())),
        }
    }
}

/// Describes the Raft state of a node for failure reports.
fn status_text(status: &Status) -> String {
    let names = |ids: &BTreeSet<RaftId>| member_names(ids.iter().map(|id| id.0));
    let leader = status.leader.map_or("none".to_owned(), |id| MemberName(id.0).to_string());
    let mut text = format!(
        "{:?} in term {}, leader {leader}, log up to {}, committed {}, applied {}, voters {}",
        status.role,
        status.term,
        status.last_index,
        status.commit,
        status.applied,
        names(&status.voters)
    );
    // During a membership change, the old voters still have a vote.
    if !status.outgoing.is_empty() {
        text += &format!(", old voters {}", names(&status.outgoing));
    }
    if !status.learners.is_empty() {
        text += &format!(", learners {}", names(&status.learners));
    }
    text
}

/// Describes the progress of a bootstrap for failure reports.
fn bootstrap_text(status: &BootstrapStatus) -> String {
    match status {
        BootstrapStatus::Waiting { seen } => format!("waits for a cluster, sees {seen} founders"),
        BootstrapStatus::Pledged { agreed } => {
            format!("has made a pledge, {agreed} founders have made the same")
        }
        BootstrapStatus::Split => "has made a pledge, others have made another one".to_owned(),
        BootstrapStatus::Join { cluster, .. } => format!("is about to join cluster {cluster}"),
    }
}
