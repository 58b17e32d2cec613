//! Disk operations of a simulated node: write, sync and save a snapshot.
//!
//! Each operation is an event of its own. While a batch waits for its sync, new persistence steps
//! queue up and form the next batch, like the group commit in production. An operation may fail,
//! find the disk full, or be interrupted by a crash.
//!
//! A *crash seed* decides which unsynced data survives a crash.

use std::collections::VecDeque;

use plimsoll::raft::{DiskWrite, SavedSnapshot, SnapshotJob};
use plimsoll::storage::{Disk, MemDisk, Storage, StorageError, StorageOptions, UnsyncedChange};

use super::drive::STORAGE_FAILED;
use super::node::UnsyncedBatch;
use super::{Event, World};
use crate::coverage::Mark;
use crate::faults::{Fault, FaultKind, Rates};
use crate::invariants::Violation;
use crate::rng::Rng;
use crate::trace::EventKind;

impl World {
    /// Schedules the next write if data is waiting and the disk is idle.
    pub(super) fn schedule_disk_write(&mut self, index: u8) {
        // The log entries that a simulated node wants to save wait in a queue. The disk writes and
        // syncs one batch at a time.
        let host = &mut self.hosts[usize::from(index)];
        if host.disk_queue.is_busy || host.disk_queue.waiting.is_empty() {
            return;
        }
        host.disk_queue.is_busy = true;

        let write = Event::DiskWrite { host: index, generation: host.generation };
        self.queue.push(self.run.now_us + write_delay_us(host.disk_delay_us), write);
    }

    /// Writes the waiting steps of a node as one batch, and schedules the sync of that batch.
    pub(super) fn disk_write(&mut self, index: u8) -> Result<(), Violation> {
        // A simulated node writes all its waiting log entries at once. The sync is an event of its
        // own, so that a crash can happen between the two.
        let host = &self.hosts[usize::from(index)];
        let generation = host.generation;
        if host.is_paused() {
            self.postpone(index, Event::DiskWrite { host: index, generation });
            return Ok(());
        }

        // A random fault may make the disk fail during this write or the next sync.
        let subject = self.run.next_disk_operation(index);
        let factor = self.write_fault_factor(index);
        let fault = self.run.draw_disk_fault(index, subject, factor);
        let host = &mut self.hosts[usize::from(index)];
        host.disk_queue.has_written = true;
        let Some(merged) = take_batch(&mut host.disk_queue.waiting) else {
            host.disk_queue.is_busy = false;
            return Ok(());
        };

        // A snapshot from the leader must be on disk before the log entries that follow it.
        let DiskWrite { number, snapshot, batch } = merged;
        let storage = host.storage.as_mut().expect("a node that runs has a storage");
        if let Some(fault) = fault {
            set_fault(storage.disk_mut(), fault);
        }
        if let Some((meta, bytes)) = &snapshot {
            if let Err(why) = storage.save_snapshot(*meta, bytes) {
                return self.handle_storage_error(index, &why, fault);
            }
            host.durable.record_snapshot(*meta);
        }
        if let Err(why) = storage.write(&batch) {
            return self.handle_storage_error(index, &why, fault);
        }

        let last_index = batch.entries.last().map_or(0, |entry| entry.index);
        host.disk_queue.unsynced = Some(UnsyncedBatch { number, batch, fault });
        let duration_us = host.disk_delay_us + self.run.disk_duration_us(subject);
        let sync = Event::DiskSync { host: index, generation };
        self.queue.push(self.run.now_us + duration_us, sync);
        let event = EventKind::Write { number, last: last_index };
        self.run.record_and_hash(Some(index), event, number ^ last_index << 20);
        Ok(())
    }

    /// Returns the factor for the rates of faults that can affect a node's next write.
    fn write_fault_factor(&self, index: u8) -> u32 {
        // The simulator injects random disk faults. The first write after a start and the write of
        // a snapshot are rare and critical, so faults must hit them more often than others.
        let queue = &self.hosts[usize::from(index)].disk_queue;
        let has_snapshot = queue.waiting.front().is_some_and(|step| step.snapshot.is_some());
        if !queue.has_written {
            FIRST_WRITE_FAULT_FACTOR
        } else if has_snapshot {
            INSTALL_FAULT_FACTOR
        } else {
            1
        }
    }

    /// Syncs the written batch and reports it to the node as durable.
    pub(super) fn disk_sync(&mut self, index: u8) -> Result<(), Violation> {
        // A simulated node has written a batch of log entries, and now syncs it. Only then may the
        // node confirm the entries to others.
        let host = &mut self.hosts[usize::from(index)];
        if host.is_paused() {
            let generation = host.generation;
            self.postpone(index, Event::DiskSync { host: index, generation });
            return Ok(());
        }

        // After the sync, the storage prepares an empty log file for later entries.
        let storage = host.storage.as_mut().expect("a node that runs has a storage");
        if let Err(why) = storage.sync().and_then(|()| storage.make_spare()) {
            let fault = host.disk_queue.unsynced.as_ref().and_then(|unsynced| unsynced.fault);
            return self.handle_storage_error(index, &why, fault);
        }
        host.disk_queue.is_busy = false;
        let Some(unsynced) = host.disk_queue.unsynced.take() else { return Ok(()) };
        host.durable.record_batch(&unsynced.batch);

        // The simulator compares the logs of all nodes, but only entries that are durable.
        let number = unsynced.number;
        let entries = &mut host.disk_queue.unsynced_entries;
        while let Some((_, durable)) = entries.pop_front_if(|(step, _)| *step <= number) {
            self.checker.raft.check_entries(&durable)?;
        }
        self.run.record_and_hash(Some(index), EventKind::Sync { number }, number);
        self.call_node(index, |node, now| node.handle_persisted(number, now))
    }

    /// Schedules the snapshot that a node wants to save.
    pub(super) fn schedule_snapshot(&mut self, index: u8, job: SnapshotJob) {
        let subject = self.run.next_disk_operation(index);
        let duration_us = SNAPSHOT_OPERATIONS * self.run.disk_duration_us(subject);
        let host = &mut self.hosts[usize::from(index)];
        host.disk_queue.snapshot = Some(job);
        let save = Event::SaveSnapshot { host: index, generation: host.generation };
        self.queue.push(self.run.now_us + duration_us + host.disk_delay_us, save);
    }

    /// Saves a snapshot of a node's state machine, and then removes the log entries that the
    /// snapshot replaces.
    pub(super) fn save_snapshot(&mut self, index: u8) -> Result<(), Violation> {
        // A simulated node saves its state machine as a snapshot, so that it can drop old log
        // entries.
        let host = &self.hosts[usize::from(index)];
        if host.is_paused() {
            let generation = host.generation;
            self.postpone(index, Event::SaveSnapshot { host: index, generation });
            return Ok(());
        }

        // A random fault may interrupt the operation.
        let subject = self.run.next_disk_operation(index);
        let fault = self.run.draw_disk_fault(index, subject, SNAPSHOT_FAULT_FACTOR);
        let host = &mut self.hosts[usize::from(index)];
        let Some(job) = host.disk_queue.snapshot.take() else { return Ok(()) };
        let storage = host.storage.as_mut().expect("a node that runs has a storage");
        if let Some(fault) = fault {
            set_fault(storage.disk_mut(), fault);
        }
        let (meta, bytes) = (job.meta(), job.encode());
        if let Err(why) = storage.save_snapshot(meta, &bytes) {
            return self.handle_storage_error(index, &why, fault);
        }
        host.durable.record_snapshot(meta);
        self.run.coverage.mark(Mark::SnapshotTaken);
        let event = EventKind::Snapshot { index: meta.index };
        self.run.record_and_hash(Some(index), event, meta.index);

        // The node keeps the bytes only if it may have to send them to another member.
        let length = bytes.len() as u64;
        let saved = SavedSnapshot { meta, length, bytes: job.is_wanted(length).then_some(bytes) };
        let host = &mut self.hosts[usize::from(index)];
        let now = host.now(self.run.now_us);
        let node = host.node.as_mut().expect("the process runs");
        if let Some(covered_index) = node.handle_snapshot_saved(saved, now) {
            let storage = host.storage.as_mut().expect("a node that runs has a storage");
            if let Err(why) = storage.compact(covered_index) {
                return self.handle_storage_error(index, &why, fault);
            }
        }
        self.process_outputs(index)
    }

    /// Ends a node whose disk operation has failed, and schedules its restart.
    ///
    /// The cause is an error of the disk or a power failure. Only after an error can the node still
    /// react before it ends.
    fn handle_storage_error(
        &mut self,
        index: u8,
        why: &StorageError,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // A disk operation of a simulated node has failed. After an error of the disk, the node
        // must stop by itself. In a power failure, it has no time to do anything.
        let is_power_failure = fault.is_some_and(|fault| fault.kind == FaultKind::CrashInWrite);
        if !is_power_failure {
            let node = self.hosts[usize::from(index)].node.as_mut().expect("the process runs");
            node.handle_storage_error(STORAGE_FAILED);
            self.run.coverage.mark(Mark::StorageStopped);
            self.process_outputs(index)?;
        }

        // The process ends in both cases and starts again after a while. The field `set` of the
        // fault contains the crash seed, which decides which unsynced data survives.
        self.hosts[usize::from(index)].is_disk_full |= matches!(why, StorageError::Full(_));
        let crash_seed = fault.map_or(0, |fault| fault.set);
        let down_ms = fault.map_or(0, |fault| fault.for_ms).max(DOWN_MIN_MS);
        self.crash(index, crash_seed, Some(down_ms * 1_000))
    }
}

/// Returns the time until a write begins, in microseconds. `disk_delay_us` is the time by which
/// faults prolong each disk operation.
pub(crate) const fn write_delay_us(disk_delay_us: u64) -> u64 {
    // A slow disk mainly delays the sync, and the write only a little.
    WRITE_US + disk_delay_us / WRITE_DELAY_DIVISOR
}

/// Removes steps from the front of the queue and merges them into one, so that a single sync makes
/// all of them durable. Returns None if the queue is empty.
fn take_batch(waiting: &mut VecDeque<DiskWrite>) -> Option<DiskWrite> {
    // Each element contains data that a node wants to save, such as new log entries. One sync makes
    // all merged elements durable.
    let mut merged = waiting.pop_front()?;
    while let Some(next) = waiting.pop_front() {
        // `join` returns an element that cannot be merged, because one of the two has a snapshot.
        // It stays in the queue.
        if let Some(separate) = merged.join(next) {
            waiting.push_front(separate);
            break;
        }
    }
    Some(merged)
}

/// Draws a fault for one disk operation, or None. `factor` multiplies the fault rates.
pub(super) fn draw_disk(rates: &Rates, factor: u32, rng: &mut Rng) -> Option<Fault> {
    // Before each disk operation of a simulated node, this function decides at random whether the
    // disk fails. A factor above 1 makes faults of rare operations more frequent.

    // In the first kind of fault, a sync reports an error. The node must then stop.
    let sync_error_factor = factor.min(SYNC_ERROR_FACTOR_MAX);
    if rng.chance(rates.of(FaultKind::SyncError) * sync_error_factor) {
        let down_ms = rng.between(DOWN_MIN_MS, DOWN_MAX_MS);
        let crash_seed = rng.next();
        return Some(Fault::new(FaultKind::SyncError).lasting(down_ms).on(crash_seed));
    }

    // In the second kind, the power fails after a few more file operations. Their number is random,
    // so that the failure can interrupt each of them.
    if rng.chance(rates.of(FaultKind::CrashInWrite) * factor) {
        let down_ms = rng.between(DOWN_MIN_MS, DOWN_MAX_MS);
        let completed_operations = i64::try_from(rng.below(INTERRUPTED_OPERATIONS)).expect("small");
        let crash_seed = rng.next();
        let fault = Fault::new(FaultKind::CrashInWrite).lasting(down_ms).on(crash_seed);
        return Some(fault.by(completed_operations));
    }
    None
}

/// Makes the next operations on a disk suffer a fault that [`draw_disk`] has returned.
pub(crate) fn set_fault(disk: &mut MemDisk, fault: Fault) {
    // The simulated disk produces the fault by itself, during one of its next operations.
    match fault.kind {
        FaultKind::SyncError => disk.fail_next_sync(),
        FaultKind::CrashInWrite => {
            // The power fails after `amount` more file operations.
            let completed_operations = fault.amount.unsigned_abs();
            disk.stop_after(disk.operations() + completed_operations);
        }
        _ => {}
    }
}

/// Ends the process that uses a disk. The crash seed decides whether the power fails too.
///
/// Returns true if the power fails. Otherwise the disk keeps all writes, and may lose the unsynced
/// ones in a later power failure.
pub(crate) fn end_process(disk: &mut MemDisk, crash_seed: u64) -> bool {
    // The process that uses this simulated disk ends. This function decides whether the power fails
    // too, so that unsynced data may be lost.

    // If the sync of a folder has failed, it is unknown which file names are on disk. A real file
    // system is then read-only until the computer restarts, which counts as a power failure here.
    let must_restart_computer = disk.has_folder_sync_failed();

    // Otherwise, the first hexadecimal digit of the seed decides.
    let first_digit = crash_seed >> 60;
    let ends_only_process = PROCESS_ENDS_ALONE.contains(&first_digit);
    let is_power_lost = must_restart_computer || !ends_only_process;
    if is_power_lost {
        crash_disk(disk, crash_seed);
    } else {
        // The operating system still has all written data.
        disk.end_faults();
    }
    is_power_lost
}

/// Opens a disk whose opening fails because of a fault, and returns the disk as it is afterwards.
///
/// The crash seed decides whether the power fails too, and which unsynced data then survives.
pub(crate) fn interrupted_opening(
    mut disk: MemDisk,
    options: StorageOptions,
    crash_seed: u64,
) -> MemDisk {
    // A node has tried to open this simulated disk. The attempt has failed and consumed the disk,
    // so it is repeated on a copy. The disk contains the fault, which occurs at the same operation.
    let _ = Storage::open(&mut disk, options);
    end_process(&mut disk, crash_seed);
    disk
}

/// Simulates a power failure of a disk.
///
/// The crash seed decides which unsynced data survives: none, all, or a random part of the sectors
/// and file names.
pub(crate) fn crash_disk(disk: &mut MemDisk, crash_seed: u64) {
    crash_disk_with(disk, crash_seed, |_, _| {});
}

/// Simulates a power failure like [`crash_disk`], and calls `report` for each unsynced change with
/// true if the change survives.
pub(super) fn crash_disk_with(
    disk: &mut MemDisk,
    crash_seed: u64,
    mut report: impl FnMut(UnsyncedChange<'_>, bool),
) {
    // The power of a simulated computer fails. Its disk keeps none of the unsynced changes, all of
    // them, or a random part.
    let mut rng = Rng::new(crash_seed);
    let survive_per_million = rng.pick(&[0, 1_000_000, 500_000, 900_000]);
    disk.crash(|change: UnsyncedChange<'_>| {
        let survives = rng.chance(survive_per_million);
        report(change, survives);
        survives
    });
}

/// Returns the names of the log files, for faults that damage one.
pub(super) fn log_files(disk: &MemDisk) -> Vec<String> {
    let names = disk.names().unwrap_or_default();
    names.into_iter().filter(|name| name.starts_with("log-")).collect()
}

/// A crash ends only the process if its seed begins with one of these hexadecimal digits. With all
/// other seeds, the power fails too.
///
/// No crash seed in the recorded runs of `sim/corpus` begins with one of them.
const PROCESS_ENDS_ALONE: [u64; 3] = [0x3, 0x6, 0xf];
/// Disk faults are this many times as likely in a node's first write after its start. A crash there
/// shows whether the start left work unfinished.
const FIRST_WRITE_FAULT_FACTOR: u32 = 100;
/// Disk faults are this many times as likely while a node installs a snapshot from the leader. The
/// node then saves the snapshot and resets its log, and a crash may occur between the two.
const INSTALL_FAULT_FACTOR: u32 = 100;
/// Disk faults are this many times as likely in rare operations, such as saving a snapshot.
pub(crate) const SNAPSHOT_FAULT_FACTOR: u32 = 20;
/// A failed sync is at most this many times as likely in a rare disk operation as in others. For
/// power failures, there is no such limit.
const SYNC_ERROR_FACTOR_MAX: u32 = SNAPSHOT_FAULT_FACTOR;
/// Number of file operations among which a power failure interrupts a random one.
const INTERRUPTED_OPERATIONS: u64 = 6;
/// Delay before a write starts, in microseconds.
const WRITE_US: u64 = 30;
/// A slow disk delays a write by the delay of its syncs, divided by this number.
const WRITE_DELAY_DIVISOR: u64 = 4;
/// Number of ordinary disk operations that take as long as saving a snapshot.
pub(crate) const SNAPSHOT_OPERATIONS: u64 = 4;
/// Minimum time for which a node stays down after a storage failure, in milliseconds.
pub(crate) const DOWN_MIN_MS: u64 = 300;
/// Maximum time for which a node stays down after a storage failure, in milliseconds.
const DOWN_MAX_MS: u64 = 3_000;
