//! Locks in Lua: `store:lock(key, options?)` returns an object with the methods `token()`,
//! `is_held()`, `lost(timeout?)` and `release()`.
//!
//! A task of the host's runtime renews the lock. A `<close>` variable releases it and waits for
//! that. The garbage collector releases it in the background.

use std::future::pending;
use std::sync::Arc;

use mlua::{IntoLua, Lua, MetaMethod, UserDataFields, Value as LuaValue};

use super::args::{self, OptionName, SelfArgument, StoreArgument};
use super::call::{CallResult, OnError, done, run_operation};
use super::error_object::error_value;
use super::glue::FunctionFactory;
use super::home::Owned;
use super::{integers, memory};
use crate::store::{Lock, LockOptions};

/// Approximate Rust memory of a lock and its task in bytes, which counts towards the Lua memory
/// limit.
const LOCK_BYTES: usize = 8 << 10;

/// Lock that a script holds. A call that waits has a clone.
type ScriptLock = Arc<Lock>;

/// Registers the userdata type of locks in a Lua state.
pub(super) fn register(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<()> {
    let release = functions.create(lua, OnError::RETURN_NIL, release)?;
    let methods = lua.create_table()?;
    methods.raw_set("token", functions.create(lua, OnError::RETURN_NIL, token)?)?;
    methods.raw_set("is_held", functions.create(lua, OnError::RETURN_FALSE, is_held)?)?;
    methods.raw_set("lost", functions.create(lua, OnError::RAISE, lost)?)?;
    methods.raw_set("release", &release)?;
    lua.register_userdata_type::<Owned<ScriptLock>>(|registry| {
        registry.add_meta_field(MetaMethod::Type, "store.Lock");
        registry.add_meta_field(MetaMethod::Index, methods);
        registry.add_meta_field("__close", release);
        registry.add_meta_field_with(MetaMethod::ToString, |lua| {
            lua.create_function(|_, this: SelfArgument<ScriptLock>| {
                let is_held =
                    args::self_argument(&this, "lock").is_ok_and(|(lock, _)| lock.is_held());
                Ok(if is_held { "store.Lock{}" } else { "store.Lock{not held}" })
            })
        });
    })
}

/// The method `lock` of a store.
pub(super) fn acquire(
    lua: &Lua,
    (this, key, table): (StoreArgument, LuaValue, LuaValue),
) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let key = args::string("key", &key)?;
    let mut options = LockOptions::default();
    args::for_each_option(&table, |name, value| {
        let set = match name {
            "ttl" => LockOptions::ttl,
            "wait" => LockOptions::wait,
            "clock_bound" => LockOptions::clock_bound,
            _ => return Ok(OptionName::Unknown),
        };
        options = set(options.clone(), args::seconds(name, value)?);
        Ok(OptionName::Known)
    })?;
    let owner = home.clone();
    let operation = async move { Ok(owner.own(Arc::new(handle.lock(&key, options).await?))) };
    run_operation(lua, home, operation, |lua, lock: Owned<ScriptLock>| {
        let userdata = lua.create_any_userdata(lock)?;
        memory::count_towards_limit(lua, &userdata, LOCK_BYTES)?;
        Ok(LuaValue::UserData(userdata))
    })
}

fn token(lua: &Lua, this: SelfArgument<ScriptLock>) -> CallResult {
    let token = args::self_argument(&this, "lock")?.0.token().cast_signed();
    integers::check("the token", token)?;
    done(token.into_lua(lua)?)
}

fn is_held(_: &Lua, this: SelfArgument<ScriptLock>) -> CallResult {
    done(LuaValue::Boolean(args::self_argument(&this, "lock")?.0.is_held()))
}

/// Returns the reason why the lock has ended, or nil if it is still held after the timeout.
fn lost(lua: &Lua, (this, timeout): (SelfArgument<ScriptLock>, LuaValue)) -> CallResult {
    let (lock, home) = args::self_argument(&this, "lock")?;
    let timer = match args::timeout(&timeout)? {
        Some(limit) => home.start_timer(lua, limit)?,
        None => Box::pin(pending()),
    };
    let operation = async move {
        tokio::select! {
            biased;
            reason = lock.lost() => Ok(Some(reason)),
            () = timer => Ok(None),
        }
    };
    run_operation(lua, home, operation, |lua, reason| {
        reason.map_or(Ok(LuaValue::Nil), |reason| error_value(lua, reason))
    })
}

fn release(lua: &Lua, this: SelfArgument<ScriptLock>) -> CallResult {
    let (lock, home) = args::self_argument(&this, "lock")?;
    // Where the script can't wait, the operation below may never start.
    lock.start_release();
    run_operation(lua, home, async move { lock.release().await }, |_, ()| {
        Ok(LuaValue::Boolean(true))
    })
}
