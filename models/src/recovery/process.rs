//! Runs the engine's code: one process of the node on its storage, or a power loss on its disk.
//!
//! An open `Storage` cannot be cloned. A state therefore keeps the disk from before the start, and
//! the model replays all steps of the process for each event.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use plimsoll::storage::{
    MemDisk, Recovered, SECTOR_BYTES, Storage, StorageError, StorageOptions, UnsyncedChange,
};

use super::calls::{Call, SNAPSHOT_DATA};

/// Sectors of a segment that hold its header and its end marker.
pub const SEGMENT_OVERHEAD_SECTORS: usize = 2;

/// A call, and the fault that interrupts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub call: Call,
    pub fault: Option<Fault>,
}

/// A fault at one disk operation of a call. The call's first operation has the number 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    CrashBefore(u64),
    ErrorIn(u64),
}

/// The storage of a running process.
pub type OpenStorage<'a> = Storage<&'a mut MemDisk>;

/// Runs the steps of a process. Returns the storage and the result of its start, or the first error.
///
/// The first step is the start. A segment has room for `sectors` sectors of batches.
pub fn run<'a, 's>(
    disk: &'a mut MemDisk,
    sectors: u8,
    steps: impl IntoIterator<Item = &'s Step>,
) -> Result<(OpenStorage<'a>, Recovered), StorageError> {
    let mut steps = steps.into_iter();
    let segment_bytes = (usize::from(sectors) + SEGMENT_OVERHEAD_SECTORS) * SECTOR_BYTES;
    inject(disk, steps.next().expect("a process has a start").fault);
    let (mut storage, recovered) = Storage::open(disk, StorageOptions { segment_bytes })?;

    for step in steps {
        inject(storage.disk_mut(), step.fault);
        match &step.call {
            Call::Open => unreachable!("a process starts only once"),
            Call::Write(batch) => storage.write(batch).and_then(|()| storage.sync())?,
            Call::TakeSnapshot(meta) | Call::ReceiveSnapshot(meta) => {
                storage.save_snapshot(*meta, SNAPSHOT_DATA)?;
            }
            Call::Compact(index) => storage.compact(*index)?,
            Call::MakeSpare => storage.make_spare()?,
            Call::SaveIdentity(byte) => storage.save_identity(&[*byte])?,
        }
    }
    Ok((storage, recovered))
}

fn inject(disk: &mut MemDisk, fault: Option<Fault>) {
    disk.end_faults();
    match fault {
        Some(Fault::CrashBefore(number)) => disk.stop_after(disk.operations() + number),
        Some(Fault::ErrorIn(number)) => disk.fail_operation(disk.operations() + number),
        None => {}
    }
}

/// Returns a digest of a running process: of its disk, and of the storage's fields in memory.
pub fn digest(mut storage: OpenStorage<'_>) -> u128 {
    // The fields are private, but `Debug` prints them. Take the disk out first, because it is large.
    let disk = std::mem::take(*storage.disk_mut());
    let fields = BuildHasherDefault::<DefaultHasher>::new().hash_one(format!("{storage:?}"));
    disk.digest() ^ u128::from(fields)
}

/// Simulates a power loss, and calls `on_loss` with each unsynced change that it loses.
///
/// `MemDisk::crash` passes each unsynced change to a callback. If bit `n` of `lost` is set, the `n`th
/// change is lost. Returns the number of changes that the callback has received.
pub fn lose_power(
    disk: &mut MemDisk,
    lost: u64,
    mut on_loss: impl FnMut(UnsyncedChange<'_>),
) -> u32 {
    let mut changes = 0;
    disk.crash(|change| {
        let is_lost = lost & 1_u64.strict_shl(changes) != 0;
        changes += 1;
        if is_lost {
            on_loss(change);
        }
        !is_lost
    });
    changes
}

/// Returns a value of `lost` for each different disk that a power loss can leave.
pub fn possible_losses(disk: &MemDisk) -> Vec<u64> {
    // Losing a change renumbers the later ones, because the disk skips the sectors of a lost file.
    // So extend each choice only by changes after its last loss. Choices with fewer losses come first.
    let mut choices = VecDeque::from([0_u64]);
    let mut digests = BTreeSet::new();
    let mut losses = Vec::new();
    while let Some(lost) = choices.pop_front() {
        let mut disk = disk.clone();
        let changes = lose_power(&mut disk, lost, |_| {});
        let first_later_change = u64::BITS - lost.leading_zeros();
        choices.extend((first_later_change..changes).map(|change| lost | 1 << change));
        if digests.insert(disk.digest()) {
            losses.push(lost);
        }
    }
    losses
}
