//! Converts the writes of JavaScript to operations, and results to the JSON that JavaScript reads.
//!
//! In that JSON, a value is a string with its payload, because `JSON.parse` would round its integers.

use napi_derive::napi;
use plimsoll::entry::{
    Change, Condition, Entry, Key, Operation, OperationResult, Page, PutOptions, Read, Ttl, Version,
};
use plimsoll::error::{Error, Result};
use plimsoll::json::payload;
use plimsoll::store::{Info, ResolvedWrite};
use plimsoll::value::{Moves, Table, TableKey};
use plimsoll_bindings::condition;
use serde_json::{Value as Json, json};

use crate::payload::{Attachments, Payload, Received};

/// A put, a delete or a check.
#[napi(object, object_to_js = false)]
pub struct Write {
    pub op: String,
    pub key: String,
    /// Payload of a put.
    pub value: Option<Payload>,
    /// Time to live of a put, in seconds.
    pub ttl: Option<f64>,
    pub if_absent: Option<bool>,
    pub if_version: Option<String>,
}

impl Write {
    /// Takes the payload, while the thread of JavaScript waits.
    pub fn receive(mut self) -> (Option<Received>, Self) {
        (self.value.take().map(Received::new), self)
    }

    /// Returns the operation.
    pub fn into_operation(self, payload: Option<Received>) -> Result<Operation> {
        let key = Key::new(&self.key)?;
        let if_version = self.if_version.as_deref();
        let condition = condition(self.if_absent.unwrap_or(false), if_version)?;
        match (self.op.as_str(), payload) {
            ("put", Some(payload)) => {
                let value = payload.decode()?;
                let ttl = Ttl::from_seconds(self.ttl.unwrap_or(0.0))?;
                Ok(Operation::Put { key, value, options: PutOptions { ttl, condition } })
            }
            ("delete", None) => Ok(Operation::Delete {
                key,
                if_version: if_version.map(Version::parse).transpose()?,
            }),
            ("check", None) if condition == Condition::None => {
                Err(Error::invalid("a check needs a condition; set ifVersion or ifAbsent"))
            }
            ("check", None) => Ok(Operation::Check { key, condition }),
            (op, _) => Err(Error::invalid(format!("{op:?} is not an operation"))),
        }
    }
}

pub fn info(info: &Info) -> Json {
    json!({
        "id": info.id,
        "backend": info.backend.as_str(),
        "consistency": info.consistency.as_str(),
        "durable": info.durable,
        "list": info.list,
        "versioned": info.versioned,
        "conditionalPut": info.conditional_put,
        "ttl": info.ttl,
        "transact": info.transact,
        "watch": info.watch,
    })
}

/// Returns an entry without its value, which the writer knows already.
pub fn written(entry: &Entry) -> Json {
    let (version, expires_at) = (entry.version.to_string(), entry.expires_at.map(|time| time.0));
    json!({ "key": entry.key.as_str(), "version": version, "expiresAt": expires_at })
}

pub fn entry(entry: &Entry, out: &Attachments) -> Result<Json> {
    let mut json = written(entry);
    json["value"] = out.encode(&entry.value)?.into();
    Ok(json)
}

pub fn read(read: &Read<Option<Entry>>, out: &Attachments) -> Result<Json> {
    let Some(found) = &read.found else { return Ok(Json::Null) };
    let mut json = entry(found, out)?;
    json["position"] = read.position.map(|version| version.to_string()).into();
    Ok(json)
}

pub fn page(read: &Read<Page>, out: &Attachments) -> Result<Json> {
    let Page { items, cursor, has_more } = &read.found;
    let position = read.position.map(|version| version.to_string());
    let mut json = json!({ "cursor": cursor, "hasMore": has_more, "position": position });
    json["items"] = items.iter().map(|item| entry(item, out)).collect::<Result<_>>()?;
    Ok(json)
}

pub fn results(results: &[OperationResult]) -> Json {
    let to_json = |result: &OperationResult| match result {
        OperationResult::Put(entry) => written(entry),
        OperationResult::Deleted(was_present) => Json::Bool(*was_present),
        OperationResult::Checked => Json::Bool(true),
    };
    results.iter().map(to_json).collect()
}

pub fn resolved(write: &ResolvedWrite, out: &Attachments) -> Json {
    match write {
        ResolvedWrite::Set => Json::Null,
        // The caller of `increment` does not know the value.
        ResolvedWrite::Put(put) => entry(put, out).unwrap_or_else(|_| written(put)),
        ResolvedWrite::Deleted(was_present) => Json::Bool(*was_present),
        ResolvedWrite::Transacted(all) => results(all),
    }
}

pub fn change(change: &Change, out: &Attachments) -> Result<Json> {
    let events = change.events.iter().map(|event| {
        let mut json = json!({ "type": event.kind.as_str(), "key": event.key.as_str() });
        json["entry"] = event.entry.as_ref().map(|it| entry(it, out)).transpose()?.into();
        Ok(json)
    });
    let mut json = json!({ "revision": change.revision.to_string() });
    json["events"] = events.collect::<Result<_>>()?;
    Ok(json)
}

pub fn error(error: &Error) -> Json {
    let details = error.details().iter().map(|(name, detail)| (name.as_str(), detail.clone()));
    let details = payload::encode(&details.collect::<Table>().into());
    json!({
        "kind": error.kind().as_str(),
        "message": error.message(),
        "outcome": error.outcome().map(|outcome| outcome.as_str()),
        "retryable": error.retryable(),
        "details": String::from_utf8_lossy(details.as_deref().unwrap_or(b"{}")),
    })
}

/// Parses the text that `encodeMoves` in `lib/moves.js` writes.
pub fn moves(json: &str) -> Result<Moves> {
    type Places = Vec<(usize, Json)>;
    let (stored, new, same): (Places, Places, Vec<(usize, usize)>) = serde_json::from_str(json)
        .map_err(|error| Error::internal(format!("the moves of an update: {error}")))?;
    let place = |(parent, key): (usize, Json)| match key.as_i64() {
        Some(position) => (parent, TableKey::Integer(position)),
        None => (parent, TableKey::from(key.as_str().unwrap_or_default())),
    };
    let stored = stored.into_iter().map(place).collect();
    let new = new.into_iter().map(place).collect();
    Ok(Moves { stored, new, same })
}
