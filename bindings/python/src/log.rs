//! The queue in which the engine's warnings wait for a thread of Python.

use std::sync::{Arc, Condvar, Mutex};

use plimsoll::limits::LOG_LINES_MAX;
use pyo3::prelude::*;

use crate::call::lock;
use crate::daemon::protect_thread;

/// Lines, each with true for an error.
type Lines = Vec<(bool, String)>;

/// Receives the warnings of this process from its creation on.
#[pyclass(frozen, module = "plimsoll._native")]
pub struct Log(Arc<(Mutex<Lines>, Condvar)>);

#[pymethods]
impl Log {
    #[new]
    fn new() -> Self {
        let log = Self(Arc::default());
        let queue = Arc::clone(&log.0);
        let hook = move |is_error, line: &str| {
            let mut lines = lock(&queue.0);
            if lines.len() < LOG_LINES_MAX {
                lines.push((is_error, line.to_owned()));
                queue.1.notify_one();
            }
        };
        plimsoll_bindings::set_hook(0, Some(Box::new(hook)));
        log
    }

    /// Waits without the GIL until there is something to take.
    fn wait(&self, py: Python<'_>) {
        protect_thread();
        py.detach(|| drop(self.0.1.wait_while(lock(&self.0.0), |lines| lines.is_empty())));
    }

    fn take(&self) -> Lines {
        std::mem::take(&mut lock(&self.0.0))
    }
}
