//! Runs a script to its end and reports how it failed.

use mlua::{Function, Lua, MultiValue, Value};

use super::error_object::{self, is_error};
use super::memory::is_memory_error;

/// Calls a Lua function as a program. The program fails if it throws an error, or if it returns
/// `nil` and an error.
///
/// # Errors
/// Returns the error message and the stack where the error was thrown, as text for people.
pub async fn run_script(
    lua: &Lua,
    script: Function,
    arguments: MultiValue,
) -> Result<MultiValue, String> {
    // Call the script through `xpcall`, whose error handler can still see the Lua stack.
    let run = async {
        let describe = |thrown: &Value| Some(error_object::describe(thrown));
        let arguments = xpcall_arguments(lua, script, arguments, describe)?;
        let xpcall_results = xpcall(lua)?.call_async(arguments).await?;
        let script_results = check_xpcall_results(xpcall_results)?;
        reject_returned_error(script_results)
    };
    run.await.map_err(|thrown| match thrown {
        Thrown::Value(value) => error_object::describe(&value),
        Thrown::Lua(error) => error.to_string(),
    })
}

/// Calls a Lua function that [`Interrupt::run`](super::Interrupt::run) can stop, and returns all its
/// results unchanged. Only a thrown error counts as a failure.
///
/// After the future is dropped, none of the function's code runs, so its `<close>` variables are
/// not closed.
///
/// # Errors
/// Returns the thrown value. If the value is a string, the stack is appended.
pub async fn call_stoppable(lua: &Lua, function: Function) -> Result<MultiValue, Value> {
    let text = |thrown: &Value| thrown.as_string().map(|text| text.to_string_lossy());
    let results = start_stoppable(lua, function, MultiValue::new(), text).await;
    results.map_err(|thrown| match thrown {
        Thrown::Value(value) => value,
        Thrown::Lua(error) => Value::Error(Box::new(error)),
    })
}

/// Failure of a script.
pub(super) enum Thrown {
    /// The error value of the script, such as an error object or a message.
    Value(Value),
    /// The script could not be called.
    Lua(mlua::Error),
}

/// Like [`run_script`], but returns the error as a Lua value instead of text.
///
/// Dropping the future stops the script at once, without running its `__close` metamethods.
pub(super) async fn run_stoppable(
    lua: &Lua,
    script: Function,
    arguments: MultiValue,
) -> Result<MultiValue, Thrown> {
    let describe = |thrown: &Value| Some(error_object::describe_without_metamethods(thrown));
    let results = start_stoppable(lua, script, arguments, describe).await?;
    reject_returned_error(results)
}

async fn start_stoppable(
    lua: &Lua,
    script: Function,
    arguments: MultiValue,
    describe: Describe,
) -> Result<MultiValue, Thrown> {
    let thread = lua.create_thread(xpcall(lua)?)?;
    let arguments = xpcall_arguments(lua, script, arguments, describe)?;
    check_xpcall_results(thread.into_async(arguments)?.await?)
}

impl From<mlua::Error> for Thrown {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

/// Converts the results of `xpcall` into a `Result`.
fn check_xpcall_results(mut results: MultiValue) -> Result<MultiValue, Thrown> {
    match results.pop_front() {
        Some(Value::Boolean(true)) => Ok(results),
        _ => Err(Thrown::Value(results.pop_front().unwrap_or(Value::Nil))),
    }
}

/// Treats the results `nil, err` as a failure, which is Lua's convention for returning an error.
fn reject_returned_error(results: MultiValue) -> Result<MultiValue, Thrown> {
    match (results.front(), results.get(1)) {
        (Some(Value::Nil), Some(error)) if !error.is_nil() => Err(Thrown::Value(error.clone())),
        _ => Ok(results),
    }
}

/// Saves Lua's own `xpcall` for the host, because a script can replace the global.
pub(super) fn save_original_xpcall(lua: &Lua) -> mlua::Result<()> {
    if lua.named_registry_value::<Option<Function>>(XPCALL)?.is_some() {
        return Ok(());
    }
    lua.set_named_registry_value(XPCALL, lua.globals().raw_get::<Function>("xpcall")?)
}

fn xpcall(lua: &Lua) -> mlua::Result<Function> {
    lua.named_registry_value(XPCALL)
}

/// Function that formats a thrown value as a message, to which the stack trace is then appended. If
/// it returns None, the thrown value stays unchanged.
type Describe = fn(&Value) -> Option<String>;

/// Returns the arguments for `xpcall`, which include a message handler.
fn xpcall_arguments(
    lua: &Lua,
    script: Function,
    arguments: MultiValue,
    describe: Describe,
) -> mlua::Result<MultiValue> {
    // The handler appends a stack trace to the error, before Lua unwinds the stack.
    let handler = lua.create_function(move |lua, thrown: Value| {
        // An error object already has a stack trace, and an out-of-memory error leaves no room for one.
        if is_error(&thrown) || is_memory_error(&thrown) {
            return Ok(thrown);
        }
        let Some(message) = describe(&thrown) else { return Ok(thrown) };
        let caller_level = 1;
        Ok(Value::String(lua.traceback(Some(&message), caller_level)?))
    })?;
    let mut all_arguments =
        MultiValue::from_vec(vec![Value::Function(script), Value::Function(handler)]);
    all_arguments.extend(arguments);
    Ok(all_arguments)
}

const XPCALL: &str = "plimsoll.xpcall";
