//! Driver for the JSON gateway of etcd 3.4 or newer. It has all operations.
//!
//! Every write is a transaction, and the version of a key is its `mod_revision`. A TTL is a lease.

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::StatusCode;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::{Value as Json, json};

use super::connect_tcp;
use crate::check::history::{Request, ReturnValue};
use crate::entry::{Condition, Entry, Key, ListQuery, Operation, OperationResult};
use crate::error::{Error, Result};
use crate::fuzz::driver::{
    Capabilities, Connection, Driver, Expiry, condition_failed, entry_answer, new_entry,
    operations_of, page_answer, unavailable, unsupported, value_number, version_number,
    write_answer,
};

/// Leases last at least two seconds, and etcd looks for expired ones only twice a second.
const EXPIRY: Expiry = Expiry::in_real_time(2_000, 2_000);
const ANSWER_BYTES_MAX: usize = 1 << 20;

pub struct Etcd {
    pub address: String,
}

#[async_trait]
impl Driver for Etcd {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            transactions: true,
            listing: true,
            expiry: Some(EXPIRY),
            parallel_programs: 8,
            ..Capabilities::CONDITIONS_ONLY
        }
    }

    async fn connect(&self) -> Result<Box<dyn Connection>> {
        let stream = TokioIo::new(connect_tcp(&self.address).await?);
        let (sender, traffic) = http1::handshake(stream).await.map_err(unavailable)?;
        tokio::spawn(traffic);
        Ok(Box::new(EtcdConnection { sender, host: self.address.clone() }))
    }
}

struct EtcdConnection {
    sender: SendRequest<Full<Bytes>>,
    host: String,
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
}

impl EtcdConnection {
    async fn get(&mut self, key: &Key) -> Result<ReturnValue> {
        let answer = self.post("/v3/kv/range", &json!({ "key": encode(key.as_str()) })).await?;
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
                let mut put =
                    json!({ "key": key, "value": encode(value_number(value).to_string()) });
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
        let request = hyper::Request::post(path).header("host", &self.host);
        let request = request.body(Full::from(body.to_string())).map_err(unavailable)?;
        self.sender.ready().await.map_err(unavailable)?;
        let response = self.sender.send_request(request).await.map_err(unavailable)?;
        let status = response.status();
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
        let answer = serde_json::from_slice::<Json>(&body.map_err(unavailable)?.to_bytes());

        let Ok(answer) = answer else {
            return Err(Error::invalid(format!(
                "{path}: no JSON in the answer ({status}); is this etcd?"
            )));
        };
        let message = format!("etcd answered {}", answer["message"]);
        match status {
            StatusCode::OK => Ok(answer),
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
        let value = decode(&item["value"]).parse().unwrap_or_default();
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
