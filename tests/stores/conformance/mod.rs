//! Tests the contract of stores on every kind.
//!
//! Each test checks one guarantee and names the kind that violates it. The tests take the supported
//! features of a kind from its `info()`. A store must reject calls of all other features.

mod conditions;
pub mod documents;
mod entries;
mod errors;
mod handles;
mod listing;
mod positions;
mod transactions;
mod values;
mod watching;

use std::sync::Arc;

use crate::helpers::kinds::{Fixture, ID, Kind};
use crate::server::grpc_client::{GrpcStore, connect};
use crate::server::http_client::{Http, HttpStore};
use crate::server::on_free_port;
use plimsoll::clock::{Clock as _, UnixMillis};
use plimsoll::entry::{Condition, Entry, Key, Operation, PutOptions, Ttl, Version};
use plimsoll::error::{Error, ErrorKind, Outcome, Result};
use plimsoll::server::Server;
use plimsoll::store::{Info, StoreHandle};
use plimsoll::value::Value;

/// Every kind that needs no outside server, those of a cluster also through a client.
const KINDS: &[Kind] = &[
    Kind::Memory,
    #[cfg(feature = "sql")]
    Kind::Sqlite,
    #[cfg(feature = "sql")]
    Kind::VersionedSqlite,
    #[cfg(feature = "node")]
    Kind::Raft,
    #[cfg(feature = "node")]
    Kind::RaftClient,
    #[cfg(feature = "node")]
    Kind::Crdt,
    #[cfg(feature = "node")]
    Kind::DurableCrdt,
    #[cfg(feature = "node")]
    Kind::CrdtClient,
    #[cfg(feature = "node")]
    Kind::DurableCrdtClient,
];

/// Kinds that are also tested through both APIs of a server.
const SERVED_KINDS: [Kind; 5] =
    [Kind::Memory, Kind::Sqlite, Kind::VersionedSqlite, Kind::Raft, Kind::Crdt];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Api {
    Grpc,
    Http,
}

/// Variable that makes the tests of this module run on PostgreSQL instead of [`KINDS`].
#[cfg(unix)]
const ON_POSTGRES: &str = "PLIMSOLL_TEST_ON_POSTGRES";

fn kinds() -> impl Iterator<Item = Kind> {
    #[cfg(unix)]
    if std::env::var_os(ON_POSTGRES).is_some() {
        return [Kind::Postgres, Kind::VersionedPostgres].iter().copied();
    }
    KINDS.iter().copied()
}

/// Stores on which a case with much data runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sample {
    /// Each backend and each protocol once. A client's calls also pass through its node.
    Few,
    All,
}

impl Sample {
    fn kinds(self) -> impl Iterator<Item = Kind> {
        let similar = [Kind::Raft, Kind::Crdt, Kind::DurableCrdt, Kind::DurableCrdtClient];
        kinds().filter(move |kind| self == Self::All || !similar.contains(kind))
    }
}

/// Runs all other tests of this module in a second process, so that no list of them can miss one.
#[cfg(unix)]
#[test]
#[ignore = "needs PostgreSQL"]
fn postgres_store_keeps_the_whole_contract() {
    use crate::support::program::finish;

    let mut tests = std::process::Command::new(std::env::current_exe().unwrap());
    let ran = finish(tests.args(["conformance::", "--show-output"]).env(ON_POSTGRES, "1"), b"");
    assert!(ran.code == 0 && ran.stdout.contains("\nPostgres\n"), "{}{}", ran.stdout, ran.stderr);
}

/// A new store, what it claims, and a handle on it.
struct Store {
    fixture: Fixture,
    handle: StoreHandle,
    info: Info,
    /// Server through which `handle` reaches the store, if any.
    server: Option<(Api, Server)>,
}

impl std::ops::Deref for Store {
    type Target = StoreHandle;

    fn deref(&self) -> &StoreHandle {
        &self.handle
    }
}

impl Store {
    async fn open(kind: Kind, max_size: u64) -> Self {
        let fixture = Fixture::open(kind, max_size).await;
        let handle = fixture.acquire();
        let info = handle.info().unwrap();
        Self { fixture, handle, info, server: None }
    }

    /// Returns the same store with a handle that sends each call through a server.
    async fn through(self, api: Api) -> Self {
        let server = Server::start_with_store(self.handle, &on_free_port()).await.unwrap();
        let remote: Arc<dyn plimsoll::store::Store> = match api {
            Api::Grpc => Arc::new(
                GrpcStore::open(connect(server.address()).await.unwrap(), ID).await.unwrap(),
            ),
            Api::Http => Arc::new(HttpStore::open(Http::new(server.address()), ID).await),
        };
        assert_eq!(remote.info(), Info { synchronous: None, ..self.info.clone() });
        Self { handle: StoreHandle::new(ID, remote), server: Some((api, server)), ..self }
    }

    /// Returns false for a prefix or cursor that gRPC cannot send, because it is not UTF-8.
    fn accepts(&self, bytes: &[u8]) -> bool {
        !matches!(self.server, Some((Api::Grpc, _))) || str::from_utf8(bytes).is_ok()
    }

    /// Writes a key without ado.
    async fn write(&self, key: &str, value: impl Into<Value>) -> Entry {
        self.put(key, value, PutOptions::default()).await.unwrap()
    }

    /// Writes a key that expires.
    async fn write_for(&self, key: &str, ttl_ms: u64) -> Entry {
        let options = PutOptions { ttl: ttl(ttl_ms), ..PutOptions::default() };
        self.put(key, 1, options).await.unwrap()
    }

    /// Writes a key under a condition.
    async fn write_if(&self, key: &str, condition: Condition) -> Result<Entry> {
        self.put(key, 1, PutOptions { ttl: None, condition }).await
    }

    fn pass(&self, milliseconds: u64) {
        self.fixture.clock.advance_ms(milliseconds);
    }

    fn now(&self) -> UnixMillis {
        self.fixture.clock.now()
    }

    /// All keys, page by page.
    async fn keys(&self) -> Vec<String> {
        let page = self.list(&plimsoll::entry::ListQuery::new()).await.unwrap();
        assert!(!page.has_more, "few enough for one page");
        page.items.iter().map(|entry| entry.key.to_string()).collect()
    }
}

/// Runs a case on a new store of every kind, directly and through a server.
async fn for_every_kind(case: impl AsyncFn(&Store)) {
    for_kinds(Sample::All, case).await;
}

async fn for_kinds(sample: Sample, case: impl AsyncFn(&Store)) {
    for kind in sample.kinds() {
        println!("{kind:?}");
        case(&Store::open(kind, 0).await).await;
    }
    let served = if sample == Sample::All { &SERVED_KINDS[..] } else { &[Kind::Memory] };
    for kind in kinds().filter(|kind| served.contains(kind)) {
        for api in [Api::Grpc, Api::Http] {
            println!("{kind:?} through {api:?}");
            case(&Store::open(kind, 0).await.through(api).await).await;
        }
    }
}

/// That a write was refused, with a kind, and wrote nothing.
#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T>, kind: ErrorKind) -> Error {
    let error = result.unwrap_err();
    assert_eq!(error.kind(), kind, "{error:?}");
    assert_eq!(error.outcome(), Some(Outcome::None), "{error:?}");
    error
}

fn ttl(milliseconds: u64) -> Option<Ttl> {
    Ttl::from_ms(milliseconds).unwrap()
}

fn put(key: &str, condition: Condition) -> Operation {
    let options = PutOptions { ttl: None, condition };
    Operation::Put { key: Key::new(key).unwrap(), value: Value::from(1), options }
}

fn delete(key: &str, if_version: Option<Version>) -> Operation {
    Operation::Delete { key: Key::new(key).unwrap(), if_version }
}

fn check(key: &str, condition: Condition) -> Operation {
    Operation::Check { key: Key::new(key).unwrap(), condition }
}
