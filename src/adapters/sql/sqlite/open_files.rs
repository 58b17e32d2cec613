//! Notices that the files of a connection were removed, moved or replaced.
//!
//! With a write-ahead log, SQLite does not check this. It commits to files that no path leads to, and the
//! writes are lost when the process ends.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rusqlite::Connection;

/// The database file and the write-ahead log that a connection uses.
pub(super) struct OpenFiles {
    database: OpenFile,
    log: OpenFile,
}

struct OpenFile {
    path: PathBuf,
    /// Device and inode, from the first time that the file was seen.
    id: Option<(u64, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Same,
    Empty,
    Taken,
}

impl OpenFiles {
    /// Records the files of a connection that was just opened.
    pub(super) fn at(path: &Path) -> Self {
        // SQLite puts the log beside the target of a link.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let mut log = path.clone().into_os_string();
        log.push("-wal");
        let [database, log] = [path, log.into()].map(|path| OpenFile { path, id: None });
        let mut files = Self { database, log };
        files.are_in_place();
        files
    }

    pub(super) fn are_in_place(&mut self) -> bool {
        self.database.place() == Place::Same && self.log.place() == Place::Same
    }

    /// Closes the connection after its files have left their place.
    pub(super) fn close(mut self, connection: Connection) {
        // Copy the log into its own database if the two were separated. That saves its writes, and keeps
        // them out of another database at this path. If another log has appeared, it is too late.
        if matches!(
            (self.database.place(), self.log.place()),
            (_, Place::Same) | (Place::Same, Place::Empty)
        ) {
            _ = connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", (), |_| Ok(()));
        }
    }
}

impl OpenFile {
    fn place(&mut self) -> Place {
        match self.path.metadata().map(|metadata| file_id(&metadata)) {
            Ok(id) if *self.id.get_or_insert(id) != id => Place::Taken,
            Err(error)
                if self.id.is_some()
                    && matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Place::Empty
            }
            // Other errors prove nothing: the process may have dropped its privileges.
            _ => Place::Same,
        }
    }
}

#[cfg(unix)]
fn file_id(metadata: &std::fs::Metadata) -> (u64, u64) {
    use std::os::unix::fs::MetadataExt as _;
    (metadata.dev(), metadata.ino())
}

/// Windows lets nobody replace a file that SQLite has opened.
#[cfg(not(unix))]
fn file_id(_: &std::fs::Metadata) -> (u64, u64) {
    (0, 0)
}
