//! `plimsoll run`: runs a Lua script with the stores of a configuration.
//!
//! The script has the full standard library of Lua, the modules `store`, `errors`, `json` and `time`, and the
//! global `KV`. `require` also searches the folder of the script. If the script raises an uncaught error or
//! returns `nil, err`, the command prints the message and its stack to standard error, and ends with exit
//! code 1. `os.exit` sets another exit code.
//!
//! With `--sandbox` the script runs in a [`Sandbox`]. It then has no access to files, `os.exit` or `KV`, and
//! `require` loads no files.

mod exit;
mod explore;
mod finish;
mod modules;
mod script_output;
mod state;
mod warnings;

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::Path;

use super::args::RunArgs;
use super::input::read_file;
use super::{Exit, namespaces, open, output, stdout};
use crate::api::lua::mlua::{self, Function, Lua, MultiValue, Value};
use crate::api::lua::{Sandbox, SandboxOptions, run_script, source_text};
use crate::core::types::error::Error;
use crate::core::types::value;
use crate::stores::engine::Plimsoll;
pub use exit::{ScriptEnd, exit_process};
pub use explore::explore;
pub use finish::{prepare_finalizers, run_finalizers};
pub use script_output::ScriptOutput;
pub use state::open_state;

/// Runs `plimsoll run`.
pub async fn run(args: RunArgs) -> Exit {
    let source = match read(&args.script) {
        Ok(source) => source,
        Err(error) => return error.into(),
    };
    let engine = match open(&args.config).await {
        Ok(engine) => engine,
        Err(error) => return error.into(),
    };
    let ended = if args.sandbox {
        run_in_sandbox(&engine, &args, &source).await
    } else {
        run_trusted(&engine, &args, &source).await
    };
    engine.close().await;
    ended.unwrap_or_else(Exit::from)
}

/// Reads the script from a file, or from standard input if the path is `-`.
fn read(script: &Path) -> Result<Vec<u8>, Error> {
    read_file(script).map_err(|error| {
        let script = script.display();
        Error::invalid(match error.kind() {
            io::ErrorKind::IsADirectory => format!("{script} is a folder; name a script in it"),
            _ => format!("{script} could not be read: {error}"),
        })
    })
}

/// Runs a script with all rights of the user.
async fn run_trusted(engine: &Plimsoll, args: &RunArgs, source: &[u8]) -> Result<Exit, Error> {
    let source = source_text(source).map_err(|error| error.context(args.script.display()))?;
    let namespaces = namespaces(engine)?;
    let (lua, output) = open_state(engine, &namespaces)
        .map_err(|error| Error::internal(format!("the Lua state could not be made: {error}")))?;
    let end = match load(&lua, args, source) {
        Ok((chunk, arguments)) => {
            output.exit_request().run_until_exit(run_script(&lua, chunk, arguments)).await
        }
        Err(error) => {
            ScriptEnd::Returned(Err(explain_non_ascii_character(error.to_string(), source)))
        }
    };
    run_finalizers(&lua).await;
    output.flush();
    namespaces.close().await;
    match end {
        ScriptEnd::Returned(result) => Ok(script_exit(result.err())),
        ScriptEnd::Exited(code) => {
            engine.close().await;
            exit_process(code)
        }
    }
}

/// Converts the error message of a script, or None after a success, to the command's exit status.
fn script_exit(failure: Option<String>) -> Exit {
    let Some(message) = failure else { return Exit::Done };
    // A failed script reports both errors. `Exit::report` would print only the one of the script.
    if let Err(error) = stdout::finish() {
        output::output_error(&error);
    }
    Exit::ScriptFailed(message)
}

/// Runs an untrusted script in a sandbox.
async fn run_in_sandbox(engine: &Plimsoll, args: &RunArgs, source: &[u8]) -> Result<Exit, Error> {
    let print = |text: &[u8]| {
        if let Err(error) = stdout::try_write(text) {
            stdout::script_write_failed(error);
        }
    };
    let mut options = SandboxOptions::default().print(print);
    if let Some(memory_bytes) = args.memory {
        options = options.memory_bytes(memory_bytes);
    }
    if let Some(time) = args.time {
        options = options.time(time);
    }
    let mut sandbox = Sandbox::open(engine, options)?;
    let lua = sandbox.lua().expect("nothing has run yet");
    set_arguments(lua, &args.script, &args.arguments)
        .map_err(|error| Error::invalid(format!("the arguments are too large: {error}")))?;
    // The script gets its arguments both in the global `arg` and as `...`.
    let arguments = args.arguments.iter().map(|argument| argument.as_encoded_bytes().into());
    let ended = sandbox.run(&shown_name(&args.script), source, arguments).await;
    if let Err(error) = io::stdout().flush() {
        stdout::script_write_failed(error);
    }
    let failure = ended.err().map(|error| with_stack(&error));
    Ok(script_exit(failure))
}

fn with_stack(error: &Error) -> String {
    let stack = error.detail("stack").and_then(value::Value::as_str).unwrap_or_default();
    format!("{error}{stack}")
}

/// Returns the name of the script for messages.
fn shown_name(script: &Path) -> String {
    if script.as_os_str() == "-" { "stdin".to_owned() } else { script.display().to_string() }
}

/// Compiles the script, and returns it with its arguments.
fn load(lua: &Lua, args: &RunArgs, source: &[u8]) -> mlua::Result<(Function, MultiValue)> {
    modules::add_script_folder_to_path(lua, &args.script)?;
    let arguments = set_arguments(lua, &args.script, &args.arguments)?;
    let name = format!("@{}", shown_name(&args.script));
    let chunk = lua.load(source).set_name(name).into_function()?;
    Ok((chunk, arguments))
}

/// Extends a Lua syntax error about a non-ASCII byte with the character that the byte belongs to.
///
/// Text from web pages often contains no-break spaces and curly quotes, which look like ordinary ones.
fn explain_non_ascii_character(message: String, source: &[u8]) -> String {
    match rejected_character(&message, source) {
        Some(character) if !character.is_ascii() => format!(
            "{message}: Lua accepts {character:?} (U+{:04X}) only in strings and comments",
            u32::from(character)
        ),
        _ => message,
    }
}

/// Returns the character in the source whose first byte a syntax error names.
fn rejected_character(message: &str, source: &[u8]) -> Option<char> {
    // The message looks like `script.lua:7: unexpected symbol near '<\194>'`.
    let (located_problem, byte_digits) = message.strip_suffix(">'")?.rsplit_once(" near '<\\")?;
    let (location, _problem) = located_problem.rsplit_once(": ")?;
    let (_file, line_digits) = location.rsplit_once(':')?;
    let line_number: usize = line_digits.parse().ok()?;
    let first_byte: u8 = byte_digits.parse().ok()?;

    let line = source.split(|byte| *byte == b'\n').nth(line_number - 1)?;
    let start = line.iter().position(|byte| *byte == first_byte)?;
    String::from_utf8_lossy(&line[start..]).chars().next()
}

/// Sets the global `arg`, and returns the arguments to call the script with.
fn set_arguments(lua: &Lua, script: &Path, arguments: &[OsString]) -> mlua::Result<MultiValue> {
    let arg = lua.create_table()?;
    arg.raw_set(0, lua.create_string(script.as_os_str().as_encoded_bytes())?)?;
    let mut values = MultiValue::new();
    for (position, argument) in arguments.iter().enumerate() {
        let argument = lua.create_string(argument.as_encoded_bytes())?;
        arg.raw_set(position + 1, &argument)?;
        values.push_back(Value::String(argument));
    }
    lua.globals().raw_set("arg", arg)?;
    Ok(values)
}
