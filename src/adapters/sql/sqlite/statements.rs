//! SQL statements for one table, in SQLite's dialect.
//!
//! A statement that needs the current time has a parameter for it. If the parameter is NULL, the
//! statement reads SQLite's clock. SQLite reads the clock only once per statement, so all rows are
//! compared with the same time.
//!
//! Statements name the bytewise collation explicitly, so keys are compared bytewise even if the column
//! has another collation.

use crate::adapters::sql::SqlClock;
use crate::adapters::sql::schema::Versions;
use crate::adapters::sql::schema::{KeyLimit, TableNames};
use crate::adapters::sql::versions::version_columns;
use crate::core::types::limits::TTL_MS_MAX;

/// Names, SQL statements and limits of an open table.
#[derive(Debug)]
pub(super) struct TableInfo {
    pub(super) names: TableNames,
    pub(super) statements: Statements,
    pub(super) key_limit: KeyLimit,
    pub(super) clock: SqlClock,
}

impl TableInfo {
    pub(super) fn new(
        names: TableNames,
        versions: Option<&Versions>,
        key_limit: KeyLimit,
        clock: SqlClock,
    ) -> Self {
        let statements = Statements::new(&names, versions);
        Self { names, statements, key_limit, clock }
    }
}

/// SQL texts of the statements. Each connection prepares a text once and caches the result.
#[derive(Debug)]
pub(super) struct Statements {
    /// SQL that reads an entry. Parameters: key, current time. Columns: payload, deadline, epoch, revision.
    pub(super) entry: String,
    /// SQL that returns one row if the key is present. Parameters: key, current time.
    pub(super) has: String,
    /// SQL that writes an entry that does not expire. Parameters: key, payload.
    pub(super) upsert: String,
    /// SQL that writes an entry that expires, and returns its deadline.
    /// Parameters: key, payload, time to live in milliseconds, current time, exact deadline or NULL.
    pub(super) upsert_ttl: String,
    /// SQL that deletes an entry that has not expired. Parameters: key, current time.
    pub(super) delete: String,
    /// SQL that deletes expired rows. Parameters: current time, maximum number of rows.
    pub(super) delete_expired: String,
    /// SQL that lists the entries of a range in key order. The range contains its start, but not its end.
    /// Parameters: current time, start, end, whether to omit the payloads. Columns: key, and those of `entry`.
    pub(super) list: String,
    /// SQL of the writes to a table with versions.
    pub(super) transaction: Option<TransactionStatements>,
}

#[derive(Debug)]
pub(super) struct TransactionStatements {
    /// Parameter: current time. Columns: epoch, last revision, current time.
    pub(super) read_counter: String,
    /// Parameter: key. Columns: revision, deadline.
    pub(super) read_row: String,
    /// Parameter: revision.
    pub(super) set_counter: String,
    /// Parameter: key.
    pub(super) delete: String,
    /// Parameters: key, payload, deadline, revision.
    pub(super) upsert: String,
}

impl TransactionStatements {
    fn new(TableNames { table, key, payload, expire }: &TableNames, versions: &Versions) -> Self {
        let Versions { column, counter, .. } = versions;
        let row = format!("FROM {table} WHERE {key} = ?1 {BYTEWISE}");
        Self {
            read_counter: format!(
                "SELECT *, {} FROM ({})",
                now_ms("?1"),
                versions.select_counter()
            ),
            read_row: format!("SELECT {}, {expire} {row}", versions.revision_sql()),
            set_counter: format!("UPDATE {counter} SET revision = ?1 WHERE id = 1"),
            delete: format!("DELETE {row}"),
            upsert: format!(
                "INSERT INTO {table} ({key}, {payload}, {expire}, {column}) VALUES (?1, ?2, ?3, ?4) \
                 ON CONFLICT ({key}) DO UPDATE SET {payload} = ?2, {expire} = ?3, {column} = ?4"
            ),
        }
    }
}

impl Statements {
    pub(super) fn new(names: &TableNames, versions: Option<&Versions>) -> Self {
        let TableNames { table, key, payload, expire } = names;
        let version = version_columns(versions);
        let is_live = |now: String| format!("({expire} IS NULL OR {expire} > {now})");

        // Statements that find one row take the key as ?1 and the current time as ?2.
        let live_row =
            format!("FROM {table} WHERE {key} = ?1 {BYTEWISE} AND {}", is_live(now_ms("?2")));

        // An upsert with a time to live takes the milliseconds as ?3 and the current time as ?4.
        // An exact deadline, ?5, has the bounds of `Ttl::until`.
        let now = now_ms("?4");
        let deadline = format!("{now} + coalesce(min(max(?5 - {now}, 1), {TTL_MS_MAX}), ?3)");
        let upsert = |deadline: &str| {
            format!(
                "INSERT INTO {table} ({key}, {payload}, {expire}) VALUES (?1, ?2, {deadline}) \
                 ON CONFLICT ({key}) DO UPDATE \
                 SET {payload} = excluded.{payload}, {expire} = excluded.{expire}"
            )
        };

        // Statements for many rows take the current time as ?1.
        let is_expired = format!("{expire} <= {}", now_ms("?1"));
        let is_listed = is_live(now_ms("?1"));
        Self {
            transaction: versions.map(|versions| TransactionStatements::new(names, versions)),
            entry: format!("SELECT {payload}, {expire}, {version} {live_row}"),
            has: format!("SELECT 1 {live_row}"),
            upsert: upsert("NULL"),
            upsert_ttl: format!("{} RETURNING {expire}", upsert(&deadline)),
            delete: format!("DELETE {live_row}"),
            delete_expired: format!(
                "DELETE FROM {table} WHERE {key} {BYTEWISE} IN (SELECT {key} FROM {table} \
                 WHERE {is_expired} AND {key} IS NOT NULL LIMIT ?2)"
            ),
            list: format!(
                "SELECT {key}, CASE WHEN ?4 THEN 'true' ELSE {payload} END, {expire}, {version} FROM {table} \
                 WHERE {key} >= ?2 {BYTEWISE} AND {key} < ?3 {BYTEWISE} AND {is_listed} \
                 ORDER BY {key} {BYTEWISE}"
            ),
        }
    }
}

/// SQL clause that compares keys by their bytes.
const BYTEWISE: &str = "COLLATE BINARY";

/// Returns SQL for the current time in Unix milliseconds: the parameter, or SQLite's clock if it is NULL.
///
/// SQLite's clock returns seconds as a float, so the milliseconds are rounded to remove float error.
fn now_ms(parameter: &str) -> String {
    format!("coalesce({parameter}, CAST(round(unixepoch('subsec') * 1000) AS INTEGER))")
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;

    use super::*;
    use crate::adapters::sql::Identifier;

    /// Every statement finds its rows through an index, without a scan of the table or a sort.
    #[test]
    fn every_statement_finds_its_rows_by_an_index() {
        let name = |name| Identifier::new(name).expect("a valid name");
        let names = TableNames {
            table: name("kv_store"),
            key: name("key"),
            payload: name("value"),
            expire: name("expires_at"),
        };
        let connection = Connection::open_in_memory().expect("opens");
        connection
            .execute_batch(&names.ddl(crate::adapters::sql::schema::Dialect::Sqlite))
            .expect("valid");
        let statements = Statements::new(&names, None);
        let by_key = "INDEX sqlite_autoindex_kv_store_1 (key";
        let by_deadline = "INDEX idx_kv_store_expires_at (expires_at<?)";
        for (statement, expected_steps) in [
            (&*statements.entry, &[by_key][..]),
            (&statements.has, &[by_key]),
            (&statements.delete, &[by_key]),
            (&statements.delete_expired, &[by_key, "LIST SUBQUERY", by_deadline][..]),
            (&statements.list, &[by_key]),
        ] {
            let plan: Vec<String> = connection
                .prepare(&format!("EXPLAIN QUERY PLAN {statement}"))
                .expect("valid")
                .raw_query()
                .mapped(|row| row.get("detail"))
                .collect::<Result<_, _>>()
                .expect("text");
            assert_eq!(plan.len(), expected_steps.len(), "{statement}: {plan:?}");
            for (step, expected) in plan.iter().zip(expected_steps) {
                assert!(step.contains(expected) && !step.contains("SCAN"), "{statement}: {plan:?}");
            }
        }
    }
}
