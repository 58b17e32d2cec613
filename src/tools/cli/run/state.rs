//! The Lua state of trusted code: a script of `plimsoll run`, or a session of `plimsoll repl`.

use super::finish::prepare_finalizers;
use super::script_output::ScriptOutput;
use super::{modules, warnings};
use crate::api::lua::mlua::{self, Lua};
use crate::api::lua::{allow_blocking, install, install_kv};
use crate::core::kv_api::Namespaces;
use crate::stores::engine::Plimsoll;

/// Opens a state with the full standard library, the engine's modules and `KV`.
pub fn open_state(engine: &Plimsoll, namespaces: &Namespaces) -> mlua::Result<(Lua, ScriptOutput)> {
    restore_sigpipe_for_children();
    let lua = with_full_library();
    install(&lua, engine)?;
    install_kv(&lua, namespaces)?;
    // Where Lua can't suspend a script, such as within `table.sort`, a call to a store blocks the thread.
    allow_blocking(&lua);
    modules::prepare(&lua)?;
    warnings::print_to_stderr(&lua);
    let output = ScriptOutput::install(&lua)?;
    prepare_finalizers(&lua, None)?;
    Ok((lua, output))
}

/// Lets SIGPIPE terminate the child processes of a script, as it would in a shell.
///
/// Rust programs ignore SIGPIPE, and their child processes inherit this setting. Child processes do not
/// inherit a signal handler, so this function installs one.
fn restore_sigpipe_for_children() {
    #[cfg(unix)]
    // If the handler can't be installed, such a program reports a broken pipe.
    let _ = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::pipe());
}

/// Creates a Lua state that has the library `debug` and can load modules written in C.
#[allow(unsafe_code, reason = "mlua marks states that load C modules as unsafe")]
pub(super) fn with_full_library() -> Lua {
    // SAFETY: the state itself is as sound as a safe one. A script can still cause harm through `debug`, a
    // compiled chunk or a C module. It has the rights and the risks of a program that the user starts, as
    // with the `lua` command. Untrusted scripts run in a `Sandbox`, which has neither the library `package`
    // nor `debug`.
    unsafe { Lua::unsafe_new() }
}
