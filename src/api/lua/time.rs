//! Lua module `time`: `sleep(seconds | "1s")` and `now()`. Invalid arguments raise an error.
//!
//! A sleeping script does not block the host's runtime.

use std::sync::Arc;
use std::time::Duration;

use mlua::{Lua, Table, Value as LuaValue};

use super::args;
use super::call::{CallResult, OnError, done, run_operation};
use super::glue::FunctionFactory;
use super::home::{Home, Owned};
use super::host::Host;
use crate::core::types::error::Result;
use crate::stores::config::parse_duration;

/// Creates the Lua module `time`.
pub(super) fn create_module(
    lua: &Lua,
    functions: &FunctionFactory,
    host: Owned<Arc<dyn Host>>,
) -> mlua::Result<Table> {
    let host = Arc::new(host);
    let sleep = {
        let host = Arc::clone(&host);
        move |lua: &Lua, length: LuaValue| sleep(lua, host.get()?.1, &length)
    };
    // `time.now` returns seconds, with a fraction.
    let now = move |_: &Lua, ()| done(LuaValue::Number(host.get()?.0.now().as_secs_f64()));
    let module = lua.create_table()?;
    module.raw_set("sleep", functions.create(lua, OnError::RAISE, sleep)?)?;
    module.raw_set("now", functions.create(lua, OnError::RAISE, now)?)?;
    Ok(module)
}

fn sleep(lua: &Lua, home: &Home, length: &LuaValue) -> CallResult {
    let timer = home.start_timer(lua, duration(length)?)?;
    let sleep = async move {
        timer.await;
        Ok(())
    };
    run_operation(lua, home, sleep, |_, ()| Ok(LuaValue::Nil))
}

fn duration(length: &LuaValue) -> Result<Duration> {
    match length {
        LuaValue::String(text) => parse_duration(&text.to_string_lossy()),
        number => args::seconds("the time to sleep", number),
    }
}
