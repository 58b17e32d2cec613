//! Starts the replicas from their folders.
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

use super::PerReplica;
use super::ReplicaEvent;
use super::disk::{crash_seed_of, encode_snapshot};
use super::host::{DiskQueue, ObservedNode};
use super::metadata::ReplicaMetadata;
use super::packet::address;
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::names::NodeName;
use crate::promises::{Violation, disk_does_not_open, start_violation};
use crate::world::{
    POWER_FAILURE_SEED, RARE_OPERATION_FAULT_FACTOR, World, arm_disk_fault, disk_after_failed_open,
};

/// Delay before a node that failed to start tries again, in microseconds.
const START_RETRY_US: u64 = 500_000;
/// Shortest time until a started node receives the newest member list, in microseconds.
const LIST_DELAY_US_MIN: u64 = 10_000;
/// Longest time until a started node receives the newest member list, in microseconds.
const LIST_DELAY_US_MAX: u64 = 3_000_000;
/// Incarnation number of a replica that has never run. The number grows with each loss of data.
const NO_INCARNATION: Incarnation = Incarnation(0);

/// Data that a starting node has recovered from the snapshot and the log on its disk.
#[derive(Default)]
struct ReplicaLog {
    /// Replica state that was loaded from disk, or None if the folder was empty.
    saved_state: Option<SavedState>,
    /// Offset to add to the number of a replica's change to get its index in the log.
    index_offset: u64,
    /// Index of the last log entry, or 0 if the folder was empty.
    last_index: u64,
}

/// Where a starting node gets its persistent data from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DataSource {
    /// The disk contains all data that the replica had before the restart.
    IntactDisk,
    EmptyDisk,
    /// The node is restored from a backup, which may lack recent writes.
    Backup,
    /// The disk reported an error while the node last ran, so some data may be missing.
    FailedDisk,
}

impl World {
    /// Starts a node's replicas from the data on its disk. Does nothing if they already run.
    pub(crate) fn start_replicas(&mut self, host_index: u8) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        if host.runs_replicas() {
            return Ok(());
        }
        host.replicas.start_count += 1;
        let mut files =
            host.replicas.disk.files.take().expect("a node that is down has no open storage");

        // The disk may be full, or may fail at random.
        files.set_capacity(host.disk_faults.capacity());
        let injected_fault = self.maybe_inject_start_fault(host_index, &mut files);

        // Opening consumes the files even if it fails, so we keep a copy for the next attempt.
        let files_before_open = files.clone();
        match Storage::open(files, self.run.plan.storage_options()) {
            Ok((storage, disk_contents)) => {
                self.start_from_storage(host_index, storage, disk_contents)
            }
            Err(error) => {
                self.handle_open_error(host_index, &error, files_before_open, injected_fault)
            }
        }
    }

    /// Decides at random whether to inject a disk fault into a starting node. Returns the fault.
    fn maybe_inject_start_fault(&mut self, host_index: u8, files: &mut MemDisk) -> Option<Fault> {
        // Nodes start only rarely, so we raise the chance of a fault.
        let start_id = self.current_start_id(host_index);
        let fault = self.run.draw_disk_fault(host_index, start_id, RARE_OPERATION_FAULT_FACTOR)?;
        arm_disk_fault(files, fault);
        Some(fault)
    }

    /// Returns an id for a node's current start attempt, to seed the attempt's random choices.
    fn current_start_id(&self, host_index: u8) -> Subject {
        let start_count = self.hosts[host_index].replicas.start_count;
        Subject::Start { node: host_index, n: u32::try_from(start_count).expect("fits in u32") }
    }

    /// Handles an error from opening the storage. The node tries to start again later.
    fn handle_open_error(
        &mut self,
        host_index: u8,
        error: &StorageError,
        files_before_open: MemDisk,
        injected_fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // Only a broken or full disk may keep the storage from opening. Any other error is a bug.
        let is_disk_failed_or_full =
            matches!(error, StorageError::Disk(_) | StorageError::Full(_) | StorageError::Failed);
        if !is_disk_failed_or_full {
            return Err(disk_does_not_open(host_index, error));
        }

        // The failed attempt has dropped the simulated files. Repeat it on our copy, to get the
        // disk as the failure left it.
        let files = disk_after_failed_open(files_before_open, self.run.plan.storage_options());
        self.retry_replica_start(host_index, files, crash_seed_of(injected_fault))
    }

    /// Crashes a node whose disk has failed or was full, and schedules another start.
    fn retry_replica_start(
        &mut self,
        host_index: u8,
        files: MemDisk,
        crash_seed: u64,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        host.replicas.disk.files = Some(files);

        // Count starts on a full disk for the test coverage report.
        if host.disk_faults.is_full {
            self.run.coverage.count_situation(Situation::StartRefusedFull);
        }

        self.trace_failed_start(host_index);

        // If the host also runs a Raft member, the failed start crashes that member too. Otherwise,
        // no process is running, and only the disk sees the crash.
        if self.hosts[host_index].is_running() {
            let restart_delay_us = None;
            self.crash(host_index, crash_seed, restart_delay_us)?;
        } else {
            self.hosts[host_index].crash_disk(crash_seed);
        }
        // Cancel any start that is already scheduled, so that only our retry runs.
        self.hosts[host_index].cancel_scheduled_events();
        self.schedule_start(host_index, START_RETRY_US);
        Ok(())
    }

    /// Starts the replicas from the data in their folder. Retries later if the disk fails.
    fn start_from_storage(
        &mut self,
        host_index: u8,
        mut storage: Storage<MemDisk>,
        mut disk_contents: Recovered,
    ) -> Result<(), Violation> {
        // Read what is on the disk, and determine whether the data is intact.
        let mut metadata = self.recover_metadata(host_index, &mut disk_contents)?;
        let mut log = self.recover_log(host_index, disk_contents)?;
        let source = self.determine_data_source(host_index, &metadata, &log);
        let saved_state = log.saved_state.take();
        let replicas = self.create_replicas(host_index, &metadata, source, saved_state);

        // Save the metadata, and a new log if the data was not intact.
        let result =
            save_log_and_metadata(&mut storage, source, &replicas.durable, &mut log, &mut metadata);
        if result.is_err() {
            // Treat the disk error as a power failure, and try again later.
            let mut files = storage.into_disk();
            files.lose_unsynced();
            return self.retry_replica_start(host_index, files, POWER_FAILURE_SEED);
        }
        self.record_data_source(host_index, source);

        // The start has succeeded. Hand the open storage to the host, and run the node.
        let disk = &mut self.hosts[host_index].replicas.disk;
        disk.should_restore_backup = false;
        disk.storage = Some(storage);
        disk.metadata = metadata;
        disk.log_index_offset = log.index_offset;
        self.run_replicas(host_index, replicas, log.last_index)
    }

    /// Decodes the metadata of a starting node, or creates new metadata for an empty folder.
    fn recover_metadata(
        &self,
        host_index: u8,
        disk_contents: &mut Recovered,
    ) -> Result<ReplicaMetadata, Violation> {
        let mut metadata = ReplicaMetadata::load(disk_contents)
            .map_err(|error| damaged_disk(host_index, &error))?;

        // If the folder has no member list yet, the node starts with the cluster's current list.
        if !metadata.has_member_list() {
            metadata.member_list = self.replicas.member_list.clone();
        }
        Ok(metadata)
    }

    /// Rebuilds the state of the durable replica from its snapshot and the later log entries.
    fn recover_log(
        &self,
        host_index: u8,
        disk_contents: Recovered,
    ) -> Result<ReplicaLog, Violation> {
        // Every log begins with a snapshot, so a folder without one is empty.
        let Some((snapshot_meta, snapshot)) = disk_contents.snapshot else {
            return Ok(ReplicaLog::default());
        };
        let mut state =
            self.decode_snapshot(&snapshot).map_err(|error| damaged_disk(host_index, &error))?;

        // The replica numbers its changes independently of the log. Later appends need the offset
        // between the two numberings.
        let index_offset = snapshot_meta.index - state.last_record_number();

        // Replay the log entries that were written after the snapshot.
        let mut last_index = snapshot_meta.index;
        for entry in disk_contents.entries {
            last_index = entry.index;
            state.apply(entry.data).map_err(|error| damaged_disk(host_index, &error))?;
        }
        Ok(ReplicaLog { saved_state: Some(state), index_offset, last_index })
    }

    fn decode_snapshot(&self, snapshot: &Bytes) -> Result<SavedState, DecodeError> {
        SavedState::decode(snapshot, self.run.plan.clock_bound_ms)
    }

    fn determine_data_source(
        &self,
        host_index: u8,
        metadata: &ReplicaMetadata,
        log: &ReplicaLog,
    ) -> DataSource {
        if self.hosts[host_index].replicas.disk.should_restore_backup {
            DataSource::Backup
        } else if metadata.had_disk_failure {
            DataSource::FailedDisk
        } else if log.saved_state.is_some() {
            DataSource::IntactDisk
        } else {
            DataSource::EmptyDisk
        }
    }

    /// Creates the two replicas of a starting node: one in memory and one on disk.
    fn create_replicas(
        &self,
        host_index: u8,
        metadata: &ReplicaMetadata,
        source: DataSource,
        saved_state: Option<SavedState>,
    ) -> PerReplica<Replica> {
        // The volatile replica lives in memory, so it always begins from scratch.
        let volatile_options = self.start_options(host_index, metadata, ReplicaKind::Volatile);
        let volatile = begin_empty_replica(volatile_options);

        // The durable replica starts from whatever data the host still has.
        let durable_options = self.start_options(host_index, metadata, ReplicaKind::Durable);
        let durable = self.create_durable_replica(host_index, durable_options, source, saved_state);
        PerReplica { volatile, durable }
    }

    fn create_durable_replica(
        &self,
        host_index: u8,
        options: StartOptions,
        source: DataSource,
        state_on_disk: Option<SavedState>,
    ) -> Replica {
        match (source, state_on_disk) {
            // A replica that has all of its data continues where it stopped.
            (DataSource::IntactDisk, Some(state)) => Replica::resume(options, state),
            // Otherwise, the replica may lack writes. It must start over, and fetch the missing
            // data from other members.
            (_, state_on_disk) => {
                self.begin_new_incarnation(host_index, options, source, state_on_disk)
            }
        }
    }

    fn begin_new_incarnation(
        &self,
        host_index: u8,
        options: StartOptions,
        source: DataSource,
        state_on_disk: Option<SavedState>,
    ) -> Replica {
        // A replica gets a new incarnation number whenever it may have lost data.
        let last_incarnation =
            state_on_disk.as_ref().map_or(NO_INCARNATION, |state| state.author().incarnation);

        // Begin with the data in the backup, or else with whatever is left on the disk.
        let saved_state = if source == DataSource::Backup {
            let backup = self.hosts[host_index].replicas.disk.backup.as_ref();
            backup.and_then(|bytes| self.decode_snapshot(bytes).ok())
        } else {
            state_on_disk
        };

        // `begin` ignores a backup from before `last_incarnation`, because it could bring back
        // deleted values.
        Replica::begin(options, saved_state, last_incarnation)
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
            // Peers tell the restarts of a node apart by this number.
            number: host.replicas.start_count,
            members: metadata.member_list.clone(),
            // Earlier processes may have used any timestamp below this limit.
            reserved: metadata.timestamp_limit,
            is_durable: replica_kind == ReplicaKind::Durable,
            options: Options {
                clock_bound_ms: plan.clock_bound_ms,
                tombstones_max: usize::try_from(plan.tombstones_max).expect("fits in usize"),
                chunk_bytes: usize::try_from(plan.chunk_bytes).expect("fits in usize"),
            },
        }
    }

    /// Counts where a starting node got its data from, and records any loss of data.
    fn record_data_source(&mut self, host_index: u8, source: DataSource) {
        // Count the source for the test coverage report.
        match source {
            DataSource::IntactDisk => self.run.coverage.count_situation(Situation::ReplicaResumed),
            // A backup lacks the newer writes, so our checks must no longer expect them.
            DataSource::Backup => {
                self.run.coverage.count_situation(Situation::StartedFromOldSnapshot);
                self.record_data_loss(host_index, ReplicaKind::Durable);
            }
            // A failed disk keeps its synced data, so nothing acknowledged is lost.
            DataSource::FailedDisk => {
                self.run.coverage.count_situation(Situation::StartedFromFailedDisk);
            }
            // The disk is new, or its loss was recorded when it was erased.
            DataSource::EmptyDisk => {}
        }
    }

    /// Starts a host's gossip node with the given replicas.
    ///
    /// `last_log_index` is the last index that the node found on disk. It is only traced.
    fn run_replicas(
        &mut self,
        host_index: u8,
        replicas: PerReplica<Replica>,
        last_log_index: u64,
    ) -> Result<(), Violation> {
        // Unless the host already runs a Raft member, a new process begins here. It must not
        // receive the events that were scheduled for the old one.
        let host = &mut self.hosts[host_index];
        if !host.is_running() {
            host.cancel_scheduled_events();
        }

        // Forget the replicas of the previous process.
        host.replicas.disk.queue = DiskQueue::default();
        host.replicas.observed = ObservedNode::default();
        host.replicas.next_tick.due_us = None;

        // Give each start its own reproducible random seed.
        let start_id = self.current_start_id(host_index);
        let node_seed = self.run.rng_for(start_id).next();
        self.hosts[host_index].replicas.node =
            Some(self.create_node(host_index, replicas, node_seed));
        self.trace_start(host_index, node_seed, last_log_index);

        // Release messages that a fault has held back, to test that they do no harm now.
        self.release_messages_after_restart(host_index, node_seed);

        // The member list may have changed while the node was down.
        self.schedule_delivery_of_newest_member_list(host_index, start_id);
        self.process_replica_outputs(host_index)
    }

    fn release_messages_after_restart(&mut self, host_index: u8, node_seed: u64) {
        // A fault can hold messages back until their receiver restarts, to see whether old messages
        // confuse the new process. If this node's own messages were being held, that ends now.
        self.replicas.held_messages.stop_holding(host_index);

        // Deliver messages that were held for this node, with random delays. Inverting the bits
        // gives us a seed that differs from the one that the node uses for its own choices.
        let delivery_seed = !node_seed;
        self.deliver_held_messages(host_index, delivery_seed);
    }

    fn schedule_delivery_of_newest_member_list(&mut self, host_index: u8, start_id: Subject) {
        let delay_us = self.run.rng_for(start_id).between(LIST_DELAY_US_MIN, LIST_DELAY_US_MAX);
        self.schedule_after(delay_us, ReplicaEvent::ReceiveMemberList { host_index });
    }

    fn create_node(
        &mut self,
        host_index: u8,
        replicas: PerReplica<Replica>,
        rng_seed: u64,
    ) -> Node {
        let now = self.read_clock(host_index);
        let host = &self.hosts[host_index];

        // Simulated nodes publish no metadata to their peers.
        let published_metadata = Bytes::new();
        let identity = Peer::new(
            host.member_id(),
            host.replicas.start_count,
            &address(host_index),
            published_metadata,
        );
        let mut node = Node::new(identity, rng_seed);

        // The node discovers its peers through seed addresses. We give it those of all hosts.
        let seed_addresses = self.hosts.indexes().map(|index| address(index).into());
        node.set_seeds(seed_addresses);

        node.start(ReplicaKind::Volatile, replicas.volatile, now);
        node.start(ReplicaKind::Durable, replicas.durable, now);
        node.set_list(&host.replicas.disk.metadata.member_list, now);
        node
    }
}

fn begin_empty_replica(options: StartOptions) -> Replica {
    // Without saved state, there is no earlier life (incarnation) of the replica to build on.
    let saved_state = None;
    Replica::begin(options, saved_state, NO_INCARNATION)
}

fn damaged_disk(host_index: u8, error: &dyn Display) -> Violation {
    start_violation(&format!(
        "the data on the disk of {} is damaged: {error}",
        NodeName(host_index)
    ))
}

/// Saves a starting node's metadata. If the node may have lost data, first replaces its log.
fn save_log_and_metadata(
    storage: &mut Storage<MemDisk>,
    source: DataSource,
    replica: &Replica,
    log: &mut ReplicaLog,
    metadata: &mut ReplicaMetadata,
) -> Result<(), StorageError> {
    // A replica that may have lost data begins a new log.
    if source != DataSource::IntactDisk {
        replace_log(storage, replica, log)?;

        // Any earlier disk failure has affected only the old log, so clear its flag.
        metadata.had_disk_failure = false;
    }
    metadata.save(storage)
}

/// Replaces the log on disk with a new log that contains only a snapshot of the replica.
fn replace_log(
    storage: &mut Storage<MemDisk>,
    replica: &Replica,
    log: &mut ReplicaLog,
) -> Result<(), StorageError> {
    // Log indexes must never go back, so the new log starts after the end of the old one.
    log.index_offset = log.last_index + 1;
    let (meta, bytes) = encode_snapshot(replica, log.index_offset);
    storage.save_snapshot(meta, &bytes)?;

    // Drop all entries, and continue the log right after the snapshot.
    let snapshot_position = (meta.index, meta.term);
    storage.write(&Batch { reset: Some(snapshot_position), ..Batch::default() })?;
    storage.sync()?;

    // Delete the files of the old log.
    storage.compact(meta.index)
}
