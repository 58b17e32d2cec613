//! Conversion of a database row to an entry, shared by SQLite and PostgreSQL.

use crate::adapters::json::check_rewrite;
use crate::adapters::json::payload::{self, JsonColumn};
use crate::adapters::sql::TableNames;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Entry, Key, Page, Read, ReadPurpose, Version};
use crate::core::types::error::{Error, Result};
use crate::core::types::value::Value;
use crate::core::types::value_types::shape::SplitEncoding;

/// Returns the value of a payload.
pub(super) fn decode(json: &[u8], column: JsonColumn, purpose: ReadPurpose) -> Result<Value> {
    let document = payload::decode_column(json, column)?;
    if purpose == ReadPurpose::Update {
        check_rewrite(&String::from_utf8_lossy(json))?;
    }
    Ok(document)
}

/// Builds an entry from the decoded columns of its row.
///
/// # Errors
/// If `value` or `deadline` is an error. The error then names the key, the column and the table.
pub(super) fn to_entry(
    names: &TableNames,
    key: Key,
    value: Result<Value>,
    deadline: Result<Option<UnixMillis>>,
    version: Version,
) -> Result<Entry> {
    let value = value.map_err(|error| with_location(error, &key, names, names.payload.as_str()))?;
    let expires_at =
        deadline.map_err(|error| with_location(error, &key, names, names.expire.as_str()))?;
    Ok(Entry { key, value, version, expires_at })
}

/// Adds an entry to a page. Returns its size in the binary encoding, which counts towards the page's size.
///
/// # Errors
/// `INTERNAL` if another program has written a value that is over a limit.
pub(super) fn add_to_page(
    names: &TableNames,
    page: &mut Read<Page>,
    entry: Entry,
) -> Result<usize> {
    let encoded = SplitEncoding::new(&entry.value).map_err(|error| {
        let error = Error::internal(error.message());
        with_location(error, &entry.key, names, names.payload.as_str())
    })?;
    let bytes = entry.key.as_str().len() + encoded.size();
    page.found.push(entry);
    Ok(bytes)
}

/// Adds the key, column and table of an unreadable value to an error.
pub(super) fn with_location(error: Error, key: &Key, names: &TableNames, column: &str) -> Error {
    let table = names.table.as_str();
    error
        .context(format_args!("key {key:?}, column {column:?} of table {table:?}"))
        .with_detail("key", key.as_str())
        .with_detail("column", column)
        .with_detail("table", table)
}
