//! The module `store`: `get(id)` and the constants.

use std::sync::Arc;

use mlua::{Lua, Table, Value as LuaValue};

use super::call::{CallResult, OnError, run_operation};
use super::glue::FunctionFactory;
use super::home::Owned;
use super::{Host, args, handle};
use crate::stores::store::{Backend, Consistency};

/// Creates the Lua module `store`.
pub(super) fn create_module(
    lua: &Lua,
    functions: &FunctionFactory,
    host: Owned<Arc<dyn Host>>,
) -> mlua::Result<Table> {
    let module = lua.create_table()?;
    let get = move |lua: &Lua, id: LuaValue| get_store(lua, &host, &id);
    module.raw_set("get", functions.create(lua, OnError::RETURN_NIL, get)?)?;

    let backends = lua.create_table_from([
        ("MEMORY", Backend::Memory.as_str()),
        ("SQL", Backend::Sql.as_str()),
        ("KV_RAFT", Backend::KvRaft.as_str()),
        ("KV_CRDT", Backend::KvCrdt.as_str()),
        ("UNKNOWN", "unknown"),
    ])?;
    module.raw_set("backend", functions.read_only_view("store.backend", backends)?)?;

    let consistencies = lua.create_table_from([
        ("LINEARIZABLE", Consistency::Linearizable.as_str()),
        ("EVENTUAL", Consistency::Eventual.as_str()),
        ("LOCAL", Consistency::Local.as_str()),
        ("UNKNOWN", "unknown"),
    ])?;
    module.raw_set("consistency", functions.read_only_view("store.consistency", consistencies)?)?;
    Ok(module)
}

fn get_store(lua: &Lua, host: &Owned<Arc<dyn Host>>, id: &LuaValue) -> CallResult {
    let id = args::string("id", id)?;
    let (host, home) = host.get()?;
    let (opening, owner) = (home.enter(|| host.open_store(id)), home.clone());
    run_operation(lua, home, async move { Ok((opening.await?, owner)) }, handle::to_lua)
}
