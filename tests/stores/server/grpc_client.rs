//! A gRPC client, and a store that sends each call through it.

use std::net::SocketAddr;
use std::task::{Context, Poll};

use async_trait::async_trait;
use futures_util::future::{BoxFuture, FutureExt as _};
use hyper::client::conn::http2;
use hyper::{Request, Response, Uri, body::Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use plimsoll::clock::UnixMillis;
use plimsoll::entry::{
    Change, Condition, Entry, Event, EventKind, Key, ListQuery, Operation, OperationResult, Page,
    PutOptions, Read, ReadPurpose, Version,
};
use plimsoll::error::{Error, ErrorKind, Outcome, Result};
use plimsoll::kv::SessionStamp;
use plimsoll::policy::Rights;
use plimsoll::server::proto::{self, operation, operation_result, store_client::StoreClient};
use plimsoll::store::{
    Backend, ChangeSource, Consistency, Info, NextChange, Store, Watch, WatchQuery,
};
use plimsoll::value::Value;
use prost::Message as _;
use tokio::net::TcpStream;
use tonic::{Status, Streaming, body::Body};

pub type GrpcClient = StoreClient<Channel>;

/// Connection of HTTP/2.
#[derive(Clone)]
pub struct Channel(pub http2::SendRequest<Body>);

/// Store behind a gRPC server.
#[derive(Clone)]
pub struct GrpcStore {
    client: GrpcClient,
    info: Info,
    /// Request id for all writes; empty for none.
    request_id: String,
}

pub async fn connect(address: SocketAddr) -> Result<GrpcClient> {
    Ok(StoreClient::with_origin(Channel::open(address).await?, origin()))
}

pub fn origin() -> Uri {
    Uri::from_static("http://localhost")
}

impl Channel {
    pub async fn open(address: SocketAddr) -> Result<Self> {
        let failed = |error: String| Error::unavailable(error).with_outcome(Outcome::None);
        let stream = TcpStream::connect(address).await.map_err(|it| failed(it.to_string()))?;
        stream.set_nodelay(true).unwrap();
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(|it| failed(it.to_string()))?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }
}

impl tonic::codegen::Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, hyper::Result<Self::Response>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.send_request(request).boxed()
    }
}

impl GrpcStore {
    pub async fn open(mut client: GrpcClient, id: &str) -> Result<Self> {
        let info = message(client.info(proto::InfoRequest { store: id.into() }).await)?;
        Ok(Self { client, info: to_info(info), request_id: String::new() })
    }

    /// Returns the same store, whose writes have this request id.
    pub fn with_request_id(&self, request_id: String) -> Self {
        Self { request_id, ..self.clone() }
    }

    pub async fn new_session(&self) -> Result<String> {
        let request = proto::OpenSessionRequest { store: self.id() };
        Ok(message(self.client.clone().open_session(request).await)?.session)
    }

    fn id(&self) -> String {
        self.info.id.clone()
    }
}

#[async_trait]
impl Store for GrpcStore {
    fn info(&self) -> Info {
        self.info.clone()
    }

    async fn read(&self, key: &Key, _: ReadPurpose) -> Result<Read<Option<Entry>>> {
        let request = proto::GetRequest { store: self.id(), key: key.to_string() };
        match message(self.client.clone().get(request).await) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Read::default()),
            entry => Ok(Read::new(Some(to_entry(entry?)), None)),
        }
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        let request = proto::HasRequest { store: self.id(), key: key.to_string() };
        Ok(message(self.client.clone().has(request).await)?.present)
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        let (only_if_absent, if_version) = conditions(options.condition);
        let request = proto::PutRequest {
            store: self.id(),
            key: key.to_string(),
            value: Some((&value).into()),
            ttl_seconds: ttl_seconds(options),
            only_if_absent,
            if_version,
            request_id: self.request_id.clone(),
        };
        Ok(written(key, value, &message(self.client.clone().put(request).await)?))
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        let request = proto::DeleteRequest {
            store: self.id(),
            key: key.to_string(),
            if_version: if_version.map(|version| version.to_string()),
            request_id: self.request_id.clone(),
        };
        Ok(message(self.client.clone().delete(request).await)?.deleted)
    }

    async fn read_page(&self, query: &ListQuery, _: &Rights) -> Result<Read<Page>> {
        let request = proto::ListRequest {
            store: self.id(),
            prefix: String::from_utf8(query.prefix.clone()).unwrap(),
            after: String::from_utf8(query.after.clone()).unwrap(),
            limit: query.items_max() as u32,
        };
        let page = message(self.client.clone().list(request).await)?;
        let items = page.items.into_iter().map(to_entry).collect();
        Ok(Read::new(Page { items, cursor: page.cursor, has_more: page.has_more }, None))
    }

    async fn transact(
        &self,
        _: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        let request = proto::TransactRequest {
            store: self.id(),
            operations: operations.iter().map(encode_operation).collect(),
            request_id: self.request_id.clone(),
        };
        let results = message(self.client.clone().transact(request).await)?.results;
        let pairs = operations.iter().cloned().zip(results);
        let decode =
            |(operation, result): (_, proto::OperationResult)| match (operation, result.result) {
                (Operation::Put { key, value, .. }, Some(operation_result::Result::Put(put))) => {
                    OperationResult::Put(written(key, value, &put))
                }
                (_, Some(operation_result::Result::Delete(it))) => {
                    OperationResult::Deleted(it.deleted)
                }
                _ => OperationResult::Checked,
            };
        Ok(pairs.map(decode).collect())
    }

    async fn watch(&self, query: &WatchQuery, _: &Rights) -> Result<Watch> {
        let request = proto::WatchRequest {
            store: self.id(),
            prefix: String::from_utf8(query.prefix.clone()).unwrap(),
            after: query.after.map(|version| version.to_string()).unwrap_or_default(),
        };
        Ok(Watch::new(Changes(message(self.client.clone().watch(request).await)?)))
    }
}

struct Changes(Streaming<proto::Change>);

impl ChangeSource for Changes {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async {
            loop {
                let change = self.0.message().await.map_err(|it| to_error(&it))?.unwrap();
                if !change.events.is_empty() {
                    let events = change.events.into_iter().map(to_event).collect();
                    return Ok(Change { revision: Version::parse(&change.version)?, events });
                }
            }
        })
    }
}

pub fn message<T>(reply: Result<tonic::Response<T>, Status>) -> Result<T> {
    reply.map(tonic::Response::into_inner).map_err(|status| to_error(&status))
}

/// Returns the error in the details of a status, or None if the connection has failed.
pub fn details(status: &Status) -> Option<proto::Error> {
    let any = tonic_types::Status::decode(status.details()).unwrap().details.pop()?;
    assert_eq!(any.type_url, "type.googleapis.com/plimsoll.v1.Error");
    Some(proto::Error::decode(&any.value[..]).unwrap())
}

pub fn to_error(status: &Status) -> Error {
    let Some(sent) = details(status) else {
        return Error::unavailable(status.to_string()).with_outcome(Outcome::Unknown);
    };
    let mut error = Error::new(kind_named(sent.kind().as_str_name()), &sent.message);
    error = match sent.outcome() {
        proto::error::Outcome::Unspecified => error,
        proto::error::Outcome::None => error.with_outcome(Outcome::None),
        proto::error::Outcome::Unknown => error.with_outcome(Outcome::Unknown),
    };
    for (name, value) in sent.details {
        error = error.with_detail(&name, Value::try_from(value).unwrap());
    }
    error.with_retryable(sent.retryable)
}

pub fn kind_named(constant: &str) -> ErrorKind {
    ErrorKind::ALL.into_iter().find(|kind| kind.constant() == constant).unwrap()
}

pub fn conditions(condition: Condition) -> (bool, Option<String>) {
    match condition {
        Condition::Version(version) => (false, Some(version.to_string())),
        _ => (condition == Condition::Absent, None),
    }
}

pub fn ttl_seconds(options: PutOptions) -> f64 {
    options.ttl.map_or(0.0, |ttl| ttl.as_ms() as f64 / 1_000.0)
}

fn encode_operation(operation: &Operation) -> proto::Operation {
    let (kind, value, ttl_seconds) = match operation {
        Operation::Put { value, options, .. } => {
            (operation::Kind::Put, Some(value.into()), ttl_seconds(*options))
        }
        Operation::Delete { .. } => (operation::Kind::Delete, None, 0.0),
        Operation::Check { .. } => (operation::Kind::Check, None, 0.0),
    };
    let (only_if_absent, if_version) = conditions(operation.condition());
    let key = operation.key().to_string();
    proto::Operation { kind: kind.into(), key, value, ttl_seconds, only_if_absent, if_version }
}

fn written(key: Key, value: Value, put: &proto::PutResponse) -> Entry {
    let version = Version::parse(&put.version).unwrap();
    Entry { key, value, version, expires_at: put.expires_at_ms.map(UnixMillis) }
}

fn to_entry(entry: proto::Entry) -> Entry {
    Entry {
        key: Key::new(&entry.key).unwrap(),
        value: entry.value.unwrap().try_into().unwrap(),
        version: Version::parse(&entry.version).unwrap(),
        expires_at: entry.expires_at_ms.map(UnixMillis),
    }
}

fn to_event(event: proto::Event) -> Event {
    let kind = event_kind_named(event.kind().as_str_name());
    Event { kind, key: Key::new(&event.key).unwrap(), entry: event.entry.map(to_entry) }
}

pub fn event_kind_named(name: &str) -> EventKind {
    let kinds = [EventKind::Put, EventKind::Delete, EventKind::Expire];
    kinds.into_iter().find(|kind| kind.as_str().eq_ignore_ascii_case(name)).unwrap()
}

pub fn to_info(info: proto::InfoResponse) -> Info {
    let backends = [Backend::Memory, Backend::Sql, Backend::KvRaft, Backend::KvCrdt];
    let levels = [Consistency::Linearizable, Consistency::Eventual, Consistency::Local];
    Info {
        backend: backends.into_iter().find(|it| it.as_str() == info.backend).unwrap(),
        consistency: levels.into_iter().find(|it| it.as_str() == info.consistency).unwrap(),
        id: info.id,
        durable: info.durable,
        list: info.list,
        versioned: info.versioned,
        conditional_put: info.conditional_put,
        ttl: info.ttl,
        transact: info.transact,
        watch: info.watch,
        synchronous: None,
    }
}
