//! Builds the environment of a script in a sandbox from a list of allowed functions.
//!
//! The Lua state starts with a part of Lua's libraries. Every function that is not in [`ALLOWED`]
//! is removed, and `guard.lua` replaces the functions that could run without end. Both steps come
//! before the engine's modules are installed, so these modules use the guarded functions.

use mlua::{Lua, LuaOptions, StdLib, Table, Value as LuaValue};

use super::{SandboxOptions, strings};
use crate::api::lua::interrupt::Interrupt;
use crate::api::lua::memory::is_memory_error;
use crate::core::types::error::Error;
use crate::core::types::limits::{SANDBOX_DATE_FORMAT_BYTES_MAX, SANDBOX_FORMAT_ARGUMENTS_MAX};

/// Returns a new Lua state with the allowed functions of Lua's libraries, still without limits.
pub(super) fn new_state() -> mlua::Result<Lua> {
    let libraries = StdLib::COROUTINE
        | StdLib::MATH
        | StdLib::OS
        | StdLib::STRING
        | StdLib::TABLE
        | StdLib::UTF8;
    let lua = Lua::new_with(libraries, LuaOptions::default())?;
    let globals = lua.globals();
    for (library, names) in ALLOWED {
        let table = match *library {
            "_G" => globals.clone(),
            library => globals.raw_get(library)?,
        };
        keep_only(&table, names)?;
    }
    Ok(lua)
}

/// Replaces the standard functions that could evade the sandbox's limits, such as `pcall` and
/// `string.find`, with the versions in `guard.lua`.
///
/// `memory_error` is the error for a script that runs out of memory.
pub(super) fn replace_unsafe_functions(
    lua: &Lua,
    interrupt: &Interrupt,
    options: &SandboxOptions,
    memory_error: Error,
) -> mlua::Result<()> {
    // Collect the Rust helpers that `guard.lua` needs to replace Lua's standard functions.
    let helpers = lua.create_table()?;
    strings::add_helpers(lua, &helpers, options.memory_bytes)?;

    // Whenever a script catches an error, raise a new one if the script has exceeded a limit.
    let on_caught_error = {
        let interrupt = interrupt.clone();
        move |_: &Lua, error: LuaValue| {
            if is_memory_error(&error) {
                interrupt.stop(memory_error.clone());
            }
            interrupt.check()
        }
    };
    helpers.raw_set("on_caught_error", lua.create_function(on_caught_error)?)?;

    let metatable_of = |_: &Lua, value: LuaValue| Ok(value.as_table().and_then(Table::metatable));
    helpers.raw_set("metatable_of", lua.create_function(metatable_of)?)?;
    helpers.raw_set("metatable_of_strings", lua.type_metatable::<mlua::LuaString>())?;
    let print = options.print.clone();
    let write = move |_: &Lua, text: mlua::LuaString| {
        print(&text.as_bytes());
        Ok(())
    };
    helpers.raw_set("print", lua.create_function(write)?)?;
    // `require` looks modules up in this table, which Lua also uses for loaded modules. The
    // engine's modules are added later.
    helpers.raw_set("modules", lua.named_registry_value::<Table>(LOADED_MODULES)?)?;

    let limits = lua.create_table()?;
    limits.raw_set("format_arguments", SANDBOX_FORMAT_ARGUMENTS_MAX)?;
    limits.raw_set("date_format_bytes", SANDBOX_DATE_FORMAT_BYTES_MAX)?;
    let chunk = lua.load(include_str!("guard.lua")).set_name("=[plimsoll]");
    chunk.call((helpers, limits))
}

fn keep_only(table: &Table, names: &str) -> mlua::Result<()> {
    for pair in table.pairs::<String, LuaValue>() {
        let (name, _) = pair?;
        if !names.split(' ').any(|allowed| allowed == name) {
            table.raw_remove(name)?;
        }
    }
    Ok(())
}

/// Hides `coroutine.close` from scripts. Call this after installing the engine's modules, which need
/// the function.
pub(super) fn remove_coroutine_close(lua: &Lua) -> mlua::Result<()> {
    lua.globals().raw_get::<Table>("coroutine")?.raw_remove("close")
}

/// Key of the table of loaded modules in Lua's registry.
const LOADED_MODULES: &str = "_LOADED";

/// All functions and values of Lua's libraries that scripts can use. `docs/sandbox.md` has the same
/// list.
const ALLOWED: &[(&str, &str)] = &[
    (
        "_G",
        "_G _VERSION assert coroutine error getmetatable ipairs math next os pairs pcall print \
         rawequal rawget rawlen rawset select setmetatable string table tonumber tostring type \
         utf8 xpcall",
    ),
    ("coroutine", "create isyieldable resume running status wrap yield"),
    (
        "math",
        "abs acos asin atan ceil cos deg exp floor fmod huge log max maxinteger min mininteger \
         modf pi rad random randomseed sin sqrt tan tointeger type ult",
    ),
    ("os", "clock date difftime time"),
    (
        "string",
        "byte char find format gmatch gsub len lower match pack packsize rep reverse sub unpack \
         upper",
    ),
    ("table", "concat insert move pack remove sort unpack"),
    ("utf8", "char charpattern codepoint codes len offset"),
];
