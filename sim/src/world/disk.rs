//! Disk operations of a simulated node: write, sync and save a snapshot.
//!
//! Each operation is an event of its own, so that a crash can happen between any two. While a batch
//! waits for its sync, new writes queue up and form the next batch, like the group commit in
//! production. An operation may fail, find the disk full, or be interrupted by a power failure.

use std::collections::VecDeque;

use plimsoll::raft::{DiskWrite, SavedSnapshot, SnapshotJob};
use plimsoll::storage::{Batch, StorageError};

use super::disk_faults::{DOWN_MIN_MS, RARE_OPERATION_FAULT_FACTOR, is_power_failure};
use super::host::UnsyncedBatch;
use super::{Host, HostIndex, ProcessEvent, World};
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::invariants::Violation;
use crate::trace::EventKind;

/// Reason that a node reports when it stops after a storage failure.
pub(super) const STORAGE_FAILED: &str = "storage failed";
/// Factor that makes disk faults more likely in a node's first write after a start.
///
/// A crash in this write shows whether the start has synced all data that it recovered.
const FIRST_WRITE_FAULT_FACTOR: u32 = 100;
/// Factor that makes disk faults more likely while a node installs a snapshot from the leader.
///
/// The node saves the snapshot and then resets its log, and a crash may occur between the two.
const LEADER_SNAPSHOT_FAULT_FACTOR: u32 = 100;
/// Delay before a write starts on a healthy disk, in microseconds.
const WRITE_DELAY_US: u64 = 30;
/// Saving a snapshot takes this many times as long as a sync.
pub(crate) const SNAPSHOT_DURATION_FACTOR: u64 = 4;

impl World {
    /// Adds a write that a node has requested to the queue of the node's disk.
    pub(super) fn enqueue_disk_write(&mut self, index: HostIndex, write: DiskWrite) {
        let host = &mut self.hosts[index];
        if host.would_overwrite_entries(&write.batch) {
            // Note for the coverage report that a new leader has truncated the node's log.
            self.run.coverage.count_situation(Situation::LogCut);
        }

        // Record when the entries were proposed, to check later that no key expires too early. If
        // the disk queue is full, the entries may have been waiting since it became full.
        let earliest_proposal_us = host.disk_queue.full_since_us.unwrap_or(self.run.now_us);
        let node = host.node.as_ref().expect("only a running node writes");
        let entries = self.checker.raft.record_entries(node, &write.batch, earliest_proposal_us);
        host.disk_queue.push(write, entries, self.run.now_us);
    }

    /// Schedules a node's next disk write if data is waiting and the disk is idle.
    pub(super) fn schedule_disk_write(&mut self, index: HostIndex) {
        let host = &mut self.hosts[index];
        if host.disk_queue.is_busy || host.disk_queue.waiting.is_empty() {
            return;
        }
        host.disk_queue.is_busy = true;
        let delay_us = write_delay_us(host.disk_faults.delay_us);
        self.schedule_for_process(index, delay_us, ProcessEvent::WriteBatch);
    }

    /// Writes the queued log entries of a node as one batch, and schedules the sync of the batch.
    pub(super) fn write_batch(&mut self, index: HostIndex) -> Result<(), Violation> {
        // A random fault may make the disk fail during this write or the next sync.
        let host = &mut self.hosts[index];
        let operation = self.run.next_disk_operation(index);
        let fault = self.run.draw_disk_fault(index, operation, host.next_write_fault_factor());
        host.disk_queue.has_attempted_write = true;

        let Some(write) = take_merged_writes(&mut host.disk_queue.waiting) else {
            host.disk_queue.is_busy = false;
            return Ok(());
        };
        host.arm_disk_fault(fault);
        if let Err(error) = host.write_to_storage(&write) {
            return self.handle_storage_error(index, &error, fault);
        }

        let DiskWrite { number: write_number, batch, .. } = write;
        let last_index = batch.entries.last().map_or(0, |entry| entry.index);
        host.disk_queue.unsynced_batch = Some(UnsyncedBatch { write_number, batch, fault });
        let sync_duration_us = host.disk_faults.delay_us + self.run.disk_duration_us(operation);
        self.schedule_for_process(index, sync_duration_us, ProcessEvent::SyncBatch);

        let event = EventKind::disk_write(write_number, last_index);
        self.run.record_and_hash(Some(index), event, write_fingerprint(write_number, last_index));
        Ok(())
    }

    /// Syncs the log entries that a node has just written, and notifies the node that they are durable.
    pub(super) fn sync_batch(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        if let Err(error) = host.sync_and_preallocate_log_file() {
            let fault = host.disk_queue.unsynced_batch.as_ref().and_then(|unsynced| unsynced.fault);
            return self.handle_storage_error(index, &error, fault);
        }
        host.disk_queue.is_busy = false;
        let Some(synced) = host.disk_queue.unsynced_batch.take() else { return Ok(()) };
        host.durable.record_batch(&synced.batch);

        // Compare the entries that have just become durable with the logs of the other nodes.
        let write_number = synced.write_number;
        let pending = &mut host.disk_queue.entries_to_check;
        while let Some((_, entries)) = pending.pop_front_if(|(number, _)| *number <= write_number) {
            self.checker.raft.check_entries(&entries)?;
        }

        let event = EventKind::Sync { number: write_number };
        self.run.record_and_hash(Some(index), event, write_number);
        self.call_node(index, |node, now| node.handle_persisted(write_number, now))
    }

    /// Schedules the disk write that saves a node's snapshot.
    pub(super) fn schedule_snapshot(&mut self, index: HostIndex, job: SnapshotJob) {
        let host = &mut self.hosts[index];
        host.disk_queue.snapshot_job = Some(job);
        let operation = self.run.next_disk_operation(index);
        let normal_duration_us = SNAPSHOT_DURATION_FACTOR * self.run.disk_duration_us(operation);
        let duration_us = normal_duration_us + host.disk_faults.delay_us;
        self.schedule_for_process(index, duration_us, ProcessEvent::SaveSnapshot);
    }

    /// Saves a snapshot of a node's state machine, and removes the log entries that it replaces.
    pub(super) fn save_snapshot(&mut self, index: HostIndex) -> Result<(), Violation> {
        // A random fault may make the save fail. Snapshots are rare, so they get more faults.
        let fault = self.run.draw_next_disk_fault(index, RARE_OPERATION_FAULT_FACTOR);
        let host = &mut self.hosts[index];
        let Some(job) = host.disk_queue.snapshot_job.take() else { return Ok(()) };
        host.arm_disk_fault(fault);

        let meta = job.meta();
        let bytes = job.encode();
        if let Err(error) = host.storage_mut().save_snapshot(meta, &bytes) {
            return self.handle_storage_error(index, &error, fault);
        }
        host.durable.record_snapshot(meta);
        self.run.coverage.count_situation(Situation::SnapshotTaken);
        let event = EventKind::Snapshot { index: meta.index };
        self.run.record_and_hash(Some(index), event, meta.index);

        // The node keeps the bytes only if it may have to send them to another member.
        let length = bytes.len() as u64;
        let saved = SavedSnapshot { meta, length, bytes: job.needs_bytes(length).then_some(bytes) };
        let now = host.now(self.run.now_us);
        let node = host.node.as_mut().expect("only a running node saves a snapshot");
        let last_obsolete_index = node.handle_snapshot_saved(saved, now);

        // Remove the log entries that the snapshot replaces.
        let compaction = match last_obsolete_index {
            Some(log_index) => host.storage_mut().compact(log_index),
            None => Ok(()),
        };
        if let Err(error) = compaction {
            return self.handle_storage_error(index, &error, fault);
        }
        self.process_outputs(index)
    }

    /// Crashes a node after a disk error or a power failure, and schedules its restart.
    fn handle_storage_error(
        &mut self,
        index: HostIndex,
        error: &StorageError,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // After a disk error, the node stops itself. In a power failure, it has no time to react.
        if !is_power_failure(fault) {
            let node = self.hosts[index].node.as_mut().expect("only a running node writes");
            node.handle_storage_error(STORAGE_FAILED);
            self.run.coverage.count_situation(Situation::StorageStopped);
            self.process_outputs(index)?;
        }
        if matches!(error, StorageError::Full(_)) {
            self.hosts[index].disk_faults.is_full = true;
        }
        self.crash_after_disk_failure(index, fault)
    }

    /// Crashes and restarts a node whose disk has failed or is full.
    pub(super) fn crash_after_disk_failure(
        &mut self,
        index: HostIndex,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        let crash_seed = fault.map_or(0, Fault::crash_seed);
        let down_ms = fault.map_or(DOWN_MIN_MS, |fault| fault.for_ms.max(DOWN_MIN_MS));
        self.crash_and_restart(index, crash_seed, down_ms * 1_000)
    }
}

impl Host {
    /// Returns true if a batch replaces log entries that are already synced or queued.
    fn would_overwrite_entries(&self, batch: &Batch) -> bool {
        let newest_write = self.disk_queue.waiting.back();
        let last_queued = newest_write.and_then(|write| write.batch.entries.last());
        let last_index = last_queued.map_or(self.durable.last_index, |entry| entry.index);
        batch.entries.first().is_some_and(|first| first.index <= last_index)
    }

    /// Returns how many times more likely than usual a disk fault is in the next write.
    fn next_write_fault_factor(&self) -> u32 {
        // Rare and critical writes get more faults, so that the runs test them too.
        let queue = &self.disk_queue;
        let has_snapshot_from_leader =
            queue.waiting.front().is_some_and(|write| write.snapshot.is_some());
        if !queue.has_attempted_write {
            FIRST_WRITE_FAULT_FACTOR
        } else if has_snapshot_from_leader {
            LEADER_SNAPSHOT_FAULT_FACTOR
        } else {
            1
        }
    }

    fn write_to_storage(&mut self, write: &DiskWrite) -> Result<(), StorageError> {
        // A snapshot from the leader must be on disk before the log entries that follow it.
        if let Some((meta, bytes)) = &write.snapshot {
            self.storage_mut().save_snapshot(*meta, bytes)?;
            self.durable.record_snapshot(*meta);
        }
        self.storage_mut().write(&write.batch)
    }

    fn sync_and_preallocate_log_file(&mut self) -> Result<(), StorageError> {
        self.storage_mut().sync()?;
        // Create a spare log file if the log will need one soon.
        self.storage_mut().make_spare()
    }
}

/// Returns the delay before a write begins, in microseconds.
pub(crate) const fn write_delay_us(slow_disk_delay_us: u64) -> u64 {
    // A slow disk delays a sync in full, and a write only by a quarter.
    WRITE_DELAY_US + slow_disk_delay_us / 4
}

/// Hashes a disk write, for the check that two simulations with the same seed are identical.
const fn write_fingerprint(write_number: u64, last_log_index: u64) -> u64 {
    // Shift the index, so that two equal numbers do not cancel each other out.
    const INDEX_SHIFT_BITS: u32 = 20;
    write_number ^ (last_log_index << INDEX_SHIFT_BITS)
}

/// Removes writes from the front of the queue and merges them, so that they share one sync.
fn take_merged_writes(waiting: &mut VecDeque<DiskWrite>) -> Option<DiskWrite> {
    let mut merged = waiting.pop_front()?;
    while let Some(next) = waiting.pop_front() {
        // Snapshots cannot be merged. `join` then hands the write back, for the next batch.
        if let Some(unmerged) = merged.join(next) {
            waiting.push_front(unmerged);
            break;
        }
    }
    Some(merged)
}
