//! Keeps a Lua without 64-bit integers from rounding a stored integer.
//!
//! Lua 5.1, Lua 5.2, LuaJIT and Luau have only floats, which hold all integers up to 2^53 and few above.
//! A script that read a rounded number could write it back, so such a read fails. With 64-bit
//! integers, the checks return at once.

use std::sync::OnceLock;

use mlua::Lua;

use crate::adapters::json::Tokens;
use crate::core::types::entry::Entry;
use crate::core::types::error::Result;
use crate::core::types::value::{ConversionError, TableKey, Value};

/// True if Lua has only floats. A program links one version of Lua, so all states agree.
static HAS_ONLY_FLOATS: OnceLock<bool> = OnceLock::new();

/// Finds out which numbers Lua has. This crate can't see which features of mlua the host has selected.
pub(super) fn detect(lua: &Lua) -> mlua::Result<()> {
    const NO_FLOAT: i64 = (1 << 53) + 1;
    let copy: i64 = lua.create_sequence_from([NO_FLOAT])?.raw_get(1)?;
    HAS_ONLY_FLOATS.get_or_init(|| copy != NO_FLOAT);
    Ok(())
}

pub(super) fn has_only_floats() -> bool {
    HAS_ONLY_FLOATS.get() == Some(&true)
}

/// Returns `INVALID` if Lua would round an integer in the value of an entry.
pub(super) fn check_entry(entry: &Entry) -> Result<()> {
    if !has_only_floats() {
        return Ok(());
    }
    check_value(&entry.value).map_err(|error| {
        let key = entry.key.as_str();
        let error = error.into_error("value").context(format_args!("the key {key:?}"));
        error.with_detail("reason", "rounded").with_detail("key", key)
    })
}

/// Returns `INVALID` if Lua would round an integer in a valid JSON text.
///
/// Numbers beyond 64 bits become floats in every Lua, and their tables keep their digits.
pub(super) fn check_json(text: &str) -> Result<()> {
    if !has_only_floats() {
        return Ok(());
    }
    Tokens(text).filter_map(|token| token.parse().ok()).try_for_each(|n| check("the JSON", n))
}

/// Returns `INVALID` if Lua would round an integer. `name` identifies it in the message.
pub(super) fn check(name: &str, integer: i64) -> Result<()> {
    if !has_only_floats() {
        return Ok(());
    }
    check_integer(integer).map_err(|error| error.into_error(name).with_detail("reason", "rounded"))
}

fn check_value(value: &Value) -> Result<(), ConversionError> {
    match value {
        Value::Integer(integer) => check_integer(*integer),
        Value::Table(table) => {
            for (position, item) in (1..).zip(table.array()) {
                check_value(item).map_err(|error| error.at(&TableKey::Integer(position)))?;
            }
            for (key, member) in table.non_array_pairs() {
                if let TableKey::Integer(integer) = key {
                    check_integer(*integer).map_err(|error| error.at(key))?;
                }
                check_value(member).map_err(|error| error.at(key))?;
            }
            Ok(())
        }
        Value::Boolean(_) | Value::Float(_) | Value::String(_) | Value::Bytes(_) => Ok(()),
    }
}

fn check_integer(integer: i64) -> Result<(), ConversionError> {
    // Through `i64`, the conversion back would saturate, and `i64::MAX` would pass.
    if integer as f64 as i128 == i128::from(integer) {
        return Ok(());
    }
    Err(ConversionError::new(format!(
        "this Lua has no 64-bit integers and would round {integer}; store it as a string, or use \
         Lua 5.3 or newer"
    )))
}
