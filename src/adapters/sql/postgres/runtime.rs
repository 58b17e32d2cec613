//! Background thread that runs all connections to a PostgreSQL database.
//!
//! The thread has its own tokio runtime. Callers can therefore use any async executor, and connections
//! stay open when the runtime of a caller ends.
//!
//! If a caller drops its future, the thread stops the query: it cancels the statement and closes the
//! connection (see `pool`). An interrupted write is applied completely or not at all.

use std::sync::{Mutex, PoisonError};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::core::types::error::{Error, Result};

/// Thread with a tokio runtime. It starts at first use.
pub(super) struct Background(Mutex<State>);

enum State {
    Idle,
    /// The thread is running, and ends when the sender is dropped.
    Running(
        Handle,
        #[expect(dead_code, reason = "dropping the sender stops the thread")] oneshot::Sender<()>,
    ),
    Closed,
}

impl Background {
    pub(super) fn new() -> Self {
        Self(Mutex::new(State::Idle))
    }

    /// Runs a future on the thread. Returns None if the thread has stopped before the future is finished.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the system can't start the thread.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<Option<T>> {
        let Some(runtime) = self.handle()? else {
            return Ok(None);
        };
        let (mut reply, answer) = oneshot::channel();
        runtime.spawn(async move {
            let result = tokio::select! {
                biased;
                () = reply.closed() => return,
                result = work => result,
            };
            // Sending fails if the caller has gone away, which is harmless.
            let _ = reply.send(result);
        });
        // Without a result, the thread has stopped before the work was finished.
        Ok(answer.await.ok())
    }

    /// Starts a task on the thread. Does nothing if the thread has been stopped.
    ///
    /// # Errors
    /// The same as for [`Background::run`].
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Result<()> {
        if let Some(runtime) = self.handle()? {
            runtime.spawn(task);
        }
        Ok(())
    }

    /// Stops the thread and all its tasks.
    pub(super) fn stop(&self) {
        *self.state() = State::Closed;
    }

    /// Returns true if the thread has been stopped.
    pub(super) fn is_stopped(&self) -> bool {
        matches!(*self.state(), State::Closed)
    }

    /// Returns the runtime and starts the thread if necessary. Returns None if the thread has been stopped.
    fn handle(&self) -> Result<Option<Handle>> {
        let mut state = self.state();
        if let State::Idle = *state {
            *state = start()?;
        }
        Ok(match &*state {
            State::Running(handle, _) => Some(handle.clone()),
            State::Idle | State::Closed => None,
        })
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn start() -> Result<State> {
    let no_thread = |error| Error::unavailable(format!("no thread for the connections: {error}"));
    let runtime = Builder::new_current_thread().enable_all().build().map_err(no_thread)?;
    let handle = runtime.handle().clone();
    let (stop, stopped) = oneshot::channel();
    std::thread::Builder::new()
        .name("plimsoll-postgres".to_owned())
        .spawn(move || {
            // The receiver returns an error when the sender is dropped, which is the signal to stop.
            let _ = runtime.block_on(stopped);
            // An ordinary shutdown would wait for host names that are still being resolved.
            runtime.shutdown_background();
        })
        .map_err(no_thread)?;
    Ok(State::Running(handle, stop))
}
