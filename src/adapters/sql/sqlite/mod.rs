//! Stores in SQLite databases, which run inside the process.
//!
//! All stores with tables in the same file share one [`SqliteDatabase`]. `readers` runs reads, on the
//! calling thread if possible. `writer` runs writes on one thread, which commits them in groups. Both
//! open their connections at first use. A locked or unreachable file therefore does not prevent the
//! start of the process; calls return `UNAVAILABLE` instead.
//!
//! Durability depends on the settings:
//! - With [`Synchronous::Full`], a write is acknowledged after it is on disk, whether the file uses a
//!   write-ahead log or a rollback journal.
//! - With [`Synchronous::Normal`], acknowledged writes survive a crash of the process, but the last ones
//!   may be lost in a crash of the machine. `info()` shows this setting.
//! - An in-memory database is lost when its [`SqliteDatabase`] is dropped.

mod connection;
mod describe;
mod failure;
mod jsonb;
#[cfg(feature = "node")]
mod moment;
#[cfg(feature = "node")]
mod namespace_backup;
mod namespace_rows;
mod namespaces;
mod open_files;
mod reader;
mod readers;
#[cfg(feature = "cli")]
mod refill;
#[cfg(test)]
mod scale_tests;
mod statements;
mod transaction;
mod writer;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use rusqlite::Connection;
use tokio::sync::oneshot;

use self::connection::Opener;
use self::failure::Failure;
use self::readers::{Readers, run_blocking};
use self::statements::TableInfo;
use self::writer::{CleanupGuard, Job, Request, Write, Written};
use super::lanes::LanePermits;
use super::schema::Versions;
use super::schema::{Dialect, KeyLimit, TableNames, is_schema_mismatch};
use super::versions::{Decision, Transaction, empty_counter};
use super::{TableOptions, payload};
use crate::core::policy::Rights;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::ReadPurpose;
use crate::core::types::entry::{Entry, Key, ListQuery, Page, Read, Ttl};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::limits::SQLITE_WRITES_MAX;
use crate::core::types::value::Value;

pub use self::namespaces::SqliteNamespaces;

/// Location of an SQLite database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SqliteFile {
    /// Database file. A relative path starts at the working directory.
    Path(PathBuf),
    /// Memory of this process.
    Memory,
}

/// SQLite's `synchronous` setting, which decides whether a commit waits for the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Synchronous {
    /// A commit waits until its data is on disk.
    #[default]
    Full,
    /// A commit waits only for the operating system. A crash of the machine may lose the last writes.
    Normal,
}

/// Settings for opening an SQLite database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqliteOptions {
    /// Location of the database.
    pub file: SqliteFile,
    /// Setting that decides whether a commit waits for the disk.
    pub synchronous: Synchronous,
    /// Maximum time that a call waits for locks of other programs.
    pub busy_timeout: Duration,
}

impl SqliteOptions {
    /// Returns the default settings: [`Synchronous::Full`] and a busy timeout of five seconds.
    #[must_use]
    pub fn new(file: SqliteFile) -> Self {
        Self { file, synchronous: Synchronous::default(), busy_timeout: Duration::from_secs(5) }
    }
}

/// SQLite database, shared by the stores whose tables it holds.
#[derive(Debug)]
pub struct SqliteDatabase {
    readers: Arc<Readers>,
    writer: Mutex<WriterState>,
    /// Limits the number of writes that are queued or running.
    write_permits: LanePermits,
}

#[derive(Debug)]
enum WriterState {
    /// No write has been requested yet, so the writer thread has not started.
    Idle,
    Running(Sender<Request>, JoinHandle<()>),
    Closed,
}

impl SqliteDatabase {
    /// Creates a handle to the database. The file is opened at first use.
    #[must_use]
    pub fn open(options: SqliteOptions) -> Arc<Self> {
        Arc::new(Self {
            readers: Arc::new(Readers::new(Opener::new(options))),
            writer: Mutex::new(WriterState::Idle),
            write_permits: LanePermits::new(SQLITE_WRITES_MAX),
        })
    }

    /// Reads from the file, if it exists, to report problems early.
    ///
    /// # Errors
    /// `INVALID` if the path can't be a database file; `INTERNAL` if the file is damaged;
    /// `UNAVAILABLE` if the file is locked or can't be opened.
    pub async fn check(&self) -> Result<()> {
        // A missing file is no problem, because a store can create it.
        if self.opener().is_file_missing() {
            return Ok(());
        }
        self.opener().check_path()?;
        // Any read shows whether the file is locked, damaged or no database.
        let read = |connection: &Connection| {
            let version = connection.pragma_query_value(None, "schema_version", |row| row.get(0));
            Ok::<i64, Failure>(version?)
        };
        self.readers.read_blocking(read).await.map(drop)
    }

    /// Finishes the queued writes and closes the file. Every later call returns `UNAVAILABLE`.
    ///
    /// Dropping the last reference also closes the database, but does not wait for the queued writes.
    pub async fn close(&self) {
        let state = std::mem::replace(&mut *self.writer_state(), WriterState::Closed);
        if let WriterState::Running(requests, thread) = state {
            drop(requests);
            // If the writer has panicked, its callers have already received errors.
            let _ = run_blocking(move || thread.join()).await;
        }
        self.readers.close();
    }

    /// Returns true if an acknowledged write survives a crash of the process or the machine.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        !self.opener().is_in_memory() && self.opener().synchronous == Synchronous::Full
    }

    /// Returns the name of the `synchronous` setting if it is less durable than the default, or None.
    #[must_use]
    pub fn weaker_synchronous(&self) -> Option<&'static str> {
        match self.opener().synchronous {
            Synchronous::Normal if !self.opener().is_in_memory() => Some("NORMAL"),
            Synchronous::Normal | Synchronous::Full => None,
        }
    }

    #[cfg(feature = "cli")]
    pub(crate) fn is_in_memory(&self) -> bool {
        self.opener().is_in_memory()
    }

    /// Returns true if the database is a file that does not exist yet.
    pub(super) fn is_file_missing(&self) -> bool {
        self.opener().is_file_missing()
    }

    /// Creates the folder that holds the database file, but no folders above it.
    pub(super) fn create_folder(&self) -> Result<()> {
        self.opener().create_folder()
    }

    /// Opens a table; see [`Database::open_table`](super::Database::open_table).
    pub(super) async fn open_table(
        self: &Arc<Self>,
        options: &TableOptions,
        versions: Option<&Versions>,
    ) -> Result<SqliteTable> {
        let TableOptions { names, cleanup_interval, create_table, clock } = options;
        names.check()?;
        self.opener().check_path()?;
        if !create_table {
            self.opener().check_file_exists()?;
        }
        let key_limit = match self.check_table(names, versions).await? {
            Some(key_limit) => key_limit,
            None if *create_table => {
                self.create(names.ddl_with(Dialect::Sqlite, versions)).await?;
                self.check_table(names, versions)
                    .await?
                    .ok_or_else(|| self.missing_table(names, versions))?
            }
            None => return Err(self.missing_table(names, versions)),
        };
        let info = Arc::new(TableInfo::new(names.clone(), versions, key_limit, clock.clone()));

        // The writer deletes expired rows for as long as the table holds this guard.
        let guard = Arc::new(CleanupGuard);
        if let Some(interval) = cleanup_interval.filter(|interval| !interval.is_zero()) {
            let table = Arc::clone(&info);
            self.send_to_writer(Request::Cleanup {
                table,
                interval,
                guard: Arc::downgrade(&guard),
            })?;
        }
        Ok(SqliteTable {
            database: Arc::clone(self),
            info,
            versions: versions.cloned(),
            has_written: AtomicBool::new(false),
            cleanup_guard: Mutex::new(Some(guard)),
        })
    }

    /// Checks that a store can use a table. Returns the maximum key length, or None if the table is missing.
    async fn check_table(
        &self,
        names: &TableNames,
        versions: Option<&Versions>,
    ) -> Result<Option<KeyLimit>> {
        if self.opener().is_file_missing() {
            return Ok(None);
        }
        let owned_names = names.clone();
        let read = move |connection: &_| describe::describe(connection, &owned_names);
        let Some(description) = self.readers.read_blocking(read).await? else { return Ok(None) };
        let key_limit = names.check_table_with(&description, versions)?;
        if let Some(versions) = versions {
            let select = versions.select_counter();
            let has_row =
                move |connection: &Connection| Ok(connection.prepare(&select)?.exists(())?);
            versions.check_counter(self.readers.read_blocking(has_row).await, Dialect::Sqlite)?;
        }
        Ok(Some(key_limit))
    }

    /// Runs the SQL that creates a table, and creates a missing database file.
    async fn create(&self, ddl: String) -> Result<()> {
        let (reply, answer) = oneshot::channel();
        self.send_to_writer(Request::Create { ddl, reply })?;
        answer.await.unwrap_or_else(|_| Err(self.writer_ended_error()))
    }

    async fn write(&self, write: Write) -> Result<Written> {
        let permit = self.write_permits.current().acquire_owned();
        let permit = permit.await.expect("the semaphore is never closed");
        let (reply, answer) = oneshot::channel();
        self.send_to_writer(Request::Write(Job { write, reply, permit }))?;
        answer.await.unwrap_or_else(|_| Err(self.writer_ended_error()))
    }

    /// Sends a request to the writer thread, and starts the thread if necessary.
    fn send_to_writer(&self, request: Request) -> Result<()> {
        let mut state = self.writer_state();
        if let WriterState::Idle = *state {
            let (requests, thread) = writer::start(Arc::clone(&self.readers))?;
            *state = WriterState::Running(requests, thread);
        }
        match &*state {
            WriterState::Running(requests, _) => {
                requests.send(request).map_err(|_| self.readers.closed_error())
            }
            WriterState::Idle | WriterState::Closed => Err(self.readers.closed_error()),
        }
    }

    fn writer_state(&self) -> std::sync::MutexGuard<'_, WriterState> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn opener(&self) -> &Opener {
        self.readers.opener()
    }

    fn missing_table(&self, names: &TableNames, versions: Option<&Versions>) -> Error {
        names.missing_table_with(Dialect::Sqlite, &self.opener().name(), versions)
    }

    /// Returns the error for a write whose result is unknown because the writer thread has ended.
    fn writer_ended_error(&self) -> Error {
        Error::internal(format!("the writer of {} has ended", self.opener().name()))
            .with_outcome(Outcome::Unknown)
    }
}

/// Handle to a store's table in an SQLite database.
#[derive(Debug)]
pub struct SqliteTable {
    database: Arc<SqliteDatabase>,
    info: Arc<TableInfo>,
    pub(super) versions: Option<Versions>,
    has_written: AtomicBool,
    /// Guard that keeps the periodic deletion of expired rows running, or None after a stop.
    cleanup_guard: Mutex<Option<Arc<CleanupGuard>>>,
}

impl SqliteTable {
    pub(super) fn is_durable(&self) -> bool {
        self.database.is_durable()
    }

    pub(super) async fn entry(&self, key: &Key, purpose: ReadPurpose) -> Result<Option<Entry>> {
        self.read(key, move |connection, table, key| reader::entry(connection, table, key, purpose))
            .await
    }

    pub(super) async fn has(&self, key: &Key, time: Option<UnixMillis>) -> Result<bool> {
        self.read(key, move |connection, table, key| reader::has(connection, table, key, time))
            .await
    }

    pub(super) async fn upsert(
        &self,
        key: &Key,
        value: &Value,
        ttl: Option<Ttl>,
    ) -> Result<Option<UnixMillis>> {
        self.check_key(key)?;
        let table = Arc::clone(&self.info);
        let write = writer::upsert(table, key.clone(), payload::encode(value)?, ttl);
        Ok(self.write(write).await?.deadline)
    }

    pub(super) async fn delete(&self, key: &Key) -> Result<bool> {
        self.check_key(key)?;
        let write = writer::delete(Arc::clone(&self.info), key.clone());
        Ok(self.write(write).await?.was_deleted)
    }

    pub(super) async fn transact(&self, transaction: Arc<Transaction>) -> Result<Decision> {
        let payloads = transaction.payloads(
            |key| self.check_key(key),
            |value| payload::encode(value).map(jsonb::pad_if_ambiguous),
        )?;
        let write = transaction::write(Arc::clone(&self.info), transaction, payloads);
        Ok(self.write(write).await?.decision.expect("a transaction has a decision"))
    }

    pub(super) async fn raise_counter(&self, floor: i64) -> Result<()> {
        let sql = self.versions.as_ref().expect("the table has versions").raise_counter(floor);
        let write = Box::new(move |connection: &Connection| {
            if !connection.prepare(&sql)?.exists(())? {
                return Err(empty_counter().into());
            }
            Ok(Written::default())
        });
        self.write(write).await.map(drop)
    }

    async fn write(&self, write: Write) -> Result<Written> {
        // A short program ends before its first interval does.
        if !self.has_written.swap(true, Ordering::Relaxed) {
            self.database.send_to_writer(Request::CleanUpNow(Arc::clone(&self.info)))?;
        }
        self.explain_schema_change(self.database.write(write).await).await
    }

    pub(super) async fn list(
        &self,
        query: &ListQuery,
        rights: &Rights,
        time: Option<UnixMillis>,
    ) -> Result<Read<Page>> {
        let table = Arc::clone(&self.info);
        let query = query.clone();
        let rights = rights.clone();
        let read = move |connection: &_| reader::list(connection, &table, &query, &rights, time);
        self.explain_schema_change(self.database.readers.read_blocking(read).await).await
    }

    pub(super) fn stop_cleanup(&self) {
        self.cleanup_guard.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// Checks the length of a key, then runs `read` for the key on a read connection.
    async fn read<T: Send + 'static>(
        &self,
        key: &Key,
        read: impl Fn(&Connection, &TableInfo, &Key) -> Result<T, Failure> + Send + Sync + 'static,
    ) -> Result<T> {
        self.check_key(key)?;
        let table = Arc::clone(&self.info);
        let key = key.clone();
        let read = move |connection: &_| read(connection, &table, &key);
        self.explain_schema_change(self.database.readers.read_inline(read).await).await
    }

    fn check_key(&self, key: &Key) -> Result<()> {
        self.info.key_limit.check(key.as_str(), &self.info.names)
    }

    /// If a statement has failed because the table was altered, returns an error that names the change.
    async fn explain_schema_change<T>(&self, result: Result<T>) -> Result<T> {
        let error = match result {
            Err(error) if is_schema_mismatch(&error) => error,
            result => return result,
        };
        match self.database.check_table(&self.info.names, self.versions.as_ref()).await {
            // The table is still usable, so there is no better explanation.
            Ok(Some(_)) => Err(error),
            Ok(None) => {
                let database = self.database.opener().name();
                Err(self.info.names.dropped_table(
                    Dialect::Sqlite,
                    &database,
                    self.versions.as_ref(),
                ))
            }
            Err(reason) => Err(reason),
        }
    }
}
