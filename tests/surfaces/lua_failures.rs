//! Tries each Lua call with each of its options against each kind of error. `lua_failures.lua` has the calls.

use std::sync::Arc;

use async_trait::async_trait;
use plimsoll::entry::{
    Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read, ReadPurpose, Version,
};
use plimsoll::error::{Error, ErrorKind, Outcome, Result};
use plimsoll::kv::SessionStamp;
use plimsoll::kv_api::Namespaces;
use plimsoll::lua::mlua::{AnyUserData, Function, Table};
use plimsoll::lua::{error_value, handle_value, install_kv};
use plimsoll::policy::Rights;
use plimsoll::store::{
    Backend, ChangeSource, Info, MemoryOptions, MemoryStore, NextChange, RawWallClock,
    ResolvedWrite, Store, StoreBackend, StoreHandle, Watch, WatchQuery,
};
use plimsoll::value::Value;

use crate::support::host::{Host, KINDS, MEMORY};

/// A Raft store whose calls all fail with one error. A watch of the prefix `later` opens first.
#[derive(Clone)]
struct Failing {
    error: Error,
    /// True if a call suspends its script before it fails, which takes another path through the glue.
    waits: bool,
}

impl Failing {
    async fn fail<T>(&self) -> Result<T> {
        if self.waits {
            tokio::task::yield_now().await;
        }
        Err(self.error.clone())
    }
}

#[async_trait]
impl Store for Failing {
    fn info(&self) -> Info {
        let mut info = MemoryStore::open(MemoryOptions::default()).info();
        info.backend = Backend::KvRaft;
        info
    }

    async fn read(&self, _: &Key, _: ReadPurpose) -> Result<Read<Option<Entry>>> {
        self.fail().await
    }

    async fn put(&self, _: Key, _: Value, _: PutOptions) -> Result<Entry> {
        self.fail().await
    }

    async fn delete(&self, _: &Key, _: Option<Version>) -> Result<bool> {
        self.fail().await
    }

    async fn read_page(&self, _: &ListQuery, _: &Rights) -> Result<Read<Page>> {
        self.fail().await
    }

    async fn transact(
        &self,
        _: Option<SessionStamp>,
        _: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        self.fail().await
    }

    async fn watch(&self, query: &WatchQuery, _: &Rights) -> Result<Watch> {
        if query.prefix == b"later" { Ok(Watch::new(self.clone())) } else { self.fail().await }
    }

    async fn resolve(&self, _: &str, _: &Rights) -> Result<ResolvedWrite> {
        self.fail().await
    }
}

impl ChangeSource for Failing {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(self.fail())
    }
}

/// Returns a function of `lua_failures.lua`.
fn check(host: &Host, name: &str) -> Function {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/surfaces/lua_failures.lua");
    let source = std::fs::read_to_string(path).unwrap();
    let checks: Table = host.lua.load(source).set_name("=lua_failures.lua").eval().unwrap();
    checks.get(name).unwrap()
}

/// The clock is paused, because some calls try again until their time is over.
#[tokio::test(start_paused = true)]
async fn each_call_reports_each_kind_of_error_of_its_store() {
    let host = Host::new(MEMORY).await;
    let in_doubt =
        Error::timeout("late").with_outcome(Outcome::Unknown).with_detail("operation", "1");
    host.lua.globals().set("in_doubt", error_value(&host.lua, in_doubt).unwrap()).unwrap();
    for kind in ErrorKind::ALL {
        let bare = Error::new(kind, "the store fails");
        let with_reason = bare.clone().with_detail("reason", "test");
        let with_position = bare.clone().with_detail("position", "7");
        for error in [bare, with_reason, with_position] {
            for waits in [false, true] {
                let store = Failing { error: error.clone(), waits };
                let handle = StoreHandle::new("app:failing", Arc::new(store));
                let namespaces =
                    Namespaces::new(StoreBackend::new(handle.clone()), Arc::new(RawWallClock));
                install_kv(&host.lua, &namespaces).unwrap();
                let store = handle_value(&host.lua, handle).unwrap();
                let expected = error_value(&host.lua, error.clone()).unwrap();
                let problems: String =
                    check(&host, "failing").call_async((store, expected)).await.unwrap();
                assert!(problems.is_empty(), "{error:?}, waits: {waits}\n{problems}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_reports_the_errors_of_each_kind_of_store() {
    for kind in KINDS {
        let host = Host::new(*kind).await;
        let cache: AnyUserData = host.lua.globals().get("cache").unwrap();
        let methods: Table = cache.metatable().unwrap().get("__index").unwrap();
        let problems: String = check(&host, "real").call_async(methods).await.unwrap();
        assert!(problems.is_empty(), "{}\n{problems}", kind.backend);
        host.engine.close().await;
    }
}
