//! Repair: cleans up after a crash, once [`recovery`](super::recovery) has accepted a folder.
//!
//! A crash can interrupt the repair too. The next start then repeats it.

use super::StorageError;
use super::disk::{Disk, sync_folder};
use super::files::Files;
use super::recovery::{LastBatch, RecoveredLog};
use super::segment::{FIRST_SEGMENT, segment_name};
use super::wal::{Wal, remove_segment_durably, sector_offset, write_zeros};

/// Name of the marker file that exists while recovery overwrites a half-written batch with zeros.
///
/// If the sync of the zeros fails, the next start may read zeros from the page cache although the
/// disk still has the batch. The marker makes that start write the zeros again.
pub(super) const ZEROING_MARKER: &str = "cutting.new";

/// Cleans up after a crash, and opens the log for writing.
pub(super) fn repair_and_open_wal<D: Disk>(
    disk: &mut D,
    files: &Files,
    log: Option<&RecoveredLog>,
    segment_bytes: usize,
) -> Result<Wal, StorageError> {
    // A crash can leave temporary files behind, such as a half-written snapshot.
    remove_temporary_files(disk, files)?;

    // Repair and continue the existing log, or create one if the folder has none yet.
    let wal = match log {
        Some(log) => {
            repair_log(disk, files, log)?;
            Wal::resume(segment_bytes, log)
        }
        None => create_log(disk, files, segment_bytes)?,
    };

    // Sync the folder, so that the files we've removed can't reappear after another crash.
    sync_folder(disk)?;
    Ok(wal)
}

fn remove_temporary_files<D: Disk>(disk: &mut D, files: &Files) -> Result<(), StorageError> {
    for name in &files.temporary {
        // The zeroing marker is a file that reminds us to overwrite a half-written batch with
        // zeros. It must stay until we've done that.
        if name != ZEROING_MARKER {
            disk.remove(name)?;
        }
    }
    Ok(())
}

/// Creates the log in a folder whose log is missing or was never used.
fn create_log<D: Disk>(
    disk: &mut D,
    files: &Files,
    segment_bytes: usize,
) -> Result<Wal, StorageError> {
    // An earlier start may have left an empty or half-created first segment. Start afresh.
    if files.segments.contains(&FIRST_SEGMENT) {
        remove_segment_durably(disk, FIRST_SEGMENT)?;
    }
    let wal = Wal::create(disk, segment_bytes)?;

    // An interrupted repair leaves a marker file behind. The new log needs no repair.
    if files.has_zeroing_marker() {
        disk.remove(ZEROING_MARKER)?;
    }
    Ok(wal)
}

/// Repairs an existing log and makes it durable, so that new batches can follow.
fn repair_log<D: Disk>(
    disk: &mut D,
    files: &Files,
    log: &RecoveredLog,
) -> Result<(), StorageError> {
    // A crash while switching to a new segment leaves a file that never became part of the log.
    if let Some(number) = log.unused_segment {
        remove_segment_durably(disk, number)?;
    }

    // A crash while writing a batch leaves it torn (half-written), and we must overwrite it with
    // zeros. If an earlier start didn't finish this zeroing, it has left a marker file behind.
    let is_zeroing_unfinished = files.has_zeroing_marker();
    if log.has_torn_batch() || is_zeroing_unfinished {
        zero_torn_batch_and_sync_log(disk, files, log)
    } else {
        sync_recovered_log(disk, log)
    }
}

fn zero_torn_batch_and_sync_log<D: Disk>(
    disk: &mut D,
    files: &Files,
    log: &RecoveredLog,
) -> Result<(), StorageError> {
    // A torn batch is one that a crash left half-written. We overwrite it with zeros, because new
    // batches may only be written over zeros.
    //
    // First we create a marker file. If we fail before the zeros are durable, the next start finds
    // the marker and writes the zeros again.
    if !files.has_zeroing_marker() {
        create_zeroing_marker(disk)?;
    }

    // Zero everything after the last complete batch, and make the zeros durable.
    let rest_of_segment = log.next_sector()..log.last_segment_sectors;
    write_zeros(disk, &log.last_segment_name(), rest_of_segment)?;
    sync_recovered_log(disk, log)?;

    // The zeros are durable now, so we no longer need the marker.
    disk.remove(ZEROING_MARKER)?;
    Ok(())
}

/// Creates and syncs the file [`ZEROING_MARKER`].
///
/// If the repair is interrupted, the file makes the next start repeat it.
fn create_zeroing_marker<D: Disk>(disk: &mut D) -> Result<(), StorageError> {
    disk.write(ZEROING_MARKER, 0, b"cutting")?;
    disk.sync(ZEROING_MARKER)?;
    Ok(sync_folder(disk)?)
}

/// Makes the end of a recovered log durable, by writing its last batch again and syncing it.
fn sync_recovered_log<D: Disk>(disk: &mut D, log: &RecoveredLog) -> Result<(), StorageError> {
    // After a failed sync, Linux treats the unwritten pages as clean, and no later sync writes
    // them. Only the last batch can be affected, so write that batch again.
    if let Some(LastBatch { segment, first_sector, bytes }) = &log.last_batch {
        disk.write(&segment_name(*segment), sector_offset(*first_sector), bytes)?;
    }

    // Sync the last two segments: if the newest one is still empty, the last batch is in the other.
    for segment in log.segments.iter().rev().take(2) {
        disk.sync(&segment_name(segment.number))?;
    }
    Ok(())
}
