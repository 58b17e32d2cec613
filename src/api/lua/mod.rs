//! Lua API: the modules `store`, `errors`, `json` and `time`, and the global `KV`, for any mlua state.
//!
//! [`install`] adds the modules to a Lua state that the host program owns. [`install_kv`] adds the
//! global `KV`, if the host wants scripts to use it. Both functions change two things in the state:
//! - They replace the functions of `coroutine`. If a call inside a script's coroutine has to wait
//!   for the engine, the host's runtime waits, and the script does not notice. The coroutine in
//!   which the host runs a script looks like the main thread to the script.
//! - They limit the garbage collector's pause to 160. With Lua's default, the error objects of
//!   missing keys accumulate.
//!
//! [`modules`] returns the same modules as a table, and changes nothing in the state.
//!
//! The feature `lua` brings Lua 5.4 along. With only `lua-api`, the host selects any Lua through the
//! features of mlua, and there is no sandbox and no function that runs or stops a script.
//!
//! A call passes through three layers:
//! 1. The function that the script sees is a Lua closure from `glue.lua` around a Rust callback
//!    (modules `glue` and `call`).
//! 2. The callback parses the arguments (modules `args` and `value`) and starts an operation of
//!    [`StoreHandle`].
//! 3. The result is converted to Lua values. An error becomes an error object (module
//!    `error_object`) with the stack of the script (module `stack`).
//!
//! **A script does not block the host's runtime.** A call that has to wait suspends the coroutine
//! that the host polls. So run scripts with an async function of mlua, such as `exec_async`. Lua
//! can't suspend a script that runs in a plain `exec`, or inside a C function such as `table.sort`
//! or `require`. There, a call works if it completes immediately, as all calls of `store.memory`
//! except `watch` and `lock` do. A call that has to wait fails with `CANCELED`, unless the host has called
//! [`allow_blocking`].
//!
//! **Errors are returned or raised.** The functions of the module `store` return `nil, err` (`has`
//! returns `false, err`). They raise an error only if the call itself is malformed: a method is
//! called on a value that is not a store, or an ID or key is not a string. The other modules and
//! `KV` raise all their errors.
//!
//! ```
//! use plimsoll::lua::mlua::Lua;
//! use plimsoll::config::{Config, LoadOptions};
//! use plimsoll::engine::Plimsoll;
//!
//! # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
//! let text = r#"
//! version: "1.0"
//! namespace: app
//! entries:
//!   - name: cache
//!     kind: store.memory
//! "#;
//! let config = Config::parse(text, ".", "app.yaml", LoadOptions::default()).unwrap();
//! let engine = Plimsoll::open(config).await.unwrap();
//! let lua = Lua::new();
//! plimsoll::lua::install(&lua, &engine)?;
//! let name: String = lua
//!     .load(
//!         r#"
//!         local cache = require("store").get("app:cache")
//!         cache:set("user:123", {name = "Alice"}, 3600)
//!         return cache:get("user:123").name
//!         "#,
//!     )
//!     .eval_async()
//!     .await?;
//! assert_eq!(name, "Alice");
//! # Ok::<(), plimsoll::lua::mlua::Error>(()) }).unwrap();
//! ```

mod args;
mod blocking;
mod call;
mod call_error;
mod error_object;
mod errors;
#[cfg(feature = "cli")]
pub(crate) mod explore;
mod glue;
mod handle;
mod home;
mod host;
mod integers;
#[cfg(feature = "lua")]
mod interrupt;
mod json;
mod lock;
mod loops;
mod memory;
mod namespaces;
#[cfg(feature = "lua")]
mod sandbox;
#[cfg(feature = "lua")]
mod script;
mod shapes;
mod source;
mod stack;
mod store;
mod time;
mod untouched;
mod value;
mod watch;

pub use mlua;

use std::sync::Arc;

use mlua::{Lua, Table, Value};

use crate::core::kv_api::Namespaces;
use crate::stores::engine::Plimsoll;
use crate::stores::store::StoreHandle;

pub use blocking::allow_blocking;
pub use error_object::{describe, engine_error, error_value, is_error};
use glue::FunctionFactory;
use home::Home;
pub use host::{Host, HostFuture};
#[cfg(feature = "lua")]
pub use interrupt::Interrupt;
#[cfg(feature = "cli")]
pub(crate) use lock::end_lock_warnings;
#[cfg(feature = "lua")]
pub use sandbox::{Sandbox, SandboxOptions};
#[cfg(feature = "lua")]
pub use script::{call_stoppable, run_script};
pub use source::source_text;

/// Adds the modules `store`, `errors`, `json` and `time` to a Lua state. All except `store` are
/// also globals.
///
/// A second call for the same state replaces the modules, and `store` then uses the new engine.
/// Objects that scripts already hold keep working.
///
/// A state without Lua's library `package` has no `require`, but it still gets the globals.
///
/// # Errors
/// Returns an error if Lua is out of memory.
pub fn install(lua: &Lua, engine: &Plimsoll) -> mlua::Result<()> {
    install_with_host(lua, Arc::new(engine.clone()))
}

/// Adds the same modules as [`install`], with the stores and the time of a [`Host`].
///
/// # Errors
/// Returns an error if Lua is out of memory.
pub fn install_with_host(lua: &Lua, host: Arc<dyn Host>) -> mlua::Result<()> {
    lua.set_app_data(Arc::clone(&host));
    let functions = prepare_state(lua)?;
    functions.take_over_state(lua)?;
    let errors = errors::create_module(lua, &functions)?;
    let json = json::create_module(lua, &functions)?;
    let time = time::create_module(lua, &functions, Home::DEFAULT.own(Arc::clone(&host)))?;

    // Scripts use these modules as globals, or load them with `require`. For `store`, they need `require`.
    lua.globals().raw_set("errors", &errors)?;
    lua.globals().raw_set("json", &json)?;
    lua.globals().raw_set("time", &time)?;
    lua.register_module("errors", errors)?;
    lua.register_module("json", json)?;
    lua.register_module("time", time)?;
    lua.register_module("store", store::create_module(lua, &functions, Home::DEFAULT.own(host))?)
}

/// Adds the global `KV` for the given namespaces, and the globals `errors` and `json` if the state
/// has none. The host decides which scripts may use `KV`: a state has it only after this call.
///
/// ```
/// use std::sync::Arc;
/// use plimsoll::lua::mlua::Lua;
/// use plimsoll::kv_api::{Memory, Namespaces};
/// use plimsoll::store::RawWallClock;
///
/// let kv = Namespaces::new(Arc::new(Memory::new()), Arc::new(RawWallClock));
/// let lua = Lua::new();
/// plimsoll::lua::install_kv(&lua, &kv)?;
/// let name: String = lua
///     .load(r#"
///         local users = KV.namespace("users")
///         users:put("123", "Alice", {metadata = {role = "admin"}})
///         return users:get("123")
///     "#)
///     .eval()?;
/// assert_eq!(name, "Alice");
/// # Ok::<(), plimsoll::lua::mlua::Error>(())
/// ```
///
/// # Errors
/// Returns an error if Lua is out of memory.
pub fn install_kv(lua: &Lua, namespaces: &Namespaces) -> mlua::Result<()> {
    let functions = prepare_state(lua)?;
    functions.take_over_state(lua)?;
    let globals = lua.globals();
    if !globals.contains_key("errors")? {
        globals.raw_set("errors", errors::create_module(lua, &functions)?)?;
    }
    if !globals.contains_key("json")? {
        globals.raw_set("json", json::create_module(lua, &functions)?)?;
    }
    let namespaces = Home::DEFAULT.own(namespaces.clone());
    globals.raw_set("KV", namespaces::create_module(lua, &functions, namespaces)?)
}

/// Returns a table with the modules `store`, `errors`, `json` and `time`, and with `KV` if there are
/// namespaces. Changes no global, no function of `coroutine` and no setting of the collector.
///
/// Call it within the tokio runtime of the engine. The modules use that runtime from any thread, so
/// it must outlive them. One Lua state can have the modules of several engines.
///
/// | the script runs | a call that has to wait |
/// |---|---|
/// | outside of tokio | blocks the thread, until it completes or a debug hook raises an error. The runtime must be multi-threaded |
/// | in an async function of mlua, such as `exec_async` | suspends the script, except in the script's own coroutines and in Lua 5.1 and 5.2 |
/// | elsewhere | fails with `CANCELED`, unless the host has called [`allow_blocking`] |
///
/// After a `fork`, the child gets `INVALID` from these modules and their objects.
///
/// # Errors
/// Returns an error if Lua is out of memory.
pub fn modules(
    lua: &Lua,
    host: Arc<dyn Host>,
    namespaces: Option<Namespaces>,
) -> mlua::Result<Table> {
    let functions = prepare_state(lua)?;
    let home = Home::here(lua, Arc::clone(&host));
    let modules = lua.create_table_from([
        ("errors", errors::create_module(lua, &functions)?),
        ("json", json::create_module(lua, &functions)?),
        ("time", time::create_module(lua, &functions, home.own(Arc::clone(&host)))?),
        ("store", store::create_module(lua, &functions, home.own(host))?),
    ])?;
    if let Some(namespaces) = namespaces {
        modules.raw_set("KV", namespaces::create_module(lua, &functions, home.own(namespaces))?)?;
    }
    Ok(modules)
}

/// Registers the engine's userdata types once per Lua state, and returns its function factory.
fn prepare_state(lua: &Lua) -> mlua::Result<FunctionFactory> {
    #[cfg(feature = "lua")]
    script::save_original_xpcall(lua)?;
    FunctionFactory::get_or_create(lua, |functions| {
        integers::detect(lua)?;
        error_object::register(lua)?;
        handle::register(lua, functions)?;
        lock::register(lua, functions)?;
        watch::register(lua, functions)
    })
}

/// Converts a store handle of the host into a Lua value, to pass it to a script. Call [`install`]
/// or [`modules`] on the state first.
///
/// # Errors
/// Returns an error if Lua is out of memory.
pub fn handle_value(lua: &Lua, handle: StoreHandle) -> mlua::Result<Value> {
    handle::to_lua(lua, (handle, Home::latest(lua)))
}
