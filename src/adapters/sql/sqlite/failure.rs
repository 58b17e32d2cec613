//! Converts SQLite failures to errors of the engine. Only this module interprets SQLite's error codes.
//!
//! The kind of an error shows where the problem lies. The error also says whether a retry may help, and
//! whether a failed write was applied (its outcome). SQLite rolls back a failed statement or
//! transaction, so the outcome of the write is `none`. The outcome is `unknown` only if a commit fails
//! while it reads or writes files, because SQLite may still apply the commit when it next opens the file.

use rusqlite::{ErrorCode, ffi};

use crate::adapters::sql::schema::schema_mismatch;
use crate::core::types::error::{Cause, Error, Outcome};

/// Reason why a call to a database failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// SQLite returned an error.
    Sqlite(rusqlite::Error),
    /// Another thread of this process uses the only connection.
    InUse,
    /// The engine has detected the problem itself, for example a payload that is not a valid value.
    Engine(Error),
}

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sqlite(error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Engine(error)
    }
}

impl Failure {
    /// Returns true if the database is locked, so that waiting may help.
    pub(super) fn is_busy(&self) -> bool {
        match self {
            Self::Sqlite(error) => categorize(error).0 == ErrorCategory::Locked,
            Self::InUse => true,
            Self::Engine(_) => false,
        }
    }

    /// Returns true if SQLite can't create the write-ahead log's files, for lack of permission or space.
    pub(super) fn cannot_create_wal_files(&self) -> bool {
        let Self::Sqlite(error) = self else { return false };
        let (category, code) = categorize(error);
        matches!(category, ErrorCategory::ReadOnly | ErrorCategory::CannotOpen)
            || error.sqlite_error_code() == Some(ErrorCode::DiskFull)
            || code.is_some_and(|code| SHARED_MEMORY_FAILURES.contains(&code))
    }

    /// Returns true if only the statement failed, so that its transaction can continue.
    pub(super) fn concerns_statement(&self) -> bool {
        match self {
            Self::Sqlite(error) => {
                let (category, _) = categorize(error);
                matches!(category, ErrorCategory::InvalidRow | ErrorCategory::TableMismatch)
            }
            Self::InUse | Self::Engine(_) => false,
        }
    }

    /// Returns true if the connection can still be used, or false if it must be closed.
    pub(super) fn is_connection_usable(&self) -> bool {
        let is_full =
            |error: &rusqlite::Error| error.sqlite_error_code() == Some(ErrorCode::DiskFull);
        match self {
            Self::Sqlite(error) => self.is_busy() || self.concerns_statement() || is_full(error),
            Self::InUse | Self::Engine(_) => true,
        }
    }

    /// Returns the error for a failed read, or for a write that failed before its commit.
    pub(super) fn into_error(self, database: &str) -> Error {
        match self {
            Self::Engine(error) => error,
            Self::InUse => locked(database, "another thread uses it"),
            Self::Sqlite(error) => to_error(&error, database),
        }
    }

    /// Returns the error for a failed commit.
    pub(super) fn into_commit_error(self, database: &str) -> Error {
        // After some errors, SQLite may still apply the commit when it next opens the file.
        let is_outcome_unknown = match &self {
            Self::Sqlite(error) => may_be_committed(error),
            Self::InUse | Self::Engine(_) => false,
        };
        let error = self.into_error(database);
        if is_outcome_unknown {
            error.with_outcome(Outcome::Unknown)
        } else {
            // Nothing was written, unless the error already has another outcome.
            error.or_outcome(Outcome::None)
        }
    }
}

/// Category of an SQLite error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ErrorCategory {
    /// Another connection holds a lock; a retry may help.
    Locked,
    /// The machine lacks a resource for now, such as disk space; a retry may help.
    LacksResource,
    /// The file is read-only until an operator changes that.
    ReadOnly,
    /// The file can't be opened until an operator changes the path or its permissions.
    CannotOpen,
    /// The table rejects the row, for example because of a constraint.
    InvalidRow,
    /// The statement does not match the definition of the table.
    TableMismatch,
    /// The file is damaged, or is not an SQLite database.
    Corrupt,
    /// Plimsoll or SQLite has a bug.
    Bug,
}

/// Returns the category and the extended code of an error.
fn categorize(error: &rusqlite::Error) -> (ErrorCategory, Option<i32>) {
    use rusqlite::Error as E;
    let error = match error {
        E::SqliteFailure(error, _) | E::SqlInputError { error, .. } => error,
        E::InvalidPath(_) | E::NulError(_) => return (ErrorCategory::CannotOpen, None),
        _ => return (ErrorCategory::Bug, None),
    };
    let category = match error.code {
        ErrorCode::DatabaseBusy
        | ErrorCode::DatabaseLocked
        | ErrorCode::FileLockingProtocolFailed => ErrorCategory::Locked,
        ErrorCode::OutOfMemory
        | ErrorCode::SystemIoFailure
        | ErrorCode::DiskFull
        | ErrorCode::OperationInterrupted
        | ErrorCode::OperationAborted => ErrorCategory::LacksResource,
        ErrorCode::ReadOnly => ErrorCategory::ReadOnly,
        ErrorCode::CannotOpen
        | ErrorCode::PermissionDenied
        | ErrorCode::NoLargeFileSupport
        | ErrorCode::AuthorizationForStatementDenied => ErrorCategory::CannotOpen,
        ErrorCode::ConstraintViolation | ErrorCode::TypeMismatch | ErrorCode::TooBig => {
            ErrorCategory::InvalidRow
        }
        ErrorCode::SchemaChanged | ErrorCode::Unknown => ErrorCategory::TableMismatch,
        ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase => ErrorCategory::Corrupt,
        _ => ErrorCategory::Bug,
    };
    (category, Some(error.extended_code))
}

fn to_error(error: &rusqlite::Error, database: &str) -> Error {
    let (category, code) = categorize(error);
    let mapped = match category {
        ErrorCategory::Locked => locked(database, error),
        ErrorCategory::LacksResource => {
            Error::unavailable(format!("{database} can't serve now: {error}"))
        }
        ErrorCategory::ReadOnly => Error::unavailable(format!(
            "{database} can't be written: {error}; check the permissions of the file and its folder"
        ))
        .with_retryable(false),
        ErrorCategory::CannotOpen => Error::unavailable(format!(
            "{database} can't be opened: {error}; check the path and its permissions"
        )),
        ErrorCategory::InvalidRow => {
            Error::invalid(format!("{database}: the table refuses the row: {error}"))
        }
        ErrorCategory::TableMismatch => {
            schema_mismatch(format!("{database}: the statement does not fit its tables: {error}"))
        }
        ErrorCategory::Corrupt => Error::internal(format!(
            "{database} is damaged or no SQLite database: {error}; restore it from a backup"
        )),
        ErrorCategory::Bug => Error::internal(format!("{database}: {error}")),
    };
    match code {
        Some(code) => mapped.with_detail("sqlite_code", code),
        None => mapped,
    }
}

fn locked(database: &str, reason: impl std::fmt::Display) -> Error {
    Error::unavailable(format!("{database} is locked: {reason}; try again"))
        .with_cause(Cause::Locked)
}

/// Returns true if a commit that failed with this error may still be applied.
fn may_be_committed(error: &rusqlite::Error) -> bool {
    match categorize(error).0 {
        // SQLite has rejected the commit and rolled it back.
        ErrorCategory::Locked | ErrorCategory::ReadOnly | ErrorCategory::InvalidRow => false,
        // A full disk leaves the commit incomplete. An IO error may come after the last write.
        ErrorCategory::LacksResource => error.sqlite_error_code() != Some(ErrorCode::DiskFull),
        ErrorCategory::CannotOpen
        | ErrorCategory::TableMismatch
        | ErrorCategory::Corrupt
        | ErrorCategory::Bug => true,
    }
}

/// Extended error codes for failed access to the shared-memory (`-shm`) file of a write-ahead log.
const SHARED_MEMORY_FAILURES: [i32; 4] = [
    ffi::SQLITE_IOERR_SHMOPEN,
    ffi::SQLITE_IOERR_SHMSIZE,
    ffi::SQLITE_IOERR_SHMLOCK,
    ffi::SQLITE_IOERR_SHMMAP,
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::types::error::ErrorKind::{Internal, Invalid, Unavailable};

    #[test]
    fn every_sqlite_error_code_has_a_kind_and_an_outcome() {
        const NOT_WRITTEN: Outcome = Outcome::None;
        const UNKNOWN: Outcome = Outcome::Unknown;
        // Each code with its error kind, whether a retry may help, and the outcome of a failed commit.
        for (code, kind, retryable, commit_outcome) in [
            (ffi::SQLITE_BUSY, Unavailable, true, NOT_WRITTEN),
            (ffi::SQLITE_BUSY_SNAPSHOT, Unavailable, true, NOT_WRITTEN),
            (ffi::SQLITE_LOCKED, Unavailable, true, NOT_WRITTEN),
            (ffi::SQLITE_PROTOCOL, Unavailable, true, NOT_WRITTEN),
            (ffi::SQLITE_FULL, Unavailable, true, NOT_WRITTEN),
            (ffi::SQLITE_NOMEM, Unavailable, true, UNKNOWN),
            (ffi::SQLITE_IOERR_FSYNC, Unavailable, true, UNKNOWN),
            (ffi::SQLITE_IOERR_WRITE, Unavailable, true, UNKNOWN),
            (ffi::SQLITE_INTERRUPT, Unavailable, true, UNKNOWN),
            (ffi::SQLITE_ABORT, Unavailable, true, UNKNOWN),
            (ffi::SQLITE_READONLY, Unavailable, false, NOT_WRITTEN),
            (ffi::SQLITE_READONLY_DBMOVED, Unavailable, false, NOT_WRITTEN),
            (ffi::SQLITE_CANTOPEN, Unavailable, true, UNKNOWN),
            (ffi::SQLITE_PERM, Unavailable, true, UNKNOWN),
            (ffi::SQLITE_AUTH, Unavailable, true, UNKNOWN),
            (ffi::SQLITE_NOLFS, Unavailable, true, UNKNOWN),
            (ffi::SQLITE_CONSTRAINT_CHECK, Invalid, false, NOT_WRITTEN),
            (ffi::SQLITE_MISMATCH, Invalid, false, NOT_WRITTEN),
            (ffi::SQLITE_TOOBIG, Invalid, false, NOT_WRITTEN),
            (ffi::SQLITE_ERROR, Internal, false, UNKNOWN),
            (ffi::SQLITE_SCHEMA, Internal, false, UNKNOWN),
            (ffi::SQLITE_CORRUPT, Internal, false, UNKNOWN),
            (ffi::SQLITE_NOTADB, Internal, false, UNKNOWN),
            (ffi::SQLITE_INTERNAL, Internal, false, UNKNOWN),
            (ffi::SQLITE_NOTFOUND, Internal, false, UNKNOWN),
            (ffi::SQLITE_MISUSE, Internal, false, UNKNOWN),
            (ffi::SQLITE_RANGE, Internal, false, UNKNOWN),
        ] {
            let failure =
                || Failure::Sqlite(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
            let error = failure().into_error("the database");
            assert_eq!((error.kind(), error.retryable()), (kind, retryable), "{code}");
            assert!(error.outcome().is_none(), "{code}");
            assert_eq!(error.detail("sqlite_code"), Some(&code.into()));

            // At a commit, the error gets an outcome. An unknown outcome is never retryable.
            let error = failure().into_commit_error("the database");
            assert_eq!(error.outcome(), Some(commit_outcome), "{code} at a commit");
            assert!(!error.retryable() || commit_outcome == NOT_WRITTEN);
        }
    }
}
