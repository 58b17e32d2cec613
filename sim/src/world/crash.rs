//! Crashes the nodes of a simulated cluster, and checks what their disks have kept.
//!
//! A crash ends the process, and usually the power fails too. Only a power failure can lose
//! unsynced data. After each crash, the simulator opens a copy of the disk, which must contain
//! everything that the node had synced.

use plimsoll::storage::{Batch, MemDisk, Recovered, Storage, StorageError, UnsyncedChange};

use super::disk_faults::{crash_and_maybe_lose_power, crash_disk_and_report, cut_power};
use super::{Event, HostIndex, ProcessEvent, World};
use crate::coverage::Situation;
use crate::faults::{Fault, FaultKind};
use crate::invariants::{DurableState, ReceivedEntries, Violation, disk_does_not_open};
use crate::rng::Rng;
use crate::trace::{Crash, EventKind};

/// Maximum number of unsynced disk changes that a failure report lists after a power failure.
const LISTED_CHANGES_MAX: usize = 8;
/// Probability that a killed process crashes again right after its restart, in parts per million.
const SECOND_CRASH_PER_MILLION: u32 = 500_000;
/// Maximum time between a restart and a second crash, in microseconds.
const SECOND_CRASH_DELAY_MAX_US: u64 = 10_000;
/// Time for which a node stays down after a second crash, in milliseconds.
const SECOND_CRASH_DOWN_MS: u64 = 100;
/// Salt that derives the random numbers for a second crash from the seed of the first crash.
const SECOND_CRASH_SALT: u64 = 0x706f_7765;

/// Disk of a node after a crash.
struct DiskAfterCrash {
    /// Data that the next start will find, or the error with which the start will fail.
    recovered: Result<Recovered, StorageError>,
    /// Batch of log entries that the node had written but not synced before the crash, or None.
    unsynced_batch: Option<Batch>,
    /// True if the power failed. Otherwise only the process ended.
    is_power_lost: bool,
}

impl World {
    /// Crashes a node, and starts it again after `down_us` microseconds.
    pub(super) fn crash_and_restart(
        &mut self,
        index: HostIndex,
        crash_seed: u64,
        down_us: u64,
    ) -> Result<(), Violation> {
        self.crash(index, crash_seed, Some(down_us))
    }

    /// Crashes a node with a power failure, and schedules no restart.
    pub(super) fn stop_node(&mut self, index: HostIndex) -> Result<(), Violation> {
        let crash_seed = 0;
        let restart_delay_us = None;
        self.crash(index, crash_seed, restart_delay_us)
    }

    fn crash(
        &mut self,
        index: HostIndex,
        crash_seed: u64,
        restart_delay_us: Option<u64>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        if host.bootstrap_node.is_some() {
            return self.crash_bootstrap_node(index, crash_seed, restart_delay_us);
        }
        let Some(node) = host.node.take() else { return Ok(()) };
        if self.checker.membership.is_joint() {
            self.run.coverage.count_situation(Situation::CrashInJoint);
        }
        if host.disk_queue.snapshot_job.is_some() {
            self.run.coverage.count_situation(Situation::CrashInSnapshot);
        }

        // All events and requests of the process end with it.
        host.cancel_scheduled_events();
        host.pause = None;
        host.open_requests.clear();
        host.request_count = 0;

        // The next start must find all data that the node had synced.
        let disk_before = host.close_storage();
        let disk_after = self.crash_host_disk(index, disk_before.clone(), crash_seed);
        self.record_crash(index, node.log().last_index(), &disk_after);
        if self.hosts[index].disk_faults.has_misdirected_write {
            self.hosts[index].disk_faults.has_misdirected_write = false;
            self.check_misdirected_write(index, &disk_after)?;
        } else if let Err(violation) = self.check_disk(index, &disk_after) {
            let losses = disk_after.is_power_lost.then(|| describe_losses(disk_before, crash_seed));
            return Err(violation.with_details(&losses.unwrap_or_default()));
        }

        if let Some(delay_us) = restart_delay_us {
            self.schedule_start(index, delay_us);
            if !disk_after.is_power_lost {
                self.maybe_crash_after_restart(index, delay_us, crash_seed);
            }
        }
        self.stability.mark_unstable_until(self.run.now_us);
        self.run.add_to_hash(crash_seed);
        self.call_workload(|workload, context| workload.end_node(index, context));
        Ok(())
    }

    /// Simulates the effect of a crash on a node's disk, and returns the data that the next start will find.
    fn crash_host_disk(
        &mut self,
        index: HostIndex,
        mut disk: MemDisk,
        crash_seed: u64,
    ) -> DiskAfterCrash {
        let host = &mut self.hosts[index];
        // The seed decides whether the power fails too, or only the process ends.
        let mut is_power_lost = crash_and_maybe_lose_power(&mut disk, crash_seed);

        // The check of a write to a wrong offset needs a disk without unsynced data.
        if host.disk_faults.has_misdirected_write && !is_power_lost {
            cut_power(&mut disk, crash_seed);
            is_power_lost = true;
        }

        // Open a copy, because opening may change the disk.
        let opened = Storage::open(disk.clone(), self.run.plan.storage_options());
        host.disk = Some(disk);
        let disk_queue = std::mem::take(&mut host.disk_queue);
        DiskAfterCrash {
            recovered: opened.map(|(_, recovered)| recovered),
            unsynced_batch: disk_queue.unsynced_batch.map(|unsynced| unsynced.batch),
            is_power_lost,
        }
    }

    /// Records a crash in the event trace, with how much of the node's Raft log has survived.
    fn record_crash(&mut self, index: HostIndex, last_index_in_memory: u64, disk: &DiskAfterCrash) {
        let Ok(recovered) = &disk.recovered else {
            return self.run.record_unhashed_text(index, "crashes, and its disk cannot be opened");
        };

        // The node had written its synced entries, and perhaps one unsynced batch.
        let mut written_state = self.hosts[index].durable;
        if let Some(batch) = &disk.unsynced_batch {
            written_state.record_batch(batch);
        }

        // Record where the log ended: as written, as kept by the crash, and in the node's memory.
        let crash = Crash {
            is_power_lost: disk.is_power_lost,
            written: written_state.last_index,
            kept: DurableState::from_recovered(recovered).last_index,
            in_memory: last_index_in_memory,
        };
        self.run.record(Some(index), EventKind::Crash(crash));
    }

    /// Sometimes schedules a second crash right after a restart.
    ///
    /// A process that ends without a power failure leaves unsynced data in the page cache. The
    /// second crash tests that the next process syncs this data before it relies on the data.
    fn maybe_crash_after_restart(
        &mut self,
        index: HostIndex,
        restart_delay_us: u64,
        first_crash_seed: u64,
    ) {
        let mut rng = Rng::for_purpose(first_crash_seed, SECOND_CRASH_SALT);
        let crash_seed = rng.next();
        let delay_us = restart_delay_us + rng.below(SECOND_CRASH_DELAY_MAX_US);
        if rng.chance(SECOND_CRASH_PER_MILLION) {
            let fault = Fault { node: index, ..Fault::new(FaultKind::Crash) };
            let fault = fault.with_crash_seed(crash_seed).lasting(SECOND_CRASH_DOWN_MS);
            let process = self.hosts[index].next_process();
            self.schedule_after(delay_us, Event::Process(process, ProcessEvent::Crash(fault)));
        }
    }

    /// Checks that a write to a wrong file offset is either detected or harmless.
    fn check_misdirected_write(
        &mut self,
        index: HostIndex,
        disk: &DiskAfterCrash,
    ) -> Result<(), Violation> {
        // A fault has sent one write to a wrong file offset, where it may have destroyed data.
        let host = &mut self.hosts[index];
        match &disk.recovered {
            // The storage has detected the damage, so the node must refuse to start from now on.
            Err(_) => host.disk_faults.is_damaged = true,
            // The crash has prevented or undone the write, so no synced data may be missing.
            Ok(recovered) => host.accept_recovered_state(recovered)?,
        }
        Ok(())
    }

    /// Checks that a crashed node's disk still has all data that the node had synced.
    fn check_disk(&mut self, index: HostIndex, disk: &DiskAfterCrash) -> Result<(), Violation> {
        let recovered =
            disk.recovered.as_ref().map_err(|error| disk_does_not_open(index, error))?;

        // All synced log entries must remain, except those that an unsynced batch may overwrite.
        let unsynced_batch = disk.unsynced_batch.as_ref();
        let last_intact_index = unsynced_batch.and_then(index_before_batch);
        let host = &mut self.hosts[index];
        let durable_before = host.durable;
        durable_before.check_recovered(index, recovered, last_intact_index)?;

        // Remember what is durable now, for the check after the next crash.
        host.durable = if disk.is_power_lost {
            DurableState::from_recovered(recovered)
        } else {
            // The batch is still in the page cache, so a later power failure may yet destroy both
            // the batch and the entries that it overwrites.
            durable_before.without_entries_after(last_intact_index)
        };
        host.received_entries = ReceivedEntries::default();

        // Note for the coverage report what has become of the unsynced batch.
        if let Some(batch) = unsynced_batch {
            let situation = if !disk.is_power_lost {
                Situation::UnsyncedLeft // Left in the page cache.
            } else if has_batch_survived(batch, durable_before, host.durable) {
                Situation::UnsyncedSurvived
            } else {
                Situation::UnsyncedLost
            };
            self.run.coverage.count_situation(situation);
        }
        Ok(())
    }
}

/// Returns true if an unsynced batch is still on the disk after a power failure.
fn has_batch_survived(
    batch: &Batch,
    before_crash: DurableState,
    after_crash: DurableState,
) -> bool {
    let mut with_batch = before_crash;
    with_batch.record_batch(batch);
    after_crash.last_index == with_batch.last_index && after_crash.term == with_batch.term
}

/// Returns the last log index that a write batch leaves intact, or None if it does not change the log.
fn index_before_batch(batch: &Batch) -> Option<u64> {
    match batch.entries.first() {
        Some(first) => Some(first.index - 1),
        None => batch.reset.map(|(snapshot_index, _term)| snapshot_index),
    }
}

/// Describes which unsynced changes of a disk a power failure keeps and loses.
fn describe_losses(mut disk_before_crash: MemDisk, crash_seed: u64) -> String {
    // The same seed repeats the power failure exactly.
    let mut kept = Vec::new();
    let mut lost = Vec::new();
    crash_disk_and_report(&mut disk_before_crash, crash_seed, |change, survives| {
        let text = match change {
            UnsyncedChange::Sector { name, sector, .. } => format!("sector {sector} of {name}"),
            UnsyncedChange::Length { name } => format!("the new length of {name}"),
            UnsyncedChange::Name { name } => format!("the file name {name}"),
        };
        if survives { kept.push(text) } else { lost.push(text) }
    });
    let lost = list_changes(&lost);
    let kept = list_changes(&kept);
    format!("of the changes that were not synced, the disk lost {lost}; it kept {kept}")
}

fn list_changes(changes: &[String]) -> String {
    match changes.len() {
        0 => "nothing".to_owned(),
        1..=LISTED_CHANGES_MAX => changes.join(", "),
        count => {
            let listed = changes[..LISTED_CHANGES_MAX].join(", ");
            format!("{listed} and {} more", count - LISTED_CHANGES_MAX)
        }
    }
}
