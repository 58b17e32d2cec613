//! An HTTP client, and a store that sends each call through it.

use std::net::SocketAddr;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use hyper::{HeaderMap, Request, Response, body::Incoming};
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use plimsoll::clock::UnixMillis;
use plimsoll::entry::{
    Change, Condition, Entry, Event, Key, ListQuery, Operation, OperationResult, Page, PutOptions,
    Read, ReadPurpose, Version,
};
use plimsoll::error::{Error, Outcome, Result};
use plimsoll::json::payload;
use plimsoll::kv::SessionStamp;
use plimsoll::policy::Rights;
use plimsoll::server::proto::InfoResponse;
use plimsoll::store::{ChangeSource, Info, NextChange, Store, Watch, WatchQuery};
use plimsoll::value::Value;
use serde::Deserialize;
use serde_json::{Value as Json, json, value::RawValue};
use tokio::net::TcpStream;

use super::grpc_client::{conditions, event_kind_named, kind_named, to_info, ttl_seconds};

/// Client that opens a connection for each request.
#[derive(Clone)]
pub struct Http {
    address: SocketAddr,
    headers: Vec<(&'static str, String)>,
}

/// Response with its whole body.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub bytes: Bytes,
    pub text: String,
}

/// Stream of server-sent events.
pub struct Events {
    body: Incoming,
    unread: Vec<u8>,
}

/// Store behind the JSON API.
pub struct HttpStore {
    http: Http,
    info: Info,
}

impl Http {
    pub fn new(address: SocketAddr) -> Self {
        Self { address, headers: [("host", address.to_string())].into() }
    }

    /// Returns a client that also sends this header.
    pub fn with(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.retain(|(other, _)| *other != name);
        client.with_line(name, value)
    }

    /// Returns a client that sends this header line after those with the same name.
    pub fn with_line(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub async fn get(&self, path: &str) -> Reply {
        self.send("GET", path, "").await
    }

    pub async fn send(&self, method: &str, path: &str, body: impl Into<Bytes>) -> Reply {
        Reply::read(self.start(method, path, body.into()).await).await
    }

    pub async fn watch(&self, path: &str) -> Result<Events> {
        let response = self.start("GET", path, Bytes::new()).await;
        if response.status() != 200 {
            return Err(Reply::read(response).await.error());
        }
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        Ok(Events { body: response.into_body(), unread: Vec::new() })
    }

    async fn start(&self, method: &str, path: &str, body: Bytes) -> Response<Incoming> {
        let stream = TcpStream::connect(self.address).await.unwrap();
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(path);
        let request =
            self.headers.iter().fold(request, |it, (name, value)| it.header(*name, value));
        sender.send_request(request.body(Full::new(body)).unwrap()).await.unwrap()
    }
}

impl Reply {
    async fn read(response: Response<Incoming>) -> Self {
        let (head, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let text = String::from_utf8_lossy(&bytes).into_owned();
        Self { status: head.status.as_u16(), headers: head.headers, bytes, text }
    }

    /// Returns a header, or an empty text if the response lacks it.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub fn json(&self) -> Json {
        serde_json::from_slice(&self.bytes).unwrap()
    }

    pub fn error(&self) -> Error {
        to_error(&self.json())
    }

    fn parse<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        if self.status >= 300 {
            return Err(self.error());
        }
        Ok(serde_json::from_str(&self.text).unwrap())
    }
}

impl Events {
    /// Returns the lines of the next event, or None at the end of the stream.
    pub async fn next_text(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.unread.windows(2).position(|pair| pair == b"\n\n") {
                return Some(String::from_utf8(self.unread.drain(..end + 2).collect()).unwrap());
            }
            self.unread.extend(self.body.frame().await?.ok()?.into_data().unwrap());
        }
    }
}

impl ChangeSource for Events {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async {
            loop {
                let text = self.next_text().await.unwrap();
                let (first_line, data) = text.split_once("\ndata: ").unwrap();
                if first_line == "event: error" {
                    return Err(to_error(&serde_json::from_str(data).unwrap()));
                }
                let SentChange { version, events } = serde_json::from_str(data).unwrap();
                assert_eq!(first_line, format!("id: {version}"));
                if !events.is_empty() {
                    let events = events.into_iter().map(SentEvent::decode).collect();
                    return Ok(Change { revision: Version::parse(&version)?, events });
                }
            }
        })
    }
}

impl HttpStore {
    pub async fn open(http: Http, id: &str) -> Self {
        let info = http.get(&format!("/v1/stores/{id}")).await.json();
        let text = |name| info[name].as_str().unwrap().to_owned();
        let flag = |name| info[name].as_bool().unwrap();
        let info = to_info(InfoResponse {
            id: text("id"),
            backend: text("backend"),
            consistency: text("consistency"),
            durable: flag("durable"),
            list: flag("list"),
            versioned: flag("versioned"),
            conditional_put: flag("conditional_put"),
            ttl: flag("ttl"),
            transact: flag("transact"),
            watch: flag("watch"),
        });
        Self { http, info }
    }

    fn path(&self, rest: &str) -> String {
        format!("/v1/stores/{}/{rest}", self.info.id)
    }

    fn entry_path(&self, key: &Key) -> String {
        self.path(&format!("entries/{}", escaped(key.as_str().as_bytes())))
    }

    fn under(&self, condition: Condition) -> Http {
        match condition {
            Condition::None => self.http.clone(),
            Condition::Absent => self.http.with("if-none-match", "*"),
            Condition::Version(version) => self.http.with("if-match", &version.to_string()),
        }
    }
}

#[async_trait]
impl Store for HttpStore {
    fn info(&self) -> Info {
        self.info.clone()
    }

    async fn read(&self, key: &Key, _: ReadPurpose) -> Result<Read<Option<Entry>>> {
        let reply = self.http.get(&self.entry_path(key)).await;
        let entry = (reply.status != 404).then(|| reply.parse().map(SentEntry::decode));
        Ok(Read::new(entry.transpose()?, None))
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        let status = self.http.send("HEAD", &self.entry_path(key), "").await.status;
        assert!(matches!(status, 200 | 404), "{status}");
        Ok(status == 200)
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        let path = format!("{}?ttl={}", self.entry_path(&key), ttl_seconds(options));
        let reply =
            self.under(options.condition).send("PUT", &path, payload::encode(&value)?).await;
        Ok(written(key, value, &reply.parse()?))
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        let http = self.under(if_version.map_or(Condition::None, Condition::Version));
        let reply = http.send("DELETE", &self.entry_path(key), "").await;
        Ok(reply.parse::<Json>()?["deleted"].as_bool().unwrap())
    }

    async fn read_page(&self, query: &ListQuery, _: &Rights) -> Result<Read<Page>> {
        let (prefix, after) = (escaped(&query.prefix), escaped(&query.after));
        let rest = format!("entries?prefix={prefix}&after={after}&limit={}", query.items_max());
        let SentPage { items, cursor, has_more } =
            self.http.get(&self.path(&rest)).await.parse()?;
        Ok(Read::new(
            Page { items: items.into_iter().map(SentEntry::decode).collect(), cursor, has_more },
            None,
        ))
    }

    async fn transact(
        &self,
        _: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        let list: Vec<_> = operations.iter().map(encode_operation).collect();
        let body = json!({ "operations": list }).to_string();
        let reply: Json = self.http.send("POST", &self.path("transactions"), body).await.parse()?;
        let pairs = operations.iter().cloned().zip(reply["results"].as_array().unwrap());
        let decode = |(operation, result): (_, &Json)| match operation {
            Operation::Put { key, value, .. } => OperationResult::Put(written(key, value, result)),
            Operation::Delete { .. } => OperationResult::Deleted(result["deleted"] == true),
            Operation::Check { .. } => OperationResult::Checked,
        };
        Ok(pairs.map(decode).collect())
    }

    async fn watch(&self, query: &WatchQuery, _: &Rights) -> Result<Watch> {
        let after = query.after.map(|version| version.to_string()).unwrap_or_default();
        let rest = format!("changes?prefix={}&after={after}", escaped(&query.prefix));
        Ok(Watch::new(self.http.watch(&self.path(&rest)).await?))
    }
}

#[derive(Deserialize)]
struct SentEntry {
    key: String,
    value: Box<RawValue>,
    version: String,
    expires_at_ms: Option<u64>,
}

#[derive(Deserialize)]
struct SentPage {
    items: Vec<SentEntry>,
    cursor: String,
    has_more: bool,
}

#[derive(Deserialize)]
struct SentChange {
    version: String,
    events: Vec<SentEvent>,
}

#[derive(Deserialize)]
struct SentEvent {
    kind: String,
    key: String,
    entry: Option<SentEntry>,
}

impl SentEntry {
    fn decode(self) -> Entry {
        Entry {
            key: Key::new(&self.key).unwrap(),
            value: payload::decode(self.value.get().as_bytes()).unwrap(),
            version: Version::parse(&self.version).unwrap(),
            expires_at: self.expires_at_ms.map(UnixMillis),
        }
    }
}

impl SentEvent {
    fn decode(self) -> Event {
        let (kind, key) = (event_kind_named(&self.kind), Key::new(&self.key).unwrap());
        Event { kind, key, entry: self.entry.map(SentEntry::decode) }
    }
}

fn encode_operation(operation: &Operation) -> Json {
    let (absent, if_version) = conditions(operation.condition());
    let mut json = match operation {
        Operation::Put { value, options, .. } => {
            let value: Json = serde_json::from_slice(&payload::encode(value).unwrap()).unwrap();
            json!({"op": "put", "value": value, "ttl": ttl_seconds(*options), "only_if_absent": absent})
        }
        Operation::Delete { .. } => json!({"op": "delete"}),
        Operation::Check { .. } => json!({"op": "check", "absent": absent}),
    };
    json["key"] = operation.key().as_str().into();
    if let Some(version) = if_version {
        json["if_version"] = version.into();
    }
    json
}

fn written(key: Key, value: Value, result: &Json) -> Entry {
    let version = Version::parse(result["version"].as_str().unwrap()).unwrap();
    Entry { key, value, version, expires_at: result["expires_at_ms"].as_u64().map(UnixMillis) }
}

fn to_error(body: &Json) -> Error {
    let sent = &body["error"];
    let text = |name| sent[name].as_str();
    let mut error = Error::new(kind_named(text("kind").unwrap()), text("message").unwrap());
    for outcome in [Outcome::None, Outcome::Unknown] {
        if text("outcome") == Some(outcome.as_str()) {
            error = error.with_outcome(outcome);
        }
    }
    for (name, value) in sent["details"].as_object().unwrap() {
        error = error.with_detail(name, payload::decode(value.to_string().as_bytes()).unwrap());
    }
    error.with_retryable(sent["retryable"].as_bool().unwrap())
}

fn escaped(bytes: &[u8]) -> String {
    percent_encode(bytes, NON_ALPHANUMERIC).to_string()
}
