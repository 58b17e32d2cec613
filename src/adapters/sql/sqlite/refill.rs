//! Writes the rows of a backup into an empty SQLite table.

use std::sync::Arc;

use rusqlite::Connection;

use super::failure::Failure;
use super::statements::TableInfo;
use super::transaction::all_or_nothing;
use super::writer::Written;
use super::{SqliteTable, jsonb};
use crate::adapters::sql::payload::JsonColumn;
use crate::adapters::sql::refill::{Refill, not_empty, select_any_row};
use crate::adapters::sql::versions::{SUPPRESSED, empty_counter};
use crate::adapters::sql::{TableNames, Versions, to_bigint};
use crate::core::types::error::{Error, Result};

impl SqliteTable {
    pub(in crate::adapters::sql) async fn check_empty(&self) -> Result<()> {
        let table = Arc::clone(&self.info);
        let check = move |connection: &_| check_empty(connection, &table.names);
        self.database.readers.read_blocking(check).await
    }

    pub(in crate::adapters::sql) async fn refill(&self, refill: Arc<Refill>) -> Result<()> {
        let table = Arc::clone(&self.info);
        let versions = self.versions.clone();
        let write = Box::new(move |connection: &Connection| {
            all_or_nothing(connection, || insert(connection, &table, versions.as_ref(), &refill))?;
            Ok(Written::default())
        });
        self.write(write).await.map(drop)
    }
}

fn check_empty(connection: &Connection, names: &TableNames) -> Result<(), Failure> {
    if connection.prepare(&select_any_row(names))?.exists(())? {
        return Err(not_empty(&names.table).into());
    }
    Ok(())
}

fn insert(
    connection: &Connection,
    info: &TableInfo,
    versions: Option<&Versions>,
    refill: &Refill,
) -> Result<(), Failure> {
    check_empty(connection, &info.names)?;
    let TableNames { table, key, payload, expire } = &info.names;
    let mut columns = format!("{key}, {payload}, {expire}");
    let mut values = "?1, ?2, ?3".to_owned();
    if let Some(versions) = versions {
        if connection.execute(&versions.restart_counter(refill), ())? == 0 {
            return Err(empty_counter().into());
        }
        columns += &format!(", {}", versions.column);
        values += &format!(", {}", refill.revision);
    }
    let mut insert =
        connection.prepare(&format!("INSERT INTO {table} ({columns}) VALUES ({values})"))?;
    for batch in &refill.batches {
        for row in refill.rows(batch, JsonColumn::Text)? {
            info.key_limit.check(row.key.as_str(), &info.names)?;
            let json = jsonb::pad_if_ambiguous(row.payload.into());
            if insert.execute((row.key.as_str(), json, row.deadline.map(to_bigint)))? == 0 {
                return Err(Error::invalid(SUPPRESSED).into());
            }
        }
    }
    Ok(())
}
