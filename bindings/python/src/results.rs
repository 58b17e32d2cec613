//! Builds the results and exceptions that `_types.py` and `_errors.py` define.

use std::sync::OnceLock;
use std::thread::{self, ThreadId};

use plimsoll::entry::{Change, Entry, Page, Read, Version};
use plimsoll::error::{Error, Result};
use plimsoll::store::Info;
use pyo3::exceptions::PySystemExit;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

use crate::daemon::protect_thread;
use crate::value::to_python;

/// Thread that closes the engines because the interpreter exits.
static EXITING_THREAD: OnceLock<ThreadId> = OnceLock::new();

/// Turns later errors of all other threads into `SystemExit`, which ends a daemon thread without a traceback.
#[pyfunction]
pub fn begin_exit() {
    _ = EXITING_THREAD.set(thread::current().id());
}

/// Converts the error of a result to an exception.
pub trait OrRaise<T> {
    fn or_raise(self) -> PyResult<T>;
}

impl<T> OrRaise<T> for Result<T> {
    fn or_raise(self) -> PyResult<T> {
        self.map_err(|error| raise(&error))
    }
}

/// Returns the exception to raise for an error. The thread must be one of Python's.
pub fn raise(failure: &Error) -> PyErr {
    if EXITING_THREAD.get().is_some_and(|exiting| *exiting != thread::current().id()) {
        return PySystemExit::new_err(());
    }
    Python::attach(|py| match error(py, failure) {
        // Unlike `from_value`, this keeps an exception that is under way as the `__context__`.
        Ok(exception) => PyErr::from_type(exception.bind(py).get_type(), exception),
        Err(other) => other,
    })
}

fn types(py: Python<'_>) -> PyResult<&Py<PyModule>> {
    static TYPES: PyOnceLock<Py<PyModule>> = PyOnceLock::new();
    module(py, &TYPES, "plimsoll._types")
}

/// Imports outside of the cell's lock, because another thread can fork during an import.
fn module<'a>(
    py: Python<'_>,
    cell: &'a PyOnceLock<Py<PyModule>>,
    name: &str,
) -> PyResult<&'a Py<PyModule>> {
    if cell.get(py).is_none() {
        _ = cell.set(py, py.import(name)?.unbind());
    }
    Ok(cell.get(py).expect("the cell was just set"))
}

pub fn error(py: Python<'_>, error: &Error) -> PyResult<Py<PyAny>> {
    static ERRORS: PyOnceLock<Py<PyModule>> = PyOnceLock::new();
    protect_thread();
    let details = PyDict::new(py);
    for (name, value) in error.details() {
        details.set_item(name, to_python(py, value)?)?;
    }
    let arguments = (error.kind().as_str(), error.message(), error.retryable(), details);
    module(py, &ERRORS, "plimsoll._errors")?.call_method1(py, "error_of_kind", arguments)
}

pub fn entry(py: Python<'_>, entry: &Entry, position: Option<Version>) -> PyResult<Py<PyAny>> {
    let fields = (
        entry.key.as_str(),
        to_python(py, &entry.value)?,
        entry.version.to_string(),
        entry.expires_at.map(|at| at.0 as f64 / 1000.0),
        position.map(|version| version.to_string()),
    );
    types(py)?.call_method1(py, "Entry", fields)
}

pub fn page(py: Python<'_>, read: &Read<Page>) -> PyResult<Py<PyAny>> {
    let Page { items, cursor, has_more } = &read.found;
    let items = items.iter().map(|item| entry(py, item, None));
    let position = read.position.map(|version| version.to_string());
    let fields = (items.collect::<PyResult<Vec<_>>>()?, cursor, has_more, position);
    types(py)?.call_method1(py, "Page", fields)
}

pub fn change(py: Python<'_>, change: &Change) -> PyResult<Py<PyAny>> {
    protect_thread();
    let events = change.events.iter().map(|event| {
        let new = event.entry.as_ref().map(|new| entry(py, new, None)).transpose()?;
        types(py)?.call_method1(py, "Event", (event.kind.as_str(), event.key.as_str(), new))
    });
    let fields = (change.revision.to_string(), events.collect::<PyResult<Vec<_>>>()?);
    types(py)?.call_method1(py, "Change", fields)
}

pub fn info(py: Python<'_>, info: &Info) -> PyResult<Py<PyAny>> {
    protect_thread();
    let capabilities = PyDict::new(py);
    for (name, is_supported) in info.capabilities() {
        capabilities.set_item(name, is_supported)?;
    }
    let fields = (&info.id, info.backend.as_str(), info.consistency.as_str());
    types(py)?.call_method(py, "Info", fields, Some(&capabilities))
}
