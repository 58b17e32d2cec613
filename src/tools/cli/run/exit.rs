//! `os.exit` for scripts.
//!
//! `os.exit(code)` ends the program at once. `os.exit(code, true)` first closes the Lua state, as in plain
//! Lua: this closes `<close>` variables and runs finalizers. A script can't close the state in which it runs.
//! It therefore stores an [`ExitRequest`] and suspends itself, and the host closes the state.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::process::exit;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;

use super::finish::run_finalizers_blocking;
use crate::api::lua::mlua::{self, Function, Lua};
use crate::tools::cli::{output, stdout};

/// Exit code that a script has requested, or None. Clones share the request.
#[derive(Clone, Default)]
pub struct ExitRequest {
    code: Arc<Mutex<Option<i32>>>,
}

/// The way in which a script has ended.
pub enum ScriptEnd<T> {
    Returned(T),
    /// The script has requested to end the program with this exit code.
    Exited(i32),
}

impl ExitRequest {
    /// Runs a script until it ends or requests an exit.
    pub async fn run_until_exit<T>(&self, script: impl Future<Output = T>) -> ScriptEnd<T> {
        let mut script = pin!(script);
        poll_fn(|context| match script.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(ScriptEnd::Returned(output)),
            // `os.exit` stores the exit code and then suspends the script, so check for a code.
            Poll::Pending => {
                match self.code.lock().unwrap_or_else(PoisonError::into_inner).take() {
                    Some(code) => Poll::Ready(ScriptEnd::Exited(code)),
                    None => Poll::Pending,
                }
            }
        })
        .await
    }

    /// Creates a Lua function that stores an exit code for [`Self::run_until_exit`] to find.
    pub(super) fn create_request_function(&self, lua: &Lua) -> mlua::Result<Function> {
        let requested = Arc::clone(&self.code);
        lua.create_function(move |_, code: i64| {
            *requested.lock().unwrap_or_else(PoisonError::into_inner) = Some(exit_code(code));
            Ok(())
        })
    }
}

/// Creates a Lua function that ends the process at once, optionally after running finalizers.
pub(super) fn create_exit_function(lua: &Lua) -> mlua::Result<Function> {
    lua.create_function(|lua, (code, close_state): (i64, bool)| -> mlua::Result<()> {
        if close_state {
            run_finalizers_blocking(lua);
        }
        exit_process(exit_code(code))
    })
}

/// Ends the program. If output was lost, reports the error and replaces exit code 0 by 4.
pub fn exit_process(code: i32) -> ! {
    let Err(error) = stdout::finish() else { exit(code) };
    output::output_error(&error);
    exit(if code == 0 { OUTPUT_FAILED } else { code })
}

/// Converts a Lua integer to an exit code in the same way as Lua.
#[expect(clippy::cast_possible_truncation, reason = "the system keeps the lowest byte")]
const fn exit_code(code: i64) -> i32 {
    code as i32
}

/// Exit code of a command whose output could not be written.
const OUTPUT_FAILED: i32 = 4;
