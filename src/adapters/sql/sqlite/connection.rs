//! Opens and configures connections to an SQLite database.
//!
//! A new database file uses a write-ahead log (WAL). An existing file keeps its journal mode, because
//! other programs may rely on it. Every connection that writes uses the configured `synchronous` setting
//! in all journal modes. The journal modes `OFF` and `MEMORY` would make this setting useless, but SQLite
//! never stores them in a file, and this module never sets them. Paths are never treated as URIs or as
//! SQLite's special names, such as `:memory:`.
//!
//! To read a file that uses a write-ahead log, SQLite needs two more files in the same folder. A process
//! can't create them without write permission or on a full disk. While no other process writes, such a
//! process reads the database without locks, as a file that does not change ([`FileFingerprint`]).

use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use super::failure::Failure;
use super::{SqliteFile, SqliteOptions, Synchronous};
use crate::adapters::private_files::{file_options, folder_builder};
use crate::core::types::error::Error;

/// Purpose of a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Read from the database.
    Read,
    /// Write to an existing file.
    Write,
    /// Write to a file, and create the file if it is missing.
    Create,
}

/// Size and modification time of a database file, to detect changes during a read without locks.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileFingerprint {
    path: PathBuf,
    length: u64,
    modified: Option<SystemTime>,
}

impl FileFingerprint {
    /// Returns true if the file has not changed since this fingerprint was taken.
    pub(super) fn is_unchanged(&self) -> bool {
        Self::current(&self.path).as_ref() == Some(self)
    }

    /// Returns the fingerprint of a database file, or None if a write to the file is in progress.
    fn current(file: &Path) -> Option<Self> {
        // A log or journal with content belongs to a process that is writing, or was killed while writing.
        let is_missing_or_empty = |suffix| {
            let mut path = file.as_os_str().to_owned();
            path.push(suffix);
            match std::fs::metadata(path) {
                // A failed read on a full disk can leave an empty file.
                Ok(metadata) => metadata.len() == 0,
                Err(error) => error.kind() == std::io::ErrorKind::NotFound,
            }
        };
        if !is_missing_or_empty("-wal") || !is_missing_or_empty("-journal") {
            return None;
        }
        let metadata = std::fs::metadata(file).ok()?;
        Some(Self {
            path: file.to_owned(),
            length: metadata.len(),
            modified: metadata.modified().ok(),
        })
    }
}

/// Opens connections to one database.
#[derive(Debug)]
pub(super) struct Opener {
    file: SqliteFile,
    pub(super) synchronous: Synchronous,
    pub(super) busy_timeout: Duration,
}

impl Opener {
    pub(super) fn new(options: SqliteOptions) -> Self {
        let SqliteOptions { file, synchronous, busy_timeout } = options;
        Self { file, synchronous, busy_timeout: busy_timeout.min(BUSY_TIMEOUT_MAX) }
    }

    /// Opens and configures a connection.
    pub(super) fn open(&self, purpose: Purpose) -> Result<Connection, Failure> {
        let connection = match &self.file {
            SqliteFile::Memory => Connection::open_in_memory()?,
            SqliteFile::Path(path) => self.open_file(path, purpose)?,
        };
        self.configure(&connection, purpose)?;
        Ok(connection)
    }

    /// Opens a connection for reading, even if this process can't write to the folder.
    ///
    /// In that case the connection takes no locks, and comes with a fingerprint to detect other writers.
    pub(super) fn open_to_read(&self) -> Result<(Connection, Option<FileFingerprint>), Failure> {
        let connection = self.open(Purpose::Read)?;
        // The first read makes SQLite create the `-wal` and `-shm` files, which it needs for locking.
        let attempt =
            connection.pragma_query_value(None, "schema_version", |row| row.get::<_, i64>(0));
        let cannot_lock =
            attempt.is_err_and(|error| Failure::from(error).cannot_create_wal_files());
        if cannot_lock
            && let SqliteFile::Path(path) = &self.file
            && let Some(fingerprint) = FileFingerprint::current(&absolute(path)?)
        {
            // No process is writing, so open the file as immutable, which needs no locks.
            let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
                | OpenFlags::SQLITE_OPEN_NO_MUTEX
                | OpenFlags::SQLITE_OPEN_URI;
            let connection = Connection::open_with_flags(immutable_uri(&fingerprint.path), flags)?;
            self.configure(&connection, Purpose::Read)?;
            return Ok((connection, Some(fingerprint)));
        }
        Ok((connection, None))
    }

    /// Returns the name of the database for error messages.
    pub(super) fn name(&self) -> String {
        match &self.file {
            SqliteFile::Memory => "the database in memory".to_owned(),
            SqliteFile::Path(path) => format!("the database {}", path.display()),
        }
    }

    /// Returns the path of the database, or None if it is in memory.
    pub(super) fn path(&self) -> Option<&Path> {
        match &self.file {
            SqliteFile::Memory => None,
            SqliteFile::Path(path) => Some(path),
        }
    }

    pub(super) fn is_in_memory(&self) -> bool {
        matches!(self.file, SqliteFile::Memory)
    }

    /// Returns true if the database is a file that does not exist.
    pub(super) fn is_file_missing(&self) -> bool {
        match &self.file {
            SqliteFile::Memory => false,
            SqliteFile::Path(path) => is_missing(path),
        }
    }

    /// Creates the folder that holds the database file, but no folders above it.
    ///
    /// A typing error in the path would otherwise leave several levels of folders behind.
    pub(super) fn create_folder(&self) -> Result<(), Error> {
        let SqliteFile::Path(path) = &self.file else {
            return Ok(());
        };
        let Some(folder) = path.parent().filter(|it| !it.as_os_str().is_empty() && !it.is_dir())
        else {
            return Ok(());
        };
        match folder_builder().create(folder) {
            // Another process has created the folder in the meantime.
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) => Err(path_error(format!(
                "the folder {} can't be made: {error}; make it, or correct the path",
                folder.display()
            ))),
            Ok(()) => Ok(()),
        }
    }

    /// Checks the path before the file is opened for a table, to report mistakes in the configuration.
    ///
    /// # Errors
    /// `INVALID` if the path is a folder, or if its folder is missing.
    pub(super) fn check_path(&self) -> Result<(), Error> {
        let SqliteFile::Path(path) = &self.file else {
            return Ok(());
        };
        let path = absolute(path)?;
        if path.is_dir() {
            return Err(path_error(format!("{} is a folder, not a database file", path.display())));
        }
        let folder = path.parent().unwrap_or(&path);
        if is_missing(folder) {
            let folder = folder.display();
            return Err(path_error(format!(
                "the folder {folder} does not exist: create it, or correct the path"
            )));
        }
        Ok(())
    }

    /// Returns `INVALID` if the database is a file that does not exist.
    pub(super) fn check_file_exists(&self) -> Result<(), Error> {
        match &self.file {
            SqliteFile::Path(path) if is_missing(path) => Err(path_error(format!(
                "the database file {} does not exist: correct the path, or set create_table: true",
                absolute(path)?.display()
            ))),
            SqliteFile::Path(_) | SqliteFile::Memory => Ok(()),
        }
    }

    fn open_file(&self, path: &Path, purpose: Purpose) -> Result<Connection, Failure> {
        let absolute = absolute(path)?;
        let create = match purpose {
            Purpose::Read | Purpose::Write => OpenFlags::empty(),
            Purpose::Create => {
                // A file that SQLite creates could be readable for other users.
                create_file(&absolute);
                OpenFlags::SQLITE_OPEN_CREATE
            }
        };
        // Despite READ_WRITE, SQLite opens the file read-only if the process may not write to it.
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX | create;
        Ok(Connection::open_with_flags(absolute, flags)?)
    }

    fn configure(&self, connection: &Connection, purpose: Purpose) -> Result<(), Failure> {
        connection.set_prepared_statement_cache_capacity(STATEMENTS_PREPARED_MAX);
        // By default, SQLite treats an unknown column name in double quotes as a string, not as an error.
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DDL, false)?;
        // Triggers and views in a file of unknown origin may call only functions without side effects.
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
        // The other settings concern only files.
        if self.is_in_memory() {
            return Ok(());
        }
        // Reads must not block the calling thread. `Readers` retries a locked read on a blocking thread.
        if purpose == Purpose::Read {
            connection.busy_timeout(Duration::ZERO)?;
            connection.pragma_update(None, "query_only", true)?;
            return Ok(());
        }
        connection.busy_timeout(self.busy_timeout)?;
        if purpose == Purpose::Create && is_new(connection)? {
            connection.pragma_update(None, "journal_mode", "WAL")?;
        }
        let synchronous = match self.synchronous {
            // EXTRA is FULL, and also syncs the removal of a rollback journal, which completes a commit.
            Synchronous::Full => "EXTRA",
            Synchronous::Normal => "NORMAL",
        };
        connection.pragma_update(None, "synchronous", synchronous)?;
        let flushes_drive_cache = self.synchronous == Synchronous::Full;
        connection.pragma_update(None, "fullfsync", flushes_drive_cache)?;
        connection.pragma_update(None, "checkpoint_fullfsync", flushes_drive_cache)?;
        Ok(())
    }
}

/// Returns the URI that makes SQLite open a file without locks, as a file that does not change.
fn immutable_uri(path: &Path) -> String {
    let mut uri = "file:".to_owned();
    for byte in path.as_os_str().as_encoded_bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'/' | b'.' | b'-' | b'_' => {
                uri.push(char::from(*byte));
            }
            _ => uri.push_str(&format!("%{byte:02x}")),
        }
    }
    uri + "?immutable=1"
}

/// Returns the absolute path, so that SQLite does not interpret special names such as `:memory:`.
fn absolute(path: &Path) -> Result<PathBuf, Error> {
    std::path::absolute(path).map_err(|error| {
        path_error(format!("{:?} is not a path of a database: {error}", path.display()))
    })
}

fn is_missing(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
}

/// Returns the error for a mistake in the configuration field `file`.
fn path_error(mistake: String) -> Error {
    Error::invalid(format!("file: {mistake}")).with_detail("field", "file")
}

/// Creates the database file, unless it exists, with access only for its owner.
///
/// SQLite gives the journal and the write-ahead log the same permissions.
fn create_file(path: &Path) {
    if path.exists() {
        return;
    }
    let mut options = file_options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
        let folder = path.parent().and_then(|folder| folder.metadata().ok());
        // In a folder with the setgid bit, new files belong to the group of the folder. Such a folder is shared
        // on purpose, so the group gets access too, within the limits of the umask.
        if folder.is_some_and(|folder| folder.mode() & 0o2000 != 0) {
            options.mode(0o660);
        }
    }
    // Closing a file drops the POSIX locks that other threads have on it, so it gets its name afterwards.
    let draft = path.with_file_name(format!(".plimsoll-{:x}", RandomState::new().hash_one(path)));
    if cfg!(unix) && options.open(&draft).is_ok() {
        _ = std::fs::hard_link(&draft, path);
        _ = std::fs::remove_file(&draft);
    }
    // Some file systems have no links. If this fails too, SQLite reports the reason when it opens the file.
    drop(options.open(path));
}

/// Returns true if nothing has ever been written to the file.
fn is_new(connection: &Connection) -> Result<bool, Failure> {
    let pages: i64 = connection.pragma_query_value(None, "page_count", |row| row.get(0))?;
    Ok(pages == 0)
}

/// Longest busy timeout. SQLite stores the milliseconds in 31 bits.
const BUSY_TIMEOUT_MAX: Duration = Duration::from_millis(i32::MAX as u64);

/// Maximum number of prepared statements that a connection caches. Each table uses seven.
const STATEMENTS_PREPARED_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    fn pragma(connection: &Connection, name: &str) -> String {
        let text = |value| match value {
            rusqlite::types::Value::Integer(number) => number.to_string(),
            rusqlite::types::Value::Text(text) => text,
            other => panic!("{other:?}"),
        };
        connection.pragma_query_value(None, name, |row| row.get(0).map(text)).expect("answers")
    }

    #[test]
    fn connection_has_the_settings_of_its_purpose() {
        // SQLite reports the `synchronous` setting as a number.
        const EXTRA: &str = "3";
        const NORMAL: &str = "1";
        for (synchronous, number) in [(Synchronous::Full, EXTRA), (Synchronous::Normal, NORMAL)] {
            let folder = tempfile::tempdir().expect("a folder");
            let file = SqliteFile::Path(folder.path().join("new.db"));
            let opener = Opener::new(SqliteOptions {
                synchronous,
                busy_timeout: Duration::MAX,
                ..SqliteOptions::new(file)
            });
            let creating = opener.open(Purpose::Create).expect("is made");
            creating.execute_batch("CREATE TABLE t (x)").expect("valid");
            let writing = opener.open(Purpose::Write).expect("opens");
            for connection in [&creating, &writing] {
                assert_eq!(pragma(connection, "journal_mode"), "wal");
                assert_eq!(pragma(connection, "synchronous"), number);
                assert_eq!(pragma(connection, "busy_timeout"), i32::MAX.to_string());
            }
            let reading = opener.open(Purpose::Read).expect("opens");
            assert_eq!(pragma(&reading, "busy_timeout"), "0");
            assert!(reading.execute_batch("DELETE FROM t").is_err());
        }
    }

    #[test]
    fn special_sqlite_paths_count_as_file_names() {
        for path in [":memory:", "file::memory:", "file:x?mode=memory"] {
            let opener = Opener::new(SqliteOptions::new(SqliteFile::Path(path.into())));
            // No file has this name, so opening fails instead of creating an in-memory database.
            let failure = opener.open(Purpose::Write).expect_err(path);
            let error = failure.into_error("the database");
            assert!(error.message().contains("can't be opened"), "{path}: {error}");
        }
    }

    #[test]
    fn quoted_identifier_is_never_a_string() {
        let opener = Opener::new(SqliteOptions::new(SqliteFile::Memory));
        let connection = opener.open(Purpose::Create).expect("opens");
        assert!(connection.prepare("SELECT \"no column\"").is_err());
    }
}
