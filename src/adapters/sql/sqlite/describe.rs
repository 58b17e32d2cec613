//! Reads the definition of an SQLite table.
//!
//! The queries use pragmas as table-valued functions (`pragma_table_list` and others). These accept the
//! table name as a parameter and ignore its case, as SQL statements do.

use rusqlite::{Connection, OptionalExtension, Row};

use super::failure::Failure;
use crate::adapters::sql::schema::{
    ColumnDescription, ColumnType, RelationKind, TableDescription, TableNames,
};
use crate::core::types::error::Error;

/// Returns the definition of a table, or None if the table does not exist.
pub(super) fn describe(
    connection: &Connection,
    names: &TableNames,
) -> Result<Option<TableDescription>, Failure> {
    check_encoding(connection)?;
    let table = names.table.as_str();
    let kind = connection
        .query_row(
            "SELECT type, strict FROM pragma_table_list(?1) WHERE schema = 'main'",
            [table],
            |row| Ok(relation_kind(&row.get::<_, String>(0)?, row.get(1)?)),
        )
        .optional()?;
    let Some(kind) = kind else {
        return Ok(None);
    };
    let columns = connection
        .prepare(
            "SELECT name, type, \"notnull\", dflt_value IS NOT NULL AS has_default, pk, hidden \
             FROM pragma_table_xinfo(?1)",
        )?
        .query_map([table], |row| column(row, kind))?
        .collect::<Result<Vec<_>, _>>()?;

    // There is one collation for each unique index on the key column.
    let collations = unique_key_index_collations(connection, names)?;
    let is_key_unique = !collations.is_empty();
    // Every collation except BINARY treats some different keys as equal.
    let is_binary = |collation: &String| collation.eq_ignore_ascii_case("BINARY");
    let other_collation = collations.iter().find(|collation| !is_binary(collation));
    Ok(Some(TableDescription {
        kind,
        columns,
        is_key_unique,
        key_collation: other_collation.cloned(),
        folds_case: true,
    }))
}

/// Checks that the database uses UTF-8. Other encodings sort keys differently.
pub(super) fn check_encoding(connection: &Connection) -> Result<(), Failure> {
    let encoding: String = connection.pragma_query_value(None, "encoding", |row| row.get(0))?;
    if encoding == "UTF-8" {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "file: the encoding of the database is {encoding}, but a store needs UTF-8; use a \
         database with PRAGMA encoding = 'UTF-8'"
    ))
    .with_detail("field", "file")
    .into())
}

fn relation_kind(kind: &str, is_strict: bool) -> RelationKind {
    match kind {
        "table" if is_strict => RelationKind::StrictTable,
        "table" => RelationKind::Table,
        "view" => RelationKind::View,
        _ => RelationKind::Virtual,
    }
}

fn column(row: &Row<'_>, kind: RelationKind) -> rusqlite::Result<ColumnDescription> {
    let declared_type: String = row.get("type")?;
    let is_primary_key = row.get::<_, i64>("pk")? > 0;
    // The pragma reports generated columns as hidden.
    let is_generated = row.get::<_, i64>("hidden")? != 0;
    // SQLite fills an omitted `INTEGER PRIMARY KEY` with the row id.
    let is_rowid = is_primary_key && declared_type.eq_ignore_ascii_case("INTEGER");
    // Only STRICT tables have the type ANY. Elsewhere SQLite treats the name as a numeric type.
    let is_any = kind == RelationKind::StrictTable && declared_type.eq_ignore_ascii_case("ANY");
    Ok(ColumnDescription {
        name: row.get("name")?,
        holds: if is_any { ColumnType::Untyped } else { ColumnType::parse(&declared_type) },
        declared_type,
        is_not_null: row.get("notnull")?,
        has_default: row.get::<_, bool>("has_default")? || is_rowid || is_generated,
        is_generated,
    })
}

/// Returns the collation of each unique index that covers only the key column.
fn unique_key_index_collations(
    connection: &Connection,
    names: &TableNames,
) -> Result<Vec<String>, Failure> {
    // Group the index columns by index. `count(*) = 1` keeps the indexes with a single column, so
    // `min` just returns the name and collation of that column.
    let collations = connection
        .prepare(
            "SELECT min(part.coll) \
             FROM pragma_index_list(?1) AS list, pragma_index_xinfo(list.name) AS part \
             WHERE list.\"unique\" AND NOT list.partial AND part.key \
             GROUP BY list.name \
             HAVING count(*) = 1 AND min(part.name) = ?2 COLLATE NOCASE",
        )?
        .query_map([names.table.as_str(), names.key.as_str()], |row| row.get(0))?
        .collect::<Result<_, _>>()?;
    Ok(collations)
}
