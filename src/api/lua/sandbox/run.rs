//! Runs one script of a sandbox on its own thread.

use std::time::Instant;

use mlua::chunk::ChunkMode;
use mlua::{Lua, MultiValue, Value as LuaValue};

use super::SandboxOptions;
use crate::api::lua::call_error::CallError;
use crate::api::lua::error_object::{describe_without_metamethods, engine_error};
use crate::api::lua::interrupt::Interrupt;
use crate::api::lua::memory::{CallMemory, is_memory_error, is_mlua_memory_error};
use crate::api::lua::script::{Thrown, run_stoppable};
use crate::api::lua::value::{self, ReadLimits};
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::value::Value;

/// A script with its limits, which the sandbox hands to a blocking thread.
pub(super) struct ScriptJob {
    pub(super) script: Script,
    pub(super) deadline: Instant,
    pub(super) interrupt: Interrupt,
    pub(super) limit_errors: LimitErrors,
}

/// Source and arguments of a script.
pub(super) struct Script {
    pub(super) name: String,
    pub(super) source: Vec<u8>,
    pub(super) arguments: Vec<Value>,
}

impl ScriptJob {
    /// Runs the script and converts its results. The limits also apply to the conversion.
    pub(super) async fn run<T>(self, lua: &Lua, convert: Convert<T>) -> Result<T> {
        let Self { script, deadline, interrupt, limit_errors } = self;

        // Run the script until it ends, is interrupted or times out.
        let running = interrupt.run(script.call(lua));
        let script_result = match tokio::time::timeout_at(deadline.into(), running).await {
            Ok(Ok(script_result)) => script_result,
            Ok(Err(stop_reason)) => return Err(stop_reason),
            Err(_timed_out) => {
                interrupt.stop(limit_errors.time.clone());
                return Err(limit_errors.time);
            }
        };

        let thrown = match script_result.map(|results| convert(lua, results)) {
            Ok(Ok(converted)) => return Ok(converted),
            Ok(Err(CallError::Failed(error) | CallError::Raised(error))) => return Err(error),
            Ok(Err(CallError::Lua(error))) => Thrown::Lua(error),
            Err(thrown) => thrown,
        };

        // An exceeded limit ends the sandbox, and takes precedence over the script's own error.
        if is_out_of_memory(&thrown) {
            interrupt.stop(limit_errors.memory);
        }
        Err(interrupt.stopped().unwrap_or_else(|| to_engine_error(&thrown)))
    }
}

/// Function that converts the results of a script.
pub(super) type Convert<T> = fn(&Lua, MultiValue) -> Result<T, CallError>;

impl Script {
    async fn call(self, lua: &Lua) -> Result<MultiValue, Thrown> {
        // Only source text is allowed, because Lua does not check bytecode.
        let chunk = lua.load(self.source).set_name(self.name).set_mode(ChunkMode::Text);
        let chunk = chunk.into_function()?;
        let arguments = self.arguments.into_iter().map(|value| value::into_lua(lua, value));
        run_stoppable(lua, chunk, arguments.collect::<mlua::Result<_>>()?).await
    }
}

/// Errors for a script that exceeds a limit.
#[derive(Clone)]
pub(super) struct LimitErrors {
    pub(super) time: Error,
    pub(super) memory: Error,
}

impl LimitErrors {
    pub(super) fn new(options: &SandboxOptions) -> Self {
        let SandboxOptions { time, memory_bytes, .. } = options;
        let message = format!("the script ran longer than its time limit of {time:?}");
        let time_error =
            Error::timeout(message).with_retryable(false).with_detail("limit", time.as_secs_f64());
        let message = match memory_bytes % (1 << 20) {
            0 => format!("{} MiB", memory_bytes >> 20),
            _ => format!("{memory_bytes} bytes"),
        };
        let message = format!("the script needed more memory than its limit of {message}");
        let memory_error = Error::invalid(message).with_detail("limit", *memory_bytes);
        Self { time: time_error, memory: memory_error }
    }

    /// Returns the error for a script that can't be stopped, so that its thread keeps running.
    pub(super) fn still_running(&self) -> Error {
        self.time.clone().context("the script can't be stopped, and its thread keeps running")
    }
}

/// Copies the first return value of a script out of Lua. Returns None if the value is nil.
pub(super) fn first_value(lua: &Lua, results: MultiValue) -> Result<Option<Value>, CallError> {
    match results.front() {
        None | Some(LuaValue::Nil) => Ok(None),
        Some(value) => {
            let limits = ReadLimits { action: "returned", ..ReadLimits::FOR_STORE };
            value::from_lua("the result", value, limits, &mut CallMemory::new(lua)).map(Some)
        }
    }
}

fn is_out_of_memory(thrown: &Thrown) -> bool {
    match thrown {
        Thrown::Value(value) => is_memory_error(value),
        Thrown::Lua(error) => is_mlua_memory_error(error),
    }
}

/// Converts a script's error into an engine error, with the stack in its details.
fn to_engine_error(thrown: &Thrown) -> Error {
    let (text, original_error) = match thrown {
        Thrown::Value(value) => (describe_without_metamethods(value), engine_error(value)),
        Thrown::Lua(error) => (error.to_string(), None),
    };
    let stack_start = text.find("\nstack traceback:").unwrap_or(text.len());
    let (message, stack) = text.split_at(stack_start);

    // An error that came from the engine keeps its kind and details.
    let error = original_error.unwrap_or_else(|| Error::new(ErrorKind::Unknown, message));
    error.with_detail("stack", stack)
}
