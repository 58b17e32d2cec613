//! `require("plimsoll")` for a Lua interpreter. `plimsoll::lua::modules` has everything but `open` and `close`.

use std::ffi::{OsStr, c_int};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use mlua::{IntoLua, Lua, Table, Value, lua_State};
use plimsoll::config::LuatProject;
use plimsoll::error::{Error, Result};
use plimsoll::kv_api::{Backend, Namespaces};
use plimsoll::lua::{Host, HostFuture, error_value, modules};
use plimsoll::sql::SqliteNamespaces;
use plimsoll::store::{RawWallClock, StoreBackend, StoreHandle};
use plimsoll_bindings::{Engine, Owned, block_signals, load_config};

/// Returns the module to `require`.
///
/// # Safety
/// Only Lua may call this function, with a valid state.
#[expect(unsafe_code)]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn luaopen_plimsoll(state: *mut lua_State) -> c_int {
    let module = |lua: &Lua| {
        let open = lua.create_function(|lua, path| value_or_error(lua, open(lua, &path)?))?;
        lua.create_table_from([("open", open)])
    };
    // SAFETY: Lua passes its state, and this frame has no destructor that a Lua error could skip.
    unsafe { Lua::entrypoint1(state, module) }
}

/// Engine of a script. Its modules and their objects share it, and the last of them closes it.
struct ScriptEngine {
    engine: Engine,
    namespaces: Owned<Namespaces>,
}

impl ScriptEngine {
    fn close(&self) -> Result<bool> {
        let (engine, runtime) = self.engine.get()?;
        runtime.block_on(self.namespaces.get()?.0.close());
        runtime.block_on(engine.close());
        Ok(true)
    }
}

impl Host for ScriptEngine {
    fn open_store(&self, id: String) -> HostFuture<Result<StoreHandle>> {
        open_store(&self.engine, id)
    }
}

/// Opens a store on the engine's thread, whose signal mask the threads of the store then inherit.
fn open_store(engine: &Engine, id: String) -> HostFuture<Result<StoreHandle>> {
    let task = engine.get().map(|(engine, runtime)| {
        let engine = engine.clone();
        runtime.spawn(async move { engine.store(&id).await })
    });
    Box::pin(async { task?.await.map_err(|error| Error::internal(error.to_string()))? })
}

impl Drop for ScriptEngine {
    fn drop(&mut self) {
        // This fails in a forked child, which must leave the engine to its parent.
        _ = self.close();
    }
}

/// The function `open`: returns the modules of a new engine.
fn open(lua: &Lua, path: &Value) -> mlua::Result<Result<Table>> {
    let opened = match path {
        Value::Nil => start(None),
        Value::String(path) => start(Some(Path::new(OsStr::from_bytes(&path.as_bytes())))),
        _ => Err(Error::invalid("the path must be a string or nil: call plimsoll.open(path)")),
    };
    let engine = match opened {
        Ok(engine) => Arc::new(engine),
        Err(error) => return Ok(Err(error)),
    };
    let table = {
        let (namespaces, runtime) = engine.namespaces.get().map_err(mlua::Error::external)?;
        let _entered = runtime.enter();
        modules(lua, engine.clone(), Some(namespaces.clone()))?
    };
    let close = lua.create_function(move |lua, ()| value_or_error(lua, engine.close()))?;
    table.raw_set("close", &close)?;
    table.set_metatable(Some(lua.create_table_from([("__close", close)])?))?;
    Ok(Ok(table))
}

/// Opens an engine and the storage of its `KV`, on a thread without signals.
fn start(path: Option<&Path>) -> Result<ScriptEngine> {
    let start = || {
        block_signals();
        let engine = plimsoll_bindings::open(load_config(path)?)?;
        let backend: Arc<dyn Backend> = match engine.get()?.0.config().kv() {
            Some(kv) => {
                let (engine, id) = (engine.clone(), kv.store().to_string());
                StoreBackend::lazy(move || open_store(&engine, id.clone()))
            }
            None => SqliteNamespaces::open(LuatProject::find(".")?.kv_file()),
        };
        let namespaces = Namespaces::new(backend, Arc::new(RawWallClock));
        Ok(ScriptEngine { namespaces: engine.adopt(namespaces)?, engine })
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, start).map_err(|error| {
            Error::unavailable(format!("cannot start a thread for the engine: {error}"))
        })?;
        thread.join().unwrap_or_else(|_| Err(Error::internal("opening the engine has panicked")))
    })
}

/// Converts a result to `value`, or to `nil, err`.
fn value_or_error(lua: &Lua, result: Result<impl IntoLua>) -> mlua::Result<mlua::MultiValue> {
    Ok(match result {
        Ok(value) => vec![value.into_lua(lua)?].into(),
        Err(error) => vec![Value::Nil, error_value(lua, error)?].into(),
    })
}
