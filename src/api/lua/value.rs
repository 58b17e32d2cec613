//! Copies values between Lua and the engine.
//!
//! A value from Lua is copied whole and without metamethods: the copy of a table has the members
//! that `next` returns. A value for Lua is created again in every call, so a script's table and a
//! stored value never share data. A table that came from a store gets its [shape](super::shapes) back.
//!
//! A table that occurs twice is copied twice. The size is counted during the copy, so a small table
//! that expands to an exponentially large tree fails at the size limit, before memory runs out.

use std::fmt::Write;

use mlua::{Either, IntoLua, Lua, Table as LuaTable, Value as LuaValue};

use super::call_error::CallError;
use super::memory::CallMemory;
use super::shapes::Shapes;
use crate::core::types::entry::Entry;
use crate::core::types::footprint;
use crate::core::types::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::core::types::value::{ConversionError, Table, TableKey, Value};
use crate::core::types::value_types::view::Scalar;

/// Size of an empty table in the encoding, in bytes.
const TABLE_HEADER_BYTES_MIN: usize = 3;

/// Limits for a value that is read out of Lua.
#[derive(Clone, Copy)]
pub(super) struct ReadLimits {
    /// Maximum nesting depth of tables. A scalar has depth 0.
    pub(super) depth_max: usize,
    /// Maximum encoded size of the value in bytes. The check uses a lower bound of the size.
    pub(super) bytes_max: usize,
    /// Word that completes the error message "a function can't be ...", such as "stored".
    pub(super) action: &'static str,
}

impl ReadLimits {
    /// Limits for a value that a script writes to a store.
    pub(super) const FOR_STORE: Self =
        Self { depth_max: VALUE_DEPTH_MAX, bytes_max: VALUE_BYTES_MAX, action: "stored" };
}

/// Copies a value out of Lua. `name` identifies the value in error messages.
///
/// # Errors
/// Returns `INVALID` if a part of the value has an unsupported type, contains itself or exceeds a
/// limit. The message locates that part, as in `value.list[3]`.
pub(super) fn from_lua(
    name: &str,
    value: &LuaValue,
    limits: ReadLimits,
    memory: &mut CallMemory<'_>,
) -> Result<Value, CallError> {
    let mut reader = LuaReader::new(limits);
    let value = match value {
        LuaValue::Table(table) => reader.read_table(table, &Shapes::of(memory.lua())?, memory),
        value => reader.read_scalar(value),
    };
    let value = value.map_err(|error| error.into_call_error(name))?;
    // The encoded size stands for the strings.
    memory.add(reader.bytes)?;
    Ok(value)
}

/// Borrows a value in a form that mlua can copy into Lua.
pub(super) fn as_lua_value(value: &Value) -> impl IntoLua {
    as_member(value, None)
}

/// `shapes` spares each inner table the search for them.
fn as_member<'a>(value: &'a Value, shapes: Option<&'a Shapes>) -> impl IntoLua {
    match value.as_str() {
        // mlua copies a `&str` directly. Going through `LuaValue` would cost more than the copy.
        Some(text) => Either::Left(text),
        None => Either::Right(ValueRef(value, shapes)),
    }
}

/// Reference to a value, with the conversion into Lua.
struct ValueRef<'a>(&'a Value, Option<&'a Shapes>);

impl IntoLua for ValueRef<'_> {
    fn into_lua(self, lua: &Lua) -> mlua::Result<LuaValue> {
        Ok(match self.0 {
            Value::Boolean(boolean) => LuaValue::Boolean(*boolean),
            Value::Integer(integer) => integer.into_lua(lua)?,
            Value::Float(float) => LuaValue::Number(*float),
            Value::String(bytes) | Value::Bytes(bytes) => {
                LuaValue::String(lua.create_string(bytes)?)
            }
            Value::Table(table) => LuaValue::Table(match self.1 {
                Some(shapes) => table_to_lua(lua, table, shapes)?,
                None => table_to_lua(lua, table, &Shapes::of(lua)?)?,
            }),
        })
    }
}

/// Copies a value into Lua.
pub(super) fn into_lua(lua: &Lua, value: Value) -> mlua::Result<LuaValue> {
    ValueRef(&value, None).into_lua(lua)
}

/// Copies an entry into Lua, as a table with the fields `key`, `value`, `version` and, if the entry
/// expires, `expires_at`.
pub(super) fn entry_to_lua(lua: &Lua, entry: Entry) -> mlua::Result<LuaValue> {
    let mut version = String::with_capacity(VERSION_BYTES);
    let _ = write!(version, "{}", entry.version);

    // `Either` lets one array hold both plain strings and the value.
    let fields = [
        ("key", Either::Left(entry.key.as_str())),
        ("value", Either::Right(as_lua_value(&entry.value))),
        ("version", Either::Left(&*version)),
    ];
    let table = lua.create_table_from(fields)?;
    if let Some(deadline) = entry.expires_at {
        table.raw_set("expires_at", deadline.as_seconds())?;
    }
    Ok(LuaValue::Table(table))
}

fn table_to_lua(lua: &Lua, table: &Table, shapes: &Shapes) -> mlua::Result<LuaTable> {
    let to_lua = |value| as_member(value, Some(shapes));
    let non_array_pairs =
        table.non_array_pairs().map(|(key, value)| (as_lua_key(key), to_lua(value)));
    let lua_table = if table.array().is_empty() {
        lua.create_table_from(non_array_pairs)?
    } else {
        let lua_table = lua.create_sequence_from(table.array().iter().map(to_lua))?;
        for (key, value) in non_array_pairs {
            lua_table.raw_set(key, value)?;
        }
        lua_table
    };
    shapes.remember(lua, table, &lua_table)?;
    Ok(lua_table)
}

/// Borrows a table key in a form that mlua can copy into Lua.
pub(super) fn as_lua_key(key: &TableKey) -> impl IntoLua {
    match key {
        TableKey::String(bytes) if let Ok(text) = std::str::from_utf8(bytes) => Either::Left(text),
        key => Either::Right(KeyRef(key)),
    }
}

struct KeyRef<'a>(&'a TableKey);

impl IntoLua for KeyRef<'_> {
    fn into_lua(self, lua: &Lua) -> mlua::Result<LuaValue> {
        Ok(match self.0 {
            TableKey::Boolean(boolean) => LuaValue::Boolean(*boolean),
            TableKey::Integer(integer) => integer.into_lua(lua)?,
            TableKey::Float(float) => LuaValue::Number(*float),
            TableKey::String(bytes) => LuaValue::String(lua.create_string(bytes)?),
        })
    }
}

/// Reason why a Lua value can't be copied or encoded.
pub(super) enum ValueError {
    Invalid(ConversionError),
    Lua(mlua::Error),
}

impl ValueError {
    pub(super) fn invalid(problem: impl Into<String>) -> Self {
        Self::Invalid(ConversionError::new(problem))
    }

    fn over_limit(problem: String, limit: usize) -> Self {
        Self::Invalid(ConversionError::over_limit(problem, limit))
    }

    /// Records that the error occurred under `key` of a table.
    pub(super) fn at(self, key: &TableKey) -> Self {
        match self {
            Self::Invalid(error) => Self::Invalid(error.at(key)),
            Self::Lua(error) => Self::Lua(error),
        }
    }

    /// Converts the error for the script. `value_name` identifies the value in the message.
    pub(super) fn into_call_error(self, value_name: &str) -> CallError {
        match self {
            Self::Invalid(error) => CallError::Failed(error.into_error(value_name)),
            Self::Lua(error) => CallError::Lua(error),
        }
    }
}

/// Calls `visit` with each key and value of a table, until it returns an error. For a large table,
/// this is faster than `Table::pairs`.
pub(super) fn for_each_member(
    table: &LuaTable,
    mut visit: impl FnMut(LuaValue, LuaValue) -> Result<(), ValueError>,
) -> Result<(), ValueError> {
    // `Table::for_each` accepts only errors of mlua, so this variable keeps the error.
    let mut visit_error = None;
    let visited = table.for_each(|key: LuaValue, value: LuaValue| {
        visit(key, value).map_err(|error| {
            visit_error = Some(error);
            mlua::Error::runtime("the iteration ends here")
        })
    });
    match visit_error {
        Some(error) => Err(error),
        None => visited.map_err(ValueError::Lua),
    }
}

/// Returns the member of a table that an iteration has seen under `key`.
///
/// An iteration can't keep its inner tables: in Lua 5.1, LuaJIT and Luau, Rust can hold only about 8,000.
pub(super) fn member_of(table: &LuaTable, key: &TableKey) -> Result<LuaValue, ValueError> {
    table.raw_get(as_lua_key(key)).map_err(ValueError::Lua)
}

/// Reads values out of Lua, and checks their types, size, depth and cycles.
pub(super) struct LuaReader {
    limits: ReadLimits,
    /// Lower bound of the encoded size of everything read so far, in bytes.
    bytes: usize,
    /// Addresses of the tables that are being copied, outermost first.
    ancestors: Vec<usize>,
}

impl LuaReader {
    pub(super) const fn new(limits: ReadLimits) -> Self {
        Self { limits, bytes: 0, ancestors: Vec::new() }
    }

    pub(super) fn read_scalar(&mut self, value: &LuaValue) -> Result<Value, ValueError> {
        match value {
            LuaValue::Boolean(boolean) => {
                self.count_bytes(Scalar::Boolean(*boolean).size())?;
                Ok(Value::Boolean(*boolean))
            }
            LuaValue::Integer(integer) => {
                self.count_bytes(Scalar::Integer(widen(*integer)).size())?;
                Ok(Value::Integer(widen(*integer)))
            }
            LuaValue::Number(float) => {
                self.count_bytes(Scalar::Float(*float).size())?;
                Ok(Value::Float(*float))
            }
            LuaValue::String(string) => {
                let bytes = string.as_bytes();
                // Check the size first, so that an oversized string is never copied.
                self.count_bytes(Scalar::String(&bytes).size())?;
                Ok(Value::from(&*bytes))
            }
            unsupported => Err(self.unsupported_type_error(unsupported)),
        }
    }

    fn unsupported_type_error(&self, value: &LuaValue) -> ValueError {
        let action = self.limits.action;
        if value.is_null() {
            return ValueError::invalid(format!("null can't be {action}; leave it out"));
        }
        ValueError::invalid(format!("{} can't be {action}", type_of(value)))
    }

    /// Descends into a table, after checking for a cycle and for the limits on depth and size. Call
    /// [`LuaReader::leave_table`] after reading its members.
    pub(super) fn enter_table(&mut self, source: &LuaTable) -> Result<(), ValueError> {
        let pointer = source.to_pointer().addr();
        if self.ancestors.contains(&pointer) {
            return Err(ValueError::invalid("the table contains itself"));
        }
        if self.ancestors.len() == self.limits.depth_max {
            let limit = self.limits.depth_max;
            let problem = format!("nested too deeply: the limit is {limit} levels of tables");
            return Err(ValueError::over_limit(problem, limit));
        }
        self.count_bytes(TABLE_HEADER_BYTES_MIN)?;
        self.ancestors.push(pointer);
        Ok(())
    }

    pub(super) fn leave_table(&mut self) {
        self.ancestors.pop();
    }

    fn read_table(
        &mut self,
        source: &LuaTable,
        shapes: &Shapes,
        memory: &mut CallMemory<'_>,
    ) -> Result<Value, ValueError> {
        self.enter_table(source)?;
        let (mut table, mut counted) = (Table::new(), 0);
        let mut keys_of_tables = Vec::new();
        for_each_member(source, |key, value| {
            let key = self.read_key(&key)?;
            match value {
                LuaValue::Table(_) => {
                    keys_of_tables.push(key.clone());
                    table.insert(key, Table::new());
                }
                value => {
                    let value = self.read_scalar(&value).map_err(|error| error.at(&key))?;
                    table.insert(key, value);
                }
            }
            let growth = footprint::of_slots(&table).saturating_sub(counted);
            counted += growth;
            memory.add(growth).map_err(ValueError::Lua)
        })?;

        // Inner tables are copied after the Lua call that iterates has ended, because nested calls
        // would use up Lua's stack.
        for key in keys_of_tables {
            let value = match member_of(source, &key)? {
                LuaValue::Table(inner) => self.read_table(&inner, shapes, memory),
                value => self.read_scalar(&value),
            };
            let value = value.map_err(|error| error.at(&key))?;
            table.insert(key, value);
        }

        shapes.restore(source, &mut table).map_err(ValueError::Lua)?;
        self.count_bytes(table.nulls().map(|key| key.as_scalar().size() + 1).sum())?;
        memory.add(footprint::of_nulls(&table)).map_err(ValueError::Lua)?;

        self.leave_table();
        Ok(Value::Table(table))
    }

    pub(super) fn read_key(&mut self, key: &LuaValue) -> Result<TableKey, ValueError> {
        match key {
            // A positive integer may be an array position, which takes no space, so do not count it.
            LuaValue::Integer(position @ 1..) => Ok(TableKey::Integer(widen(*position))),
            LuaValue::Boolean(_)
            | LuaValue::Integer(_)
            | LuaValue::Number(_)
            | LuaValue::String(_) => {
                Ok(TableKey::from_value(self.read_scalar(key)?).expect("Lua has no NaN keys"))
            }
            key => Err(ValueError::invalid(format!("{} can't be a key", type_of(key)))),
        }
    }

    /// Adds bytes to the size of the copy. Returns an error if the size exceeds the limit.
    pub(super) fn count_bytes(&mut self, bytes: usize) -> Result<(), ValueError> {
        self.bytes += bytes;
        if self.bytes > self.limits.bytes_max {
            let limit = self.limits.bytes_max;
            let problem = format!("the value is too large: the limit is {limit} bytes encoded");
            return Err(ValueError::over_limit(problem, limit));
        }
        Ok(())
    }
}

/// On 32-bit machines, mlua has 32-bit integers for a Lua with only floats.
fn widen(integer: impl Into<i64>) -> i64 {
    integer.into()
}

/// Returns the type of a value for error messages, such as `a number` or `nil`.
pub(super) fn type_of(value: &LuaValue) -> String {
    match value {
        LuaValue::Nil => "nil".to_owned(),
        LuaValue::Integer(_) => "an integer".to_owned(),
        LuaValue::Error(_) => "an error".to_owned(),
        // Such as the cdata of LuaJIT.
        LuaValue::Other(_) => "a value of this type".to_owned(),
        value => format!("a {}", value.type_name()),
    }
}

/// Maximum length of a version in bytes: 16 digits, a hyphen and 20 digits.
const VERSION_BYTES: usize = 37;
