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
        // Go back to the durable content.
        let bytes_before = std::mem::replace(&mut self.bytes, Arc::clone(&self.durable_bytes));
        let mut writes = std::mem::take(&mut self.unsynced_writes);

        // A failed sync forgets its writes without making them durable, so any sector may be
        // unsynced. Treat the whole file as one write.
        let has_sync_failed = std::mem::take(&mut self.has_sync_failed);
        if has_sync_failed {
            writes = vec![(0, bytes_before.to_vec())];
        }

        // Each sector of each write can survive or be lost.
        for (write_index, (offset, bytes)) in writes.iter().enumerate() {
            for range in split_into_sectors(*offset, bytes.len()) {
                let written = &bytes[range.start - offset..range.end - offset];
                let is_already_durable =
                    has_sync_failed && self.bytes.get(range.clone()) == Some(written);
                if is_already_durable {
                    continue;
                }
                let sector = range.start / SECTOR_BYTES;
                if survives(UnsyncedChange::Sector { name, write: write_index, sector }) {
                    write_at(Arc::make_mut(&mut self.bytes), range.start, written);
                }
            }
        }

        // The length of a file can survive without the data. The missing bytes are then zeros.
        if self.bytes.len() < bytes_before.len() && survives(UnsyncedChange::Length { name }) {
            Arc::make_mut(&mut self.bytes).resize(bytes_before.len(), 0);
        }
        self.durable_bytes = Arc::clone(&self.bytes);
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
