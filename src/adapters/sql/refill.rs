//! Writes the rows of a backup into an empty table, in one transaction.
//!
//! The backup lacks the versions that were issued after it, and clients may still hold them. So a table
//! with versions gets a new epoch, and its counter continues above all old fencing tokens.

use std::sync::Arc;

use bytes::Bytes;

use super::moment::{SavedRow, decode_rows};
use super::payload::{self, JsonColumn};
use super::{Identifier, Table, TableNames, Versions};
use crate::core::types::error::{Error, Result};

/// Rows of a backup, and the version that they get.
pub(crate) struct Refill {
    /// Batches of a [`Moment`](super::moment::Moment).
    pub batches: Vec<Bytes>,
    /// Kind of the column that the payloads come from.
    pub column: JsonColumn,
    /// New random epoch.
    pub epoch: i64,
    /// Revision of all rows, and the least value of the counter.
    pub revision: i64,
}

impl Refill {
    /// Returns the rows of a batch, with payloads for a column of the kind `target`.
    pub(super) fn rows(&self, batch: &Bytes, target: JsonColumn) -> Result<Vec<SavedRow>> {
        let mut rows = decode_rows(batch.clone())?;
        if self.column == target {
            return Ok(rows);
        }
        // `jsonb` has forms of its own for NUL, negative zero and large floats.
        let convert = |json: &[u8]| {
            let value = payload::decode_column(json, self.column)?;
            match target {
                JsonColumn::Text => payload::encode(&value),
                JsonColumn::Jsonb => payload::encode_jsonb(&value),
            }
        };
        for row in &mut rows {
            let converted = convert(&row.payload);
            row.payload =
                converted.map_err(|error| error.context(format_args!("key {:?}", row.key)))?.into();
        }
        Ok(rows)
    }
}

impl Table {
    /// Checks that the table has no row, not even an expired one.
    pub(crate) async fn check_empty(&self) -> Result<()> {
        match self {
            Self::Sqlite(table) => table.check_empty().await,
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.check_empty().await,
        }
    }

    /// Writes all rows, or none. Fails if the table is not empty.
    pub(crate) async fn refill(&self, refill: Refill) -> Result<()> {
        match self {
            Self::Sqlite(table) => table.refill(Arc::new(refill)).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.refill(refill).await,
        }
    }
}

impl Versions {
    /// Returns the SQL that gives the counter the epoch of a refill, and at least its revision.
    pub(super) fn restart_counter(&self, Refill { epoch, revision, .. }: &Refill) -> String {
        let raised = super::versions::at_least(*revision);
        format!("UPDATE {} SET epoch = {epoch}, revision = {raised} WHERE id = 1", self.counter)
    }
}

/// Returns the SQL that finds a row unless the table is empty.
pub(super) fn select_any_row(TableNames { table, .. }: &TableNames) -> String {
    format!("SELECT 1 FROM {table} LIMIT 1")
}

pub(super) fn not_empty(table: &Identifier) -> Error {
    Error::invalid(format!("the table {table} is not empty"))
}
