//! Tests that no answer invites a gRPC client to repeat a write of unknown outcome.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use plimsoll::entry::{
    Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read, ReadPurpose, Version,
};
use plimsoll::error::{Error, ErrorKind, Outcome, Result};
use plimsoll::kv::{SessionId, SessionStamp};
use plimsoll::limits::SERVER_IDLE_MS_MAX;
use plimsoll::policy::Rights;
use plimsoll::server::Server;
use plimsoll::server::proto::{self, error, operation, value::Scalar};
use plimsoll::store::{Info, MemoryOptions, MemoryStore, Store, StoreHandle};
use plimsoll::value::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tonic::{Code, Status};

use super::grpc_client::{GrpcClient, connect, details};
use super::http_client::Http;
use super::limits::skip_ms;
use super::{Served, on_free_port};

const STORE: &str = "app:deployments";

/// Keys whose writes fail with an unknown outcome, one for each kind of error that can have one.
pub(super) const UNKNOWN_OUTCOMES: [&str; 4] = ["unavailable", "timeout", "internal", "canceled"];

/// Store whose writes fail as their key says. That of the key `slow` first waits for `resume`.
#[derive(Default)]
pub(super) struct Failing {
    writes: Mutex<Vec<String>>,
    resume: Notify,
}

impl Failing {
    pub async fn serve() -> (Arc<Self>, Server) {
        let store = Arc::<Self>::default();
        let handle = StoreHandle::new(STORE, store.clone());
        (store, Server::start_with_store(handle, &on_free_port()).await.unwrap())
    }

    /// Returns the keys of the writes since the last call.
    pub fn take_writes(&self) -> Vec<String> {
        std::mem::take(&mut self.writes.lock().unwrap())
    }

    async fn wait_for_writes(&self, count: usize) {
        while self.writes.lock().unwrap().len() < count {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn write<T>(&self, key: &Key) -> Result<T> {
        self.writes.lock().unwrap().push(key.to_string());
        if key.as_str() == "slow" {
            self.resume.notified().await;
        }
        let (kind, outcome) = match key.as_str() {
            "unavailable" => (ErrorKind::Unavailable, Outcome::Unknown),
            "timeout" => (ErrorKind::Timeout, Outcome::Unknown),
            "internal" => (ErrorKind::Internal, Outcome::Unknown),
            "canceled" => (ErrorKind::Canceled, Outcome::Unknown),
            _ => (ErrorKind::Unavailable, Outcome::None),
        };
        Err(Error::new(kind, "the store has failed").with_outcome(outcome))
    }
}

#[async_trait]
impl Store for Failing {
    fn info(&self) -> Info {
        MemoryStore::open(MemoryOptions::default()).info()
    }

    async fn read(&self, _: &Key, _: ReadPurpose) -> Result<Read<Option<Entry>>> {
        Ok(Read::default())
    }

    async fn put(&self, key: Key, _: Value, _: PutOptions) -> Result<Entry> {
        self.write(&key).await
    }

    async fn delete(&self, key: &Key, _: Option<Version>) -> Result<bool> {
        self.write(key).await
    }

    async fn read_page(&self, _: &ListQuery, _: &Rights) -> Result<Read<Page>> {
        Err(Error::internal("no test lists this store"))
    }

    async fn transact(
        &self,
        _: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        self.write(operations[0].key()).await
    }

    async fn open_session(&self) -> Result<SessionId> {
        Ok(SessionId { epoch: 1, index: 1 })
    }
}

fn lock(store: &str, key: &str, request_id: &str) -> proto::PutRequest {
    let (store, key, request_id) = (store.into(), key.into(), request_id.into());
    let value = Some(Scalar::Integer(1).into());
    proto::PutRequest { store, key, value, request_id, only_if_absent: true, ..Default::default() }
}

/// Sends a put, a delete and a transaction at the same time, and returns their errors.
async fn failed_writes(client: GrpcClient, key: &str, request_id: &str) -> [Status; 3] {
    let put = lock(STORE, key, request_id);
    let proto::PutRequest { store, key, request_id, .. } = put.clone();
    let kind = operation::Kind::Delete.into();
    let operations = vec![proto::Operation { kind, key: key.clone(), ..Default::default() }];
    let transaction =
        proto::TransactRequest { store: store.clone(), operations, request_id: request_id.clone() };
    let delete = proto::DeleteRequest { store, key, request_id, if_version: None };
    let [mut a, mut b, mut c] = [(); 3].map(|()| client.clone());
    let (a, b, c) = tokio::join!(a.put(put), b.delete(delete), c.transact(transaction));
    [a.unwrap_err(), b.unwrap_err(), c.unwrap_err()]
}

fn forbids_retries(status: &Status) -> bool {
    status.metadata().get("grpc-retry-pushback-ms").is_some_and(|pause| pause == "-1")
}

fn outcome(status: &Status) -> error::Outcome {
    details(status).unwrap_or_else(|| panic!("no answer of the server: {status:?}")).outcome()
}

#[tokio::test]
async fn unknown_outcome_forbids_retries_unless_the_write_has_a_request_id() {
    let (_store, server) = Failing::serve().await;
    let mut client = connect(server.address()).await.unwrap();
    let session = client.open_session(proto::OpenSessionRequest { store: STORE.into() }).await;
    let request_id = format!("{}/1", session.unwrap().into_inner().session);

    for key in UNKNOWN_OUTCOMES {
        assert!(failed_writes(client.clone(), key, "").await.iter().all(forbids_retries), "{key}");
    }
    for (key, request_id) in [("none", ""), ("unavailable", &request_id), ("timeout", &request_id)]
    {
        let statuses = failed_writes(client.clone(), key, request_id).await;
        assert!(!statuses.iter().any(forbids_retries), "{statuses:?}");
    }
}

#[tokio::test]
async fn stopping_server_answers_its_running_writes() {
    let (store, server) = Failing::serve().await;
    let client = connect(server.address()).await.unwrap();
    let stop = async {
        store.wait_for_writes(3).await;
        server.close().await;
    };
    for status in tokio::join!(failed_writes(client, "slow", ""), stop).0 {
        assert_eq!((outcome(&status), forbids_retries(&status)), (error::Outcome::Unknown, true));
    }
}

#[tokio::test]
async fn stopping_server_starts_a_write_only_if_it_has_a_request_id() {
    let (store, server) = Failing::serve().await;
    let path = format!("/v1/stores/{STORE}");
    let session = Http::new(server.address()).send("POST", &format!("{path}/sessions"), "").await;
    let id = format!("idempotency-key: {}/1\r\n", session.json()["session"].as_str().unwrap());

    // The server asks for the body of each write, and gets it only after it has begun to stop.
    let mut writes = Vec::new();
    for (id, outcome) in [("", "none"), (&id, "unknown")] {
        let mut stream = TcpStream::connect(server.address()).await.unwrap();
        let headers = format!("{id}expect: 100-continue\r\ncontent-length: 1\r\n");
        let head = format!("PUT {path}/entries/timeout HTTP/1.1\r\n{headers}\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.read_u8().await.unwrap();
        writes.push((stream, outcome));
    }
    drop(server);
    for (mut stream, outcome) in writes {
        stream.write_all(b"1").await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains(&format!(r#""outcome":"{outcome}","retryable":true"#)), "{answer}");
    }
    assert_eq!(store.take_writes().len(), 1);
}

#[tokio::test]
async fn connection_with_a_slow_write_is_not_closed_as_idle() {
    let (store, server) = Failing::serve().await;
    let client = connect(server.address()).await.unwrap();
    let stall = async {
        store.wait_for_writes(3).await;
        for _ in 0..4 {
            skip_ms(SERVER_IDLE_MS_MAX).await;
        }
        store.resume.notify_waiters();
    };
    for status in tokio::join!(failed_writes(client, "slow", ""), stall).0 {
        assert_eq!(outcome(&status), error::Outcome::None);
    }
}

#[tokio::test]
async fn failed_condition_of_a_repeated_write_has_an_unknown_outcome() {
    let served = Served::memory().await;
    let mut client = served.grpc().await;
    let store = "app:cache";
    let session = client.open_session(proto::OpenSessionRequest { store: store.into() }).await;
    let request_id = format!("{}/1", session.unwrap().into_inner().session);
    client.put(lock(store, "lock", "")).await.unwrap();

    for (attempts, request_id, expected) in [
        ("1", "", error::Outcome::Unknown),
        ("0", "", error::Outcome::None),
        ("1", &request_id, error::Outcome::None),
    ] {
        let mut request = tonic::Request::new(lock(store, "lock", request_id));
        request.metadata_mut().insert("grpc-previous-rpc-attempts", attempts.parse().unwrap());
        let status = client.put(request).await.unwrap_err();
        assert_eq!((status.code(), outcome(&status)), (Code::AlreadyExists, expected));
        assert_eq!(forbids_retries(&status), expected == error::Outcome::Unknown);
    }
}
