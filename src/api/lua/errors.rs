//! The table `errors`, with which scripts create, wrap and inspect error objects.
//!
//! This module reads the arguments of the functions. The module `error_object` does the rest.

use mlua::{Lua, LuaString, Table, Value as LuaValue};

use super::call::{CallResult, OnError, done};
use super::call_error::CallError;
use super::error_object::{creation_stack, has_kind, script_error, with_context};
use super::glue::FunctionFactory;
use super::value::type_of;
use crate::core::types::error::{Error, ErrorKind, Result};

/// Creates the table `errors`.
pub(super) fn create_module(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    for kind in ErrorKind::ALL {
        table.raw_set(kind.constant(), kind.as_str())?;
    }
    table.raw_set("new", functions.create(lua, OnError::RAISE, new_error)?)?;
    table.raw_set("wrap", functions.create(lua, OnError::RAISE, wrap)?)?;
    // `errors.is` accepts any arguments, so it has no errors to raise.
    table.raw_set("is", lua.create_function(has_kind)?)?;
    table.raw_set("call_stack", functions.create(lua, OnError::RAISE, call_stack)?)?;
    Ok(table)
}

/// Parsed arguments of the Lua function `errors.new`.
#[derive(Default)]
struct ErrorFields {
    message: Option<Vec<u8>>,
    kind: LuaValue,
    retryable: Option<bool>,
    details: Option<Table>,
}

fn new_error(lua: &Lua, arguments: (LuaValue, LuaValue)) -> CallResult {
    let fields = match arguments {
        // errors.new({message = ..., kind = ...})
        (LuaValue::Table(table), LuaValue::Nil) => read_error_fields(lua, &table)?,
        // errors.new(message)
        (message, LuaValue::Nil) => {
            ErrorFields { message: Some(message_bytes(lua, &message)?), ..ErrorFields::default() }
        }
        // errors.new(kind, message)
        (kind, message) => ErrorFields {
            message: Some(message_bytes(lua, &message)?),
            kind,
            ..ErrorFields::default()
        },
    };
    let message = fields.message.ok_or_else(|| Error::invalid("an error needs a message"))?;
    let error = script_error(lua, message, fields.kind, fields.retryable, fields.details)?;
    done(LuaValue::UserData(error))
}

fn read_error_fields(lua: &Lua, table: &Table) -> Result<ErrorFields, CallError> {
    let mut fields = ErrorFields::default();
    for pair in table.pairs::<LuaValue, LuaValue>() {
        let (name, value) = pair?;
        let name = name.as_string().map(LuaString::to_string_lossy).unwrap_or_default();
        match (&*name, value) {
            ("message", message) => fields.message = Some(message_bytes(lua, &message)?),
            ("kind", kind) => fields.kind = kind,
            ("retryable", LuaValue::Boolean(retryable)) => fields.retryable = Some(retryable),
            ("details", LuaValue::Table(details)) => {
                fields.details = (!details.is_empty()).then_some(details);
            }
            (name @ ("retryable" | "details"), value) => {
                let expected = if name == "details" { "a table" } else { "a boolean" };
                let message =
                    format!("{name} of an error must be {expected}, not {}", type_of(&value));
                return Err(Error::invalid(message).into());
            }
            (name, _) => {
                return Err(Error::invalid(format!(
                    "{name:?} is not a field of an error: there are message, kind, retryable, details"
                ))
                .into());
            }
        }
    }
    Ok(fields)
}

fn message_bytes(lua: &Lua, message: &LuaValue) -> Result<Vec<u8>, CallError> {
    match lua.coerce_string(message.clone())? {
        Some(message) => Ok(message.as_bytes().to_vec()),
        None => {
            let message = format!("the message must be a string, not {}", type_of(message));
            Err(Error::invalid(message).into())
        }
    }
}

fn wrap(lua: &Lua, (inner, context): (LuaValue, LuaValue)) -> CallResult {
    if inner.is_nil() {
        return done(LuaValue::Nil);
    }
    let context = message_bytes(lua, &context)?;
    done(LuaValue::UserData(with_context(lua, inner, context)?))
}

fn call_stack(lua: &Lua, error: LuaValue) -> CallResult {
    done(creation_stack(lua, &error)?)
}
