//! Blocks the thread of a script that has to wait where Lua can't suspend it: in a comparison
//! function of `table.sort`, in a replacement function of `string.gsub`, or while `require` loads a
//! module.
//!
//! Blocking suits a program that runs only this script. It is wrong for a server: other tasks that
//! use the same Lua state would wait for its lock, and could keep the runtime from ever completing
//! the call. So the host decides, with [`allow_blocking`]. A thread outside of tokio has no tasks, so
//! the calls of [`modules`](super::modules) always block there.

use std::future::Future;

use mlua::Lua;

use super::home::Home;

/// Allows the calls of a Lua state to block their thread when Lua can't suspend the script, for
/// example inside `table.sort`.
///
/// Without this permission, or outside a multi-threaded tokio runtime, such a call fails with
/// `CANCELED` if it has to wait. Use this function only for a Lua state that a single task uses, and
/// not within a `LocalSet`.
pub fn allow_blocking(lua: &Lua) {
    lua.set_app_data(BlockingAllowed);
}

/// Blocks the thread until an operation completes. Returns None if blocking is not allowed or not
/// possible, or if the script is stopped first.
///
/// # Errors
/// Returns the message of a debug hook that has ended the wait.
#[cfg(not(target_family = "wasm"))]
pub(super) fn wait_on_this_thread<T>(
    lua: &Lua,
    home: &Home,
    operation: impl Future<Output = T> + Unpin,
) -> Result<Option<T>, String> {
    use tokio::runtime::{Handle, RuntimeFlavor};

    // Blocking the only thread of a runtime would keep the operation from ever completing.
    let has_workers = |runtime: &Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    let Ok(runtime) = Handle::try_current() else {
        let runtime = home.runtime().filter(|runtime| has_workers(runtime));
        return runtime.map(|runtime| wait_outside_of_tokio(lua, runtime, operation)).transpose();
    };
    if lua.app_data_ref::<BlockingAllowed>().is_none() || !has_workers(&runtime) {
        return Ok(None);
    }

    // Wait until the operation completes, or until the script has to stop.
    #[cfg(feature = "lua")]
    let interrupt = lua.app_data_ref::<super::Interrupt>().map(|interrupt| interrupt.clone());
    let stopped = async {
        #[cfg(feature = "lua")]
        if let Some(interrupt) = interrupt {
            return interrupt.wait_until_stopped().await;
        }
        std::future::pending::<()>().await;
    };
    let wait = async {
        tokio::select! {
            biased;
            output = operation => Some(output),
            () = stopped => None,
        }
    };
    Ok(tokio::task::block_in_place(|| runtime.block_on(wait)))
}

/// Waits for an operation, and lets Lua run its debug hook in between. The standalone interpreter
/// handles Ctrl-C with a hook that raises an error.
#[cfg(not(target_family = "wasm"))]
fn wait_outside_of_tokio<T>(
    lua: &Lua,
    runtime: &tokio::runtime::Handle,
    mut operation: impl Future<Output = T> + Unpin,
) -> Result<T, String> {
    const HOOK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);
    loop {
        let wait = async { tokio::time::timeout(HOOK_INTERVAL, &mut operation).await };
        if let Ok(output) = runtime.block_on(wait) {
            return Ok(output);
        }
        lua.load("").set_name("=[plimsoll]").exec().map_err(|error| match error {
            // Without the stack, which the error object captures itself.
            mlua::Error::RuntimeError(text) => text.lines().next().unwrap_or_default().to_owned(),
            error => error.to_string(),
        })?;
    }
}

/// Returns None, because WebAssembly has only one thread.
#[cfg(target_family = "wasm")]
pub(super) fn wait_on_this_thread<T>(
    _: &Lua,
    _: &Home,
    _: impl Future<Output = T>,
) -> Result<Option<T>, String> {
    Ok(None)
}

/// Marker that [`allow_blocking`] stores in a Lua state.
struct BlockingAllowed;
