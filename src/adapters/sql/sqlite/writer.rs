//! Writer thread of an SQLite database, which commits concurrent writes together.
//!
//! A commit is slow because it syncs the disk, while a single statement is fast. Writes that arrive
//! during a commit therefore share the next transaction. The writer never waits for more writes: it
//! commits a single write at once.
//!
//! Guarantees for the caller:
//! 1. A write is acknowledged only after the commit that contains it, to files that are still in place.
//! 2. If one statement fails, only this statement is undone and returns an error. The others commit.
//! 3. If a whole transaction fails, it is rolled back. The writer then runs each of its writes once more
//!    in a separate transaction, so that each gets its own result. It does not do so if a lock caused the
//!    failure, because the writes would wait for the same lock again.
//! 4. If a commit may or may not have succeeded, the outcome is `unknown`, and the writer does not retry.
//! 5. If the caller drops the future of a queued write, the write is applied completely or not at all.
//! 6. At most [`SQLITE_WRITES_MAX`] writes of each lane are queued or running. Further callers wait.
//!
//! The writer also deletes expired rows (a *cleanup*). It deletes them in batches between the groups of
//! writes and does not wait for locks, so a cleanup delays writes by one batch at most.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use rusqlite::Connection;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::connection::Purpose;
use super::failure::Failure;
use super::jsonb;
use super::open_files::OpenFiles;
use super::reader::to_deadline;
use super::readers::Readers;
use super::statements::TableInfo;
use crate::adapters::fork::{self, Slot};
use crate::adapters::sql::to_bigint;
use crate::adapters::sql::versions::Decision;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Key, Ttl};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::limits::{REMOVALS_MAX, SQLITE_WRITES_MAX};

/// Statements of one write. They run in a transaction, which may be rolled back and run again.
pub(super) type Write = Box<dyn Fn(&Connection) -> Result<Written, Failure> + Send>;

/// Result of a committed write.
#[derive(Clone, Debug, Default)]
pub(super) struct Written {
    /// Time at which the new entry expires, or None if it does not expire.
    pub(super) deadline: Option<UnixMillis>,
    /// True if the write has deleted an entry.
    pub(super) was_deleted: bool,
    /// Result of a transaction on a table with versions.
    pub(super) decision: Option<Decision>,
}

/// Queued write, with the channel for its result.
pub(super) struct Job {
    pub(super) write: Write,
    pub(super) reply: oneshot::Sender<Result<Written>>,
    /// Reserves a position in the queue, which has a limited length.
    pub(super) permit: OwnedSemaphorePermit,
}

/// Request to the writer thread.
pub(super) enum Request {
    /// Run a write.
    Write(Job),
    /// Run the SQL that creates a table.
    Create { ddl: String, reply: oneshot::Sender<Result<()>> },
    /// Delete the expired rows of a table at an interval, until the table drops its guard.
    Cleanup { table: Arc<TableInfo>, interval: Duration, guard: Weak<CleanupGuard> },
    /// Start the next cleanup of a table now, if the table has cleanups.
    CleanUpNow(Arc<TableInfo>),
}

/// Keeps the periodic deletion of a table's expired rows running until it is dropped.
#[derive(Debug)]
pub(super) struct CleanupGuard;

/// Starts the writer thread. It ends after all senders are dropped and all queued requests are finished.
///
/// # Errors
/// `UNAVAILABLE` if the system can't start a thread.
pub(super) fn start(
    readers: Arc<Readers>,
) -> Result<(Sender<Request>, std::thread::JoinHandle<()>)> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let writer = Writer {
        readers,
        receiver,
        deferred: None,
        connection: Slot::default(),
        cleanups: Vec::new(),
    };
    let thread = std::thread::Builder::new()
        .name("plimsoll-sqlite".to_owned())
        .spawn(move || writer.run())
        .map_err(|error| Error::unavailable(format!("no thread for the writer: {error}")))?;
    Ok((sender, thread))
}

struct Writer {
    readers: Arc<Readers>,
    receiver: Receiver<Request>,
    /// Request that was taken from the queue too early, and runs after the current group of writes.
    deferred: Option<Request>,
    /// Connection to the database file. None until first use, and always for an in-memory database.
    connection: Slot<(Connection, OpenFiles)>,
    cleanups: Vec<Cleanup>,
}

/// Periodic deletion of the expired rows of a table.
struct Cleanup {
    table: Arc<TableInfo>,
    interval: Duration,
    due: Instant,
    /// Guard held by the table. The cleanup ends when the table drops the guard.
    guard: Weak<CleanupGuard>,
}

impl Writer {
    fn run(mut self) {
        loop {
            match self.next_request() {
                Ok(Request::Write(job)) => self.write_group(job),
                Ok(Request::Create { ddl, reply }) => {
                    // Sending fails if the caller has gone away, which is harmless.
                    let _ = reply.send(self.create(&ddl));
                }
                Ok(Request::Cleanup { table, interval, guard }) => {
                    let due = instant_after(interval);
                    self.cleanups.push(Cleanup { table, interval, due, guard });
                }
                Ok(Request::CleanUpNow(table)) => {
                    for cleanup in
                        self.cleanups.iter_mut().filter(|it| Arc::ptr_eq(&it.table, &table))
                    {
                        cleanup.due = Instant::now();
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.run_due_cleanups();
        }
    }

    /// Waits for the next request, but only until the next deletion of expired rows is due.
    fn next_request(&mut self) -> Result<Request, RecvTimeoutError> {
        if let Some(request) = self.deferred.take() {
            return Ok(request);
        }
        match self.cleanups.iter().map(|cleanup| cleanup.due).min() {
            Some(due) => self.receiver.recv_timeout(due.saturating_duration_since(Instant::now())),
            None => self.receiver.recv().map_err(|_| RecvTimeoutError::Disconnected),
        }
    }

    /// Commits a write together with all writes queued after it, and sends the results.
    fn write_group(&mut self, first: Job) {
        // A commit is slow, because it syncs the disk. One commit therefore serves all writes that wait.
        let mut jobs = vec![first];
        while jobs.len() < SQLITE_WRITES_MAX {
            match self.receiver.try_recv() {
                Ok(Request::Write(job)) => jobs.push(job),
                Ok(request) => {
                    self.deferred = Some(request);
                    break;
                }
                Err(_) => break,
            }
        }
        // The callers of these writes have gone away, and the writes have not started.
        jobs.retain(|job| !job.reply.is_closed());
        let results = self.commit(&jobs);
        for (Job { reply, permit, .. }, result) in jobs.into_iter().zip(results) {
            drop(permit);
            let _ = reply.send(result);
        }
    }

    /// Commits writes in one transaction, or one by one if that fails. Returns a result for each write.
    fn commit(&mut self, jobs: &[Job]) -> Vec<Result<Written>> {
        if jobs.is_empty() {
            return Vec::new();
        }
        match self.try_commit(jobs) {
            Ok(results) => results,
            Err(failure) if failure.may_retry_separately && jobs.len() > 1 => {
                self.commit_singly(jobs)
            }
            Err(failure) => vec![Err(failure.error); jobs.len()],
        }
    }

    /// Commits each write in its own transaction.
    fn commit_singly(&mut self, jobs: &[Job]) -> Vec<Result<Written>> {
        let mut lock_error = None;
        let mut results = Vec::with_capacity(jobs.len());
        for job in jobs {
            match &lock_error {
                // The remaining writes fail at once, because they would wait for the same lock.
                Some(error) => results.push(Err(Error::clone(error))),
                None => match self.try_commit(std::slice::from_ref(job)) {
                    Ok(result) => results.extend(result),
                    Err(failure) => {
                        lock_error = failure.is_locked.then(|| failure.error.clone());
                        results.push(Err(failure.error));
                    }
                },
            }
        }
        results
    }

    fn try_commit(&mut self, jobs: &[Job]) -> Result<Vec<Result<Written>>, TransactionFailure> {
        self.with_connection(Purpose::Write, |connection, database_name| {
            transaction(connection, database_name, || run_all(connection, database_name, jobs))
        })
    }

    /// Runs the SQL that creates a table, and creates a missing database file.
    fn create(&mut self, ddl: &str) -> Result<()> {
        // An open connection may lack the settings of a new file, such as the write-ahead log.
        self.connection.clear();
        self.with_connection(Purpose::Create, |connection, database_name| {
            transaction(connection, database_name, || Ok(connection.execute_batch(ddl)?))
        })
        .map_err(|failure| failure.error)
    }

    /// Deletes one batch of expired rows in each table whose cleanup is due.
    fn run_due_cleanups(&mut self) {
        // Forget the tables that were closed.
        self.cleanups.retain(|cleanup| cleanup.guard.strong_count() > 0);
        let now = Instant::now();
        for position in 0..self.cleanups.len() {
            if self.cleanups[position].due > now {
                continue;
            }
            let table = Arc::clone(&self.cleanups[position].table);
            let busy_timeout = self.readers.opener().busy_timeout;
            let removed = self.with_connection(Purpose::Write, |connection, database_name| {
                let to_failure = |error: rusqlite::Error| {
                    TransactionFailure::before_commit(error.into(), database_name)
                };
                // Only writes wait for locks. A cleanup tries again later.
                connection.busy_timeout(Duration::ZERO).map_err(to_failure)?;
                let removed =
                    transaction(connection, database_name, || delete_expired(connection, &table));
                connection.busy_timeout(busy_timeout).map_err(to_failure)?;
                removed
            });
            // No caller waits for the result, so errors are ignored. The next cleanup tries again.
            let has_more = removed.is_ok_and(|removed| removed >= REMOVALS_MAX);
            let cleanup = &mut self.cleanups[position];
            cleanup.due = if has_more { now } else { instant_after(cleanup.interval) };
        }
    }

    /// Runs a function on the writer's connection.
    ///
    /// Opens the connection if necessary, and closes it after a failure that may have damaged its state.
    fn with_connection<T>(
        &mut self,
        purpose: Purpose,
        write: impl FnOnce(&Connection, &str) -> Result<T, TransactionFailure>,
    ) -> Result<T, TransactionFailure> {
        let _delay = fork::delay();
        let opener = self.readers.opener();
        let database_name = opener.name();
        let to_open_failure = |failure| TransactionFailure::before_commit(failure, &database_name);
        // An in-memory database has a single connection, which the writer borrows from the readers.
        let Some(path) = opener.path() else {
            return self.readers.with_memory_connection(
                |connection| write(connection, &database_name),
                to_open_failure,
            );
        };
        let mut slot = self.connection.lock();
        if let Some((connection, files)) = slot.take_if(|(_, files)| !files.are_in_place()) {
            self.readers.reopen();
            files.close(connection);
        }
        let (connection, mut files) = match slot.take() {
            Some(open) => open,
            None => {
                let connection = opener.open(purpose).map_err(to_open_failure)?;
                self.readers.reopen();
                (connection, OpenFiles::at(path))
            }
        };
        let mut result = write(&connection, &database_name);
        if result.is_ok() && !files.are_in_place() {
            // A file that was only moved contains the write.
            let message = format!("{database_name} was removed or replaced during the write");
            let error = Error::unavailable(message).with_outcome(Outcome::Unknown);
            result = Err(TransactionFailure::at_commit(error.into(), &database_name));
        }
        if !result.as_ref().is_err_and(|failure| failure.must_close_connection) {
            *slot = Some((connection, files));
        }
        result
    }
}

/// Failure of a transaction that was not committed, or whose commit has an unknown result.
struct TransactionFailure {
    error: Error,
    is_locked: bool,
    /// True if the writer may retry each write of the failed transaction in a transaction of its own.
    may_retry_separately: bool,
    must_close_connection: bool,
}

impl TransactionFailure {
    fn before_commit(failure: Failure, database_name: &str) -> Self {
        Self::new(failure, |failure| not_written_error(failure, database_name))
    }

    fn at_commit(failure: Failure, database_name: &str) -> Self {
        Self::new(failure, |failure| failure.into_commit_error(database_name))
    }

    fn new(failure: Failure, to_error: impl FnOnce(Failure) -> Error) -> Self {
        let is_locked = failure.is_busy();
        let must_close_connection = !failure.is_connection_usable();
        let error = to_error(failure);
        let may_retry_separately = !is_locked && error.outcome() == Some(Outcome::None);
        Self { error, is_locked, may_retry_separately, must_close_connection }
    }
}

/// Returns the error for a write that certainly had no effect.
fn not_written_error(failure: Failure, database_name: &str) -> Error {
    failure.into_error(database_name).or_outcome(Outcome::None)
}

/// Runs `body` in a transaction that takes the write lock at its start.
///
/// The statements in `body` therefore never wait for a lock. With a rollback journal, the commit may.
fn transaction<T>(
    connection: &Connection,
    database_name: &str,
    body: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, TransactionFailure> {
    let mut failure = match execute(connection, "BEGIN IMMEDIATE").and_then(|()| body()) {
        Ok(done) => match execute(connection, "COMMIT") {
            Ok(()) => return Ok(done),
            Err(failure) => TransactionFailure::at_commit(failure, database_name),
        },
        Err(failure) => TransactionFailure::before_commit(failure, database_name),
    };

    // Roll back, unless SQLite has already done so. If the rollback fails, close the connection.
    if is_in_transaction(connection) {
        failure.must_close_connection |= execute(connection, "ROLLBACK").is_err();
    }
    Err(failure)
}

pub(super) fn is_in_transaction(connection: &Connection) -> bool {
    !connection.is_autocommit()
}

pub(super) fn execute(connection: &Connection, statement: &str) -> Result<(), Failure> {
    connection.prepare_cached(statement)?.execute(())?;
    Ok(())
}

/// Runs writes within a transaction and returns a result for each write.
fn run_all(
    connection: &Connection,
    database_name: &str,
    jobs: &[Job],
) -> Result<Vec<Result<Written>>, Failure> {
    let mut results = Vec::with_capacity(jobs.len());
    for job in jobs {
        match (job.write)(connection) {
            Ok(written) => results.push(Ok(written)),
            // SQLite has rejected only this write, for example because of a constraint.
            Err(failure) if failure.concerns_statement() && is_in_transaction(connection) => {
                results.push(Err(not_written_error(failure, database_name)));
            }
            // The whole transaction has failed.
            Err(failure) => return Err(failure),
        }
    }
    Ok(results)
}

/// Builds the write that inserts or replaces an entry.
pub(super) fn upsert(table: Arc<TableInfo>, key: Key, payload: Vec<u8>, ttl: Option<Ttl>) -> Write {
    // Keep SQLite from mistaking the JSON text for binary JSONB.
    let payload = jsonb::pad_if_ambiguous(payload);
    Box::new(move |connection| {
        let Some(ttl) = ttl else {
            let mut statement = connection.prepare_cached(&table.statements.upsert)?;
            statement.execute((key.as_str(), &payload))?;
            return Ok(Written::default());
        };
        let ttl_ms = i64::try_from(ttl.as_ms()).expect("a ttl is at most 100 years");
        let mut statement = connection.prepare_cached(&table.statements.upsert_ttl)?;
        let now = table.clock.time_override_ms();
        let parameters = (key.as_str(), &payload, ttl_ms, now, ttl.deadline().map(to_bigint));
        let deadline =
            statement.query_row(parameters, |row| Ok(to_deadline(row.get_ref(0)?)))??;
        Ok(Written { deadline, ..Written::default() })
    })
}

/// Builds the write that deletes an entry. An expired entry counts as absent and is left to the cleanup.
pub(super) fn delete(table: Arc<TableInfo>, key: Key) -> Write {
    Box::new(move |connection| {
        let mut statement = connection.prepare_cached(&table.statements.delete)?;
        let deleted = statement.execute((key.as_str(), table.clock.time_override_ms()))?;
        Ok(Written { was_deleted: deleted > 0, ..Written::default() })
    })
}

/// Deletes one batch of expired rows and returns their number.
pub(super) fn delete_expired(connection: &Connection, table: &TableInfo) -> Result<usize, Failure> {
    let rows_max = i64::try_from(REMOVALS_MAX).expect("a small number");
    let mut statement = connection.prepare_cached(&table.statements.delete_expired)?;
    Ok(statement.execute((table.clock.time_override_ms(), rows_max))?)
}

/// Returns the instant after an interval. Intervals over a year count as a year.
fn instant_after(interval: Duration) -> Instant {
    const LONGEST: Duration = Duration::from_secs(365 * 24 * 60 * 60);
    Instant::now() + interval.min(LONGEST)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::types::error::ErrorKind;

    const NOT_WRITTEN: Outcome = Outcome::None;

    /// Creates a database with one table that can't grow beyond four pages.
    fn database_of_four_pages() -> Connection {
        let connection = Connection::open_in_memory().expect("opens");
        connection.pragma_update(None, "max_page_count", 4).expect("is set");
        connection.execute_batch("CREATE TABLE t (x)").expect("valid");
        connection
    }

    fn count(connection: &Connection) -> i64 {
        connection.query_row("SELECT count(*) FROM t", (), |row| row.get(0)).expect("counts")
    }

    #[test]
    fn full_disk_fails_the_write_and_keeps_the_connection_usable() {
        let connection = database_of_four_pages();
        let insert = |bytes: usize| {
            transaction(&connection, "the database", || {
                connection.execute("INSERT INTO t VALUES (1)", ())?;
                connection.execute("INSERT INTO t VALUES (zeroblob(?1))", [bytes as i64])?;
                Ok(())
            })
        };
        let failure = insert(1 << 20).expect_err("no room");
        assert_eq!(failure.error.kind(), ErrorKind::Unavailable, "{}", failure.error);
        assert_eq!(failure.error.outcome(), Some(NOT_WRITTEN));
        assert!(failure.error.retryable() && failure.may_retry_separately);
        assert!(!failure.must_close_connection);
        assert_eq!(count(&connection), 0);
        assert!(insert(10).is_ok());
        assert_eq!(count(&connection), 2);
    }

    #[test]
    fn failed_transaction_is_rolled_back() {
        let connection = database_of_four_pages();
        // The errors: a nested transaction, a missing table, and a missing table after a rollback.
        for body in ["BEGIN", "SELECT * FROM missing", "ROLLBACK; SELECT * FROM missing"] {
            let failure = transaction(&connection, "the database", || {
                connection.execute("INSERT INTO t VALUES (1)", ())?;
                Ok(connection.execute_batch(body)?)
            });
            assert_eq!(failure.expect_err(body).error.outcome(), Some(NOT_WRITTEN));
            assert!(!is_in_transaction(&connection), "{body}");
            assert_eq!(count(&connection), 0, "{body}");
        }
    }
}
