//! Lua module `json`: `encode(value)`, `decode(text)` and `null`. Errors are raised.
//!
//! A script that reads JSON, changes a part of it and writes it back must not lose the rest. But
//! Lua can't represent all JSON: `null` becomes nil, `[]` and `{}` both become an empty table, and
//! a number may have more digits than 64 bits hold. So decoding stores what is missing in the
//! metatables of such tables, and encoding uses it:
//!
//! - `__jsontype` is `"array"` in the metatable of every array, as with dkjson.
//! - `__jsontext` holds the *original texts*: the JSON text of each null and rounded number, by key.

mod read;
mod write;

use mlua::{Lua, Table, Value as LuaValue};

use super::call::{CallResult, OnError, done};
use super::glue::FunctionFactory;
use super::value::type_of;
use super::{integers, memory};
use crate::adapters::json;
use crate::core::types::error::Error;

pub(super) use read::to_lua;
pub(super) use write::to_text;

/// Creates the Lua module `json`.
pub(super) fn create_module(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<Table> {
    let module = lua.create_table()?;
    module.raw_set("encode", functions.create(lua, OnError::RAISE, encode)?)?;
    module.raw_set("decode", functions.create(lua, OnError::RAISE, decode)?)?;
    // Same value as `cjson.null`.
    module.raw_set("null", LuaValue::NULL)?;
    Ok(module)
}

fn encode(lua: &Lua, value: LuaValue) -> CallResult {
    let text = match value {
        LuaValue::Nil => "null".to_owned(),
        value => to_text(lua, "value", &value)?,
    };
    done(LuaValue::String(lua.create_string(text)?))
}

fn decode(lua: &Lua, text: LuaValue) -> CallResult {
    let LuaValue::String(text) = &text else {
        let what = type_of(&text);
        return Err(Error::invalid(format!("json.decode takes a string, not {what}")).into());
    };
    let text = text.as_bytes();
    let bytes_max = memory::json_bytes_max(lua, usize::MAX);
    if text.len() > bytes_max {
        let message = format!("the text has {} bytes, the limit here is {bytes_max}", text.len());
        return Err(Error::invalid(message).with_detail("limit", bytes_max).into());
    }
    let text = json::check(&text)?;
    integers::check_json(text)?;
    done(to_lua(lua, text)?)
}

/// Returns the original JSON texts of a decoded table's nulls and rounded numbers, by key. Returns
/// None if decoding lost nothing, or if the table was not decoded from JSON.
fn original_texts(table: &Table) -> Option<Table> {
    table.metatable()?.raw_get(ORIGINAL_TEXTS_FIELD).ok()
}

/// Metatable field with the JSON type of a table, `"array"` or `"object"`.
const TYPE_FIELD: &str = "__jsontype";
/// Metatable field that maps a table's keys to the original JSON text of nulls and rounded numbers.
const ORIGINAL_TEXTS_FIELD: &str = "__jsontext";
const ARRAY: &str = "array";
const OBJECT: &str = "object";
