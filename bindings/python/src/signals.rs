//! Keeps the signal handlers of uWSGI off the threads of this package.
//!
//! The kernel may run a handler on any thread that has not blocked its signal. Python's handlers only set a flag, but those of
//! uWSGI call `exit`, which takes the GIL and closes the engines. On one of our threads, that would wait for ever.
//!
//! A thread inherits the mask of the one that starts it. Any poll of a call may start one, such as a reader of SQLite. Changing
//! the mask twice takes as long as a read from a memory store, so only uWSGI's processes do it.

use std::sync::atomic::{AtomicBool, Ordering};

use pyo3::prelude::*;

use crate::daemon::protect_thread;

static IS_UWSGI: AtomicBool = AtomicBool::new(false);

/// Makes all later threads of this package block signals, also those of a forked child.
#[pyfunction]
pub fn note_uwsgi() {
    IS_UWSGI.store(true, Ordering::Relaxed);
}

/// Runs work that may start threads of this package.
pub fn starting_threads<T>(work: impl FnOnce() -> T) -> T {
    if IS_UWSGI.load(Ordering::Relaxed) { plimsoll_bindings::without_signals(work) } else { work() }
}

/// Calls a function of Python that starts a thread of this package.
#[pyfunction]
pub fn start_thread(start: &Bound<'_, PyAny>) -> PyResult<()> {
    protect_thread();
    starting_threads(|| start.call0()).map(drop)
}
