//! SQL statements for one table, in PostgreSQL's dialect.
//!
//! A statement that needs the current time has a parameter for it. If the parameter is NULL, the
//! statement reads the server's clock. Statements for one row read the clock when they check or write the
//! row, after any wait for its lock. Statements for many rows read the clock once, so all rows are
//! compared with the same time.
//!
//! To find a single key, statements use the collation of the column, so that they can use its index. This
//! is safe because `describe` rejects collations that treat different keys as equal. To sort keys,
//! statements name the bytewise collation explicitly.
//!
//! Every parameter has a cast, so that its type does not depend on the table.

use std::sync::Arc;

use crate::adapters::sql::SqlClock;
use crate::adapters::sql::range::KeyRange;
use crate::adapters::sql::schema::TableNames;
use crate::adapters::sql::schema::Versions;
use crate::adapters::sql::versions::version_columns;
use crate::core::types::limits::{
    KEY_BYTES_MAX, PAGE_BYTES_MAX, PAYLOAD_BYTES_MAX, REMOVALS_MAX, TTL_MS_MAX,
};

/// Maximum size of the JSON payloads that the server sends for one page, exceeded by one row at most.
///
/// A full page, measured in the binary encoding, has about this much JSON.
pub(super) const PAGE_PAYLOADS_BYTES_MAX: usize = 2 * PAGE_BYTES_MAX;

/// Type of the payload column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PayloadType {
    /// Type `bytea`.
    Bytes,
    /// Type `text` or `varchar`.
    Text,
    /// Type `json`, which keeps the original text.
    Json,
    /// Type `jsonb`, which keeps the parsed value and not the original text.
    Jsonb,
}

/// SQL texts of the statements. Those that write to a table with versions are in `transaction`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Statements {
    /// SQL that reads an entry. Parameters: key, current time.
    /// Columns: payload (NULL if it is too long), payload length, deadline, epoch, revision.
    pub(super) entry: Arc<str>,
    /// SQL that returns one row if the key is present. Parameters: key, current time.
    pub(super) has: Arc<str>,
    /// SQL that writes an entry that does not expire. Parameters: key, payload.
    pub(super) upsert: Arc<str>,
    /// SQL that writes an entry that expires, and returns its deadline.
    /// Parameters: key, payload, time to live in milliseconds, current time, exact deadline or NULL.
    pub(super) upsert_ttl: Arc<str>,
    /// SQL that deletes an entry that has not expired. Parameters: key, current time.
    pub(super) delete: Arc<str>,
    /// SQL that lists the entries of a range in key order.
    ///
    /// Parameters: current time, start, maximum number of rows, maximum payload bytes, end.
    /// Columns: key, those of `entry`, and the number of rows found before the limit on bytes was applied.
    /// The second variant returns `true` in place of each payload, as does that of `entries_by_keys`.
    pub(super) list_entries: [RangeStatement; 2],
    /// SQL that lists the keys of a range in order.
    /// Parameters: current time, start, maximum number of rows, end.
    pub(super) list_keys: RangeStatement,
    /// SQL that reads the entries of given keys, with the same columns as `list_entries`.
    /// Parameters: current time, array of keys, maximum number of rows, maximum payload bytes.
    pub(super) entries_by_keys: [Arc<str>; 2],
}

/// SQL of a statement over a key range, in one variant with an end parameter and one without.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RangeStatement {
    without_end: Arc<str>,
    with_end: Arc<str>,
}

impl RangeStatement {
    /// Builds both variants. `select` turns a condition on the key into a statement.
    fn new(names: &TableNames, end_parameter: &str, select: impl Fn(&str) -> String) -> Self {
        let key = &names.key;
        let from_start = format!("{key} {BYTEWISE} >= CAST($2 AS text)");
        let before_end = format!("{key} {BYTEWISE} < CAST({end_parameter} AS text)");
        Self {
            without_end: select(&from_start).into(),
            with_end: select(&format!("{from_start} AND {before_end}")).into(),
        }
    }

    pub(super) fn for_range(&self, range: &KeyRange) -> Arc<str> {
        Arc::clone(if range.end.is_some() { &self.with_end } else { &self.without_end })
    }
}

impl Statements {
    pub(super) fn new(
        names: &TableNames,
        payload_type: PayloadType,
        versions: Option<&Versions>,
    ) -> Self {
        let TableNames { table, key, payload, expire } = names;
        let version = version_columns(versions);

        // Statements that find one row take the key as $1 and the current time as $2.
        let now = now_ms("$2");
        let live_row = format!(
            "FROM {table} WHERE {key} = CAST($1 AS text) \
             AND ({expire} IS NULL OR {expire} > {now})"
        );
        let size = payload_type.size_sql(names);
        let read_payload = payload_type.read_sql(names);
        let payload_if_small =
            format!("CASE WHEN {size} <= {PAYLOAD_BYTES_MAX} THEN {read_payload} END");

        // An upsert with a time to live takes the milliseconds as $3 and the current time as $4.
        let deadline = deadline_sql("CAST($3 AS bigint)", "CAST($5 AS bigint)", &now_ms("$4"));
        let new_payload = payload_type.write_sql("CAST($2 AS bytea)");
        let upsert = |deadline: &str| {
            format!(
                "INSERT INTO {table} ({key}, {payload}, {expire}) \
                 VALUES (CAST($1 AS text), {new_payload}, {deadline}) ON CONFLICT ({key}) DO UPDATE \
                 SET {payload} = excluded.{payload}, {expire} = {deadline}"
            )
        };

        let omitted = if payload_type == PayloadType::Bytes {
            "CAST('true' AS bytea)"
        } else {
            "CAST('true' AS text)"
        };
        let entries_where = [read_payload.as_str(), omitted]
            .map(|payload| |condition: &str| select_entries(names, payload, &version, condition));
        let keys_where = |condition: &str| select_keys(names, condition);
        Self {
            entry: format!("SELECT {payload_if_small}, {size}, {expire}, {version} {live_row}")
                .into(),
            has: format!("SELECT 1 {live_row}").into(),
            upsert: format!("{} RETURNING CAST(NULL AS bigint), {SHOW_WARNINGS}", upsert("NULL"))
                .into(),
            upsert_ttl: format!("{} RETURNING {expire}, {SHOW_WARNINGS}", upsert(&deadline)).into(),
            delete: format!("DELETE {live_row} RETURNING {SHOW_WARNINGS}").into(),
            list_entries: entries_where.map(|select| RangeStatement::new(names, "$5", select)),
            list_keys: RangeStatement::new(names, "$4", keys_where),
            entries_by_keys: entries_where
                .map(|select| select(&format!("{key} = ANY (CAST($2 AS text[]))")).into()),
        }
    }
}

/// Returns the SQL that deletes a batch of expired rows, and skips rows that are locked.
///
/// It has no parameters, so that the server never waits for the client with these rows locked.
pub(super) fn delete_expired(
    TableNames { table, key, expire, .. }: &TableNames,
    clock: &SqlClock,
) -> String {
    let is_expired = format!("{expire} <= (SELECT {})", now_ms(&bigint(clock.time_override_ms())));
    format!(
        "DELETE FROM {table} WHERE {key} = ANY (ARRAY(SELECT {key} FROM {table} \
         WHERE {is_expired} AND {key} IS NOT NULL \
         LIMIT {REMOVALS_MAX} FOR UPDATE SKIP LOCKED)) AND {is_expired}"
    )
}

/// Returns the SQL that lists the keys of all entries that match a condition.
fn select_keys(names: &TableNames, condition: &str) -> String {
    let TableNames { table, key, .. } = names;
    format!(
        "SELECT CAST({key} AS text) FROM {table} WHERE {} \
         ORDER BY {key} {BYTEWISE} LIMIT CAST($3 AS bigint)",
        is_listed(names, condition)
    )
}

/// Returns the SQL condition that a row is a valid entry, has not expired and matches `condition`.
fn is_listed(TableNames { key, expire, .. }: &TableNames, condition: &str) -> String {
    format!(
        "{condition} AND octet_length({key}) BETWEEN 1 AND {KEY_BYTES_MAX} \
         AND ({expire} IS NULL OR {expire} > (SELECT {}))",
        now_ms("$1")
    )
}

/// Returns the SQL that selects the current time: the value of `$1`, or else the server's clock.
pub(super) fn select_now() -> String {
    format!("SELECT {}", now_ms("$1"))
}

/// Returns the SQL that lists entries up to a maximum number of rows and of payload bytes.
fn select_entries(names: &TableNames, payload: &str, version: &str, condition: &str) -> String {
    let TableNames { table, key, expire, .. } = names;
    let size = format!("octet_length({payload})");
    let is_listed = is_listed(names, condition);

    // Select the first $3 rows in key order.
    let page = format!(
        "SELECT CAST({key} AS text) AS found_key, {payload} AS found_payload, {size} AS found_size, \
         {expire} AS found_deadline, {version} FROM {table} WHERE {is_listed} \
         ORDER BY {key} {BYTEWISE} LIMIT CAST($3 AS bigint)"
    );
    // Add to each row the number of rows, and the total payload size of the preceding rows.
    let measured = format!(
        "SELECT *, count(*) OVER () AS found_rows, coalesce(sum(found_size) OVER (\
         ORDER BY found_key {BYTEWISE} ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) \
         AS bytes_before FROM ({page}) AS page"
    );
    // Stop after $4 payload bytes, and replace an oversized payload by NULL.
    format!(
        "SELECT found_key, CASE WHEN found_size <= {PAYLOAD_BYTES_MAX} THEN found_payload END, \
         found_size, found_deadline, found_epoch, found_revision, found_rows \
         FROM ({measured}) AS measured \
         WHERE bytes_before < CAST($4 AS bigint) ORDER BY found_key {BYTEWISE}"
    )
}

impl PayloadType {
    /// Returns the SQL that reads the payload: `bytea` as bytes, all other types as text.
    fn read_sql(self, TableNames { payload, .. }: &TableNames) -> String {
        match self {
            Self::Bytes => payload.to_string(),
            Self::Text | Self::Json | Self::Jsonb => format!("CAST({payload} AS text)"),
        }
    }

    /// Returns the SQL for the size of the payload in bytes.
    fn size_sql(self, names: &TableNames) -> String {
        format!("octet_length({})", self.read_sql(names))
    }

    /// Returns the SQL that converts the bytes of a payload to the type of the payload column.
    pub(super) fn write_sql(self, bytes: &str) -> String {
        let text = format!("convert_from({bytes}, 'UTF8')");
        match self {
            Self::Bytes => bytes.to_owned(),
            Self::Text => text,
            Self::Json => format!("CAST({text} AS json)"),
            Self::Jsonb => format!("CAST({text} AS jsonb)"),
        }
    }
}

/// Returns the SQL for the deadline of a write. An exact deadline, `until`, has the bounds of `Ttl::until`.
pub(super) fn deadline_sql(ttl: &str, until: &str, now: &str) -> String {
    format!(
        "CASE WHEN {until} IS NULL THEN {ttl} + {now} \
         ELSE least(greatest({until}, {now} + 1), {now} + {TTL_MS_MAX}) END"
    )
}

/// Returns the SQL for a number, or for NULL.
pub(super) fn bigint(number: Option<i64>) -> String {
    format!("CAST({} AS bigint)", number.map_or_else(|| "NULL".to_owned(), |it| it.to_string()))
}

/// SQL that makes the commit send its warning about a `standby`, whatever the settings of the role are.
const SHOW_WARNINGS: &str = "set_config('client_min_messages', 'warning', true)";

/// SQL clause that compares keys by their bytes.
const BYTEWISE: &str = "COLLATE \"C\"";

/// Returns SQL for the current time in Unix milliseconds, rounded down: the parameter, or the server's
/// clock if the parameter is NULL.
pub(super) fn now_ms(parameter: &str) -> String {
    format!(
        "coalesce(CAST({parameter} AS bigint), \
         CAST(floor(extract(epoch FROM clock_timestamp()) * 1000) AS bigint))"
    )
}
