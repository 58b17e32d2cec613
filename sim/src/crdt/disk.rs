//! Disk operations of a simulated CRDT node: write, sync and save a snapshot.
//!
//! The disk performs one operation at a time. The node saves its metadata first, and then all queued
//! records in one batch. New records wait while a batch is being written and synced. An operation
//! may fail, find the disk full, or be interrupted by a power failure.
//!
//! After a failed operation, the node either ends or continues without its durable replica. In both
//! cases, it tries to record the failure on the disk. The next start then uses the remaining data
//! only to begin a new incarnation of the replica, which fetches missing data from other members.

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::crdt::Replica;
use plimsoll::gossip::ReplicaKind;
use plimsoll::storage::{Batch, SnapshotMeta, Storage, StorageError, StoredEntry};

use super::events::ProcessEvent;
use super::host::{DiskQueue, UnsyncedBatch};
use super::metadata::ReplicaMetadata;
use super::{CrdtWorld, REPLICA_KINDS};
use crate::coverage::Situation;
use crate::faults::{Fault, FaultKind};
use crate::invariants::Violation;
use crate::trace::EventKind;
use crate::world::{
    DOWN_MIN_MS, HashedEvent, RARE_OPERATION_FAULT_FACTOR, SNAPSHOT_DURATION_FACTOR,
    arm_disk_fault, write_delay_us,
};

/// Multiplier for the fault rates of an ordinary disk write. Snapshots have a greater multiplier.
const WRITE_FAULT_RATE_FACTOR: u32 = 1;
/// Multiplier for the fault rates of a snapshot. Snapshots are rare, and would otherwise seldom fail.
const SNAPSHOT_FAULT_RATE_FACTOR: u32 = RARE_OPERATION_FAULT_FACTOR;
/// Placeholder for the `kind` field of a stored log entry, which only Raft uses.
const UNUSED_ENTRY_KIND: u8 = 0;
/// Chance per million that the simulator keeps a snapshot as a backup.
const BACKUP_PER_MILLION: u32 = 300_000;

impl CrdtWorld {
    /// Queues a disk write that raises a node's timestamp limit, if the node is about to reach the limit.
    ///
    /// A node uses only timestamps below the limit on its disk, so that a restart never reuses one.
    pub(super) fn queue_higher_timestamp_limit(&mut self, host_index: u8) {
        let now = self.read_clock(host_index);
        let host = &mut self.hosts[host_index];
        let Some(node) = &host.node else { return };
        let Some(wanted_until) = node.wanted_reservation(now) else { return };

        let metadata = host.disk.queue_metadata();
        metadata.timestamp_limit = metadata.timestamp_limit.max(wanted_until);
        self.highest_timestamp_limit = self.highest_timestamp_limit.max(wanted_until);
    }

    /// Schedules the next disk write if data is queued and the disk is idle.
    pub(super) fn schedule_disk_write(&mut self, host_index: u8) {
        let host = &mut self.hosts[host_index];
        let queue = &host.disk.queue;
        let has_data = queue.metadata.is_some() || !queue.records.is_empty();
        if !has_data || queue.is_busy || queue.is_stopped_by_error || !host.is_up() {
            return;
        }
        host.disk.queue.is_busy = true;
        let delay_us = write_delay_us(host.disk.extra_delay_us);
        self.schedule_for_process(host_index, delay_us, ProcessEvent::DiskWrite);
    }

    /// Writes a node's queued metadata to its disk, or else its queued log records.
    pub(super) fn write_to_disk(&mut self, host_index: u8) -> Result<(), Violation> {
        let operation_id = self.run.next_disk_operation(host_index);
        let fault = self.run.draw_disk_fault(host_index, operation_id, WRITE_FAULT_RATE_FACTOR);

        // The storage is closed if the disk has failed earlier.
        let disk = &mut self.hosts[host_index].disk;
        let Some(storage) = &mut disk.storage else { return Ok(()) };
        if let Some(fault) = fault {
            arm_disk_fault(storage.disk_mut(), fault);
        }
        match disk.queue.metadata.take() {
            Some(metadata) => self.save_metadata(host_index, metadata, fault),
            None => {
                let sync_duration_us = self.run.disk_duration_us(operation_id);
                self.write_records(host_index, sync_duration_us, fault)
            }
        }
    }

    /// Saves a node's member list and timestamp limit, and then lets the node use both.
    fn save_metadata(
        &mut self,
        host_index: u8,
        metadata: ReplicaMetadata,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        let disk = &mut self.hosts[host_index].disk;
        disk.queue.is_busy = false;
        let storage = disk.storage.as_mut().expect("the storage is open");
        if let Err(error) = metadata.save(storage) {
            return self.handle_storage_error(host_index, &error, fault);
        }
        let has_member_list_changed = disk.metadata.member_list != metadata.member_list;
        disk.metadata = metadata.clone();

        if has_member_list_changed {
            self.handle_new_member_list(host_index, metadata.member_list.epoch);
        }
        self.trace_saved_metadata(host_index, &metadata);

        // The metadata is durable, so the node may now use the new member list, and reserve the
        // timestamps up to the new limit for its writes.
        self.call_node(host_index, |node, now| {
            node.reserve(metadata.timestamp_limit);
            node.set_list(&metadata.member_list, now);
        })?;
        for replica_kind in REPLICA_KINDS {
            self.check_fully_replicated_writes(host_index, replica_kind)?;
        }
        Ok(())
    }

    /// Reacts to a node's new member list by delivering old messages that were held back for the node.
    fn handle_new_member_list(&mut self, host_index: u8, epoch: u64) {
        // Note for the coverage report that a replica has received a newer member list.
        self.run.coverage.count_situation(Situation::ListTaken);

        // Outdated messages must not confuse the node. Each host draws its own delays for them.
        let shared_seed = self.rng_for_member_list(epoch).next();
        let host_seed = shared_seed ^ u64::from(host_index);
        self.deliver_held_messages(host_index, host_seed);
    }

    fn trace_saved_metadata(&mut self, host_index: u8, metadata: &ReplicaMetadata) {
        let trace_text = EventKind::Detail("has saved its clock range and member list");
        let UnixMillis(fingerprint) = metadata.timestamp_limit;
        self.run.record_and_hash(Some(host_index), trace_text, fingerprint);
    }

    /// Appends all queued records of the durable replica to the log, and schedules their sync.
    fn write_records(
        &mut self,
        host_index: u8,
        sync_duration_us: u64,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        let incarnation = host.replica(ReplicaKind::Durable).map_or(0, incarnation_number);
        let disk = &mut host.disk;
        let records = std::mem::take(&mut disk.queue.records);
        let Some(&(last_record_number, _)) = records.back() else {
            disk.queue.is_busy = false;
            return Ok(());
        };

        // The storage is a Raft log, so each record becomes a log entry. The replica's incarnation,
        // which grows whenever the replica loses data, serves as the term.
        let mut entries = Vec::with_capacity(records.len());
        for (number, data) in records {
            disk.queue.bytes_since_snapshot += data.len() as u64;
            let index = disk.log_index(number);
            entries.push(StoredEntry {
                index,
                term: incarnation,
                kind: UNUSED_ENTRY_KIND,
                context: Bytes::new(),
                data,
            });
        }
        let storage = disk.storage.as_mut().expect("the storage is open");
        if let Err(error) = storage.write(&Batch { entries, ..Batch::default() }) {
            return self.handle_storage_error(host_index, &error, fault);
        }
        disk.queue.unsynced = Some(UnsyncedBatch { last_record_number, fault });

        let last_log_index = disk.log_index(last_record_number);
        let sync_delay_us = sync_duration_us + disk.extra_delay_us;
        self.schedule_for_process(host_index, sync_delay_us, ProcessEvent::DiskSync);

        let event = EventKind::disk_write(last_record_number, last_log_index);
        self.run.record_and_hash(Some(host_index), event, last_record_number);
        Ok(())
    }

    /// Syncs the written records and reports them to the node as durable.
    pub(super) fn sync_disk(&mut self, host_index: u8) -> Result<(), Violation> {
        let disk = &mut self.hosts[host_index].disk;
        let Some(storage) = &mut disk.storage else { return Ok(()) };
        let Some(batch) = disk.queue.unsynced.take() else { return Ok(()) };

        // Sync the batch. Then create the next file of the log in advance, as a spare.
        if let Err(error) = storage.sync().and_then(|()| storage.make_spare()) {
            return self.handle_storage_error(host_index, &error, batch.fault);
        }
        disk.queue.is_busy = false;

        let last_durable = batch.last_record_number;
        let synced = EventKind::Sync { number: last_durable };
        self.run.record_and_hash(Some(host_index), synced, last_durable);
        self.call_node(host_index, |node, now| node.handle_durable(last_durable, now))?;
        self.acknowledge_durable_writes(host_index, last_durable)?;
        self.schedule_snapshot_if_due(host_index);
        Ok(())
    }

    /// Schedules a snapshot of the durable replica if its log has grown too large.
    fn schedule_snapshot_if_due(&mut self, host_index: u8) {
        let disk = &mut self.hosts[host_index].disk;

        // The limit applies to all records since the last snapshot together.
        let snapshot_threshold_bytes = self.run.plan.record_bytes_max;
        let is_due = disk.queue.bytes_since_snapshot > snapshot_threshold_bytes;
        if !is_due || disk.queue.has_scheduled_snapshot {
            return;
        }
        disk.queue.has_scheduled_snapshot = true;
        let duration_us =
            SNAPSHOT_DURATION_FACTOR * self.run.plan.disk_us_max + disk.extra_delay_us;
        self.schedule_for_process(host_index, duration_us, ProcessEvent::SaveSnapshot);
    }

    /// Saves a snapshot of the durable replica, and compacts the log.
    pub(super) fn save_snapshot(&mut self, host_index: u8) -> Result<(), Violation> {
        let operation_id = self.run.next_disk_operation(host_index);
        let fault = self.run.draw_disk_fault(host_index, operation_id, SNAPSHOT_FAULT_RATE_FACTOR);

        // The storage and the durable replica are gone if the disk has failed earlier.
        let host = &mut self.hosts[host_index];
        let Some(storage) = &mut host.disk.storage else { return Ok(()) };
        let node = host.node.as_ref().expect("the node is up");
        let Some(replica) = node.replica(ReplicaKind::Durable) else { return Ok(()) };

        // An injected fault makes one of the following disk accesses fail.
        if let Some(fault) = fault {
            arm_disk_fault(storage.disk_mut(), fault);
        }
        let (meta, bytes) = encode_snapshot(replica, host.disk.log_index_offset);
        let result = storage.save_snapshot(meta, &bytes).and_then(|()| storage.compact(meta.index));
        if let Err(error) = result {
            return self.handle_storage_error(host_index, &error, fault);
        }
        host.disk.queue.has_scheduled_snapshot = false;
        host.disk.queue.bytes_since_snapshot = 0;

        // Keep some snapshots, so that a later fault can restore the node to an outdated state.
        let should_keep_backup = self.run.rng_for(operation_id).chance(BACKUP_PER_MILLION);
        if should_keep_backup {
            host.disk.backup = Some(bytes);
        }
        self.run.coverage.count_situation(Situation::SnapshotTaken);
        let saved = EventKind::Snapshot { index: meta.index };
        self.run.record_and_hash(Some(host_index), saved, meta.index);
        Ok(())
    }

    /// Handles a failed disk operation: the node crashes, or continues with only its in-memory replica.
    fn handle_storage_error(
        &mut self,
        host_index: u8,
        error: &StorageError,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        if matches!(error, StorageError::Full(_)) {
            self.hosts[host_index].disk.is_full = true;
        }

        // Without power, the node has no chance to close its storage.
        let is_power_failure = fault.is_some_and(|fault| fault.kind == FaultKind::CrashInWrite);
        if !is_power_failure {
            self.run.coverage.count_situation(Situation::StorageStopped);
            self.close_storage_and_mark_failure(host_index);
        }

        // Half of the injected faults (those with an odd seed) crash the node at once. An error
        // without an injected fault, for example a full disk, has the seed 0.
        let crash_seed = crash_seed_of(fault);
        let is_crash_chosen = crash_seed % 2 == 1;
        let down_us = fault.map_or(0, |fault| fault.for_ms).max(DOWN_MIN_MS) * 1_000;
        if is_power_failure || is_crash_chosen || self.run.is_healed {
            self.crash_and_restart(host_index, crash_seed, down_us);
            return Ok(());
        }

        // Otherwise the node runs without its durable replica for a while, and crashes later.
        self.stop_durable_replica(host_index);
        let crash = ProcessEvent::Crash { crash_seed, down_ms: DOWN_MIN_MS };
        self.schedule_for_process(host_index, down_us, crash);
        self.process_outputs(host_index)
    }

    /// Closes a node's storage after a disk error, and tries to save a flag that data may be missing.
    fn close_storage_and_mark_failure(&mut self, host_index: u8) {
        let disk = &mut self.hosts[host_index].disk;
        let Some(failed_storage) = disk.storage.take() else { return };
        let mut files = failed_storage.into_disk();

        // Warn the next start that data may be missing. The failed storage rejects all writes, so
        // this needs a newly opened storage.
        if let Ok((mut storage, _)) = Storage::open(&mut files, self.run.plan.storage_options()) {
            let metadata = ReplicaMetadata { may_lack_data: true, ..disk.metadata.clone() };
            // Ignore errors: the disk may reject this write too.
            _ = metadata.save(&mut storage);
        }
        disk.files = Some(files);

        // Discard the queued operations. The running process no longer uses the disk.
        disk.queue = DiskQueue { is_stopped_by_error: true, ..DiskQueue::default() };
    }

    /// Stops the durable replica of a node whose disk has failed. The volatile replica continues.
    fn stop_durable_replica(&mut self, host_index: u8) {
        self.run.coverage.count_situation(Situation::DurableReplicaStopped);
        let host = &mut self.hosts[host_index];
        let node = host.node.as_mut().expect("the node is up");
        node.stop(ReplicaKind::Durable);

        // Clients that wait for the disk get no response.
        for operation_number in std::mem::take(&mut host.pending_writes).into_keys() {
            self.clients.finish_with_unknown_outcome(operation_number);
        }
        let text = "stops its durable replica after a disk failure";
        let fingerprint = HashedEvent::ReplicaStop as u64;
        self.run.record_text(Some(host_index), text, fingerprint);
    }
}

/// Encodes a replica as a snapshot, and returns the snapshot's log position and bytes.
pub(super) fn encode_snapshot(replica: &Replica, log_index_offset: u64) -> (SnapshotMeta, Bytes) {
    let (last_record_number, bytes) = replica.snapshot();
    let index = log_index_offset + last_record_number;
    (SnapshotMeta { index, term: incarnation_number(replica) }, bytes)
}

/// Returns a replica's incarnation number, which grows each time the replica loses data.
///
/// The log stores this number in place of a Raft term.
fn incarnation_number(replica: &Replica) -> u64 {
    // Like a Raft term, the incarnation only grows: it changes when the replica has lost data.
    replica.author().incarnation.0
}

/// Returns the seed that decides which unsynced data survives a disk fault, or 0 without a fault.
pub(super) const fn crash_seed_of(disk_fault: Option<Fault>) -> u64 {
    match disk_fault {
        Some(fault) => fault.crash_seed(),
        None => 0,
    }
}
