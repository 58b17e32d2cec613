//! Error reports from PostgreSQL, or from a pooler in front of it, and the categories of their codes.
//!
//! A failed write either certainly had no effect, or its outcome is unknown. After a statement has been
//! sent, three kinds of reports prove that it had no effect:
//!
//! 1. PostgreSQL reports ERROR before a commit. It has rolled the transaction back.
//! 2. PostgreSQL reports FATAL or PANIC before it reports the statement as complete. It commits only after
//!    that report.
//! 3. A pooler reports an error that it uses only while a statement waits for a server.
//!
//! Other reports from a pooler prove nothing. For example, PgBouncer may lose the server in the middle of
//! a statement, perhaps after the commit. It reports this as FATAL `08P01`, the same code as for a client
//! that has waited too long. Reports from PostgreSQL itself contain the field V (the severity in English,
//! since version 9.6). PgBouncer and Odyssey omit this field, so it shows where a report comes from.

use tokio_postgres::error::{DbError, Severity, SqlState};

/// Progress of a statement when it failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The connection was not established yet.
    Connecting,
    /// The connection existed, but the statement had not been sent.
    Unsent,
    /// The statement had been sent, and the server had not responded.
    Sent,
    /// The server had started to respond to the statement.
    Responding,
    /// The server had reported the statement as complete, or sent the row of a script, so the commit may have happened.
    Complete,
    /// The server had committed a script. A late cancellation can still cause an error.
    Committed,
}

/// Error report from PostgreSQL or a pooler.
#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) code: SqlState,
    pub(super) message: String,
    /// True if the error has ended an established connection.
    pub(super) ends_connection: bool,
    /// True if the report comes from PostgreSQL, not from a pooler.
    is_from_server: bool,
}

impl Report {
    /// Interprets an error message from PostgreSQL, or from a connection pooler such as PgBouncer.
    pub(super) fn new(error: &DbError, stage: Stage) -> Self {
        // Connection poolers omit the parsed severity, even in errors that they forward from PostgreSQL.
        let severity = error.parsed_severity();
        let is_forwarded = error.severity() == "ERROR" && is_statement_error(error.code());
        let is_fatal = match severity {
            Some(severity) => severity != Severity::Error,
            None => !is_forwarded,
        };
        let was_connected = stage != Stage::Connecting;
        Self {
            code: error.code().clone(),
            message: error.message().to_owned(),
            ends_connection: was_connected && is_fatal,
            is_from_server: severity.is_some() || is_forwarded,
        }
    }

    /// Creates a login error that the client library has detected itself, such as a missing password.
    pub(super) fn refused_login(message: String) -> Self {
        Self {
            code: SqlState::INVALID_AUTHORIZATION_SPECIFICATION,
            message,
            ends_connection: false,
            is_from_server: true,
        }
    }

    /// Creates an error from PostgreSQL that leaves the connection open.
    #[cfg(test)]
    pub(super) fn from_server(code: &str) -> Self {
        let message = "the reason".to_owned();
        Self {
            code: SqlState::from_code(code),
            message,
            ends_connection: false,
            is_from_server: true,
        }
    }

    /// Returns the category of an error that has arrived at `stage`.
    pub(super) fn category(&self, stage: Stage) -> ErrorCategory {
        if let Some(category) = self.login_refused_by_pooler(stage) {
            return category;
        }
        if self.ends_connection {
            ErrorCategory::ServerDown
        } else {
            ErrorCategory::from_code(&self.code)
        }
    }

    /// Returns true if the error may mean an unknown database as well as a server that was lost.
    pub(super) fn is_vague(&self) -> bool {
        !self.is_from_server && self.message == POOLER_VAGUE_MESSAGE
    }

    /// Returns the mistake for which a pooler has refused a login, or None for any other error.
    ///
    /// PgBouncer has one code for mistakes and outages, so only its message tells them apart. An unknown
    /// message counts as an outage, because a caller can wait for that to end.
    fn login_refused_by_pooler(&self, stage: Stage) -> Option<ErrorCategory> {
        if self.is_from_server || self.code != SqlState::PROTOCOL_VIOLATION {
            return None;
        }
        // If the pooler's own login fails, a client that it has accepted learns of that at its next statement.
        let message = match self.message.strip_prefix(POOLER_CACHED_ERROR) {
            Some(cached) => cached,
            None if stage == Stage::Connecting => &self.message,
            None => return None,
        };
        let has = |part: &str| message.contains(part);
        let is_missing = |object: &str| message.starts_with(object) && has("does not exist");
        if has("no such database") || is_missing("database ") || message == POOLER_VAGUE_MESSAGE {
            Some(ErrorCategory::NoDatabase)
        } else if is_missing("role ") || POOLER_LOGIN_MESSAGES.into_iter().any(has) {
            Some(ErrorCategory::WrongLogin)
        } else if has("permission denied for database") {
            Some(ErrorCategory::NoPrivilege)
        } else if has("SSL required") || has("TLS connection required") {
            Some(ErrorCategory::NeedsTls)
        } else {
            None
        }
    }

    /// Returns true if this error proves that the failed statement has written nothing.
    pub(super) fn proves_no_effect(&self, stage: Stage) -> bool {
        let code = self.code.code();
        if !self.is_from_server {
            return self.is_pooler_rejection_before_forwarding();
        }
        let may_have_committed =
            stage == Stage::Committed || (self.ends_connection && stage == Stage::Complete);
        // PostgreSQL has lost its connection to another server, such as that of a foreign partition.
        let is_unsure = code.starts_with("08") || code == "40003";
        !(may_have_committed || is_unsure)
    }

    /// Returns true if a connection pooler has rejected the client before forwarding its statement.
    fn is_pooler_rejection_before_forwarding(&self) -> bool {
        let is_login = match self.code.code() {
            "3D000" | "53300" | "57P03" => true,
            code => code.starts_with("28"),
        };
        is_login || POOLER_WAITING_MESSAGES.iter().any(|start| self.message.starts_with(start))
    }
}

/// Returns true for errors in a statement or its data. Only PostgreSQL itself detects these errors.
fn is_statement_error(code: &SqlState) -> bool {
    use ErrorCategory::{Conflict, InvalidRow, NoPrivilege, ReadOnly, TableMismatch};
    let kind = ErrorCategory::from_code(code);
    matches!(kind, Conflict | InvalidRow | NoPrivilege | ReadOnly | TableMismatch)
}

/// Category of an SQLSTATE code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorCategory {
    /// The server is down or shutting down; a retry may help.
    ServerDown,
    /// The server lacks a resource for now; a retry may help.
    LacksResource,
    /// The statement conflicted with another transaction; a retry may help.
    Conflict,
    /// The statement was canceled, by a timeout of the server or by a user.
    Canceled,
    /// The server rejects writes, for example because it is a standby that has not been promoted.
    ReadOnly,
    /// The role or its password is wrong.
    WrongLogin,
    /// A pooler accepts only encrypted connections.
    NeedsTls,
    /// The database does not exist.
    NoDatabase,
    /// The role lacks a privilege.
    NoPrivilege,
    /// The table rejects the row, for example because of a constraint.
    InvalidRow,
    /// The statement does not match the definition of the table.
    TableMismatch,
    /// The stored data is damaged.
    Corrupt,
    /// Plimsoll or PostgreSQL has a bug.
    Bug,
}

impl ErrorCategory {
    /// Returns the category of a code.
    pub(super) fn from_code(code: &SqlState) -> Self {
        // The first two characters are the class of a code; see "Error Codes" in PostgreSQL's manual.
        let class = code.code().get(..2).unwrap_or_default();
        match (class, code.code()) {
            // Unknown completion, idle transaction timeout, transaction timeout.
            (_, "40003" | "25P03" | "25P04") => Self::ServerDown,
            (_, "25006") => Self::ReadOnly,
            (_, "40002") => Self::InvalidRow,
            (_, "42501") => Self::NoPrivilege,
            // Lock not available.
            (_, "55P03") => Self::Conflict,
            (_, "57014") => Self::Canceled,
            (_, "XX001" | "XX002") => Self::Corrupt,

            // Connection exception, operator intervention.
            ("08" | "57", _) => Self::ServerDown,
            // Resources, object state, system, configuration file, foreign data wrapper.
            ("53" | "55" | "58" | "F0" | "HV", _) => Self::LacksResource,
            // Transaction rollback, snapshot too old.
            ("40" | "72", _) => Self::Conflict,
            // Invalid authorization, invalid role.
            ("28" | "0P", _) => Self::WrongLogin,
            ("3D", _) => Self::NoDatabase,
            // Invalid grantor, dependent privileges.
            ("0L" | "2B", _) => Self::NoPrivilege,
            // Unsupported feature, unknown schema, syntax error or unknown name.
            ("0A" | "3F" | "42", _) => Self::TableMismatch,
            // Codes that are no errors, and misuse of transactions, cursors or savepoints.
            (
                "00" | "01" | "02" | "03" | "0B" | "0F" | "0Z" | "24" | "25" | "26" | "34" | "3B",
                _,
            ) => Self::Bug,
            // Internal error.
            ("XX", _) => Self::Bug,
            // The other classes concern the data. Triggers can also raise codes of their own.
            _ => Self::InvalidRow,
        }
    }
}

/// Prefixes of the errors that PgBouncer sends only to clients without a server connection.
///
/// The error "query timeout" must not be listed: it concerns a running statement, which may commit.
const POOLER_WAITING_MESSAGES: [&str; 3] =
    ["client_idle_timeout", "query_wait_timeout", "server login has been failing"];

/// PgBouncer's error for an unknown database with `auth_type = any`, and for an `auth_query` that has failed.
const POOLER_VAGUE_MESSAGE: &str = "bouncer config error";

/// Start of the error with which newer versions of PgBouncer repeat the reason of their last failed login.
const POOLER_CACHED_ERROR: &str = "server login has been failing, cached error: ";

/// Parts of the errors for a wrong user or password: those of PgBouncer, and those that it has from the server.
const POOLER_LOGIN_MESSAGES: [&str; 10] = [
    "authentication failed",
    "no such user",
    "login rejected",
    "no authentication method is found",
    "empty password",
    "certificate required",
    "wrong password type",
    "no pg_hba.conf entry",
    "pg_hba.conf rejects",
    "is not permitted to log in",
];

/// SQLSTATE codes for tests.
#[cfg(test)]
pub(super) mod codes {
    pub(in super::super) const ADMIN_SHUTDOWN: &str = "57P01";
    pub(in super::super) const COMPLETION_UNKNOWN: &str = "40003";
    pub(in super::super) const CONNECTION_FAILURE: &str = "08006";
    pub(in super::super) const DUPLICATE_KEY: &str = "23505";
    pub(in super::super) const INTERNAL_ERROR: &str = "XX000";
    pub(in super::super) const SERIALIZATION_FAILURE: &str = "40001";
}

#[cfg(test)]
mod tests {
    use super::codes::*;
    use super::*;

    #[test]
    fn server_error_proves_no_effect_unless_a_commit_is_possible() {
        const QUERY_CANCELED: &str = "57014";
        const PROTOCOL_VIOLATION: &str = "08P01";
        let error = |code| Report::from_server(code);
        let fatal = |code| Report { ends_connection: true, ..error(code) };

        // After an ordinary error, PostgreSQL has rolled the statement back.
        assert!(error(DUPLICATE_KEY).proves_no_effect(Stage::Sent));
        for code in [DUPLICATE_KEY, SERIALIZATION_FAILURE, QUERY_CANCELED] {
            assert!(error(code).proves_no_effect(Stage::Complete), "{code}");
        }

        assert!(!error(QUERY_CANCELED).proves_no_effect(Stage::Committed));

        // A fatal error may follow a commit, but only once the statement is complete.
        assert!(fatal(ADMIN_SHUTDOWN).proves_no_effect(Stage::Sent));
        assert!(fatal(ADMIN_SHUTDOWN).proves_no_effect(Stage::Responding));
        assert!(!fatal(ADMIN_SHUTDOWN).proves_no_effect(Stage::Complete));
        assert!(!fatal(INTERNAL_ERROR).proves_no_effect(Stage::Complete));

        // PostgreSQL does not know the result, or has lost its connection to another server.
        assert!(!error(COMPLETION_UNKNOWN).proves_no_effect(Stage::Responding));
        assert!(!error(CONNECTION_FAILURE).proves_no_effect(Stage::Responding));
        assert!(!fatal(PROTOCOL_VIOLATION).proves_no_effect(Stage::Sent));
    }

    #[test]
    fn message_of_a_pooler_tells_a_wrong_login_from_an_outage() {
        use ErrorCategory::{NeedsTls, NoDatabase, NoPrivilege, ServerDown, WrongLogin};
        let report = |message: String, stage| Report {
            code: SqlState::PROTOCOL_VIOLATION,
            message,
            ends_connection: stage != Stage::Connecting,
            is_from_server: false,
        };
        for (message, expected) in [
            ("certificate authentication failed", WrongLogin),
            ("password authentication failed for user \"app\"", WrongLogin),
            ("role \"app\" is not permitted to log in", WrongLogin),
            ("server login failed: wrong password type", WrongLogin),
            ("database \"shop\" does not exist", NoDatabase),
            ("permission denied for database \"shop\"", NoPrivilege),
            ("SSL required", NeedsTls),
            ("connect failed", ServerDown),
            ("client_login_timeout (server down)", ServerDown),
            ("no more connections allowed (max_client_conn)", ServerDown),
            ("database \"shop\" is disabled", ServerDown),
            ("the database system is starting up", ServerDown),
            ("too many connections for role \"app\"", ServerDown),
            ("server login has been failing, try again later (server_login_retry)", ServerDown),
        ] {
            let at_login = report(message.to_owned(), Stage::Connecting);
            assert_eq!(at_login.category(Stage::Connecting), expected, "{message}");

            let cached = report(format!("{POOLER_CACHED_ERROR}{message}"), Stage::Sent);
            assert_eq!(cached.category(Stage::Sent), expected, "{message}");
            assert!(cached.proves_no_effect(Stage::Sent), "{message}");

            // Any other error may follow a commit, and a mistake of the configuration must not.
            let later = report(message.to_owned(), Stage::Sent);
            assert_eq!(later.category(Stage::Sent), ServerDown, "{message}");
        }
    }

    #[test]
    fn pooler_error_proves_no_effect_only_before_forwarding() {
        // A connection pooler, such as PgBouncer, can lose the server after a commit.
        for (code, message, expected) in [
            ("08P01", "server conn crashed?", false),
            ("08P01", "query timeout", false),
            ("08P01", "idle transaction timeout", false),
            ("08P01", "server shutting down", false),
            ("08P01", "bouncer config error", false),
            ("08006", "odyssey: remote server read/write error", false),
            ("57P01", "terminating connection", false),
            ("XX000", "unable to read data from DB node 0", false),
            // The client still waits for a connection, so the server has not received the statement.
            ("08P01", "query_wait_timeout", true),
            ("08P01", "client_idle_timeout", true),
            ("08P01", "server login has been failing, try again later (server_login_retry)", true),
            ("28P01", "password authentication failed for user \"app\"", true),
            ("3D000", "database \"app\" does not exist", true),
        ] {
            let report = Report {
                code: SqlState::from_code(code),
                message: message.to_owned(),
                ends_connection: true,
                is_from_server: false,
            };
            assert_eq!(report.proves_no_effect(Stage::Sent), expected, "{code} {message}");
        }
    }
}
