//! The files of a data folder. The name of a file determines its role.

use bytes::Bytes;

use super::disk::Disk;
use super::{Damage, SnapshotMeta, StorageError, blob, segment, wal};

/// Name of the marker file that exists while recovery cuts off a half-written end of the log, by
/// overwriting it with zeros.
///
/// If syncing the zeros fails, they may exist only in the page cache, so the log merely looks
/// clean. After a restart, the marker shows that the zeros must be written again.
pub(super) const ZEROING_MARKER: &str = "cutting.new";

/// Names of unfinished files. Such files are removed when the folder is opened.
const TEMPORARY_NAMES: [&str; 5] = [
    blob::IDENTITY_TEMP,
    blob::SNAPSHOT_TEMP,
    blob::BACKGROUND_SNAPSHOT_TEMP,
    wal::SPARE,
    ZEROING_MARKER,
];

/// Purpose of a file in a data folder. The file's name determines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileRole {
    Identity,
    /// Snapshot file. The number is the last log index that the snapshot covers.
    Snapshot(u64),
    /// Log segment with this number.
    Segment(u64),
    /// Temporary file, such as a half-written snapshot. Recovery ignores its content.
    Temporary,
    /// File with an unrecognized name, which presumably belongs to another program.
    Foreign,
}

impl FileRole {
    pub(crate) fn from_name(name: &str) -> Self {
        if name == blob::IDENTITY {
            Self::Identity
        } else if TEMPORARY_NAMES.contains(&name) {
            Self::Temporary
        } else if let Some(index) = blob::parse_snapshot_name(name) {
            Self::Snapshot(index)
        } else {
            segment::parse_segment_name(name).map_or(Self::Foreign, Self::Segment)
        }
    }
}

/// Listing of a Raft member's data folder: which files exist, grouped by their purpose.
#[derive(Debug, Default)]
pub(super) struct Files {
    has_identity: bool,
    /// Log indexes of the snapshots, in ascending order.
    pub snapshots: Vec<u64>,
    /// Numbers of the log segments, in ascending order.
    pub segments: Vec<u64>,
    /// Names of unfinished files.
    pub temporary: Vec<String>,
}

impl Files {
    /// Lists the files in the data folder of a Raft member. Ignores those of other programs.
    pub fn list<D: Disk>(disk: &D) -> Result<Self, StorageError> {
        let mut files = Self::default();
        for name in disk.names()? {
            match FileRole::from_name(&name) {
                FileRole::Identity => files.has_identity = true,
                FileRole::Temporary => files.temporary.push(name),
                FileRole::Snapshot(index) => files.snapshots.push(index),
                FileRole::Segment(number) => files.segments.push(number),
                FileRole::Foreign => {}
            }
        }
        Ok(files)
    }

    /// Returns true if the folder contains the marker file of an interrupted log repair.
    ///
    /// The marker exists while recovery overwrites half-written log data with zeros.
    pub fn has_zeroing_marker(&self) -> bool {
        self.temporary.iter().any(|name| name == ZEROING_MARKER)
    }

    pub fn load_identity<D: Disk>(&self, disk: &D) -> Result<Option<Bytes>, StorageError> {
        if !self.has_identity {
            return Ok(None);
        }
        let (_, bytes) = blob::load(disk, blob::IDENTITY)?;
        Ok(Some(bytes))
    }

    /// Loads the newest snapshot. Returns None if the folder has no snapshot.
    pub fn load_snapshot<D: Disk>(
        &self,
        disk: &D,
    ) -> Result<Option<(SnapshotMeta, Bytes)>, StorageError> {
        let Some(&index) = self.snapshots.last() else { return Ok(None) };
        let name = blob::snapshot_name(index);
        let (meta, bytes) = blob::load(disk, &name)?;
        if meta.index != index {
            let what = "the snapshot's index does not match the file name".to_owned();
            return Err(StorageError::Damaged(Damage { file: name, sector: None, what }));
        }
        Ok(Some((meta, bytes)))
    }
}
