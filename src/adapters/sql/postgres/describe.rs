//! Reads the definition of a PostgreSQL table, and prepares what calls on the table need.
//!
//! The definition comes from the system catalog, which needs no privilege on the table itself. The table
//! name is resolved as in a statement: it is case-sensitive and uses the search path.

use std::sync::Arc;

use super::access::{Parameter, Query, run_query};
use super::connection::column;
use super::pool::Pool;
use super::statements::{Indexes, PayloadType, Statements};
use crate::adapters::sql::schema::{
    ColumnDescription, ColumnType, KeyLimit, RelationKind, TableDescription, TableNames,
};
use crate::adapters::sql::{SqlClock, TableOptions, Versions};
use crate::core::types::entry::Key;
use crate::core::types::error::{Error, Result};

/// Names, SQL statements and limits for one definition of a table.
#[derive(Debug)]
pub(super) struct TableInfo {
    pub(super) names: TableNames,
    pub(super) statements: Statements,
    pub(super) payload_type: PayloadType,
    /// True if commits to the table survive a crash of the server.
    pub(super) is_durable: bool,
    pub(super) indexes: Indexes,
    pub(super) clock: SqlClock,
    key_limit: KeyLimit,
}

impl TableInfo {
    /// Checks the definition of a table and prepares the statements for it.
    ///
    /// # Errors
    /// `INVALID`, naming the configuration field, if a store can't use the table.
    pub(super) fn new(
        options: &TableOptions,
        versions: Option<&Versions>,
        definition: &TableDefinition,
    ) -> Result<Self> {
        let names = options.names.clone();
        let key_limit = names.check_table_with(&definition.table, versions)?;
        // `check_table` has already rejected the column types that can't hold payloads.
        let Some(payload_type) = definition.payload_type else {
            return Err(Error::internal("a payload column of no type that holds payloads"));
        };
        Ok(Self {
            statements: Statements::new(&names, payload_type, versions, &definition.indexes),
            indexes: definition.indexes.clone(),
            payload_type,
            is_durable: definition.is_durable,
            clock: options.clock.clone(),
            key_limit,
            names,
        })
    }

    /// Returns true if another table has the same statements and the same limit for keys.
    pub(super) fn has_same_statements_and_limit(&self, other: &Self) -> bool {
        self.statements == other.statements && self.key_limit == other.key_limit
    }

    /// Checks that a key fits the key column.
    ///
    /// # Errors
    /// `INVALID` if the key is too long, with the limit in characters in `details.limit`.
    pub(super) fn check_key(&self, key: &Key) -> Result<()> {
        self.key_limit.check(key.as_str(), &self.names)
    }
}

/// Definition of an existing table, with details that only PostgreSQL has.
pub(super) struct TableDefinition {
    pub(super) table: TableDescription,
    /// Type of the payload column, or None if the column is missing or can't hold payloads.
    pub(super) payload_type: Option<PayloadType>,
    /// True if commits to the table survive a crash of the server.
    pub(super) is_durable: bool,
    pub(super) indexes: Indexes,
}

/// Returns the definition of a table, or None if the table does not exist.
pub(super) async fn describe(
    pool: &Arc<Pool>,
    names: &TableNames,
) -> Result<Option<TableDefinition>> {
    let rows = |text: &'static str, parameters: Vec<Parameter>| async move {
        run_query(pool, &Query::read(text, parameters)).await.map(|answer| answer.rows)
    };
    let relation = rows(RELATION, vec![Box::new(names.table.to_string())]).await?;
    let row = relation.first().ok_or_else(|| Error::internal("no answer about the server"))?;
    check_server(column(row, 0)?, column(row, 1)?)?;
    let Some(id) = column::<Option<u32>>(row, 2)? else {
        return Ok(None);
    };
    let kind = relation_kind(column(row, 3)?);
    let is_durable = column(row, 4)?;
    let mut columns = Vec::new();
    let mut payload_type = None;
    let mut key_collation = None;
    for row in &rows(COLUMNS, vec![Box::new(id)]).await? {
        let name: &str = column(row, 0)?;
        let base: &str = column(row, 2)?;
        if name == names.payload.as_str() {
            payload_type = to_payload_type(base);
        }
        if name == names.key.as_str() {
            key_collation = column::<Option<String>>(row, 7)?;
        }
        columns.push(ColumnDescription {
            name: name.to_owned(),
            declared_type: column(row, 1)?,
            holds: to_column_type(base, column(row, 3)?),
            is_not_null: column(row, 4)?,
            has_default: column(row, 5)?,
            is_generated: column(row, 6)?,
        });
    }
    let key = names.key.as_str().to_owned();
    let indexes = rows(KEY_INDEXES, vec![Box::new(id), Box::new(key)]).await?;
    for index in &indexes {
        key_collation = key_collation.or(column(index, 0)?);
    }
    let table = TableDescription {
        kind,
        columns,
        is_key_unique: !indexes.is_empty(),
        key_collation,
        folds_case: false,
    };
    let indexes = ordered_indexes(pool, id, names).await?;
    Ok(Some(TableDefinition { table, payload_type, is_durable, indexes }))
}

async fn ordered_indexes(pool: &Arc<Pool>, table_id: u32, names: &TableNames) -> Result<Indexes> {
    let answer = run_query(pool, &Query::read(ORDERED_INDEXES, vec![Box::new(table_id)])).await?;
    let mut key_collation = None;
    let mut has_deadlines = false;
    for index in &answer.rows {
        let first_column: &str = column(index, 0)?;
        if first_column == names.key.as_str() {
            key_collation = key_collation.or(column(index, 1)?);
        }
        has_deadlines |= first_column == names.expire.as_str();
    }
    Ok(Indexes { key_collation: key_collation.unwrap_or_else(|| "C".to_owned()), has_deadlines })
}

fn check_server(version: i32, encoding: &str) -> Result<()> {
    if version < VERSION_MIN {
        return Err(Error::invalid(format!(
            "host: the server is PostgreSQL {}; a store needs {} or newer",
            version / VERSION_UNIT,
            VERSION_MIN / VERSION_UNIT
        ))
        .with_detail("field", "host"));
    }
    // Keys are sorted by their UTF-8 bytes, and other encodings sort differently.
    if encoding != "UTF8" {
        return Err(Error::invalid(format!(
            "database: its encoding is {encoding}, but a store needs UTF8; use a database with \
             ENCODING 'UTF8'"
        ))
        .with_detail("field", "database"));
    }
    Ok(())
}

fn relation_kind(kind: &str) -> RelationKind {
    match kind {
        // Ordinary and partitioned tables.
        "r" | "p" => RelationKind::Table,
        // Views and materialized views.
        "v" | "m" => RelationKind::View,
        _ => RelationKind::Virtual,
    }
}

/// Maps the name of a PostgreSQL type to the kind of data that it holds.
fn to_column_type(base: &str, length: Option<i32>) -> ColumnType {
    match base {
        "varchar" => ColumnType::Text(length.and_then(|length| usize::try_from(length).ok())),
        "text" => ColumnType::Text(None),
        "bytea" => ColumnType::Bytes,
        "json" | "jsonb" => ColumnType::Json,
        "int8" => ColumnType::Integer,
        // This includes `char`, which pads keys with spaces, and integers too small for Unix milliseconds.
        _ => ColumnType::Other,
    }
}

fn to_payload_type(base: &str) -> Option<PayloadType> {
    match base {
        "bytea" => Some(PayloadType::Bytes),
        "text" | "varchar" => Some(PayloadType::Text),
        "json" => Some(PayloadType::Json),
        "jsonb" => Some(PayloadType::Jsonb),
        _ => None,
    }
}

/// SQL that describes the server and a table. Parameter: table name in quotes.
///
/// Columns: server version, encoding, table id (NULL if the table does not exist), table kind,
/// durability of commits.
const RELATION: &str = "\
SELECT CAST(current_setting('server_version_num') AS integer), \
    current_setting('server_encoding'), \
    relation.oid, \
    CAST(relation.relkind AS text), \
    relation.relpersistence = 'p' AND current_setting('synchronous_commit') <> 'off' \
        AND current_setting('fsync') = 'on' \
FROM (SELECT to_regclass(CAST($1 AS text)) AS id) AS wanted \
LEFT JOIN pg_catalog.pg_class AS relation ON relation.oid = wanted.id";

/// Reads the columns of a table. Parameter: id of the table.
///
/// Columns: name, declared type, base type (which differs for a domain), maximum length in characters,
/// true if NULL is rejected, true if there is a default, true if the column is generated, and the
/// collation if it may treat different texts as equal.
const COLUMNS: &str = "\
SELECT CAST(a.attname AS text), \
    format_type(a.atttypid, a.atttypmod), \
    CAST(base.typname AS text), \
    CASE WHEN coalesce(domain.typtypmod, a.atttypmod) >= 4 \
        THEN coalesce(domain.typtypmod, a.atttypmod) - 4 END, \
    a.attnotnull OR coalesce(domain.typnotnull, false), \
    a.atthasdef OR a.attidentity <> '' OR coalesce(domain.typdefault IS NOT NULL, false), \
    a.attgenerated <> '' OR a.attidentity = 'a', \
    CASE WHEN NOT c.collisdeterministic THEN CAST(c.collname AS text) END \
FROM pg_catalog.pg_attribute AS a \
LEFT JOIN pg_catalog.pg_type AS domain ON domain.oid = a.atttypid AND domain.typtype = 'd' \
JOIN pg_catalog.pg_type AS base ON base.oid = coalesce(domain.typbasetype, a.atttypid) \
LEFT JOIN pg_catalog.pg_collation AS c ON c.oid = a.attcollation \
WHERE a.attrelid = CAST($1 AS oid) AND a.attnum > 0 AND NOT a.attisdropped \
ORDER BY a.attnum";

/// SQL that lists the unique single-column indexes of the key, which an upsert needs.
///
/// Parameters: table id, name of the key column. Column: the collation of the index, or NULL if the
/// collation never treats different texts as equal.
const KEY_INDEXES: &str = "\
SELECT CASE WHEN NOT c.collisdeterministic THEN CAST(c.collname AS text) END \
FROM pg_catalog.pg_index AS i \
JOIN pg_catalog.pg_attribute AS a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0] \
LEFT JOIN pg_catalog.pg_collation AS c ON c.oid = i.indcollation[0] \
WHERE i.indrelid = CAST($1 AS oid) AND a.attname = CAST($2 AS text) \
    AND i.indisunique AND i.indisvalid AND i.indimmediate AND i.indpred IS NULL \
    AND i.indnkeyatts = 1";

/// SQL that lists the B-tree indexes of a table, partial ones last. Parameter: table id.
///
/// Columns: name of the first column, and its collation if that is a built-in one that compares bytes.
/// The database's row is read as JSON, because it lacks `datlocprovider` before version 15.
const ORDERED_INDEXES: &str = "\
SELECT CAST(a.attname AS text), \
    CASE WHEN c.collname IN ('C', 'POSIX', 'ucs_basic') \
        OR c.collname = 'default' AND d.datcollate IN ('C', 'POSIX') \
            AND coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') = 'c' \
        THEN CAST(c.collname AS text) END \
FROM pg_catalog.pg_index AS i \
JOIN pg_catalog.pg_attribute AS a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0] \
JOIN pg_catalog.pg_opclass AS class ON class.oid = i.indclass[0] AND class.opcdefault \
JOIN pg_catalog.pg_am AS method ON method.oid = class.opcmethod AND method.amname = 'btree' \
JOIN pg_catalog.pg_database AS d ON d.datname = current_database() \
LEFT JOIN pg_catalog.pg_collation AS c \
    ON c.oid = i.indcollation[0] AND c.collnamespace = CAST('pg_catalog' AS regnamespace) \
WHERE i.indrelid = CAST($1 AS oid) AND i.indisvalid \
ORDER BY i.indpred IS NOT NULL, i.indexrelid";

/// Oldest server version whose catalog has all the columns that these queries read.
const VERSION_MIN: i32 = 12 * VERSION_UNIT;

/// Difference between two major versions in `server_version_num`.
const VERSION_UNIT: i32 = 10_000;
