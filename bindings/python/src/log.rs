//! The queue in which the engine's warnings wait for the thread that logs them.

use std::sync::{Arc, Condvar, Mutex};

use plimsoll::limits::LOG_LINES_MAX;
use pyo3::prelude::*;

use crate::call::lock;
use crate::daemon::protect_thread;

/// Lines, each with true for an error.
type Lines = Vec<(bool, String)>;

#[derive(Default)]
pub struct Queue {
    lines: Mutex<Lines>,
    has_grown: Condvar,
}

impl Queue {
    /// Waits until there is something to take.
    pub fn wait(&self) {
        drop(self.has_grown.wait_while(lock(&self.lines), |lines| lines.is_empty()));
    }

    pub fn take(&self) -> Lines {
        std::mem::take(&mut lock(&self.lines))
    }
}

/// Receives the warnings of this process from its creation on.
#[pyclass(frozen, module = "plimsoll._native")]
pub struct Log(Arc<Queue>);

impl Log {
    pub fn queue(&self) -> Arc<Queue> {
        Arc::clone(&self.0)
    }
}

#[pymethods]
impl Log {
    #[new]
    fn new() -> Self {
        let log = Self(Arc::default());
        let queue = log.queue();
        let hook = move |is_error, line: &str| {
            let mut lines = lock(&queue.lines);
            if lines.len() < LOG_LINES_MAX {
                lines.push((is_error, line.to_owned()));
                queue.has_grown.notify_one();
            }
        };
        plimsoll_bindings::set_hook(0, Some(Box::new(hook)));
        log
    }

    /// Waits without the GIL until there is something to take.
    fn wait(&self, py: Python<'_>) {
        protect_thread();
        py.detach(|| self.0.wait());
    }

    fn take(&self) -> Lines {
        self.0.take()
    }
}
