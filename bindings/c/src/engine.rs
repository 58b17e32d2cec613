//! Opens and closes an engine.
//!
//! A new thread that blocks signals opens the engine, and all threads of the engine inherit its mask.
//! So a write to a broken socket raises no SIGPIPE in a program that has not ignored it, and the
//! program's handlers run only on its own threads.

use std::mem::MaybeUninit;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use plimsoll::error::{Error, Result};
use plimsoll_bindings::{Engine, Source, block_signals};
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
    open(&options, engine, || {
        Ok(path.optional("path")?.map_or(Source::Builtin, |it| Source::File(it.into())))
    })
}

/// Opens a data folder without a configuration. Each name, such as "jobs", is a Raft store.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_open_folder(
    folder: Text,
    options: Options,
    engine: Option<&mut MaybeUninit<*mut plimsoll_engine_t>>,
) -> *mut plimsoll_error_t {
    open(&options, engine, || Ok(Source::Folder(folder.required("folder")?.into())))
}

/// Opens the engine of a configuration in JSON or YAML. Its paths start at the working directory.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_open_text(
    config: Text,
    options: Options,
    engine: Option<&mut MaybeUninit<*mut plimsoll_engine_t>>,
) -> *mut plimsoll_error_t {
    open(&options, engine, || Ok(Source::Text(config.required("config")?.into())))
}

/// Opens a client of the cluster at `addresses`, such as "a:7947,b:7947". Each name is a Raft store.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_connect(
    addresses: Text,
    secret_file: Text,
    options: Options,
    engine: Option<&mut MaybeUninit<*mut plimsoll_engine_t>>,
) -> *mut plimsoll_error_t {
    open(&options, engine, || {
        Ok(Source::Cluster(
            addresses.required("addresses")?.into(),
            secret_file.required("secret_file")?.into(),
        ))
    })
}

fn open(
    options: &Options,
    engine: Option<&mut MaybeUninit<*mut plimsoll_engine_t>>,
    source: impl FnOnce() -> Result<Source>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|_| {
        let slot = Slot::required(engine)?;
        let engine = open_on_thread(source()?, options.read(&[])?.canceled()?.check()?)?;
        slot.fill(|_| engine);
        Ok(())
    })
}

fn open_on_thread(source: Source, cancellation: Canceled) -> Result<plimsoll_engine_t> {
    let (sender, receiver) = oneshot::channel();
    let thread = thread::Builder::new().name("plimsoll-open".into()).spawn(move || {
        block_signals();
        let _threads = Threads::keep();
        let engine = source.load().and_then(plimsoll_bindings::open);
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
