//! One file of the simulated disk: its current content, its durable content and its unsynced writes.
//!
//! Invariant: until a sync fails, the durable content and the unsynced writes together give the
//! current content.

use std::sync::Arc;

use super::UnsyncedChange;
use crate::core::storage::disk::SECTOR_BYTES;

/// File on the simulated disk, with its current content and the content that survives a power failure.
#[derive(Clone, Debug, Default, Hash)]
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
        write_at(&mut self.bytes, offset, bytes);
        self.unsynced_writes.push((offset, bytes.to_vec()));
    }

    pub fn sync(&mut self) {
        // Many files are written and synced only once. They need no second copy of their content.
        if self.durable_bytes.is_empty() && !self.has_sync_failed {
            self.durable_bytes = Arc::clone(&self.bytes);
            self.unsynced_writes.clear();
        }
        for (offset, bytes) in self.unsynced_writes.drain(..) {
            write_at(&mut self.durable_bytes, offset, &bytes);
        }
    }

    /// Simulates a failed sync, after which later syncs skip the pending writes.
    ///
    /// Linux does the same: it marks the dirty pages as clean, although they never reached the disk.
    pub fn fail_sync(&mut self) {
        self.unsynced_writes.clear();
        self.has_sync_failed = true;
    }

    /// Simulates damage on the disk by changing one byte.
    pub fn corrupt(&mut self, offset: usize, bits_to_flip: u8) -> bool {
        // Flip the bits of one byte, and return whether the file has a byte at this offset.
        let Some(byte) = Arc::make_mut(&mut self.bytes).get_mut(offset) else { return false };
        *byte ^= bits_to_flip;

        // The damage must remain after a simulated power failure, which restores the durable
        // content and some of the unsynced writes.
        if let Some(byte) = Arc::make_mut(&mut self.durable_bytes).get_mut(offset) {
            *byte ^= bits_to_flip;
        }
        for (start, bytes) in &mut self.unsynced_writes {
            if offset >= *start
                && let Some(byte) = bytes.get_mut(offset - *start)
            {
                *byte ^= bits_to_flip;
            }
        }
        true
    }

    /// Simulates a power failure. `survives` decides for each unsynced sector whether it remains.
    pub fn crash(&mut self, name: &str, survives: &mut impl FnMut(UnsyncedChange<'_>) -> bool) {
        // Keep the durable content, plus the unsynced data that `survives` picks.
        let mut bytes_after_crash = if self.has_sync_failed {
            // A failed sync clears `unsynced_writes`, so we must find the changes by comparison.
            self.surviving_bytes_by_comparison(name, survives)
        } else {
            self.surviving_bytes_by_replay(name, survives)
        };

        // If the file had grown, its new length can survive without the data, which reads as zeros.
        let len_before_crash = self.bytes.len();
        if bytes_after_crash.len() < len_before_crash && survives(UnsyncedChange::Length { name }) {
            Arc::make_mut(&mut bytes_after_crash).resize(len_before_crash, 0);
        }

        // Everything that has survived is on the disk, so the file starts out fully synced.
        self.bytes = Arc::clone(&bytes_after_crash);
        self.durable_bytes = bytes_after_crash;
        self.unsynced_writes.clear();
        self.has_sync_failed = false;
    }

    fn surviving_bytes_by_replay(
        &self,
        file_name: &str,
        survives_crash: &mut impl FnMut(UnsyncedChange<'_>) -> bool,
    ) -> Arc<Vec<u8>> {
        // A disk only writes single sectors atomically, so a simulated crash can keep some sectors
        // of an unsynced write and lose others.
        let mut bytes_after_crash = Arc::clone(&self.durable_bytes);
        for (write_index, (write_offset, write_bytes)) in self.unsynced_writes.iter().enumerate() {
            for (offset, sector_bytes) in split_into_sectors(*write_offset, write_bytes) {
                let sector = offset / SECTOR_BYTES;
                let change = UnsyncedChange::Sector { name: file_name, write: write_index, sector };
                if survives_crash(change) {
                    write_at(&mut bytes_after_crash, offset, sector_bytes);
                }
            }
        }
        bytes_after_crash
    }

    fn surviving_bytes_by_comparison(
        &self,
        file_name: &str,
        survives_crash: &mut impl FnMut(UnsyncedChange<'_>) -> bool,
    ) -> Arc<Vec<u8>> {
        // Start from the durable content, and add each changed sector that survives the crash.
        let mut bytes_after_crash = Arc::clone(&self.durable_bytes);
        for (sector, current_bytes) in self.bytes.chunks(SECTOR_BYTES).enumerate() {
            let offset = sector * SECTOR_BYTES;
            let durable_bytes = self.durable_bytes.get(offset..offset + current_bytes.len());
            let has_changed = durable_bytes != Some(current_bytes);

            // A comparison can't show which write changed the sector, so we report write 0.
            let change = UnsyncedChange::Sector { name: file_name, write: 0, sector };
            if has_changed && survives_crash(change) {
                write_at(&mut bytes_after_crash, offset, current_bytes);
            }
        }
        bytes_after_crash
    }
}

/// Writes bytes at an offset of a file. If the offset is past the file's end, fills the gap with
/// zeros.
fn write_at(shared_bytes: &mut Arc<Vec<u8>>, offset: usize, new: &[u8]) {
    let bytes = Arc::make_mut(shared_bytes);
    let end = offset + new.len();
    if end > bytes.capacity() {
        // Leave room for a checksum, so that appending one does not move a whole snapshot.
        bytes.reserve(end - bytes.len() + SECTOR_BYTES);
    }
    // Fast path: an append does not need to fill the new space with zeros first.
    if offset == bytes.len() {
        bytes.extend_from_slice(new);
        return;
    }
    if end > bytes.len() {
        bytes.resize(end, 0);
    }
    bytes[offset..end].copy_from_slice(new);
}

/// Splits a write at the boundaries of sectors. Returns the file offset and bytes of each part.
fn split_into_sectors(mut offset: usize, mut bytes: &[u8]) -> Vec<(usize, &[u8])> {
    let mut parts = Vec::new();
    while !bytes.is_empty() {
        let room_in_sector = SECTOR_BYTES - offset % SECTOR_BYTES;
        let (part, rest) = bytes.split_at(room_in_sector.min(bytes.len()));
        parts.push((offset, part));
        offset += part.len();
        bytes = rest;
    }
    parts
}
