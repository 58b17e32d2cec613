//! Copies values between Lua and the engine.
//!
//! A value from Lua is copied whole and without metamethods: the copy of a table has the members
//! that `next` returns. A value for Lua is created anew in every call. So a script's table and a
//! stored value never share data.
//!
//! A table that occurs twice is copied twice. The size is counted during the copy, so a small table
//! that expands to an exponentially large tree fails at the size limit, before memory runs out.

use std::fmt::Write;

use mlua::{Either, IntoLua, Lua, Table as LuaTable, Value as LuaValue};

use super::call_error::CallError;
use crate::entry::Entry;
use crate::error::Error;
use crate::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::value::{Table, TableKey, Value};
use crate::value_types::join_path;

/// Purpose of a copy, with its limits.
#[derive(Clone, Copy)]
pub(super) struct Purpose {
    /// Maximum nesting depth of tables. A scalar has depth 0.
    pub(super) depth_max: usize,
    /// Maximum size in bytes, counted as the smallest size that the canonical encoding can have.
    pub(super) bytes_max: usize,
    /// Participle that error messages use for the purpose, such as "stored" in "a function can't be
    /// stored".
    pub(super) participle: &'static str,
}

impl Purpose {
    /// Copy of a value for a store.
    pub(super) const STORE: Self =
        Self { depth_max: VALUE_DEPTH_MAX, bytes_max: VALUE_BYTES_MAX, participle: "stored" };
}

/// Copies a value out of Lua. Error messages call it `name`.
///
/// # Errors
/// Returns `INVALID` with the path if a part of the value has an unsupported type, contains itself
/// or exceeds a limit.
pub(super) fn from_lua(name: &str, value: &LuaValue, purpose: Purpose) -> Result<Value, CallError> {
    LuaReader::new(purpose).value(value).map_err(|error| error.into_call_error(name))
}

/// Prepares a value to be pushed into Lua. Text is pushed directly: a [`Push`] would first create a
/// handle of the Lua string, which costs more than the string.
pub(super) fn pushed(value: &Value) -> Either<&str, Push<'_>> {
    value.as_str().map_or(Either::Right(Push(value)), Either::Left)
}

/// Reference to a value that is copied into Lua when it is pushed.
pub(super) struct Push<'a>(&'a Value);

impl IntoLua for Push<'_> {
    fn into_lua(self, lua: &Lua) -> mlua::Result<LuaValue> {
        Ok(match self.0 {
            Value::Boolean(boolean) => LuaValue::Boolean(*boolean),
            Value::Integer(integer) => LuaValue::Integer(*integer),
            Value::Float(float) => LuaValue::Number(*float),
            Value::String(bytes) => LuaValue::String(lua.create_string(bytes)?),
            Value::Table(table) => LuaValue::Table(push_table(lua, table)?),
        })
    }
}

/// Copies a value into Lua.
pub(super) fn into_lua(lua: &Lua, value: Value) -> mlua::Result<LuaValue> {
    Push(&value).into_lua(lua)
}

/// Copies an entry into Lua, as a table with the fields `key`, `value`, `version` and, if the entry
/// expires, `expires_at`.
pub(super) fn entry_to_lua(lua: &Lua, entry: Entry) -> mlua::Result<LuaValue> {
    let mut version = String::with_capacity(VERSION_BYTES);
    let _ = write!(version, "{}", entry.version);
    let fields = [
        ("key", Either::Left(entry.key.as_str())),
        ("value", Either::Right(pushed(&entry.value))),
        ("version", Either::Left(&*version)),
    ];
    let table = lua.create_table_from(fields)?;
    if let Some(deadline) = entry.expires_at {
        table.raw_set("expires_at", deadline.as_seconds())?;
    }
    Ok(LuaValue::Table(table))
}

fn push_table(lua: &Lua, table: &Table) -> mlua::Result<LuaTable> {
    let other = table.other().map(|(key, value)| (pushed_key(key), pushed(value)));
    if table.array().is_empty() {
        return lua.create_table_from(other);
    }
    let target = lua.create_sequence_from(table.array().iter().map(pushed))?;
    for (key, value) in other {
        target.raw_set(key, value)?;
    }
    Ok(target)
}

fn pushed_key(key: &TableKey) -> Either<&str, PushKey<'_>> {
    match key {
        TableKey::String(bytes) if let Ok(text) = std::str::from_utf8(bytes) => Either::Left(text),
        key => Either::Right(PushKey(key)),
    }
}

struct PushKey<'a>(&'a TableKey);

impl IntoLua for PushKey<'_> {
    fn into_lua(self, lua: &Lua) -> mlua::Result<LuaValue> {
        Ok(match self.0 {
            TableKey::Boolean(boolean) => LuaValue::Boolean(*boolean),
            TableKey::Integer(integer) => LuaValue::Integer(*integer),
            TableKey::Float(float) => LuaValue::Number(*float),
            TableKey::String(bytes) => LuaValue::String(lua.create_string(bytes)?),
        })
    }
}

/// Reason why a Lua value can't be copied or encoded.
pub(super) enum ValueError {
    Invalid {
        problem: String,
        /// Steps of the path to the part that caused the error, innermost first.
        path: Vec<String>,
        /// Limit that the value exceeds.
        limit: Option<usize>,
    },
    Lua(mlua::Error),
}

impl ValueError {
    pub(super) fn invalid(problem: impl Into<String>) -> Self {
        Self::Invalid { problem: problem.into(), path: Vec::new(), limit: None }
    }

    fn over_limit(problem: String, limit: usize) -> Self {
        Self::Invalid { problem, path: Vec::new(), limit: Some(limit) }
    }

    /// Adds the key of the part that has the error.
    pub(super) fn at(mut self, key: &TableKey) -> Self {
        if let Self::Invalid { path, .. } = &mut self {
            path.push(key.path_step());
        }
        self
    }

    /// Converts the error for the caller. Error messages call the value `name`.
    pub(super) fn into_call_error(self, name: &str) -> CallError {
        // The message has the path to the part with the problem: `value.list[3]: a function can't be stored`.
        let (problem, path, limit) = match self {
            Self::Invalid { problem, path, limit } => (problem, path, limit),
            Self::Lua(error) => return error.into(),
        };
        let error = Error::invalid(format!("{name}{}: {problem}", join_path(path)));
        match limit {
            Some(limit) => error.with_detail("limit", limit).into(),
            None => error.into(),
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

/// Reads values out of Lua, and checks their types, size, depth and cycles.
pub(super) struct LuaReader {
    purpose: Purpose,
    bytes: usize,
    /// Addresses of the tables that are being copied, outermost first.
    ancestors: Vec<usize>,
}

impl LuaReader {
    pub(super) const fn new(purpose: Purpose) -> Self {
        Self { purpose, bytes: 0, ancestors: Vec::new() }
    }

    fn value(&mut self, value: &LuaValue) -> Result<Value, ValueError> {
        match value {
            LuaValue::Table(table) => self.table(table),
            value => self.scalar(value),
        }
    }

    pub(super) fn scalar(&mut self, value: &LuaValue) -> Result<Value, ValueError> {
        // `bytes` is the smallest size that the value can have in a store.
        let (value, bytes) = match value {
            LuaValue::Boolean(boolean) => (Value::Boolean(*boolean), 1),
            LuaValue::Integer(integer) => (Value::Integer(*integer), 2),
            LuaValue::Number(float) => (Value::Float(*float), 9),
            LuaValue::String(string) => {
                let bytes = string.as_bytes();
                // Counting comes first, so that an oversized string is never copied.
                self.count_bytes(bytes.len() + 2)?;
                return Ok(Value::from(&*bytes));
            }
            value if value.is_null() => {
                let done = self.purpose.participle;
                return Err(ValueError::invalid(format!("null can't be {done}; leave it out")));
            }
            value => {
                let (what, done) = (type_of(value), self.purpose.participle);
                return Err(ValueError::invalid(format!("{what} can't be {done}")));
            }
        };
        self.count_bytes(bytes)?;
        Ok(value)
    }

    /// Begins a table. [`LuaReader::leave_table`] ends it.
    pub(super) fn enter_table(&mut self, source: &LuaTable) -> Result<(), ValueError> {
        let pointer = source.to_pointer().addr();
        if self.ancestors.contains(&pointer) {
            return Err(ValueError::invalid("the table contains itself"));
        }
        if self.ancestors.len() == self.purpose.depth_max {
            let limit = self.purpose.depth_max;
            let problem = format!("nested too deeply: the limit is {limit} levels of tables");
            return Err(ValueError::over_limit(problem, limit));
        }
        self.count_bytes(3)?;
        self.ancestors.push(pointer);
        Ok(())
    }

    pub(super) fn leave_table(&mut self) {
        self.ancestors.pop();
    }

    fn table(&mut self, source: &LuaTable) -> Result<Value, ValueError> {
        self.enter_table(source)?;
        let mut table = Table::new();
        let mut inner_tables = Vec::new();
        for_each_member(source, |key, value| {
            let key = self.key(&key)?;
            match value {
                LuaValue::Table(inner) => inner_tables.push((key, inner)),
                value => {
                    let value = self.scalar(&value).map_err(|error| error.at(&key))?;
                    table.insert(key, value);
                }
            }
            Ok(())
        })?;

        // Inner tables are copied after the Lua call that iterates has ended, because nested calls
        // would use up Lua's stack.
        for (key, inner) in inner_tables {
            let value = self.table(&inner).map_err(|error| error.at(&key))?;
            table.insert(key, value);
        }

        self.leave_table();
        Ok(Value::Table(table))
    }

    pub(super) fn key(&mut self, key: &LuaValue) -> Result<TableKey, ValueError> {
        match key {
            // This may be a position in an array. Arrays are stored without keys, so it adds nothing to the size.
            LuaValue::Integer(position @ 1..) => Ok(TableKey::Integer(*position)),
            LuaValue::Boolean(_)
            | LuaValue::Integer(_)
            | LuaValue::Number(_)
            | LuaValue::String(_) => {
                Ok(TableKey::from_value(self.scalar(key)?).expect("Lua has no NaN keys"))
            }
            key => Err(ValueError::invalid(format!("{} can't be a key", type_of(key)))),
        }
    }

    /// Adds bytes to the size of the copy. Returns an error if the size exceeds the limit.
    fn count_bytes(&mut self, bytes: usize) -> Result<(), ValueError> {
        self.bytes += bytes;
        if self.bytes > self.purpose.bytes_max {
            let limit = self.purpose.bytes_max;
            let problem = format!("the value is too large: the limit is {limit} bytes encoded");
            return Err(ValueError::over_limit(problem, limit));
        }
        Ok(())
    }
}

/// Returns the type of a value for error messages, such as `a number` or `nil`.
pub(super) fn type_of(value: &LuaValue) -> String {
    match value {
        LuaValue::Nil => "nil".to_owned(),
        LuaValue::Integer(_) => "an integer".to_owned(),
        LuaValue::Error(_) => "an error".to_owned(),
        value => format!("a {}", value.type_name()),
    }
}

/// Maximum length of a version in bytes: 16 digits, a hyphen and 20 digits.
const VERSION_BYTES: usize = 37;
