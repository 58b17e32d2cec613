//! Tokio runtime of the blocking API.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use tokio::runtime;

use crate::adapters::fork::{self, Local};
use crate::core::types::error::{Error, Outcome, Result};

const FORKED: &str = "the engine was opened before a fork; open it again in this process";

/// Runtime with one background thread. Clones share it, and it ends with the last clone.
#[derive(Clone)]
pub(super) struct Runtime(Local<Arc<Shared>>);

struct Shared(Option<runtime::Runtime>);

impl Runtime {
    pub(super) fn start() -> Result<Self> {
        fork::watch_forks();
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("plimsoll")
            .enable_all()
            .build()
            .map_err(|error| {
                Error::unavailable(format!("cannot start a thread for the engine: {error}"))
            })?;
        Ok(Self(Local::new(Arc::new(Shared(Some(runtime))))))
    }

    /// Runs a future on the current thread and returns its output.
    ///
    /// # Panics
    /// If it is called from async code, or in a forked child.
    #[track_caller]
    pub(super) fn wait<F: Future>(&self, future: F) -> F::Output {
        assert!(!self.0.is_inherited(), "{FORKED}");
        self.try_wait(async { Ok(future.await) }).expect("the process is the same")
    }

    /// Runs a future like [`Runtime::wait`], but returns an error in a forked child.
    #[track_caller]
    pub(super) fn try_wait<T>(&self, future: impl Future<Output = Result<T>>) -> Result<T> {
        if self.0.is_inherited() {
            let error = Error::invalid(FORKED).with_detail("reason", "forked");
            return Err(error.with_outcome(Outcome::None));
        }
        let runtime = self.0.0.as_ref().expect("only drop takes the runtime");
        let mut future = pin!(future);
        runtime.block_on(poll_fn(|context| as_waiting_thread(|| future.as_mut().poll(context))))
    }
}

/// Runs the poll of a call on a thread that has nothing else to do, so a read may use a socket itself.
pub fn as_waiting_thread<T>(poll: impl FnOnce() -> T) -> T {
    #[cfg(feature = "node")]
    let poll = || crate::network::client::with_one_blocking_read(poll);
    poll()
}

/// Ends the runtime without waiting for its threads. The last clone may be dropped in async code,
/// which must not block.
impl Drop for Shared {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
