//! The module `plimsoll._native`, on which the Python code in `src/plimsoll/` builds its two APIs.
//!
//! Each operation converts its arguments and returns a [`call::Call`], for which Python waits either
//! by blocking or in an event loop.
//!
//! **Invariant:** no thread of the engine takes the GIL or owns a Python object. Python code therefore
//! can't delay the renewal of a lock, and the interpreter can exit or fork at any time.

mod call;
mod daemon;
mod engine;
mod explore;
mod intercept;
mod log;
mod results;
mod signals;
mod store;
#[cfg(unix)]
mod uwsgi;
mod value;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use crate::call::{Call, Inbox};
    #[pymodule_export]
    use crate::engine::{Config, Engine, Lock, Watch};
    #[pymodule_export]
    use crate::explore::Explorer;
    #[pymodule_export]
    use crate::intercept::intercept;
    #[pymodule_export]
    use crate::log::Log;
    #[pymodule_export]
    use crate::results::begin_exit;
    #[pymodule_export]
    use crate::signals::{note_uwsgi, start_thread};
    #[pymodule_export]
    use crate::store::{Store, Update};
    #[cfg(unix)]
    #[pymodule_export]
    use crate::uwsgi::prepare_uwsgi_master;
    #[pymodule_export]
    const IGNORED_CONFIG: &str = plimsoll_bindings::IGNORED_CONFIG;
}
