//! Conversion of a database row to an entry, shared by SQLite and PostgreSQL.

use crate::clock::UnixMillis;
use crate::entry::{Entry, Key, Version};
use crate::error::{Error, Result};
use crate::sql::TableNames;
use crate::value::{Encoded, Value};

/// Builds an entry from the decoded columns of its row.
///
/// # Errors
/// If `value` or `deadline` is an error. The error then names the key, the column and the table.
pub(super) fn to_entry(
    names: &TableNames,
    key: Key,
    value: Result<Value>,
    deadline: Result<Option<UnixMillis>>,
) -> Result<Entry> {
    let value = value.map_err(|error| with_location(error, &key, names, names.payload.as_str()))?;
    let expires_at =
        deadline.map_err(|error| with_location(error, &key, names, names.expire.as_str()))?;
    Ok(Entry { key, value, version: Version::Unversioned, expires_at })
}

/// Returns the size of an entry's value in the binary encoding, which counts towards a page's size.
///
/// # Errors
/// `INTERNAL` if another program has written a value that is over a limit.
pub(super) fn encoded_length(names: &TableNames, entry: &Entry) -> Result<usize> {
    let encoded = Encoded::new(&entry.value).map_err(|error| {
        let error = Error::internal(error.message());
        with_location(error, &entry.key, names, names.payload.as_str())
    })?;
    Ok(encoded.len())
}

/// Adds the key, column and table of an unreadable value to an error.
fn with_location(error: Error, key: &Key, names: &TableNames, column: &str) -> Error {
    let table = names.table.as_str();
    error
        .context(format_args!("key {key:?}, column {column:?} of table {table:?}"))
        .with_detail("key", key.as_str())
        .with_detail("column", column)
        .with_detail("table", table)
}
