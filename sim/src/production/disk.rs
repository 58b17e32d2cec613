//! In-memory disk of a simulated host. It survives the end of the process that uses it.
//!
//! Operations take no simulated time. The node lets the latency of its observer pass around each
//! job of its storage instead, so that new work arrives while a batch is on its way to the disk.
//!
//! A *crash seed* is a random number that decides whether the power fails, and which unsynced data
//! then survives.

use std::cell::Cell;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use plimsoll::storage::{Disk, DiskError, MemDisk, SharedDisk, Storage, StorageOptions};

use crate::world::{crash_and_maybe_lose_power, cut_power};

thread_local! {
    static ROOM_BYTES: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Lets all disks of the run on this thread report ample room.
///
/// Only a node that knows the room of its disk compares the files of its log with its memory.
pub(super) fn report_room_of_disks() {
    ROOM_BYTES.set(Some(1 << 40));
}

/// In-memory disk of a simulated machine. It survives crashes, and clones refer to the same disk.
#[derive(Clone, Debug, Default)]
pub(super) struct HostDisk(Arc<Mutex<MemDisk>>);

/// Kind of crash: only the process dies, or the whole machine loses power.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CrashKind {
    /// Only the process ends. The disk keeps all written data.
    ProcessOnly,
    /// The computer loses power, and possibly unsynced data.
    PowerFailure,
}

impl HostDisk {
    /// Simulates a crash of the process that uses this disk.
    ///
    /// The power may fail too. That choice is random, with `crash_seed` as the random seed.
    pub fn crash_and_maybe_lose_power(&self, crash_seed: u64) -> CrashKind {
        let is_power_lost = crash_and_maybe_lose_power(&mut self.lock(), crash_seed);
        if is_power_lost { CrashKind::PowerFailure } else { CrashKind::ProcessOnly }
    }

    /// Simulates a power failure. The random `crash_seed` decides which unsynced data survives.
    pub fn lose_power(&self, crash_seed: u64) {
        cut_power(&mut self.lock(), crash_seed);
    }

    /// Simulates a power failure in which all unsynced data is lost.
    pub fn lose_power_and_all_unsynced_data(&self) {
        self.lock().lose_unsynced();
    }

    /// Returns a copy without faults. Opening a storage can write to its disk, so checks use this.
    pub fn copy(&self) -> MemDisk {
        let mut disk = self.lock().clone();
        disk.end_faults();
        disk
    }

    /// Returns a copy of what would survive every power failure.
    pub fn synced_copy(&self) -> MemDisk {
        let mut disk = self.copy();
        disk.lose_unsynced();
        disk
    }

    /// Makes this disk fail after the given number of further operations, such as writes and syncs.
    pub fn fail_after(&self, operations: u64) {
        let mut disk = self.lock();
        let last_operation = disk.operations() + operations;
        disk.stop_after(last_operation);
    }

    /// Makes the next sync fail.
    pub fn fail_next_sync(&self) {
        self.lock().fail_next_sync();
    }

    /// Simulates a full disk by limiting it to its current size, or removes that limit.
    pub fn set_full(&self, is_full: bool) {
        let mut disk = self.lock();
        let used_bytes = disk.bytes();
        disk.set_capacity(is_full.then_some(used_bytes));
    }

    fn lock(&self) -> MutexGuard<'_, MemDisk> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

/// Returns the last index of the log on a disk, or 0 if the log cannot be recovered.
pub(super) fn last_log_index(disk: MemDisk, options: StorageOptions) -> u64 {
    let Ok((_, recovered)) = Storage::open(disk, options) else { return 0 };
    let snapshot_index = recovered.snapshot.map_or(0, |(meta, _)| meta.index);
    recovered.entries.last().map_or(snapshot_index, |entry| entry.index)
}

/// Returns the size of the entries that a start would read beside the snapshot, in bytes.
pub(super) fn replayed_bytes(disk: MemDisk, options: StorageOptions) -> u64 {
    let (_, recovered) = Storage::open(disk, options).expect("the disk of a running node opens");
    let snapshot_index = recovered.snapshot.map_or(0, |(meta, _)| meta.index);
    let entries = recovered.entries.iter().filter(|entry| entry.index > snapshot_index);
    entries.map(|entry| (entry.data.len() + entry.context.len()) as u64).sum()
}

impl SharedDisk for HostDisk {
    fn beside(&self) -> Self {
        self.clone()
    }
}

impl Disk for HostDisk {
    fn names(&self) -> Result<Vec<String>, DiskError> {
        self.lock().names()
    }

    fn read(&self, name: &str) -> Result<Bytes, DiskError> {
        self.lock().read(name)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.lock().write(name, offset, bytes)
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.lock().sync(name)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.lock().rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.lock().remove(name)
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        self.lock().sync_names()
    }

    fn room(&self) -> Option<u64> {
        ROOM_BYTES.get()
    }
}
