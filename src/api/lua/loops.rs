//! The methods of a store that replace a loop: `update`, `increment`, `items`, and the calls on many keys.

use std::sync::Arc;

use futures_util::future::join_all;
use mlua::{IntoLua, Lua, Table, Value as LuaValue};

use super::args::{self, OptionName, SelfArgument, StoreArgument};
use super::call::{CallResult, OnError, done, run_operation};
use super::call_error::CallError;
use super::glue::{CHUNK_NAME, FunctionFactory};
use super::home::Owned;
use super::memory::CallMemory;
use super::{integers, memory, untouched, value};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::limits::VALUE_BYTES_MAX;
use crate::core::types::value::{Encoded, Value};
use crate::core::types::value_types::shape::SplitEncoding;
use crate::core::update::incremented;
use crate::stores::store::{StoreHandle, Update, UpdateOptions};

/// An update, and its value for an absent key.
type ScriptUpdate = Arc<(Update, Option<Encoded>)>;

/// Maximum size of the keys and values of one call on many keys.
const MANY_BYTES_MAX: usize = 64 << 20;
/// Approximate memory of an item in bytes, without its key and value.
const ITEM_BYTES: usize = 128;
/// Maximum number of concurrent reads of `get_many`.
const READS_MAX: usize = 64;

pub(super) fn add_methods(
    lua: &Lua,
    functions: &FunctionFactory,
    methods: &Table,
) -> mlua::Result<()> {
    let on_error = OnError::RETURN_NIL.for_write();
    methods.raw_set("increment", functions.create(lua, on_error, increment)?)?;
    methods.raw_set("get_many", functions.create(lua, OnError::RETURN_NIL, get_many)?)?;
    methods.raw_set("set_many", functions.create(lua, on_error, set_many)?)?;
    methods.raw_set("delete_many", functions.create(lua, on_error, delete_many)?)?;
    lua.register_userdata_type::<Owned<ScriptUpdate>>(|_| {})?;
    lua.load(include_str!("loops.lua")).set_name(CHUNK_NAME).call((
        methods,
        functions.create(lua, on_error, start)?,
        functions.create(lua, on_error, read)?,
        functions.create(lua, on_error, write)?,
        functions.create(lua, on_error, finish)?,
    ))
}

fn update_options(
    lua: &Lua,
    table: &LuaValue,
    takes_default: bool,
) -> Result<(UpdateOptions, Option<Encoded>), CallError> {
    let (mut ttl, mut initial_ttl, mut timeout, mut default) = (None, None, None, None);
    args::for_each_option(table, |name, value| {
        match name {
            "ttl" => ttl = Some(args::number(name, value)?),
            "initial_ttl" => initial_ttl = Some(args::number(name, value)?),
            "timeout" => timeout = Some(args::number(name, value)?),
            "default" if takes_default => {
                default = Some(Encoded::new(&args::store_value(value, &mut CallMemory::new(lua))?)?)
            }
            _ => return Ok(OptionName::Unknown),
        }
        Ok(OptionName::Known)
    })?;
    Ok((UpdateOptions::from_seconds(ttl, initial_ttl, timeout)?, default))
}

fn start(
    lua: &Lua,
    (this, key, change, options): (StoreArgument, LuaValue, LuaValue, LuaValue),
) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let (key, owner) = (args::string("key", &key)?, home.clone());
    if !change.is_function() {
        return Err(args::wrong_type("the change", "a function", &change).into());
    }
    let (options, default) = update_options(lua, &options, true)?;
    let bytes = ITEM_BYTES + key.len() + default.as_ref().map_or(0, Encoded::len);
    let operation = async move {
        Ok((owner.own(Arc::new((handle.start_update(&key, options).await?, default))), bytes))
    };
    run_operation(lua, home, operation, |lua, (update, bytes): (Owned<ScriptUpdate>, _)| {
        let userdata = lua.create_any_userdata(update)?;
        memory::count_towards_limit(lua, &userdata, bytes)?;
        Ok(LuaValue::UserData(userdata))
    })
}

fn read(lua: &Lua, this: SelfArgument<ScriptUpdate>) -> CallResult {
    let (update, home) = args::self_argument(&this, "update")?;
    let operation = async move {
        let Some(entry) = update.0.read().await?.found else { return Ok(update.1.clone()) };
        integers::check_entry(&entry)?;
        Encoded::new(&entry.value).map(Some)
    };
    run_operation(lua, home, operation, untouched::record)
}

fn write(
    lua: &Lua,
    (this, returned, record): (SelfArgument<ScriptUpdate>, LuaValue, Table),
) -> CallResult {
    let (update, home) = args::self_argument(&this, "update")?;
    let mut memory = CallMemory::new(lua);
    let new = args::store_value(&returned, &mut memory)?;
    let value = untouched::restore(&record, &returned, new, &mut memory)?;
    let operation = async move { Ok(update.0.write(value).await?.map(|entry| entry.value)) };
    run_operation(lua, home, operation, value_or_nil)
}

fn finish(_: &Lua, this: SelfArgument<ScriptUpdate>) -> CallResult {
    args::self_argument(&this, "update")?.0.0.end();
    done(LuaValue::Nil)
}

fn value_or_nil(lua: &Lua, value: Option<Value>) -> mlua::Result<LuaValue> {
    value.map_or(Ok(LuaValue::Nil), |value| value::into_lua(lua, value))
}

fn increment(
    lua: &Lua,
    (this, key, by, options): (StoreArgument, LuaValue, LuaValue, LuaValue),
) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let step = if by.is_nil() { Some(1) } else { by.as_i64() };
    let step = step.ok_or_else(|| args::wrong_type("the step", "an integer", &by))?;
    let (options, _) = update_options(lua, &options, false)?;
    let operation = async move {
        let is_small = |it: Option<Value>| {
            incremented(&key, it.as_ref(), step).is_ok_and(|sum| sum.unsigned_abs() < 1 << 48)
        };
        if !integers::has_only_floats() || handle.get(&key).await.is_ok_and(is_small) {
            let sum = handle.increment(&key, step, options).await?;
            // Only another writer can have made the counter that large since the read.
            let rounded =
                |error: Error| Error::internal(error.message()).with_outcome(Outcome::Unknown);
            return integers::check("the sum", sum).map(|()| sum.into()).map_err(rounded);
        }
        // A Lua without integers must fail before the write if it would round the result.
        let add = |old: Option<Value>| {
            let sum = incremented(&key, old.as_ref(), step)?;
            integers::check("the sum", sum).map(|()| sum.into())
        };
        Ok(handle.update(&key, options, add).await?.value)
    };
    run_operation(lua, home, operation, value::into_lua)
}

fn get_many(lua: &Lua, (this, keys): (StoreArgument, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let keys = key_array(lua, &keys)?;
    let limit = memory::limit(lua).unwrap_or(usize::MAX);
    let operation = async move {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for part in keys.chunks((limit / (2 * VALUE_BYTES_MAX)).clamp(1, READS_MAX)) {
            let reads = Vec::from_iter(part.iter().map(|key| read_encoded(&handle, key)));
            for (key, value) in part.iter().zip(join_all(reads).await) {
                if let Some(value) = value? {
                    count(&mut bytes, key.len() + value.size())?;
                    found.push((key.clone(), value));
                }
            }
            if bytes > limit {
                // The conversion fails.
                break;
            }
        }
        Ok((found, bytes))
    };
    run_operation(lua, home, operation, |lua, (found, bytes)| {
        CallMemory::new(lua).add(bytes)?;
        let table = lua.create_table()?;
        for (key, value) in found {
            table.raw_set(key, value::as_lua_value(&value.into_value()))?;
        }
        Ok(LuaValue::Table(table))
    })
}

/// Reads a value for `get_many`. It waits in its encoding, which takes a fraction of its memory.
async fn read_encoded(handle: &StoreHandle, key: &str) -> Result<Option<SplitEncoding>> {
    let Some(entry) = handle.read(key).await?.found else { return Ok(None) };
    integers::check_entry(&entry)?;
    SplitEncoding::new(&entry.value).map(Some)
}

fn set_many(lua: &Lua, (this, values, ttl): (StoreArgument, LuaValue, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let table =
        values.as_table().ok_or_else(|| args::wrong_type("the values", "a table", &values))?;
    let (ttl, mut items, mut bytes) = (args::ttl(&ttl)?, Vec::new(), 0);
    let mut memory = CallMemory::new(lua);
    for pair in table.pairs() {
        let (key, value) = pair?;
        let (key, value) = (args::string("key", &key)?, args::store_value(&value, &mut memory)?);
        memory.add(ITEM_BYTES + key.len())?;
        count(&mut bytes, key.len() + Encoded::new(&value)?.len())?;
        items.push((key, value));
    }
    // A table has no order, but `details.written` needs one.
    items.sort_by(|a, b| a.0.cmp(&b.0));
    run_operation(lua, home, async move { handle.set_many(items, ttl).await }, |_, ()| {
        Ok(LuaValue::Boolean(true))
    })
}

fn delete_many(lua: &Lua, (this, keys): (StoreArgument, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let keys = key_array(lua, &keys)?;
    run_operation(lua, home, async move { handle.delete_many(&keys).await }, |lua, count| {
        count.into_lua(lua)
    })
}

fn key_array(lua: &Lua, argument: &LuaValue) -> Result<Vec<String>, CallError> {
    let array =
        argument.as_table().filter(|it| it.pairs::<LuaValue, LuaValue>().count() == it.raw_len());
    let array = array.ok_or_else(|| args::wrong_type("the keys", "an array", argument))?;
    let (mut bytes, mut memory) = (0, CallMemory::new(lua));
    let key_at = |index| {
        let key = args::string("key", &array.raw_get(index)?)?;
        memory.add(ITEM_BYTES + key.len())?;
        count(&mut bytes, key.len())?;
        Ok(key)
    };
    (1..=array.raw_len()).map(key_at).collect()
}

/// Adds an item, given the size of its key and its encoded value, to the `bytes` of a call.
fn count(bytes: &mut usize, size: usize) -> Result<()> {
    *bytes += ITEM_BYTES + size;
    if *bytes > MANY_BYTES_MAX {
        let message = format!(
            "the keys and values take more than {MANY_BYTES_MAX} bytes; make several calls"
        );
        return Err(Error::invalid(message).with_detail("limit", MANY_BYTES_MAX));
    }
    Ok(())
}
