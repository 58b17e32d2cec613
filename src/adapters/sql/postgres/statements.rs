//! SQL statements for one table, in PostgreSQL's dialect.
//!
//! A statement that needs the current time has a parameter for it. If the parameter is NULL, the
//! statement reads the server's clock. Statements for one row read the clock when they check or write the
//! row, after any wait for its lock. Statements for many rows read the clock once, so all rows are
//! compared with the same time.
//!
//! To find a single key, statements use the collation of the column, so that they can use its index. This
//! is safe because `describe` rejects collations that treat different keys as equal. To sort keys,
//! statements name a bytewise collation explicitly: that of an index, if the table has one.
//!
//! A page or a cleanup must walk an index and stop at its limit. If the planner expects few rows, it reads
//! and sorts the whole range instead, and its statistics are often missing or old. So these statements
//! leave it nothing to estimate: their bounds are subqueries, and they use [`filter`] and [`first_rows`].
//!
//! Every parameter has a cast, so that its type does not depend on the table.

use std::sync::Arc;

use crate::adapters::sql::SqlClock;
use crate::adapters::sql::payload::JsonColumn;
use crate::adapters::sql::range::KeyRange;
use crate::adapters::sql::schema::TableNames;
use crate::adapters::sql::schema::Versions;
use crate::adapters::sql::versions::version_columns;
use crate::core::types::limits::{
    KEY_BYTES_MAX, PAGE_BYTES_MAX, PAYLOAD_BYTES_MAX, REMOVALS_MAX, TTL_MS_MAX,
};

/// Indexes that pages and cleanups can walk.
#[derive(Clone, Debug)]
pub(super) struct Indexes {
    /// Bytewise collation of an index of the keys, or "C" if there is no such index.
    ///
    /// A statement can only use an index whose collation it names, even if another one sorts alike.
    pub(super) key_collation: String,
    /// True if an index starts with the deadlines.
    pub(super) has_deadlines: bool,
}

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
    /// Parameters: current time, start, maximum number of rows, maximum payload bytes, [`end_of`] the range.
    /// Columns: key, those of `entry`, and the number of rows found before the limit on bytes was applied.
    /// The second variant returns `true` in place of each payload, as does that of `entries_by_keys`.
    pub(super) list_entries: [Arc<str>; 2],
    /// SQL that lists the keys of a range in order.
    /// Parameters: current time, start, maximum number of rows, end.
    pub(super) list_keys: Arc<str>,
    /// SQL that reads the entries of given keys, with the same columns as `list_entries`.
    /// Parameters: current time, array of keys, maximum number of rows, maximum payload bytes.
    pub(super) entries_by_keys: [Arc<str>; 2],
}

impl Statements {
    pub(super) fn new(
        names: &TableNames,
        payload_type: PayloadType,
        versions: Option<&Versions>,
        indexes: &Indexes,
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
        let bytewise = format!("COLLATE \"{}\"", indexes.key_collation);
        let in_range = |end: &str| {
            format!(
                "{key} {bytewise} >= (SELECT CAST($2 AS text)) \
                 AND {key} {bytewise} < (SELECT CAST({end} AS text))"
            )
        };
        let among_keys = format!("{key} = ANY (ARRAY(SELECT unnest(CAST($2 AS text[]))))");
        let entries_where = |condition: &str| {
            [read_payload.as_str(), omitted].map(|payload| {
                select_entries(names, payload, &version, condition, &bytewise).into()
            })
        };
        Self {
            entry: format!("SELECT {payload_if_small}, {size}, {expire}, {version} {live_row}")
                .into(),
            has: format!("SELECT 1 {live_row}").into(),
            upsert: format!("{} RETURNING CAST(NULL AS bigint), {SHOW_WARNINGS}", upsert("NULL"))
                .into(),
            upsert_ttl: format!("{} RETURNING {expire}, {SHOW_WARNINGS}", upsert(&deadline)).into(),
            delete: format!("DELETE {live_row} RETURNING {SHOW_WARNINGS}").into(),
            list_entries: entries_where(&in_range("$5")),
            list_keys: select_page(
                names,
                &format!("CAST({key} AS text)"),
                &in_range("$4"),
                &bytewise,
            )
            .into(),
            entries_by_keys: entries_where(&among_keys),
        }
    }
}

/// Returns the SQL that deletes a batch of expired rows, and skips rows that are locked.
///
/// It has no parameters, so that the server never waits for the client with these rows locked.
pub(super) fn delete_expired(
    TableNames { table, key, expire, .. }: &TableNames,
    indexes: &Indexes,
    clock: &SqlClock,
) -> String {
    let now = format!("(SELECT {})", now_ms(&bigint(clock.time_override_ms())));
    // The order makes the planner walk the index. Without an index, each batch would sort all expired rows.
    let order = if indexes.has_deadlines { format!("ORDER BY {expire}") } else { String::new() };
    let expired = format!(
        "SELECT {key} FROM {table} WHERE {expire} BETWEEN (SELECT {}) AND {now} \
         AND {key} IS NOT NULL {order} FOR UPDATE SKIP LOCKED",
        i64::MIN
    );
    format!(
        "DELETE FROM {table} WHERE {key} = ANY (ARRAY({})) AND {}",
        first_rows(&expired, &REMOVALS_MAX.to_string()),
        filter(&format!("{expire} <= {now}"))
    )
}

/// Returns the first text after a range. If the range has no end, that text sorts after every valid key.
///
/// The planner takes two unknown bounds for a narrow range, but a single one for a third of the table.
pub(super) fn end_of(range: &KeyRange) -> String {
    let after_all_keys = || char::MAX.to_string().repeat(KEY_BYTES_MAX / char::MAX.len_utf8() + 1);
    range.end.clone().unwrap_or_else(after_all_keys)
}

/// Returns the SQL that selects `columns` of the first $3 entries that match a condition, in key order.
fn select_page(names: &TableNames, columns: &str, condition: &str, bytewise: &str) -> String {
    let TableNames { table, key, expire, .. } = names;
    let is_entry = filter(&format!(
        "octet_length({key}) BETWEEN 1 AND {KEY_BYTES_MAX} \
         AND ({expire} IS NULL OR {expire} > (SELECT {}))",
        now_ms("$1")
    ));
    let entries = format!(
        "SELECT {columns} FROM {table} WHERE {condition} AND {is_entry} ORDER BY {key} {bytewise}"
    );
    first_rows(&entries, "CAST($3 AS bigint)")
}

/// Returns a form of a condition that uses no index, and that the planner expects nearly all rows to meet.
fn filter(condition: &str) -> String {
    format!("CASE WHEN {condition} THEN 1 END IS NOT NULL")
}

/// Returns the SQL that selects the first `count` rows of `select`.
///
/// The planner can't read the inner limit and assumes a tenth of the rows, so it prefers an index to a sort,
/// however few rows it expects. The outer limit keeps the estimated cost in a huge table below that at
/// which the server compiles the statement or starts workers for it.
fn first_rows(select: &str, count: &str) -> String {
    format!("SELECT * FROM ({select} LIMIT (SELECT {count})) AS first_rows LIMIT {count}")
}

/// Returns the SQL that selects the current time: the value of `$1`, or else the server's clock.
pub(super) fn select_now() -> String {
    format!("SELECT {}", now_ms("$1"))
}

/// Returns the SQL that lists entries up to a maximum number of rows and of payload bytes.
fn select_entries(
    names: &TableNames,
    payload: &str,
    version: &str,
    condition: &str,
    bytewise: &str,
) -> String {
    let TableNames { key, expire, .. } = names;
    let columns = format!(
        "CAST({key} AS text) AS found_key, {payload} AS found_payload, \
         octet_length({payload}) AS found_size, {expire} AS found_deadline, {version}"
    );
    let page = select_page(names, &columns, condition, bytewise);
    // Add to each row the number of rows, and the total payload size of the preceding rows.
    let measured = format!(
        "SELECT *, count(*) OVER () AS found_rows, coalesce(sum(found_size) OVER (\
         ORDER BY found_key {bytewise} ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) \
         AS bytes_before FROM ({page}) AS page"
    );
    // Stop after $4 payload bytes, and replace an oversized payload by NULL.
    format!(
        "SELECT found_key, CASE WHEN found_size <= {PAYLOAD_BYTES_MAX} THEN found_payload END, \
         found_size, found_deadline, found_epoch, found_revision, found_rows \
         FROM ({measured}) AS measured \
         WHERE bytes_before < CAST($4 AS bigint) ORDER BY found_key {bytewise}"
    )
}

impl PayloadType {
    pub(super) const fn json_column(self) -> JsonColumn {
        match self {
            Self::Bytes | Self::Text | Self::Json => JsonColumn::Text,
            Self::Jsonb => JsonColumn::Jsonb,
        }
    }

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

/// Returns SQL for the current time in Unix milliseconds, rounded down: the parameter, or the server's
/// clock if the parameter is NULL.
pub(super) fn now_ms(parameter: &str) -> String {
    format!(
        "coalesce(CAST({parameter} AS bigint), \
         CAST(floor(extract(epoch FROM clock_timestamp()) * 1000) AS bigint))"
    )
}
