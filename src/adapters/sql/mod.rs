//! Stores in tables of SQL databases.
//!
//! Each entry is one row: the key as text, the value as JSON (see [`payload`]), and the expiry time
//! in Unix milliseconds, or NULL if the entry does not expire. The code calls the expiry time the
//! *deadline*. Other programs can read and write the table while the store is open, because the
//! store does not cache rows.
//!
//! ```text
//!   store::SqlStore          the Store trait: keys, limits, what the kind does not support
//!         |
//!   Database -> Table        this module: a closed set of databases, one table of one of them
//!         |
//!   sqlite, postgres         connections, statements, errors
//! ```
//!
//! Four modules are the same for every database: [`identifier`] restricts table and column names to
//! those that are safe in a statement, [`payload`] converts values to JSON and back, [`range`] turns
//! a listing into a range of keys, and [`schema`] checks and creates tables. For exports and backups,
//! `moment` reads a whole table through a `spool`, and `refill` writes it back.
//!
//! Invariants:
//! 1. Every statement treats an expired row as absent. The statement itself compares the deadline
//!    with the current time, so the time is never read before a wait for a lock or a connection.
//! 2. A write is atomic. The store acknowledges the write after the commit.
//! 3. A row with an invalid key (NULL, not text, not UTF-8, empty, or over a limit) is not an entry.
//!    Listings skip the row, and only the deletion of expired rows can remove it.
//! 4. Reading a payload that is not a valid value is an error that names the key and the column. The
//!    row can still be checked with `has`, deleted and overwritten. A listing fails at such a row
//!    instead of hiding data, and the caller can continue after the key in `details.key`. If the
//!    caller may not read the key, the listing skips the row and reveals nothing about it.
//!
//! Conditional writes and transactions need `versions`. They are an option, because other programs
//! that write the table must keep them too. There are no watches.

pub mod identifier;
pub(crate) mod lanes;
#[cfg(feature = "node")]
pub(crate) mod moment;
#[cfg(feature = "postgres")]
pub mod postgres;
pub mod range;
#[cfg(feature = "cli")]
pub(crate) mod refill;
mod row;
pub mod schema;
#[cfg(feature = "node")]
mod spool;
pub mod sqlite;
mod versions;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use crate::adapters::json::payload;
use crate::core::policy::Rights;
use crate::core::types::clock::{Clock, ManualClock, UnixMillis};
use crate::core::types::entry::ReadPurpose;
use crate::core::types::entry::{
    Condition, Entry, Key, ListQuery, Operation, OperationResult, Page, Read, Ttl,
};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::value::Value;

pub use identifier::Identifier;
#[cfg(feature = "postgres")]
pub use postgres::{
    Password, PoolOptions, PostgresDatabase, PostgresOptions, RootCertificates, SslMode,
};
pub use schema::TableNames;
pub(crate) use schema::Versions;
pub use sqlite::{SqliteDatabase, SqliteFile, SqliteNamespaces, SqliteOptions, Synchronous};
use versions::Decision;
pub(crate) use versions::Transaction;

/// Clock that decides which rows have expired.
#[derive(Clone, Default)]
pub enum SqlClock {
    /// Clock of the database, read within each statement. For SQLite, this is the computer's clock.
    #[default]
    Server,
    /// Clock of this process, whose time is bound to each statement as a parameter; for tests.
    Bound(Arc<dyn Clock>),
}

impl SqlClock {
    /// Returns the Unix milliseconds that a statement uses instead of the database's clock, or None.
    #[must_use]
    pub fn time_override_ms(&self) -> Option<i64> {
        match self {
            Self::Server => None,
            Self::Bound(clock) => Some(to_bigint(clock.now())),
        }
    }

    /// Returns a clock that stands at `time`, or this clock for None.
    fn at(&self, time: Option<UnixMillis>) -> Self {
        time.map_or_else(|| self.clone(), |time| Self::Bound(Arc::new(ManualClock::new(time))))
    }
}

fn to_bigint(time: UnixMillis) -> i64 {
    i64::try_from(time.0).unwrap_or(i64::MAX)
}

/// Converts a time of a database. Negative times count as 0.
fn from_bigint(ms: i64) -> UnixMillis {
    UnixMillis(u64::try_from(ms).unwrap_or(0))
}

impl fmt::Debug for SqlClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Server => "Server",
            Self::Bound(_) => "Bound",
        })
    }
}

/// Settings of a store's table.
#[derive(Clone, Debug)]
pub struct TableOptions {
    /// Names of the table and its columns.
    pub names: TableNames,
    /// Time between deletions of expired rows. With None or 0, the store never deletes them.
    pub cleanup_interval: Option<Duration>,
    /// True if the store creates a missing table.
    pub create_table: bool,
    /// Clock that decides which rows have expired.
    pub clock: SqlClock,
}

/// SQL database that holds tables of stores. Clones share the same database.
#[derive(Clone, Debug)]
pub enum Database {
    /// SQLite database, embedded in the process.
    Sqlite(Arc<SqliteDatabase>),
    /// Database on a PostgreSQL server.
    #[cfg(feature = "postgres")]
    Postgres(Arc<PostgresDatabase>),
}

impl From<Arc<SqliteDatabase>> for Database {
    fn from(database: Arc<SqliteDatabase>) -> Self {
        Self::Sqlite(database)
    }
}

#[cfg(feature = "postgres")]
impl From<Arc<PostgresDatabase>> for Database {
    fn from(database: Arc<PostgresDatabase>) -> Self {
        Self::Postgres(database)
    }
}

impl Database {
    /// Opens a table and starts the periodic deletion of its expired rows.
    ///
    /// Checks the definition of the table first, and creates a missing table if the options say so.
    ///
    /// # Errors
    /// `INVALID`, naming the configuration field, if a store can't use the table; `UNAVAILABLE` if the
    /// database can't be reached; `INTERNAL` if the database is damaged.
    pub async fn open_table(&self, options: &TableOptions) -> Result<Table> {
        self.open_table_with(options, None).await
    }

    pub(crate) async fn open_table_with(
        &self,
        options: &TableOptions,
        versions: Option<&Versions>,
    ) -> Result<Table> {
        match self {
            Self::Sqlite(database) => {
                options.names.check_without_schema()?;
                database.open_table(options, versions).await.map(Table::Sqlite)
            }
            #[cfg(feature = "postgres")]
            Self::Postgres(database) => {
                database.open_table(options, versions).await.map(Table::Postgres)
            }
        }
    }

    /// Creates the folder of an SQLite file if its parent folder exists. Does nothing for PostgreSQL.
    ///
    /// # Errors
    /// `INVALID` if the folder can't be created.
    pub fn create_folder(&self) -> Result<()> {
        match self {
            Self::Sqlite(database) => database.create_folder(),
            #[cfg(feature = "postgres")]
            Self::Postgres(_) => Ok(()),
        }
    }

    /// Opens a table, or returns None if the table does not exist. Never creates a table or a file.
    ///
    /// # Errors
    /// The same as for [`Database::open_table`].
    pub(crate) async fn find_table(
        &self,
        options: &TableOptions,
        versions: Option<&Versions>,
    ) -> Result<Option<Table>> {
        if let Self::Sqlite(database) = self
            && database.is_file_missing()
        {
            return Ok(None);
        }
        let options = TableOptions { create_table: false, ..options.clone() };
        match self.open_table_with(&options, versions).await {
            Err(error) if schema::is_missing_table(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Connects to the database to report configuration problems early.
    ///
    /// # Errors
    /// `INVALID` if the configuration is wrong; `INTERNAL` if the database is damaged;
    /// `UNAVAILABLE` if the database can't be reached.
    pub async fn check(&self) -> Result<()> {
        match self {
            Self::Sqlite(database) => database.check().await,
            #[cfg(feature = "postgres")]
            Self::Postgres(database) => database.check().await,
        }
    }

    /// Finishes running calls and closes the database. Every later call returns `UNAVAILABLE`.
    pub async fn close(&self) {
        match self {
            Self::Sqlite(database) => database.close().await,
            #[cfg(feature = "postgres")]
            Self::Postgres(database) => database.close().await,
        }
    }

    /// Returns true if acknowledged writes are known to survive a crash of the process or the machine.
    ///
    /// Always false for PostgreSQL, where durability is known only for an open table: see
    /// [`Table::is_durable`].
    #[must_use]
    pub fn is_durable(&self) -> bool {
        match self {
            Self::Sqlite(database) => database.is_durable(),
            #[cfg(feature = "postgres")]
            Self::Postgres(_) => false,
        }
    }

    /// Returns SQLite's `synchronous` setting if it is weaker than the default, or None.
    #[must_use]
    pub fn weaker_synchronous(&self) -> Option<&'static str> {
        match self {
            Self::Sqlite(database) => database.weaker_synchronous(),
            #[cfg(feature = "postgres")]
            Self::Postgres(_) => None,
        }
    }
}

/// Handle to a store's table. Dropping the handle stops the periodic deletion of expired rows.
#[derive(Debug)]
pub enum Table {
    /// Table in an SQLite database.
    Sqlite(sqlite::SqliteTable),
    /// Table in a PostgreSQL database.
    #[cfg(feature = "postgres")]
    Postgres(postgres::PostgresTable),
}

impl Table {
    /// Returns true if an acknowledged write survives a crash of the process or the machine.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        match self {
            Self::Sqlite(table) => table.is_durable(),
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.is_durable(),
        }
    }

    /// Returns the entry, or None if the key is absent or expired.
    ///
    /// # Errors
    /// `INVALID` if the key is too long for its column; `INTERNAL` if the payload is not a valid value.
    pub async fn entry(&self, key: &Key, purpose: ReadPurpose) -> Result<Option<Entry>> {
        loop {
            let entry = match self {
                Self::Sqlite(table) => table.entry(key, purpose).await?,
                #[cfg(feature = "postgres")]
                Self::Postgres(table) => table.entry(key, purpose).await?,
            };
            if entry.is_some() || self.confirm_absent(key).await? {
                return Ok(entry);
            }
        }
    }

    /// Returns true if the key is present and has not expired.
    ///
    /// # Errors
    /// `INVALID` if the key is too long for its column.
    pub async fn has(&self, key: &Key) -> Result<bool> {
        loop {
            let is_present = self.has_at(key, None).await?;
            if is_present || self.confirm_absent(key).await? {
                return Ok(is_present);
            }
        }
    }

    /// Returns false if a read that has found no entry must be repeated.
    ///
    /// A conditional write can find an entry just before its deadline, and commit after it. The entry
    /// then never was absent, so only a transaction can tell that a row has expired.
    async fn confirm_absent(&self, key: &Key) -> Result<bool> {
        if !self.has_versions() || !self.has_at(key, Some(UnixMillis(0))).await? {
            return Ok(true);
        }
        let check = Operation::Check { key: key.clone(), condition: Condition::Absent };
        Ok(self.wait_for_writers(&[check]).await?.results.is_ok())
    }

    /// Runs a transaction for a read, whose errors have no outcome.
    async fn wait_for_writers(&self, checks: &[Operation]) -> Result<Decision> {
        self.run(Transaction::new(checks)).await.map_err(|error| {
            let is_retryable = error.retryable() || error.outcome() == Some(Outcome::Unknown);
            let mut of_read = Error::new(error.kind(), error.message());
            for (name, value) in error.details() {
                // These two describe a write and the operations of a transaction.
                if name != "outcome" && name != "index" {
                    of_read = of_read.with_detail(name, value.clone());
                }
            }
            of_read.with_cause(error.cause()).with_retryable(is_retryable)
        })
    }

    /// Executes a transaction. The table must have versions.
    pub(crate) async fn transact(
        &self,
        transaction: Arc<Transaction>,
    ) -> Result<Vec<OperationResult>> {
        self.run(transaction).await?.results
    }

    async fn run(&self, transaction: Arc<Transaction>) -> Result<Decision> {
        // Deeply nested futures can exceed the compiler's recursion limit.
        match self {
            Self::Sqlite(table) => Box::pin(table.transact(transaction)).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => Box::pin(table.transact(transaction)).await,
        }
    }

    fn has_versions(&self) -> bool {
        match self {
            Self::Sqlite(table) => table.versions.is_some(),
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.versions.is_some(),
        }
    }

    async fn has_at(&self, key: &Key, time: Option<UnixMillis>) -> Result<bool> {
        match self {
            Self::Sqlite(table) => table.has(key, time).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.has(key, time).await,
        }
    }

    /// Inserts or replaces an entry and returns its expiry time, or None if it does not expire.
    ///
    /// # Errors
    /// `INVALID` if the key is too long for its column or the value is over a limit.
    pub async fn upsert(
        &self,
        key: &Key,
        value: &Value,
        ttl: Option<Ttl>,
    ) -> Result<Option<UnixMillis>> {
        match self {
            Self::Sqlite(table) => table.upsert(key, value, ttl).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.upsert(key, value, ttl).await,
        }
    }

    /// Deletes an entry and returns true if the key was present.
    ///
    /// # Errors
    /// `INVALID` if the key is too long for its column.
    pub async fn delete(&self, key: &Key) -> Result<bool> {
        match self {
            Self::Sqlite(table) => table.delete(key).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.delete(key).await,
        }
    }

    /// Returns one page of the entries that the caller may read. One statement reads the whole page.
    ///
    /// # Errors
    /// `INTERNAL`, with the key in `details.key`, if a payload is not a valid value.
    pub async fn list(&self, query: &ListQuery, rights: &Rights) -> Result<Page> {
        Ok(self.read_page(query, rights).await?.found)
    }

    pub(crate) async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        let time = self.settled_time().await?;
        match self {
            Self::Sqlite(table) => table.list(query, rights, time).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.list(query, rights, time).await,
        }
    }

    /// Returns a time such that no write can still renew an entry that has expired by then.
    ///
    /// Returns None for a table without versions, where any time will do; see `confirm_absent`.
    async fn settled_time(&self) -> Result<Option<UnixMillis>> {
        if !self.has_versions() {
            return Ok(None);
        }
        Ok(Some(self.wait_for_writers(&[]).await?.now))
    }

    /// Makes all later revisions greater than `floor`. The table must have versions.
    pub(crate) async fn raise_counter(&self, floor: i64) -> Result<()> {
        match self {
            Self::Sqlite(table) => table.raise_counter(floor).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.raise_counter(floor).await,
        }
    }

    /// Stops the periodic deletion of expired rows, as dropping this handle does.
    pub fn stop_cleanup(&self) {
        match self {
            Self::Sqlite(table) => table.stop_cleanup(),
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.stop_cleanup(),
        }
    }
}
