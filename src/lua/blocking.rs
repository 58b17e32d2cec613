//! Blocks the thread of a script that has to wait where Lua can't suspend it: in a comparison
//! function of `table.sort`, in a replacement function of `string.gsub`, or while `require` loads a
//! module.
//!
//! Blocking suits a program that runs only this script. It is wrong for a server: other tasks that
//! use the same Lua state would wait for its lock, and could keep the runtime from ever completing
//! the call. So the host decides, with [`allow_blocking`].

use std::future::Future;

use mlua::Lua;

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
#[cfg(not(target_family = "wasm"))]
pub(super) fn wait_on_this_thread<T>(lua: &Lua, operation: impl Future<Output = T>) -> Option<T> {
    use tokio::runtime::{Handle, RuntimeFlavor};
    use tokio::task::block_in_place;

    use super::interrupt::Interrupt;

    let is_blocking_allowed = lua.app_data_ref::<BlockingAllowed>().is_some();
    if !is_blocking_allowed {
        return None;
    }
    // Blocking the only thread of a runtime would keep the operation from ever completing.
    let runtime = Handle::try_current().ok()?;
    if runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
        return None;
    }

    // Wait until the operation completes, or until the script has to stop.
    let interrupt = lua.app_data_ref::<Interrupt>().map(|interrupt| interrupt.clone());
    let stopped = async {
        match interrupt {
            Some(interrupt) => interrupt.wait_until_stopped().await,
            None => std::future::pending().await,
        }
    };
    let wait = async {
        tokio::select! {
            biased;
            output = operation => Some(output),
            () = stopped => None,
        }
    };
    block_in_place(|| runtime.block_on(wait))
}

/// Returns None, because WebAssembly has only one thread.
#[cfg(target_family = "wasm")]
pub(super) fn wait_on_this_thread<T>(_: &Lua, _: impl Future<Output = T>) -> Option<T> {
    None
}

/// Marker that [`allow_blocking`] stores in a Lua state.
struct BlockingAllowed;
