//! One file of the simulated disk: its current content, its durable content and its unsynced writes.
//!
//! Invariant: until a sync fails, the durable content and the unsynced writes together give the
//! current content.

use std::ops::Range;
use std::sync::Arc;

use super::UnsyncedChange;
use crate::storage::disk::SECTOR_BYTES;

/// File on the simulated disk, with its current content and the content that survives a power failure.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    /// Current content. Clones of the disk share it until one of them writes.
    pub bytes: Arc<Vec<u8>>,
    /// Content that remains if a simulated power failure loses all unsynced writes.
    durable_bytes: Arc<Vec<u8>>,
    /// Offset and bytes of each write since the last attempt to sync the file, oldest first.
    unsynced_writes: Vec<(usize, Vec<u8>)>,
    /// True if a sync has failed since the last simulated power failure.
    has_sync_failed: bool,
}

impl File {
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        write_at(Arc::make_mut(&mut self.bytes), offset, bytes);
        self.unsynced_writes.push((offset, bytes.to_vec()));
    }

    pub fn sync(&mut self) {
        for (offset, bytes) in self.unsynced_writes.drain(..) {
            write_at(Arc::make_mut(&mut self.durable_bytes), offset, &bytes);
        }
    }

    /// Simulates a failed sync, after which later syncs skip the pending writes.
    ///
    /// Linux does the same: it marks the dirty pages as clean, although they never reached the disk.
    pub fn fail_sync(&mut self) {
        self.unsynced_writes.clear();
        self.has_sync_failed = true;
    }

    /// Simulates damage on the disk by changing one byte. Returns false if the file has no byte at
    /// this offset.
    pub fn corrupt(&mut self, offset: usize, xor: u8) -> bool {
        let Some(byte) = Arc::make_mut(&mut self.bytes).get_mut(offset) else { return false };
        *byte ^= xor;

        // The damage must remain after a simulated power failure, which restores the durable
        // content and some of the unsynced writes.
        if let Some(byte) = Arc::make_mut(&mut self.durable_bytes).get_mut(offset) {
            *byte ^= xor;
        }
        for (start, bytes) in &mut self.unsynced_writes {
            if offset >= *start
                && let Some(byte) = bytes.get_mut(offset - *start)
            {
                *byte ^= xor;
            }
        }
        true
    }

    /// Simulates a power failure. `survives` decides for each unsynced sector whether it remains.
    pub fn crash(&mut self, name: &str, survives: &mut impl FnMut(UnsyncedChange<'_>) -> bool) {
        // A power failure resets the file to its durable content.
        let bytes_before_crash = Arc::clone(&self.bytes);
        self.bytes = Arc::clone(&self.durable_bytes);

        // Some unsynced data may have reached the disk anyway, and `survives` decides which.
        if self.has_sync_failed {
            // A failed sync discards our list of unsynced writes, so we can't replay them. Instead,
            // we look for the sectors that differ from the durable content.
            self.restore_surviving_changed_sectors(name, &bytes_before_crash, survives);
        } else {
            self.replay_surviving_writes(name, survives);
        }

        // If the file had grown, its new length can survive without the data, which reads as zeros.
        let len_before_crash = bytes_before_crash.len();
        if self.bytes.len() < len_before_crash && survives(UnsyncedChange::Length { name }) {
            Arc::make_mut(&mut self.bytes).resize(len_before_crash, 0);
        }

        // Everything that has survived is on the disk, so the file starts out fully synced.
        self.durable_bytes = Arc::clone(&self.bytes);
        self.unsynced_writes.clear();
        self.has_sync_failed = false;
    }

    fn replay_surviving_writes(
        &mut self,
        name: &str,
        survives: &mut impl FnMut(UnsyncedChange<'_>) -> bool,
    ) {
        // A disk only writes single sectors atomically, so a simulated crash can keep some sectors
        // of an unsynced write and lose others.
        for (write_index, (write_offset, write_bytes)) in self.unsynced_writes.iter().enumerate() {
            for file_range in split_into_sectors(*write_offset, write_bytes.len()) {
                let sector = file_range.start / SECTOR_BYTES;
                if survives(UnsyncedChange::Sector { name, write: write_index, sector }) {
                    let start_in_write = file_range.start - write_offset;
                    let sector_bytes = &write_bytes[start_in_write..][..file_range.len()];
                    write_at(Arc::make_mut(&mut self.bytes), file_range.start, sector_bytes);
                }
            }
        }
    }

    fn restore_surviving_changed_sectors(
        &mut self,
        name: &str,
        bytes_before_crash: &[u8],
        survives: &mut impl FnMut(UnsyncedChange<'_>) -> bool,
    ) {
        for (sector, sector_bytes) in bytes_before_crash.chunks(SECTOR_BYTES).enumerate() {
            // A sector that equals its durable content has nothing to lose in the crash.
            let offset = sector * SECTOR_BYTES;
            let durable_sector_bytes = self.durable_bytes.get(offset..offset + sector_bytes.len());
            if durable_sector_bytes == Some(sector_bytes) {
                continue;
            }

            // We don't know which write changed the sector, so we attribute it to write number 0.
            if survives(UnsyncedChange::Sector { name, write: 0, sector }) {
                write_at(Arc::make_mut(&mut self.bytes), offset, sector_bytes);
            }
        }
    }
}

/// Writes bytes at an offset of a file. A gap between the file and the new bytes becomes zeros.
fn write_at(bytes: &mut Vec<u8>, offset: usize, new: &[u8]) {
    let end = offset + new.len();
    if offset == bytes.len() {
        bytes.extend_from_slice(new);
        return;
    }
    if end > bytes.len() {
        bytes.resize(end, 0);
    }
    bytes[offset..end].copy_from_slice(new);
}

/// Splits a range of a file at the boundaries of its sectors.
fn split_into_sectors(offset: usize, length: usize) -> Vec<Range<usize>> {
    let mut parts = Vec::new();
    let mut start = offset;
    while start < offset + length {
        let sector_end = (start / SECTOR_BYTES + 1) * SECTOR_BYTES;
        let end = sector_end.min(offset + length);
        parts.push(start..end);
        start = end;
    }
    parts
}
