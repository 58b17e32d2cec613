//! Ends the Raft member of a crashed process, and checks what its folder has kept.
//!
//! A crash ends the process, and usually the power fails too. Only a power failure can lose
//! unsynced data. After each crash, the simulator opens a copy of the folder, which must contain
//! everything that the node had synced. A restarted process must sync the data that it finds in the
//! page cache, and a second crash soon after the restart tests this.

use plimsoll::storage::{Batch, MemDisk, Recovered, Storage, StorageError, UnsyncedChange};

use crate::coverage::Situation;
use crate::promises::{DurableState, ReceivedEntries, Violation, disk_does_not_open};
use crate::rng::Rng;
use crate::trace::{Crash, EventKind};
use crate::world::disk_faults::{DiskCrash, cut_power_and_report};
use crate::world::{HostIndex, ProcessEvent, World};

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

/// Raft folder after a crash.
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
    ///
    /// The same seed gives the same answer.
    fn maybe_draw(first_crash_seed: u64) -> Option<Self> {
        // The salt keeps these random numbers independent of those that the first crash has used.
        let mut rng = Rng::for_purpose(first_crash_seed, SECOND_CRASH_SALT);
        let crash = Self { seed: rng.next(), uptime_us: rng.below(SECOND_CRASH_DELAY_MAX_US) };
        rng.chance(SECOND_CRASH_PER_MILLION).then_some(crash)
    }
}

impl World {
    /// Ends the Raft member of a crashed process, and checks what its folder has kept.
    ///
    /// `restart_delay_us` is the time until the node starts again, or None if it stays down.
    pub(crate) fn crash_raft(
        &mut self,
        host_index: HostIndex,
        crash: DiskCrash,
        restart_delay_us: Option<u64>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        if host.is_bootstrapping() {
            return self.crash_bootstrap_node(host_index, &crash);
        }
        let Some(node) = host.raft.node.take() else { return Ok(()) };
        if self.raft.checker.membership.is_joint() {
            self.run.coverage.count_situation(Situation::CrashInJoint);
        }
        if host.raft.disk_queue.snapshot_job.is_some() {
            self.run.coverage.count_situation(Situation::CrashInSnapshot);
        }

        // All requests of the process end with it.
        host.raft.open_requests.clear();
        host.raft.last_local_request_id = 0;

        // The next start must find all data that the node had synced.
        let DiskCrash { seed: crash_seed, is_power_lost, raft_folder_before: disk_before } = crash;
        let disk_after = self.read_crashed_folder(host_index, is_power_lost);
        self.trace_crash(host_index, node.log().last_index(), &disk_after);
        if self.hosts[host_index].raft.damage.has_misdirected_write {
            self.hosts[host_index].raft.damage.has_misdirected_write = false;
            self.check_misdirected_write(host_index, &disk_after)?;
        } else if let Err(violation) = self.check_disk(host_index, &disk_after) {
            let losses = disk_after.is_power_lost.then(|| describe_losses(disk_before, crash_seed));
            return Err(violation.with_details(&losses.unwrap_or_default()));
        }

        if let Some(delay_us) = restart_delay_us
            && !disk_after.is_power_lost
        {
            self.maybe_crash_after_restart(host_index, delay_us, crash_seed);
        }
        self.mark_cluster_unstable();
        self.run.add_to_hash(crash_seed);
        self.call_workload(|workload, context| workload.end_node(host_index, context));
        Ok(())
    }

    /// Returns the data that has survived a crash in the Raft folder.
    fn read_crashed_folder(
        &mut self,
        host_index: HostIndex,
        is_power_lost: bool,
    ) -> DiskAfterCrash {
        // See what the next start will find. We open a copy, because opening may change the disk.
        let host = &mut self.hosts[host_index];
        let folder = host.raft.close_folder().clone();
        let opened = Storage::open(folder, self.run.plan.storage_options());

        // Empty the disk queue. We keep only the batch that was written but not yet synced.
        let disk_queue = std::mem::take(&mut host.raft.disk_queue);
        DiskAfterCrash {
            recovered: opened.map(|(_storage, recovered)| recovered),
            unsynced_batch: disk_queue.unsynced_batch.map(|unsynced| unsynced.batch),
            is_power_lost,
        }
    }

    fn trace_crash(
        &mut self,
        host_index: HostIndex,
        last_index_in_memory: u64,
        disk: &DiskAfterCrash,
    ) {
        let Ok(recovered) = &disk.recovered else {
            return self.trace_remark(host_index, "crashes, and its disk cannot be opened");
        };

        // Record where the log ended in memory, in the written data, and in the surviving data.
        let synced_state = &self.hosts[host_index].raft.durable;
        let crash = Crash {
            is_power_lost: disk.is_power_lost,
            in_memory: last_index_in_memory,
            written: last_written_index(synced_state, disk.unsynced_batch.as_ref()),
            kept: DurableState::from_recovered(recovered).last_index,
        };
        self.run.record(Some(host_index), EventKind::Crash(crash));
    }

    /// Decides at random whether a crashed node crashes again right after its restart.
    fn maybe_crash_after_restart(
        &mut self,
        host_index: HostIndex,
        restart_delay_us: u64,
        first_crash_seed: u64,
    ) {
        // The node has just crashed and will restart. Decide at random whether it crashes again.
        let Some(second_crash) = SecondCrash::maybe_draw(first_crash_seed) else { return };
        let crash = ProcessEvent::crash(second_crash.seed, SECOND_CRASH_DOWN_MS);
        self.schedule_for_next_process(
            host_index,
            restart_delay_us + second_crash.uptime_us,
            crash,
        );
    }

    /// Checks that a write to a wrong file offset is either detected or harmless.
    fn check_misdirected_write(
        &mut self,
        host_index: HostIndex,
        disk: &DiskAfterCrash,
    ) -> Result<(), Violation> {
        // We made the disk put a write at a wrong file offset, which may have destroyed data.
        let host = &mut self.hosts[host_index];
        match &disk.recovered {
            // The storage has detected damage and refuses to open, which is correct.
            Err(_) => host.raft.damage.is_damaged = true,
            // The storage has opened, so all synced data must still be there.
            Ok(recovered) => host.check_and_record_recovered_state(recovered)?,
        }
        Ok(())
    }

    /// Checks that the Raft folder of a crashed node still has all data that the node had synced.
    fn check_disk(
        &mut self,
        host_index: HostIndex,
        disk: &DiskAfterCrash,
    ) -> Result<(), Violation> {
        let recovered =
            disk.recovered.as_ref().map_err(|error| disk_does_not_open(host_index, error))?;

        // All synced data must survive, except log entries that an unsynced batch was overwriting.
        let overwritten_after_index =
            disk.unsynced_batch.as_ref().and_then(last_index_left_intact_by);
        let host = &mut self.hosts[host_index];
        let durable_before = host.raft.durable.clone();
        durable_before.check_recovered(host_index, recovered, overwritten_after_index)?;

        // After a power failure, all surviving data is durable. Without one, the overwritten
        // entries may still be lost later.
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
        // Count what the crash did to a batch that was written but not yet synced.
        let Some(batch) = &disk.unsynced_batch else { return };
        let situation = if !disk.is_power_lost {
            // The power stayed on, so the batch is left in the page cache.
            Situation::UnsyncedLeft
        } else if has_batch_survived(batch, before_crash, after_crash) {
            Situation::UnsyncedSurvived
        } else {
            Situation::UnsyncedLost
        };
        self.run.coverage.count_situation(situation);
    }
}

/// Returns the last log index that a crashed node had written. Unsynced entries count too.
fn last_written_index(synced_state: &DurableState, unsynced_batch: Option<&Batch>) -> u64 {
    let mut written_state = synced_state.clone();
    if let Some(batch) = unsynced_batch {
        written_state.record_batch(batch);
    }
    written_state.last_index
}

/// Returns true if an unsynced batch is still on the disk after a power failure.
fn has_batch_survived(
    batch: &Batch,
    before_crash: &DurableState,
    after_crash: &DurableState,
) -> bool {
    let mut with_batch = before_crash.clone();
    with_batch.record_batch(batch);
    after_crash.last_index == with_batch.last_index && after_crash.term == with_batch.term
}

/// Returns the index after which a write batch replaces or appends log entries.
///
/// For example, a batch that starts at index 8 yields 7. Returns None if the batch does not change
/// the log.
fn last_index_left_intact_by(batch: &Batch) -> Option<u64> {
    match batch.entries.first() {
        Some(first) => Some(first.index - 1),
        None => batch.reset.map(|(snapshot_index, _term)| snapshot_index),
    }
}

/// Lists the unsynced disk changes that survive a power failure, and those that are lost.
fn describe_losses(mut disk_before_crash: MemDisk, crash_seed: u64) -> String {
    // A check has failed after a power failure, and the report should show what the disk lost. We
    // find out by repeating the power failure on a copy of the disk from before the crash. With the
    // same seed, exactly the same unsynced changes survive.
    let mut kept = Vec::new();
    let mut lost = Vec::new();
    cut_power_and_report(&mut disk_before_crash, crash_seed, |change, survives| {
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
