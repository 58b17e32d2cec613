//! Remembers what a script's update has read, so that its write keeps what the function has not touched.
//!
//! The tables that the function gets are numbered. So each keeps its nulls and its kind wherever the
//! function moves it, and none needs a metatable.

use mlua::{AnyUserData, Lua, Table, Value as LuaValue};

use super::call_error::CallError;
use super::memory::{self, CallMemory};
use super::{integers, value};
use crate::core::types::footprint;
use crate::core::types::value::merge::{Document, Identities, Part, Sight};
use crate::core::types::value::{Encoded, Shape, Value};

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
) -> Result<Document, CallError> {
    let Some(stored) = record.raw_get::<Option<AnyUserData>>("stored")? else {
        return Ok((new, Shape::Implied));
    };
    let stored = stored.take::<Encoded>()?;
    let (value, shape) = (stored.decode(), stored.shape());
    memory.add(footprint::of_value(&value) + footprint::of_shape(&shape))?;
    let stored = Part::new(&value, &shape);
    let mut tables = Vec::new();
    let mut identities = Identities::default();
    collect_tables(stored, &mut tables);
    for_each_table(&new, returned, &mut |copy, table| {
        if let Some(number) = record.raw_get::<Option<usize>>(table)? {
            // Each further use of a table copies its nulls.
            let (origin, is_used) = &mut tables[number];
            if std::mem::replace(is_used, true) {
                memory.add(footprint::of_shape(origin.shape))?;
            }
            identities.add(copy, *origin);
        }
        Ok(())
    })?;
    let sight = Sight {
        has_one_number_type: integers::has_only_floats(),
        identities: Some(&identities),
        ..Sight::default()
    };
    Ok(sight.merge(stored, Part::plain(&value), Part::plain(&new))?)
}

/// Visits each table of a value, together with its twin in Lua.
fn for_each_table(
    value: &Value,
    twin: &LuaValue,
    visit: &mut dyn FnMut(&Value, &Table) -> mlua::Result<()>,
) -> mlua::Result<()> {
    let LuaValue::Table(twin) = twin else { return Ok(()) };
    visit(value, twin)?;
    for (key, member) in Part::plain(value).members() {
        if let Some(inner @ Value::Table(_)) = member.value {
            for_each_table(inner, &twin.raw_get(value::as_lua_key(&key))?, visit)?;
        }
    }
    Ok(())
}

/// Lists the tables in the order of [`for_each_table`], each as not yet used.
fn collect_tables<'a>(part: Part<'a>, tables: &mut Vec<(Part<'a>, bool)>) {
    if part.table().is_some() {
        tables.push((part, false));
        part.members().into_iter().for_each(|(_, member)| collect_tables(member, tables));
    }
}
