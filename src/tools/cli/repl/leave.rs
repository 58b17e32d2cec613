//! Commands that end a session, such as `exit`, `quit()` and `\q`. Users know them from other programs.

use crate::api::lua::mlua::{self, Function, Lua, Table, Value};

/// Sets the globals `exit` and `quit` to `os.exit`, so that `exit(3)` works.
pub fn define_exit_and_quit(lua: &Lua) -> mlua::Result<()> {
    let globals = lua.globals();
    let exit: Function = globals.raw_get::<Table>("os")?.raw_get("exit")?;
    lua.set_named_registry_value(EXIT, &exit)?;
    NAMES.iter().try_for_each(|name| globals.raw_set(*name, &exit))
}

/// Returns true if a line is a command to end the session.
///
/// `exit` and `quit` are commands only while the user has not assigned another value to these names.
pub fn is_requested(lua: &Lua, variables: &Table, line: &[u8]) -> bool {
    let Ok(line) = str::from_utf8(line) else { return false };
    let line = line.trim().trim_end_matches(';').trim_end();
    if COMMANDS.contains(&line) {
        return true;
    }
    let name = line.strip_suffix("()").unwrap_or(line).trim_end();
    let is_name = NAMES.iter().any(|known| known.eq_ignore_ascii_case(name));
    is_name && !is_user_variable(lua, variables, name).unwrap_or(true)
}

/// Returns true if the user has defined `name` as a variable: it is neither nil nor `os.exit`.
fn is_user_variable(lua: &Lua, variables: &Table, name: &str) -> mlua::Result<bool> {
    let exit: Value = lua.named_registry_value(EXIT)?;
    let value: Value = variables.get(name)?;
    Ok(!value.is_nil() && value != exit)
}

/// Words that end the REPL, as they do in Python and in shells.
const NAMES: &[&str] = &["exit", "quit"];

/// Commands that end sessions of `psql`, `sqlite3`, `node` and `vi`. None of them is valid Lua.
const COMMANDS: &[&str] = &["\\q", ".exit", ".quit", ".q", ":q", ":quit"];

/// Key under which Lua's registry keeps the original `os.exit` function.
const EXIT: &str = "plimsoll.exit";
