//! Runs untrusted scripts with limited memory, limited time and no access to the host.
//!
//! A [`Sandbox`] is a separate Lua state with a part of Lua's libraries and the engine's modules.
//! `docs/sandbox.md` describes for script authors what they can use. The following describes how
//! the sandbox enforces its limits.
//!
//! **Time.** There are three levels of protection. Each one handles what the previous one can't stop:
//! 1. A hook checks the clock at every few calls and instructions ([`Interrupt`]). A script that
//!    waits for a store or a timer is stopped at the deadline too.
//! 2. A C or Rust function runs without hooks. So its work is limited by its arguments, or a
//!    replacement checks the clock itself (`guard.lua`, `pattern`). Finalizers also run without
//!    hooks, so scripts can't define them. After a script was stopped, its message handlers and
//!    `__close` metamethods do not run.
//! 3. The script runs on its own thread. If it is still running shortly after its limit, for
//!    example during a long garbage collection, the caller gets an error anyway, and the thread
//!    ends later by itself. So the caller's runtime never waits for a script's computation.
//!
//! **Memory.** Lua refuses to allocate memory beyond the limit. Memory that Rust holds for the
//! script counts towards the limit too (module `memory`).
//!
//! **A script ends when it exceeds a limit.** No `pcall`, `xpcall` or coroutine continues after
//! that, and the sandbox runs no further script.
//!
//! Scripts that run in the same sandbox are not protected from each other, because they share
//! globals and modules. The sandbox does not limit how much a script writes to stores; use
//! permissions and the stores' own size limits for that.

mod environment;
mod pattern;
mod run;
mod strings;

use std::sync::Arc;
use std::time::{Duration, Instant};

use mlua::Lua;
use tokio::runtime::Handle;

use super::interrupt::Interrupt;
use super::{install, memory, script, source_text};
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::limits::{
    SANDBOX_GRACE_MS, SANDBOX_MEMORY_BYTES_DEFAULT, SANDBOX_MEMORY_BYTES_MIN,
    SANDBOX_SOURCE_BYTES_MAX, SANDBOX_TIME_MS_DEFAULT,
};
use crate::core::types::value::Value;
use crate::stores::engine::Plimsoll;

use run::{Convert, LimitErrors, Script, ScriptJob, first_value};

/// Function that receives the printed text.
type PrintFn = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// Limits of a sandbox, and the destination of its printed text.
#[derive(Clone)]
pub struct SandboxOptions {
    memory_bytes: usize,
    time: Duration,
    print: PrintFn,
}

impl Default for SandboxOptions {
    /// Returns the limits [`SANDBOX_MEMORY_BYTES_DEFAULT`] and [`SANDBOX_TIME_MS_DEFAULT`]. Printed
    /// text is discarded.
    fn default() -> Self {
        Self {
            memory_bytes: SANDBOX_MEMORY_BYTES_DEFAULT,
            time: Duration::from_millis(SANDBOX_TIME_MS_DEFAULT),
            print: Arc::new(|_| {}),
        }
    }
}

impl SandboxOptions {
    /// Sets the memory limit of the Lua state in bytes. The minimum is [`SANDBOX_MEMORY_BYTES_MIN`].
    #[must_use]
    pub fn memory_bytes(mut self, memory_bytes: usize) -> Self {
        self.memory_bytes = memory_bytes;
        self
    }

    /// Sets the time limit of one run, including the time that the script waits.
    #[must_use]
    pub fn time(mut self, time: Duration) -> Self {
        self.time = time;
        self
    }

    /// Sets the function that receives printed text. Each call of Lua's `print` calls it once, with
    /// the line and its newline. The function runs on the script's thread, and its time counts
    /// towards the script's time limit.
    #[must_use]
    pub fn print(mut self, print: impl Fn(&[u8]) + Send + Sync + 'static) -> Self {
        self.print = Arc::new(print);
        self
    }
}

/// Lua state for untrusted scripts, with limited memory and time.
///
/// If a script exceeds a limit, it ends, and every later run in the same sandbox returns the same
/// error. Scripts that run in the same sandbox share their globals.
///
/// ```
/// use std::time::Duration;
/// use plimsoll::lua::{Sandbox, SandboxOptions};
/// use plimsoll::{Config, Plimsoll};
///
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// let engine = Plimsoll::open(Config::builtin(".")).await?;
/// let mut sandbox = Sandbox::open(&engine, SandboxOptions::default())?;
/// let sum = sandbox.eval("sum", b"local a, b = ... return a + b", [1.into(), 2.into()]).await?;
/// assert_eq!(sum, Some(3.into()));
///
/// let options = SandboxOptions::default().time(Duration::from_millis(20));
/// let mut sandbox = Sandbox::open(&engine, options)?;
/// let endless = sandbox.run("endless", b"while true do pcall(error) end", []).await;
/// assert!(endless.unwrap_err().message().contains("its time limit of 20ms"));
/// # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
/// ```
pub struct Sandbox {
    /// The Lua state. A script's thread takes it while the script runs, and a stopped script never
    /// gives it back.
    lua: Option<Lua>,
    interrupt: Interrupt,
    time: Duration,
    limit_errors: LimitErrors,
    /// Error that ended the sandbox. Every later run returns it.
    ended_by: Option<Error>,
}

impl Sandbox {
    /// Creates a sandbox with the modules of an engine.
    ///
    /// # Errors
    /// Returns `INVALID` if the memory limit is below [`SANDBOX_MEMORY_BYTES_MIN`] or the time limit is 0.
    pub fn open(engine: &Plimsoll, options: SandboxOptions) -> Result<Self> {
        if options.memory_bytes < SANDBOX_MEMORY_BYTES_MIN {
            let message = format!(
                "a memory limit of {} bytes is too small: the least is {SANDBOX_MEMORY_BYTES_MIN}",
                options.memory_bytes
            );
            return Err(Error::invalid(message).with_detail("limit", SANDBOX_MEMORY_BYTES_MIN));
        }
        if options.time.is_zero() {
            return Err(Error::invalid("a time limit of 0 leaves no time to run a script"));
        }
        let limit_errors = LimitErrors::new(&options);
        let (lua, interrupt) = open_state(engine, &options, &limit_errors).map_err(|error| {
            Error::internal(format!("the state of the sandbox could not be made: {error}"))
        })?;
        Ok(Self { lua: Some(lua), interrupt, time: options.time, limit_errors, ended_by: None })
    }

    /// Runs a script. Error messages contain `name`, and the script receives `arguments` as `...`.
    /// The script fails if it throws an error, or if it returns `nil` and an error.
    ///
    /// Dropping the future stops the script. This function needs a tokio runtime with time enabled.
    ///
    /// # Errors
    /// Returns the script's error, with the stack in `details.stack`. An error of the engine keeps
    /// its kind; any other error has the kind [`ErrorKind::Unknown`]. If the script exceeds a
    /// limit, the error is `TIMEOUT` for time or `INVALID` for memory, with the limit in
    /// `details.limit`, and every later run returns the same error.
    pub async fn run(
        &mut self,
        name: &str,
        source: &[u8],
        arguments: impl IntoIterator<Item = Value>,
    ) -> Result<()> {
        self.execute(name, source, arguments, |_, _| Ok(())).await
    }

    /// Runs a script like [`Sandbox::run`] and returns a copy of its first result, or None if the
    /// result is nil.
    ///
    /// # Errors
    /// Returns the same errors as [`Sandbox::run`], and `INVALID` if a store could not hold the result.
    pub async fn eval(
        &mut self,
        name: &str,
        source: &[u8],
        arguments: impl IntoIterator<Item = Value>,
    ) -> Result<Option<Value>> {
        self.execute(name, source, arguments, first_value).await
    }

    /// Returns the Lua state, or None after a script has exceeded a limit.
    ///
    /// The host can use the state to add its own functions. Time spent in them counts towards the
    /// script's time limit.
    #[must_use]
    pub fn lua(&self) -> Option<&Lua> {
        self.lua.as_ref()
    }

    async fn execute<T: Send + 'static>(
        &mut self,
        name: &str,
        source: &[u8],
        arguments: impl IntoIterator<Item = Value>,
        convert: Convert<T>,
    ) -> Result<T> {
        let runtime = Handle::try_current()
            .map_err(|_| Error::invalid("a sandbox runs scripts inside a tokio runtime only"))?;
        if let Some(error) = &self.ended_by {
            return Err(error.clone());
        }
        let arguments = arguments.into_iter().collect();
        let job = ScriptJob {
            script: Script { name: format!("@{name}"), source: prepare_source(source)?, arguments },
            deadline: Instant::now() + self.time,
            interrupt: self.interrupt.clone(),
            limit_errors: self.limit_errors.clone(),
        };

        // The script runs on a thread of its own, which gets the Lua state and returns it at the end. Without
        // the state, the sandbox runs no further script.
        let Some(lua) = self.lua.take() else { return Err(canceled()) };
        self.interrupt.stop_at(job.deadline, self.limit_errors.time.clone());
        let stop_on_drop = StopOnDrop(&self.interrupt);
        let give_up_at = job.deadline + Duration::from_millis(SANDBOX_GRACE_MS);
        let work = runtime.clone().spawn_blocking(move || {
            let result = runtime.block_on(job.run(&lua, convert));
            (lua, result)
        });

        // A script that can't be stopped keeps its thread, but the caller does not wait for it.
        let result = match tokio::time::timeout_at(give_up_at.into(), work).await {
            Ok(Ok((lua, result))) => {
                if self.interrupt.stopped().is_none() {
                    self.lua = Some(lua);
                }
                result
            }
            Ok(Err(_)) => Err(Error::internal("the thread of the script panicked")),
            Err(_) => Err(self.limit_errors.still_running()),
        };
        // The run has ended. Dropping the guard would stop the sandbox for later runs too.
        std::mem::forget(stop_on_drop);
        if self.lua.is_none() {
            self.ended_by = result.as_ref().err().cloned();
        }
        result
    }
}

/// Guard that stops the script if the future of [`Sandbox::run`] or [`Sandbox::eval`] is dropped early.
struct StopOnDrop<'a>(&'a Interrupt);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.stop(canceled());
    }
}

fn canceled() -> Error {
    Error::new(ErrorKind::Canceled, "the host program stopped the script")
}

fn open_state(
    engine: &Plimsoll,
    options: &SandboxOptions,
    limit_errors: &LimitErrors,
) -> mlua::Result<(Lua, Interrupt)> {
    let lua = environment::new_state()?;
    let interrupt = Interrupt::install(&lua)?;
    script::save_original_xpcall(&lua)?;
    environment::replace_unsafe_functions(&lua, &interrupt, options, limit_errors.memory.clone())?;
    install(&lua, engine)?;
    environment::remove_coroutine_close(&lua)?;
    memory::set_limit(&lua, options.memory_bytes)?;
    Ok((lua, interrupt))
}

/// Checks the size of a script, and strips its byte order mark and `#!` line.
fn prepare_source(source: &[u8]) -> Result<Vec<u8>> {
    if source.len() > SANDBOX_SOURCE_BYTES_MAX {
        return Err(Error::invalid(format!(
            "the script has {} bytes, the limit in a sandbox is {SANDBOX_SOURCE_BYTES_MAX}",
            source.len()
        ))
        .with_detail("limit", SANDBOX_SOURCE_BYTES_MAX)
        .with_detail("actual", source.len()));
    }
    Ok(source_text(source)?.to_vec())
}
