//! Disk operations of the replicas: write, sync and save a snapshot.
//!
//! The replicas perform one write at a time. The node saves its metadata first, and then all queued
//! records in one batch. New records wait while a batch is being written and synced. An operation
//! may fail, find the disk full, or be interrupted by a power failure. Even a skipped write draws a
//! fault, so that existing seeds keep producing the same faults.
//!
//! After a failed operation, the node either ends or continues without its durable replica. In both
//! cases, it tries to record the failure on the disk. The next start then uses the remaining data
//! only to begin a new incarnation of the replica, which fetches missing data from other members.

use bytes::Bytes;
use plimsoll::crdt::{MemberList, Replica};
use plimsoll::gossip::ReplicaKind;
use plimsoll::storage::{
    Batch, MemDisk, SnapshotMeta, Storage, StorageError, StorageOptions, StoredEntry,
};

use super::REPLICA_KINDS;
use super::ReplicaProcessEvent;
use super::host::{DiskQueue, ReplicaFolder, UnsyncedBatch};
use super::metadata::ReplicaMetadata;
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::faults::{Fault, FaultKind};
use crate::promises::Violation;
use crate::world::{
    DOWN_MIN_MS, Host, ProcessEvent, RARE_OPERATION_FAULT_FACTOR, SNAPSHOT_DURATION_FACTOR, World,
    write_delay_us,
};

/// Multiplier for the chance of an injected fault during an ordinary disk write.
const NORMAL_FAULT_RATE: u32 = 1;
/// Term of a CRDT replica's log entries if the replica is not running. The log format needs one.
const NO_TERM: u64 = 0;
/// Value of a log entry's `kind` field, which Raft needs and CRDT replicas ignore.
const UNUSED_ENTRY_KIND: u8 = 0;
/// Chance per million that the simulator keeps a snapshot as a backup.
const BACKUP_CHANCE_PER_MILLION: u32 = 300_000;

impl World {
    /// Queues a disk write that reserves more timestamps for a node's writes, if it is running out.
    pub(super) fn queue_higher_timestamp_limit(&mut self, host_index: u8) {
        let now = self.read_clock(host_index);
        let host = &mut self.hosts[host_index];
        let Some(node) = &host.replicas.node else { return };

        // A node uses only timestamps below a limit on its disk, so that it never reuses one after
        // a restart. It asks for a higher limit when its clock gets close to the current one.
        let Some(new_limit) = node.wanted_reservation(now) else { return };
        let metadata = host.replicas.disk.queue_metadata();
        metadata.timestamp_limit = metadata.timestamp_limit.max(new_limit);

        let highest_in_cluster = &mut self.replicas.highest_timestamp_limit;
        *highest_in_cluster = new_limit.max(*highest_in_cluster);
    }

    /// Schedules the next disk write if data is queued and the disk is idle.
    pub(super) fn schedule_replica_write(&mut self, host_index: u8) {
        let host = &mut self.hosts[host_index];
        let disk = &host.replicas.disk;
        let has_queued_data = disk.has_queued_metadata() || !disk.queue.records.is_empty();
        let can_write = host.runs_replicas() && !disk.queue.is_busy && !disk.has_failed();
        if has_queued_data && can_write {
            host.replicas.disk.queue.is_busy = true;
            let delay_us = write_delay_us(host.disk_faults.delay_us);
            self.schedule_for_process(host_index, delay_us, ReplicaProcessEvent::DiskWrite);
        }
    }

    /// Performs a node's next queued disk write. Metadata takes priority over log records.
    pub(super) fn write_to_disk(&mut self, host_index: u8) -> Result<(), Violation> {
        // Decide at random whether this write fails.
        let operation_id = self.run.next_disk_operation(host_index);
        let fault = self.run.draw_disk_fault(host_index, operation_id, NORMAL_FAULT_RATE);

        // The disk may have failed since this write was scheduled.
        let disk = &mut self.hosts[host_index].replicas.disk;
        if disk.has_failed() {
            return Ok(());
        }
        disk.inject_fault(fault);

        // Queued metadata goes before queued log records.
        match disk.queue.metadata.take() {
            Some(metadata) => self.save_metadata(host_index, metadata, fault),
            None => {
                let sync_duration_us = self.run.disk_duration_us(operation_id);
                self.write_records(host_index, sync_duration_us, fault)
            }
        }
    }

    /// Saves a node's timestamp limit and member list to disk, and then passes them to the node.
    fn save_metadata(
        &mut self,
        host_index: u8,
        metadata: ReplicaMetadata,
        injected_fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // No separate sync follows this write, so the disk is free for the next one.
        let disk = &mut self.hosts[host_index].replicas.disk;
        disk.mark_idle();
        if let Err(error) = metadata.save(disk.storage_mut()) {
            return self.handle_replica_storage_error(host_index, &error, injected_fault);
        }
        let has_member_list_changed = disk.metadata.member_list != metadata.member_list;
        disk.metadata = metadata.clone();

        if has_member_list_changed {
            self.run.coverage.count_situation(Situation::ListTaken);
            // Test that messages from before the change do not confuse the node.
            self.deliver_outdated_messages(host_index, &metadata.member_list);
        }
        self.trace_saved_metadata(host_index, &metadata);

        // The node may act on the metadata only now that a crash can no longer undo it.
        self.apply_saved_metadata(host_index, &metadata)
    }

    /// Delivers held-back messages to a node that has just switched to a new member list.
    fn deliver_outdated_messages(&mut self, host_index: u8, new_list: &MemberList) {
        // Each host draws its own delays for the messages.
        let shared_seed = self.rng_for_member_list(new_list.epoch).next();
        let host_seed = shared_seed ^ u64::from(host_index);
        self.deliver_held_messages(host_index, host_seed);
    }

    fn apply_saved_metadata(
        &mut self,
        host_index: u8,
        metadata: &ReplicaMetadata,
    ) -> Result<(), Violation> {
        self.call_replicas(host_index, |node, now| {
            // The saved limit reserves all earlier timestamps for the writes of this node.
            node.reserve(metadata.timestamp_limit);
            node.set_list(&metadata.member_list, now);
        })?;

        // If a member was removed, the node may now consider more writes fully replicated. Check
        // that these writes have really reached all remaining members.
        for replica_kind in REPLICA_KINDS {
            self.check_fully_replicated_writes(host_index, replica_kind)?;
        }
        Ok(())
    }

    /// Appends a node's queued changes to its log on disk, and schedules a disk sync.
    fn write_records(
        &mut self,
        host_index: u8,
        sync_duration_us: u64,
        injected_fault: Option<Fault>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        let Some(&(last_record_number, _)) = host.replicas.disk.queue.records.back() else {
            // There is nothing to write.
            host.replicas.disk.mark_idle();
            return Ok(());
        };
        if let Err(error) = host.append_queued_records_to_log() {
            return self.handle_replica_storage_error(host_index, &error, injected_fault);
        }

        // Schedule the sync. An injected fault may strike only then, so we remember it.
        host.replicas.disk.queue.unsynced =
            Some(UnsyncedBatch { last_record_number, injected_fault });
        let sync_delay_us = sync_duration_us + host.disk_faults.delay_us;
        self.schedule_for_process(host_index, sync_delay_us, ReplicaProcessEvent::DiskSync);

        self.trace_replica_write(host_index, last_record_number);
        Ok(())
    }

    /// Syncs the replicas' folder, and notifies the node that its written records are durable.
    pub(super) fn sync_disk(&mut self, host_index: u8) -> Result<(), Violation> {
        // A disk failure may have discarded the batch since it was written.
        let disk = &mut self.hosts[host_index].replicas.disk;
        let Some(batch) = disk.queue.unsynced.take() else { return Ok(()) };

        // Sync the batch, and preallocate a spare log file if needed.
        let storage = disk.storage_mut();
        if let Err(error) = storage.sync().and_then(|()| storage.make_spare()) {
            return self.handle_replica_storage_error(host_index, &error, batch.injected_fault);
        }
        disk.mark_idle();
        self.trace_disk_sync(host_index, batch.last_record_number);

        // The records are durable now. Notify the node, and the clients that are waiting for them.
        self.call_replicas(host_index, |node, now| {
            node.handle_durable(batch.last_record_number, now)
        })?;
        self.acknowledge_durable_writes(host_index, batch.last_record_number)?;
        self.schedule_snapshot_if_due(host_index);
        Ok(())
    }

    /// Schedules a snapshot of the durable replica if its log has grown too large.
    fn schedule_snapshot_if_due(&mut self, host_index: u8) {
        let host = &mut self.hosts[host_index];
        let queue = &mut host.replicas.disk.queue;
        let is_log_too_large = queue.bytes_since_snapshot > self.run.plan.record_bytes_max;
        if !is_log_too_large || queue.has_scheduled_snapshot {
            return;
        }
        queue.has_scheduled_snapshot = true;

        // Saving a snapshot takes several times as long as the slowest ordinary disk operation.
        let normal_duration_us = SNAPSHOT_DURATION_FACTOR * self.run.plan.disk_us_max;
        let duration_us = normal_duration_us + host.disk_faults.delay_us;
        self.schedule_for_process(host_index, duration_us, ReplicaProcessEvent::SaveSnapshot);
    }

    /// Saves a snapshot of the durable replica, and compacts its log.
    pub(super) fn save_replica_snapshot(&mut self, host_index: u8) -> Result<(), Violation> {
        // Decide at random whether saving fails. Snapshots are rare, so we raise the chance.
        let operation_id = self.run.next_disk_operation(host_index);
        let fault = self.run.draw_disk_fault(host_index, operation_id, RARE_OPERATION_FAULT_FACTOR);

        // The disk may have failed since this snapshot was scheduled.
        let host = &mut self.hosts[host_index];
        if host.replicas.disk.has_failed() {
            return Ok(());
        }
        host.replicas.disk.inject_fault(fault);

        let replica = host.running_replica(ReplicaKind::Durable);
        let (meta, bytes) = encode_snapshot(replica, host.replicas.disk.log_index_offset);
        if let Err(error) = host.replicas.disk.save_snapshot_and_compact_log(meta, &bytes) {
            return self.handle_replica_storage_error(host_index, &error, fault);
        }

        self.maybe_keep_as_backup(host_index, operation_id, bytes);
        self.run.coverage.count_situation(Situation::SnapshotTaken);
        self.trace_saved_snapshot(host_index, meta.index);
        Ok(())
    }

    fn maybe_keep_as_backup(&mut self, host_index: u8, operation_id: Subject, snapshot: Bytes) {
        // Keep some snapshots, so that a later fault can restore the node to an outdated state.
        let mut rng = self.run.rng_for(operation_id);
        if rng.chance(BACKUP_CHANCE_PER_MILLION) {
            self.hosts[host_index].replicas.disk.backup = Some(snapshot);
        }
    }

    /// Handles a failed disk operation: the node restarts, or runs without its disk for a while.
    fn handle_replica_storage_error(
        &mut self,
        host_index: u8,
        error: &StorageError,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        if matches!(error, StorageError::Full(_)) {
            self.hosts[host_index].disk_faults.is_full = true;
        }

        // After a power failure, the node has no chance to react.
        let is_power_failure = fault.is_some_and(|fault| fault.kind == FaultKind::CrashInWrite);
        if is_power_failure {
            return self.restart_after_disk_error(host_index, fault);
        }

        // After any other error, the node stops using its disk.
        self.run.coverage.count_situation(Situation::StorageStopped);
        self.close_storage_and_mark_failure(host_index);

        // Some faults restart the node at once. In the final, fault-free phase of the simulation,
        // the node always restarts, so that it can recover.
        if causes_restart(fault) || self.run.have_faults_ended() {
            return self.restart_after_disk_error(host_index, fault);
        }
        self.run_without_disk_then_crash(host_index, fault)
    }

    fn restart_after_disk_error(
        &mut self,
        host_index: u8,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        self.crash_and_restart(host_index, crash_seed_of(fault), outage_duration_us(fault))
    }

    fn run_without_disk_then_crash(
        &mut self,
        host_index: u8,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        self.stop_durable_replica(host_index);

        // Only a restart brings the durable replica back, so we crash the node after a while.
        let time_until_crash_us = outage_duration_us(fault);
        let crash = ProcessEvent::crash(crash_seed_of(fault), DOWN_MIN_MS);
        self.schedule_for_process(host_index, time_until_crash_us, crash);

        // Until then, the node keeps sending messages.
        self.process_replica_outputs(host_index)
    }

    /// Closes a node's storage after a disk error, and tries to record the failure on the disk.
    fn close_storage_and_mark_failure(&mut self, host_index: u8) {
        // The storage owns the simulated files. Close it to get them back.
        let disk = &mut self.hosts[host_index].replicas.disk;
        let Some(failed_storage) = disk.storage.take() else { return };
        let mut files = failed_storage.into_disk();

        // Leave a flag on disk, so that the restarted node knows that data may be missing.
        try_to_mark_failure(&mut files, &disk.metadata, self.run.plan.storage_options());
        disk.files = Some(files);

        // Discard the queued disk operations, and accept no new ones.
        disk.queue = DiskQueue { is_stopped_by_error: true, ..DiskQueue::default() };
    }

    /// Stops the durable replica of a node whose disk has failed. The volatile replica continues.
    fn stop_durable_replica(&mut self, host_index: u8) {
        let host = &mut self.hosts[host_index];
        host.running_node_mut().stop(ReplicaKind::Durable);

        // Clients whose writes were waiting for the disk never learn the outcome.
        for operation_number in std::mem::take(&mut host.replicas.pending_writes).into_keys() {
            self.replicas.clients.finish_with_unknown_outcome(operation_number);
        }

        self.run.coverage.count_situation(Situation::DurableReplicaStopped);
        self.trace_durable_replica_stop(host_index);
    }
}

impl Host {
    fn append_queued_records_to_log(&mut self) -> Result<(), StorageError> {
        // The log was built for Raft, so each entry needs a term. The durable replica provides a
        // number that stands in for the term.
        let term = self.replica(ReplicaKind::Durable).map_or(NO_TERM, log_term);
        let entries = self.replicas.disk.take_records_as_log_entries(term);
        self.replicas.disk.storage_mut().write(&Batch { entries, ..Batch::default() })
    }
}

impl ReplicaFolder {
    fn take_records_as_log_entries(&mut self, term: u64) -> Vec<StoredEntry> {
        // Each record is a change to the replica. We store it in Raft's log format.
        let records = std::mem::take(&mut self.queue.records);
        let mut entries = Vec::with_capacity(records.len());
        for (record_number, data) in records {
            self.queue.bytes_since_snapshot += data.len() as u64;
            entries.push(StoredEntry {
                index: self.log_index(record_number),
                term,
                data,
                kind: UNUSED_ENTRY_KIND,
                context: Bytes::new(),
            });
        }
        entries
    }

    fn save_snapshot_and_compact_log(
        &mut self,
        meta: SnapshotMeta,
        bytes: &Bytes,
    ) -> Result<(), StorageError> {
        let storage = self.storage_mut();
        storage.save_snapshot(meta, bytes)?;
        storage.compact(meta.index)?;

        // Start counting towards the next snapshot.
        self.queue.has_scheduled_snapshot = false;
        self.queue.bytes_since_snapshot = 0;
        Ok(())
    }
}

/// Encodes a CRDT replica as a snapshot. Returns the snapshot's metadata and its bytes.
///
/// `log_index_offset` converts the number of the replica's last change to a log index.
pub(super) fn encode_snapshot(replica: &Replica, log_index_offset: u64) -> (SnapshotMeta, Bytes) {
    let (last_record_number, bytes) = replica.snapshot();
    let index = log_index_offset + last_record_number;
    (SnapshotMeta { index, term: log_term(replica) }, bytes)
}

/// Returns the term to store in a CRDT replica's log entries, which reuse Raft's format.
fn log_term(replica: &Replica) -> u64 {
    // A replica's incarnation number grows whenever the replica loses data. Like a Raft term, it
    // never decreases.
    replica.author().incarnation.0
}

/// Tries to set the `had_disk_failure` flag in the metadata on disk. Ignores any errors.
fn try_to_mark_failure(files: &mut MemDisk, metadata: &ReplicaMetadata, options: StorageOptions) {
    // A storage rejects all writes after its first error, so we have to open a new one. The disk
    // may well fail again, and there is nothing more that we can do then.
    let Ok((mut storage, _)) = Storage::open(files, options) else { return };
    let marked_metadata = ReplicaMetadata { had_disk_failure: true, ..metadata.clone() };
    _ = marked_metadata.save(&mut storage);
}

/// Returns true if a disk fault restarts the node at once. Otherwise, the node keeps running.
fn causes_restart(injected_fault: Option<Fault>) -> bool {
    // An injected fault has a random seed, whose lowest bit serves as a coin toss. Any other error,
    // such as a full disk, leaves the node running.
    injected_fault.is_some_and(|fault| fault.crash_seed() % 2 == 1)
}

/// Returns how long a node's on-disk replica is unavailable after a disk error, in microseconds.
fn outage_duration_us(injected_fault: Option<Fault>) -> u64 {
    let fault_duration_us = injected_fault.map_or(0, Fault::duration_us);
    fault_duration_us.max(DOWN_MIN_MS * 1_000)
}

/// Returns the random seed that decides which unsynced data survives a fault, or 0 without a fault.
pub(super) const fn crash_seed_of(disk_fault: Option<Fault>) -> u64 {
    match disk_fault {
        Some(fault) => fault.crash_seed(),
        None => 0,
    }
}
