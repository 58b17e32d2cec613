//! Stores in PostgreSQL databases, which are reached over the network.
//!
//! ```text
//!   PostgresDatabase, PostgresTable   what the caller holds
//!         |  runtime                  a thread on which everything below runs
//!         |  statements, rows         the texts of one table, and what their rows mean
//!   access                            one query with a timeout, repeated if that is safe
//!         |
//!   pool -> connection                connections, which keep no state on the server
//!         |  standby                  commits that a failover may lose
//!         |  tls, chain              encryption, and which servers to trust
//!   failure, report                   what goes wrong, as errors of the engine
//! ```
//!
//! Guarantees for the caller:
//! 1. Every call ends. It waits up to `connect_timeout` for a connection and up to `statement_timeout`
//!    for the statement. If the statement has to be canceled, the call waits up to another
//!    `connect_timeout`. If `access` repeats the call on a new connection, these times apply twice.
//!    Repetitions after conflicts share one `statement_timeout`. A transaction first waits for its turn, as
//!    long as an earlier one succeeds in each `statement_timeout`.
//! 2. A write is one statement, or with versions one `transaction`. It is acknowledged after the commit.
//! 3. The error of a failed write says whether the write was applied, or that this is unknown. `failure`
//!    describes the rules.
//! 4. If the caller drops the future of a write, the write is applied completely or not at all.
//! 5. If the server is down, calls return `UNAVAILABLE`, and later calls try to connect again.
//!
//! The server's settings decide about durability. When a store opens its table, it asks the server
//! whether commits survive a crash: `fsync` and `synchronous_commit` must be on, and the table must not
//! be unlogged.

mod access;
mod cancel;
mod chain;
mod connection;
mod describe;
mod failure;
#[cfg(feature = "node")]
mod long_transaction;
#[cfg(feature = "node")]
mod moment;
mod options;
mod pool;
#[cfg(feature = "cli")]
mod refill;
mod report;
mod rows;
mod runtime;
mod scan;
pub(crate) mod standby;
mod statements;
mod tls;
mod transaction;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use tokio::sync::oneshot;

use self::access::{Parameter, Query, run_query};
use self::connection::{Answer, column};
use self::describe::{TableDefinition, TableInfo};
use self::pool::Pool;
use self::runtime::Background;
use self::statements::PayloadType;
use self::transaction::{BoundTransaction, Turns};
use super::lanes::{Lane, LanePermits, patience};
use super::range::KeyRange;
use super::schema::Versions;
use super::schema::{Dialect, TableNames, is_schema_mismatch};
use super::versions::{Decision, Transaction, empty_counter};
use super::{Identifier, TableOptions, payload, to_bigint};
use crate::core::policy::Rights;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::ReadPurpose;
use crate::core::types::entry::{Entry, Key, ListQuery, Page, Read, Ttl};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::limits::{POSTGRES_ACCESSES_MAX, REMOVALS_MAX};
use crate::core::types::value::Value;

pub use options::{Password, PoolOptions, PostgresOptions, RootCertificates, SslMode, TIMEOUT_MAX};

/// PostgreSQL database, shared by the stores whose tables it holds.
pub struct PostgresDatabase {
    pool: Arc<Pool>,
    background: Background,
    /// Limits the number of calls that are waiting or running.
    call_permits: LanePermits,
}

impl PostgresDatabase {
    /// Creates a handle to the database. The first call connects to the server.
    #[must_use]
    pub fn open(options: PostgresOptions) -> Arc<Self> {
        Arc::new(Self {
            pool: Pool::new(options),
            background: Background::new(),
            call_permits: LanePermits::new(POSTGRES_ACCESSES_MAX),
        })
    }

    pub(crate) async fn time_of_day(&self, clock: &super::SqlClock) -> Result<Option<UnixMillis>> {
        let query = Query::read(statements::select_now(), vec![Box::new(clock.clone())]);
        let answer = self.run_query(query).await?;
        answer.rows.first().map(|row| column(row, 0).map(super::from_bigint)).transpose()
    }

    /// Connects to the server to report configuration problems early.
    ///
    /// # Errors
    /// `INVALID`, naming the configuration field, if the server rejects the connection; `UNAVAILABLE` if the
    /// server can't be reached.
    pub async fn check(&self) -> Result<()> {
        let pool = Arc::clone(&self.pool);
        self.run(async move {
            let lease = pool.lease(None).await;
            let lease = lease.map_err(|failure| failure.into_error(pool.options(), false))?;
            let is_reusable = true;
            lease.finish(is_reusable);
            Ok(())
        })
        .await
    }

    /// Finishes running calls and closes the connections. Every later call returns `UNAVAILABLE`.
    ///
    /// Dropping the last reference also closes the database, but does not wait for running calls.
    pub async fn close(&self) {
        let pool = Arc::clone(&self.pool);
        // If the thread can't be started, there are no connections to close.
        let _ = self.background.run(async move { pool.close().await }).await;
        self.background.stop();
    }

    /// Opens a table; see [`Database::open_table`](super::Database::open_table).
    pub(super) async fn open_table(
        self: &Arc<Self>,
        options: &TableOptions,
        versions: Option<&Versions>,
    ) -> Result<PostgresTable> {
        options.names.check()?;
        let info = match self.read_table(options, versions).await? {
            Some(info) => info,
            None if options.create_table => {
                // Another process may create the table at the same time, so an error here counts only if
                // the table is still missing.
                let created = self.create_table(&options.names, versions).await;
                match (self.read_table(options, versions).await?, created) {
                    (Some(info), _) => info,
                    (None, Err(error)) => return Err(error),
                    (None, Ok(())) => return Err(self.missing_table(&options.names, versions)),
                }
            }
            None => return Err(self.missing_table_with_hint(options, versions).await),
        };
        let table = PostgresTable {
            database: Arc::clone(self),
            options: options.clone(),
            versions: versions.cloned(),
            turns: Arc::new(Turns::new(self.pool.options().pool.max_open)),
            info: Arc::new(RwLock::new(Arc::new(info))),
            cleanup: Mutex::new(None),
        };
        if let Some(interval) = options.cleanup_interval.filter(|interval| !interval.is_zero()) {
            table.start_cleanup(interval)?;
        }
        Ok(table)
    }

    /// Reads and checks the definition of a table. Returns None if the table does not exist.
    async fn read_table(
        &self,
        options: &TableOptions,
        versions: Option<&Versions>,
    ) -> Result<Option<TableInfo>> {
        let Some(definition) = self.describe(options.names.clone()).await? else { return Ok(None) };
        let info = TableInfo::new(options, versions, &definition)?;
        if let Some(versions) = versions {
            let answer = self.run_query(Query::read(versions.select_counter(), Vec::new())).await;
            versions.check_counter(answer.map(|it| !it.rows.is_empty()), Dialect::Postgres)?;
        }
        Ok(Some(info))
    }

    async fn create_table(&self, names: &TableNames, versions: Option<&Versions>) -> Result<()> {
        let Err(error) =
            self.run_query(Query::script(names.ddl_with(Dialect::Postgres, versions))).await
        else {
            return Ok(());
        };
        if !failure::lacks_schema(&error) {
            return Err(error);
        }
        let remedy = match names.table.parts() {
            (Some(schema), _) => format!("create the schema {schema:?}"),
            (None, name) => format!(
                "write SCHEMA.{name}, or put a schema that the role may use into its search_path"
            ),
        };
        let invalid = Error::invalid(format!("table_name: {}; {remedy}", error.message()));
        let sqlstate = error.detail("sqlstate").expect("the server has reported the error");
        Err(invalid.with_detail("field", "table_name").with_detail("sqlstate", sqlstate.clone()))
    }

    /// Returns the error for a missing table.
    async fn missing_table_with_hint(
        &self,
        options: &TableOptions,
        versions: Option<&Versions>,
    ) -> Error {
        // PostgreSQL converts names without quotes to lower case. If a table with the lower-case name exists,
        // the error suggests it.
        let error = self.missing_table(&options.names, versions);
        let lower_case = options.names.table.as_str().to_ascii_lowercase();
        let lower_case = Identifier::with_schema(&lower_case).expect("a valid name in lower case");
        if lower_case == options.names.table {
            return error;
        }
        let names = TableNames { table: lower_case.clone(), ..options.names.clone() };
        match self.describe(names).await {
            Ok(Some(_)) => error.context(format!(
                "PostgreSQL stores a name that is not quoted in lower case, and has {lower_case}; \
                 write {}",
                lower_case.as_str()
            )),
            _ => error,
        }
    }

    async fn describe(&self, names: TableNames) -> Result<Option<TableDefinition>> {
        let pool = Arc::clone(&self.pool);
        self.run(async move { describe::describe(&pool, &names).await }).await
    }

    async fn run_query(&self, query: Query) -> Result<Answer> {
        let pool = Arc::clone(&self.pool);
        self.run(async move { run_query(&pool, &query).await }).await
    }

    /// Runs a future on the background thread that owns the connections.
    async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        // Each call holds a permit until its work ends, which limits the number of calls.
        let permit = self.call_permits.current().try_acquire_owned();
        let permit = permit.map_err(|_| self.overloaded_error())?;
        let work = async move {
            let _permit = permit;
            work.await
        };

        match self.background.run(Lane::current().scope(work)).await? {
            Some(result) => result,
            None if self.background.is_stopped() => Err(self.pool.closed_error()),
            // The background thread has dropped the work although the database is open: a bug.
            None => Err(self.thread_ended_error()),
        }
    }

    fn missing_table(&self, names: &TableNames, versions: Option<&Versions>) -> Error {
        names.missing_table_with(Dialect::Postgres, &self.pool.options().to_string(), versions)
    }

    fn overloaded_error(&self) -> Error {
        Error::unavailable(format!(
            "{POSTGRES_ACCESSES_MAX} calls wait for {} or run already; try again",
            self.pool.options()
        ))
        .with_detail("limit", POSTGRES_ACCESSES_MAX)
    }

    /// Returns the error for a call whose result is unknown because the background thread has ended.
    fn thread_ended_error(&self) -> Error {
        Error::internal(format!("an access to {} has ended without an answer", self.pool.options()))
            .with_outcome(Outcome::Unknown)
    }
}

impl fmt::Debug for PostgresDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PostgresDatabase").field(self.pool.options()).finish()
    }
}

/// Handle to a store's table in a PostgreSQL database.
#[derive(Debug)]
pub struct PostgresTable {
    database: Arc<PostgresDatabase>,
    options: TableOptions,
    pub(super) versions: Option<Versions>,
    turns: Arc<Turns>,
    /// Statements and limits of the table. They are updated when a statement no longer matches the table.
    info: Arc<RwLock<Arc<TableInfo>>>,
    /// Keeps the periodic deletion of expired rows running. Dropping the sender stops it.
    cleanup: Mutex<Option<oneshot::Sender<()>>>,
}

impl PostgresTable {
    /// Returns true if an acknowledged write survives a crash of the server.
    pub(super) fn is_durable(&self) -> bool {
        self.info().is_durable
    }

    pub(super) async fn entry(&self, key: &Key, purpose: ReadPurpose) -> Result<Option<Entry>> {
        let build_query = |table: &TableInfo| {
            Ok(Query::read(table.statements.entry.clone(), key_and_clock(table, key, None)?))
        };
        let (table, answer) = self.run_query(build_query).await?;
        rows::to_entry(&table, key, &answer.rows, purpose)
    }

    pub(super) async fn has(&self, key: &Key, time: Option<UnixMillis>) -> Result<bool> {
        let build_query = |table: &TableInfo| {
            Ok(Query::read(table.statements.has.clone(), key_and_clock(table, key, time)?))
        };
        let (_, answer) = self.run_query(build_query).await?;
        Ok(!answer.rows.is_empty())
    }

    pub(super) async fn upsert(
        &self,
        key: &Key,
        value: &Value,
        ttl: Option<Ttl>,
    ) -> Result<Option<UnixMillis>> {
        let build_query = |table: &TableInfo| {
            table.check_key(key)?;
            let payload = Box::new(encode(value, table.payload_type)?);
            let mut parameters: Vec<Parameter> = vec![Box::new(key.to_string()), payload];
            let Some(ttl) = ttl else {
                return Ok(Query::write(table.statements.upsert.clone(), parameters));
            };
            let ttl_ms = i64::try_from(ttl.as_ms()).expect("at most TTL_MS_MAX");
            parameters.push(Box::new(ttl_ms));
            // The clock becomes the current time when the statement is sent.
            parameters.push(Box::new(table.clock.clone()));
            parameters.push(Box::new(ttl.deadline().map(to_bigint)));
            Ok(Query::write(table.statements.upsert_ttl.clone(), parameters))
        };
        let (table, answer) = self.run_query(build_query).await?;
        let Some(row) = answer.rows.first() else {
            return Err(Error::invalid(format!(
                "the table refuses the row: a trigger of {} suppresses it",
                table.names.table
            )));
        };
        Ok(connection::to_deadline(column(row, 0)?))
    }

    pub(super) async fn delete(&self, key: &Key) -> Result<bool> {
        let build_query = |table: &TableInfo| {
            Ok(Query::write(table.statements.delete.clone(), key_and_clock(table, key, None)?))
        };
        let (_, answer) = self.run_query(build_query).await?;
        Ok(answer.affected > 0)
    }

    pub(super) async fn transact(&self, transaction: Arc<Transaction>) -> Result<Decision> {
        let build_query = |table: &TableInfo| {
            Ok(Query::transaction(BoundTransaction {
                transaction: Arc::clone(&transaction),
                payloads: transaction.payloads(
                    |key| table.check_key(key),
                    |value| encode(value, table.payload_type),
                )?,
                names: table.names.clone(),
                payload_type: table.payload_type,
                clock: table.clock.clone(),
                versions: self.versions.clone().expect("the table has versions"),
                turns: Arc::clone(&self.turns),
            }))
        };
        let (_, answer) = self.run_query(build_query).await?;
        Ok(answer.decision.expect("a transaction has a decision"))
    }

    pub(super) async fn raise_counter(&self, floor: i64) -> Result<()> {
        let sql = self.versions.as_ref().expect("the table has versions").raise_counter(floor);
        // A script commits by itself, so the server never waits for the client with the counter locked.
        let answer = self.database.run_query(Query::script(sql)).await?;
        answer.reply.map(drop).ok_or_else(empty_counter)
    }

    pub(super) async fn list(
        &self,
        query: &ListQuery,
        rights: &Rights,
        time: Option<UnixMillis>,
    ) -> Result<Read<Page>> {
        let Some(range) = KeyRange::for_query(query) else {
            return Ok(Read::default());
        };
        let build_query = |table: &TableInfo| Ok(rows::list(table, &range, query, rights, time));
        let (table, answer) = self.run_query(build_query).await?;
        rows::to_page(&table, query, &answer.rows)
    }

    pub(super) fn stop_cleanup(&self) {
        self.cleanup.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// Starts a task that deletes expired rows at an interval, in batches, until the table is dropped.
    fn start_cleanup(&self, interval: Duration) -> Result<()> {
        let (stop, mut stopped) = oneshot::channel();
        let pool = Arc::clone(&self.database.pool);
        let info = Arc::clone(&self.info);
        self.database.background.spawn(async move {
            loop {
                tokio::select! {
                    _ = &mut stopped => return,
                    () = tokio::time::sleep(interval) => {}
                }
                // Delete expired rows in batches until none are left, or until the table closes.
                loop {
                    if stopped.try_recv() != Err(oneshot::error::TryRecvError::Empty) {
                        return;
                    }
                    if !delete_expired_batch(&pool, &current(&info)).await {
                        break;
                    }
                }
            }
        })?;
        *self.cleanup.lock().unwrap_or_else(PoisonError::into_inner) = Some(stop);
        Ok(())
    }

    /// Runs the query that `build_query` creates for the table.
    async fn run_query(
        &self,
        build_query: impl Fn(&TableInfo) -> Result<Query>,
    ) -> Result<(Arc<TableInfo>, Answer)> {
        // The patience belongs to the caller's task, and the query runs in another one.
        let build_query =
            |table: &TableInfo| build_query(table).map(|query| query.with_patience(patience()));
        let table = self.info();
        let error = match self.database.run_query(build_query(&table)?).await {
            Ok(answer) => return Ok((table, answer)),
            Err(error) if is_schema_mismatch(&error) => error,
            Err(error) => return Err(error),
        };

        // The table definition has changed. If a store can still use the table, repeat the query for the new
        // definition. This is safe because the failed statement has written nothing.
        let versions = self.versions.as_ref();
        let Some(current) = self.database.read_table(&self.options, versions).await? else {
            let database = self.database.pool.options().to_string();
            return Err(self.options.names.dropped_table(Dialect::Postgres, &database, versions));
        };
        if current.has_same_statements_and_limit(&table) {
            return Err(error);
        }
        let current = Arc::new(current);
        *self.info.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&current);
        let answer = self.database.run_query(build_query(&current)?).await?;
        Ok((current, answer))
    }

    fn info(&self) -> Arc<TableInfo> {
        current(&self.info)
    }
}

fn current(info: &RwLock<Arc<TableInfo>>) -> Arc<TableInfo> {
    Arc::clone(&info.read().unwrap_or_else(PoisonError::into_inner))
}

/// Deletes a batch of expired rows and returns true if there may be more.
///
/// Ignores errors, because no caller waits for the result. The next cleanup tries again.
async fn delete_expired_batch(pool: &Arc<Pool>, table: &TableInfo) -> bool {
    let delete =
        Query::script(statements::delete_expired(&table.names, &table.indexes, &table.clock));
    run_query(pool, &delete).await.is_ok_and(|answer| answer.affected == REMOVALS_MAX as u64)
}

/// Returns the parameters of a statement for one key: the key and the current time.
fn key_and_clock(table: &TableInfo, key: &Key, time: Option<UnixMillis>) -> Result<Vec<Parameter>> {
    table.check_key(key)?;
    let parameters: Vec<Parameter> =
        vec![Box::new(key.to_string()), Box::new(table.clock.at(time))];
    Ok(parameters)
}

/// Converts a value to the JSON that the payload column needs.
fn encode(value: &Value, payload_type: PayloadType) -> Result<Vec<u8>> {
    match payload_type {
        PayloadType::Bytes | PayloadType::Text | PayloadType::Json => payload::encode(value),
        PayloadType::Jsonb => payload::encode_jsonb(value),
    }
}
