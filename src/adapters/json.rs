//! Conversion between JSON and values, for scripts and the command line.
//!
//! | JSON | value |
//! |---|---|
//! | null | no value: an absent key, a hole in an array |
//! | boolean, string | the same |
//! | number without fraction and exponent, within 64 bits | integer |
//! | any other number | float |
//! | array, object | table |
//!
//! In the other direction, a table becomes an object if its keys are strings. It becomes an array if its keys are
//! positive integers and at most half of the positions up to the largest key are missing; missing positions become
//! null. The empty table becomes `{}`. The members of an object are in the order of their names.
//!
//! Some values have no JSON form and cause an error: NaN, infinities, strings and names that are not UTF-8, and tables
//! with other or mixed keys. [`payload`] encodes such values with escapes.

#[cfg(feature = "grpc")]
pub(crate) mod envelope;
pub mod payload;
mod text;

#[cfg(feature = "lua-api")]
pub(crate) use text::Tokens;
#[cfg(feature = "sql")]
pub(crate) use text::check_rewrite;
#[cfg(feature = "lua-api")]
pub(crate) use text::float_round_trips;
pub use text::{check, check_numbers, compact, parses_losslessly};

use serde_json::{Map, Number, Value as Json};

use crate::core::types::error::{Error, Result};
use crate::core::types::value::{Table, TableKey, Value};

/// Parses JSON text into a value. Returns None for `null`.
///
/// # Errors
/// `INVALID`, with line and column, if the text is not JSON or is nested deeper than
/// [`JSON_DEPTH_MAX`](crate::limits::JSON_DEPTH_MAX).
pub fn parse(text: &[u8]) -> Result<Option<Value>> {
    let json = serde_json::from_slice(text).map_err(text::no_json)?;
    Ok(from_json(json))
}

/// Writes a value as JSON text on one line. Error messages call the value `name`.
///
/// # Errors
/// `INVALID`, with the path inside the value, if a part of it has no JSON form.
pub fn to_text(name: &str, value: &Value) -> Result<String> {
    Ok(to_json(name, value)?.to_string())
}

/// Converts parsed JSON to a value. Returns None for `null`.
pub(crate) fn from_json(json: Json) -> Option<Value> {
    Some(match json {
        Json::Null => return None,
        Json::Bool(boolean) => boolean.into(),
        Json::Number(number) => from_number(&number),
        Json::String(text) => text.into(),
        Json::Array(items) => (1_i64..)
            .zip(items)
            .filter_map(|(position, item)| Some((position, from_json(item)?)))
            .collect::<Table>()
            .into(),
        Json::Object(members) => members
            .into_iter()
            .filter_map(|(name, member)| Some((name, from_json(member)?)))
            .collect::<Table>()
            .into(),
    })
}

fn from_number(number: &Number) -> Value {
    match number.as_i64() {
        Some(integer) => integer.into(),
        None => number.as_f64().expect("without arbitrary precision it is a float").into(),
    }
}

/// Converts a value to JSON, as [`to_text`] does.
pub(crate) fn to_json(name: &str, value: &Value) -> Result<Json> {
    convert(value).map_err(|error| {
        let path: String = error.path.into_iter().rev().collect();
        Error::invalid(format!("{name}{path}: {}", error.reason))
    })
}

/// Error for a value that JSON can't represent.
struct EncodeError {
    reason: &'static str,
    /// Table keys that lead to the offending part of the value, innermost first.
    path: Vec<String>,
}

impl EncodeError {
    const fn new(reason: &'static str) -> Self {
        Self { reason, path: Vec::new() }
    }

    fn at(mut self, key: &TableKey) -> Self {
        self.path.push(key.path_step());
        self
    }
}

fn convert(value: &Value) -> Result<Json, EncodeError> {
    Ok(match value {
        Value::Boolean(boolean) => Json::Bool(*boolean),
        Value::Integer(integer) => Json::Number((*integer).into()),
        Value::Float(float) => number(*float).map_err(EncodeError::new)?.into(),
        Value::String(bytes) | Value::Bytes(bytes) => {
            string(bytes).map_err(EncodeError::new)?.into()
        }
        Value::Table(table) => convert_table(table)?,
    })
}

/// Converts a float to JSON, or returns the reason why JSON has no such number.
pub(crate) fn number(float: f64) -> Result<Number, &'static str> {
    Number::from_f64(float).ok_or("NaN and infinities can't be JSON")
}

/// Converts a byte string to text, or returns the reason why JSON has no such string.
pub(crate) fn string(bytes: &[u8]) -> Result<&str, &'static str> {
    str::from_utf8(bytes).map_err(|_| NOT_UTF_8)
}

fn convert_table(table: &Table) -> Result<Json, EncodeError> {
    let has_only_string_keys = table.array().is_empty()
        && table.non_array_pairs().all(|(key, _)| matches!(key, TableKey::String(_)));
    if has_only_string_keys { convert_object(table) } else { convert_array(table) }
}

fn convert_array(table: &Table) -> Result<Json, EncodeError> {
    let mut items = Vec::with_capacity(table.len());
    for (position, value) in (1..).zip(table.array()) {
        items.push(convert(value).map_err(|error| error.at(&TableKey::Integer(position)))?);
    }

    // The remaining keys must be positions after a hole. Holes become null. Allow one hole per value,
    // so that a single large key can't create a huge array.
    let position_max = 2 * table.len();
    for (key, value) in table.non_array_pairs() {
        let position = array_position(key).ok_or(EncodeError::new(MIXED_KEYS))?;
        if position > position_max {
            return Err(EncodeError::new(TOO_MANY_HOLES));
        }
        items.resize(position - 1, Json::Null);
        items.push(convert(value).map_err(|error| error.at(key))?);
    }
    Ok(Json::Array(items))
}

/// Returns a table key as a 1-based array position, or None if the key is not a positive integer.
pub(crate) fn array_position(key: &TableKey) -> Option<usize> {
    match key {
        TableKey::Integer(position @ 1..) => usize::try_from(*position).ok(),
        _ => None,
    }
}

fn convert_object(table: &Table) -> Result<Json, EncodeError> {
    let mut members = Map::with_capacity(table.len());
    for (key, value) in table.non_array_pairs() {
        let TableKey::String(name) = key else { unreachable!("the caller checked the keys") };
        let name = str::from_utf8(name).map_err(|_| EncodeError::new(NOT_UTF_8).at(key))?;
        members.insert(name.to_owned(), convert(value).map_err(|error| error.at(key))?);
    }
    Ok(Json::Object(members))
}

/// Error message for a table whose keys fit neither a JSON object nor a JSON array.
pub(crate) const MIXED_KEYS: &str =
    "a table can be JSON only if its keys are all strings, or all positions counted from 1";
/// Error message for an array with more missing positions than values.
pub(crate) const TOO_MANY_HOLES: &str = "an array with more holes than values can't be JSON";
const NOT_UTF_8: &str = "a string that is not UTF-8 can't be JSON";
