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
use super::host::{DiskQueue, HostDisk, ObservedNode};
use super::metadata::ReplicaMetadata;
use super::packet::address;
use super::{CrdtWorld, PerReplica};
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::invariants::{Violation, disk_does_not_open, start_violation};
use crate::names::NodeName;
use crate::world::{RARE_OPERATION_FAULT_FACTOR, arm_disk_fault, disk_after_failed_open};

/// Multiplier for the chance of an injected disk fault while a node is starting.
///
/// Nodes start only rarely, so we would otherwise see few failures during startup.
const START_FAULT_RATE_FACTOR: u32 = RARE_OPERATION_FAULT_FACTOR;
/// Delay before a node that failed to start tries again, in microseconds.
const START_RETRY_US: u64 = 500_000;
/// Shortest time until a started node receives the newest member list, in microseconds.
const LIST_DELAY_US_MIN: u64 = 10_000;
/// Longest time until a started node receives the newest member list, in microseconds.
const LIST_DELAY_US_MAX: u64 = 3_000_000;
/// Incarnation number that means "no earlier data".
///
/// A replica gets a higher incarnation number each time that it loses its data.
const NO_INCARNATION: Incarnation = Incarnation(0);

/// Data that a starting node has recovered from the snapshot and the log on its disk.
#[derive(Default)]
struct ReplicaLog {
    /// Replica state that was loaded from disk, or None if the disk was empty.
    saved_state: Option<SavedState>,
    /// Offset that converts the replica's own number for a change to that change's index in the
    /// log.
    index_offset: u64,
    /// Index of the last log entry, or 0 if the disk was empty.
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
        host.start_count += 1;

        // Take the simulated files out of the disk. The storage owns them while it is open.
        let mut files = host.disk.files.take().expect("a node that is down has no open storage");

        // The disk may be full, and the simulator may inject a fault that makes a disk access fail.
        let capacity_bytes = if host.disk.is_full { Some(0) } else { None };
        files.set_capacity(capacity_bytes);
        let fault = self.maybe_inject_start_fault(host_index, &mut files);

        // Open the storage. A failed open does not return the files, so we keep a copy.
        let files_before_open = files.clone();
        match Storage::open(files, self.run.plan.storage_options()) {
            Ok((storage, disk_contents)) => {
                self.start_from_storage(host_index, storage, disk_contents)
            }
            Err(error) => self.handle_open_error(host_index, &error, files_before_open, fault),
        }
    }

    /// Decides at random whether to inject a disk fault while a node starts.
    ///
    /// Returns the injected fault, or None.
    fn maybe_inject_start_fault(&mut self, host_index: u8, files: &mut MemDisk) -> Option<Fault> {
        // The random choice is tied to the id of this start attempt, so that a replay repeats it.
        let start_id = self.current_start_id(host_index);
        let fault = self.run.draw_disk_fault(host_index, start_id, START_FAULT_RATE_FACTOR)?;
        arm_disk_fault(files, fault);
        Some(fault)
    }

    /// Returns an id for a node's current attempt to start. The id seeds the attempt's random
    /// choices.
    fn current_start_id(&self, host_index: u8) -> Subject {
        let start_count = self.hosts[host_index].start_count;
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
        // Opening may fail with an IO error (`Disk`), on a full disk (`Full`), or because of an
        // earlier disk error (`Failed`). Any other error means that the storage could not recover
        // its own data after a crash, which is a bug.
        let is_disk_failed_or_full =
            matches!(error, StorageError::Disk(_) | StorageError::Full(_) | StorageError::Failed);
        if !is_disk_failed_or_full {
            return Err(disk_does_not_open(host_index, error));
        }

        // The failed open may have left partial writes, which the next start must cope with. We
        // reconstruct these files by repeating the failure on our copy from before the open.
        let files = self.files_after_failed_open(files_before_open, injected_fault);
        self.retry_start(host_index, files);
        Ok(())
    }

    fn files_after_failed_open(&self, copy_before_open: MemDisk, fault: Option<Fault>) -> MemDisk {
        // A failed open consumes the files, so we can't see what it has written. We reproduce its
        // writes by letting the open fail again on a copy. The process then crashes, and the
        // fault's crash seed decides which of these writes survive.
        let options = self.run.plan.storage_options();
        disk_after_failed_open(copy_before_open, options, crash_seed_of(fault))
    }

    /// Schedules another attempt to start a node whose disk has failed or was full.
    fn retry_start(&mut self, host_index: u8, files: MemDisk) {
        // The next attempt starts from the simulated files that the failed start has left behind.
        let host = &mut self.hosts[host_index];
        host.disk.files = Some(files);

        // The coverage report counts starts that were refused because the disk was full.
        if host.disk.is_full {
            self.run.coverage.count_situation(Situation::StartRefusedFull);
        }

        // Cancel the node's scheduled events, which may include another start. Then try again
        // later.
        host.cancel_process_events();
        self.schedule_start(host_index, START_RETRY_US);
        self.trace_failed_start(host_index);
    }

    /// Starts a node from the data that was found on its disk. Retries later if the disk fails.
    fn start_from_storage(
        &mut self,
        host_index: u8,
        mut storage: Storage<MemDisk>,
        mut disk_contents: Recovered,
    ) -> Result<(), Violation> {
        // Read the metadata and the log, and determine the source of the node's data: an intact,
        // empty or failed disk, or a backup.
        let mut metadata = self.recover_metadata(host_index, &mut disk_contents)?;
        let mut log = self.recover_log(host_index, disk_contents)?;
        let source = self.determine_data_source(host_index, &metadata, &log);

        // Move the state that we found in the log into the node's new replicas.
        let saved_state = log.saved_state.take();
        let replicas = self.create_replicas(host_index, &metadata, source, saved_state);

        // Save the state with which the node starts. If the disk fails, the start has failed too:
        // we discard whatever was not synced, and try again later.
        if save_start_state(&mut storage, source, &replicas.durable, &mut log, &mut metadata)
            .is_err()
        {
            let mut files = storage.into_disk();
            files.lose_unsynced();
            self.retry_start(host_index, files);
            return Ok(());
        }
        self.record_data_source(host_index, source);

        // Hand the open storage over to the host, and run the node.
        self.hosts[host_index].disk.attach_storage(storage, metadata, &log);
        self.start_process(host_index, replicas, log.last_index)
    }

    /// Decodes the metadata of a starting node, or creates new metadata for an empty disk.
    fn recover_metadata(
        &mut self,
        host_index: u8,
        disk_contents: &mut Recovered,
    ) -> Result<ReplicaMetadata, Violation> {
        let mut metadata = ReplicaMetadata::load(disk_contents)
            .map_err(|error| damaged_disk(host_index, &error))?;

        // If the disk has no member list yet, the node starts with the cluster's current list.
        if !metadata.has_member_list() {
            metadata.member_list = self.member_list.clone();
        }

        // To prove that the simulator finds bugs, a test build can switch on a deliberate one here.
        // The bug replaces the member list with an outdated one.
        self.apply_deliberate_bug_if_active(host_index, &mut metadata);
        Ok(metadata)
    }

    fn apply_deliberate_bug_if_active(&mut self, host_index: u8, metadata: &mut ReplicaMetadata) {
        // To prove that the simulator finds bugs, a special build can switch on a deliberate one:
        // each restart goes back to the member list of the node's first start, which we remember.
        let host = &mut self.hosts[host_index];
        let first_list = host.first_member_list.get_or_insert(metadata.member_list.clone());
        if is_old_member_list_bug_active() {
            metadata.member_list = first_list.clone();
        }
    }

    /// Rebuilds the state of the durable replica from its snapshot and the later log entries.
    fn recover_log(
        &self,
        host_index: u8,
        disk_contents: Recovered,
    ) -> Result<ReplicaLog, Violation> {
        // Every log begins with a snapshot, so a disk without one is empty.
        let Some((snapshot_meta, snapshot)) = disk_contents.snapshot else {
            return Ok(ReplicaLog::default());
        };
        let mut state =
            self.decode_snapshot(&snapshot).map_err(|error| damaged_disk(host_index, &error))?;

        // Each log entry holds one record, which is a numbered change to the replica. Record
        // numbers start over after a data loss, but log indexes keep growing, so the two differ by
        // an offset. If the snapshot ends with record 5 at index 105, the offset is 100.
        let last_record_number = state.last_record_number();
        let index_offset = snapshot_meta.index - last_record_number;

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
        if self.hosts[host_index].disk.should_restore_backup {
            DataSource::Backup
        } else if metadata.had_disk_failure {
            DataSource::FailedDisk
        } else if log.saved_state.is_some() {
            DataSource::IntactDisk
        } else {
            DataSource::EmptyDisk
        }
    }

    /// Creates the two replicas of a starting node: one in memory (volatile) and one on disk
    /// (durable).
    fn create_replicas(
        &self,
        host_index: u8,
        metadata: &ReplicaMetadata,
        source: DataSource,
        saved_state: Option<SavedState>,
    ) -> PerReplica<Replica> {
        // The volatile replica lives in memory, so it always begins from scratch.
        let options = self.start_options(host_index, metadata, ReplicaKind::Volatile);
        let volatile = begin_empty_replica(options);

        // The durable replica starts from whatever data the host still has.
        let options = self.start_options(host_index, metadata, ReplicaKind::Durable);
        let durable = self.create_durable_replica(host_index, options, source, saved_state);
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
        // An incarnation is one life of a replica, between two losses of data. The state on disk
        // tells us which incarnation has just ended.
        let last_incarnation =
            state_on_disk.as_ref().map_or(NO_INCARNATION, |state| state.author().incarnation);

        // If the node is restored from a backup, we start from the backup instead of the state on
        // disk.
        let saved_state = if source == DataSource::Backup {
            let backup = self.hosts[host_index].disk.backup.as_ref();
            backup.and_then(|bytes| self.decode_snapshot(bytes).ok())
        } else {
            state_on_disk
        };

        // `begin` reuses the saved state only if it is from the last incarnation. An older backup
        // could bring back values that were deleted long ago.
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
            // A restart counter, which lets peers tell this process from the node's earlier
            // processes.
            number: host.start_count,
            members: metadata.member_list.clone(),
            // Earlier processes may have used any timestamp below the saved limit. The replica
            // resumes at the limit, and so never repeats a timestamp.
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
        // The coverage report counts how often a durable replica starts from each source of data.
        match source {
            DataSource::IntactDisk => self.run.coverage.count_situation(Situation::ReplicaResumed),
            // A backup is an old snapshot. Restoring it discards all newer writes, even
            // acknowledged ones, so the checkers must no longer expect the durable replica to have
            // them.
            DataSource::Backup => {
                self.run.coverage.count_situation(Situation::StartedFromOldSnapshot);
                self.record_data_loss(host_index, ReplicaKind::Durable);
            }
            // The disk had rejected an operation, but it has kept everything that was synced
            // before. Writes are acknowledged only after their sync, so no acknowledged write is
            // lost.
            DataSource::FailedDisk => {
                self.run.coverage.count_situation(Situation::StartedFromFailedDisk);
            }
            // The disk is new, or its loss was already recorded when it was erased.
            DataSource::EmptyDisk => {}
        }
    }

    /// Starts a node's process with its in-memory replica and its on-disk replica.
    ///
    /// `last_log_index` is the index of the last log entry that the node found on disk.
    fn start_process(
        &mut self,
        host_index: u8,
        replicas: PerReplica<Replica>,
        last_log_index: u64,
    ) -> Result<(), Violation> {
        // Reset the host's state, which still belongs to the previous process.
        let host = &mut self.hosts[host_index];
        host.cancel_process_events();
        host.disk.queue = DiskQueue::default();
        host.observed = ObservedNode::default();
        host.next_tick.due_us = None;

        // Create the node. Its random seed is derived from the id of this start, so that each
        // restart behaves differently, but a replay of the run behaves the same.
        let start_id = self.current_start_id(host_index);
        let node_seed = self.run.rng_for(start_id).next();
        self.hosts[host_index].node = Some(self.create_node(host_index, replicas, node_seed));
        self.trace_start(host_index, node_seed, last_log_index);

        // Old messages may still be in the network. We deliver some now, to test that they don't
        // confuse the new process. The node's seed also determines which ones arrive.
        self.release_messages_after_restart(host_index, node_seed);

        // The member list may have changed while the node was down, so we send it the newest list.
        self.schedule_delivery_of_newest_member_list(host_index, start_id);
        self.handle_node_outputs(host_index)
    }

    fn release_messages_after_restart(&mut self, host_index: u8, node_seed: u64) {
        // A fault can hold messages back until their receiver restarts, to see whether old messages
        // confuse the new process. If this node's own messages were being held, that ends now.
        self.held_messages.stop_holding(host_index);

        // Deliver messages that were held for this node, with random delays. Inverting the bits
        // gives us a seed that differs from the one that the node uses for its own choices.
        let delivery_seed = !node_seed;
        self.deliver_held_messages(host_index, delivery_seed);
    }

    fn schedule_delivery_of_newest_member_list(&mut self, host_index: u8, start_id: Subject) {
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

        // A node can publish metadata about itself to its peers, but simulated nodes have none.
        let published_metadata = Bytes::new();
        let identity =
            Peer::new(host.member_id(), host.start_count, &address(host_index), published_metadata);
        let mut node = Node::new(identity, rng_seed);

        // The node discovers its peers by contacting a list of addresses. We give it all hosts.
        let contact_addresses = self.hosts.indexes().map(|index| address(index).into());
        node.set_seeds(contact_addresses);

        // Start both replicas, and give the node the list of members that it has saved on disk.
        node.start(ReplicaKind::Volatile, replicas.volatile, now);
        node.start(ReplicaKind::Durable, replicas.durable, now);
        let saved_member_list = &host.disk.metadata.member_list;
        node.set_list(saved_member_list, now);
        node
    }
}

impl HostDisk {
    /// Keeps the storage that a starting node has opened, along with its metadata and its log
    /// offset.
    fn attach_storage(
        &mut self,
        storage: Storage<MemDisk>,
        metadata: ReplicaMetadata,
        log: &ReplicaLog,
    ) {
        self.storage = Some(storage);
        self.metadata = metadata;
        self.log_index_offset = log.index_offset;

        // A request to restore a backup applies only once, and the caller has already carried it
        // out.
        self.should_restore_backup = false;
    }
}

/// Returns true if the deliberate bug `restarted replica uses an old member list` is active.
///
/// The engine leaves saving the member list to its caller. Here the caller is the simulator, so the
/// simulator contains this bug.
fn is_old_member_list_bug_active() -> bool {
    #[cfg(feature = "mutants")]
    return plimsoll::mutant::is_active("restarted replica uses an old member list");
    #[cfg(not(feature = "mutants"))]
    false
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

/// Saves a starting node's state to disk. A node that may have lost data begins a new log.
///
/// In that case, this function also adjusts the index offset in `log`, and clears the disk failure
/// flag in `metadata`.
fn save_start_state(
    storage: &mut Storage<MemDisk>,
    source: DataSource,
    durable_replica: &Replica,
    log: &mut ReplicaLog,
    metadata: &mut ReplicaMetadata,
) -> Result<(), StorageError> {
    // Only a replica with an intact disk continues its old log. Any other begins a new log.
    if source != DataSource::IntactDisk {
        replace_log(storage, durable_replica, log)?;

        // An earlier disk failure could only affect the old log, so we clear the flag.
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
    // The replica starts over, and numbers its changes from the beginning again. Log indexes must
    // never go back, so we add an offset to these numbers that takes them past the end of the old
    // log.
    log.index_offset = log.last_index + 1;

    // The new log begins with a snapshot of the replica.
    let (meta, bytes) = encode_snapshot(replica, log.index_offset);
    storage.save_snapshot(meta, &bytes)?;

    // Write a batch that resets the log. It drops all entries, and makes the log continue directly
    // after the snapshot's position.
    let snapshot_position = (meta.index, meta.term);
    storage.write(&Batch { reset: Some(snapshot_position), ..Batch::default() })?;
    storage.sync()?;

    // Delete the files of the old log.
    storage.compact(meta.index)
}
