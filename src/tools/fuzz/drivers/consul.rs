//! Driver for the key-value store of Consul. It has all operations but TTLs.
//!
//! The version of a key is its `ModifyIndex`. Every write is a transaction, because only these
//! return it.

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::{Method, StatusCode};
use serde_json::{Value as Json, json};

use super::http::{HttpConnection, Server, header, status_error};
use super::url::Url;
use crate::core::check::history::{Request, ReturnValue};
use crate::core::types::entry::{Condition, Entry, Key, Operation, OperationResult};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{
    Capabilities, Connection, Driver, condition_failed, entry_answer, new_entry, operations_of,
    page_answer, unavailable, value_number, version_number, write_answer,
};
use crate::tools::fuzz::promise::Promise;
use crate::tools::fuzz::values::{parse_value, value_text};

pub struct Consul {
    pub server: Server,
    pub reads: Reads,
}

/// A consistency mode of Consul.
#[derive(Clone, Copy)]
pub struct Reads {
    query: &'static str,
    name: &'static str,
}

impl Reads {
    pub fn of(url: &Url) -> Result<Self> {
        let is_set = |name| url.flag(name).map(|flag| flag == Some(true));
        let (query, name) = match (url.flag("consistent")?, is_set("default")?, is_set("stale")?) {
            (None | Some(true), false, false) => ("consistent", "reads in the mode consistent"),
            (None | Some(false), false, true) => ("stale", "reads in the mode stale"),
            (None | Some(false), _, false) => ("", "reads in the mode default"),
            _ => return Err(Error::invalid("name only one of consistent, default and stale")),
        };
        Ok(Self { query, name })
    }
}

#[async_trait]
impl Driver for Consul {
    fn capabilities(&self) -> Capabilities {
        let promises = [Promise::Fencing, Promise::Lists, Promise::Transactions];
        let store = Capabilities::CONDITIONS_ONLY.with(&promises);
        Capabilities { parallel_programs: 8, endpoints: self.server.endpoints.count(), ..store }
    }

    async fn connect(&self, client: usize) -> Result<Box<dyn Connection>> {
        Ok(Box::new(ConsulConnection(self.server.connection(client), self.reads)))
    }

    fn reads(&self) -> Option<&'static str> {
        Some(self.reads.name)
    }

    async fn server_version(&self) -> Option<String> {
        let mut http = self.server.connection(0);
        let response =
            http.send(http.request(Method::GET, "/v1/agent/self", "").ok()?).await.ok()?;
        let agent: Json = serde_json::from_slice(response.body()).ok()?;
        Some(format!("Consul {}", agent["Config"]["Version"].as_str()?))
    }
}

struct ConsulConnection(HttpConnection, Reads);

#[async_trait]
impl Connection for ConsulConnection {
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        let mode = self.1.query;
        match request {
            Request::Get(key) | Request::Entry(key) | Request::Has(key) => {
                let entry = self.read(&format!("/v1/kv/{key}?{mode}")).await?.pop();
                entry.map(entry_answer).ok_or_else(|| Error::absent(key.as_str()))
            }
            Request::List(query) => {
                let prefix = String::from_utf8_lossy(&query.prefix);
                let mut entries = self.read(&format!("/v1/kv/{prefix}?recurse&{mode}")).await?;
                // Consul has no pages.
                entries.retain(|entry| entry.key.as_str().as_bytes() > &query.after[..]);
                let has_more = entries.len() > query.items_max();
                entries.truncate(query.items_max());
                Ok(page_answer(entries, has_more))
            }
            Request::Put(_) | Request::Delete(_) | Request::Transact(_) => {
                let results = self.transact(&operations_of(request)).await?;
                Ok(write_answer(request, results.ok_or_else(|| condition_failed(request))?))
            }
        }
    }

    fn take_transcript(&mut self) -> String {
        self.0.transcript.take()
    }
}

impl ConsulConnection {
    async fn read(&mut self, path: &str) -> Result<Vec<Entry>> {
        let response = self.0.send(self.0.request(Method::GET, path, "")?).await?;
        match response.status() {
            StatusCode::NOT_FOUND if header(&response, "x-consul-index").is_some() => {
                Ok(Vec::new())
            }
            StatusCode::OK => match parse(response.body())? {
                Json::Array(items) => items.iter().map(entry_in).collect(),
                _ => Err(Error::invalid("no list in the answer; is this Consul?")),
            },
            _ => Err(status_error(&response).context("is this Consul?")),
        }
    }

    /// Returns the result of each operation, or None if a condition does not hold.
    async fn transact(&mut self, operations: &[Operation]) -> Result<Option<Vec<OperationResult>>> {
        let body: Json =
            operations.iter().flat_map(steps).map(|step| json!({ "KV": step })).collect();
        let response =
            self.0.send(self.0.request(Method::PUT, "/v1/txn", body.to_string())?).await?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::CONFLICT if !response.body().windows(6).any(|word| word == b"denied") => {
                return Ok(None);
            }
            StatusCode::CONFLICT => {
                return Err(Error::permission_denied(status_error(&response).message()));
            }
            _ => return Err(status_error(&response)),
        }

        let answer = parse(response.body())?;
        let result = |operation: &Operation| {
            let key = operation.key();
            let found = items_in(&answer["Results"])
                .map(|it| &it["KV"])
                .find(|it| it["Key"] == key.as_str());
            Ok(match operation {
                Operation::Put { value, .. } => {
                    let version = found.and_then(|entry| entry["ModifyIndex"].as_i64());
                    let version =
                        version.ok_or_else(|| unavailable("Consul named no index for a write"))?;
                    OperationResult::Put(new_entry(key.clone(), value_number(value), version))
                }
                Operation::Delete { .. } => OperationResult::Deleted(found.is_some()),
                Operation::Check { .. } => OperationResult::Checked,
            })
        };
        operations.iter().map(result).collect::<Result<_>>().map(Some)
    }
}

/// Returns the steps of a transaction for one operation.
fn steps(operation: &Operation) -> Vec<Json> {
    let step = |verb: &str| json!({ "Verb": verb, "Key": operation.key().as_str() });
    let verb = match (operation, operation.condition()) {
        (Operation::Put { .. }, Condition::None) => "set",
        (Operation::Put { .. }, _) => "cas",
        (Operation::Delete { .. }, Condition::None) => "delete",
        (Operation::Delete { .. }, _) => "delete-cas",
        (Operation::Check { .. }, Condition::Absent) => "check-not-exists",
        (Operation::Check { .. }, _) => "check-index",
    };
    let mut main_step = step(verb);
    if let Condition::Version(version) = operation.condition() {
        main_step["Index"] = version_number(version).into();
    }
    match operation {
        Operation::Put { value, .. } => {
            main_step["Value"] = BASE64_STANDARD.encode(value_text(value)).into();
            vec![main_step]
        }
        // A delete does not say whether its key existed, and a plain `get` fails if it does not.
        Operation::Delete { .. } => vec![step("get-tree"), main_step],
        Operation::Check { .. } => vec![main_step],
    }
}

fn parse(body: &[u8]) -> Result<Json> {
    serde_json::from_slice(body)
        .map_err(|_| Error::invalid("no JSON in the answer; is this Consul?"))
}

fn items_in(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}

fn entry_in(item: &Json) -> Result<Entry> {
    let value =
        BASE64_STANDARD.decode(item["Value"].as_str().unwrap_or_default()).unwrap_or_default();
    let key = Key::new(item["Key"].as_str().unwrap_or_default())?;
    Ok(new_entry(key, parse_value(&value), item["ModifyIndex"].as_i64().unwrap_or_default()))
}
