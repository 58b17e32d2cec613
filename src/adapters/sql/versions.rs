//! Versions in a table: what they need in the database, and the decisions of a transaction.
//!
//! Each row has the revision of its last write. A second table, the *counter*, has one row with the
//! epoch and the last revision. Every write is a [`Transaction`], which a database runs in these steps:
//! 1. It locks the counter. Absent keys have no row that it could lock, and writers that start with
//!    the same lock can't deadlock.
//! 2. It reads the counter, its clock and the rows of the keys.
//! 3. [`Transaction::decide`] checks the conditions, with the code of the state machine.
//! 4. It writes the rows and the counter, and commits.
//!
//! PostgreSQL must not wait for its client in step 3. It compares in SQL, and `decide` checks it afterwards.
//!
//! Invariants:
//! 1. Each transaction that changes an entry takes the next revision. The counter outlives the rows,
//!    so a version never returns.
//! 2. A transaction removes the expired rows that it meets, even if it is rejected. No reader with an
//!    earlier time can find them afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::schema::{Dialect, FIELD_VERSION, Versions, is_schema_mismatch};
use super::{Identifier, TableNames};
use crate::core::kv::Rejection;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Entry, Key, Operation, OperationResult, Version};
use crate::core::types::error::{Error, Result};
use crate::core::types::value::Value;

impl Versions {
    /// Checks the name of the column, and derives that of the counter.
    pub(crate) fn new(names: &TableNames, column: Identifier) -> Result<Self> {
        let mut others = names.columns().into_iter();
        if let Some((field, _)) = others.find(|(_, name)| column.is_same_name(name.as_str())) {
            let message =
                format!("{field} and {FIELD_VERSION} are both {column}; rename one of them");
            return Err(Error::invalid(message));
        }
        let counter = Identifier::with_schema(&format!("{}_revision", names.table.as_str()))
            .map_err(|error| {
                error.context("shorten table_name, as versions need a second table")
            })?;
        Ok(Self { column, counter, table: names.table.clone() })
    }

    /// Returns the SQL that creates the counter, unless it exists.
    pub(super) fn ddl(&self, dialect: Dialect) -> String {
        let Self { column, counter, table } = self;
        let epoch = match dialect {
            Dialect::Sqlite => "random()",
            Dialect::Postgres => "CAST(random() * 9e18 AS bigint)",
        };
        // Without a WHERE, SQLite reads ON as the start of a join condition.
        format!(
            "CREATE TABLE IF NOT EXISTS {counter} \
             (id INTEGER PRIMARY KEY, epoch BIGINT NOT NULL, revision BIGINT NOT NULL);\n\
             INSERT INTO {counter} SELECT 1, {epoch}, coalesce(max({column}), 0) FROM {table} \
             WHERE true ON CONFLICT DO NOTHING;"
        )
    }

    /// Returns the SQL that reads the epoch and the last revision.
    pub(super) fn select_counter(&self) -> String {
        format!(
            "SELECT CAST(epoch AS bigint) AS epoch, CAST(revision AS bigint) AS revision \
             FROM {} WHERE id = 1",
            self.counter
        )
    }

    /// Returns the SQL that raises the last revision to `floor`, and returns a row.
    pub(super) fn raise_counter(&self, floor: i64) -> String {
        format!(
            "UPDATE {} SET revision = {} WHERE id = 1 RETURNING 1",
            self.counter,
            at_least(floor)
        )
    }

    /// Returns the SQL for the revision of a row, which is 0 if the row has none.
    pub(super) fn revision_sql(&self) -> String {
        format!("coalesce(CAST({} AS bigint), 0)", self.column)
    }

    /// Checks that [`Versions::select_counter`] has found its row.
    pub(super) fn check_counter(&self, has_row: Result<bool>, dialect: Dialect) -> Result<()> {
        match has_row {
            Ok(true) => Ok(()),
            Err(error) if !is_schema_mismatch(&error) => Err(error),
            _ => Err(Error::invalid(format!(
                "{FIELD_VERSION}: the table {} is missing, empty or has other columns; create it \
                 with\n{}\n-- If the table has had a counter before, fencing tokens only keep growing with\n\
                 -- UPDATE {0} SET revision = revision + 1000000000;",
                self.counter,
                self.ddl(dialect)
            ))
            .with_detail("field", FIELD_VERSION)),
        }
    }
}

/// Returns the SQL for the greater of the counter's revision and `floor`, in both dialects.
pub(super) fn at_least(floor: i64) -> String {
    format!("CASE WHEN revision > {floor} THEN revision ELSE {floor} END")
}

/// Returns the SQL for the two columns of [`to_version`].
///
/// Each read fetches the epoch, because an operator changes it after a restore.
pub(super) fn version_columns(versions: Option<&Versions>) -> String {
    let (epoch, revision) = match versions {
        Some(versions) => (
            format!("(SELECT epoch FROM {} WHERE id = 1)", versions.counter),
            versions.revision_sql(),
        ),
        None => ("NULL".to_owned(), "CAST(NULL AS bigint)".to_owned()),
    };
    format!("CAST({epoch} AS bigint) AS found_epoch, {revision} AS found_revision")
}

/// Returns the version of a row. Only a table without versions has no revision.
pub(super) fn to_version(epoch: Option<i64>, revision: Option<i64>) -> Result<Version> {
    let Some(revision) = revision else { return Ok(Version::Unversioned) };
    Ok(numbered(epoch.ok_or_else(empty_counter)?, revision))
}

fn numbered(epoch: i64, revision: i64) -> Version {
    Version::Numbered { epoch: epoch.cast_unsigned(), revision: revision.max(0).cast_unsigned() }
}

/// Returns the error for a counter that has lost its row while the table was open.
pub(super) fn empty_counter() -> Error {
    Error::invalid(format!(
        "{FIELD_VERSION}: the table with the last revision is empty; restore its row"
    ))
    .with_detail("field", FIELD_VERSION)
}

/// Message for a row that the database has skipped without an error.
pub(super) const SUPPRESSED: &str = "the table refuses a row: a trigger or a policy suppresses it";

/// Operations on distinct keys that take effect together.
#[derive(Debug)]
pub(crate) struct Transaction {
    pub(super) operations: Vec<Operation>,
    /// True if errors name the position of their operation.
    reports_index: bool,
}

/// State of the database, read under the lock of the counter.
pub(super) struct Found {
    pub(super) epoch: i64,
    pub(super) revision: i64,
    pub(super) now: UnixMillis,
    /// Revision and deadline of each key of the transaction that has a row.
    pub(super) rows: BTreeMap<String, (i64, Option<UnixMillis>)>,
}

/// Changes that a database has to make for a transaction, and the results for its caller.
#[derive(Clone, Debug)]
pub(super) struct Decision {
    /// Result of each operation, or the error of the first condition that does not hold.
    pub(super) results: Result<Vec<OperationResult>>,
    /// Keys of the rows to delete.
    pub(super) removals: Vec<String>,
    /// New value of the counter, and revision of the rows to write.
    pub(super) revision: i64,
    pub(super) now: UnixMillis,
}

impl Transaction {
    pub(crate) fn new(operations: &[Operation]) -> Arc<Self> {
        Arc::new(Self { operations: operations.to_vec(), reports_index: true })
    }

    /// Creates the transaction for a call on one key.
    pub(crate) fn single(operation: Operation) -> Arc<Self> {
        Arc::new(Self { operations: vec![operation], reports_index: false })
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.operations.iter().map(|operation| operation.key().as_str())
    }

    /// Checks all keys, and returns the payloads in the order of [`Decision::puts`].
    pub(super) fn payloads(
        &self,
        check_key: impl Fn(&Key) -> Result<()>,
        encode: impl Fn(&Value) -> Result<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>> {
        let mut payloads = Vec::new();
        self.try_each(|operation| {
            check_key(operation.key())?;
            if let Operation::Put { value, .. } = operation {
                payloads.push(encode(value)?);
            }
            Ok(())
        })?;
        Ok(payloads)
    }

    pub(super) fn decide(&self, found: &Found) -> Result<Decision> {
        let Found { epoch, now, .. } = *found;
        let live_version = |key: &str| {
            let (revision, deadline) = found.rows.get(key)?;
            deadline.is_none_or(|deadline| now < deadline).then(|| numbered(epoch, *revision))
        };
        let checked = self.try_each(|operation| {
            let key = operation.key().as_str();
            let checked = operation.condition().check(|| live_version(key));
            checked.map_err(|reason| Rejection { reason, index: None }.to_error(key))
        });

        // Rows that were copied from another table can be ahead of the counter.
        let last = found.rows.values().map(|row| row.0).fold(found.revision.max(0), i64::max);
        let next = last.checked_add(1).ok_or_else(|| {
            Error::invalid(format!("{FIELD_VERSION}: no revision follows {last}; set smaller ones"))
        })?;
        let mut revision = last;
        let mut removals: Vec<_> =
            found.rows.keys().filter(|key| live_version(key).is_none()).cloned().collect();
        let execute = |operation: &Operation| match operation.clone() {
            Operation::Put { key, value, options } => {
                revision = next;
                removals.retain(|expired| expired != key.as_str());
                let expires_at = options.ttl.map(|ttl| now.after(ttl.ms_from(now)));
                OperationResult::Put(Entry {
                    key,
                    value,
                    version: numbered(epoch, next),
                    expires_at,
                })
            }
            Operation::Delete { key, .. } if live_version(key.as_str()).is_some() => {
                revision = next;
                removals.push(key.to_string());
                OperationResult::Deleted(true)
            }
            Operation::Delete { .. } => OperationResult::Deleted(false),
            Operation::Check { .. } => OperationResult::Checked,
        };
        let results = checked.map(|()| self.operations.iter().map(execute).collect());
        Ok(Decision { results, removals, revision, now })
    }

    fn try_each(&self, mut check: impl FnMut(&Operation) -> Result<()>) -> Result<()> {
        (1_usize..).zip(&self.operations).try_for_each(|(index, operation)| {
            match check(operation) {
                Err(error) if self.reports_index => Err(error.with_detail("index", index)),
                result => result,
            }
        })
    }
}

impl Decision {
    /// Returns the key and the deadline of each row to write.
    pub(super) fn puts(&self) -> impl Iterator<Item = (&str, Option<i64>)> {
        self.results.iter().flatten().filter_map(|result| match result {
            OperationResult::Put(entry) => {
                Some((entry.key.as_str(), entry.expires_at.map(super::to_bigint)))
            }
            OperationResult::Deleted(_) | OperationResult::Checked => None,
        })
    }

    /// Returns the number of rows to write or delete.
    pub(super) fn row_count(&self) -> usize {
        self.puts().count() + self.removals.len()
    }

    /// Checks that the database has changed each row and the counter.
    pub(super) fn check_changed(&self, changed: usize) -> Result<()> {
        if changed == self.row_count() + 1 {
            return Ok(());
        }
        Err(Error::invalid(SUPPRESSED))
    }
}
