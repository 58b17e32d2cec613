//! Keeps the engine harmless in the master of uWSGI, which forks and reloads without telling Python.
//!
//! 1. A worker inherits the state of the GIL. If another thread held or wanted the GIL at the fork, the worker waits for
//!    that thread for ever. So the master's warnings go to standard error, from a thread that Python does not know.
//! 2. A reload closes all file descriptors, and then replaces the program. For the node this is a crash, which it is built
//!    to survive. But its threads run on for a moment, and would report the closed files as panics and as a failed disk.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::{panic, process, thread};

use pyo3::prelude::*;

use crate::log::Log;
use crate::signals::starting_threads;

/// Starts to print the lines of a log. Call it once, before the first engine opens.
#[pyfunction]
pub fn prepare_uwsgi_master(log: &Log) -> PyResult<()> {
    // A reload closes the descriptors in their order, so this one goes before those of an engine.
    let witness: &'static File = Box::leak(Box::new(File::open("/dev/null")?));
    let master = process::id();
    let is_reloading = move || {
        let is_open = witness.metadata().is_ok_and(|file| file.file_type().is_char_device());
        !is_open && process::id() == master
    };

    let report_panic = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        // The thread must not unwind either: its destructors would close descriptors whose numbers are free again.
        while is_reloading() {
            thread::park();
        }
        report_panic(panic);
    }));

    let queue = log.queue();
    let print_lines = move || {
        loop {
            queue.wait();
            if is_reloading() {
                return;
            }
            for (is_error, line) in queue.take() {
                _ = print(is_error, &line);
            }
        }
    };
    starting_threads(|| thread::Builder::new().name("plimsoll-log".into()).spawn(print_lines))?;
    Ok(())
}

fn print(is_error: bool, line: &str) -> io::Result<()> {
    let level = if is_error { "error" } else { "warning" };
    // `Stderr` has a mutex, which a worker could inherit while it is locked.
    let mut stream = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    stream.write_all(format!("{level}: {line}\n").as_bytes())
}
