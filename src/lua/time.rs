//! Lua module `time`: `sleep(seconds | "1s")` and `now()`. Invalid arguments raise an error.
//!
//! A sleeping script does not block the host's runtime.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mlua::{Lua, Table, Value as LuaValue};

use super::args;
use super::call::{CallResult, OnError, done, run_operation};
use super::glue::FunctionFactory;
use crate::config::parse_duration;
use crate::error::Result;

/// Creates the Lua module `time`.
pub(super) fn create_module(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<Table> {
    let module = lua.create_table()?;
    module.raw_set("sleep", functions.create(lua, OnError::RAISE, sleep)?)?;
    module.raw_set("now", functions.create(lua, OnError::RAISE, now)?)?;
    Ok(module)
}

fn sleep(lua: &Lua, length: LuaValue) -> CallResult {
    let length = duration(&length)?;
    args::require_timer()?;
    let sleep = async move {
        tokio::time::sleep(length).await;
        Ok(())
    };
    run_operation(lua, sleep, |_, ()| Ok(LuaValue::Nil))
}

/// Returns the seconds since the Unix epoch, with a fraction.
fn now(_: &Lua, (): ()) -> CallResult {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    done(LuaValue::Number(now.as_secs_f64()))
}

fn duration(length: &LuaValue) -> Result<Duration> {
    match length {
        LuaValue::String(text) => parse_duration(&text.to_string_lossy()),
        number => args::seconds("the time to sleep", number),
    }
}
