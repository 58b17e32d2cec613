//! Converts values to Lua source code.

use std::fmt::Write;

use plimsoll::value::{TableKey, Value};

/// Returns a Lua expression for a value. Floats and strings are written byte by byte, so that Lua
/// reads exactly the same value.
pub fn expression(value: &Value) -> String {
    match value {
        Value::Boolean(boolean) => boolean.to_string(),
        Value::Integer(i64::MIN) => "math.mininteger".to_owned(),
        Value::Integer(integer) => integer.to_string(),
        Value::Float(float) => float_expression(*float),
        Value::String(bytes) | Value::Bytes(bytes) => string_expression(bytes),
        Value::Table(table) => {
            let mut text = String::from("{");
            for value in table.array() {
                write!(text, "{},", expression(value)).unwrap();
            }
            for (key, value) in table.non_array_pairs() {
                let key = key_expression(key);
                write!(text, "[{key}]={},", expression(value)).unwrap();
            }
            text + "}"
        }
    }
}

/// Returns a Lua expression for a table key.
pub fn key_expression(key: &TableKey) -> String {
    match key {
        TableKey::Boolean(boolean) => boolean.to_string(),
        TableKey::Integer(integer) => expression(&Value::Integer(*integer)),
        TableKey::Float(float) => float_expression(*float),
        TableKey::String(bytes) => string_expression(bytes),
    }
}

fn float_expression(float: f64) -> String {
    format!("(string.unpack('<d', {}))", string_expression(&float.to_le_bytes()))
}

/// Returns a Lua string literal for any bytes.
pub fn string_expression(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for byte in bytes {
        write!(text, "\\{byte:03}").unwrap();
    }
    text + "\""
}
