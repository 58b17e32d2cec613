//! Converts rows of a PostgreSQL table to entries and pages.
//!
//! Other programs may have written the rows, so payloads and keys can be invalid.

use std::sync::Arc;

use tokio_postgres::Row;

use super::access::{Parameter, Query};
use super::connection::{column, to_deadline};
use super::describe::TableInfo;
use super::scan::Scan;
use super::statements::{PAGE_PAYLOADS_BYTES_MAX, PayloadType, end_of};
use crate::adapters::sql::range::KeyRange;
use crate::adapters::sql::row;
use crate::adapters::sql::versions::to_version;
use crate::core::policy::Rights;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::ReadPurpose;
use crate::core::types::entry::{Entry, Key, ListQuery, Page, Read};
use crate::core::types::error::{Error, Result};
use crate::core::types::footprint::PageRoom;
use crate::core::types::limits::{PAGE_BYTES_MAX, PAYLOAD_BYTES_MAX};

/// Returns the entry of a key, or None if there is no row.
pub(super) fn to_entry(
    table: &TableInfo,
    key: &Key,
    rows: &[Row],
    purpose: ReadPurpose,
) -> Result<Option<Entry>> {
    rows.first().map(|row| entry_at(table, key.clone(), row, 0, purpose)).transpose()
}

/// Creates the query for a page of the entries that the caller may read.
pub(super) fn list(
    table: &TableInfo,
    range: &KeyRange,
    query: &ListQuery,
    rights: &Rights,
    time: Option<UnixMillis>,
) -> Query {
    // One additional row shows whether there are more entries.
    let rows_max = query.items_max() + 1;
    let variant = usize::from(query.omits_values);
    // PostgreSQL does not know the caller's rights. A `Scan` filters the keys before it reads the rows.
    if rights.are_restricted() {
        return Query::scan(Scan {
            list_keys_sql: Arc::clone(&table.statements.list_keys),
            read_entries_sql: Arc::clone(&table.statements.entries_by_keys[variant]),
            clock: table.clock.at(time),
            range: range.clone(),
            rows_max,
            rights: rights.clone(),
        });
    }
    let rows_max = i64::try_from(rows_max).expect("at most PAGE_ITEMS_MAX and one");
    let bytes_max = i64::try_from(PAGE_PAYLOADS_BYTES_MAX).expect("small");
    let parameters: Vec<Parameter> = vec![
        Box::new(table.clock.at(time)),
        Box::new(range.included_start()),
        Box::new(rows_max),
        Box::new(bytes_max),
        Box::new(end_of(range)),
    ];
    Query::read(Arc::clone(&table.statements.list_entries[variant]), parameters)
}

/// Builds a page from the rows of a listing.
pub(super) fn to_page(table: &TableInfo, query: &ListQuery, rows: &[Row]) -> Result<Read<Page>> {
    const KEY_COLUMN: usize = 0;
    const PAYLOAD_COLUMN: usize = 1;
    const MATCH_COUNT_COLUMN: usize = 6;

    let mut page = Read::<Page>::default();
    let (mut page_bytes, mut room) = (0, PageRoom::of(query));
    let mut match_count = 0_i64;
    for row in rows {
        // Every row carries the number of matches, including those cut off by the size limit.
        match_count = column(row, MATCH_COUNT_COLUMN)?;
        if page.found.items.len() >= query.items_max()
            || page_bytes >= PAGE_BYTES_MAX
            || room.is_used_up()
        {
            break;
        }
        let key = Key::new(column(row, KEY_COLUMN)?)?;
        let entry = entry_at(table, key, row, PAYLOAD_COLUMN, ReadPurpose::Get)?;
        room.take(&entry);
        page_bytes += row::add_to_page(&table.names, &mut page, entry)?;
    }
    page.found.has_more =
        usize::try_from(match_count).is_ok_and(|count| count > page.found.items.len());
    Ok(page)
}

/// Builds an entry from the columns that start at `index`: payload, its length, deadline, epoch, revision.
fn entry_at(
    table: &TableInfo,
    key: Key,
    row: &Row,
    index: usize,
    purpose: ReadPurpose,
) -> Result<Entry> {
    let kind = table.payload_type.json_column();
    let value = match read_payload(table.payload_type, row, index)? {
        Some(payload) => row::decode(payload, kind, purpose),
        None => Err(missing_payload_error(column(row, index + 1)?)),
    };
    let deadline = to_deadline(column(row, index + 2)?);
    let version = to_version(column(row, index + 3)?, column(row, index + 4)?)?;
    row::to_entry(&table.names, key, value, Ok(deadline), version)
}

pub(super) fn read_payload(
    payload_type: PayloadType,
    row: &Row,
    index: usize,
) -> Result<Option<&[u8]>> {
    match payload_type {
        PayloadType::Bytes => column(row, index),
        PayloadType::Text | PayloadType::Json | PayloadType::Jsonb => {
            Ok(column::<Option<&str>>(row, index)?.map(str::as_bytes))
        }
    }
}

/// Returns the error for a row without a payload: the payload is NULL, or was too long to fetch.
pub(super) fn missing_payload_error(length: Option<i32>) -> Error {
    match length {
        None => Error::internal("the payload is NULL, which is not a value"),
        Some(length) => Error::internal(format!(
            "the payload has {length} bytes, the limit is {PAYLOAD_BYTES_MAX}"
        ))
        .with_detail("limit", PAYLOAD_BYTES_MAX)
        .with_detail("actual", i64::from(length)),
    }
}
