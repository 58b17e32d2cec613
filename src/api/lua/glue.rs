//! Creates the functions that scripts call, with the help of `glue.lua`.
//!
//! A Rust callback can't suspend a script unless it is async, which makes every call slower. It also
//! can raise only mlua's own opaque error, on which a script could not call `kind()`. So scripts call
//! a closure from `glue.lua`, which calls the Rust callback and acts on its [`CallbackResults`]: the
//! closure returns a value, raises an error object, or awaits a pending call.
//!
//! `take_over.lua` hides waiting calls from the script's own coroutines, by suspending every coroutine
//! up to the host. If one of them can't be suspended, it sets the [`SuspensionFailed`] flag and
//! resumes the waiting call at once. The call clears the flag and finishes without suspending.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use mlua::{
    AnyUserData, FromLuaMulti, Function, Lua, MaybeSend, ObjectLike, Table, Thread, WeakLua,
};

use super::call::{
    CallResult, CallState, CallbackResults, OnError, PendingCall, pending_or_raise_marker,
};

/// Key under which Lua's registry stores the table that `glue.lua` returns.
const GLUE_REGISTRY_KEY: &str = "plimsoll.calls";

/// Name of our Lua files in a stack. Error objects omit their frames.
pub(super) const CHUNK_NAME: &str = "=[plimsoll]";

/// Turns Rust callbacks into functions that the scripts of one Lua state can call.
pub(super) struct FunctionFactory {
    /// Helper functions that `glue.lua` exports.
    glue: Table,
}

impl FunctionFactory {
    /// Returns the factory of a Lua state. The first call for a Lua state creates the factory and
    /// passes it to `on_create`.
    pub(super) fn get_or_create(
        lua: &Lua,
        on_create: impl FnOnce(&Self) -> mlua::Result<()>,
    ) -> mlua::Result<Self> {
        // Load `glue.lua` only once, so that functions that scripts already hold keep working.
        if let Some(glue) = lua.named_registry_value(GLUE_REGISTRY_KEY)? {
            return Ok(Self { glue });
        }
        let factory = Self { glue: load_glue(lua)? };
        on_create(&factory)?;
        lua.set_named_registry_value(GLUE_REGISTRY_KEY, &factory.glue)?;
        Ok(factory)
    }

    /// Replaces the functions of `coroutine` and tunes the collector, once for each Lua state.
    pub(super) fn take_over_state(&self, lua: &Lua) -> mlua::Result<()> {
        if self.glue.raw_get("is_taken_over")? {
            return Ok(());
        }
        let suspension_failed = SuspensionFailed::default();
        // The order of the arguments must match the first statement of `take_over.lua`.
        let arguments = (
            Lua::poll_pending(),
            await_function(lua, suspension_failed.clone())?,
            self.suspend_with()?,
            suspension_failed.setter(lua, true)?,
            suspension_failed.setter(lua, false)?,
        );
        lua.load(include_str!("take_over.lua")).set_name(CHUNK_NAME).call::<()>(arguments)?;
        self.glue.raw_set("is_taken_over", true)
    }

    /// Returns the function of `glue.lua` that sets how calls wait.
    pub(super) fn suspend_with(&self) -> mlua::Result<Function> {
        self.glue.raw_get("suspend_with")
    }

    /// Wraps a Rust callback in a Lua function that suspends the script while the call is pending.
    pub(super) fn create<A, F>(
        &self,
        lua: &Lua,
        on_error: OnError,
        callback: F,
    ) -> mlua::Result<Function>
    where
        A: FromLuaMulti,
        F: Fn(&Lua, A) -> CallResult + MaybeSend + 'static,
    {
        let start_call =
            lua.create_function(move |lua, arguments| match callback(lua, arguments) {
                Ok(CallState::Complete(value)) => on_error.report(lua, Ok(value)),
                Ok(CallState::Pending(operation)) => {
                    PendingCall { on_error, operation }.report(lua)
                }
                Err(error) => on_error.report(lua, Err(error)),
            })?;
        self.glue.call_function("wrap", start_call)
    }

    /// Wraps a Lua function so that its result `{a, b}` becomes the two results `a, b`, and nil
    /// becomes `nil, nil`.
    pub(super) fn unpacking_pair(&self, function: Function) -> mlua::Result<Function> {
        self.glue.call_function("pair", function)
    }

    /// Wraps a Lua function so that its results are discarded.
    pub(super) fn discarding_results(&self, function: Function) -> mlua::Result<Function> {
        self.glue.call_function("silent", function)
    }

    /// Wraps a Lua function that returns an iterator, so that a `for` loop closes the iterator at
    /// its end. The iterator needs a `__close` metamethod.
    pub(super) fn closing_after_loop(&self, function: Function) -> mlua::Result<Function> {
        self.glue.call_function("stream", function)
    }

    /// Wraps a store's `get` so that the option `position` adds the position as a third result.
    pub(super) fn with_optional_position(
        &self,
        get: Function,
        entry: &Function,
    ) -> mlua::Result<Function> {
        self.glue.call_function("positioned", (get, entry))
    }

    /// Returns a read-only view of a table. A write raises an error that mentions `table_name`.
    pub(super) fn read_only_view(&self, table_name: &str, table: Table) -> mlua::Result<Table> {
        self.glue.call_function("read_only", (table_name, table))
    }
}

/// Flag that `take_over.lua` sets when a call has to wait but Lua can't suspend the script.
#[derive(Clone, Default)]
struct SuspensionFailed(Arc<AtomicBool>);

impl SuspensionFailed {
    /// Creates the Lua function that sets the flag to `value` and returns the previous value.
    fn setter(&self, lua: &Lua, value: bool) -> mlua::Result<Function> {
        let flag = Arc::clone(&self.0);
        lua.create_function(move |_, ()| Ok(flag.swap(value, Ordering::Relaxed)))
    }

    /// Clears the flag, and returns true if it was set.
    fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// Runs `glue.lua` with the Rust functions that it needs, and returns its exports.
fn load_glue(lua: &Lua) -> mlua::Result<Table> {
    PendingCall::register_userdata_type(lua)?;
    let is_pending_call =
        lua.create_function(|_, userdata: AnyUserData| Ok(PendingCall::is_in(&userdata)))?;
    let finish_now = lua.create_function(finish_call_without_suspending)?;
    // In the coroutine that mlua creates for an async call, mlua reports the thread that made the call.
    let is_polled = lua.create_function(|lua, running: Option<Thread>| {
        Ok(running.is_some_and(|running| running.to_pointer() != lua.current_thread().to_pointer()))
    })?;
    let create_await =
        lua.create_function(|lua, ()| await_function(lua, SuspensionFailed::default()))?;

    // The order of the arguments must match the first statement of `glue.lua`.
    let chunk = lua.load(include_str!("glue.lua")).set_name(CHUNK_NAME);
    chunk.call((pending_or_raise_marker(), is_pending_call, finish_now, is_polled, create_await))
}

fn await_function(lua: &Lua, suspension_failed: SuspensionFailed) -> mlua::Result<Function> {
    lua.create_async_function(move |lua, userdata| {
        await_call(lua.weak(), userdata, suspension_failed.clone())
    })
}

/// Suspends the script until its pending call is complete.
///
/// The Lua state owns this future. With a strong reference, the state of a script that is stopped
/// while it waits would never be freed.
async fn await_call(
    lua: WeakLua,
    userdata: AnyUserData,
    suspension_failed: SuspensionFailed,
) -> mlua::Result<CallbackResults> {
    let mut call = PendingCall::take_from(&userdata)?;
    let result = poll_fn(|context| {
        // If Lua could not suspend the script after the previous poll, no further poll will come.
        let is_last_poll = suspension_failed.take();
        if is_last_poll {
            return Poll::Ready(call.finish_without_suspending(&lua.upgrade()));
        }
        call.poll(&lua.upgrade(), context)
    })
    .await;
    call.on_error.report(&lua.upgrade(), result)
}

fn finish_call_without_suspending(
    lua: &Lua,
    userdata: AnyUserData,
) -> mlua::Result<CallbackResults> {
    let mut call = PendingCall::take_from(&userdata)?;
    let result = call.finish_without_suspending(lua);
    call.on_error.report(lua, result)
}
