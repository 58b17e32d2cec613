//! Tests a program with the blocking API that forks.
#![allow(unsafe_code)]

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};

use plimsoll::Config;
use plimsoll::blocking::Plimsoll;
use plimsoll::config::LoadOptions;
use plimsoll::storage_fs::FsDisk;
use plimsoll::store::{LockOptions, WatchQuery};
use tempfile::TempDir;

use crate::support::processes::{PATIENCE, Processes};

/// Forked child. Each `take_turn` lets the other process run until its own `take_turn`.
struct Other(UnixStream);

impl Other {
    /// Forks, and returns after the child's first turn.
    fn fork(child: impl FnOnce(&mut Self)) -> Self {
        let (ours, theirs) = UnixStream::pair().unwrap();
        // SAFETY: the child ends with `_exit`, and never returns to the test harness.
        if unsafe { libc::fork() } == 0 {
            drop(ours);
            let mut parent = Self(theirs);
            if catch_unwind(AssertUnwindSafe(|| child(&mut parent))).is_ok() {
                _ = parent.0.write_all(b".");
            }
            unsafe { libc::_exit(0) };
        }
        drop(theirs);
        let mut child = Self(ours);
        child.wait();
        child
    }

    fn take_turn(&mut self) {
        self.0.write_all(b".").unwrap();
        self.wait();
    }

    fn wait(&mut self) {
        self.0.set_read_timeout(Some(PATIENCE)).unwrap();
        self.0.read_exact(&mut [0]).expect("the other process has failed, or hangs");
    }
}

#[test]
pub fn child_gets_errors_and_leaves_the_lock_to_its_parent() {
    let folder = TempDir::new().unwrap();
    let engine = Plimsoll::open(Config::builtin(folder.path())).unwrap();
    let jobs = engine.store("app:deployments").unwrap();
    let mut lock = Some(jobs.lock("nightly", LockOptions::default()).unwrap());
    let mut watch = jobs.watch(&WatchQuery::default()).unwrap();
    Other::fork(|_| {
        assert!(engine.is_inherited());
        let lock = lock.take().unwrap();
        for error in [
            jobs.set("k", 1, None).unwrap_err(),
            engine.store("app:cache").unwrap_err(),
            watch.next(None).unwrap_err(),
            lock.release().unwrap_err(),
        ] {
            assert_eq!(error.detail("reason"), Some(&"forked".into()));
        }
        assert!(!lock.is_held());
        drop(lock);
        engine.close();

        let engine = Plimsoll::open(Config::builtin(folder.path())).unwrap();
        engine.store("app:deployments").unwrap().set("child", 1, None).unwrap();
    });
    assert!(jobs.has("child").unwrap());
    lock.unwrap().release().unwrap();
}

#[test]
fn child_holds_neither_the_folder_nor_the_ports() {
    let processes = Processes::made();
    let file = processes.folder.path().join("c/n1/plimsoll.yaml");
    let engine = Plimsoll::open(Config::load(file, LoadOptions::default()).unwrap()).unwrap();
    engine.store("app:deployments").unwrap();
    let mut child = Other::fork(Other::take_turn);

    engine.close();
    FsDisk::open(&engine.config().cluster().unwrap().raft.data_dir.join("_sys/raft")).unwrap();
    TcpListener::bind(processes.client_address(0)).unwrap();
    child.take_turn();
}

#[test]
fn sqlite_writes_of_a_child_outlast_the_close_of_its_parent() {
    let folder = TempDir::new().unwrap();
    let open = || Plimsoll::open(Config::builtin(folder.path())).unwrap();
    let engine = open();
    let records = engine.store("app:records").unwrap();
    records.set("parent", 1, None).unwrap();
    assert!(records.has("parent").unwrap());
    let mut child = Other::fork(|parent| {
        let records = open().store("app:records").unwrap();
        records.set("before", 1, None).unwrap();
        parent.take_turn();
        records.set("after", 1, None).unwrap();
        std::mem::forget(records);
    });

    // The last connection removes the write-ahead log. Only its locks show that the child has one.
    records.set("parent", 2, None).unwrap();
    engine.close();
    child.take_turn();
    let page = open().store("app:records").unwrap().list(&Default::default()).unwrap();
    let keys: Vec<_> = page.items.iter().map(|entry| entry.key.as_str()).collect();
    assert_eq!(keys, ["after", "before", "parent"]);
}
