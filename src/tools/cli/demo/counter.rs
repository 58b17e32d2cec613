//! Two Lua scripts that increment the same counter while nodes are killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinSet;

use super::DemoResult;
use crate::api::lua::mlua::{Lua, MultiValue};
use crate::api::lua::{install, run_script};
use crate::core::types::value::Value;
use crate::stores::engine::Plimsoll;

/// Running Lua scripts that all increment the same counter.
pub(super) struct CounterScripts {
    tasks: JoinSet<DemoResult<i64>>,
    is_over: Arc<AtomicBool>,
}

impl CounterScripts {
    /// Starts [`SCRIPTS`] copies of `counter.lua`, each in its own Lua state.
    pub fn start(engine: &Plimsoll) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for _ in 0..SCRIPTS {
            tasks.spawn(run_counter(engine.clone(), Arc::clone(&is_over)));
        }
        Self { tasks, is_over }
    }

    /// Stops the scripts. Returns the number of increments that they made, and the counter in the store.
    pub async fn finish(self, engine: &Plimsoll) -> DemoResult<(i64, i64)> {
        self.is_over.store(true, Ordering::Relaxed);
        let counted = self.tasks.join_all().await.into_iter().sum::<DemoResult<i64>>()?;
        let text = |error: crate::core::types::error::Error| error.to_string();
        let store = engine.store("app:deployments").await.map_err(text)?;
        match store.get("counter").await.map_err(text)? {
            Some(Value::Integer(in_store)) => Ok((counted, in_store)),
            other => Err(format!("the counter is {other:?}")),
        }
    }
}

async fn run_counter(engine: Plimsoll, is_over: Arc<AtomicBool>) -> DemoResult<i64> {
    // The script increments a counter until `is_over` returns true, and returns the number of increments.
    let lua = Lua::new();
    let prepared = || {
        install(&lua, &engine)?;
        let is_over = lua.create_function(move |_, ()| Ok(is_over.load(Ordering::Relaxed)))?;
        lua.globals().set("is_over", is_over)?;
        lua.load(SCRIPT).set_name("@counter.lua").into_function()
    };
    let script = prepared().map_err(|error| error.to_string())?;
    let results = run_script(&lua, script, MultiValue::new()).await?;
    let counted = results.into_iter().next().and_then(|value| value.as_integer());
    counted.ok_or_else(|| "counter.lua gives no number".to_owned())
}

const SCRIPT: &str = include_str!("counter.lua");
/// Number of Lua scripts that increment the counter concurrently.
const SCRIPTS: usize = 2;
