//! Conversion of a database row to an entry, shared by SQLite and PostgreSQL.

use crate::adapters::json::check_rewrite;
use crate::adapters::json::payload::{self, JsonColumn};
use crate::adapters::sql::TableNames;
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::Writer;
use crate::core::types::entry::{Entry, Key, Page, Read, Version};
use crate::core::types::error::{Error, Result};
use crate::core::types::value::encoding::encode_shape;
use crate::core::types::value::{Encoded, Shape, Value};

/// What the reader of a row does with its value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It only returns the value. A number with too many digits becomes the nearest float.
    Read,
    /// It writes the value back, and must not change a number that another program has written.
    Update,
}

/// Returns the value of a payload and its shape.
pub(super) fn decode(json: &[u8], column: JsonColumn, purpose: Purpose) -> Result<(Value, Shape)> {
    let document = payload::decode_column(json, column)?;
    if purpose == Purpose::Update {
        check_rewrite(&String::from_utf8_lossy(json))?;
    }
    Ok(document)
}

/// Builds an entry and its shape from the decoded columns of its row.
///
/// # Errors
/// If `value` or `deadline` is an error. The error then names the key, the column and the table.
pub(super) fn to_entry(
    names: &TableNames,
    key: Key,
    value: Result<(Value, Shape)>,
    deadline: Result<Option<UnixMillis>>,
    version: Version,
) -> Result<(Entry, Shape)> {
    let (value, shape) =
        value.map_err(|error| with_location(error, &key, names, names.payload.as_str()))?;
    let expires_at =
        deadline.map_err(|error| with_location(error, &key, names, names.expire.as_str()))?;
    Ok((Entry { key, value, version, expires_at }, shape))
}

/// Adds an entry to a page. Returns its size in the binary encoding, which counts towards the page's size.
///
/// # Errors
/// `INTERNAL` if another program has written a value that is over a limit.
pub(super) fn add_to_page(
    names: &TableNames,
    page: &mut Read<Page>,
    (entry, shape): (Entry, Shape),
) -> Result<usize> {
    let encoded = Encoded::new(&entry.value).map_err(|error| {
        let error = Error::internal(error.message());
        with_location(error, &entry.key, names, names.payload.as_str())
    })?;
    let mut encoded_shape = Writer::new();
    encode_shape(&mut encoded_shape, &shape);
    let bytes = entry.key.as_str().len() + encoded.len() + encoded_shape.len();
    page.push(entry, shape);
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
