//! Disk operations of a Raft member: write, sync and save a snapshot.
//!
//! Each operation is an event of its own, so that a crash can happen between any two. While a batch
//! waits for its sync, new writes queue up and form the next batch ([`DiskWork::pop_merged`]).
//! An operation may fail, find the disk full, or be interrupted by a power failure.

use plimsoll::raft::disk::DiskWork;
use plimsoll::raft::{DiskWrite, SnapshotJob};
use plimsoll::storage::{Batch, StorageError};

use super::RaftPart;
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::promises::{STORAGE_FAILED, Violation, check_one_snapshot};
use crate::trace::EventKind;
use crate::world::disk_faults::{
    DOWN_MIN_MS, RARE_OPERATION_FAULT_FACTOR, SNAPSHOT_DURATION_FACTOR, is_power_failure,
    write_delay_us,
};
use crate::world::events::{HostIndex, RaftProcessEvent};
use crate::world::host::Host;
use crate::world::host::raft::UnsyncedBatch;

/// Factor that makes disk faults more likely in a node's first write after it starts.
///
/// An early power failure reveals a node that forgets to sync the data it has read at startup.
const FIRST_WRITE_FAULT_FACTOR: u32 = 100;
/// Factor that makes disk faults more likely while a node installs a snapshot from the leader.
///
/// The node saves the snapshot and then resets its log, and a crash may occur between the two.
const LEADER_SNAPSHOT_FAULT_FACTOR: u32 = 100;

impl RaftPart<'_> {
    /// Adds a write that a node has requested to the queue of the node's disk.
    pub(super) fn enqueue_disk_write(&mut self, host_index: HostIndex, write: DiskWrite) {
        let host = &mut self.hosts[host_index];

        // For test coverage, count the case in which a new leader truncates the node's log.
        if host.would_overwrite_entries(&write.batch) {
            self.run.coverage.count_situation(Situation::LogCut);
        }

        // Give the entries to the invariant checker. It also needs the time of their proposal,
        // because a key's time to live starts then.
        let earliest_proposal_us = host.raft.disk_queue.earliest_proposal_us(self.run.now_us);
        let node = host.raft.node.as_ref().expect("only a running node writes");
        let entry_hashes =
            self.raft.checker.raft.record_entries(node, &write.batch, earliest_proposal_us);

        // Keep the entries' hashes with the write, to check them after the sync.
        host.raft.disk_queue.push(write, entry_hashes, self.run.now_us);
    }

    /// Schedules a node's next disk write if data is waiting and the disk is idle.
    pub(super) fn schedule_disk_write(&mut self, host_index: HostIndex) {
        let host = &mut self.hosts[host_index];
        if host.raft.disk_queue.is_busy || host.raft.disk_queue.waiting.is_empty() {
            return;
        }
        host.raft.disk_queue.is_busy = true;
        let delay_us = write_delay_us(host.disk_faults.delay_us);
        self.run.schedule_for_process(host_index, delay_us, RaftProcessEvent::WriteBatch);
    }

    /// Writes the queued log entries of a node as one batch, and schedules the sync of the batch.
    pub(super) fn write_batch(&mut self, host_index: HostIndex) -> Result<(), Violation> {
        // Decide at random how long the sync of this batch takes, and whether the disk fails.
        let (sync_duration_us, fault) = self.draw_sync_duration_and_fault(host_index);

        // Merge the waiting writes into one batch. If the queue is empty, the disk becomes idle.
        let host = &mut self.hosts[host_index];
        let Some(DiskWork::Write(write)) = DiskWork::pop_merged(&mut host.raft.disk_queue.waiting)
        else {
            host.raft.disk_queue.is_busy = false;
            return Ok(());
        };

        host.inject_disk_fault(fault);
        let storage = host.raft.storage.as_mut().expect("a running process has a storage");
        let durable = &mut host.raft.durable;
        if let Err(error) = write.write_to(storage, |snapshot| durable.record_snapshot(snapshot)) {
            return self.handle_storage_error(host_index, &error, fault);
        }
        let last_log_index = write.batch.entries.last().map_or(0, |entry| entry.index);
        let event = EventKind::disk_write(write.number, last_log_index);
        // Shift the index, so that two equal numbers do not cancel each other out.
        let fingerprint = write.number ^ (last_log_index << 20);
        self.run.record_and_hash(Some(host_index), event, fingerprint);

        // The sync is a separate event, so that a crash can come between the write and the sync.
        host.raft.disk_queue.unsynced_batch = Some(UnsyncedBatch { write, fault });
        self.run.schedule_for_process(host_index, sync_duration_us, RaftProcessEvent::SyncBatch);
        Ok(())
    }

    /// Decides at random how long a node's next log sync takes, and whether its disk fails.
    ///
    /// Returns the duration in microseconds, and the fault or None.
    fn draw_sync_duration_and_fault(&mut self, host_index: HostIndex) -> (u64, Option<Fault>) {
        // The operation's id seeds both random choices, so that they're repeatable.
        let operation_id = self.run.next_disk_operation(host_index);

        // Critical writes, such as the first one after a start, get a higher fault rate.
        let host = &mut self.hosts[host_index];
        let rate_factor = host.next_write_fault_factor();
        host.raft.disk_queue.has_attempted_write = true;
        let fault = self.run.draw_disk_fault(host_index, operation_id, rate_factor);

        let slow_disk_delay_us = host.disk_faults.delay_us;
        let sync_duration_us = self.run.disk_duration_us(operation_id) + slow_disk_delay_us;
        (sync_duration_us, fault)
    }

    /// Syncs the log entries that a node has just written, and notifies the node.
    pub(super) fn sync_batch(&mut self, host_index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        let unsynced = host.raft.disk_queue.unsynced_batch.as_ref().expect("a batch was written");
        let (write, fault) = (&unsynced.write, unsynced.fault);

        // The sync may fail, for example because we injected a fault when we wrote the batch.
        let storage = host.raft.storage.as_mut().expect("a running process has a storage");
        let result = write.sync(storage).and_then(|number| storage.make_spare().map(|()| number));
        let last_synced_write = match result {
            Ok(number) => number,
            Err(error) => return self.handle_storage_error(host_index, &error, fault),
        };

        // From now on, the batch must survive every crash.
        host.raft.durable.record_batch(&write.batch);
        host.raft.disk_queue.unsynced_batch = None;
        host.raft.disk_queue.is_busy = false;

        // The batch combines several numbered writes. Check that the log entries of each write
        // match those on the other nodes.
        while let Some(entries) = host.raft.disk_queue.pop_synced_entries(last_synced_write) {
            self.raft.checker.raft.check_entries(&entries)?;
            host.raft.observer.record_sync();
        }

        self.run.trace_disk_sync(host_index, last_synced_write);
        self.call_node(host_index, |node, now| node.handle_persisted(last_synced_write, now))
    }

    /// Schedules the disk write that saves a node's snapshot.
    pub(super) fn schedule_snapshot(&mut self, host_index: HostIndex, job: SnapshotJob) {
        let host = &mut self.hosts[host_index];
        host.raft.disk_queue.snapshot_job = Some(job);
        host.raft.disk_queue.commands_since_snapshot = 0;
        let operation = self.run.next_disk_operation(host_index);
        let normal_duration_us = SNAPSHOT_DURATION_FACTOR * self.run.disk_duration_us(operation);
        let wait_us = host.disk_faults.saves_resume_us.saturating_sub(self.run.now_us);
        let duration_us = wait_us + normal_duration_us + host.disk_faults.delay_us;
        self.run.schedule_for_process(host_index, duration_us, RaftProcessEvent::SaveSnapshot);
    }

    /// Saves a snapshot of a node's state machine, and removes the log entries that it replaces.
    pub(super) fn save_snapshot(&mut self, host_index: HostIndex) -> Result<(), Violation> {
        // A random fault may hit any of the disk operations below.
        let fault = self.run.draw_next_disk_fault(host_index, RARE_OPERATION_FAULT_FACTOR);
        let host = &mut self.hosts[host_index];
        let Some(job) = host.raft.disk_queue.snapshot_job.take() else { return Ok(()) };
        host.inject_disk_fault(fault);

        // Save the snapshot. From then on, it must survive every crash.
        let meta = job.meta();
        let saved = match job.save(&mut host.storage_mut().borrowed_snapshot_saver()) {
            Ok(saved) => saved,
            Err(error) => return self.handle_storage_error(host_index, &error, fault),
        };
        host.storage_mut().adopt_snapshot(meta);
        host.raft.durable.record_snapshot(meta);
        self.run.coverage.count_situation(Situation::SnapshotTaken);
        self.run.trace_saved_snapshot(host_index, meta.index);

        let now = host.now(self.run.now_us);
        let node = host.raft.node.as_mut().expect("only a running node saves a snapshot");
        let last_obsolete_log_index = node.handle_snapshot_saved(saved, now);

        // Remove the log entries that the snapshot replaces.
        if let Some(log_index) = last_obsolete_log_index {
            if let Err(error) = host.storage_mut().compact(log_index) {
                return self.handle_storage_error(host_index, &error, fault);
            }
            check_one_snapshot(host_index, host.storage_mut().disk_mut())?;
        }
        self.process_outputs(host_index)
    }

    /// Crashes a node after a disk error or a power failure, and schedules its restart.
    fn handle_storage_error(
        &mut self,
        host_index: HostIndex,
        error: &StorageError,
        injected_fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // The node gets to handle the error, unless a power failure has already killed it.
        let node_sees_error = !is_power_failure(injected_fault);
        if node_sees_error {
            let node =
                self.hosts[host_index].raft.node.as_mut().expect("only a running node writes");
            node.handle_storage_error(STORAGE_FAILED);
            self.run.coverage.count_situation(Situation::StorageStopped);
            self.process_outputs(host_index)?;
        }

        // Remember if the disk is full, so that the restarted node finds it full too.
        if matches!(error, StorageError::Full(_)) {
            self.hosts[host_index].disk_faults.is_full = true;
        }

        self.crash_after_disk_failure(host_index, injected_fault)
    }

    /// Crashes and restarts a node whose disk has failed or is full.
    pub(super) fn crash_after_disk_failure(
        &mut self,
        host_index: HostIndex,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        let crash_seed = fault.map_or(0, Fault::crash_seed);
        let down_ms = fault.map_or(DOWN_MIN_MS, |fault| fault.for_ms.max(DOWN_MIN_MS));
        self.crash_and_restart(host_index, crash_seed, down_ms * 1_000)
    }
}

impl Host {
    /// Returns true if a batch replaces log entries that are on disk or waiting to be written.
    fn would_overwrite_entries(&self, batch: &Batch) -> bool {
        let last_queued = match self.raft.disk_queue.waiting.back() {
            Some(DiskWork::Write(write)) => write.batch.entries.last(),
            _ => None,
        };
        let last_index = last_queued.map_or(self.raft.durable.last_index, |entry| entry.index);
        batch.entries.first().is_some_and(|first| first.index <= last_index)
    }

    /// Returns the factor by which the simulator multiplies the fault rate for the next disk write.
    fn next_write_fault_factor(&self) -> u32 {
        // Rare and critical writes get more faults, so that the runs test them too.
        let queue = &self.raft.disk_queue;
        let has_snapshot_from_leader =
            matches!(queue.waiting.front(), Some(DiskWork::Write(it)) if it.snapshot.is_some());
        if !queue.has_attempted_write {
            FIRST_WRITE_FAULT_FACTOR
        } else if has_snapshot_from_leader {
            LEADER_SNAPSHOT_FAULT_FACTOR
        } else {
            1
        }
    }
}
