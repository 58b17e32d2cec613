//! Starts simulated CRDT nodes from their disks.
//!
//! A durable replica that finds all of its data resumes. Otherwise it begins a new incarnation: it
//! must fetch missing data from other members before it serves clients. A volatile replica always
//! begins a new incarnation. A node whose disk fails during the start tries again later.

use std::fmt::Display;

use bytes::Bytes;
use plimsoll::codec::DecodeError;
use plimsoll::crdt::{Incarnation, Options, Replica, SavedState, StartOptions};
use plimsoll::gossip::{Node, Peer, ReplicaKind};
use plimsoll::storage::{Batch, MemDisk, Recovered, Storage, StorageError};

use super::disk::{crash_seed_of, encode_snapshot};
use super::events::{Event, ProcessEvent};
use super::host::{DiskQueue, ObservedNode};
use super::metadata::ReplicaMetadata;
use super::packet::address;
use super::{CrdtWorld, PerReplica};
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::invariants::{Violation, disk_does_not_open, start_violation};
use crate::names::NodeName;
use crate::trace::EventKind;
use crate::world::{
    HashedEvent, RARE_OPERATION_FAULT_FACTOR, arm_disk_fault, disk_after_failed_open,
};

/// Multiplier for the disk fault rates while a node starts. Starts are rare, and would otherwise seldom fail.
const START_FAULT_RATE_FACTOR: u32 = RARE_OPERATION_FAULT_FACTOR;
/// Time until a failed start is repeated, in microseconds.
const START_RETRY_US: u64 = 500_000;
/// Shortest time until a started node receives the newest member list, in microseconds.
const LIST_DELAY_US_MIN: u64 = 10_000;
/// Longest time until a started node receives the newest member list, in microseconds.
const LIST_DELAY_US_MAX: u64 = 3_000_000;
/// Placeholder for a replica's previous incarnation number, if the replica starts without saved data.
const NO_INCARNATION: Incarnation = Incarnation(0);

/// Log of the durable replica, as a starting node finds it on disk.
#[derive(Default)]
struct RecoveredLog {
    /// State of the replica, or None if the disk was empty.
    saved_state: Option<SavedState>,
    /// Difference between the log index of a saved record and the number of that record.
    index_offset: u64,
    /// Index of the last log entry, or 0 if the disk was empty.
    last_index: u64,
}

/// Source of the data with which a durable replica starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DataSource {
    /// The disk contains all data that the replica had before the restart.
    IntactDisk,
    EmptyDisk,
    /// The replica is restored from an old snapshot.
    Backup,
    /// The disk failed before the restart, so some data may be missing.
    FailedDisk,
}

impl CrdtWorld {
    /// Schedules the start of a node after `delay_us` microseconds.
    pub(super) fn schedule_start(&mut self, host_index: u8, delay_us: u64) {
        self.schedule_for_process(host_index, delay_us, ProcessEvent::Start);
    }

    /// Starts a node from its disk. Does nothing if the node is already up.
    pub(super) fn start(&mut self, host_index: u8) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        if host.is_up() {
            return Ok(());
        }

        // The files are absent only while an open storage owns them.
        let Some(mut files) = host.disk.files.take() else { return Ok(()) };
        let capacity_bytes = if host.disk.is_full { Some(0) } else { None };
        files.set_capacity(capacity_bytes);
        host.start_count += 1;

        // A fault may interrupt the opening of the storage. The id of this start seeds that choice.
        let start_id = self.current_start_id(host_index);
        let fault = self.run.draw_disk_fault(host_index, start_id, START_FAULT_RATE_FACTOR);
        if let Some(fault) = fault {
            arm_disk_fault(&mut files, fault);
        }

        // A failed open does not return the files, so keep a copy.
        let copy_before_open = files.clone();
        match Storage::open(files, self.run.plan.storage_options()) {
            Ok((storage, recovered)) => self.start_from_storage(host_index, storage, recovered),
            Err(error) => {
                self.handle_open_error(host_index, &error, copy_before_open, crash_seed_of(fault))
            }
        }
    }

    /// Returns the id of a node's current start attempt, from which the attempt's random choices are derived.
    fn current_start_id(&self, host_index: u8) -> Subject {
        let start_count = self.hosts[host_index].start_count;
        Subject::Start { node: host_index, n: u32::try_from(start_count).expect("fits in u32") }
    }

    /// Handles an error from opening the storage. The node tries to start again later.
    fn handle_open_error(
        &mut self,
        host_index: u8,
        error: &StorageError,
        copy_before_open: MemDisk,
        crash_seed: u64,
    ) -> Result<(), Violation> {
        // Only a failed or full disk may prevent a start. Data that a crash has damaged is a bug.
        let is_disk_failed_or_full =
            matches!(error, StorageError::Disk(_) | StorageError::Full(_) | StorageError::Failed);
        if !is_disk_failed_or_full {
            return Err(disk_does_not_open(host_index, error));
        }

        // An interrupted open may leave partial writes, which the next start must cope with.
        let options = self.run.plan.storage_options();
        let files_with_partial_writes =
            disk_after_failed_open(copy_before_open, options, crash_seed);
        self.retry_start(host_index, files_with_partial_writes);
        Ok(())
    }

    /// Schedules another attempt to start a node whose disk has failed or was full.
    fn retry_start(&mut self, host_index: u8, files: MemDisk) {
        let host = &mut self.hosts[host_index];
        host.disk.files = Some(files);
        if host.disk.is_full {
            self.run.coverage.count_situation(Situation::StartRefusedFull);
        }

        // The retry replaces any other scheduled start.
        host.cancel_process_events();
        self.schedule_start(host_index, START_RETRY_US);

        // Add the failure to the trace, and its fixed code to the hash that compares two runs.
        let trace_text = EventKind::Detail("cannot start, because its disk fails or is full");
        let fingerprint = HashedEvent::FailedStart as u64;
        self.run.record_and_hash(Some(host_index), trace_text, fingerprint);
    }

    /// Starts a node with the data in its opened storage. Retries later if the disk fails.
    fn start_from_storage(
        &mut self,
        host_index: u8,
        mut storage: Storage<MemDisk>,
        mut recovered: Recovered,
    ) -> Result<(), Violation> {
        // The storage is made for Raft. A CRDT node saves its metadata as the Raft identity.
        let metadata_bytes = recovered.identity.take();
        let mut metadata = self.recover_metadata(host_index, metadata_bytes)?;
        let mut log = self.recover_log(host_index, recovered)?;
        let source = self.data_source(host_index, &metadata, &log);
        let replicas = self.create_replicas(host_index, &metadata, source, log.saved_state);

        // Without an intact disk, the replica begins a new log, after the last old log index.
        let log_result = if source == DataSource::IntactDisk {
            Ok(())
        } else {
            log.index_offset = log.last_index + 1;
            begin_log(&mut storage, &replicas.durable, log.index_offset)
        };

        // The new replica will fetch any missing data from its peers, so clear the disk's warning.
        metadata.may_lack_data = false;
        let save_result = log_result.and_then(|()| metadata.save(&mut storage));
        if save_result.is_err() {
            let mut files = storage.into_disk();
            files.lose_unsynced();
            self.retry_start(host_index, files);
            return Ok(());
        }

        self.record_data_source(host_index, source);
        let disk = &mut self.hosts[host_index].disk;
        disk.metadata = metadata;
        disk.log_index_offset = log.index_offset;
        disk.storage = Some(storage);
        disk.should_restore_backup = false;
        self.start_process(host_index, replicas, log.last_index)
    }

    /// Decodes the metadata of a starting node, or creates new metadata for an empty disk.
    fn recover_metadata(
        &mut self,
        host_index: u8,
        saved_bytes: Option<Bytes>,
    ) -> Result<ReplicaMetadata, Violation> {
        let mut metadata = match saved_bytes {
            Some(bytes) => {
                ReplicaMetadata::decode(bytes).map_err(|error| damaged_disk(host_index, &error))?
            }
            None => ReplicaMetadata::default(),
        };

        // A new node receives the current member list before its first start. Saved lists have
        // epochs from 1, so epoch 0 means that the disk has no list.
        let has_member_list = metadata.member_list.epoch > 0;
        if !has_member_list {
            metadata.member_list = self.member_list.clone();
        }

        // To test the simulator's checks, a build can switch on a deliberate bug, in which each
        // restart goes back to the node's first member list.
        let host = &mut self.hosts[host_index];
        let first_list = host.first_member_list.get_or_insert(metadata.member_list.clone());
        if is_old_member_list_bug_active() {
            metadata.member_list = first_list.clone();
        }
        Ok(metadata)
    }

    /// Rebuilds the state of the durable replica from its snapshot and the later log entries.
    fn recover_log(&self, host_index: u8, recovered: Recovered) -> Result<RecoveredLog, Violation> {
        let Some((snapshot_meta, snapshot)) = recovered.snapshot else {
            return Ok(RecoveredLog::default());
        };
        let mut state =
            self.decode_snapshot(&snapshot).map_err(|error| damaged_disk(host_index, &error))?;

        // The replica numbers its records, and the log saves each at a fixed offset from that number.
        // The snapshot contains both the number and the log index of its last record.
        let last_record_number = state.last_record_number();
        let index_offset = snapshot_meta.index - last_record_number;

        let mut last_index = snapshot_meta.index;
        for entry in recovered.entries {
            last_index = entry.index;
            state.apply(entry.data).map_err(|error| damaged_disk(host_index, &error))?;
        }
        Ok(RecoveredLog { saved_state: Some(state), index_offset, last_index })
    }

    fn decode_snapshot(&self, snapshot: &Bytes) -> Result<SavedState, DecodeError> {
        SavedState::decode(snapshot, self.run.plan.clock_bound_ms)
    }

    fn data_source(
        &self,
        host_index: u8,
        metadata: &ReplicaMetadata,
        log: &RecoveredLog,
    ) -> DataSource {
        if self.hosts[host_index].disk.should_restore_backup {
            DataSource::Backup
        } else if metadata.may_lack_data {
            DataSource::FailedDisk
        } else if log.saved_state.is_some() {
            DataSource::IntactDisk
        } else {
            DataSource::EmptyDisk
        }
    }

    /// Creates the volatile and the durable replica of a starting node.
    fn create_replicas(
        &self,
        host_index: u8,
        metadata: &ReplicaMetadata,
        source: DataSource,
        saved_state: Option<SavedState>,
    ) -> PerReplica<Replica> {
        // The volatile replica always starts without saved state.
        let options = self.start_options(host_index, metadata, ReplicaKind::Volatile);
        let no_saved_state = None;
        let volatile = Replica::begin(options, no_saved_state, NO_INCARNATION);

        // The durable replica resumes if no data is missing. Otherwise it begins a new life (an
        // incarnation), in which it first fetches the missing data from other members.
        let options = self.start_options(host_index, metadata, ReplicaKind::Durable);
        let last_incarnation =
            saved_state.as_ref().map_or(NO_INCARNATION, |state| state.author().incarnation);
        let durable = match (source, saved_state) {
            (DataSource::IntactDisk, Some(state)) => Replica::resume(options, state),
            (DataSource::Backup, _) => {
                let backup = self.hosts[host_index].disk.backup.as_ref();
                let old_state = backup.and_then(|bytes| self.decode_snapshot(bytes).ok());
                Replica::begin(options, old_state, last_incarnation)
            }
            // The disk is empty, or has failed and may lack the newest writes.
            (_, partial_state) => Replica::begin(options, partial_state, last_incarnation),
        };
        PerReplica { volatile, durable }
    }

    fn start_options(
        &self,
        host_index: u8,
        metadata: &ReplicaMetadata,
        replica_kind: ReplicaKind,
    ) -> StartOptions {
        let host = &self.hosts[host_index];
        let plan = &self.run.plan;
        StartOptions {
            member: host.member_id(),
            // The start count becomes the replica's incarnation number if the replica has lost data.
            number: host.start_count,
            members: metadata.member_list.clone(),
            // Earlier processes may have used (reserved) all timestamps up to this limit.
            reserved: metadata.timestamp_limit,
            is_durable: replica_kind == ReplicaKind::Durable,
            options: Options {
                clock_bound_ms: plan.clock_bound_ms,
                tombstones_max: usize::try_from(plan.tombstones_max).expect("fits in usize"),
                chunk_bytes: usize::try_from(plan.chunk_bytes).expect("fits in usize"),
            },
        }
    }

    /// Records where a started replica got its data, for the coverage report and for the checks.
    fn record_data_source(&mut self, host_index: u8, source: DataSource) {
        match source {
            DataSource::IntactDisk => self.run.coverage.count_situation(Situation::ReplicaResumed),
            DataSource::Backup => {
                self.run.coverage.count_situation(Situation::StartedFromOldSnapshot);
                // The backup lacks newer writes, which the replica may have acknowledged.
                self.record_data_loss(host_index, ReplicaKind::Durable);
            }
            DataSource::FailedDisk => {
                self.run.coverage.count_situation(Situation::StartedFromFailedDisk)
            }
            DataSource::EmptyDisk => {}
        }
    }

    /// Starts the process of a node with its two replicas.
    ///
    /// `last_log_index` is the last index that the disk contained before the start.
    fn start_process(
        &mut self,
        host_index: u8,
        replicas: PerReplica<Replica>,
        last_log_index: u64,
    ) -> Result<(), Violation> {
        // Forget everything about the previous process.
        let host = &mut self.hosts[host_index];
        host.cancel_process_events();
        host.disk.queue = DiskQueue::default();
        host.observed = ObservedNode::default();
        host.next_tick.due_us = None;

        let start_id = self.current_start_id(host_index);
        let node_seed = self.run.rng_for(start_id).next();
        self.hosts[host_index].node = Some(self.create_node(host_index, replicas, node_seed));
        self.trace_start(host_index, node_seed, last_log_index);

        // Test that the node ignores messages that were meant for its previous process. Invert the
        // seed, so that the random delays of these messages are independent of the node's choices.
        self.held_messages.stop_holding(host_index);
        let delivery_seed = !node_seed;
        self.deliver_held_messages(host_index, delivery_seed);

        self.schedule_member_list_after_start(host_index, start_id);
        self.process_outputs(host_index)
    }

    fn trace_start(&mut self, host_index: u8, node_seed: u64, last_log_index: u64) {
        // The trace shows how often the node has started, and the last log index on its disk.
        let start_count = self.hosts[host_index].start_count;
        let trace_event = EventKind::node_start(start_count, last_log_index);

        // XOR combines both values into one input for the hash that compares two runs.
        let fingerprint = node_seed ^ last_log_index;
        self.run.record_and_hash(Some(host_index), trace_event, fingerprint);
    }

    fn schedule_member_list_after_start(&mut self, host_index: u8, start_id: Subject) {
        // The member list may have changed while the node was down.
        let delay_us = self.run.rng_for(start_id).between(LIST_DELAY_US_MIN, LIST_DELAY_US_MAX);
        self.schedule(delay_us, Event::ReceiveMemberList { host_index });
    }

    fn create_node(
        &mut self,
        host_index: u8,
        replicas: PerReplica<Replica>,
        rng_seed: u64,
    ) -> Node {
        let now = self.read_clock(host_index);
        let host = &self.hosts[host_index];
        let peer =
            Peer::new(host.member_id(), host.start_count, &address(host_index), Bytes::new());
        let mut node = Node::new(peer, rng_seed);

        // The node discovers the other members by contacting the addresses of all hosts.
        node.set_seeds(self.hosts.indexes().map(|index| address(index).into()));
        node.start(ReplicaKind::Volatile, replicas.volatile, now);
        node.start(ReplicaKind::Durable, replicas.durable, now);
        node.set_list(&host.disk.metadata.member_list, now);
        node
    }
}

/// Returns true if the deliberate bug `restarted replica uses an old member list` is active.
///
/// The bug is in the simulator, because the caller of the engine must save the member list.
fn is_old_member_list_bug_active() -> bool {
    #[cfg(feature = "mutants")]
    return plimsoll::mutant::is_active("restarted replica uses an old member list");
    #[cfg(not(feature = "mutants"))]
    false
}

fn damaged_disk(host_index: u8, error: &dyn Display) -> Violation {
    start_violation(&format!(
        "the data on the disk of {} is damaged: {error}",
        NodeName(host_index)
    ))
}

/// Replaces the log on disk with a new log that contains only a snapshot of the replica.
///
/// `first_log_index` must be greater than all indexes of the old log.
fn begin_log(
    storage: &mut Storage<MemDisk>,
    replica: &Replica,
    first_log_index: u64,
) -> Result<(), StorageError> {
    let (meta, bytes) = encode_snapshot(replica, first_log_index);
    storage.save_snapshot(meta, &bytes)?;

    // Reset the log: drop all entries, and continue directly after the snapshot.
    let snapshot_position = (meta.index, meta.term);
    storage.write(&Batch { reset: Some(snapshot_position), ..Batch::default() })?;
    storage.sync()?;

    // Delete the files of the old log.
    storage.compact(meta.index)
}
