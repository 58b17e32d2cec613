//! Remembers what a script's update has read, so that its write keeps what the function has not touched.
//!
//! The tables that the function gets are numbered. So a table that the function builds anew can be told from
//! one that it has only moved.

use mlua::{AnyUserData, Lua, Table, Value as LuaValue};

use super::call_error::CallError;
use super::memory::{self, CallMemory};
use super::{integers, value};
use crate::core::types::footprint;
use crate::core::types::value::merge::{Identities, Part, Sight};
use crate::core::types::value::{Encoded, Value};

/// Returns the record of a read: its `value`, the `stored` document, and under each table of the value its number.
pub(super) fn record(lua: &Lua, stored: Option<Encoded>) -> mlua::Result<LuaValue> {
    let record = lua.create_table()?;
    let Some(stored) = stored else { return Ok(LuaValue::Table(record)) };
    let (value, bytes, mut count) = (stored.decode(), stored.len(), 0_usize);
    record.raw_set("value", value::as_lua_value(&value))?;
    for_each_table(&value, &record.raw_get("value")?, &mut |_, table| {
        count += 1;
        record.raw_set(table, count - 1)
    })?;
    let stored = lua.create_any_userdata(stored)?;
    memory::count_towards_limit(lua, &stored, bytes)?;
    record.raw_set("stored", stored)?;
    Ok(LuaValue::Table(record))
}

/// Returns the document to write. `new` is the copy of the value that the function has `returned`.
pub(super) fn restore(
    record: &Table,
    returned: &LuaValue,
    new: Value,
    memory: &mut CallMemory<'_>,
) -> Result<Value, CallError> {
    let Some(stored) = record.raw_get::<Option<AnyUserData>>("stored")? else {
        return Ok(new);
    };
    let stored = stored.take::<Encoded>()?.decode();
    memory.add(footprint::of_value(&stored))?;
    let mut tables = Vec::new();
    let mut identities = Identities::default();
    collect_tables(Part::new(&stored), &mut tables);
    for_each_table(&new, returned, &mut |copy, table| {
        if let Some(number) = record.raw_get::<Option<usize>>(table)? {
            identities.add(copy, tables[number]);
        }
        Ok(())
    })?;
    let sight = Sight {
        has_one_number_type: integers::has_only_floats(),
        identities: Some(&identities),
        ..Sight::default()
    };
    Ok(sight.merge(&stored, &stored, &new)?)
}

/// Visits each table of a value, together with its twin in Lua.
fn for_each_table(
    value: &Value,
    twin: &LuaValue,
    visit: &mut dyn FnMut(&Value, &Table) -> mlua::Result<()>,
) -> mlua::Result<()> {
    let LuaValue::Table(twin) = twin else { return Ok(()) };
    visit(value, twin)?;
    for (key, member) in Part::new(value).members() {
        if let Some(inner @ Value::Table(_)) = member.value {
            for_each_table(inner, &twin.raw_get(value::as_lua_key(&key))?, visit)?;
        }
    }
    Ok(())
}

/// Lists the tables in the order of [`for_each_table`].
fn collect_tables<'a>(part: Part<'a>, tables: &mut Vec<Part<'a>>) {
    if part.table().is_some() {
        tables.push(part);
        part.members().into_iter().for_each(|(_, member)| collect_tables(member, tables));
    }
}
