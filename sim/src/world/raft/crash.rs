//! Ends the Raft member of a crashed process, and checks what its folder has kept.
//!
//! A crash ends the process, and usually the power fails too. Only a power failure can lose
//! unsynced data. After each crash, the simulator opens a copy of the folder, which must contain
//! everything that the node had synced. A restarted process must sync the data that it finds in the
//! page cache, and a second crash soon after the restart tests this.

use plimsoll::storage::{Batch, Recovered, Storage, StorageError, UnsyncedChange};

use super::RaftPart;
use crate::coverage::Situation;
use crate::promises::{DurableState, ReceivedEntries, Violation, disk_does_not_open};
use crate::rng::Rng;
use crate::trace::{Crash, EventKind};
use crate::world::disk_faults::{DiskCrash, POWER_FAILURE_SEED, cut_power_and_report};
use crate::world::events::{HostIndex, ProcessEvent};

/// Maximum number of unsynced disk changes that a failure report lists after a power failure.
const LISTED_CHANGES_MAX: usize = 8;
/// Probability that a killed process crashes again right after its restart, in parts per million.
const SECOND_CRASH_PER_MILLION: u32 = 500_000;
/// Maximum time between a restart and a second crash, in microseconds.
const SECOND_CRASH_DELAY_MAX_US: u64 = 10_000;
/// Time for which a node stays down after a second crash, in milliseconds.
const SECOND_CRASH_DOWN_MS: u64 = 100;
/// Salt for the random decision whether a crashed node crashes again after its restart.
const SECOND_CRASH_SALT: u64 = 0x706f_7765;

/// Raft data that a node's disk holds after a crash.
struct DiskAfterCrash {
    /// Data that the node will read when it restarts, or an error if the folder cannot be opened.
    recovered: Result<Recovered, StorageError>,
    /// Batch of log entries that the node had written but not synced before the crash, or None.
    unsynced_batch: Option<Batch>,
    /// True if the power failed. Otherwise only the process ended.
    is_power_lost: bool,
}

/// Repeated crash of a node: the node crashes, restarts, and soon crashes again.
struct SecondCrash {
    seed: u64,
    /// Time for which the restarted node runs before it crashes again, in microseconds.
    uptime_us: u64,
}

impl SecondCrash {
    /// Decides at random whether a crashed node crashes again after its restart.
    fn maybe_draw(first_crash_seed: u64) -> Option<Self> {
        // The salt keeps these random numbers independent of those that the first crash has used.
        let mut rng = Rng::for_purpose(first_crash_seed, SECOND_CRASH_SALT);
        let crash = Self { seed: rng.next(), uptime_us: rng.below(SECOND_CRASH_DELAY_MAX_US) };
        rng.chance(SECOND_CRASH_PER_MILLION).then_some(crash)
    }
}

impl RaftPart<'_> {
    /// Crashes a node, and starts it again after `down_us` microseconds.
    pub(crate) fn crash_and_restart(
        &mut self,
        index: HostIndex,
        crash_seed: u64,
        down_us: u64,
    ) -> Result<(), Violation> {
        self.crash(index, crash_seed, Some(down_us))
    }

    /// Crashes a node with a power failure, and schedules no restart.
    pub(crate) fn stop_node(&mut self, index: HostIndex) -> Result<(), Violation> {
        self.crash(index, POWER_FAILURE_SEED, None)
    }

    /// Crashes both parts of a node. Ignores a node that is down.
    fn crash(
        &mut self,
        index: HostIndex,
        crash_seed: u64,
        restart_delay_us: Option<u64>,
    ) -> Result<(), Violation> {
        self.with_replicas(|replicas| {
            replicas.crash(index, crash_seed, restart_delay_us);
            Ok(())
        })
    }

    /// Handles the crash of a Raft node, and checks that its disk has kept all synced data.
    ///
    /// `restart_delay_us` is the time until the node starts again, or None if it stays down.
    pub(super) fn crash_raft(
        &mut self,
        index: HostIndex,
        crash: &DiskCrash,
        restart_delay_us: Option<u64>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        if host.is_bootstrapping() {
            return self.crash_bootstrap_node(index, crash);
        }

        let Some(node) = host.raft.node.take() else { return Ok(()) };
        host.raft.open_requests.clear();
        host.raft.last_local_request_id = 0;
        if self.raft.checker.membership.is_joint() {
            self.run.coverage.count_situation(Situation::CrashInJoint);
        }
        if self.hosts[index].raft.disk_queue.snapshot_job.is_some() {
            self.run.coverage.count_situation(Situation::CrashInSnapshot);
        }

        let disk = self.read_disk_after_crash(index, crash.is_power_lost);
        self.trace_crash(index, node.log().last_index(), &disk);
        self.check_disk_after_crash(index, crash, &disk)?;

        // If the power stayed on, unsynced data remains in the page cache. A second crash may test
        // that the restarted node syncs this data.
        if !crash.is_power_lost
            && let Some(delay_us) = restart_delay_us
        {
            self.maybe_crash_after_restart(index, delay_us, crash.seed);
        }

        self.allow_reads_to_fail_briefly();
        self.run.add_to_hash(crash.seed); // The hash checks that the simulation is deterministic.
        self.call_workload(|workload, context| workload.end_node(index, context));
        Ok(())
    }

    /// Returns the Raft data that has survived a crash on a node's disk.
    fn read_disk_after_crash(&mut self, index: HostIndex, is_power_lost: bool) -> DiskAfterCrash {
        // See what the next start will find. We open a copy, because opening may change the disk.
        let host = &mut self.hosts[index];
        let disk_copy = host.raft.close_storage().clone();
        let opened = Storage::open(disk_copy, self.run.plan.storage_options());

        let disk_queue = std::mem::take(&mut host.raft.disk_queue);
        DiskAfterCrash {
            recovered: opened.map(|(_storage, recovered)| recovered),
            unsynced_batch: disk_queue.unsynced_batch.map(|unsynced| unsynced.write.batch),
            is_power_lost,
        }
    }

    fn trace_crash(&mut self, index: HostIndex, last_index_in_memory: u64, disk: &DiskAfterCrash) {
        let Ok(recovered) = &disk.recovered else {
            return self.run.record_unhashed_text(index, "crashes, and its disk cannot be opened");
        };

        let durable = &self.hosts[index].raft.durable;
        let crash = Crash {
            is_power_lost: disk.is_power_lost,
            in_memory: last_index_in_memory,
            written: last_written_index(durable, disk.unsynced_batch.as_ref()),
            kept: DurableState::from_recovered(recovered).last_index,
        };
        self.run.record(Some(index), EventKind::Crash(crash));
    }

    /// Decides at random whether a crashed node crashes again right after its restart.
    fn maybe_crash_after_restart(
        &mut self,
        index: HostIndex,
        restart_delay_us: u64,
        first_crash_seed: u64,
    ) {
        let Some(second_crash) = SecondCrash::maybe_draw(first_crash_seed) else { return };
        let event = ProcessEvent::crash(second_crash.seed, SECOND_CRASH_DOWN_MS);
        let delay_us = restart_delay_us + second_crash.uptime_us;
        self.run.schedule_for_next_process(index, delay_us, event);
    }

    /// Checks that a crashed node's disk has kept all synced data, or that any damage is detected.
    fn check_disk_after_crash(
        &mut self,
        index: HostIndex,
        crash: &DiskCrash,
        disk: &DiskAfterCrash,
    ) -> Result<(), Violation> {
        // If we made the disk put a write at a wrong file offset, it may have destroyed data.
        let host = &mut self.hosts[index];
        if host.raft.damage.has_misdirected_write {
            host.raft.damage.has_misdirected_write = false;
            match &disk.recovered {
                // The storage has detected damage and refuses to open, which is correct.
                Err(_) => host.raft.damage.has_corrupt_data = true,
                Ok(recovered) => host.check_and_record_recovered_state(recovered)?,
            }
            return Ok(());
        }

        // Otherwise, the disk must be intact. If it is not, report what a power failure has lost.
        match self.check_synced_data_survived(index, disk) {
            Err(violation) if crash.is_power_lost => {
                Err(violation.with_details(&describe_losses(crash)))
            }
            result => result,
        }
    }

    /// Checks that a crashed node's disk opens, and still has all data that the node had synced.
    fn check_synced_data_survived(
        &mut self,
        index: HostIndex,
        disk: &DiskAfterCrash,
    ) -> Result<(), Violation> {
        let recovered =
            disk.recovered.as_ref().map_err(|error| disk_does_not_open(index, error))?;

        // All synced data must survive, except log entries that an unsynced batch was overwriting.
        let overwritten_after_index =
            disk.unsynced_batch.as_ref().and_then(last_index_left_intact_by);
        let host = &mut self.hosts[index];
        let durable_before = host.raft.durable.clone();
        durable_before.check_recovered(index, recovered, overwritten_after_index)?;

        // Update our record of the durable data. After a power failure, that is all surviving data.
        // If the power stayed on, a later failure may still lose the entries being overwritten.
        let durable_now = if disk.is_power_lost {
            DurableState::from_recovered(recovered)
        } else {
            durable_before.without_entries_after(overwritten_after_index)
        };
        host.raft.durable = durable_now.clone();

        host.raft.received_entries = ReceivedEntries::default();

        self.count_unsynced_batch_for_coverage(disk, &durable_before, &durable_now);
        Ok(())
    }

    fn count_unsynced_batch_for_coverage(
        &mut self,
        disk: &DiskAfterCrash,
        before_crash: &DurableState,
        after_crash: &DurableState,
    ) {
        let Some(batch) = &disk.unsynced_batch else { return };
        let mut with_batch = before_crash.clone();
        with_batch.record_batch(batch);
        let situation = if !disk.is_power_lost {
            Situation::UnsyncedLeft
        } else if after_crash.last_index == with_batch.last_index
            && after_crash.term == with_batch.term
        {
            Situation::UnsyncedSurvived
        } else {
            Situation::UnsyncedLost
        };
        self.run.coverage.count_situation(situation);
    }
}

/// Returns the last log index that a crashed node had written. Unsynced entries count too.
fn last_written_index(durable: &DurableState, unsynced_batch: Option<&Batch>) -> u64 {
    let mut written_state = durable.clone();
    if let Some(batch) = unsynced_batch {
        written_state.record_batch(batch);
    }
    written_state.last_index
}

/// Returns the last log index that a write batch leaves intact, such as 7 if it starts at index 8.
///
/// Returns None if the batch does not change the log.
pub(super) fn last_index_left_intact_by(batch: &Batch) -> Option<u64> {
    match batch.entries.first() {
        Some(first) => Some(first.index - 1),
        None => batch.reset.map(|(snapshot_index, _term)| snapshot_index),
    }
}

/// Lists the unsynced disk changes that survive a power failure, and those that are lost.
fn describe_losses(crash: &DiskCrash) -> String {
    // To see what a power failure has lost, we repeat it on a copy of the files from before the
    // crash. With the same seed, exactly the same unsynced changes survive.
    let mut kept = Vec::new();
    let mut lost = Vec::new();
    cut_power_and_report(&mut crash.raft_folder_before.clone(), crash.seed, |change, survives| {
        let text = describe_change(change);
        if survives { kept.push(text) } else { lost.push(text) }
    });

    let lost_text = list_changes(&lost);
    let kept_text = list_changes(&kept);
    format!("of the changes that were not synced, the disk lost {lost_text}; it kept {kept_text}")
}

pub(super) fn describe_change(change: UnsyncedChange<'_>) -> String {
    match change {
        UnsyncedChange::Sector { name, sector, .. } => format!("sector {sector} of {name}"),
        UnsyncedChange::Length { name } => format!("the new length of {name}"),
        UnsyncedChange::Name { name } => format!("the file name {name}"),
    }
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
