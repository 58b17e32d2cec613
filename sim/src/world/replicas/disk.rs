//! Disk operations of the replicas: write, sync and save a snapshot.
//!
//! The production [`Persister`](plimsoll::gossip::folder::Persister) decides what to save. Each step
//! of its commands is an event, which may fail, find the disk full, or be interrupted by a power
//! failure.
//!
//! After a failed operation, the node either ends or continues without its durable replica. In both
//! cases, it tries to record the failure on the disk. The next start then uses the remaining data
//! only to begin a new incarnation of the replica, which fetches missing data from other members.

use plimsoll::gossip::ReplicaKind;
use plimsoll::gossip::folder::{DiskCommand, DiskEvent, LogWrite, Progress};
use plimsoll::storage::StorageError;

use super::ReplicaPart;
use crate::coverage::Situation;
use crate::faults::{Fault, FaultKind};
use crate::promises::{Violation, check_record_is_synced};
use crate::replica_workload::REPLICA_KINDS;
use crate::trace::EventKind;
use crate::world::disk_faults::{
    DOWN_MIN_MS, RARE_OPERATION_FAULT_FACTOR, SNAPSHOT_DURATION_FACTOR, write_delay_us,
};
use crate::world::events::{ProcessEvent, ReplicaProcessEvent};
use crate::world::host::replicas::DiskQueue;
use crate::world::run::HashedEvent;

/// Multiplier for the chance of an injected fault during an ordinary disk write.
const NORMAL_FAULT_RATE: u32 = 1;
/// Chance per million that the simulator keeps a snapshot as a backup.
const BACKUP_CHANCE_PER_MILLION: u32 = 300_000;

impl ReplicaPart<'_> {
    /// Lets the persister save a node's new records, and reserve timestamps before they run out.
    pub(super) fn queue_changes_for_disk(&mut self, host_index: u8) {
        let now = self.read_clock(host_index);
        let replicas = &mut self.hosts[host_index].replicas;
        let Some(node) = &mut replicas.node else { return };
        let persister = replicas.disk.persister_mut();
        if !persister.is_saving_timestamp_limit()
            && let Some(wanted) = node.wanted_reservation(now)
        {
            let new_limit = persister.reserve_timestamps(wanted, now);
            let highest_in_cluster = &mut self.replicas.highest_timestamp_limit;
            *highest_in_cluster = new_limit.max(*highest_in_cluster);
        }
        persister.save_changes(node);
    }

    /// Schedules the next disk command if one is queued and the disk is idle.
    pub(super) fn schedule_replica_write(&mut self, host_index: u8) {
        let host = &mut self.hosts[host_index];
        let disk = &host.replicas.disk;
        let can_write = host.runs_replicas() && !disk.queue.is_busy && !disk.has_failed();
        if can_write && disk.persister().has_commands() {
            host.replicas.disk.queue.is_busy = true;
            let delay_us = write_delay_us(host.disk_faults.delay_us);
            self.run.schedule_for_process(host_index, delay_us, ReplicaProcessEvent::DiskWrite);
        }
    }

    /// Executes a node's next disk command, or its first step.
    pub(super) fn write_to_disk(&mut self, host_index: u8) -> Result<(), Violation> {
        // The disk may have failed since this write was scheduled.
        let disk = &mut self.hosts[host_index].replicas.disk;
        if disk.has_failed() {
            return Ok(());
        }
        match disk.persister_mut().poll_command().expect("a command was queued") {
            DiskCommand::SaveMetadata(metadata) => {
                let fault = self.run.draw_next_disk_fault(host_index, NORMAL_FAULT_RATE);
                disk.inject_fault(fault);
                disk.queue.is_busy = false;
                let saved = metadata.save(disk.storage_mut());
                let result = saved.map(|()| DiskEvent::MetadataSaved(metadata));
                self.handle_disk_result(host_index, result, fault)
            }
            DiskCommand::Write(write) => self.write_log(host_index, write),
            DiskCommand::SaveSnapshot(source) => {
                disk.queue.snapshot_job = Some(source);
                disk.queue.is_busy = false;
                let duration_us = SNAPSHOT_DURATION_FACTOR * self.run.plan.disk_us_max
                    + self.hosts[host_index].disk_faults.delay_us;
                self.run.schedule_for_process(
                    host_index,
                    duration_us,
                    ReplicaProcessEvent::SaveSnapshot,
                );
                self.schedule_replica_write(host_index);
                Ok(())
            }
        }
    }

    /// Writes a change to a node's log, and schedules its sync.
    fn write_log(&mut self, host_index: u8, write: LogWrite) -> Result<(), Violation> {
        if matches!(write, LogWrite::ReplaceLog(_)) {
            self.save_replica_snapshot(host_index)?;
        }
        // A failure of that older snapshot has closed the storage.
        let host = &mut self.hosts[host_index];
        let disk = &mut host.replicas.disk;
        if disk.storage.is_none() {
            return Ok(());
        }

        let operation_id = self.run.next_disk_operation(host_index);
        let fault = self.run.draw_disk_fault(host_index, operation_id, NORMAL_FAULT_RATE);
        disk.inject_fault(fault);
        let unsynced = match write.write_to(disk.storage_mut()) {
            Ok(unsynced) => unsynced,
            Err(error) => return self.handle_replica_storage_error(host_index, &error, fault),
        };
        let last_index = unsynced.last_index();
        let event = EventKind::disk_write(last_index, last_index);
        self.run.record_and_hash(Some(host_index), event, last_index);

        // An injected fault may strike only in the sync, so we remember it.
        disk.queue.unsynced = Some((unsynced, fault));
        let sync_delay_us = self.run.disk_duration_us(operation_id) + host.disk_faults.delay_us;
        self.run.schedule_for_process(host_index, sync_delay_us, ReplicaProcessEvent::DiskSync);
        Ok(())
    }

    /// Syncs the change that a node has written to its log.
    pub(super) fn sync_disk(&mut self, host_index: u8) -> Result<(), Violation> {
        // A disk failure may have discarded the change since it was written.
        let disk = &mut self.hosts[host_index].replicas.disk;
        let Some((unsynced, fault)) = disk.queue.unsynced.take() else { return Ok(()) };
        disk.queue.is_busy = false;
        let last_index = unsynced.last_index();
        let result = unsynced.sync(disk.storage_mut());
        if result.is_ok() {
            self.run.trace_disk_sync(host_index, last_index);
        }
        self.handle_disk_result(host_index, result, fault)
    }

    /// Ends the snapshot that a node is saving in the background, if any, and compacts its log.
    pub(super) fn save_replica_snapshot(&mut self, host_index: u8) -> Result<(), Violation> {
        let disk = &mut self.hosts[host_index].replicas.disk;
        let Some(source) = disk.queue.snapshot_job.take() else { return Ok(()) };
        let operation_id = self.run.next_disk_operation(host_index);
        let fault = self.run.draw_disk_fault(host_index, operation_id, RARE_OPERATION_FAULT_FACTOR);
        disk.inject_fault(fault);

        // Keep some snapshots, so that a later fault can restore the node to an outdated state.
        if self.run.rng_for(operation_id).chance(BACKUP_CHANCE_PER_MILLION) {
            disk.backup = Some(source.replica.snapshot().1);
        }
        let storage = disk.storage_mut();
        let saved = source.save(&mut storage.borrowed_snapshot_saver());
        let result = saved.and_then(|saved| saved.compact_log(storage));
        self.handle_disk_result(host_index, result, fault)
    }

    /// Passes the end of a disk command to the persister, and acknowledges the durable writes.
    fn handle_disk_result(
        &mut self,
        host_index: u8,
        result: Result<DiskEvent, StorageError>,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        let event = match result {
            Ok(event) => event,
            Err(error) => return self.handle_replica_storage_error(host_index, &error, fault),
        };
        if let DiskEvent::SnapshotSaved(saved) | DiskEvent::LogReplaced(saved) = &event {
            self.run.coverage.count_situation(Situation::SnapshotTaken);
            self.run.trace_saved_snapshot(host_index, saved.meta.index);
        } else if let DiskEvent::MetadataSaved(metadata) = &event {
            let event = EventKind::Detail("has saved its clock range and member list");
            self.run.record_and_hash(Some(host_index), event, metadata.reserved_until.0);
        }

        let now = self.read_clock(host_index);
        let replicas = &mut self.hosts[host_index].replicas;
        let node = replicas.node.as_mut().expect("only a running node writes");
        let synced_index = match &event {
            DiskEvent::RecordsSaved { last_index } => *last_index,
            DiskEvent::LogReplaced(snapshot) => snapshot.meta.index,
            _ => 0,
        };
        let progress = replicas.disk.persister_mut().handle_event(event, node, now);
        if let Progress::RecordsDurable(record) = progress {
            let synced = synced_index.saturating_sub(replicas.disk.log_index_offset);
            check_record_is_synced(host_index, record, synced)?;
        }
        if progress == (Progress::MetadataInUse { is_list_new: true }) {
            // Test that messages from before the change do not confuse the node.
            self.run.coverage.count_situation(Situation::ListTaken);
            let epoch = replicas.disk.list_epoch();
            let seed = self.rng_for_member_list(epoch).next() ^ u64::from(host_index);
            self.deliver_held_messages(host_index, seed);
        }
        self.process_replica_outputs(host_index)?;

        match progress {
            Progress::RecordsDurable(record) => self.acknowledge_durable_writes(host_index, record),
            // If a member was removed, the node may now consider more writes fully replicated.
            // Check that these writes have really reached all remaining members.
            Progress::MetadataInUse { .. } => REPLICA_KINDS
                .into_iter()
                .try_for_each(|kind| self.check_fully_replicated_writes(host_index, kind)),
            Progress::ReplicaStarted | Progress::LogCompacted => Ok(()),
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
            self.restart_after_disk_error(host_index, fault);
            return Ok(());
        }

        // After any other error, the node stops using its disk.
        self.run.coverage.count_situation(Situation::StorageStopped);
        self.close_storage_and_mark_failure(host_index);

        // Some faults restart the node at once. In the final, fault-free phase of the simulation,
        // the node always restarts, so that it can recover.
        if causes_restart(fault) || self.run.have_faults_ended {
            self.restart_after_disk_error(host_index, fault);
            return Ok(());
        }
        self.run_without_disk_then_crash(host_index, fault)
    }

    fn restart_after_disk_error(&mut self, host_index: u8, fault: Option<Fault>) {
        self.crash(host_index, crash_seed_of(fault), Some(outage_duration_us(fault)));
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
        self.run.schedule_for_process(host_index, time_until_crash_us, crash);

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
        _ = disk
            .persister()
            .metadata_on_disk()
            .mark_failed(&mut files, self.run.plan.storage_options());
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
        self.run.record_text(
            Some(host_index),
            "stops its durable replica after a disk failure",
            HashedEvent::ReplicaStop as u64,
        );
    }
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
