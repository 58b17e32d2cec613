//! Reads the rows of a PostgreSQL table at one moment: page by page, in one transaction.

use std::sync::Arc;

use tokio_postgres::Row;

use super::PostgresTable;
use super::connection::{column, to_deadline};
use super::describe::TableInfo;
use super::long_transaction::LongTransaction;
use super::rows::{missing_payload_error, read_payload};
use super::statements::{PAGE_PAYLOADS_BYTES_MAX, end_of, select_now};
use crate::adapters::sql::Versions;
use crate::adapters::sql::moment::{Moment, MomentBuilder, Selection};
use crate::adapters::sql::range::text_after;
use crate::adapters::sql::row::with_location;
use crate::adapters::sql::versions::empty_counter;
use crate::core::types::entry::Key;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::PAGE_ITEMS_MAX;

impl PostgresTable {
    pub(in crate::adapters::sql) async fn moment(&self, selection: Selection) -> Result<Moment> {
        let pool = Arc::clone(&self.database.pool);
        let table = self.info();
        let versions = self.versions.clone();
        let work = async move {
            let mode = "ISOLATION LEVEL REPEATABLE READ READ ONLY";
            let mut transaction = LongTransaction::begin(pool, mode).await?;
            let moment = read(&mut transaction, &table, versions.as_ref(), &selection).await?;
            let has_written = false;
            transaction.commit(has_written).await?;
            Ok(moment)
        };
        self.database.run(Box::pin(work)).await
    }
}

async fn read(
    transaction: &mut LongTransaction,
    table: &TableInfo,
    versions: Option<&Versions>,
    selection: &Selection,
) -> Result<Moment> {
    // The time is read once, so that all pages treat the same entries as expired.
    let answer = transaction.query(&select_now(), &[&table.clock.at(selection.time)]).await?;
    let row = answer.rows.first().ok_or_else(|| Error::internal("the server has no clock"))?;
    let now: i64 = column(row, 0)?;

    let list = &table.statements.list_entries[usize::from(selection.omits_values)];
    let rows_max = i64::try_from(PAGE_ITEMS_MAX).expect("small");
    let bytes_max = i64::try_from(PAGE_PAYLOADS_BYTES_MAX).expect("small");
    let mut start = selection.range.included_start();
    let end = end_of(&selection.range);
    let mut moment = MomentBuilder::new();
    loop {
        let page = transaction.query(list, &[&now, &start, &rows_max, &bytes_max, &end]).await?;
        let Some(last) = page.rows.last() else { break };
        start = text_after(column(last, 0)?);
        for row in &page.rows {
            let key = Key::new(column(row, 0)?)?;
            if selection.rights.may_read(key.as_str()) {
                push_row(&mut moment, table, &key, row)?;
            }
        }
    }

    let mut counter = None;
    if let Some(versions) = versions {
        let answer = transaction.query(&versions.select_counter(), &[]).await?;
        let row = answer.rows.first().ok_or_else(empty_counter)?;
        counter = Some((column(row, 0)?, column(row, 1)?));
    }
    moment.finish(&table.names, table.payload_type.json_column(), counter)
}

/// Adds a row of a listing, whose columns are key, payload, its length, deadline, epoch and revision.
fn push_row(moment: &mut MomentBuilder, table: &TableInfo, key: &Key, row: &Row) -> Result<()> {
    let Some(payload) = read_payload(table.payload_type, row, 1)? else {
        let error = missing_payload_error(column(row, 2)?);
        return Err(with_location(error, key, &table.names, table.names.payload.as_str()));
    };
    moment.push(key, payload, to_deadline(column(row, 3)?), column(row, 5)?)
}
