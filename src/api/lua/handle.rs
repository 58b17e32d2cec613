//! Methods of a store handle in Lua.
//!
//! Each method is a Rust callback (see `call`). It parses its arguments, starts the operation on a
//! clone of the handle, and names the function that converts the result into Lua values. The
//! stores' behavior is defined in `crate::store` and the store kinds, not here.

use mlua::{Function, Lua, MetaMethod, Table, UserDataFields, Value as LuaValue};

use super::args::{self, StoreArgument};
use super::call::{CallResult, OnError, done, run_operation};
use super::error_object::engine_error;
use super::glue::FunctionFactory;
use super::home::{Home, Owned};
use super::memory::CallMemory;
use super::value::{self, entry_to_lua};
use super::{integers, memory, watch};
use crate::core::types::entry::{Entry, OperationResult, Page, Read, Version};
use crate::core::types::error::{Error, Result};
use crate::stores::store::{Info, ResolvedWrite, StoreHandle};

/// Registers the userdata type of store handles in a Lua state.
pub(super) fn register(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<()> {
    let methods = create_methods(lua, functions)?;
    // `local cache <close> = store.get(id)` releases the handle at the end of the block.
    let release: Function = methods.raw_get("release")?;
    let to_string = lua.create_function(|_, this: StoreArgument| {
        let handle = args::any_store_handle(&this);
        Ok(handle.map_or("store.Store{unusable}".to_owned(), |(handle, _)| handle.to_string()))
    })?;
    register_type::<StoreHandle>(lua, &methods, &release, &to_string)?;
    register_type::<Owned<StoreHandle>>(lua, &methods, &release, &to_string)
}

fn register_type<T: 'static>(
    lua: &Lua,
    methods: &Table,
    release: &Function,
    to_string: &Function,
) -> mlua::Result<()> {
    lua.register_userdata_type::<T>(|registry| {
        registry.add_meta_field(MetaMethod::Type, "store.Store");
        registry.add_meta_field(MetaMethod::Index, methods.clone());
        registry.add_meta_field("__close", release.clone());
        registry.add_meta_field(MetaMethod::ToString, to_string.clone());
    })
}

/// Converts a store handle into a Lua value.
pub(super) fn to_lua(lua: &Lua, (handle, home): (StoreHandle, Home)) -> mlua::Result<LuaValue> {
    let userdata = if home.is_default() {
        lua.create_any_userdata(handle)?
    } else {
        lua.create_any_userdata(home.own(handle))?
    };
    memory::count_towards_limit(lua, &userdata, STORE_HANDLE_BYTES)?;
    Ok(LuaValue::UserData(userdata))
}

/// Approximate Rust memory of a store handle in bytes.
const STORE_HANDLE_BYTES: usize = 512;

fn create_methods(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<Table> {
    // The error of a write also reports whether the write took effect.
    let on_write_error = OnError::RETURN_NIL.for_write();

    let methods = lua.create_table()?;
    let get = functions.create(lua, OnError::RETURN_NIL, get)?;
    let entry = functions.create(lua, OnError::RETURN_NIL, entry)?;
    methods.raw_set("get", functions.with_optional_position(get, &entry)?)?;
    methods.raw_set("entry", entry)?;
    methods.raw_set("has", functions.create(lua, OnError::RETURN_FALSE, has)?)?;
    methods.raw_set("set", functions.create(lua, on_write_error, set)?)?;
    methods.raw_set("put", functions.create(lua, on_write_error, put)?)?;
    methods.raw_set("delete", functions.create(lua, on_write_error, delete)?)?;
    methods.raw_set("list", functions.create(lua, OnError::RETURN_NIL, list)?)?;
    methods.raw_set("info", functions.create(lua, OnError::RETURN_NIL, info)?)?;
    methods.raw_set("transact", functions.create(lua, on_write_error, transact)?)?;
    methods.raw_set("watch", watch::create_watch_method(lua, functions)?)?;
    methods.raw_set("lock", functions.create(lua, on_write_error, super::lock::acquire)?)?;
    methods.raw_set("resolve", functions.create(lua, OnError::RETURN_NIL, resolve)?)?;
    methods.raw_set("release", functions.create(lua, OnError::RETURN_NIL, release)?)?;
    super::loops::add_methods(lua, functions, &methods)?;
    Ok(methods)
}

fn get(lua: &Lua, (this, key): (StoreArgument, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let operation = async move { Ok(read(handle, key).await?.found.value) };
    run_operation(lua, home, operation, value::into_lua)
}

fn entry(lua: &Lua, (this, key): (StoreArgument, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    run_operation(lua, home, read(handle, key), |lua, read| {
        with_position(entry_to_lua(lua, read.found)?, read.position)
    })
}

async fn read(handle: StoreHandle, key: String) -> Result<Read<Entry>> {
    let read = handle.read(&key).await?.into_present(&key)?;
    integers::check_entry(&read.found)?;
    Ok(read)
}

fn has(lua: &Lua, (this, key): (StoreArgument, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    run_operation(lua, home, async move { handle.has(&key).await }, boolean_to_lua)
}

fn set(
    lua: &Lua,
    (this, key, value, ttl, surplus): (StoreArgument, LuaValue, LuaValue, LuaValue, LuaValue),
) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let value = args::store_value(&value, &mut CallMemory::new(lua))?;
    let ttl = args::ttl(&ttl)?;
    args::no_condition(&surplus)?;
    let operation = async move { handle.set(&key, value, ttl).await.map(|()| true) };
    run_operation(lua, home, operation, boolean_to_lua)
}

fn put(
    lua: &Lua,
    (this, key, value, options): (StoreArgument, LuaValue, LuaValue, LuaValue),
) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let value = args::store_value(&value, &mut CallMemory::new(lua))?;
    let options = args::put_options(&options)?;
    run_operation(lua, home, async move { handle.put(&key, value, options).await }, entry_to_lua)
}

fn delete(lua: &Lua, (this, key, options): (StoreArgument, LuaValue, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let if_version = args::delete_options(&options)?;
    run_operation(lua, home, async move { handle.delete(&key, if_version).await }, boolean_to_lua)
}

fn list(lua: &Lua, (this, options): (StoreArgument, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let mut query = args::list_query(&options)?;
    query.memory_max = memory::page_bytes_max(lua);
    let operation = async move {
        let read = handle.read_page(&query).await?;
        read.found.items.iter().try_for_each(integers::check_entry)?;
        Ok(read)
    };
    run_operation(lua, home, operation, page_to_lua)
}

fn info(lua: &Lua, this: StoreArgument) -> CallResult {
    done(info_to_lua(lua, args::store_handle(&this)?.0.info()?)?)
}

fn transact(lua: &Lua, (this, operations): (StoreArgument, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let operations = args::operations(&operations, &mut CallMemory::new(lua))?;
    let operation = async move { handle.transact(&operations).await };
    run_operation(lua, home, operation, results_to_lua)
}

/// Finds out the result of a write whose outcome was unknown. Returns what the original call would
/// have returned.
fn resolve(lua: &Lua, (this, error): (StoreArgument, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let error = engine_error(&error).ok_or_else(|| {
        Error::invalid("resolve takes an error whose details.outcome is \"unknown\"")
    })?;
    let operation = async move { handle.resolve(&error).await };
    run_operation(lua, home, operation, resolved_to_lua)
}

fn release(_: &Lua, this: StoreArgument) -> CallResult {
    done(LuaValue::Boolean(args::any_store_handle(&this)?.0.release()))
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

fn page_to_lua(
    lua: &Lua,
    Read { found: page, position, .. }: Read<Page>,
) -> mlua::Result<LuaValue> {
    let items = lua.create_table_with_capacity(page.items.len(), 0)?;
    for entry in page.items {
        items.raw_push(entry_to_lua(lua, entry)?)?;
    }
    let table = lua.create_table_with_capacity(0, 3)?;
    table.raw_set("items", items)?;
    table.raw_set("cursor", page.cursor)?;
    table.raw_set("has_more", page.has_more)?;
    with_position(LuaValue::Table(table), position)
}

/// Adds the field `position` to an entry or a page, if the store has reported one.
fn with_position(found: LuaValue, position: Option<Version>) -> mlua::Result<LuaValue> {
    if let (LuaValue::Table(table), Some(position)) = (&found, position) {
        table.raw_set("position", position.to_string())?;
    }
    Ok(found)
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
