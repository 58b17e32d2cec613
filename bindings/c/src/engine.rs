//! Opens and closes an engine.
//!
//! A new thread that blocks signals opens the engine, and all threads of the engine inherit its mask.
//! So a write to a broken socket raises no SIGPIPE in a program that has not ignored it, and the
//! program's handlers run only on its own threads.

use std::mem::MaybeUninit;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, ptr, thread};

use plimsoll::error::{Error, Result};
use plimsoll_bindings::{Engine, load_config};
use tokio::sync::oneshot;

use crate::call::{Call, Canceled, canceled, or_default, panicked, wait};
use crate::error::plimsoll_error_t;
use crate::input::{Options, Text};
use crate::memory::Slot;

/// Stores of a configuration, and the threads that serve them.
pub struct plimsoll_engine_t {
    pub engine: Engine,
    _threads: Threads,
}

impl Drop for plimsoll_engine_t {
    fn drop(&mut self) {
        plimsoll_close(Some(self));
    }
}

/// Opens the engine of a configuration file or folder.
///
/// If `path` is NULL, the engine has the stores "app:cache" (memory), "app:records" (SQLite),
/// "app:deployments" (Raft) and "app:sessions" (CRDT), with their data in "./.plimsoll".
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_open(
    path: Text,
    options: Options,
    engine: Option<&mut MaybeUninit<*mut plimsoll_engine_t>>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|_| {
        let slot = Slot::required(engine)?;
        let path = path.optional("path")?.map(PathBuf::from);
        let engine = open(path, options.read(&[])?.canceled()?.check()?)?;
        slot.fill(|_| engine);
        Ok(())
    })
}

fn open(path: Option<PathBuf>, cancellation: Canceled) -> Result<plimsoll_engine_t> {
    let (sender, receiver) = oneshot::channel();
    let thread = thread::Builder::new().name("plimsoll-open".into()).spawn(move || {
        block_signals();
        let _threads = Threads::keep();
        let engine = load_config(path.as_deref()).and_then(plimsoll_bindings::open);
        // If the caller has given up, this drops the engine, which closes it.
        _ = sender.send(engine.map(|engine| plimsoll_engine_t { engine, _threads }));
    });
    let thread = thread.map_err(|error| {
        Error::unavailable(format!("cannot start a thread for the engine: {error}"))
    })?;
    let result = wait(cancellation.or(receiver)).ok_or_else(canceled)?;
    thread.join().map_err(|panic| panicked(&*panic))?;
    result.expect("a thread that does not panic sends its result")
}

/// Blocks all signals in this thread, except those of its own faults.
fn block_signals() {
    let mut signals = MaybeUninit::uninit();
    // SAFETY: `sigfillset` initializes the set before the other functions read it.
    unsafe {
        libc::sigfillset(signals.as_mut_ptr());
        for fault in [libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGSEGV, libc::SIGSYS] {
            libc::sigdelset(signals.as_mut_ptr(), fault);
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), ptr::null_mut());
    }
}

/// Closes the stores, stops the node, and ends the waits for locks and watches.
///
/// Other threads may still use the engine and its objects. Closing again has no effect. A lock that
/// is still held keeps its entry until that expires, so release it first.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_close(engine: Option<&plimsoll_engine_t>) {
    let Some(engine) = engine else { return };
    or_default(|| {
        // This fails in a forked child, which must leave the engine to its parent.
        _ = Call::Read.run(&engine.engine, Canceled::default(), |engine| async move {
            engine.close().await;
            Ok(())
        });
    });
}

/// Last member of each object that keeps an engine's threads. The last one in the process waits for
/// their end, so that a leak checker finds none of their memory at the exit of the program.
///
/// The runtime detaches its threads, so they can't be joined. Without `/proc`, there is no wait.
pub struct Threads(());

static KEEPERS: AtomicUsize = AtomicUsize::new(0);

impl Threads {
    pub fn keep() -> Self {
        KEEPERS.fetch_add(1, Ordering::SeqCst);
        Self(())
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // The kernel keeps 15 bytes of a name.
        let has_our_name = |task: PathBuf| {
            let name = fs::read_to_string(task.join("comm")).unwrap_or_default();
            matches!(name.trim_end(), "plimsoll" | "plimsoll-postgr" | "plimsoll-sqlite")
        };
        // The threads of a program inherit its name.
        if KEEPERS.fetch_sub(1, Ordering::SeqCst) > 1 || has_our_name("/proc/self".into()) {
            return;
        }
        let deadline = Instant::now() + Duration::from_secs(5);
        while KEEPERS.load(Ordering::SeqCst) == 0
            && Instant::now() < deadline
            && let Ok(tasks) = fs::read_dir("/proc/self/task")
            && tasks.flatten().any(|task| has_our_name(task.path()))
        {
            thread::sleep(Duration::from_millis(1));
        }
    }
}
