//! Reads what is intact in a folder that may be damaged. It never writes.
//!
//! Each batch records where the log ended before it. So the first intact batch behind a damaged
//! stretch shows which entries that stretch contained.
//!
//! Invariants:
//! 1. The snapshot and every entry come from bytes with a valid checksum.
//! 2. Every synced entry is in the snapshot, among the entries, or reported as lost.
//! 3. A folder that [`Storage::open`](super::Storage::open) rejects as damaged has a defect.

use std::ops::RangeInclusive;

use super::batch::{self, Position, StoredBatch};
use super::files::Files;
use super::sector::Sector;
use super::segment::{FIRST_BATCH_SECTOR, SegmentFile, find_torn_batch};
use super::{Damage, Disk, Recovered, StorageError, StoredEntry, blob, recovery};

/// What is wrong with a folder, and what that costs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// Damaged and missing files. A run of damaged sectors counts once.
    pub defects: Vec<StorageError>,
    /// Indexes that neither the snapshot nor the log contains. Index 1 is always in a snapshot.
    pub lost: Vec<RangeInclusive<u64>>,
    /// Last index that is known to have been written.
    pub last_index: u64,
    /// True if the log may have had entries after `last_index`.
    pub is_end_lost: bool,
    /// Index and file of the newest snapshot, if it is damaged and the log can't replace it.
    pub damaged_snapshot: Option<(u64, bytes::Bytes)>,
}

/// Returns the intact parts of a folder. Their entries have gaps where the report says so.
///
/// # Errors
/// If the disk fails, or if an intact file has an unknown format version.
pub(crate) fn read_intact(disk: &impl Disk) -> Result<(Recovered, Report), StorageError> {
    let (mut files, mut report) = (Files::list(disk)?, Report::default());
    let identity = report.note(disk, files.load_identity(disk))?;
    let newest_snapshot = files.snapshots.last().copied();
    let snapshot = loop {
        match report.note(disk, files.load_snapshot(disk))? {
            Some(snapshot) => break snapshot,
            None => files.snapshots.pop(),
        };
    };
    let base = snapshot.as_ref().map(|(meta, _)| Position { index: meta.index, term: meta.term });

    // The reader of the node decides whether a crash explains the state of the log.
    let is_new = identity == Some(None) && newest_snapshot.is_none();
    let (entries, log_end, rejection) =
        match recovery::read_log_if_any(disk, &files.segments, base, is_new) {
            Ok(log) => {
                let entries = log.map(|log| log.entries_after_snapshot).unwrap_or_default();
                let log_end = entries.last().map_or(0, |entry| entry.index);
                (entries, log_end, None)
            }
            Err(error) => {
                let log = DamagedLog::read(disk, &files.segments, &mut report)?;
                let log_end = log.last_index;
                (log.entries_after(base.unwrap_or_default()), log_end, Some(error))
            }
        };

    report.last_index = log_end.max(newest_snapshot.unwrap_or(0));
    let mut next = base.map_or(0, |base| base.index) + 1;
    for index in entries.iter().map(|entry| entry.index).chain([report.last_index + 1]) {
        report.lost.extend((next < index).then(|| next..=index - 1));
        next = index + 1;
    }
    let is_needed = |index: &u64| report.lost.first().is_some_and(|it| it.start() <= index);
    if let Some(index) = newest_snapshot.filter(is_needed) {
        report.damaged_snapshot = Some((index, disk.read(&blob::snapshot_name(index))?));
    }
    let missing = |file: &str| StorageError::Missing { file: file.to_owned() };
    if newest_snapshot.is_none() && report.last_index > 0 {
        report.defects.push(missing("the snapshot"));
    }
    if report.defects.is_empty() || matches!(rejection, Some(StorageError::Missing { .. })) {
        report.defects.extend(rejection);
    }
    if identity == Some(None) && report.last_index > 0 {
        report.defects.push(missing(blob::IDENTITY));
    }
    let identity = identity.flatten();
    Ok((Recovered { identity, snapshot, entries, ..Recovered::default() }, report))
}

impl Report {
    /// Records a damaged blob, and returns None for it.
    fn note<T>(
        &mut self,
        disk: &impl Disk,
        loaded: Result<T, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        self.defects.push(match loaded {
            Err(damage @ StorageError::Damaged(_)) => damage,
            // The byte of the version is itself damaged.
            Err(StorageError::Version { file, .. })
                if blob::decode(blob::magic_bytes_for(&file), disk.read(&file)?).is_err() =>
            {
                Damage { file, sector: None, what: "its checksum is wrong".to_owned() }.into()
            }
            other => return other.map(Some),
        });
        Ok(None)
    }
}

#[derive(Default)]
struct DamagedLog {
    /// Entries by ascending index, with gaps.
    entries: Vec<StoredEntry>,
    last_index: u64,
    /// True if nothing was synced behind the last batch that was read.
    has_ended: bool,
}

impl DamagedLog {
    fn read(disk: &impl Disk, segments: &[u64], report: &mut Report) -> Result<Self, StorageError> {
        let mut log = Self::default();
        for &number in segments {
            let file = SegmentFile::load(disk, number)?;
            let mut follows_damage = false;
            for sector in 0..file.sector_count() {
                let defect = file.classify_sector(sector).err();
                if let Some(error @ StorageError::Version { .. }) = defect {
                    return Err(error);
                }
                let is_first = !std::mem::replace(&mut follows_damage, defect.is_some());
                report.defects.extend(defect.filter(|_| is_first));
            }
            // A crash can leave a segment that the log has never switched to.
            if !(log.has_ended && file.has_no_batches()) {
                log.read_segment(&file);
            }
        }
        report.is_end_lost = !log.has_ended;
        Ok(log)
    }

    fn read_segment(&mut self, file: &SegmentFile) {
        let header = file.header();
        if let Ok(header) = header {
            self.continue_after(header.previous_entry);
        }
        let (mut end, mut is_sealed) = (FIRST_BATCH_SECTOR, false);
        for sector in FIRST_BATCH_SECTOR..file.sector_count() {
            if let Ok(Some(complete)) = file.read_complete_batch(sector)
                && let Ok(batch) = batch::decode(complete.bytes)
            {
                (end, is_sealed) = (complete.sectors.end, batch.is_end_marker);
                self.apply(batch);
            }
        }

        // Batches leave no gaps, so damage behind an empty sector has hit only zeros.
        let is_written =
            |sector| matches!(file.classify_sector(sector), Ok(Sector::PartOfBatch(_)));
        let is_rest_unused = file.classify_sector(end) == Ok(Sector::Empty)
            && !(end..file.sector_count()).any(is_written);
        // In a file that has lost its end, a synced batch looks torn.
        let is_rest_torn = header.is_ok() && find_torn_batch(file, end, 0).is_ok();
        let is_wiped = end == FIRST_BATCH_SECTOR && header.is_err();
        self.has_ended = !is_sealed
            && !is_wiped
            && end < file.sector_count()
            && (is_rest_unused || is_rest_torn);
    }

    fn apply(&mut self, batch: StoredBatch) {
        self.continue_after(batch.previous_entry);
        if let Some(snapshot) = batch.installed_snapshot {
            (self.entries, self.last_index) = (Vec::new(), snapshot.index);
        }
        for entry in batch.entries {
            while self.entries.pop_if(|old| old.index >= entry.index).is_some() {}
            self.last_index = entry.index;
            self.entries.push(entry);
        }
    }

    /// Drops the entries that a lost batch has evidently replaced.
    fn continue_after(&mut self, last: Position) {
        let is_replaced = |it: &mut StoredEntry| {
            it.index > last.index || (it.index == last.index && it.term != last.term)
        };
        while self.entries.pop_if(is_replaced).is_some() {}
        self.last_index = last.index;
    }

    fn entries_after(mut self, snapshot: Position) -> Vec<StoredEntry> {
        // An entry of an earlier term belongs to a log that the snapshot has replaced.
        self.entries.retain(|it| it.index > snapshot.index && it.term >= snapshot.term);
        self.entries
    }
}

/// Returns copies of a disk in which one sector is damaged, or one file is cut or missing.
#[cfg(test)]
pub(crate) fn damaged_copies(
    disk: &super::MemDisk,
    random: &mut fastrand::Rng,
) -> Vec<(String, super::MemDisk)> {
    let mut copies = Vec::new();
    for name in disk.names().unwrap() {
        let (bytes, mut without) = (disk.read(&name).unwrap(), disk.clone());
        without.remove(&name).unwrap();
        for start in (0..bytes.len()).step_by(super::SECTOR_BYTES) {
            let offset = random.usize(start..bytes.len().min(start + super::SECTOR_BYTES));
            let (mut flipped, mut cut) = (disk.clone(), without.clone());
            assert!(flipped.corrupt_byte(&name, offset, random.u8(1..)));
            cut.write(&name, 0, &bytes[..offset]).unwrap();
            copies.push((format!("flip of {name} at {offset}"), flipped));
            copies.push((format!("cut of {name} at {offset}"), cut));
        }
        copies.push((format!("loss of {name}"), without));
    }
    copies
}
