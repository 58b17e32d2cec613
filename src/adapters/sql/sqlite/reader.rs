//! Reads entries from an SQLite table.
//!
//! Each read is one statement on one connection. Other programs may have written the rows, so payloads
//! can have any storage class, deadlines can be floats, and keys can be invalid.

use rusqlite::types::{Type, Value as SqlValue, ValueRef};
use rusqlite::{Connection, Row};

use super::failure::Failure;
use super::jsonb;
use super::statements::TableInfo;
use crate::adapters::json::payload::JsonColumn;
use crate::adapters::sql::range::KeyRange;
use crate::adapters::sql::versions::to_version;
use crate::adapters::sql::{from_bigint, row};
use crate::core::policy::Rights;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::ReadPurpose;
use crate::core::types::entry::{Entry, Key, ListQuery, Page, Read};
use crate::core::types::error::{Error, Result};
use crate::core::types::footprint::PageRoom;
use crate::core::types::limits::PAGE_BYTES_MAX;
use crate::core::types::value::Value;

/// Returns the entry of a key, or None if the key is absent or expired.
pub(super) fn entry(
    connection: &Connection,
    table: &TableInfo,
    key: &Key,
    purpose: ReadPurpose,
) -> Result<Option<Entry>, Failure> {
    let mut statement = connection.prepare_cached(&table.statements.entry)?;
    let mut rows = statement.query((key.as_str(), table.clock.time_override_ms()))?;
    rows.next()?.map(|row| entry_at(connection, table, key.clone(), row, 0, purpose)).transpose()
}

/// Builds an entry from the columns that start at `index`: payload, deadline, epoch and revision.
fn entry_at(
    connection: &Connection,
    table: &TableInfo,
    key: Key,
    row: &Row<'_>,
    index: usize,
    purpose: ReadPurpose,
) -> Result<Entry, Failure> {
    let value = to_value(connection, row.get_ref(index)?, purpose);
    let deadline = to_deadline(row.get_ref(index + 1)?);
    let version = to_version(row.get(index + 2)?, row.get(index + 3)?)?;
    Ok(row::to_entry(&table.names, key, value, deadline, version)?)
}

/// Returns true if the key is present and has not expired.
pub(super) fn has(
    connection: &Connection,
    table: &TableInfo,
    key: &Key,
    time: Option<UnixMillis>,
) -> Result<bool, Failure> {
    let mut statement = connection.prepare_cached(&table.statements.has)?;
    Ok(statement.exists((key.as_str(), table.clock.at(time).time_override_ms()))?)
}

/// Returns one page of entries. Skips rows with invalid keys, and entries that the caller may not read.
pub(super) fn list(
    connection: &Connection,
    table: &TableInfo,
    query: &ListQuery,
    rights: &Rights,
    time: Option<UnixMillis>,
) -> Result<Read<Page>, Failure> {
    let mut page = Read::<Page>::default();
    let Some(range) = KeyRange::for_query(query) else {
        return Ok(page);
    };
    let start = range.included_start();
    // SQLite sorts every text before every BLOB, so an empty BLOB is above all keys.
    let end = range.end.map_or(SqlValue::Blob(Vec::new()), SqlValue::Text);
    let mut statement = connection.prepare_cached(&table.statements.list)?;
    let mut rows = statement.query((
        table.clock.at(time).time_override_ms(),
        start,
        end,
        query.omits_values,
    ))?;
    let (mut bytes, mut room) = (0, PageRoom::of(query));
    while let Some(row) = rows.next()? {
        let key = to_key(table, row.get_ref(0)?).filter(|key| rights.may_read(key.as_str()));
        let Some(key) = key else {
            continue;
        };
        if page.found.items.len() >= query.items_max()
            || bytes >= PAGE_BYTES_MAX
            || room.is_used_up()
        {
            page.found.has_more = true;
            break;
        }
        let entry = entry_at(connection, table, key, row, 1, ReadPurpose::Get)?;
        room.take(&entry);
        bytes += row::add_to_page(&table.names, &mut page, entry)?;
    }
    Ok(page)
}

/// Returns the key of a row, or None if it is not a valid key.
pub(super) fn to_key(table: &TableInfo, key: ValueRef<'_>) -> Option<Key> {
    let ValueRef::Text(bytes) = key else {
        return None;
    };
    Key::from_bytes(bytes).ok().filter(|key| table.key_limit.admits(key.as_str()))
}

fn to_value(connection: &Connection, payload: ValueRef<'_>, purpose: ReadPurpose) -> Result<Value> {
    match payload {
        ValueRef::Blob(bytes) => jsonb::decode(connection, bytes, purpose),
        ValueRef::Text(bytes) => row::decode(bytes, JsonColumn::Text, purpose),
        ValueRef::Integer(integer) => Ok(Value::Integer(integer)),
        ValueRef::Real(float) => Ok(Value::Float(float)),
        ValueRef::Null => Err(null_payload_error()),
    }
}

pub(super) fn null_payload_error() -> Error {
    Error::internal("the payload is NULL, which is not a value")
}

/// Returns the time at which the entry expires, rounded up to a whole millisecond.
pub(super) fn to_deadline(deadline: ValueRef<'_>) -> Result<Option<UnixMillis>> {
    match deadline {
        ValueRef::Null => Ok(None),
        ValueRef::Integer(ms) => Ok(Some(from_bigint(ms))),
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a cast of a float saturates"
        )]
        ValueRef::Real(ms) => Ok(Some(UnixMillis(ms.ceil() as u64))),
        ValueRef::Text(_) | ValueRef::Blob(_) => {
            let found = match deadline.data_type() {
                Type::Text => "text",
                _ => "bytes",
            };
            Err(Error::internal(format!(
                "the deadline is {found}, not a number of Unix milliseconds"
            )))
        }
    }
}
