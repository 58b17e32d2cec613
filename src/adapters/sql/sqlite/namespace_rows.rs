//! SQL statements for the table `kv`, and the check that a file has this table.
//!
//! Namespaces and keys are byte strings. This module writes them as text with exactly these bytes, even
//! if they are not UTF-8, and SQLite compares the bytes. Other programs may have written them as BLOBs,
//! which never equal text in SQLite. So the namespace and the key each have two *forms*, text and BLOB,
//! and an entry can be in any of four rows. Reads check all four rows and prefer text. Listings merge
//! them into one entry. A write stores the text form and deletes the other rows.
//!
//! Values can have any storage class. They are read as bytes, and numbers as decimal text. An expiration
//! that is not a number means that the entry does not expire. Rows with a NULL namespace or key are
//! ignored.
//!
//! Each write of an entry that expires also checks a few rows at a random position and deletes the
//! expired ones. Expired entries therefore disappear over time, and no write has to scan the whole table.

use rusqlite::types::{ToSql, ToSqlOutput, ValueRef};
use rusqlite::{Connection, OptionalExtension, Row as SqlRow};

use bytes::Bytes;

use super::describe::check_encoding;
use super::failure::Failure;
use crate::adapters::sql::range::end_of_prefix;
use crate::core::kv_api::{Batch, Range, Record, Row};
use crate::core::types::clock::UnixMillis;
use crate::core::types::error::Error;
use crate::core::types::limits::KV_PAGE_BYTES_MAX;

/// SQL that creates the table in a new file. Existing files have the same schema.
pub(super) const DDL: &str = "\
CREATE TABLE IF NOT EXISTS kv (
    namespace TEXT,
    key TEXT,
    value BLOB NOT NULL,
    metadata TEXT,
    expiration INTEGER,
    PRIMARY KEY (namespace, key)
);
CREATE INDEX IF NOT EXISTS idx_kv_namespace_key ON kv (namespace, key);";

/// Key together with its namespace.
#[derive(Debug)]
pub(super) struct NamespaceKey {
    namespace: Vec<u8>,
    key: Vec<u8>,
}

impl NamespaceKey {
    pub(super) fn new(namespace: &[u8], key: &[u8]) -> Self {
        Self { namespace: namespace.to_vec(), key: key.to_vec() }
    }

    /// Returns the parameters that match this key however it is stored: namespace and key as text and BLOB.
    fn as_text_and_blob(&self) -> [SqlBytes<'_>; 4] {
        let Self { namespace, key } = self;
        [
            SqlBytes::Text(namespace),
            SqlBytes::Blob(namespace),
            SqlBytes::Text(key),
            SqlBytes::Blob(key),
        ]
    }
}

/// Bytes that are passed to SQLite as text or as a BLOB. SQLite never treats the two as equal.
#[derive(Clone, Copy)]
enum SqlBytes<'a> {
    Text(&'a [u8]),
    Blob(&'a [u8]),
}

impl ToSql for SqlBytes<'_> {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(match self {
            Self::Text(bytes) => ValueRef::Text(bytes),
            Self::Blob(bytes) => ValueRef::Blob(bytes),
        }))
    }
}

/// Returns the record of a key, or None if the key is absent or expired.
pub(super) fn read(
    connection: &Connection,
    key: &NamespaceKey,
    now: UnixMillis,
) -> Result<Option<Record>, Failure> {
    // Other programs may have stored the namespace or the key as a BLOB, which never equals text in SQLite.
    let [namespace, namespace_blob, key, key_blob] = key.as_text_and_blob();
    let mut statement = connection.prepare_cached(READ)?;
    let record = statement
        .query_row((namespace, namespace_blob, key, key_blob, whole_seconds(now)), |row| {
            Ok(Record {
                value: to_bytes(row, 0)?.unwrap_or_default(),
                metadata: to_bytes(row, 1)?,
                expiration: to_expiration(row.get_ref(2)?),
            })
        })
        .optional()?;
    Ok(record)
}

/// Inserts or replaces a record.
pub(super) fn write(
    connection: &Connection,
    key: &NamespaceKey,
    record: &Record,
    now: UnixMillis,
) -> Result<(), Failure> {
    upsert(connection, key, record)?;

    // Delete duplicates in which another program has stored the namespace or the key as a BLOB.
    connection.prepare_cached(REMOVE_BLOBS)?.execute(key.as_text_and_blob())?;

    // Each write of an entry that expires also deletes a few expired ones.
    if record.expiration.is_some() {
        connection
            .prepare_cached(DELETE_EXPIRED)?
            .execute((whole_seconds(now), EXPIRY_SAMPLE_ROWS))?;
    }
    Ok(())
}

/// Inserts or replaces the row in which namespace and key are text.
pub(super) fn upsert(
    connection: &Connection,
    NamespaceKey { namespace, key }: &NamespaceKey,
    record: &Record,
) -> Result<(), Failure> {
    let namespace = SqlBytes::Text(namespace);
    let key = SqlBytes::Text(key);
    let metadata = record.metadata.as_deref().map(SqlBytes::Text);
    let parameters = (namespace, key, &record.value[..], metadata, record.expiration);
    connection.prepare_cached(WRITE)?.execute(parameters)?;
    Ok(())
}

/// Deletes a record in all its forms.
pub(super) fn remove(connection: &Connection, key: &NamespaceKey) -> Result<(), Failure> {
    connection.prepare_cached(REMOVE)?.execute(key.as_text_and_blob())?;
    Ok(())
}

/// Returns the next rows of a range that have not expired.
pub(super) fn scan(
    connection: &Connection,
    namespace: &[u8],
    range: &Range,
    now: UnixMillis,
) -> Result<Batch, Failure> {
    let start = inclusive_start(range);
    let end = end_of_prefix(&range.prefix);
    // SQLite sorts every text before every BLOB, so an empty BLOB is above all text keys.
    let text_end = end.as_deref().map_or(SqlBytes::Blob(&[]), SqlBytes::Text);
    let text_keys = (SqlBytes::Text(&start), Some(text_end));
    let blob_keys = (SqlBytes::Blob(&start), end.as_deref().map(SqlBytes::Blob));

    // Other programs may store namespaces and keys as BLOBs. Scan each combination, text first.
    let mut rows = Vec::new();
    let mut cutoff = None;
    for namespace in [SqlBytes::Text(namespace), SqlBytes::Blob(namespace)] {
        for (from, to) in [text_keys, blob_keys] {
            let batch = scan_one_type(connection, namespace, from, to, range.rows_max, now)?;
            cutoff = [cutoff, batch.more_after].into_iter().flatten().min();
            rows.extend(batch.rows);
        }
    }

    // The rows are complete only up to the first key at which a batch was cut off.
    rows.retain(|row| cutoff.as_ref().is_none_or(|cutoff| row.name <= *cutoff));
    // The sort is stable, so the text row of a key stays in front of its duplicates.
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows.dedup_by(|later, earlier| later.name == earlier.name);
    Ok(Batch { rows, more_after: cutoff })
}

/// Returns the first possible key of a range.
fn inclusive_start(range: &Range) -> Vec<u8> {
    match &range.after {
        // The successor of a byte string is the same string followed by a zero byte.
        Some(cursor) if *cursor >= range.prefix => [&cursor[..], &[0]].concat(),
        _ => range.prefix.to_vec(),
    }
}

/// Returns a batch of rows from `start` to `end`. Text arguments match only text, and BLOBs only BLOBs.
fn scan_one_type(
    connection: &Connection,
    namespace: SqlBytes<'_>,
    start: SqlBytes<'_>,
    end: Option<SqlBytes<'_>>,
    rows_max: usize,
    now: UnixMillis,
) -> Result<Batch, Failure> {
    let sql = if end.is_some() { SCAN_WITH_END } else { SCAN };
    let mut statement = connection.prepare_cached(sql)?;
    statement.raw_bind_parameter(1, namespace)?;
    statement.raw_bind_parameter(2, start)?;
    statement.raw_bind_parameter(3, whole_seconds(now))?;
    if let Some(end) = end {
        statement.raw_bind_parameter(4, end)?;
    }
    let mut batch = Batch::default();
    let mut bytes = 0;
    let mut found = statement.raw_query();
    while let Some(row) = found.next()? {
        if batch.rows.len() >= rows_max || bytes >= KV_PAGE_BYTES_MAX {
            batch.more_after = batch.rows.last().map(|last: &Row| last.name.clone());
            break;
        }
        let name = to_bytes(row, 0)?.unwrap_or_default();
        let metadata = to_bytes(row, 1)?;
        bytes += name.len() + metadata.as_ref().map_or(0, Bytes::len);
        batch.rows.push(Row { name, metadata, expiration: to_expiration(row.get_ref(2)?) });
    }
    Ok(batch)
}

/// Returns true if the file has a usable table `kv`, or false if the file has no tables at all.
///
/// # Errors
/// `INVALID` if the file has only other tables, or if its table `kv` can't be used.
pub(super) fn has_usable_table(connection: &Connection, database: &str) -> Result<bool, Failure> {
    check_encoding(connection)?;
    // The column `wr` is true for a table WITHOUT ROWID.
    let kind_and_without_rowid: Option<(String, bool)> = connection
        .query_row(
            "SELECT type, wr FROM pragma_table_list('kv') WHERE schema = 'main'",
            [],
            |row| Ok((row.get(0)?, row.get(1)?)),
        )
        .optional()?;
    let problem = match kind_and_without_rowid {
        None => {
            let count = |sql| connection.query_row(sql, [], |row| row.get::<_, i64>(0));
            if count(COUNT_USER_OBJECTS)? == 0 {
                // The database is empty, so the first write can create the table.
                return Ok(false);
            }
            // Another process may have created the table since the first query.
            if count(COUNT_KV_TABLES)? > 0 {
                return has_usable_table(connection, database);
            }
            Some("it has other tables, but no table kv".to_owned())
        }
        Some((kind, _)) if kind != "table" => Some(format!("its kv is a {kind}, not a table")),
        Some((_, true)) => Some("its table kv is WITHOUT ROWID".to_owned()),
        Some((_, false)) => find_column_problem(connection)?,
    };
    match problem {
        None => Ok(true),
        Some(problem) => Err(Error::invalid(format!(
            "{database} is not a KV database: {problem}; set data_dir of luat.toml to another \
             folder, or move the file away. KV keeps its entries in\n{DDL}"
        ))
        .with_detail("ddl", DDL)
        .into()),
    }
}

/// Returns the problem with the columns or the primary key of the table, or None.
fn find_column_problem(connection: &Connection) -> Result<Option<String>, Failure> {
    struct Column {
        name: String,
        declared_type: String,
        is_required: bool,
    }
    let columns = connection
        .prepare(LIST_COLUMNS)?
        .query_map([], |row| {
            Ok(Column { name: row.get(0)?, declared_type: row.get(1)?, is_required: row.get(2)? })
        })?
        .collect::<Result<Vec<_>, _>>()?;

    for (name, expected) in COLUMNS {
        let Some(column) = columns.iter().find(|column| column.name == name) else {
            return Ok(Some(format!("its table kv has no column {name}")));
        };
        let actual = &column.declared_type;
        if actual != expected {
            return Ok(Some(format!(
                "the column {name} of its table kv is {actual:?}, not {expected}"
            )));
        }
    }

    // An INSERT omits additional columns, so they must be optional.
    for Column { name, is_required, .. } in &columns {
        let is_additional = COLUMNS.iter().all(|(expected, _)| expected != name);
        if is_additional && *is_required {
            return Ok(Some(format!("the column {name} of its table kv must be given a value")));
        }
    }

    let is_unique: bool = connection.query_row(UNIQUE, [], |row| row.get(0))?;
    let problem = "its table kv has no PRIMARY KEY (namespace, key)";
    Ok((!is_unique).then(|| problem.to_owned()))
}

/// Returns the time in Unix seconds, rounded down so that no entry expires early.
pub(super) fn whole_seconds(now: UnixMillis) -> i64 {
    i64::try_from(now.0 / 1_000).unwrap_or(i64::MAX)
}

pub(super) fn to_bytes(row: &SqlRow<'_>, column: usize) -> rusqlite::Result<Option<Bytes>> {
    Ok(match row.get_ref(column)? {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Some(Bytes::copy_from_slice(bytes)),
        // The statements never return numbers in these columns.
        ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => None,
    })
}

#[expect(clippy::cast_possible_truncation, reason = "a cast of a float saturates")]
pub(super) fn to_expiration(value: ValueRef<'_>) -> Option<i64> {
    match value {
        ValueRef::Integer(seconds) => Some(seconds),
        ValueRef::Real(seconds) => Some(seconds.ceil() as i64),
        ValueRef::Null | ValueRef::Text(_) | ValueRef::Blob(_) => None,
    }
}

const COUNT_USER_OBJECTS: &str =
    "SELECT count(*) FROM sqlite_schema WHERE name NOT LIKE 'sqlite!_%' ESCAPE '!'";

const COUNT_KV_TABLES: &str =
    "SELECT count(*) FROM sqlite_schema WHERE name = 'kv' AND type IN ('table', 'view')";

/// SQL that lists the columns of `kv`: name, type, and true if an `INSERT` must give a value.
const LIST_COLUMNS: &str = "\
SELECT lower(name), upper(type), \"notnull\" AND dflt_value IS NULL AND hidden = 0 \
FROM pragma_table_xinfo('kv')";

/// Names and types of the columns that the table `kv` must have.
const COLUMNS: [(&str, &str); 5] = [
    ("namespace", "TEXT"),
    ("key", "TEXT"),
    ("value", "BLOB"),
    ("metadata", "TEXT"),
    ("expiration", "INTEGER"),
];

/// Checks that namespace and key are unique together and compared bytewise.
const UNIQUE: &str = "\
SELECT EXISTS (
    SELECT 1 FROM pragma_index_list('kv') AS list, pragma_index_xinfo(list.name) AS part
    WHERE list.\"unique\" AND NOT list.partial AND part.key
    GROUP BY list.name
    HAVING count(*) = 2 AND min(lower(part.name)) = 'key' AND max(lower(part.name)) = 'namespace'
        AND min(part.coll) = 'BINARY' AND max(part.coll) = 'BINARY'
)";

/// SQL that reads a record. Parameters: namespace as text and BLOB, key as text and BLOB, current time.
const READ: &str = "\
SELECT CAST(value AS BLOB), CAST(metadata AS BLOB), expiration FROM kv
WHERE namespace IN (?1, ?2) AND key IN (?3, ?4) AND (expiration IS NULL OR expiration > ?5)
ORDER BY typeof(namespace) DESC, typeof(key) DESC LIMIT 1";

/// Lists rows from a start key. Parameters: namespace, start, current time.
const SCAN: &str = "\
SELECT key, CAST(metadata AS BLOB), expiration FROM kv
WHERE namespace = ?1 AND key >= ?2 AND (expiration IS NULL OR expiration > ?3) ORDER BY key";

/// SQL that lists the rows of a key range. Parameters: namespace, start, current time, exclusive end.
const SCAN_WITH_END: &str = "\
SELECT key, CAST(metadata AS BLOB), expiration FROM kv
WHERE namespace = ?1 AND key >= ?2 AND key < ?4 AND (expiration IS NULL OR expiration > ?3)
ORDER BY key";

const WRITE: &str = "\
INSERT INTO kv (namespace, key, value, metadata, expiration) VALUES (?1, ?2, ?3, ?4, ?5)
ON CONFLICT (namespace, key) DO UPDATE
SET value = excluded.value, metadata = excluded.metadata, expiration = excluded.expiration";

/// SQL that deletes a record. Parameters: namespace as text and BLOB, key as text and BLOB.
const REMOVE: &str = "DELETE FROM kv WHERE namespace IN (?1, ?2) AND key IN (?3, ?4)";

/// SQL that deletes duplicates of a record in which another program has stored a BLOB instead of text.
/// Parameters: namespace as text and BLOB, key as text and BLOB.
const REMOVE_BLOBS: &str = "\
DELETE FROM kv WHERE namespace IN (?1, ?2) AND key IN (?3, ?4)
AND (typeof(namespace) = 'blob' OR typeof(key) = 'blob')";

/// Checks some rows at a random position and deletes the expired ones.
/// Parameters: current time, number of rows to check.
const DELETE_EXPIRED: &str = "\
DELETE FROM kv WHERE expiration <= ?1 AND rowid IN (
    SELECT rowid FROM kv
    WHERE rowid >= (SELECT abs(random() % (last + 1)) FROM (SELECT max(rowid) AS last FROM kv))
    ORDER BY rowid LIMIT ?2
)";

/// All statements on entries, for the test that counts their steps.
#[cfg(test)]
pub(super) const STATEMENTS: [&str; 7] =
    [READ, SCAN, SCAN_WITH_END, WRITE, REMOVE, REMOVE_BLOBS, DELETE_EXPIRED];

/// Number of rows that a write of an expiring entry checks for expiry.
///
/// A write adds only one row, so the deletion keeps up with any rate of writes.
const EXPIRY_SAMPLE_ROWS: i64 = 16;
