//! Calls from Lua into the engine: the mechanism behind every function and method.
//!
//! A call that completes immediately must not pay for a coroutine. So a call has up to two steps:
//! 1. A *callback*, a plain Rust function, reads the arguments, starts the operation as a `'static`
//!    future and polls it once. If the operation is complete, its results go back to Lua.
//! 2. Otherwise the callback returns a [`PendingCall`], which the module `glue` awaits. The first
//!    poll loses no wake-up, because only the waker of the last poll counts by the contract of
//!    `Future`.
//!
//! Each operation uses a unit of tokio's cooperative budget. Without budget, an operation starts only
//! in the second step, so a script that never has to wait still yields to other tasks.
//!
//! Lua can't suspend a script that runs without an async caller, or inside a C function such as
//! `table.sort` or `require`. There, a call that has to wait blocks its thread if that is safe
//! (module `blocking`), or else fails with `CANCELED`.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, Waker, ready};

use mlua::{AnyUserData, Lua, Value as LuaValue};
use tokio::task::coop;

use super::blocking::wait_on_this_thread;
use super::call_error::CallError;
use super::error_object::error_value;
use super::home::{Home, Owned};
use crate::core::types::error::{Error, ErrorKind, Outcome, Result};

/// Result of a Rust callback that a script has called.
pub(super) type CallResult = Result<CallState, CallError>;

/// Progress of a script's call after the first attempt to complete it.
pub(super) enum CallState {
    /// The operation is complete, and the script receives this value.
    Complete(LuaValue),
    /// The operation waits for a store or a timer.
    Pending(PendingOperation),
}

/// Future of an unfinished operation. It has no access to Lua, so it yields a closure that converts
/// the result later.
type PendingOperation = Owned<Pin<Box<dyn Future<Output = ResultToLua> + Send>>>;

/// Closure that owns the result of an operation and converts it into a Lua value.
type ResultToLua = Box<dyn FnOnce(&Lua) -> Result<LuaValue, CallError> + Send>;

/// The two values that a Rust callback returns to its Lua wrapper in `glue.lua`:
///
/// | values | the wrapper |
/// |---|---|
/// | value, nil | returns the value |
/// | nil or false, error object | returns both values |
/// | [`pending_or_raise_marker`], error object | raises the error |
/// | [`pending_or_raise_marker`], [`PendingCall`] | awaits the call |
pub(super) type CallbackResults = (LuaValue, LuaValue);

/// Returns the sentinel that makes a callback's Lua wrapper await the call or raise an error.
///
/// No stored value equals the sentinel, so it can't be confused with a result.
pub(super) const fn pending_or_raise_marker() -> LuaValue {
    LuaValue::NULL
}

/// Completes a script's call immediately with a value.
pub(super) fn done(value: LuaValue) -> CallResult {
    Ok(CallState::Complete(value))
}

/// Starts an operation. `into_lua` converts its result into a Lua value.
pub(super) fn run_operation<T: Send + 'static>(
    lua: &Lua,
    home: &Home,
    operation: impl Future<Output = Result<T>> + Send + 'static,
    into_lua: fn(&Lua, T) -> mlua::Result<LuaValue>,
) -> CallResult {
    // Fast path: most operations complete at the first poll, so they need no waker.
    let mut operation = Box::pin(operation);
    let mut context = Context::from_waker(Waker::noop());
    if let Poll::Ready(result) = home.enter(|| poll_cooperatively(operation.as_mut(), &mut context))
    {
        return done(into_lua(lua, result?)?);
    }

    // Slow path: the runtime polls the operation later. Converting the result needs the Lua state,
    // so the future leaves that step to a closure.
    let pending_operation = async move {
        let result = operation.await;
        let result_to_lua: ResultToLua = Box::new(move |lua| Ok(into_lua(lua, result?)?));
        result_to_lua
    };
    Ok(CallState::Pending(home.own(Box::pin(pending_operation))))
}

/// Polls a future, unless the current tokio task has run for so long that it has to yield.
fn poll_cooperatively<F: Future + ?Sized>(
    future: Pin<&mut F>,
    context: &mut Context<'_>,
) -> Poll<F::Output> {
    let budget = ready!(coop::poll_proceed(context));
    let output = ready!(future.poll(context));
    budget.made_progress();
    Poll::Ready(output)
}

/// How a function reports its errors to the script.
#[derive(Clone, Copy)]
pub(super) struct OnError {
    action: ErrorAction,
    is_write: bool,
}

#[derive(Clone, Copy)]
enum ErrorAction {
    ReturnNil,
    ReturnFalse,
    Raise,
}

impl OnError {
    /// A failed call returns the two values `nil, err` to the script.
    pub(super) const RETURN_NIL: Self = Self { action: ErrorAction::ReturnNil, is_write: false };
    /// A failed call returns the two values `false, err` to the script.
    pub(super) const RETURN_FALSE: Self =
        Self { action: ErrorAction::ReturnFalse, is_write: false };
    /// A failed call raises a Lua error instead of returning.
    pub(super) const RAISE: Self = Self { action: ErrorAction::Raise, is_write: false };

    /// Marks the function as a write, so that its errors report whether the write took effect.
    pub(super) const fn for_write(self) -> Self {
        Self { is_write: true, ..self }
    }

    /// Converts the result of a completed call into the pair `value, err` for Lua.
    pub(super) fn report(
        self,
        lua: &Lua,
        result: Result<LuaValue, CallError>,
    ) -> mlua::Result<CallbackResults> {
        let (mut error, action) = match result {
            Ok(value) => return Ok((value, LuaValue::Nil)),
            Err(CallError::Lua(error)) => return Err(error),
            Err(CallError::Raised(error)) => (error, ErrorAction::Raise),
            Err(CallError::Failed(error)) => (error, self.action),
        };
        // Unless the error reports otherwise, a failed write has changed nothing.
        if self.is_write {
            error = error.or_outcome(Outcome::None);
        }
        let first_result = match action {
            ErrorAction::ReturnNil => LuaValue::Nil,
            ErrorAction::ReturnFalse => LuaValue::Boolean(false),
            ErrorAction::Raise => pending_or_raise_marker(),
        };
        Ok((first_result, error_value(lua, error)?))
    }
}

/// A script's call that waits for a store or a timer.
pub(super) struct PendingCall {
    pub(super) on_error: OnError,
    pub(super) operation: PendingOperation,
}

/// A pending call as Lua holds it. The mutex is there only because userdata must be `Sync`.
type PendingCallUserData = Mutex<PendingCall>;

impl PendingCall {
    pub(super) fn register_userdata_type(lua: &Lua) -> mlua::Result<()> {
        lua.register_userdata_type::<PendingCallUserData>(|_| {})
    }

    /// Moves the call into a Lua userdata, and returns the values that make Lua await it.
    pub(super) fn report(self, lua: &Lua) -> mlua::Result<CallbackResults> {
        let userdata = lua.create_any_userdata(PendingCallUserData::new(self))?;
        Ok((pending_or_raise_marker(), LuaValue::UserData(userdata)))
    }

    /// Returns true if the userdata contains a pending call.
    pub(super) fn is_in(userdata: &AnyUserData) -> bool {
        userdata.is::<PendingCallUserData>()
    }

    pub(super) fn take_from(userdata: &AnyUserData) -> mlua::Result<Self> {
        let call = userdata.take::<PendingCallUserData>()?;
        Ok(call.into_inner().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn poll(
        &mut self,
        lua: &Lua,
        context: &mut Context<'_>,
    ) -> Poll<Result<LuaValue, CallError>> {
        let result_to_lua = ready!(poll_cooperatively(Pin::new(&mut self.operation), context));
        Poll::Ready(result_to_lua(lua))
    }

    /// Polls the call in a userdata. While it waits, the results are the marker and nil.
    #[cfg(feature = "cli")]
    pub(super) fn poll_in(lua: &Lua, userdata: AnyUserData) -> mlua::Result<CallbackResults> {
        let mut call = userdata.borrow_mut::<PendingCallUserData>()?;
        let call = call.get_mut().unwrap_or_else(PoisonError::into_inner);
        match call.poll(lua, &mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => call.on_error.report(lua, result),
            Poll::Pending => Ok((pending_or_raise_marker(), LuaValue::Nil)),
        }
    }

    /// Finishes the call without suspending the script, which Lua forbids inside C functions.
    ///
    /// Fails with `CANCELED` if the operation has to wait and the thread may not block.
    pub(super) fn finish_without_suspending(&mut self, lua: &Lua) -> Result<LuaValue, CallError> {
        // Poll once more, even if tokio wants the task to yield.
        let mut context = Context::from_waker(Waker::noop());
        let operation = pin!(coop::unconstrained(&mut self.operation));
        if let Poll::Ready(result_to_lua) = operation.poll(&mut context) {
            return result_to_lua(lua);
        }

        // Block the thread, if the host allows blocking.
        let home = self.operation.get()?.1.clone();
        let abandoned = |message: &str| {
            let error = Error::new(ErrorKind::Canceled, message);
            // An abandoned write may still take effect.
            if self.on_error.is_write { error.with_outcome(Outcome::Unknown) } else { error }
        };
        match wait_on_this_thread(lua, &home, &mut self.operation) {
            Ok(Some(result_to_lua)) => result_to_lua(lua),
            Ok(None) => Err(CallError::Failed(abandoned(
                "the call has to wait, and the script can't be suspended here: run it with exec_async, \
                 eval_async or call_async, and make the call outside of C functions such as table.sort, \
                 string.gsub and require, or let the host use allow_blocking",
            ))),
            Err(hook_error) => Err(CallError::Raised(abandoned(&hook_error))),
        }
    }
}
