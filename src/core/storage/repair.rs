//! Repair: cleans up after a crash, once [`recovery`](super::recovery) has accepted a folder.
//!
//! A crash can interrupt the repair too. The next start then repeats it.

use super::StorageError;
use super::disk::{Disk, sync_folder};
use super::files::{Files, ZEROING_MARKER};
use super::recovery::{LastBatch, RecoveredLog};
use super::segment::{FIRST_SEGMENT, segment_name};
use super::wal::{Wal, remove_segment_durably, sector_offset, write_zeros};

/// Removes temporary files and half-written log data left by a crash, and opens the log for
/// writing.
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

/// Creates a new, empty Raft log. First removes any file left by an interrupted attempt to create
/// one.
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

    // This marker file asks us to zero half-written log data, but a new log has none.
    if files.has_zeroing_marker() {
        disk.remove(ZEROING_MARKER)?;
    }
    Ok(wal)
}

/// Prepares an existing log for appending: removes unused files and half-written data that a crash
/// has left, and syncs the rest.
fn repair_log<D: Disk>(
    disk: &mut D,
    files: &Files,
    log: &RecoveredLog,
) -> Result<(), StorageError> {
    // A crash while switching to a new segment leaves a file that never became part of the log.
    if let Some(number) = log.unused_segment {
        remove_segment_durably(disk, number)?;
    }

    // A torn (half-written) batch must be overwritten with zeros. A marker file shows that the
    // previous run began to do that, but may not have finished.
    if log.has_torn_batch() || files.has_zeroing_marker() {
        zero_torn_batch_and_sync_log(disk, files, log)
    } else {
        // The log is intact, but the previous run may have stopped before syncing its last batch.
        sync_recovered_log(disk, log)
    }
}

fn zero_torn_batch_and_sync_log<D: Disk>(
    disk: &mut D,
    files: &Files,
    log: &RecoveredLog,
) -> Result<(), StorageError> {
    // We overwrite a half-written batch with zeros. If the zeros reach only the OS cache, the next
    // start sees a clean log. So we first create a marker file, which makes it repeat the zeroing.
    if !files.has_zeroing_marker() {
        create_zeroing_marker(disk)?;
    }

    // Zero everything after the last complete batch, and make the zeros durable.
    let rest_of_segment = log.next_sector()..log.last_segment_sectors;
    write_zeros(disk, &log.last_segment_name(), rest_of_segment)?;
    sync_recovered_log(disk, log)?;
    disk.remove(ZEROING_MARKER)?;
    Ok(())
}

/// Durably creates the file [`ZEROING_MARKER`], before half-written log data is overwritten with
/// zeros.
///
/// If the process dies before the zeros are durable, it finds this file on restart and writes them
/// again.
fn create_zeroing_marker<D: Disk>(disk: &mut D) -> Result<(), StorageError> {
    disk.write(ZEROING_MARKER, 0, b"cutting")?;
    disk.sync(ZEROING_MARKER)?;
    Ok(sync_folder(disk)?)
}

/// Makes the end of a recovered log durable, by writing its last batch again and syncing it.
///
/// Earlier batches are already durable, because each batch is synced before the next is written.
fn sync_recovered_log<D: Disk>(disk: &mut D, log: &RecoveredLog) -> Result<(), StorageError> {
    // The previous run may have failed to sync its last batch. Linux doesn't retry the data of a
    // failed sync, so we must write the batch again before we sync.
    if let Some(LastBatch { segment, first_sector, bytes }) = &log.last_batch {
        disk.write(&segment_name(*segment), sector_offset(*first_sector), bytes)?;
    }

    // Sync the last two segments: if the newest one is still empty, the last batch is in the other.
    for segment in log.segments.iter().rev().take(2) {
        disk.sync(&segment_name(segment.number))?;
    }
    Ok(())
}
