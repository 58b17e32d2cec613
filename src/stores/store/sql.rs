//! `store.sql`: a store in a table of an SQL database, which other programs can share.
//!
//! [`crate::sql`] contains the statements and the format of the table. This module opens the table:
//! - If the database is down when the store opens, the first operation opens the table.
//! - If the first write is to create the table, reads before it find an empty store.
//!
//! With versions, each write is a transaction, and can have conditions. There are no watches.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{Mutex, MutexGuard};

use super::{Backend, Consistency, Info, Store, unsupported};
#[cfg(feature = "node")]
use crate::adapters::sql::moment::Moment;
use crate::adapters::sql::{
    Database, Identifier, SqlClock, Table, TableNames, TableOptions, Transaction, Versions,
};
use crate::core::kv::SessionStamp;
use crate::core::policy::Rights;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{
    Condition, Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read,
    ReadPurpose, Version,
};
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::value::{Encoded, Value};

/// Options of an [`SqlStore`].
#[derive(Clone, Debug)]
pub struct SqlOptions {
    /// Name of the table.
    pub table: Identifier,
    /// Name of the column with the keys.
    pub key_column: Identifier,
    /// Name of the column with the values.
    pub payload_column: Identifier,
    /// Name of the column with the expiry times.
    pub expire_column: Identifier,
    /// Time between two removals of expired rows. None or 0 means never.
    pub cleanup_interval: Option<Duration>,
    /// If true, the store creates the table if it does not exist.
    pub create_table: bool,
    /// Clock that decides which rows have expired.
    pub clock: SqlClock,
}

impl SqlOptions {
    /// Returns the default options for a table.
    ///
    /// The columns are named `key`, `value` and `expires_at`. The store does not create a missing
    /// table, and does not delete expired rows in the background.
    ///
    /// # Panics
    /// Does not panic, because the default column names are valid.
    #[must_use]
    pub fn new(table: Identifier) -> Self {
        let column = |name| Identifier::new(name).expect("a valid name");
        Self {
            table,
            key_column: column("key"),
            payload_column: column("value"),
            expire_column: column("expires_at"),
            cleanup_interval: None,
            create_table: false,
            clock: SqlClock::Server,
        }
    }
}

/// What to do if the table does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    /// If the SQL table is missing, create it. Fail instead if `SqlOptions::create_table` is false.
    CreateOrFail,
    /// If the SQL table is missing, return None instead of creating the table.
    ReturnNone,
}

/// Key-value store that keeps its entries in an SQL table, which other programs can use too.
pub struct SqlStore {
    database: Database,
    options: TableOptions,
    versions: Option<Versions>,
    /// True if the first write must also create the folder for the SQLite file, in case it is
    /// missing.
    creates_folder: bool,
    /// Handle to the store's SQL table. It is set once the table has been opened successfully.
    table: OnceLock<Table>,
    open_attempts: OpenAttempts,
}

impl SqlStore {
    /// Opens a store. Creates its SQL table if the table is missing and `options.create_table` is
    /// set.
    ///
    /// If the database is unreachable, the table is opened at first use instead. Operations fail
    /// until the database is reachable again.
    ///
    /// # Errors
    /// If the database is reachable, fails with `INVALID` if the table is still missing or has
    /// unsuitable columns, and with `INTERNAL` if the database is damaged.
    pub async fn open(database: impl Into<Database>, options: SqlOptions) -> Result<Arc<Self>> {
        Self::new(database.into(), options, None).with_table().await
    }

    /// Opens a store like [`SqlStore::open`], with versions, conditional writes, transactions and locks.
    ///
    /// It needs `version_column` and a second table. `options.create_table` creates both with a new
    /// table. For an existing one, the errors contain the SQL.
    ///
    /// # Errors
    /// Fails in the same cases as [`SqlStore::open`].
    pub async fn open_versioned(
        database: impl Into<Database>,
        options: SqlOptions,
        version_column: Identifier,
    ) -> Result<Arc<Self>> {
        let mut store = Self::new(database.into(), options, None);
        store.versions = Some(Versions::new(&store.options.names, version_column)?);
        store.with_table().await
    }

    pub(crate) async fn with_table(self) -> Result<Arc<Self>> {
        ignore_unreachable(self.table_for_write().await.map(drop))?;
        Ok(Arc::new(self))
    }

    /// Uses only what exists. The first write creates a missing table or folder.
    pub(crate) async fn with_existing_table(mut self) -> Result<Arc<Self>> {
        self.creates_folder = true;
        ignore_unreachable(self.existing_table().await.map(drop))?;
        Ok(Arc::new(self))
    }

    pub(crate) fn new(database: Database, options: SqlOptions, versions: Option<Versions>) -> Self {
        let names = TableNames {
            table: options.table,
            key: options.key_column,
            payload: options.payload_column,
            expire: options.expire_column,
        };
        Self {
            database,
            options: TableOptions {
                names,
                cleanup_interval: options.cleanup_interval,
                create_table: options.create_table,
                clock: options.clock,
            },
            versions,
            creates_folder: false,
            table: OnceLock::new(),
            open_attempts: OpenAttempts::default(),
        }
    }

    /// Returns the store's SQL table, so that the caller can write to it.
    ///
    /// If the table is missing, creates it, or fails if `SqlOptions::create_table` is false.
    async fn table_for_write(&self) -> Result<&Table> {
        let table = self.get_or_open_table(IfMissing::CreateOrFail).await?;
        Ok(table.expect("a missing table has been created or is an error"))
    }

    /// Returns the store's SQL table if it exists. Never creates the table.
    ///
    /// A missing table gives None if `SqlOptions::create_table` is true, and an error otherwise.
    async fn existing_table(&self) -> Result<Option<&Table>> {
        let if_missing =
            if self.options.create_table { IfMissing::ReturnNone } else { IfMissing::CreateOrFail };
        self.get_or_open_table(if_missing).await
    }

    /// Returns the rows of a query at one moment, or None if the first write has yet to create the table.
    #[cfg(feature = "node")]
    pub(crate) async fn moment(
        &self,
        query: &ListQuery,
        rights: &Rights,
    ) -> Result<Option<Moment>> {
        let Some(table) = self.existing_table().await? else { return Ok(None) };
        Box::pin(table.moment(query, rights)).await.map(Some)
    }

    /// Checks that the table is absent or empty, without creating it.
    #[cfg(feature = "cli")]
    pub(crate) async fn check_empty(&self) -> Result<()> {
        match self.get_or_open_table(IfMissing::ReturnNone).await? {
            Some(table) => table.check_empty().await,
            None => Ok(()),
        }
    }

    /// Returns the table for a restore, which creates a missing one whatever the options say.
    #[cfg(feature = "cli")]
    pub(crate) async fn table_for_restore(mut self) -> Result<Table> {
        self.options.create_table = true;
        self.database.create_folder()?;
        self.database.open_table_with(&self.options, self.versions.as_ref()).await
    }

    /// Returns the table, and opens it at first use. Concurrent callers share one attempt.
    async fn get_or_open_table(&self, if_missing: IfMissing) -> Result<Option<&Table>> {
        if let Some(table) = self.table.get() {
            return Ok(Some(table));
        }

        // Only one caller at a time may try to open the table, so wait for our turn. Another
        // caller may have opened the table while we waited.
        let mut turn = self.open_attempts.wait_for_turn().await;
        if let Some(table) = self.table.get() {
            return Ok(Some(table));
        }

        // If another caller failed while we waited, return its error instead of trying again. With
        // the database down, ten waiting callers would otherwise time out one after the other.
        if let Some(error) = turn.error_while_waiting() {
            return Err(error.clone());
        }

        // Try to open the table, and record the result for the callers that wait behind us. We box
        // the future, since deeply nested futures can exceed the compiler's recursion limit.
        let attempt = Box::pin(self.try_open_table(if_missing)).await;
        turn.record_result(&attempt);

        // Keep the table for later calls. If it doesn't exist yet, the next call looks again.
        match attempt? {
            Some(table) => Ok(Some(self.table.get_or_init(|| table))),
            None => Ok(None),
        }
    }

    /// Makes one attempt to open the table in the database.
    async fn try_open_table(&self, if_missing: IfMissing) -> Result<Option<Table>> {
        if if_missing == IfMissing::ReturnNone {
            return self.database.find_table(&self.options, self.versions.as_ref()).await;
        }
        if self.creates_folder && self.options.create_table {
            self.database.create_folder()?;
        }
        self.database.open_table_with(&self.options, self.versions.as_ref()).await.map(Some)
    }
}

#[async_trait]
impl Store for SqlStore {
    fn info(&self) -> Info {
        // The table knows best whether its writes are durable. Until it's open, ask the database.
        let durable = match self.table.get() {
            Some(table) => table.is_durable(),
            None => self.database.is_durable(),
        };

        Info {
            id: String::new(), // `StoreHandle` fills in the id.
            backend: Backend::Sql,
            consistency: Consistency::Local,
            durable,
            // SQLite's `PRAGMA synchronous` if it is weaker than the default, otherwise None.
            synchronous: self.database.weaker_synchronous(),

            list: true,
            ttl: true,
            versioned: self.versions.is_some(),
            conditional_put: self.versions.is_some(),
            transact: self.versions.is_some(),
            watch: false,
        }
    }

    async fn time_of_day(&self) -> Result<Option<UnixMillis>> {
        match &self.database {
            Database::Sqlite(_) => Ok(None),
            #[cfg(feature = "postgres")]
            Database::Postgres(database) => database.time_of_day(&self.options.clock).await,
        }
    }

    async fn read(&self, key: &Key, purpose: ReadPurpose) -> Result<Read<Option<Entry>>> {
        match self.existing_table().await? {
            Some(table) => Ok(Read::new(table.entry(key, purpose).await?, None)),
            None => Ok(Read::default()),
        }
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        match self.existing_table().await? {
            Some(table) => table.has(key).await,
            None => Ok(false),
        }
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        if options.condition != Condition::None && self.versions.is_none() {
            return Err(unsupported(Backend::Sql, "conditional writes"));
        }
        if value.has_shape() {
            // The shape counts towards the limit for values, as in the other stores.
            Encoded::new(&value)?;
        }
        let table = self.table_for_write().await?;
        if self.versions.is_some() {
            let put = Transaction::single(Operation::Put { key, value, options });
            let Some(OperationResult::Put(entry)) = table.transact(put).await?.pop() else {
                unreachable!("a put returns its entry")
            };
            return Ok(entry);
        }
        let expires_at = table.upsert(&key, &value, options.ttl).await?;
        Ok(Entry { key, value, version: Version::Unversioned, expires_at })
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        if if_version.is_some() && self.versions.is_none() {
            return Err(unsupported(Backend::Sql, "conditional writes"));
        }
        match self.existing_table().await? {
            Some(table) if self.versions.is_some() => {
                let delete = Operation::Delete { key: key.clone(), if_version };
                let results = table.transact(Transaction::single(delete)).await?;
                Ok(results == [OperationResult::Deleted(true)])
            }
            Some(table) => table.delete(key).await,
            None if if_version.is_some() => Err(Error::absent(key.as_str())),
            None => Ok(false),
        }
    }

    async fn transact(
        &self,
        stamp: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        if stamp.is_some() {
            return Err(unsupported(Backend::Sql, "sessions"));
        }
        if self.versions.is_none() {
            return Err(unsupported(Backend::Sql, "transactions"));
        }
        self.table_for_write().await?.transact(Transaction::new(operations)).await
    }

    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        match self.existing_table().await? {
            Some(table) => table.read_page(query, rights).await,
            None => Ok(Read::default()),
        }
    }

    #[cfg(feature = "node")]
    async fn scan(&self, query: &ListQuery, rights: &Rights) -> Result<Box<dyn super::Scan>> {
        Ok(Box::new(SqlScan(self.moment(query, rights).await?)))
    }

    async fn raise_tokens(&self, floor: u64) -> Result<bool> {
        if self.versions.is_none() {
            return Ok(false);
        }
        let floor = i64::try_from(floor).map_err(|_| Error::invalid("the token is too large"))?;
        self.table_for_write().await?.raise_counter(floor).await?;
        Ok(true)
    }

    /// Stops this store's background task, which deletes expired rows.
    ///
    /// The database connection stays open, because other stores may share it.
    async fn close(&self) {
        if let Some(table) = self.table.get() {
            table.stop_cleanup();
        }
    }
}

/// Entries of one moment, or None if the table does not exist yet.
#[cfg(feature = "node")]
struct SqlScan(Option<Moment>);

#[cfg(feature = "node")]
#[async_trait]
impl super::Scan for SqlScan {
    async fn next(&mut self) -> Result<Option<Read<Vec<Entry>>>> {
        self.0.as_mut().map_or(Ok(None), Moment::next_entries)
    }
}

/// Coordinator for concurrent callers that want to open the store's SQL table. Only one tries at a
/// time.
#[derive(Default)]
struct OpenAttempts {
    /// Number of finished attempts to open the SQL table, whether they succeeded or failed.
    completed: AtomicU64,
    /// Lock that a caller holds while it tries to open the SQL table. It contains the error of the
    /// previous try, if that failed.
    turn_lock: Mutex<Option<Error>>,
}

/// Exclusive right to try to open the SQL table, while all other callers wait. Dropping it lets the
/// next caller in.
struct Turn<'a> {
    /// Shared count of the attempts to open the table. Recording a result increments it.
    completed_attempts: &'a AtomicU64,
    /// Guard that keeps other callers from opening the SQL table. It holds the last error from
    /// opening it.
    lock_guard: MutexGuard<'a, Option<Error>>,
    /// True if another caller tried to open the SQL table while this caller was waiting for the
    /// lock.
    was_attempted_while_waiting: bool,
}

impl OpenAttempts {
    async fn wait_for_turn(&self) -> Turn<'_> {
        // Only one caller at a time may try to open the SQL table.
        let completed_before = self.completed.load(Ordering::Acquire);
        let lock_guard = self.turn_lock.lock().await;

        // If another caller tried while we waited and failed, we can reuse its error.
        let completed_after = self.completed.load(Ordering::Acquire);
        Turn {
            completed_attempts: &self.completed,
            lock_guard,
            was_attempted_while_waiting: completed_after != completed_before,
        }
    }
}

impl Turn<'_> {
    /// Returns the error of another caller that failed to open the SQL table while this caller was
    /// waiting.
    fn error_while_waiting(&self) -> Option<&Error> {
        let last_error = self.lock_guard.as_ref();
        if self.was_attempted_while_waiting { last_error } else { None }
    }

    fn record_result<T>(&mut self, result: &Result<T>) {
        self.completed_attempts.fetch_add(1, Ordering::AcqRel);
        let last_error = result.as_ref().err().cloned();
        *self.lock_guard = last_error;
    }
}

/// Ignores the error of an unreachable database, so that a store can open while the database is
/// down.
fn ignore_unreachable(attempt: Result<()>) -> Result<()> {
    match attempt {
        Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout) => Ok(()),
        result => result,
    }
}
