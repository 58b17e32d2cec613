//! Methods of a store handle in Lua.
//!
//! Each method is a Rust callback (see `call`). It parses its arguments, starts the operation on a
//! clone of the handle, and names the function that converts the result into Lua values. The
//! stores' behavior is defined in `crate::store` and the store kinds, not here.

use mlua::{AnyUserData, Lua, MetaMethod, Table, UserDataFields, Value as LuaValue};

use super::args::{self, StoreArgument};
use super::call::{CallResult, OnError, done, run_operation};
use super::error_object::engine_error;
use super::glue::FunctionFactory;
use super::value::{self, entry_to_lua};
use super::watch;
use crate::entry::{OperationResult, Page};
use crate::error::Error;
use crate::store::{Info, ResolvedWrite, StoreHandle};

/// Registers the userdata type of store handles in a Lua state.
pub(super) fn register(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<()> {
    let methods = create_methods(lua, functions)?;
    // `local cache <close> = store.get(id)` releases the handle at the end of the block.
    let release_on_close = lua.create_function(|_, this: AnyUserData| {
        this.borrow::<StoreHandle>()?.release();
        Ok(())
    })?;
    lua.register_userdata_type::<StoreHandle>(|registry| {
        registry.add_meta_field(MetaMethod::Type, "store.Store");
        registry.add_meta_field(MetaMethod::Index, methods);
        registry.add_meta_field(MetaMethod::Close, release_on_close);
        registry.add_meta_field_with(MetaMethod::ToString, |lua| {
            lua.create_function(|_, this: AnyUserData| {
                Ok(this.borrow::<StoreHandle>()?.to_string())
            })
        });
    })
}

fn create_methods(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<Table> {
    // The error of a write also reports whether the write took effect.
    let on_write_error = OnError::RETURN_NIL.for_write();

    let methods = lua.create_table()?;
    methods.raw_set("get", functions.create(lua, OnError::RETURN_NIL, get)?)?;
    methods.raw_set("entry", functions.create(lua, OnError::RETURN_NIL, entry)?)?;
    methods.raw_set("has", functions.create(lua, OnError::RETURN_FALSE, has)?)?;
    methods.raw_set("set", functions.create(lua, on_write_error, set)?)?;
    methods.raw_set("put", functions.create(lua, on_write_error, put)?)?;
    methods.raw_set("delete", functions.create(lua, on_write_error, delete)?)?;
    methods.raw_set("list", functions.create(lua, OnError::RETURN_NIL, list)?)?;
    methods.raw_set("info", functions.create(lua, OnError::RETURN_NIL, info)?)?;
    methods.raw_set("transact", functions.create(lua, on_write_error, transact)?)?;
    methods.raw_set("watch", watch::create_watch_method(lua, functions)?)?;
    methods.raw_set("resolve", functions.create(lua, OnError::RETURN_NIL, resolve)?)?;
    methods.raw_set("release", functions.create(lua, OnError::RETURN_NIL, release)?)?;
    Ok(methods)
}

fn get(lua: &Lua, (this, key): (StoreArgument, LuaValue)) -> CallResult {
    let handle = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let operation = async move { handle.get(&key).await?.ok_or_else(|| Error::absent(&key)) };
    run_operation(lua, operation, value::into_lua)
}

fn entry(lua: &Lua, (this, key): (StoreArgument, LuaValue)) -> CallResult {
    let handle = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let operation = async move { handle.entry(&key).await?.ok_or_else(|| Error::absent(&key)) };
    run_operation(lua, operation, entry_to_lua)
}

fn has(lua: &Lua, (this, key): (StoreArgument, LuaValue)) -> CallResult {
    let handle = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    run_operation(lua, async move { handle.has(&key).await }, boolean_to_lua)
}

fn set(
    lua: &Lua,
    (this, key, value, ttl): (StoreArgument, LuaValue, LuaValue, LuaValue),
) -> CallResult {
    let handle = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let value = args::store_value(&value)?;
    let ttl = args::ttl(&ttl)?;
    let operation = async move { handle.set(&key, value, ttl).await.map(|()| true) };
    run_operation(lua, operation, boolean_to_lua)
}

fn put(
    lua: &Lua,
    (this, key, value, options): (StoreArgument, LuaValue, LuaValue, LuaValue),
) -> CallResult {
    let handle = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let value = args::store_value(&value)?;
    let options = args::put_options(&options)?;
    run_operation(lua, async move { handle.put(&key, value, options).await }, entry_to_lua)
}

fn delete(lua: &Lua, (this, key, options): (StoreArgument, LuaValue, LuaValue)) -> CallResult {
    let handle = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let if_version = args::delete_options(&options)?;
    run_operation(lua, async move { handle.delete(&key, if_version).await }, boolean_to_lua)
}

fn list(lua: &Lua, (this, options): (StoreArgument, LuaValue)) -> CallResult {
    let handle = args::store_handle(&this)?;
    let query = args::list_query(&options)?;
    run_operation(lua, async move { handle.list(&query).await }, page_to_lua)
}

fn info(lua: &Lua, this: StoreArgument) -> CallResult {
    done(info_to_lua(lua, args::store_handle(&this)?.info()?)?)
}

fn transact(lua: &Lua, (this, operations): (StoreArgument, LuaValue)) -> CallResult {
    let handle = args::store_handle(&this)?;
    let operations = args::operations(&operations)?;
    let operation = async move { handle.transact(&operations).await };
    run_operation(lua, operation, results_to_lua)
}

/// Finds out the result of a write whose outcome was unknown. Returns what the original call would
/// have returned.
fn resolve(lua: &Lua, (this, error): (StoreArgument, LuaValue)) -> CallResult {
    let handle = args::store_handle(&this)?;
    let error = engine_error(&error).ok_or_else(|| {
        Error::invalid("resolve takes an error whose details.outcome is \"unknown\"")
    })?;
    let operation = async move { handle.resolve(&error).await };
    run_operation(lua, operation, resolved_to_lua)
}

fn release(_: &Lua, this: StoreArgument) -> CallResult {
    done(LuaValue::Boolean(args::self_argument(&this, "store")?.release()))
}

fn boolean_to_lua(_: &Lua, boolean: bool) -> mlua::Result<LuaValue> {
    Ok(LuaValue::Boolean(boolean))
}

fn resolved_to_lua(lua: &Lua, resolved: ResolvedWrite) -> mlua::Result<LuaValue> {
    match resolved {
        ResolvedWrite::Set => Ok(LuaValue::Boolean(true)),
        ResolvedWrite::Put(entry) => entry_to_lua(lua, entry),
        ResolvedWrite::Deleted(was_present) => Ok(LuaValue::Boolean(was_present)),
        ResolvedWrite::Transacted(results) => results_to_lua(lua, results),
    }
}

fn page_to_lua(lua: &Lua, page: Page) -> mlua::Result<LuaValue> {
    let items = lua.create_table_with_capacity(page.items.len(), 0)?;
    for entry in page.items {
        items.raw_push(entry_to_lua(lua, entry)?)?;
    }
    let table = lua.create_table_with_capacity(0, 3)?;
    table.raw_set("items", items)?;
    table.raw_set("cursor", page.cursor)?;
    table.raw_set("has_more", page.has_more)?;
    Ok(LuaValue::Table(table))
}

fn results_to_lua(lua: &Lua, results: Vec<OperationResult>) -> mlua::Result<LuaValue> {
    let table = lua.create_table_with_capacity(results.len(), 0)?;
    for result in results {
        table.raw_push(match result {
            OperationResult::Put(entry) => entry_to_lua(lua, entry)?,
            OperationResult::Deleted(was_present) => LuaValue::Boolean(was_present),
            OperationResult::Checked => LuaValue::Boolean(true),
        })?;
    }
    Ok(LuaValue::Table(table))
}

fn info_to_lua(lua: &Lua, info: Info) -> mlua::Result<LuaValue> {
    let table = lua.create_table()?;
    for (name, is_supported) in info.capabilities() {
        table.raw_set(name, is_supported)?;
    }
    table.raw_set("id", info.id)?;
    table.raw_set("backend", info.backend.as_str())?;
    table.raw_set("consistency", info.consistency.as_str())?;
    table.raw_set("synchronous", info.synchronous)?;
    Ok(LuaValue::Table(table))
}
