//! The module `explore`: the functions of the scheduler that `explore.lua` needs.
//!
//! Each actor is a coroutine, and its calls take the usual way up to the point where they wait.
//! Run the state outside of tokio, whose budget would suspend calls before they reach the scheduler.

use std::future::ready;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use mlua::{
    FromLuaMulti, Function, HookTriggers, IntoLuaMulti, Lua, LuaString, Table, Value as LuaValue,
    VmState,
};

use super::call::{OnError, PendingCall, pending_or_raise_marker, run_operation};
use super::glue::CHUNK_NAME;
use super::home::Home;
use super::{Host, HostFuture, install_kv, install_with_host, prepare_state};
use crate::core::kv_api::Namespaces;
use crate::core::types::error::{Error, Result};
use crate::stores::engine::ExploredEngine;
use crate::stores::store::explorer::{Ending, Explorer, Options, Report};
use crate::stores::store::{StoreBackend, StoreHandle};

/// Real time after which code that makes no call counts as endless.
const TURN_TIME_MAX: Duration = Duration::from_secs(5);
/// Number of innermost frames that tell two calls apart.
const FRAMES_MAX: usize = 30;

/// The tests that a Lua state has registered.
pub struct Tests {
    lua: Lua,
    explorer: Explorer,
    /// What `explore.lua` exports.
    exports: Table,
}

pub struct Test {
    pub name: String,
    fields: Table,
}

impl Host for ExploredEngine {
    fn open_store(&self, id: String) -> HostFuture<Result<StoreHandle>> {
        Box::pin(ready(self.store(&id)))
    }

    fn start_timer(&self, length: Duration) -> Result<HostFuture<()>> {
        Ok(Box::pin(self.explorer.clone().sleep(length)))
    }
}

impl Tests {
    /// Adds `explore` and the usual modules to a state with all libraries, and makes its time virtual.
    pub fn install(lua: &Lua, engine: ExploredEngine) -> mlua::Result<Self> {
        let explorer = engine.explorer.clone();
        // The scheduler needs these before the modules replace them.
        let raw: Table =
            lua.load("local c = coroutine return {c.create, c.resume, c.isyieldable}").eval()?;
        let engine = Arc::new(engine);
        install_with_host(lua, engine.clone())?;
        let store = std::sync::LazyLock::new(move || engine.store_for_kv());
        let backend = StoreBackend::lazy(move || Box::pin(ready(store.clone())));
        install_kv(lua, &Namespaces::new(backend, Arc::new(explorer.clone())))?;
        stop_endless_turns(lua, explorer.clone())?;

        let (functions, stepper) = (prepare_state(lua)?, explorer.clone());
        let native = scheduler_functions(lua, &explorer)?;
        let step = move |lua: &Lua, label: Option<LuaString>| {
            let step = stepper.clone().step(label.map(|it| it.to_string_lossy()));
            run_operation(
                lua,
                Home::DEFAULT,
                async {
                    step.await;
                    Ok(())
                },
                |_, ()| Ok(LuaValue::Nil),
            )
        };
        native.raw_set("step", functions.create(lua, OnError::RAISE, step)?)?;
        native.raw_set("poll", lua.create_function(PendingCall::poll_in)?)?;
        let arguments = (
            native,
            raw,
            functions.suspend_with()?,
            Lua::poll_pending(),
            pending_or_raise_marker(),
        );
        let exports = lua.load(include_str!("explore.lua")).set_name(CHUNK_NAME).call(arguments)?;
        Ok(Self { lua: lua.clone(), explorer, exports })
    }

    /// Runs a file, and returns the tests that it registers.
    pub fn load(&self, file: Function) -> Result<Vec<Test>> {
        let load = || {
            let (tests, problem): (Vec<Table>, Option<LuaString>) =
                self.exports.raw_get::<Function>("load")?.call(file)?;
            let test = |fields: Table| {
                Ok(Test { name: fields.raw_get::<LuaString>("name")?.to_string_lossy(), fields })
            };
            Ok((tests.into_iter().map(test).collect::<mlua::Result<_>>()?, problem))
        };
        match load().map_err(from_lua)? {
            (_, Some(problem)) => Err(Error::invalid(problem.to_string_lossy())),
            (tests, None) => Ok(tests),
        }
    }

    pub fn explore(&self, Test { fields, .. }: &Test, replay: Option<&str>) -> Result<Report> {
        let number = |name| fields.raw_get::<f64>(name).map_err(from_lua);
        let without: Vec<String> = fields.raw_get("without").map_err(from_lua)?;
        let options = Options::new(number("faults")?, number("preemptions")?, &without, replay)?;
        let options = options.with_times(number("latency")?, number("longest_pause")?)?;
        self.explorer.start_test(options, number("seconds")?)?;
        stop_endless_turns(&self.lua, self.explorer.clone()).map_err(from_lua)?;
        let play: Function = self.exports.raw_get("play").map_err(from_lua)?;
        loop {
            let is_told = self.explorer.with_run(|run| run.is_told());
            let failure = match play.call::<Option<LuaString>>((fields, is_told)) {
                Ok(failure) => failure.map(|it| it.to_string_lossy()),
                Err(error) => Some(error.to_string()),
            };
            if let Some(report) = self.explorer.end_run(failure) {
                return Ok(report);
            }
        }
    }
}

fn from_lua(error: mlua::Error) -> Error {
    Error::invalid(error.to_string())
}

fn scheduler_functions(lua: &Lua, explorer: &Explorer) -> mlua::Result<Table> {
    struct Functions<'a>(&'a Lua, &'a Explorer, Table);
    impl Functions<'_> {
        fn add<A: FromLuaMulti + 'static, R: IntoLuaMulti + 'static>(
            &self,
            name: &str,
            function: fn(&Lua, &Explorer, A) -> R,
        ) -> mlua::Result<()> {
            let explorer = self.1.clone();
            self.2.raw_set(
                name,
                self.0.create_function(move |lua, it| Ok(function(lua, &explorer, it)))?,
            )
        }
    }
    let all = Functions(lua, explorer, lua.create_table()?);
    all.add("add_actor", |_, it, name: LuaString| it.add_actor(name.to_string_lossy()))?;
    all.add("start_actors", |_, it, ()| it.start_actors())?;
    all.add("next_actor", |_, it, ()| it.next_actor())?;
    all.add("locate", |lua, it, ()| it.locate(|| hash_of_stack(lua)))?;
    all.add(
        "name_site",
        |_, explorer, (line, method, is_in_library): (LuaString, LuaString, bool)| {
            let (line, method) = (line.to_string_lossy(), method.to_string_lossy());
            explorer.name_site_with_origin(line, method, is_in_library);
        },
    )?;
    all.add("answer_body", |_, it, ()| {
        it.answer_body();
        it.problem()
    })?;
    all.add("end_actor", |_, it, (error, is_from_store): (Option<LuaString>, bool)| {
        let ending = if is_from_store { Ending::StoreError } else { Ending::Error };
        it.end_actor(error.map_or(Ending::Done, |error| ending(error.to_string_lossy())));
    })?;
    all.add("problem", |_, it, ()| it.problem())?;
    all.add("reject", |_, it, problem: LuaString| it.reject(&problem.to_string_lossy()))?;
    all.add("note", |_, it, text: LuaString| {
        it.with_run(|run| run.note(|| text.to_string_lossy()))
    })?;
    all.add("now", |_, explorer, ()| explorer.now_us() as f64 / 1e6)?;
    all.add("read_clock_without_call", |_, explorer, place: LuaString| {
        explorer.read_clock_without_call(place.to_string_lossy());
    })?;
    all.add("random", |_, it, ()| it.with_run(|run| run.random().cast_signed()))?;
    all.add("seed_random", |_, it, seed: f64| it.with_run(|run| run.seed_random(seed.to_bits())))?;
    Ok(all.2)
}

fn hash_of_stack(lua: &Lua) -> u64 {
    // The first three frames are the same for each call.
    let lines =
        (3..FRAMES_MAX).map_while(|level| lua.inspect_stack(level, |frame| frame.current_line()));
    lines.fold(0, |hash, line| hash.wrapping_mul(1_000_003) ^ line.unwrap_or(0) as u64)
}

/// Ends a test whose code loops without a call, such as a wait for a variable of another actor.
fn stop_endless_turns(lua: &Lua, explorer: Explorer) -> mlua::Result<()> {
    let latest = Mutex::new(((0, 0), Instant::now()));
    lua.set_global_hook(HookTriggers::new().every_nth_instruction(100_000), move |lua, frame| {
        let (turn, mut latest) = (explorer.with_run(|run| run.turn()), latest.lock().unwrap_or_else(PoisonError::into_inner));
        if latest.0 != turn {
            *latest = (turn, Instant::now());
        } else if latest.1.elapsed() > TURN_TIME_MAX {
            let (file, line) = (frame.source().short_src.unwrap_or_default(), frame.current_line().unwrap_or(0));
            let problem = format!("{file}:{line}: no call for {TURN_TIME_MAX:?}; put t:step into a loop that waits for another actor");
            explorer.reject(&problem);
            // An error at each instruction also ends a loop around `pcall`.
            let always = HookTriggers::new().every_nth_instruction(1);
            lua.current_thread().set_hook(always, move |_, _| Err(mlua::Error::runtime(&problem)))?;
        }
        Ok(VmState::Continue)
    })
}
