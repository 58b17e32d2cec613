//! `lua::modules`, in a state that its host wants unchanged. `bindings/lua` tests it in interpreters.

use std::sync::Arc;

use plimsoll::lua::mlua::{Lua, LuaOptions, StdLib, UserDataRef};
use plimsoll::store::{MemoryOptions, StoreHandle};
use plimsoll::{Config, Plimsoll};

async fn engine() -> Plimsoll {
    let config = Config::builder().memory("app:cache", MemoryOptions::default()).build().unwrap();
    Plimsoll::open(config).await.unwrap()
}

/// Puts the modules into the global `m`.
fn add_modules(lua: &Lua, engine: &Plimsoll) {
    let modules = plimsoll::lua::modules(lua, Arc::new(engine.clone()), None).unwrap();
    lua.globals().set("m", modules).unwrap();
}

#[tokio::test]
async fn wait_suspends_only_the_coroutine_that_the_host_polls() {
    let (lua, engine) = (Lua::new(), engine().await);
    add_modules(&lua, &engine);
    let script = "
        m.time.sleep(0.01)
        local ok, err = coroutine.resume(coroutine.create(m.time.sleep), 60)
        return not ok and err:kind()";
    assert_eq!(lua.load(script).eval_async::<String>().await.unwrap(), "Canceled");

    // `install` extends the waits of the existing modules to all coroutines.
    plimsoll::lua::install(&lua, &engine).unwrap();
    let script = "return coroutine.wrap(function() m.time.sleep(0.01) return true end)()";
    assert!(lua.load(script).eval_async::<bool>().await.unwrap());
}

#[test]
fn script_outside_of_tokio_waits_and_gets_no_library() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build().unwrap();
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::new()).unwrap();
    let handle = runtime.block_on(async {
        let engine = engine().await;
        add_modules(&lua, &engine);
        engine.store("app:cache").await.unwrap()
    });
    let script = "
        local lock = assert((...):lock('job'))
        return not lock:lost(0.06) and lock:release() and coroutine == nil and json == nil";
    let handle = plimsoll::lua::handle_value(&lua, handle).unwrap();
    assert!(lua.load(script).call::<bool>(handle).unwrap());
}

#[tokio::test]
async fn host_can_borrow_a_store_of_the_installed_modules() {
    let lua = Lua::new();
    plimsoll::lua::install(&lua, &engine().await).unwrap();
    let script = lua.load("return require('store').get('app:cache')");
    let handle: UserDataRef<StoreHandle> = script.eval_async().await.unwrap();
    assert_eq!(handle.info().unwrap().id, "app:cache");
}
