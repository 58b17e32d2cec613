//! Converts PostgreSQL failures to errors of the engine. Only this module and `report`, on which it is
//! built, interpret SQLSTATE codes.
//!
//! The kind of an error shows where the problem lies. The error also says whether a retry may help, and
//! whether a failed write was applied (its outcome).
//!
//! A single statement is its own transaction. PostgreSQL reports it as complete before the commit,
//! and reports that it is ready for the next statement after the commit. A write succeeds when PostgreSQL
//! is ready, unless it has warned about its `standby`. A failed write had no effect if it was not sent, or if an error report proves it (see
//! `report`). Otherwise its outcome is unknown, and this store does not send it again.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use tokio_postgres::error::SqlState;

use super::report::{ErrorCategory, Report, Stage};
use crate::adapters::sql::schema::schema_mismatch;
use crate::adapters::sql::versions::SUPPRESSED;
use crate::core::types::error::{Cause as ErrorCause, Error, ErrorKind, Outcome};

/// Reason why a call to a database failed.
#[derive(Debug)]
pub(super) struct Failure {
    cause: Cause,
    stage: Stage,
}

#[derive(Clone, Debug)]
enum Cause {
    /// The engine has detected the problem itself, for example an unexpected column type.
    Engine(Error),
    /// The server, or a pooler in front of it, reported an error.
    Server(Report),
    /// The connection was lost, and the server had not reported a reason.
    Lost(String),
    /// The server or the client library sent a message that the other side can't interpret.
    Protocol(String),
    /// The TLS handshake has failed, for example because the server's certificate is not trusted.
    Tls(String),
    /// The statement reached its timeout and was canceled.
    Canceled,
    /// The statement reached its timeout, and the server did not confirm the cancellation.
    NoResponse,
    /// The connection was silent for this long, and the server does not run the statement.
    Abandoned(Duration),
    /// The server has committed, but its wait for a synchronous standby was canceled.
    Unconfirmed,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { cause: Cause::Engine(error), stage: Stage::Unsent }
    }
}

impl Failure {
    /// Creates a failure from an error of the client library.
    pub(super) fn new(error: &tokio_postgres::Error, stage: Stage) -> Self {
        let cause = match error.as_db_error() {
            Some(error) => Cause::Server(Report::new(error, stage)),
            None if error.is_closed() => Cause::Lost("the server closed it".to_owned()),
            None => transport_cause(error),
        };
        Self { cause, stage }
    }

    /// Creates a failure for a connection that ended during a statement, with the error that ended it.
    pub(super) fn ended(error: &tokio_postgres::Error, stage: Stage) -> Self {
        if error.as_db_error().is_none() {
            return Self { cause: Cause::Lost(source_message(error)), stage };
        }
        // The server sent this report while no statement was running, so it had not received this one.
        let stage = if stage == Stage::Sent { Stage::Unsent } else { stage };
        Self::new(error, stage)
    }

    /// Creates a failure for a statement that did not end even after its cancellation.
    pub(super) fn no_response() -> Self {
        Self { cause: Cause::NoResponse, stage: Stage::Sent }
    }

    /// Creates a failure for a statement whose caller no longer waits. It may still take effect.
    pub(super) fn abandoned(silence: Duration) -> Self {
        Self { cause: Cause::Abandoned(silence), stage: Stage::Sent }
    }

    /// Creates a failure for a commit that a failover may lose.
    pub(super) fn unconfirmed() -> Self {
        Self { cause: Cause::Unconfirmed, stage: Stage::Committed }
    }

    /// Turns the server's report of a canceled statement into a timeout, after this client canceled it.
    pub(super) fn after_cancel(self) -> Self {
        match &self.cause {
            Cause::Server(report)
                if report.code == SqlState::QUERY_CANCELED && self.proves_no_effect() =>
            {
                Self { cause: Cause::Canceled, ..self }
            }
            _ => self,
        }
    }

    /// Returns true if only another login can show whether a pooler has met a mistake or an outage.
    pub(super) fn is_vague_refusal(&self) -> bool {
        matches!(&self.cause, Cause::Server(report) if report.is_vague())
    }

    /// Returns true if the statement has reached its timeout, and had no effect.
    pub(super) fn is_canceled(&self) -> bool {
        matches!(self.cause, Cause::Canceled)
    }

    /// Returns true if the server has rolled the query back in favor of another transaction.
    ///
    /// A `lock_timeout` does not count, because it is the operator's limit for the wait.
    pub(super) fn is_conflict(&self) -> bool {
        let Cause::Server(report) = &self.cause else { return false };
        let codes = [SqlState::T_R_SERIALIZATION_FAILURE, SqlState::T_R_DEADLOCK_DETECTED];
        codes.contains(&report.code) && self.proves_no_effect()
    }

    /// Returns true if the connection can still be used.
    pub(super) fn is_connection_usable(&self) -> bool {
        use ErrorCategory::{Bug, Corrupt, ReadOnly};
        match &self.cause {
            Cause::Engine(_) => true,
            Cause::Server(report) => {
                // A new connection may reach a writable or healthy server.
                let category = ErrorCategory::from_code(&report.code);
                let needs_new_connection = matches!(category, Bug | Corrupt | ReadOnly);
                !report.ends_connection && !needs_new_connection
            }
            Cause::Lost(_)
            | Cause::Protocol(_)
            | Cause::Tls(_)
            | Cause::Canceled
            | Cause::NoResponse
            | Cause::Abandoned(_)
            | Cause::Unconfirmed => false,
        }
    }

    /// Returns true if the query may be repeated on a new connection.
    pub(super) fn may_repeat(&self, is_write: bool) -> bool {
        // A new connection helps only if the old connection caused the failure.
        let is_due_to_connection = match &self.cause {
            // The server closed the connection before it began to respond to the statement.
            Cause::Server(report) if report.ends_connection => {
                matches!(self.stage, Stage::Unsent | Stage::Sent)
            }
            Cause::Lost(_) => true,
            Cause::Engine(_)
            | Cause::Server(_)
            | Cause::Protocol(_)
            | Cause::Tls(_)
            | Cause::Canceled
            | Cause::NoResponse
            | Cause::Abandoned(_)
            | Cause::Unconfirmed => false,
        };
        is_due_to_connection && (!is_write || self.proves_no_effect())
    }

    /// Returns true if the server seems to be down, silent or read-only, which affects all connections.
    pub(super) fn affects_other_connections(&self) -> bool {
        match &self.cause {
            Cause::Lost(_) | Cause::NoResponse => true,
            // The idle connections are closed already, except for the replacement of the silent one.
            Cause::Abandoned(_) => false,
            Cause::Server(report) => {
                report.ends_connection
                    || ErrorCategory::from_code(&report.code) == ErrorCategory::ReadOnly
            }
            Cause::Engine(_)
            | Cause::Protocol(_)
            | Cause::Tls(_)
            | Cause::Canceled
            | Cause::Unconfirmed => false,
        }
    }

    /// Returns the error for a failed query to `database`.
    pub(super) fn into_error(self, database: &dyn std::fmt::Display, is_write: bool) -> Error {
        // The error of a write has an unknown outcome unless the failure proves that it had no effect.
        let has_no_effect = self.proves_no_effect();
        let error = match self.cause {
            Cause::Engine(error) => error,
            Cause::Server(report) => {
                server_error(report.category(self.stage), report.code.code(), &report.message, database)
            }
            Cause::Lost(reason) if self.stage == Stage::Connecting => Error::unavailable(format!(
                "{database} can't be reached: {reason}; check that the server runs, and that \
                     host and port are correct"
            )),
            Cause::Lost(reason) => {
                Error::unavailable(format!("the connection to {database} was lost: {reason}"))
            }
            Cause::Protocol(reason) if self.stage == Stage::Connecting => Error::invalid(format!(
                "port: the server of {database} is not PostgreSQL: {reason}; correct host and port"
            ))
            .with_detail("field", "port"),
            Cause::Protocol(reason) => Error::internal(format!("{database}: {reason}")),
            Cause::Tls(reason) => config_error("sslmode", database, &reason),
            Cause::Canceled => Error::timeout(format!(
                "{database} did not finish the statement within statement_timeout; it was canceled"
            )),
            Cause::Unconfirmed => Error::timeout(format!(
                "{database} has committed, but its synchronous standby has not confirmed that, so a \
                 failover can undo the commit; check the standby"
            ))
            .with_cause(ErrorCause::Unreplicated),
            Cause::NoResponse => Error::timeout(format!(
                "{database} did not answer within statement_timeout, nor to the cancellation"
            )),
            Cause::Abandoned(silence) => {
                Error::timeout(format!("{database} did not answer within {silence:.1?}"))
                    .with_cause(ErrorCause::Silence)
            }
        };
        if is_write && !has_no_effect { error.with_outcome(Outcome::Unknown) } else { error }
    }

    /// Returns true if a write with this failure certainly had no effect.
    fn proves_no_effect(&self) -> bool {
        if matches!(self.stage, Stage::Connecting | Stage::Unsent) {
            return true;
        }
        match &self.cause {
            Cause::Engine(_) | Cause::Tls(_) | Cause::Canceled => true,
            Cause::Server(report) => report.proves_no_effect(self.stage),
            Cause::Lost(_)
            | Cause::Protocol(_)
            | Cause::NoResponse
            | Cause::Abandoned(_)
            | Cause::Unconfirmed => false,
        }
    }
}

/// Returns the message of the error's source, or its own message if it has no source.
fn source_message(error: &tokio_postgres::Error) -> String {
    match error.source() {
        Some(source) => source.to_string(),
        None => error.to_string(),
    }
}

/// Returns true if connecting may have failed because client and server disagree about TLS.
///
/// Either the handshake failed, or the server's `pg_hba.conf` has no rule for this kind of connection.
pub(super) fn may_be_tls_mismatch(error: &tokio_postgres::Error) -> bool {
    is_handshake(error) || error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
}

/// Returns true if the error comes from the TLS handshake. Only the error's text shows this.
fn is_handshake(error: &tokio_postgres::Error) -> bool {
    error.to_string().contains("TLS")
}

/// Returns the cause of an error that the server did not report.
fn transport_cause(error: &tokio_postgres::Error) -> Cause {
    let Some(source) = error.source() else {
        return Cause::Protocol(error.to_string());
    };
    let is_handshake = is_handshake(error);
    let Some(io) = source.downcast_ref::<io::Error>() else {
        // Without an IO error, either the server lacks TLS, or it asks for a password that is not configured.
        return match is_handshake {
            true => Cause::Tls(source.to_string()),
            false => Cause::Server(Report::refused_login(source.to_string())),
        };
    };
    let is_tls_error = io.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
    let is_invalid = matches!(io.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData);
    if !is_tls_error && !is_invalid {
        Cause::Lost(io.to_string())
    } else if is_handshake {
        Cause::Tls(io.to_string())
    } else {
        Cause::Protocol(io.to_string())
    }
}

fn server_error(
    category: ErrorCategory,
    code: &str,
    message: &str,
    database: &dyn std::fmt::Display,
) -> Error {
    let reason = format!("{message} (SQLSTATE {code})");
    let error = match category {
        ErrorCategory::ServerDown | ErrorCategory::LacksResource => {
            Error::unavailable(format!("{database} can't serve now: {reason}"))
        }
        ErrorCategory::Conflict => Error::unavailable(format!(
            "{database}: the statement conflicted with another transaction: {reason}; try again"
        ))
        .with_cause(ErrorCause::Contended),
        ErrorCategory::Canceled => {
            Error::timeout(format!("{database} canceled the statement: {reason}"))
        }
        ErrorCategory::ReadOnly => Error::unavailable(format!(
            "{database} can't be written: {reason}; a standby accepts no writes until it is promoted"
        ))
        .with_cause(ErrorCause::ReadOnly),
        ErrorCategory::WrongLogin => config_error("password", database, &reason),
        ErrorCategory::NeedsTls => config_error("sslmode", database, &reason),
        ErrorCategory::NoDatabase => config_error("database", database, &reason),
        ErrorCategory::NoPrivilege => Error::new(
            ErrorKind::PermissionDenied,
            format!("{database}: {reason}; grant it to the role, or use another one"),
        ),
        // A transaction fails a cast of this text on purpose, and the server quotes the text.
        ErrorCategory::InvalidRow if message.contains(SUPPRESSED) => {
            return Error::invalid(SUPPRESSED);
        }
        ErrorCategory::InvalidRow => {
            Error::invalid(format!("{database}: the table refuses the row: {reason}"))
        }
        ErrorCategory::TableMismatch => {
            schema_mismatch(format!("{database}: the statement does not fit its tables: {reason}"))
        }
        ErrorCategory::Corrupt => {
            Error::internal(format!("{database} is damaged: {reason}; restore it from a backup"))
        }
        ErrorCategory::Bug => Error::internal(format!("{database}: {reason}")),
    };
    error.with_detail("sqlstate", code)
}

/// Returns true if the server has found no schema in which to create a table.
pub(super) fn lacks_schema(error: &Error) -> bool {
    error.detail("sqlstate") == Some(&SqlState::INVALID_SCHEMA_NAME.code().into())
}

/// Returns the error for a connection that the server rejects because of the configuration.
fn config_error(field: &str, database: &dyn std::fmt::Display, reason: &str) -> Error {
    let remedy = match field {
        "sslmode" => "correct sslmode or sslrootcert, or the server's certificate",
        "database" => "correct the name, or create the database",
        _ => "check username and password, and who may log in",
    };
    Error::invalid(format!("{field}: {database} refuses the connection: {reason}; {remedy}"))
        .with_detail("field", field)
}

#[cfg(test)]
mod tests {
    use super::super::report::codes::*;
    use super::*;

    const IS_WRITE: bool = true;
    const IS_READ: bool = false;

    /// Simulates an error from PostgreSQL that leaves the connection open.
    fn ordinary_error(code: &str, stage: Stage) -> Failure {
        Failure { cause: Cause::Server(Report::from_server(code)), stage }
    }

    /// Simulates an error from PostgreSQL that ends the connection.
    fn fatal_error(code: &str, stage: Stage) -> Failure {
        let mut report = Report::from_server(code);
        report.ends_connection = true;
        Failure { cause: Cause::Server(report), stage }
    }

    #[test]
    fn every_postgres_error_code_has_a_kind() {
        use ErrorKind::{Internal, Invalid, PermissionDenied, Timeout, Unavailable};
        // Error kind, whether a retry may help, and SQLSTATE codes. "SHOP1" is a trigger's custom code.
        let table: &[(ErrorKind, bool, &[&str])] = &[
            (
                Unavailable,
                true,
                &[
                    "25006", "25P03", "25P04", "40001", "40P01", "53000", "53100", "53200",
                    "53300", "53400", "55000", "55006", "55P03", "57000", "57P01", "57P02",
                    "57P03", "57P04", "57P05", "58000", "58030", "72000", "F0000", "HV000",
                ],
            ),
            (Timeout, true, &["57014"]),
            (PermissionDenied, false, &["0L000", "2B000", "42501"]),
            (
                Invalid,
                false,
                &[
                    "09000", "0P000", "20000", "21000", "22001", "22003", "22021", "22P05",
                    "23502", "23505", "23514", "27000", "28000", "28P01", "2D000", "2F000",
                    "38000", "39000", "3D000", "40002", "44000", "54000", "P0001", "SHOP1",
                ],
            ),
            (
                Internal,
                false,
                &[
                    "00000", "01000", "02000", "03000", "0A000", "0B000", "0F000", "0Z000",
                    "24000", "25000", "25P02", "26000", "34000", "3B000", "3F000", "42000",
                    "42601", "42703", "42804", "42P01", "42P10", "XX000", "XX001", "XX002",
                ],
            ),
        ];
        for (kind, retryable, codes) in table {
            for code in *codes {
                let error =
                    ordinary_error(code, Stage::Responding).into_error(&"the database", IS_WRITE);
                assert_eq!((error.kind(), error.retryable()), (*kind, *retryable), "{code}");
                assert_eq!(error.detail("sqlstate"), Some(&(*code).into()));
                assert_eq!(error.outcome(), None, "rolled back: {code}");
            }
        }
    }

    #[test]
    fn outcome_of_a_failed_write_depends_on_its_progress() {
        use Stage::{Complete, Connecting, Responding, Sent, Unsent};
        let lost = Cause::Lost("gone".to_owned());
        let shutdown = fatal_error(ADMIN_SHUTDOWN, Sent).cause;
        let result_unknown = ordinary_error(COMPLETION_UNKNOWN, Sent).cause;
        let other_server_lost = ordinary_error(CONNECTION_FAILURE, Sent).cause;
        // The stages at which a write certainly had no effect, and those at which it may have been applied.
        for (cause, without_effect, maybe_applied) in [
            (lost, &[Connecting, Unsent][..], &[Sent, Responding, Complete][..]),
            (Cause::NoResponse, &[], &[Sent]),
            (Cause::Abandoned(Duration::from_secs(1)), &[], &[Sent]),
            (shutdown, &[Unsent, Sent, Responding], &[Complete]),
            (result_unknown, &[Unsent], &[Sent, Responding, Complete]),
            (other_server_lost, &[Connecting, Unsent], &[Sent, Responding, Complete]),
        ] {
            let error_at = |stage: &Stage, is_write| {
                let failure = Failure { cause: cause.clone(), stage: *stage };
                failure.into_error(&"the database", is_write)
            };
            for stage in without_effect {
                let error = error_at(stage, IS_WRITE);
                assert_eq!((error.outcome(), error.retryable()), (None, true), "{stage:?}");
            }
            for stage in maybe_applied {
                let error = error_at(stage, IS_WRITE);
                assert_eq!(error.outcome(), Some(Outcome::Unknown), "{stage:?}: {error}");
                assert!(!error.retryable());
                let read = error_at(stage, IS_READ);
                assert_eq!((read.outcome(), read.retryable()), (None, true), "a read");
            }
        }
    }

    #[test]
    fn only_writes_without_any_effect_are_retried() {
        let lost = |stage| Failure { cause: Cause::Lost(String::new()), stage };

        // The connection was stale, and the statement certainly had no effect.
        for failure in [
            fatal_error(ADMIN_SHUTDOWN, Stage::Unsent),
            fatal_error(ADMIN_SHUTDOWN, Stage::Sent),
            lost(Stage::Unsent),
        ] {
            assert!(failure.may_repeat(IS_READ) && failure.may_repeat(IS_WRITE), "{failure:?}");
        }

        // The connection was lost after sending, so a write may have been applied.
        for failure in [lost(Stage::Sent), lost(Stage::Complete)] {
            assert!(failure.may_repeat(IS_READ) && !failure.may_repeat(IS_WRITE), "{failure:?}");
        }

        // A stale connection was not the cause.
        for failure in [
            fatal_error(ADMIN_SHUTDOWN, Stage::Responding),
            fatal_error(ADMIN_SHUTDOWN, Stage::Complete),
            ordinary_error(SERIALIZATION_FAILURE, Stage::Responding),
            Failure::no_response(),
            Failure::unconfirmed(),
            Error::invalid("no").into(),
        ] {
            assert!(!failure.may_repeat(IS_READ) && !failure.may_repeat(IS_WRITE), "{failure:?}");
        }
    }

    #[test]
    fn conflict_counts_only_if_the_server_has_rolled_back() {
        for code in [SERIALIZATION_FAILURE, "40P01"] {
            assert!(ordinary_error(code, Stage::Responding).is_conflict(), "{code}");
            // A serializable transaction can fail at its commit.
            assert!(ordinary_error(code, Stage::Complete).is_conflict(), "{code}");
            assert!(!ordinary_error(code, Stage::Committed).is_conflict(), "{code}");
            assert!(!fatal_error(code, Stage::Complete).is_conflict(), "{code}");
        }
        for code in [COMPLETION_UNKNOWN, DUPLICATE_KEY, "55P03"] {
            assert!(!ordinary_error(code, Stage::Responding).is_conflict(), "{code}");
        }
    }

    #[test]
    fn fatal_error_counts_as_a_server_outage() {
        // If PostgreSQL ends the connection, the server counts as down, whatever the code is.
        for code in [ADMIN_SHUTDOWN, INTERNAL_ERROR, DUPLICATE_KEY] {
            let failure = fatal_error(code, Stage::Responding);
            assert!(!failure.is_connection_usable(), "{code}");
            assert!(failure.affects_other_connections(), "{code}");
            let error = fatal_error(code, Stage::Complete).into_error(&"the database", IS_WRITE);
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{code}");
            assert_eq!(error.outcome(), Some(Outcome::Unknown), "{code}");
        }

        // An ordinary error keeps the connection, unless the server has become read-only.
        let read_only = SqlState::READ_ONLY_SQL_TRANSACTION.code();
        assert!(ordinary_error(DUPLICATE_KEY, Stage::Responding).is_connection_usable());
        assert!(!ordinary_error(read_only, Stage::Responding).is_connection_usable());
    }
}
