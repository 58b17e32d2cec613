//! Remembers the shape of each table that a script has read, so that writing the table back changes nothing.
//!
//! The shapes are in a table with weak keys. A script therefore sees no metatable, and a shape ends with its table.

use bytes::Bytes;
use mlua::{Lua, Table as LuaTable, Value as LuaValue};

use super::integers;
use crate::core::types::value::Table;
use crate::core::types::value::unseen::{record_shape, restore_shape};

/// Name of the weak table in Lua's registry.
const SHAPES_KEY: &str = "plimsoll.shapes";

/// The weak table. It has `true` for a plain list, and otherwise a string with the record of the shape.
pub(super) struct Shapes(LuaTable);

impl Shapes {
    pub fn of(lua: &Lua) -> mlua::Result<Self> {
        if let Some(shapes) = lua.named_registry_value(SHAPES_KEY)? {
            return Ok(Self(shapes));
        }
        let shapes = lua.create_table()?;
        shapes.set_metatable(Some(lua.create_table_from([("__mode", "k")])?))?;
        lua.set_named_registry_value(SHAPES_KEY, &shapes)?;
        Ok(Self(shapes))
    }

    /// Records what the `copy` of a table lacks.
    pub fn remember(&self, lua: &Lua, table: &Table, copy: &LuaTable) -> mlua::Result<()> {
        match record_shape(table, integers::has_only_floats()) {
            Some(record) => self.0.raw_set(copy, lua.create_string(record)?),
            None if table.is_list() => self.0.raw_set(copy, true),
            None => Ok(()),
        }
    }

    /// Gives the `copy` of a script's table the shape with which the script has read that table.
    pub fn restore(&self, table: &LuaTable, copy: &mut Table) -> mlua::Result<()> {
        match self.0.raw_get(table)? {
            LuaValue::String(record) => {
                restore_shape(copy, &Bytes::copy_from_slice(&record.as_bytes()))
            }
            LuaValue::Boolean(true) => copy.set_is_list(true),
            _ => {}
        }
        Ok(())
    }
}
