//! Connection to a PostgreSQL server.
//!
//! A background task sends and receives the data of each connection. A connection runs one statement at a
//! time. If a statement does not end with a valid response, the pool closes the connection.
//!
//! A connection keeps no state on the server between transactions: no named statements, and no settings.
//! A pooler may give each transaction to another server process, where the same name means another
//! client's statement. Results have only built-in types, because the client library looks up other
//! types with a named statement.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use tokio::task::JoinHandle;
use tokio_postgres::config::SslMode as WireSslMode;
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{CancelToken, Client, Config, Row, SimpleQueryMessage, SimpleQueryRow};

use super::failure::{Failure, may_be_tls_mismatch};
use super::options::{Address, PostgresOptions, SslMode};
use super::report::Stage;
use super::standby::StandbyWarning;
use super::tls::Tls;
use crate::adapters::sql::versions::Decision;
use crate::adapters::sql::{SqlClock, from_bigint};
use crate::core::types::clock::UnixMillis;
use crate::core::types::error::Error;

/// Opens connections and cancels statements.
#[derive(Clone)]
pub(super) struct Connector {
    config: Config,
    /// Configuration without TLS for [`SslMode::Prefer`], used if the server rejects an encrypted connection.
    fallback_without_tls: Option<Config>,
    tls: Tls,
}

impl Connector {
    /// Creates a connector and reads the configured certificate files.
    ///
    /// # Errors
    /// `INVALID`, naming the configuration field, if the certificates can't be used.
    pub(super) fn new(options: &PostgresOptions) -> crate::core::types::error::Result<Self> {
        let mut config = Config::new();
        config
            .port(options.port)
            .dbname(&options.database)
            .user(&options.username)
            .application_name(&options.application_name)
            .connect_timeout(options.connect_timeout)
            .keepalives_idle(KEEPALIVE_IDLE)
            .ssl_mode(match options.ssl_mode {
                SslMode::Disable => WireSslMode::Disable,
                SslMode::Prefer => WireSslMode::Prefer,
                SslMode::Require | SslMode::VerifyCa(_) | SslMode::VerifyFull(_) => {
                    WireSslMode::Require
                }
            });
        if let Some(password) = &options.password {
            config.password(password.reveal());
        }
        let mut ssl_mode = &options.ssl_mode;
        match options.address() {
            Address::Network(host) => config.host(host),
            // libpq ignores sslmode on a Unix socket.
            Address::Socket(folder) => {
                ssl_mode = &SslMode::Disable;
                config.host(&*folder.to_string_lossy()).ssl_mode(WireSslMode::Disable)
            }
        };
        // With `prefer`, a server that rejects an encrypted connection may accept one without TLS.
        let fallback_without_tls = (*ssl_mode == SslMode::Prefer).then(|| {
            let mut config = config.clone();
            config.ssl_mode(WireSslMode::Disable);
            config
        });
        Ok(Self { config, fallback_without_tls, tls: Tls::new(ssl_mode)? })
    }

    /// Opens a connection. Its background task runs on the current runtime.
    pub(super) async fn connect(&self) -> Result<Connection, Failure> {
        // A mistake causes the same error every time, while a lost connection to the server causes it once.
        for _ in 1..VAGUE_REFUSALS_MAX {
            match self.log_in().await {
                Err(failure) if failure.is_vague_refusal() => {}
                result => return result,
            }
        }
        self.log_in().await
    }

    async fn log_in(&self) -> Result<Connection, Failure> {
        let to_failure = |error| Failure::new(&error, Stage::Connecting);
        let first_error = match self.connect_with(&self.config).await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };

        // With `sslmode: prefer`, try again without TLS if TLS may have caused the error.
        let fallback = match &self.fallback_without_tls {
            Some(fallback) if may_be_tls_mismatch(&first_error) => fallback,
            _ => return Err(to_failure(first_error)),
        };
        match self.connect_with(fallback).await {
            // The server requires TLS, so the first error shows the real problem.
            Err(error) if may_be_tls_mismatch(&error) => Err(to_failure(first_error)),
            result => result.map_err(to_failure),
        }
    }

    async fn connect_with(&self, config: &Config) -> Result<Connection, tokio_postgres::Error> {
        let (client, driver) = config.connect(self.tls.clone()).await?;
        let standby_warning = StandbyWarning::default();
        Ok(Connection {
            client,
            driver: Some(tokio::spawn(standby_warning.clone().drive(driver))),
            standby_warning,
            opened: Instant::now(),
        })
    }

    /// Asks the server to cancel the statement that is running on a connection.
    pub(super) async fn cancel(&self, token: &CancelToken) {
        // The server does not confirm a cancellation. The result of the statement shows whether it worked.
        let _ = super::cancel::cancel(&self.config, &self.tls, token).await;
    }
}

/// Value of a parameter. It knows its type, which saves the round trip that would ask the server.
pub(super) trait Typed: ToSql + Sync + Send {
    fn sql_type(&self) -> Type;
}

macro_rules! typed {
    ($($rust:ty => $sql:ident),+) => {$(
        impl Typed for $rust {
            fn sql_type(&self) -> Type {
                Type::$sql
            }
        }
    )+};
}

typed!(String => TEXT, Vec<String> => TEXT_ARRAY, Vec<u8> => BYTEA, u32 => OID);
typed!(i64 => INT8, Option<i64> => INT8, SqlClock => INT8);
typed!(Vec<Vec<u8>> => BYTEA_ARRAY, Vec<Option<i64>> => INT8_ARRAY);

/// Result of a statement.
#[derive(Debug, Default)]
pub(super) struct Answer {
    pub(super) rows: Vec<Row>,
    /// Number of rows that were read or written.
    pub(super) affected: u64,
    /// Row that a script has returned.
    pub(super) reply: Option<SimpleQueryRow>,
    /// Result of a transaction on a table with versions.
    pub(super) decision: Option<Decision>,
}

/// Returns the value in a column of a row. `index` is the column's position in the statement, from 0.
pub(super) fn column<'a, T: FromSql<'a>>(
    row: &'a Row,
    index: usize,
) -> crate::core::types::error::Result<T> {
    row.try_get(index).map_err(|error| {
        Error::internal(format!(
            "the server answers with another type than it was asked for: {error}"
        ))
    })
}

/// Open connection to the server.
#[derive(Debug)]
pub(super) struct Connection {
    client: Client,
    /// Task that sends and receives the data, or None after its result has been read.
    driver: Option<JoinHandle<Result<(), tokio_postgres::Error>>>,
    standby_warning: StandbyWarning,
    opened: Instant,
}

impl Connection {
    /// Runs a statement and returns all its rows.
    pub(super) async fn query(
        &mut self,
        text: &str,
        parameters: &[&dyn Typed],
    ) -> Result<Answer, Failure> {
        let parameters: Vec<_> =
            parameters.iter().map(|it| (*it as &(dyn ToSql + Sync), it.sql_type())).collect();
        // The stage at which a statement fails shows whether a write may have been applied.
        let started = self.client.query_typed_raw(text, parameters).await;
        let mut rows = match started {
            Ok(rows) => pin!(rows),
            Err(error) => return Err(self.classify_error(&error, Stage::Sent).await),
        };
        let mut answer = Answer::default();
        while let Some(row) = rows.next().await {
            match row {
                Ok(row) => answer.rows.push(row),
                Err(error) => {
                    let is_complete = rows.rows_affected().is_some();
                    let stage = if is_complete { Stage::Complete } else { Stage::Responding };
                    return Err(self.classify_error(&error, stage).await);
                }
            }
        }
        answer.affected = rows.rows_affected().unwrap_or(0);
        self.confirmed(answer)
    }

    /// Sends several statements without parameters as one message, which is one transaction.
    ///
    /// Only the last statement may return columns. The server commits between its row and its completion,
    /// so a script whose outcome matters must return a row.
    pub(super) async fn run_script(&mut self, text: &str) -> Result<Answer, Failure> {
        let mut messages = match self.client.simple_query_raw(text).await {
            Ok(messages) => pin!(messages),
            Err(error) => return Err(self.classify_error(&error, Stage::Unsent).await),
        };
        let (mut answer, mut stage) = (Answer::default(), Stage::Sent);
        while let Some(message) = messages.next().await {
            match message {
                Ok(SimpleQueryMessage::Row(row)) if !row.is_empty() => {
                    (answer.reply, stage) = (Some(row), Stage::Complete);
                }
                Ok(SimpleQueryMessage::CommandComplete(affected)) => {
                    answer.affected = affected;
                    stage =
                        if answer.reply.is_some() { Stage::Committed } else { Stage::Responding };
                }
                Ok(_) => {}
                Err(error) => return Err(self.classify_error(&error, stage).await),
            }
        }
        self.confirmed(answer)
    }

    /// Cancels the running statement and closes the connection. Waits for a short time until both are done.
    pub(super) async fn cancel_and_close(self, connector: &Connector) {
        let token = self.client.cancel_token();
        let _ = tokio::time::timeout(CLOSE_STEP_TIMEOUT, connector.cancel(&token)).await;
        self.close().await;
    }

    /// Closes the connection. Waits for a short time until its background task has ended.
    pub(super) async fn close(mut self) {
        drop(self.client);
        if let Some(mut driver) = self.driver.take()
            && tokio::time::timeout(CLOSE_STEP_TIMEOUT, &mut driver).await.is_err()
        {
            driver.abort();
        }
    }

    /// Closes the connection without waiting for the server.
    pub(super) fn abort(self) {
        if let Some(driver) = self.driver {
            driver.abort();
        }
    }

    /// Returns the token that cancels the running statement.
    pub(super) fn cancel_token(&self) -> CancelToken {
        self.client.cancel_token()
    }

    /// Returns true if the connection is known to be closed.
    pub(super) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Returns the time since the connection was opened.
    pub(super) fn age(&self) -> Duration {
        self.opened.elapsed()
    }

    /// Returns the answer of a statement that the server has reported as a success.
    fn confirmed(&self, answer: Answer) -> Result<Answer, Failure> {
        if self.standby_warning.take() { Err(Failure::unconfirmed()) } else { Ok(answer) }
    }

    /// Returns the cause of a client library error, together with the progress of the statement.
    async fn classify_error(&mut self, error: &tokio_postgres::Error, stage: Stage) -> Failure {
        if self.standby_warning.take() {
            return Failure::unconfirmed();
        }
        // "Connection closed" gives no reason. The task that drove the connection returns the reason.
        if error.is_closed()
            && let Some(driver) = self.driver.take()
            && let Ok(Err(reason)) = driver.await
        {
            return Failure::ended(&reason, stage);
        }
        Failure::new(error, stage)
    }
}

/// Number of vague refusals that count as a mistake. By default, PgBouncer has 20 connections to lose.
const VAGUE_REFUSALS_MAX: usize = 25;

/// Timeout of each step of closing a connection: canceling its statement, and ending its task.
const CLOSE_STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Time without traffic after which the operating system checks whether the server still responds.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// Returns the time at which an entry expires. Negative times count as 0.
pub(super) fn to_deadline(ms: Option<i64>) -> Option<UnixMillis> {
    ms.map(from_bigint)
}
