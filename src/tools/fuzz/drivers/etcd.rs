//! Driver for the JSON gateway of etcd 3.4 or newer. It has all operations.
//!
//! Every write is a transaction, and the version of a key is its `mod_revision`. A TTL is a lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::{Method, StatusCode};
use serde_json::{Value as Json, json};

use super::http::{HttpConnection, Server};
use crate::core::check::history::{Request, ReturnValue};
use crate::core::types::entry::{Condition, Entry, Key, ListQuery, Operation, OperationResult};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{
    Capabilities, Connection, Driver, Expiry, condition_failed, entry_answer, new_entry,
    operations_of, page_answer, unsupported, value_number, version_number, write_answer,
};
use crate::tools::fuzz::promise::Promise;
use crate::tools::fuzz::values::{parse_value, value_text};

/// Leases last at least two seconds, and etcd looks for expired ones only twice a second.
const EXPIRY: Expiry = Expiry::in_real_time(2_000, 2_000);

pub struct Etcd {
    server: Server,
    /// True if each member answers reads from its own data.
    is_serializable: bool,
    /// The greatest Raft term in any answer. A new leader gives each lease its whole TTL again.
    term: Arc<AtomicU64>,
}

impl Etcd {
    pub fn new(server: Server, is_serializable: bool) -> Self {
        Self { server, is_serializable, term: Arc::default() }
    }
}

#[async_trait]
impl Driver for Etcd {
    fn capabilities(&self) -> Capabilities {
        let promises = [Promise::Fencing, Promise::Lists, Promise::Transactions];
        let store = Capabilities::CONDITIONS_ONLY.with(&promises).with_expiry(EXPIRY);
        Capabilities { parallel_programs: 8, endpoints: self.server.endpoints.count(), ..store }
    }

    async fn connect(&self, client: usize) -> Result<Box<dyn Connection>> {
        Ok(Box::new(EtcdConnection {
            http: self.server.connection(client),
            is_serializable: self.is_serializable,
            term: Arc::clone(&self.term),
        }))
    }

    async fn server_version(&self) -> Option<String> {
        let mut http = self.server.connection(0);
        let response = http.send(http.request(Method::GET, "/version", "").ok()?).await.ok()?;
        let versions: Json = serde_json::from_slice(response.body()).ok()?;
        Some(format!("etcd {}", versions["etcdserver"].as_str()?))
    }

    fn reads(&self) -> Option<&'static str> {
        Some(if self.is_serializable { "serializable reads" } else { "linearizable reads" })
    }

    fn leader_changes(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }
}

struct EtcdConnection {
    http: HttpConnection,
    is_serializable: bool,
    term: Arc<AtomicU64>,
}

#[async_trait]
impl Connection for EtcdConnection {
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        match request {
            Request::Get(key) => self.get(key).await,
            Request::List(query) => self.list(query).await,
            Request::Entry(_) | Request::Has(_) => Err(unsupported(request)),
            Request::Put(_) | Request::Delete(_) | Request::Transact(_) => {
                let results = self.transact(&operations_of(request)).await?;
                Ok(write_answer(request, results.ok_or_else(|| condition_failed(request))?))
            }
        }
    }

    fn take_transcript(&mut self) -> String {
        self.http.transcript.take()
    }
}

impl EtcdConnection {
    async fn get(&mut self, key: &Key) -> Result<ReturnValue> {
        let range = json!({ "key": encode(key.as_str()), "serializable": self.is_serializable });
        let answer = self.post("/v3/kv/range", &range).await?;
        let entry = entries_in(&answer)?.pop().ok_or_else(|| Error::absent(key.as_str()))?;
        Ok(entry_answer(entry))
    }

    async fn list(&mut self, query: &ListQuery) -> Result<ReturnValue> {
        let first_key = query.prefix.clone().max([&query.after[..], b"\0"].concat());
        let end_key = [&query.prefix[..], b"\xff"].concat();
        let range = json!({
            "key": encode(first_key),
            "range_end": encode(end_key),
            "limit": query.items_max(),
            "serializable": self.is_serializable,
        });
        let answer = self.post("/v3/kv/range", &range).await?;
        Ok(page_answer(entries_in(&answer)?, answer["more"] == true))
    }

    /// Returns the result of each operation, or None if a condition does not hold.
    async fn transact(&mut self, operations: &[Operation]) -> Result<Option<Vec<OperationResult>>> {
        let comparisons: Vec<_> = operations.iter().filter_map(comparison).collect();
        let mut actions = Vec::new();
        for operation in operations {
            actions.push(self.action(operation).await?);
        }
        let transaction = json!({ "compare": comparisons, "success": actions });
        let answer = self.post("/v3/kv/txn", &transaction).await?;
        if answer["succeeded"] != true {
            return Ok(None);
        }

        let revision = number(&answer["header"]["revision"]);
        let result = |(index, operation): (usize, &Operation)| match operation {
            Operation::Put { key, value, .. } => {
                OperationResult::Put(new_entry(key.clone(), value_number(value), revision))
            }
            Operation::Delete { .. } => {
                let deleted_count = &answer["responses"][index]["response_delete_range"]["deleted"];
                OperationResult::Deleted(number(deleted_count) > 0)
            }
            Operation::Check { .. } => OperationResult::Checked,
        };
        Ok(Some(operations.iter().enumerate().map(result).collect()))
    }

    /// Returns the part of a transaction that executes an operation. Creates a lease for a TTL.
    async fn action(&mut self, operation: &Operation) -> Result<Json> {
        let key = encode(operation.key().as_str());
        Ok(match operation {
            Operation::Check { .. } => json!({ "request_range": { "key": key } }),
            Operation::Delete { .. } => json!({ "request_delete_range": { "key": key } }),
            Operation::Put { value, options, .. } => {
                let mut put = json!({ "key": key, "value": encode(value_text(value)) });
                if let Some(ttl) = options.ttl {
                    put["lease"] = self.grant_lease(ttl.as_ms() / 1_000).await?;
                }
                json!({ "request_put": put })
            }
        })
    }

    /// Creates a lease, and returns its id.
    async fn grant_lease(&mut self, seconds: u64) -> Result<Json> {
        let mut lease = self.post("/v3/lease/grant", &json!({ "TTL": seconds })).await?;
        let granted_seconds = number(&lease["TTL"]).cast_unsigned();
        if granted_seconds > seconds {
            return Err(Error::invalid(format!(
                "etcd grants no lease under {granted_seconds} s; use its default --election-timeout"
            )));
        }
        Ok(lease["ID"].take())
    }

    async fn post(&mut self, path: &str, body: &Json) -> Result<Json> {
        let response =
            self.http.send(self.http.request(Method::POST, path, body.to_string())?).await?;
        let (status, answer) = (response.status(), serde_json::from_slice::<Json>(response.body()));
        let Ok(answer) = answer else {
            return Err(Error::invalid(format!(
                "{path}: no JSON in the answer ({status}); is this etcd?"
            )));
        };
        self.term
            .fetch_max(number(&answer["header"]["raft_term"]).cast_unsigned(), Ordering::Relaxed);
        let message = format!("etcd answered {}", answer["message"]);
        match status {
            StatusCode::OK if answer["header"].is_object() => Ok(answer),
            StatusCode::OK => {
                Err(Error::invalid(format!("{path}: no header in the answer; is this etcd?")))
            }
            StatusCode::BAD_REQUEST | StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err(Error::invalid(message))
            }
            _ => Err(Error::unavailable(message)),
        }
    }
}

fn comparison(operation: &Operation) -> Option<Json> {
    let mod_revision = match operation.condition() {
        Condition::None => return None,
        Condition::Absent => 0,
        Condition::Version(version) => version_number(version),
    };
    let key = encode(operation.key().as_str());
    Some(json!({ "key": key, "target": "MOD", "result": "EQUAL", "mod_revision": mod_revision }))
}

fn entries_in(range: &Json) -> Result<Vec<Entry>> {
    let entry = |item: &Json| {
        let value = parse_value(decode(&item["value"]).as_bytes());
        Ok(new_entry(Key::new(&decode(&item["key"]))?, value, number(&item["mod_revision"])))
    };
    range["kvs"].as_array().into_iter().flatten().map(entry).collect()
}

/// Reads a 64-bit integer, which the gateway writes as a string, and omits if it is 0.
fn number(field: &Json) -> i64 {
    field.as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn decode(field: &Json) -> String {
    let bytes = BASE64_STANDARD.decode(field.as_str().unwrap_or_default()).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}
