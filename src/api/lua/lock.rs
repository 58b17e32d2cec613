//! Locks in Lua: `store:lock(key, options?)` returns an object with the methods `token()`,
//! `is_held()`, `lost(timeout?)` and `release()`.
//!
//! A task of the host's runtime renews the lock. A `<close>` variable releases it and waits for
//! that. The garbage collector releases it in the background.
//!
//! A script that works on without its lock by mistake gets a warning on standard error, provided
//! that it has the library `io`. Lua's own `warn` is off by default, and missing before Lua 5.4.

use std::future::pending;
use std::io::{Write as _, stderr};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use mlua::{AnyUserData, IntoLua, Lua, MetaMethod, UserDataFields, Value as LuaValue};

use super::args::{self, OptionName, SelfArgument, StoreArgument};
use super::call::{CallResult, OnError, done, run_operation};
use super::error_object::error_value;
use super::glue::FunctionFactory;
use super::home::Owned;
use super::{integers, memory};
use crate::stores::store::{Lock, LockOptions};

/// Approximate Rust memory of a lock and its task in bytes, which counts towards the Lua memory
/// limit.
const LOCK_BYTES: usize = 8 << 10;

/// Lock that a script holds. A call that waits has a clone.
type ScriptLock = Arc<Guard>;

struct Guard {
    lock: Lock,
    key: String,
    /// Set when a script that gets warnings has received the lock.
    script: OnceLock<Weak<Running>>,
    was_closed: AtomicBool,
}

/// Exists until a script ends. From then on, it is right that the collector releases its locks.
#[derive(Default)]
struct Running;

/// Name of the userdata with [`Running`] in Lua's registry.
const RUNNING: &str = "plimsoll.running";

impl Guard {
    fn warn(&self, problem: &str) {
        if self.script.get().is_some_and(|script| script.strong_count() > 0) {
            _ = writeln!(stderr(), "plimsoll: warning: the lock {:?} {problem}", self.key);
        }
    }
}

impl Deref for Guard {
    type Target = Lock;

    fn deref(&self) -> &Lock {
        &self.lock
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if self.is_held() {
            self.warn(
                "was released by the garbage collector; keep it in a variable, and release it",
            );
        }
    }
}

/// Lets the collector release the locks of a script that has ended, without warnings.
#[cfg(feature = "cli")]
pub(crate) fn end_lock_warnings(lua: &Lua) {
    take_running(lua);
}

fn take_running(lua: &Lua) -> Option<Arc<Running>> {
    lua.named_registry_value::<AnyUserData>(RUNNING).ok()?.take().ok()
}

/// Registers the userdata type of locks in a Lua state.
pub(super) fn register(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<()> {
    let close = functions.create(lua, OnError::RETURN_NIL, close)?;
    let methods = lua.create_table()?;
    methods.raw_set("token", functions.create(lua, OnError::RETURN_NIL, token)?)?;
    methods.raw_set("is_held", functions.create(lua, OnError::RETURN_FALSE, is_held)?)?;
    methods.raw_set("lost", functions.create(lua, OnError::RAISE, lost)?)?;
    methods.raw_set("release", functions.create(lua, OnError::RETURN_NIL, release)?)?;
    lua.register_userdata_type::<Owned<ScriptLock>>(|registry| {
        registry.add_meta_field(MetaMethod::Type, "store.Lock");
        registry.add_meta_field(MetaMethod::Index, methods);
        registry.add_meta_field("__close", close);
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
            "keep_after_crash" => {
                options = options.clone().keep_after_crash(args::boolean(name, value)?);
                return Ok(OptionName::Known);
            }
            _ => return Ok(OptionName::Unknown),
        };
        options = set(options.clone(), args::seconds(name, value)?);
        Ok(OptionName::Known)
    })?;
    let owner = home.clone();
    let operation = async move {
        let lock = handle.lock(&key, options).await?;
        let guard = Guard { lock, key, script: OnceLock::new(), was_closed: false.into() };
        Ok(owner.own(Arc::new(guard)))
    };
    run_operation(lua, home, operation, |lua, lock: Owned<ScriptLock>| {
        let is_real = lock.get().is_ok_and(|(lock, _)| !lock.is_explored());
        let userdata = lua.create_any_userdata(lock)?;
        memory::count_towards_limit(lua, &userdata, LOCK_BYTES)?;
        if is_real && lua.globals().raw_get::<LuaValue>("io")?.is_table() {
            let running = take_running(lua).unwrap_or_default();
            if let Ok((guard, _)) = userdata.borrow::<Owned<ScriptLock>>()?.get() {
                _ = guard.script.set(Arc::downgrade(&running));
            }
            // A state that closes finalizes its newest value first, so this one must be newer than each lock.
            lua.set_named_registry_value(RUNNING, lua.create_any_userdata(running)?)?;
        }
        Ok(LuaValue::UserData(userdata))
    })
}

fn token(lua: &Lua, this: SelfArgument<ScriptLock>) -> CallResult {
    let token = args::self_argument(&this, "lock")?.0.token().cast_signed();
    integers::check("the token", token)?;
    done(token.into_lua(lua)?)
}

fn is_held(lua: &Lua, this: SelfArgument<ScriptLock>) -> CallResult {
    let (lock, home) = args::self_argument(&this, "lock")?;
    if !lock.is_explored() {
        return done(LuaValue::Boolean(lock.is_held()));
    }
    run_operation(lua, home, async move { Ok(lock.is_held_in_turn().await) }, |lua, it| {
        it.into_lua(lua)
    })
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

/// The end of a `<close>` variable. Lua calls nothing at its start, where a second use could fail.
fn close(lua: &Lua, this: SelfArgument<ScriptLock>) -> CallResult {
    let (guard, _) = args::self_argument(&this, "lock")?;
    if guard.was_closed.swap(true, Ordering::Relaxed) {
        guard.warn("was not held in its second <close> block; call store:lock for each block");
    }
    release(lua, this)
}

fn release(lua: &Lua, this: SelfArgument<ScriptLock>) -> CallResult {
    let (lock, home) = args::self_argument(&this, "lock")?;
    // Where the script can't wait, the operation below may never start.
    if !lock.is_explored() {
        lock.start_release();
    }
    run_operation(lua, home, async move { lock.release().await }, |_, ()| {
        Ok(LuaValue::Boolean(true))
    })
}
