//! Pool of connections to a PostgreSQL database.
//!
//! The pool opens connections when they are needed, up to a maximum, and keeps unused ones for the next
//! call. A *lease* is the right to use one connection for one query.
//!
//! Invariants:
//! 1. There are never more than `max_open` connections, used and idle ones together, and the spare one
//!    of invariant 5. Opening a connection needs a permit, and happens only if no connection is idle. A
//!    connection returns to the pool before its permit does. If a connection is closed during a statement,
//!    its permit stays reserved until the server has been informed.
//! 2. Only [`Lease::finish`] returns a connection to the pool. A connection is closed after a failure that
//!    may have damaged its state. It is also closed if its caller goes away during a statement, and the
//!    statement is then canceled.
//! 3. Waiting for a connection ends after `connect_timeout`. Nothing has been sent in this case.
//! 4. At most `max_open` calls of a lane have a connection or wait for the next one. The others wait in
//!    front of the pool, where calls of other lanes pass them.
//! 5. Statements on silent connections can fill the pool for a whole `statement_timeout`. A call that keeps
//!    a lock then gets the *spare* connection, unless the pool has one sooner. `access` also uses the spare
//!    connection to detect silence. It is always new, and is closed after its use or replaces a silent one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::connection::{Answer, Connection, Connector, Typed};
use super::failure::Failure;
use super::options::PostgresOptions;
use crate::adapters::sql::lanes::{Lane, LanePermits};
use crate::core::types::error::{Error, Result};

/// Connections to one database.
pub(super) struct Pool {
    options: PostgresOptions,
    /// Opens connections. It is created at first use, because it reads the certificate files.
    connector: OnceLock<Connector>,
    admissions: LanePermits,
    permits: Arc<Semaphore>,
    spare_permit: Arc<Semaphore>,
    idle: Mutex<Vec<Connection>>,
    is_closed: AtomicBool,
}

impl Pool {
    pub(super) fn new(options: PostgresOptions) -> Arc<Self> {
        let options = options.clamp_to_limits();
        Arc::new(Self {
            connector: OnceLock::new(),
            admissions: LanePermits::new(options.pool.max_open),
            permits: Arc::new(Semaphore::new(options.pool.max_open)),
            spare_permit: Arc::new(Semaphore::new(1)),
            idle: Mutex::new(Vec::new()),
            is_closed: AtomicBool::new(false),
            options,
        })
    }

    pub(super) fn options(&self) -> &PostgresOptions {
        &self.options
    }

    /// Returns an idle connection for one query, or opens a new one.
    ///
    /// `patience` is the time after which the caller suspects silence, if that is a lock.
    pub(super) async fn lease(
        self: &Arc<Self>,
        patience: Option<Duration>,
    ) -> Result<Lease, Failure> {
        let deadline = Instant::now() + self.options.connect_timeout;
        let permits = tokio::select! {
            biased;
            permits = timeout_at(deadline, self.wait_for_permits()) => {
                permits.map_err(|_| self.exhausted_error())?
            }
            spare = self.wait_for_spare(patience) => return Ok(spare),
        };
        if self.is_closed.load(Ordering::Acquire) {
            return Err(self.closed_error().into());
        }
        let idle = self.take_idle();
        let was_idle = idle.is_some();
        let connection = match idle {
            Some(connection) => connection,
            None => match timeout_at(deadline, self.connector()?.connect()).await {
                Ok(connected) => connected?,
                Err(_) => return Err(self.connect_timeout_error().into()),
            },
        };
        Ok(Lease {
            pool: Arc::clone(self),
            connection: Some(connection),
            permits: Some(permits),
            was_idle,
            is_statement_running: false,
        })
    }

    async fn wait_for_permits(&self) -> Permits {
        let admission = acquire(self.admissions.current()).await;
        let permit = acquire(Arc::clone(&self.permits)).await;
        Permits { _permit: permit, admission: Some(admission) }
    }

    /// Returns the spare connection if the call keeps a lock and the connection works, and never otherwise.
    async fn wait_for_spare(self: &Arc<Self>, patience: Option<Duration>) -> Lease {
        if let Some(patience) = patience.filter(|_| Lane::current() == Lane::Urgent) {
            // A pool that is merely busy soon has a connection. Otherwise leave time to open one.
            sleep((patience / 4).min(self.options.connect_timeout / 2)).await;
            // A pooler accepts a login even if it has no server for the client, so try a statement.
            if let Some(spare) = Box::pin(self.open_spare("SELECT", &[])).await
                && !self.is_closed.load(Ordering::Acquire)
            {
                return spare.lease;
            }
        }
        std::future::pending().await
    }

    /// Waits until the spare connection is free, opens it, and runs a quick statement that only reads.
    ///
    /// Returns None after any failure, because the caller still waits for another connection.
    pub(super) async fn open_spare(
        self: &Arc<Self>,
        text: &str,
        parameters: &[&dyn Typed],
    ) -> Option<Spare> {
        let permit = acquire(Arc::clone(&self.spare_permit)).await;
        let open = async {
            let connection = self.connector().ok()?.connect().await.ok()?;
            // The statement is not worth a cancellation, which would need another connection.
            let mut lease = Lease {
                pool: Arc::clone(self),
                connection: Some(connection),
                permits: Some(Permits { _permit: permit, admission: None }),
                was_idle: false,
                is_statement_running: false,
            };
            let sent = Instant::now();
            let answer = lease.connection.as_mut()?.query(text, parameters).await.ok()?;
            Some(Spare { lease, answer, round_trip: sent.elapsed() })
        };
        timeout(self.options.connect_timeout, open).await.ok()?
    }

    /// Returns the connector, which opens connections and cancels statements.
    ///
    /// # Errors
    /// `INVALID` if the configured certificates can't be used.
    pub(super) fn connector(&self) -> Result<&Connector> {
        if let Some(connector) = self.connector.get() {
            return Ok(connector);
        }
        let connector = Connector::new(&self.options)?;
        Ok(self.connector.get_or_init(|| connector))
    }

    /// Closes the idle connections, because a failure suggests that they no longer work.
    pub(super) fn close_idle(&self) {
        self.idle().clear();
    }

    /// Rejects new calls, waits for running ones, and closes the connections.
    pub(super) async fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        // Each call holds a permit, so the pool gets all permits when the running calls have ended.
        let all =
            u32::try_from(self.options.pool.max_open).expect("at most POSTGRES_CONNECTIONS_MAX");
        let _all = self.permits.acquire_many(all).await.expect("the semaphore is never closed");
        let _spare = self.spare_permit.acquire().await.expect("the semaphore is never closed");
        let idle = std::mem::take(&mut *self.idle());
        for connection in idle {
            connection.close().await;
        }
    }

    /// Returns the error for calls after the database was closed.
    pub(super) fn closed_error(&self) -> Error {
        Error::unavailable(format!("{} is closed", self.options)).with_retryable(false)
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle();
        let max_lifetime = self.options.pool.max_lifetime;
        let is_within_lifetime =
            |connection: &Connection| max_lifetime.is_none_or(|max| connection.age() < max);
        std::iter::from_fn(|| idle.pop()).find(|c| !c.is_closed() && is_within_lifetime(c))
    }

    /// Keeps a connection for the next call. Returns the connection if the caller has to close it.
    fn give_back(&self, connection: Connection) -> Option<Connection> {
        let mut idle = self.idle();
        let should_keep = !connection.is_closed() && idle.len() < self.options.pool.max_idle;
        if should_keep {
            idle.push(connection);
            return None;
        }
        Some(connection)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn exhausted_error(&self) -> Failure {
        let max_open = self.options.pool.max_open;
        Error::unavailable(format!(
            "all {max_open} connections to {} were in use for {:?}; try again, or raise \
             pool.max_open",
            self.options, self.options.connect_timeout
        ))
        .with_detail("limit", max_open)
        .into()
    }

    fn connect_timeout_error(&self) -> Error {
        Error::unavailable(format!(
            "{} did not take the connection within {:?}; check that the server runs, and that \
             host and port are correct",
            self.options, self.options.connect_timeout
        ))
    }
}

async fn acquire(semaphore: Arc<Semaphore>) -> OwnedSemaphorePermit {
    semaphore.acquire_owned().await.expect("the semaphores are never closed")
}

/// Spare connection that has answered its first statement.
pub(super) struct Spare {
    pub(super) lease: Lease,
    pub(super) answer: Answer,
    /// Time that the answer has taken.
    pub(super) round_trip: Duration,
}

/// Right to have one connection open.
struct Permits {
    _permit: OwnedSemaphorePermit,
    /// Place among the calls of a lane, or None for the spare connection.
    admission: Option<OwnedSemaphorePermit>,
}

/// Connection in use. Dropping the lease closes the connection unless `finish` has returned it.
pub(super) struct Lease {
    pool: Arc<Pool>,
    /// The connection, or None after it returned to the pool.
    connection: Option<Connection>,
    permits: Option<Permits>,
    was_idle: bool,
    /// True if a statement may be running.
    is_statement_running: bool,
}

impl Lease {
    /// Returns the connection for running a statement.
    pub(super) fn start_statement(&mut self) -> &mut Connection {
        self.is_statement_running = true;
        self.connection.as_mut().expect("put back only by finish")
    }

    /// Returns true if the connection was taken from the idle ones instead of newly opened.
    pub(super) fn was_idle(&self) -> bool {
        self.was_idle
    }

    /// Closes a silent connection, and takes over the connection of the spare lease.
    ///
    /// The server does not run the silent connection's statement, so there is nothing to cancel.
    pub(super) fn replace_connection(&mut self, mut spare: Self) {
        let silent = std::mem::replace(&mut self.connection, spare.connection.take());
        silent.expect("put back only by finish").abort();
    }

    /// Returns the connection to the pool if `is_reusable` is true, and closes it otherwise.
    pub(super) fn finish(mut self, is_reusable: bool) {
        self.is_statement_running = false;
        let is_spare = self.permits.as_ref().is_some_and(|permits| permits.admission.is_none());
        if is_reusable
            && !is_spare
            && let Some(connection) = self.connection.take()
        {
            self.connection = self.pool.give_back(connection);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(connection) = self.connection.take() else {
            return;
        };
        let pool = Arc::clone(&self.pool);
        let permits = self.permits.take();
        let is_statement_running = self.is_statement_running;
        // Without a runtime, the background thread is stopping, which also closes the connection.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                match pool.connector() {
                    Ok(connector) if is_statement_running => {
                        connection.cancel_and_close(connector).await
                    }
                    _ => connection.close().await,
                }
                drop(permits);
            });
        }
    }
}
