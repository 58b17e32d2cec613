//! Finalizers of a script that has ended.
//!
//! When Lua closes its state, finalizers can't use stores any more. Therefore `finish.lua` runs them before.

use crate::api::lua::mlua::{self, Function, Lua, MultiValue, Table};
use crate::api::lua::{end_lock_warnings, run_script};

/// Sets up [`run_finalizers`]. Call this before the script runs: only values that are created
/// afterwards get finalized.
///
/// `variables` is a table in which the script has variables in addition to its globals.
pub fn prepare_finalizers(lua: &Lua, variables: Option<&Table>) -> mlua::Result<()> {
    let chunk = lua.load(include_str!("finish.lua")).set_name("=[plimsoll]");
    let finish: Function = chunk.call(variables)?;
    lua.set_named_registry_value(FINISH, finish)
}

/// Runs the finalizers of a script that has ended, while they can still use its variables and stores.
pub async fn run_finalizers(lua: &Lua) {
    end_lock_warnings(lua);
    if let Ok(finish) = lua.named_registry_value::<Function>(FINISH) {
        // Lua reports the errors of finalizers as warnings.
        let _ = run_script(lua, finish, MultiValue::new()).await;
    }
}

/// Runs the finalizers of a script synchronously, for callers that cannot await.
pub(super) fn run_finalizers_blocking(lua: &Lua) {
    end_lock_warnings(lua);
    if let Ok(finish) = lua.named_registry_value::<Function>(FINISH) {
        let _ = finish.call::<()>(());
    }
}

/// Name of the function in Lua's registry that [`run_finalizers`] calls.
const FINISH: &str = "plimsoll.finish";
