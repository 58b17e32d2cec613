//! Errors of the storage.
//!
//! The variants distinguish disk errors, a full disk, damage and missing files, and name the
//! file. Retrying on the same open storage never helps.

use std::fmt;

use super::disk::{DiskError, DiskErrorKind};

/// Error when opening or writing the storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageError {
    /// The disk failed.
    Disk(DiskError),
    /// The disk is full.
    Full(DiskError),
    /// A file does not contain what was written to it.
    Damaged(Damage),
    /// A required file is missing.
    Missing {
        /// Name of the missing file.
        file: String,
    },
    /// The folder contains a file of another program. Storage ignores such files, and never returns this.
    Foreign {
        /// Name of the unexpected file.
        file: String,
    },
    /// A file has an unknown format version.
    Version {
        /// Name of the file.
        file: String,
        /// Format version of the file.
        version: u8,
    },
    /// An earlier operation failed, so the storage rejects all further ones.
    Failed,
}

/// Location and description of corrupted data in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Name of the damaged file.
    pub file: String,
    /// Index of the damaged 512-byte sector, or None if the damage is not limited to one sector.
    pub sector: Option<u64>,
    /// Description of the damage.
    pub what: String,
}

impl From<DiskError> for StorageError {
    fn from(error: DiskError) -> Self {
        match error.kind {
            DiskErrorKind::Full => Self::Full(error),
            _ => Self::Disk(error),
        }
    }
}

impl From<Damage> for StorageError {
    fn from(damage: Damage) -> Self {
        Self::Damaged(damage)
    }
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) | Self::Full(error) => fmt::Display::fmt(error, f),
            Self::Damaged(damage) => fmt::Display::fmt(damage, f),
            Self::Missing { file } => write!(f, "{file} is missing"),
            Self::Foreign { file } => write!(f, "{file} is not a file of this storage"),
            Self::Version { file, version } => {
                write!(f, "{file} is of version {version} of the format, which is unknown here")
            }
            Self::Failed => f.write_str("storage rejects all operations after an earlier failure"),
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is damaged", self.file)?;
        if let Some(sector) = self.sector {
            write!(f, " in sector {sector}")?;
        }
        write!(f, ": {}", self.what)
    }
}

impl std::error::Error for StorageError {}
