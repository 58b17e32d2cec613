//! Ends the nodes of a simulated cluster, and checks what their disks have kept.
//!
//! A *crash seed* decides whether only the process ends or the power fails too, and which unsynced
//! data then survives.

use plimsoll::storage::{Batch, MemDisk, Recovered, Storage, StorageError, UnsyncedChange};

use super::{Event, World};
use crate::coverage::Mark;
use crate::faults::{Fault, FaultKind};
use crate::invariants::{DurableState, ReceivedEntries, Violation, disk_does_not_open};
use crate::rng::Rng;
use crate::trace::{Crash, EventKind};

/// Disk of a node after a crash.
struct DiskAfterCrash {
    /// Data that the next start will find, or the error with which it will fail.
    opened: Result<Recovered, StorageError>,
    /// Batch that was written but not synced before the crash, or None.
    unsynced: Option<Batch>,
    /// True if the power failed. Otherwise only the process ended.
    is_power_lost: bool,
}

impl World {
    /// Ends a node, and starts it again after `down_us` microseconds if that is set.
    pub(super) fn crash(
        &mut self,
        index: u8,
        crash_seed: u64,
        down_us: Option<u64>,
    ) -> Result<(), Violation> {
        // A simulated node crashes: its process ends, and usually the power fails too. The crash
        // seed decides this, and which unsynced data survives.
        let host = &mut self.hosts[usize::from(index)];
        if host.founder.is_some() {
            return self.crash_founder(index, crash_seed, down_us);
        }
        let Some(node) = host.node.take() else { return Ok(()) };
        let last_in_memory = node.log().last_index();

        // The run counts how often a crash interrupts a membership change or a snapshot.
        if self.checker.membership.is_joint() {
            self.run.coverage.mark(Mark::CrashInJoint);
        }
        if host.disk_queue.snapshot.is_some() {
            self.run.coverage.mark(Mark::CrashInSnapshot);
        }

        // All requests and scheduled events of the process end with it.
        host.generation += 1;
        host.inbox = None;
        host.open_requests.clear();
        host.request_count = 0;
        let disk_queue = std::mem::take(&mut host.disk_queue);

        // Only a power failure can lose written data. The power always fails after a misdirected
        // write, which went to a wrong offset of its file.
        let storage = host.storage.take().expect("a node that runs has a storage");
        let disk_before = storage.into_disk();
        let mut disk = disk_before.clone();
        let mut is_power_lost = super::end_process(&mut disk, crash_seed);
        if host.has_misdirected_write && !is_power_lost {
            super::crash_disk(&mut disk, crash_seed);
            is_power_lost = true;
        }

        // The next start must find all durable data. The check opens a copy of the disk.
        let opened = Storage::open(disk.clone(), self.run.plan.storage_options());
        host.disk = Some(disk);
        let after = DiskAfterCrash {
            opened: opened.map(|(_, recovered)| recovered),
            unsynced: disk_queue.unsynced.map(|unsynced| unsynced.batch),
            is_power_lost,
        };
        self.record_crash(index, last_in_memory, &after);
        if self.hosts[usize::from(index)].has_misdirected_write {
            self.check_misdirected_write(index, &after)?;
        } else {
            self.check_disk(index, &after).map_err(|violation| {
                let lost = is_power_lost.then(|| describe_losses(disk_before, crash_seed));
                violation.with_details(&lost.unwrap_or_default())
            })?;
        }

        if let Some(down_us) = down_us {
            self.schedule_restart(index, down_us, crash_seed, is_power_lost);
        }
        self.set_disturbed_until(self.run.now_us);
        self.run.add_to_hash(crash_seed);
        self.call_workload(|workload, context| workload.end_node(index, context));
        Ok(())
    }

    /// Ends a node without a restart. The caller starts the host again if necessary, for example
    /// with an empty disk.
    pub(super) fn stop_node(&mut self, index: u8) -> Result<(), Violation> {
        self.crash(index, 0, None)
    }

    /// Records how much of its log the node had written, and how much the disk has kept.
    fn record_crash(&mut self, index: u8, last_in_memory: u64, after: &DiskAfterCrash) {
        // A node has crashed. The trace, a list of events for failure reports, shows how much of
        // its log the crash has destroyed.
        let Ok(recovered) = &after.opened else {
            let event = EventKind::Word("crashes, and its disk cannot be opened");
            return self.run.record(Some(index), event);
        };
        let last_on_disk = DurableState::recovered(recovered).last_index;

        // Before the crash, the node had written its synced entries, and perhaps a last batch that
        // was not synced yet. The newest entries were only in memory.
        let mut state_before = self.hosts[usize::from(index)].durable;
        if let Some(batch) = &after.unsynced {
            state_before.record_batch(batch);
        }
        let crash = Crash {
            is_power_lost: after.is_power_lost,
            written: state_before.last_index,
            kept: last_on_disk,
            in_memory: last_in_memory,
        };
        self.run.record(Some(index), EventKind::Crash(crash));
    }

    /// Schedules the next start of a node that has ended.
    ///
    /// If the previous process ended without a power failure, the new one starts with data that may
    /// not be synced. In half of these cases, the power fails soon after the start.
    fn schedule_restart(&mut self, index: u8, down_us: u64, crash_seed: u64, was_power_lost: bool) {
        // The node has crashed, and starts again after a while.
        self.schedule_start(index, down_us);
        if was_power_lost {
            return;
        }

        // Only the process ended, so the operating system still holds unsynced writes in memory.
        // The new process reads them from its files and must sync them before it relies on them. A
        // power failure soon after the start tests this.
        let mut rng = Rng::of(crash_seed, POWER_FAILURE);
        let next_crash_seed = rng.next();
        let fault = Fault::new(FaultKind::Crash).at(index).on(next_crash_seed);
        let fault = fault.lasting(SECOND_DOWN_MS);
        let crash_us = self.run.now_us + down_us + rng.below(POWER_FAILS_WITHIN_US);
        if rng.chance(POWER_FAILURES_PER_MILLION) {
            // The start increases the generation, and the crash applies to the started process.
            let generation = self.hosts[usize::from(index)].generation + 1;
            let crash = Event::Crash { host: index, generation, fault };
            self.queue.push(crash_us, crash);
        }
    }

    /// Checks the disk after a misdirected write.
    ///
    /// Either the storage detects the damage, or no durable data is missing. The latter happens if
    /// the node ended before the write, or if the write was not synced and is lost.
    fn check_misdirected_write(
        &mut self,
        index: u8,
        after: &DiskAfterCrash,
    ) -> Result<(), Violation> {
        // An injected fault has sent a write to a wrong offset of its file, and then the node has
        // crashed. The storage must detect the damage.
        let host = &mut self.hosts[usize::from(index)];
        host.has_misdirected_write = false;
        match &after.opened {
            Err(_) => host.is_disk_damaged = true,
            // The crash came before the write or has undone it. No synced data may be missing.
            Ok(recovered) => {
                host.durable.check_recovered(index, recovered, None)?;
                host.durable = DurableState::recovered(recovered);
            }
        }
        Ok(())
    }

    /// Checks that the next start will find all data that was durable before the crash.
    fn check_disk(&mut self, index: u8, after: &DiskAfterCrash) -> Result<(), Violation> {
        // A node has crashed. Its disk, which the next start will open, must still contain
        // everything that the node had synced.
        let recovered = after.opened.as_ref().map_err(|why| disk_does_not_open(index, why))?;

        // At the crash, the node may have been about to sync a last batch of log entries. These may
        // replace the end of the synced log. Only the entries before that must remain.
        let unsynced_batch = after.unsynced.as_ref();
        let last_unchanged = unsynced_batch.and_then(last_unchanged_index);
        let host = &mut self.hosts[usize::from(index)];
        host.durable.check_recovered(index, recovered, last_unchanged)?;

        // Record what is durable now, for the check after the next crash.
        if after.is_power_lost {
            // Everything that is still on the disk after a power failure is durable.
            let durable_now = DurableState::recovered(recovered);
            if let Some(batch) = unsynced_batch {
                let has_survived = has_batch_survived(batch, host.durable, durable_now);
                let mark = if has_survived { Mark::UnsyncedSurvived } else { Mark::UnsyncedLost };
                self.run.coverage.mark(mark);
            }
            host.durable = durable_now;
        } else {
            // Only the process ended, so the operating system still has the unsynced batch. A power
            // failure can remove the batch until the next start has synced it.
            host.durable = host.durable.without_entries_after(last_unchanged);
            if unsynced_batch.is_some() {
                self.run.coverage.mark(Mark::UnsyncedLeft);
            }
        }

        // The next process has not received any log entries from a leader yet.
        host.received_entries = ReceivedEntries::default();
        Ok(())
    }
}

/// Returns true if a batch that was not synced has survived a power failure.
///
/// `before` is the state that was durable before the failure, and `now` the one after it.
fn has_batch_survived(batch: &Batch, before: DurableState, now: DurableState) -> bool {
    // The disk is then in the state that a sync of the batch would have produced.
    let mut with_batch = before;
    with_batch.record_batch(batch);
    now.last_index == with_batch.last_index && now.term == with_batch.term
}

/// Returns the last log index that a batch does not change, or None if it changes no log entry.
fn last_unchanged_index(batch: &Batch) -> Option<u64> {
    match batch.entries.first() {
        Some(first) => Some(first.index - 1),
        None => batch.reset.map(|(index, _)| index),
    }
}

/// Describes which unsynced changes of a disk a power failure keeps and loses.
fn describe_losses(mut disk: MemDisk, crash_seed: u64) -> String {
    // A failure report shows what the power failure did to the simulated disk. The crash seed
    // decides which unsynced changes survive, so the same seed repeats the failure exactly.
    let (mut kept, mut lost) = (Vec::new(), Vec::new());
    super::crash_disk_with(&mut disk, crash_seed, |change, survives| {
        let changes = if survives { &mut kept } else { &mut lost };
        changes.push(match change {
            UnsyncedChange::Sector { name, sector, .. } => format!("sector {sector} of {name}"),
            UnsyncedChange::Length { name } => format!("the new length of {name}"),
            UnsyncedChange::Name { name } => format!("the file name {name}"),
        });
    });

    let list = |changes: &[String]| match changes.len() {
        0 => "nothing".to_owned(),
        1..=CHANGES_MAX => changes.join(", "),
        count => format!("{} and {} more", changes[..CHANGES_MAX].join(", "), count - CHANGES_MAX),
    };
    format!(
        "of the changes that were not synced, the disk lost {}; it kept {}",
        list(&lost),
        list(&kept)
    )
}

/// Maximum number of unsynced changes that a failure report lists.
const CHANGES_MAX: usize = 8;
/// Maximum time between the start of a process and the power failure that follows, in microseconds.
const POWER_FAILS_WITHIN_US: u64 = 10_000;
/// Seed of the random decisions about a power failure soon after the restart of a process. It makes
/// them independent of all other decisions.
const POWER_FAILURE: u64 = 0x706f_7765;
/// Probability that the power fails soon after a process has restarted on unsynced data, per
/// million.
const POWER_FAILURES_PER_MILLION: u32 = 500_000;
/// Time for which a node stays down if the power fails soon after its restart, in milliseconds.
const SECOND_DOWN_MS: u64 = 100;
