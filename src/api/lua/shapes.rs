//! Remembers the shape of each table that a script has read, so that writing the table back changes nothing.
//!
//! The shapes are in a table with weak keys. A script therefore sees no metatable, and a shape ends with its table.

use mlua::{Lua, Table as LuaTable, Value as LuaValue};

use super::{integers, memory};
use crate::core::types::value::Table;
use crate::core::types::value::unseen::Unseen;

/// Name of the weak table in Lua's registry. It has `true` for a plain list, and otherwise an [`Unseen`].
const SHAPES_KEY: &str = "plimsoll.shapes";

/// Records what the `copy` of a table lacks.
pub(super) fn remember(lua: &Lua, table: &Table, copy: &LuaTable) -> mlua::Result<()> {
    match Unseen::of(table, integers::has_only_floats()) {
        Some(unseen) => {
            let bytes = unseen.memory();
            let unseen = lua.create_any_userdata(unseen)?;
            memory::count_towards_limit(lua, &unseen, bytes)?;
            shapes(lua)?.raw_set(copy, unseen)
        }
        None if table.is_list() => shapes(lua)?.raw_set(copy, true),
        None => Ok(()),
    }
}

/// Gives the `copy` of a script's table the shape with which the script has read that table.
pub(super) fn restore(lua: &Lua, table: &LuaTable, copy: &mut Table) -> mlua::Result<()> {
    match shapes(lua)?.raw_get(table)? {
        LuaValue::UserData(unseen) => unseen.borrow::<Unseen>()?.restore(copy),
        LuaValue::Boolean(true) => copy.set_is_list(true),
        _ => {}
    }
    Ok(())
}

fn shapes(lua: &Lua) -> mlua::Result<LuaTable> {
    if let Some(shapes) = lua.named_registry_value(SHAPES_KEY)? {
        return Ok(shapes);
    }
    let shapes = lua.create_table()?;
    shapes.set_metatable(Some(lua.create_table_from([("__mode", "k")])?))?;
    lua.set_named_registry_value(SHAPES_KEY, &shapes)?;
    Ok(shapes)
}
