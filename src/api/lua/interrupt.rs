//! Stops Lua code from outside, in a way that the script's `pcall` can't prevent.
//!
//! A hook runs at every call and every few instructions. It checks whether the host has stopped the
//! code or the code's deadline has passed. If so, the hook acts in one of two ways:
//! - Between two instructions, it suspends the running coroutine. The coroutine that resumed it is
//!   suspended in the same way, and so on up to the host, which does not resume the code. A script
//!   can catch errors, but it can't prevent a suspension.
//! - At a call of C, where Lua can't be suspended, it raises an error. Otherwise a script could create
//!   one coroutine after another, each with a fresh count of instructions until the next check.
//!
//! A coroutine inherits the hook from the coroutine that creates it. The host runs the code with
//! [`Interrupt::run`].
//!
//! Errors alone are not enough: `pcall` catches them, and Lua then runs the message handler of an
//! `xpcall` and the `__close` metamethods of the interrupted function without hooks.
//!
//! A hook can't stop a loop inside one C function, garbage collection or a finalizer (`__gc`),
//! because no hooks run there. It also can't suspend code that C calls, such as `__tostring` or a
//! comparison function of `table.sort`. There, it raises an error after [`SUSPENSION_ATTEMPTS_MAX`]
//! failed attempts. The sandbox keeps scripts from all of these; a host that trusts its scripts can
//! accept them.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, ready};
use std::time::Instant;

use mlua::debug::{Debug, DebugEvent};
use mlua::{HookTriggers, Lua, VmState};
use tokio::sync::Notify;

use crate::core::types::error::{Error, Result};

/// Stops the scripts of one Lua state, at once or at a deadline. All clones control the same state.
///
/// The host creates it with [`Interrupt::install`] and runs scripts with [`Interrupt::run`].
#[derive(Clone, Default)]
pub struct Interrupt {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// True if `state` is [`State::Stopped`]. Reading this flag is cheaper than locking the mutex.
    is_stopped: AtomicBool,
    /// Number of Lua function calls so far. Only every nth call checks the deadline.
    function_calls: AtomicU32,
    /// Notified when the script is stopped or gets a deadline.
    changed: Notify,
}

#[derive(Default)]
enum State {
    /// The script may run without a time limit.
    #[default]
    Running,
    /// The script may run until the deadline, and then fails with the error.
    Deadline(Instant, Error),
    /// The script may run until this check of the host returns an error.
    Checked(Box<dyn Fn() -> Option<Error> + Send>),
    /// The script must not continue, and fails with the error.
    Stopped { error: Error, suspension_attempts: u32 },
}

impl Interrupt {
    /// Makes the scripts of a Lua state stoppable, by installing a debug hook. A Lua state can have
    /// only one `Interrupt`.
    ///
    /// # Errors
    /// Returns an error if Lua is out of memory.
    pub fn install(lua: &Lua) -> mlua::Result<Self> {
        let interrupt = Self::default();
        let triggers = HookTriggers::ON_CALLS.every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        let hook = interrupt.clone();
        lua.set_global_hook(triggers, move |_, debug| hook.run_hook(debug))?;
        lua.set_app_data(interrupt.clone());
        Ok(interrupt)
    }

    /// Stops the running script with an error. Later scripts fail too, until [`Interrupt::reset`].
    ///
    /// Does nothing if the script is already stopped.
    pub fn stop(&self, error: Error) {
        let mut state = self.state();
        if !matches!(*state, State::Stopped { .. }) {
            self.set_stopped(&mut state, error);
        }
    }

    /// Sets a deadline after which the running script stops with `error`.
    pub fn stop_at(&self, deadline: Instant, error: Error) {
        let mut state = self.state();
        if !matches!(*state, State::Stopped { .. }) {
            *state = State::Deadline(deadline, error);
            self.shared.changed.notify_waiters();
        }
    }

    /// Stops the running script as soon as `check` returns an error. Replaces a deadline.
    ///
    /// A host without a system clock uses this function instead of [`Interrupt::stop_at`]. `check`
    /// runs every few instructions, but not while the script waits. It must not call this `Interrupt`.
    pub fn stop_when(&self, check: impl Fn() -> Option<Error> + Send + 'static) {
        let mut state = self.state();
        if !matches!(*state, State::Stopped { .. }) {
            *state = State::Checked(Box::new(check));
        }
    }

    /// Allows scripts to run again, without a deadline.
    pub fn reset(&self) {
        let mut state = self.state();
        *state = State::Running;
        self.shared.is_stopped.store(false, Ordering::Release);
    }

    /// Returns the error with which the script has to stop, or None if it may continue. A passed
    /// deadline counts as a reason to stop.
    #[must_use]
    pub fn reason_to_stop(&self) -> Option<Error> {
        self.state_after_deadline_check().stopped_by()
    }

    /// Returns the error with which the script was already stopped, or None. Unlike
    /// [`Interrupt::reason_to_stop`], this method does not read the clock.
    #[must_use]
    pub fn stopped(&self) -> Option<Error> {
        self.state().stopped_by()
    }

    /// Runs the future of a Lua script until the script completes or is stopped. The future of a
    /// stopped script is dropped.
    ///
    /// # Errors
    /// Returns the reason why the script had to stop.
    pub async fn run<T>(&self, script: impl Future<Output = T>) -> Result<T> {
        let mut script = pin!(script);
        poll_fn(|context| {
            // Never resume a script that has to stop.
            if let Some(error) = self.reason_to_stop() {
                return Poll::Ready(Err(error));
            }
            let output = ready!(script.as_mut().poll(context));

            // Discard the output if the script ended because it was stopped during this poll.
            match self.stopped() {
                Some(error) => Poll::Ready(Err(error)),
                None => Poll::Ready(Ok(output)),
            }
        })
        .await
    }

    /// Waits until the host stops the script or the script's deadline passes.
    #[cfg(not(target_family = "wasm"))]
    pub(super) async fn wait_until_stopped(&self) {
        // The host can stop the script, or set a deadline, while this function waits.
        loop {
            let mut changed = pin!(self.shared.changed.notified());
            changed.as_mut().enable();
            let deadline = match &*self.state_after_deadline_check() {
                State::Stopped { .. } => return,
                State::Deadline(deadline, _) => Some(*deadline),
                State::Running | State::Checked(_) => None,
            };
            match deadline {
                Some(deadline) => {
                    let _ = tokio::time::timeout_at(deadline.into(), changed).await;
                }
                None => changed.await,
            }
        }
    }

    /// Returns a Lua error if the host has stopped the script or its deadline has passed.
    pub(super) fn check(&self) -> mlua::Result<()> {
        match self.reason_to_stop() {
            Some(error) => Err(mlua::Error::external(error)),
            None => Ok(()),
        }
    }

    /// Decides whether the script continues, is suspended or fails. Lua runs this debug hook at each
    /// function call and every few instructions.
    fn run_hook(&self, debug: &Debug) -> mlua::Result<VmState> {
        // Reading the clock costs more than a Lua function call, so most calls skip the check.
        let is_function_call = debug.event() != DebugEvent::Count;
        if is_function_call && !self.shared.is_stopped.load(Ordering::Acquire) {
            let call_count = self.shared.function_calls.fetch_add(1, Ordering::Relaxed);
            if !call_count.is_multiple_of(CALLS_PER_CLOCK_CHECK) {
                return Ok(VmState::Continue);
            }
        }

        let mut state = self.state_after_deadline_check();
        let State::Stopped { error, suspension_attempts } = &mut *state else {
            return Ok(VmState::Continue);
        };

        // Prefer suspending the script, because a script could catch an error. Lua can't suspend at a
        // function call, and ignores the attempt inside a C function.
        let may_suspend = *suspension_attempts < SUSPENSION_ATTEMPTS_MAX;
        if may_suspend && !is_function_call {
            *suspension_attempts += 1;
            return Ok(VmState::Yield);
        }
        // A Lua function is suspended within a few instructions. After an error, Lua would call the
        // next `__close`, and near the memory limit each of them costs a full garbage collection.
        if may_suspend && debug.source().what != "C" {
            return Ok(VmState::Continue);
        }
        Err(mlua::Error::external(error.clone()))
    }

    /// Locks the state, and first changes it to `Stopped` if the deadline has passed or the host's check
    /// returns an error.
    fn state_after_deadline_check(&self) -> MutexGuard<'_, State> {
        let mut state = self.state();
        let reason_to_stop = match &*state {
            State::Deadline(deadline, error) => {
                (Instant::now() >= *deadline).then(|| error.clone())
            }
            State::Checked(check) => check(),
            State::Running | State::Stopped { .. } => None,
        };
        if let Some(error) = reason_to_stop {
            self.set_stopped(&mut state, error);
        }
        state
    }

    fn set_stopped(&self, state: &mut State, error: Error) {
        *state = State::Stopped { error, suspension_attempts: 0 };
        self.shared.is_stopped.store(true, Ordering::Release);
        self.shared.changed.notify_waiters();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn stopped_by(&self) -> Option<Error> {
        match self {
            Self::Stopped { error, .. } => Some(error.clone()),
            Self::Running | Self::Deadline(..) | Self::Checked(_) => None,
        }
    }
}

/// Number of Lua instructions between two checks whether the script has to stop.
///
/// A larger number costs less. A smaller number stops a script sooner, which matters because a single
/// instruction can be slow, such as a comparison of long strings.
const INSTRUCTIONS_PER_CHECK: u32 = 100;

/// Number of Lua function calls between two checks of the deadline. Reading the clock at every call
/// would be too slow.
const CALLS_PER_CLOCK_CHECK: u32 = 16;

/// Maximum number of attempts to suspend a stopped script, before an error is raised instead.
///
/// Each nested coroutine needs one attempt, and Lua nests at most 200 of them. So a script that is
/// still running after this many attempts can't be suspended.
const SUSPENSION_ATTEMPTS_MAX: u32 = 250;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_script_is_suspended_before_it_has_closed_its_variables() {
        let lua = Lua::new();
        let interrupt = Interrupt::install(&lua).unwrap();
        let stop = lua.create_function(move |_, ()| {
            interrupt.stop(Error::timeout("stopped"));
            Ok(())
        });
        let script = "
            local stop, closable = ..., setmetatable({}, {__close = function() end})
            local function descend(depth)
                local _ <close> = closable
                if depth > 0 then descend(depth - 1) else stop() type(0) end
            end
            pcall(descend, 1000)";
        let thread = lua.create_thread(lua.load(script).into_function().unwrap()).unwrap();
        thread.resume::<()>(stop.unwrap()).unwrap();
        assert!(thread.is_resumable());
    }
}
