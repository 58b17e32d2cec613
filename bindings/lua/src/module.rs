//! `require("plimsoll")` for a Lua interpreter. `plimsoll::lua::modules` has all that concerns stores.

use std::ffi::{OsStr, c_int};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use mlua::{IntoLua, Lua, ObjectLike as _, Table, Value, lua_State};
use plimsoll::config::LuatProject;
use plimsoll::error::{Error, Result};
use plimsoll::kv_api::{Backend, Namespaces};
use plimsoll::limits::VALUE_DEPTH_MAX;
use plimsoll::lua::{Host, HostFuture, error_value, modules};
use plimsoll::sql::SqliteNamespaces;
use plimsoll::store::{RawWallClock, StoreBackend, StoreHandle};
use plimsoll_bindings::{Engine, Owned, Source, block_signals};

/// Returns the module to `require`.
///
/// # Safety
/// Only Lua may call this function, with a valid state.
#[expect(unsafe_code)]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn luaopen_plimsoll(state: *mut lua_State) -> c_int {
    let module = |lua: &Lua| {
        let opener = |source: fn(&Value, &Value) -> Result<Source>| {
            lua.create_function(move |lua, (a, b)| value_or_error(lua, open(lua, source(&a, &b))?))
        };
        lua.create_table_from([
            ("open", opener(|config, _| config_source(config))?),
            ("open_folder", opener(|folder, _| path("the folder", folder).map(Source::Folder))?),
            ("connect", opener(cluster_source)?),
        ])
    };
    // SAFETY: Lua passes its state, and this frame has no destructor that a Lua error could skip.
    unsafe { Lua::entrypoint1(state, module) }
}

/// Engine of a script. Its modules and their objects share it, and the last of them closes it.
struct ScriptEngine {
    engine: Engine,
    namespaces: Owned<Namespaces>,
    /// File of `KV`, unless the configuration keeps `KV` in a store.
    kv_file: Option<PathBuf>,
}

impl ScriptEngine {
    /// Runs a call on the engine's thread, and waits for it.
    fn run<T: Send + 'static, F>(&self, call: impl FnOnce(plimsoll::Plimsoll) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (engine, runtime) = self.engine.get()?;
        runtime
            .block_on(runtime.spawn(call(engine.clone())))
            .map_err(|error| Error::internal(error.to_string()))?
    }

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

fn path(name: &str, argument: &Value) -> Result<PathBuf> {
    let text =
        argument.as_string().ok_or_else(|| Error::invalid(format!("{name} must be a string")))?;
    Ok(OsStr::from_bytes(&text.as_bytes()).into())
}

fn config_source(config: &Value) -> Result<Source> {
    match config {
        Value::Nil => Ok(Source::Builtin),
        Value::String(_) => path("the path", config).map(Source::File),
        _ => match config.is_table().then(|| to_json(config, &mut Vec::new())).flatten() {
            Some(json) => Ok(Source::Text(format!("{json:#}"))),
            None => Err(Error::invalid(
                "the path must be a string or nil, or else a table of plain values: call plimsoll.open(path)",
            )),
        },
    }
}

/// Converts a configuration. The module `json` exists only once an engine is open.
fn to_json(value: &Value, parents: &mut Vec<Table>) -> Option<serde_json::Value> {
    let table = match value {
        Value::Boolean(it) => return Some((*it).into()),
        Value::Integer(it) => return Some((*it).into()),
        Value::Number(it) => return Some((*it).into()),
        Value::String(it) => return Some(it.to_str().ok()?.to_owned().into()),
        other => other
            .as_table()
            .filter(|it| parents.len() < VALUE_DEPTH_MAX && !parents.contains(it))?,
    };
    parents.push(table.clone());
    let json = match table.pairs::<Value, Value>().count() == table.raw_len() {
        true => table.sequence_values().map(|item| to_json(&item.ok()?, parents)).collect(),
        false => table
            .pairs::<String, _>()
            .map(|pair| pair.ok().and_then(|(name, it)| Some((name, to_json(&it, parents)?))))
            .collect(),
    };
    parents.pop();
    json
}

fn cluster_source(addresses: &Value, options: &Value) -> Result<Source> {
    let secret_file =
        options.as_table().and_then(|it| it.raw_get("secret_file").ok()).unwrap_or(Value::Nil);
    let addresses = path("the addresses", addresses)?.display().to_string();
    Ok(Source::Cluster(addresses, path("the option secret_file", &secret_file)?))
}

/// Returns the modules of a new engine.
fn open(lua: &Lua, source: Result<Source>) -> mlua::Result<Result<Table>> {
    let engine = match source.and_then(start) {
        Ok(engine) => Arc::new(engine),
        Err(error) => return Ok(Err(error)),
    };
    let table = {
        let (namespaces, runtime) = engine.namespaces.get().map_err(mlua::Error::external)?;
        let _entered = runtime.enter();
        modules(lua, engine.clone(), Some(namespaces.clone()))?
    };
    let (this, json) = (engine.clone(), table.raw_get::<Table>("json")?);
    let status = lua.create_function(move |lua, ()| {
        match this.run(async |engine| engine.status_json().await) {
            Ok(text) => json.call_function("decode", text),
            failed => value_or_error(lua, failed),
        }
    })?;
    table.raw_set("status", status)?;
    let this = engine.clone();
    let backup = lua.create_function(move |lua, file| {
        let file = path("the file", &file);
        let kv_file = this.kv_file.clone();
        let backup =
            this.run(|engine| async move { engine.backup_with_kv(file?.as_ref(), kv_file).await });
        value_or_error(lua, backup)
    })?;
    table.raw_set("backup", backup)?;
    let close = lua.create_function(move |lua, ()| value_or_error(lua, engine.close()))?;
    table.raw_set("close", &close)?;
    table.set_metatable(Some(lua.create_table_from([("__close", close)])?))?;
    Ok(Ok(table))
}

/// Opens an engine and the storage of its `KV`, on a thread without signals.
fn start(source: Source) -> Result<ScriptEngine> {
    let start = || {
        block_signals();
        let engine = plimsoll_bindings::open(source.load()?)?;
        let mut kv_file = None;
        let backend: Arc<dyn Backend> = match engine.get()?.0.config().kv() {
            Some(kv) => {
                let (engine, id) = (engine.clone(), kv.store().to_string());
                StoreBackend::lazy(move || open_store(&engine, id.clone()))
            }
            None => SqliteNamespaces::open(&*kv_file.insert(LuatProject::find(".")?.kv_file())),
        };
        let namespaces = Namespaces::new(backend, Arc::new(RawWallClock));
        Ok(ScriptEngine { namespaces: engine.adopt(namespaces)?, engine, kv_file })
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
