//! Runs a query with a timeout, and repeats it if that is safe.
//!
//! A *query* is one statement, or one transaction, on one connection of the pool.
//!
//! A pooled connection may have been closed before the query started, for example because the server was
//! restarted or an administrator closed the connection. The query then runs once more on a new connection,
//! but only if it is a read or certainly had no effect.
//!
//! The server may also roll a query back for a conflict or a deadlock. Such a query runs again until
//! `statement_timeout` has passed. Nothing else is repeated here. The error tells the caller whether a
//! retry makes sense.
//!
//! After the timeout, the statement is canceled. The server's response to the statement decides the
//! result: the statement was either canceled, or completed just before, or has left its `standby` behind.
//!
//! The query of a lock can't wait for the timeout if its connection is silent. But a slow link or a slow
//! statement looks the same, and there the lock needs the answer. So after a shorter *patience*:
//! 1. The query goes on waiting, and the pool opens its spare connection.
//! 2. That connection asks the server whether the statement runs. On a slow link, the answer to the
//!    statement comes first, because it needs one round trip and has started earlier.
//! 3. If the statement runs, or the question fails, the question is repeated after another patience.
//! 4. Otherwise the query is *abandoned*, and the new connection replaces the silent one in the pool.

use std::borrow::Cow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::CancelToken;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};

use super::connection::{Answer, Connection, Typed};
use super::failure::Failure;
use super::pool::{Lease, Pool};
use super::scan::Scan;
use super::transaction::BoundTransaction;
use crate::adapters::sql::SqlClock;
use crate::core::types::error::Result;

/// Statement or transaction that runs on one connection of the pool.
#[derive(Debug)]
pub(super) struct Query {
    work: Work,
    is_write: bool,
    watch: Option<Watch>,
}

/// What is needed to find out whether the connection of a query is silent.
#[derive(Debug)]
struct Watch {
    /// Time without an answer after which the server is asked about the statement.
    patience: Duration,
    /// Unique comment at the start of the statement. A process id would not identify it behind a pooler.
    label: String,
}

#[derive(Debug)]
enum Work {
    Statement(Arc<str>, Vec<Parameter>),
    Script(Arc<str>),
    Scan(Scan),
    Transaction(BoundTransaction),
}

/// Value of a statement parameter.
pub(super) type Parameter = Box<dyn Typed>;

/// Encodes the clock as a parameter: its current time, or NULL to make the server use its own clock.
impl ToSql for SqlClock {
    fn to_sql(
        &self,
        column_type: &Type,
        buffer: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        self.time_override_ms().to_sql(column_type, buffer)
    }

    fn accepts(column_type: &Type) -> bool {
        <i64 as ToSql>::accepts(column_type)
    }

    to_sql_checked!();
}

impl Query {
    /// Creates a query with a statement that only reads.
    pub(super) fn read(text: impl Into<Arc<str>>, parameters: Vec<Parameter>) -> Self {
        Self { work: Work::Statement(text.into(), parameters), is_write: false, watch: None }
    }

    /// Creates a query with a statement that writes.
    pub(super) fn write(text: impl Into<Arc<str>>, parameters: Vec<Parameter>) -> Self {
        Self { work: Work::Statement(text.into(), parameters), is_write: true, watch: None }
    }

    /// Creates a query with several statements without parameters, which run as one transaction.
    pub(super) fn script(text: impl Into<Arc<str>>) -> Self {
        Self { work: Work::Script(text.into()), is_write: true, watch: None }
    }

    /// Creates a query that lists only the entries that the caller may read.
    pub(super) fn scan(scan: Scan) -> Self {
        Self { work: Work::Scan(scan), is_write: false, watch: None }
    }

    /// Creates a query that writes to a table with versions.
    pub(super) fn transaction(transaction: BoundTransaction) -> Self {
        Self { work: Work::Transaction(transaction), is_write: true, watch: None }
    }

    /// Sets the time without an answer after which the server is asked about the statement.
    pub(super) fn with_patience(self, patience: Option<Duration>) -> Self {
        let watch = patience.map(|patience| {
            let id = getrandom::u64().expect("the system has random numbers");
            Watch { patience, label: format!("/* plimsoll {id:016x} */ ") }
        });
        Self { watch, ..self }
    }

    /// Returns the text to send for a statement.
    fn labeled<'a>(&self, text: &'a str) -> Cow<'a, str> {
        match &self.watch {
            Some(watch) => Cow::Owned(format!("{}{text}", watch.label)),
            None => Cow::Borrowed(text),
        }
    }

    async fn run(&self, connection: &mut Connection) -> Result<Answer, Failure> {
        match &self.work {
            Work::Statement(text, parameters) => {
                let parameters: Vec<_> = parameters.iter().map(|parameter| &**parameter).collect();
                connection.query(&self.labeled(text), &parameters).await
            }
            Work::Script(text) => connection.run_script(&self.labeled(text)).await,
            Work::Scan(scan) => scan.run(connection).await,
            Work::Transaction(transaction) => {
                let label = self.watch.as_ref().map_or("", |watch| &watch.label);
                Box::pin(transaction.run(connection, label)).await
            }
        }
    }
}

/// Longest pause before a query is repeated after a conflict.
const CONFLICT_PAUSE_MAX: Duration = Duration::from_millis(32);

/// Returns a row if the statement with the label `$1` may be running.
///
/// A server that waits for its client makes no progress. Without `track_activities`, it can't tell.
const FIND_STATEMENT: &str = "SELECT WHERE current_setting('track_activities') = 'off' OR EXISTS (\
    SELECT FROM pg_catalog.pg_stat_activity WHERE strpos(query, $1) = 1 AND state = 'active' \
    AND wait_event_type IS DISTINCT FROM 'Client')";

/// Shortest wait for the answer to a statement that no longer runs.
const LAST_WAIT_MIN: Duration = Duration::from_millis(50);

/// Runs a query, and repeats it while the server rolls it back for a conflict.
pub(super) async fn run_query(pool: &Arc<Pool>, query: &Query) -> Result<Answer> {
    let statement_timeout = pool.options().statement_timeout;
    let _turn = match &query.work {
        Work::Transaction(transaction) => Some(transaction.turns.wait(statement_timeout).await?),
        _ => None,
    };
    let deadline = Instant::now() + statement_timeout;
    let mut result = run_on_pool(pool, query, statement_timeout).await;

    // The winner of a conflict has usually committed, so the first pause is short.
    let mut pause = Duration::from_millis(1);
    while result.as_ref().is_err_and(Failure::is_conflict) && Instant::now() + pause < deadline {
        sleep(pause).await;
        pause = (2 * pause).min(CONFLICT_PAUSE_MAX);
        match run_on_pool(pool, query, deadline.saturating_duration_since(Instant::now())).await {
            // The conflicts have used up the time, so they explain the failure better.
            Err(failure) if failure.is_canceled() => break,
            repeated => result = repeated,
        }
    }
    result.map_err(|failure| failure.into_error(pool.options(), query.is_write))
}

/// Runs a query on a connection of the pool, and retries once if an idle connection was stale.
async fn run_on_pool(pool: &Arc<Pool>, query: &Query, limit: Duration) -> Result<Answer, Failure> {
    let patience = query.watch.as_ref().map(|watch| watch.patience);
    let mut is_first_attempt = true;
    loop {
        let lease = pool.lease(patience).await?;
        let was_idle = lease.was_idle();
        let failure = match run_once(pool, lease, query, limit).await {
            Ok(answer) => return Ok(answer),
            Err(failure) => failure,
        };

        // The server may have closed the connection while it was idle. Retry if that is safe.
        let should_retry = is_first_attempt && was_idle && failure.may_repeat(query.is_write);
        // The other idle connections probably have the same problem.
        if should_retry || failure.affects_other_connections() {
            pool.close_idle();
        }
        if !should_retry {
            return Err(failure);
        }
        is_first_attempt = false;
    }
}

/// Runs a query for at most `limit`, then returns the connection to the pool or closes it.
async fn run_once(
    pool: &Arc<Pool>,
    mut lease: Lease,
    query: &Query,
    limit: Duration,
) -> Result<Answer, Failure> {
    let start = Instant::now();
    let connection = lease.start_statement();
    let token = connection.cancel_token();
    let ending = {
        let mut statement = pin!(query.run(connection));
        tokio::select! {
            biased;
            result = timeout(limit, &mut statement) => match result {
                Ok(result) => Ending::Answered(result),
                Err(_timed_out) => Ending::TimedOut(cancel_statement(pool, &token, statement).await),
            },
            spare = detect_silence(pool, query) => Ending::Silent(spare),
        }
    };
    let (result, is_reusable) = match ending {
        Ending::Answered(Ok(answer)) => (Ok(answer), true),
        Ending::Answered(Err(failure)) => {
            let has_open_transaction = matches!(query.work, Work::Scan(_));
            let is_reusable = !has_open_transaction && failure.is_connection_usable();
            (Err(failure), is_reusable)
        }
        // Never reuse the connection: a late cancellation would hit its next statement.
        Ending::TimedOut(result) => (result, false),
        Ending::Silent(spare) => {
            // The idle connections are probably silent too, and the next attempt needs the new one.
            pool.close_idle();
            lease.replace_connection(spare);
            (Err(Failure::abandoned(start.elapsed())), true)
        }
    };
    lease.finish(is_reusable);
    result
}

/// End of the wait for a statement.
enum Ending {
    Answered(Result<Answer, Failure>),
    /// The result after the cancellation.
    TimedOut(Result<Answer, Failure>),
    /// The spare connection, which has shown that the statement does not run.
    Silent(Lease),
}

/// Returns the spare connection once it has shown that no answer to the query is on its way.
async fn detect_silence(pool: &Arc<Pool>, query: &Query) -> Lease {
    let Some(watch) = &query.watch else { return std::future::pending().await };
    loop {
        // Other locks may need the spare connection, so it is closed between two questions.
        sleep(watch.patience).await;
        let parameters: [&dyn Typed; 1] = [&watch.label];
        if let Some(spare) = Box::pin(pool.open_spare(FIND_STATEMENT, &parameters)).await
            && spare.answer.rows.is_empty()
        {
            // The statement may have ended just now, and the question may have overtaken its answer.
            sleep(spare.round_trip.max(LAST_WAIT_MIN)).await;
            return spare.lease;
        }
    }
}

/// Cancels a running statement and returns its result, which may still be a success.
async fn cancel_statement(
    pool: &Pool,
    token: &CancelToken,
    statement: Pin<&mut impl Future<Output = Result<Answer, Failure>>>,
) -> Result<Answer, Failure> {
    let send_cancellation = async {
        if let Ok(connector) = pool.connector() {
            connector.cancel(token).await;
        }
    };
    // The server does not confirm a cancellation, so keep waiting for the statement's response.
    let limit = pool.options().connect_timeout;
    let (response, _) = tokio::join!(timeout(limit, statement), timeout(limit, send_cancellation));
    match response {
        Ok(result) => result.map_err(Failure::after_cancel),
        Err(_timed_out) => Err(Failure::no_response()),
    }
}
