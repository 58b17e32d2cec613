//! Delays and faults of a simulated disk: failed syncs, power failures and corrupt sectors.
//!
//! A *crash seed* decides whether a crash ends only the process or the power fails too, and which
//! unsynced data survives a power failure. The same seed repeats a crash exactly.

use plimsoll::storage::{Disk, MemDisk, SECTOR_BYTES, Storage, StorageOptions, UnsyncedChange};

use crate::faults::{Aim, Fault, FaultKind, Rates};
use crate::rng::Rng;

/// Leading hex digits of the random seeds with which a crash kills only the process.
///
/// With any other seed, the power fails too. The power failures recorded in `sim/corpus` use other
/// digits, so those recordings stay valid.
const PROCESS_ONLY_CRASH_DIGITS: [u64; 3] = [0x3, 0x6, 0xf];
/// Random seed with which a simulated crash is a power failure, rather than a killed process.
pub(crate) const POWER_FAILURE_SEED: u64 = 0;
/// Probabilities that an unsynced change survives a power failure, in parts per million.
///
/// The simulator picks one of these probabilities for each power failure.
const SURVIVAL_RATES_PER_MILLION: [u32; 4] = [0, 1_000_000, 500_000, 900_000];
/// Factor that makes disk faults more likely while a node opens its storage or saves a snapshot.
pub(crate) const RARE_OPERATION_FAULT_FACTOR: u32 = 20;
/// Upper limit for the factor by which the simulator multiplies the rate of sync errors.
///
/// Beyond this limit, a higher factor makes only power failures more likely.
const SYNC_ERROR_FACTOR_MAX: u32 = RARE_OPERATION_FAULT_FACTOR;
/// An injected power failure strikes within this many file operations.
const POWER_FAILURE_WINDOW_OPERATIONS: u64 = 6;
/// Minimum time for which a node stays down after a storage failure, in milliseconds.
pub(crate) const DOWN_MIN_MS: u64 = 300;
/// Maximum time for which a node stays down after a storage failure, in milliseconds.
const DOWN_MAX_MS: u64 = 3_000;

/// Delay before a write starts on a healthy disk, in microseconds.
const WRITE_DELAY_US: u64 = 30;
/// Saving a snapshot takes this many times as long as a sync.
pub(crate) const SNAPSHOT_DURATION_FACTOR: u64 = 4;

/// Effect of a crash on the disk of a host.
pub(crate) struct DiskCrash {
    /// Seed that decides which unsynced changes survive a power failure.
    pub seed: u64,
    /// True if the power failed. Otherwise only the process ended.
    pub is_power_lost: bool,
    /// Copy of the Raft files from before the crash. A failure report lists the changes lost since.
    pub raft_folder_before: MemDisk,
}

/// Decides at random whether a disk operation fails. Returns the fault, or None for no failure.
pub(super) fn draw_sync_error_or_power_failure(
    rates: &Rates,
    rate_factor: u32,
    rng: &mut Rng,
) -> Option<Fault> {
    let sync_error_factor = rate_factor.min(SYNC_ERROR_FACTOR_MAX);
    if rng.chance(rates.per_million(FaultKind::SyncError) * sync_error_factor) {
        let down_ms = rng.between(DOWN_MIN_MS, DOWN_MAX_MS);
        return Some(Fault::new(FaultKind::SyncError).lasting(down_ms).with_crash_seed(rng.next()));
    }

    if rng.chance(rates.per_million(FaultKind::CrashInWrite) * rate_factor) {
        let down_ms = rng.between(DOWN_MIN_MS, DOWN_MAX_MS);
        let operations_until_crash = rng.below(POWER_FAILURE_WINDOW_OPERATIONS);
        let fault =
            Fault::new(FaultKind::CrashInWrite).with_operations_until_crash(operations_until_crash);
        let fault = fault.lasting(down_ms).with_crash_seed(rng.next());
        if rates.aim != Aim::SegmentChanges {
            return Some(fault);
        }
        // A segment change takes more operations than a write. If only the process ends, the power
        // often fails soon after its restart.
        let process_only = rng.pick(&[0, 0xf << 60]);
        let fault =
            fault.with_operations_until_crash(rng.below(2 * POWER_FAILURE_WINDOW_OPERATIONS));
        // Sometimes that operation only fails: half a write, a rename, or a sync of the folder.
        let kind =
            if fault.crash_seed().is_multiple_of(8) { FaultKind::SyncError } else { fault.kind };
        let fault = Fault { kind, ..fault };
        return Some(fault.lasting(DOWN_MIN_MS).with_crash_seed(fault.crash_seed() | process_only));
    }
    None
}

/// Prepares a simulated disk to fail: a sync or another operation returns an error, or it loses
/// power after the number of operations that the fault specifies.
pub(crate) fn arm_disk_fault(disk: &mut MemDisk, fault: Fault) {
    match fault.kind {
        FaultKind::SyncError if fault.amount > 0 => {
            disk.fail_operation(disk.operations() + fault.amount.unsigned_abs() - 1)
        }
        FaultKind::SyncError => disk.fail_next_sync(),
        FaultKind::CrashInWrite => {
            disk.stop_after(disk.operations() + fault.operations_until_crash());
        }
        _ => {}
    }
}

/// Cancels a power failure or a failing operation that [`arm_disk_fault`] has prepared.
pub(super) fn cancel_power_failure(disk: &mut MemDisk) {
    disk.stop_after(u64::MAX);
    disk.fail_operation(u64::MAX);
}

pub(super) fn is_power_failure(disk_fault: Option<Fault>) -> bool {
    disk_fault.is_some_and(|fault| fault.kind == FaultKind::CrashInWrite)
}

/// Simulates a process crash on a disk with one folder. Returns true if the power fails too.
#[cfg(madsim)]
pub(crate) fn crash_and_maybe_lose_power(disk: &mut MemDisk, crash_seed: u64) -> bool {
    let is_power_lost = loses_power(disk, crash_seed);
    crash_folder(disk, crash_seed, is_power_lost);
    is_power_lost
}

pub(super) fn crash_folder(folder: &mut MemDisk, crash_seed: u64, is_power_lost: bool) {
    if is_power_lost {
        cut_power(folder, crash_seed);
    } else {
        // Unsynced writes remain in the page cache. The injected faults end with the process.
        folder.end_faults();
    }
}

pub(super) fn loses_power(folder: &MemDisk, crash_seed: u64) -> bool {
    // After a failed folder sync, a real file system is read-only until the computer reboots.
    let must_reboot = folder.has_folder_sync_failed();
    // The first hex digit of the random seed decides. 13 of the 16 digits mean a power failure.
    let first_hex_digit = crash_seed >> (u64::BITS - 4);
    must_reboot || !PROCESS_ONLY_CRASH_DIGITS.contains(&first_hex_digit)
}

/// Tries to open a storage, and returns the disk with the partial writes of the failed attempt.
///
/// The caller must have set up a fault on `disk` that interrupts the attempt.
pub(crate) fn disk_after_failed_open(mut disk: MemDisk, options: StorageOptions) -> MemDisk {
    let _ = Storage::open(&mut disk, options);
    disk
}

/// Simulates a power failure on one folder.
///
/// `crash_seed` seeds the random choice of the unsynced changes that survive: none, all or some.
pub(crate) fn cut_power(disk: &mut MemDisk, crash_seed: u64) {
    cut_power_and_report(disk, crash_seed, |_, _| {});
}

/// Simulates a power failure on one folder, and reports what happens to each unsynced change.
///
/// The callback `report` receives the change, and true if the change survives.
pub(super) fn cut_power_and_report(
    disk: &mut MemDisk,
    crash_seed: u64,
    mut report: impl FnMut(UnsyncedChange<'_>, bool),
) {
    // A power failure may keep all unsynced changes, none of them, or a random part. To test each
    // case, we first pick a survival rate, and then decide for each change whether it survives.
    let mut rng = Rng::new(crash_seed);
    let survival_rate = rng.pick(&SURVIVAL_RATES_PER_MILLION);
    disk.crash(|change: UnsyncedChange<'_>| {
        let survives = rng.chance(survival_rate);
        report(change, survives);
        survives
    });
}

/// Flips bits in a random sector of the log. Returns a description of the sector, or None if the
/// log contains no data.
pub(super) fn corrupt_log_sector(disk: &mut MemDisk, seed: u64) -> Option<String> {
    let sectors = written_log_sectors(disk);
    if sectors.is_empty() {
        return None;
    }

    let mut rng = Rng::new(seed);
    let position = usize::try_from(rng.below(sectors.len() as u64)).expect("an index fits usize");
    let (file, sector) = &sectors[position];
    let flipped_bits = u8::try_from(rng.between(1, 255)).expect("the mask fits a byte");
    let is_corrupted = disk.corrupt(file, *sector, flipped_bits);
    is_corrupted.then(|| format!("sector {sector} of the file {file}"))
}

/// Returns the file name and the sector number of each log sector that contains data.
///
/// The simulator corrupts only these sectors, because the storage must detect damage to them.
/// Damage to an unused sector could pass for an incomplete last write.
pub(super) fn written_log_sectors(disk: &MemDisk) -> Vec<(String, usize)> {
    let files = disk.names().unwrap_or_default();
    let mut written = Vec::new();
    for file in files.iter().filter(|name| name.starts_with("log-")) {
        let bytes = disk.read(file).unwrap_or_default();
        for (number, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
            // Log files are preallocated with zeros, so a sector of zeros was never written.
            if sector != [0; SECTOR_BYTES] {
                written.push((file.clone(), number));
            }
        }
    }
    written
}

/// Returns the delay before a simulated disk write begins, in microseconds.
pub(crate) const fn write_delay_us(slow_disk_delay_us: u64) -> u64 {
    // A slow disk mainly affects syncs, so a write gets only a quarter of the extra delay.
    WRITE_DELAY_US + slow_disk_delay_us / 4
}
