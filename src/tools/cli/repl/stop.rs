//! Ctrl-C while a chunk runs: it stops the chunk and not the program.
//!
//! The first press stops the chunk between two instructions of Lua, or while the chunk waits ([`Interrupt`]).
//! This can't stop a loop inside one C function or a read from the terminal. In such a case the second press
//! prints a warning, and the third press ends the program.
//!
//! Before [`ChunkStopper::listen`] is called, Ctrl-C ends the program as usual.

use std::future::{Future, poll_fn};
use std::process::exit;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[cfg(unix)]
use tokio::signal::unix::SignalKind;
use tokio::sync::Notify;

use crate::api::lua::Interrupt;
use crate::core::types::error::{Error, ErrorKind};
use crate::tools::cli::output;

/// Stops the running chunk when the user presses Ctrl-C. Clones control the same chunk.
#[derive(Clone)]
pub struct ChunkStopper(Arc<Inner>);

struct Inner {
    interrupt: Interrupt,
    /// The Lua code that is running, or None while the REPL waits for input.
    running: Mutex<Option<RunningChunk>>,
}

#[derive(Clone, Default)]
struct RunningChunk {
    stop: Arc<Notify>,
    /// True while Lua code executes, false while it awaits an engine call such as a store read.
    is_computing: Arc<AtomicBool>,
    /// Whether the first Ctrl-C found the code computing or waiting. None before any Ctrl-C.
    stopped_while: Option<StoppedWhile>,
    ctrl_c_count: u32,
}

/// State in which Ctrl-C found the running Lua code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoppedWhile {
    /// Lua code was executing, and no engine call was in progress.
    Computing,
    /// Lua code was awaiting an engine call, such as a write. The call may still take effect.
    Waiting,
}

impl ChunkStopper {
    /// Creates a stopper that aborts Lua code through `interrupt`.
    pub fn new(interrupt: Interrupt) -> Self {
        Self(Arc::new(Inner { interrupt, running: Mutex::new(None) }))
    }

    /// Makes Ctrl-C stop the running chunk instead of the program.
    ///
    /// Call this before opening the line editor, which saves and later restores the current
    /// handler.
    pub fn listen(&self) -> std::io::Result<()> {
        #[cfg(unix)]
        let mut ctrl_c = tokio::signal::unix::signal(SignalKind::interrupt())?;
        #[cfg(windows)]
        let mut ctrl_c = tokio::signal::windows::ctrl_c()?;
        let stopper = self.clone();
        tokio::spawn(async move {
            while ctrl_c.recv().await.is_some() {
                stopper.handle_ctrl_c();
            }
        });
        Ok(())
    }

    /// Runs the future of a Lua chunk until it completes, or until the user presses Ctrl-C.
    pub async fn run<T>(&self, chunk: impl Future<Output = T>) -> Result<T, StoppedWhile> {
        let running = RunningChunk::default();
        self.0.interrupt.reset();
        *self.lock_running() = Some(running.clone());

        // A chunk computes while it is polled. Between two polls, it waits for a call of the engine.
        let mut chunk = Box::pin(chunk);
        let observed = poll_fn(|context| {
            running.is_computing.store(true, Ordering::Release);
            let polled = chunk.as_mut().poll(context);
            running.is_computing.store(false, Ordering::Release);
            polled
        });
        // Ctrl-C interrupts a computing chunk from within Lua, and wakes this task if the chunk waits.
        let output = tokio::select! {
            biased;
            result = self.0.interrupt.run(observed) => result.ok(),
            () = running.stop.notified() => None,
        };
        drop(chunk);

        let ended = self.lock_running().take();
        self.0.interrupt.reset();
        let stopped_while = ended.and_then(|chunk| chunk.stopped_while);
        output.ok_or(stopped_while.unwrap_or(StoppedWhile::Computing))
    }

    fn handle_ctrl_c(&self) {
        let mut running = self.lock_running();
        let Some(running) = running.as_mut() else { return };
        running.ctrl_c_count += 1;
        match running.ctrl_c_count {
            1 => {
                let is_computing = running.is_computing.load(Ordering::Acquire);
                running.stopped_while = Some(if is_computing {
                    StoppedWhile::Computing
                } else {
                    StoppedWhile::Waiting
                });
                self.0.interrupt.stop(Error::new(ErrorKind::Canceled, "interrupted"));
                running.stop.notify_one();
            }
            2 => output::warning("the running code does not stop; Ctrl-C once more ends plimsoll"),
            _ => exit(EXIT_BY_CTRL_C),
        }
    }

    fn lock_running(&self) -> MutexGuard<'_, Option<RunningChunk>> {
        self.0.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Exit code that shells report for a program that Ctrl-C ended: 128 plus the signal number.
const EXIT_BY_CTRL_C: i32 = 130;

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::task::Poll;
    use std::time::Duration;

    use super::*;
    use crate::api::lua::call_stoppable;
    use crate::api::lua::mlua::{Lua, Value};

    fn stopper(lua: &Lua) -> ChunkStopper {
        crate::api::lua::install_kv(lua, &namespaces()).unwrap();
        ChunkStopper::new(Interrupt::install(lua).unwrap())
    }

    fn namespaces() -> crate::core::kv_api::Namespaces {
        let memory = crate::core::kv_api::Memory::new();
        let clock = crate::stores::store::WallClock::new();
        crate::core::kv_api::Namespaces::new(Arc::new(memory), Arc::new(clock))
    }

    #[tokio::test]
    async fn stopped_input_is_reported_as_computing_or_waiting() {
        let stopper = stopper(&Lua::new());
        // A chunk computes while it is polled.
        let computing = poll_fn(|_| {
            stopper.handle_ctrl_c();
            Poll::<()>::Pending
        });
        assert_eq!(stopper.run(computing).await, Err(StoppedWhile::Computing));

        let stopper_clone = stopper.clone();
        // The test has a single thread, so this task runs only when the other one waits.
        let press_ctrl_c = async move { stopper_clone.handle_ctrl_c() };
        let waiting = async {
            tokio::spawn(press_ctrl_c);
            pending::<()>().await;
        };
        let stopped = tokio::time::timeout(PATIENCE, stopper.run(waiting)).await;
        assert_eq!(stopped.expect("Ctrl-C stops the waiting chunk"), Err(StoppedWhile::Waiting));
        assert_eq!(stopper.run(async { 7 }).await, Ok(7), "the next chunk runs normally");
    }

    #[tokio::test]
    async fn ctrl_c_without_a_running_input_has_no_effect() {
        let stopper = stopper(&Lua::new());
        stopper.handle_ctrl_c();
        assert_eq!(stopper.run(async { 7 }).await, Ok(7));
    }

    #[tokio::test]
    async fn script_that_catches_all_errors_is_stopped_and_keeps_its_state() {
        let lua = Lua::new();
        let stopper = stopper(&lua);
        let stopper_clone = stopper.clone();
        let press_ctrl_c = lua
            .create_function(move |_, ()| {
                stopper_clone.handle_ctrl_c();
                Ok(())
            })
            .unwrap();
        lua.globals().set("press_ctrl_c", press_ctrl_c).unwrap();

        // This script never ends by itself. It also catches each error that stops the inner loop.
        let script =
            "number = 6; press_ctrl_c(); while true do pcall(function() while true do end end) end";
        let script = lua.load(script).into_function().unwrap();
        let stopped = stopper.run(call_stoppable(&lua, script)).await;
        assert_eq!(stopped.unwrap_err(), StoppedWhile::Computing);

        // The next script can still use the variable.
        let next_script = lua.load("return number * 7").into_function().unwrap();
        let values = stopper.run(call_stoppable(&lua, next_script)).await.unwrap().unwrap();
        assert_eq!(values.front(), Some(&Value::Integer(42)));
    }

    /// Maximum time for Ctrl-C to take effect in a test. Generous, for busy machines.
    const PATIENCE: Duration = Duration::from_secs(60);
}
