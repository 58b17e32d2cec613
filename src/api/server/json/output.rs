//! Writes results and errors as JSON. Values have the form of a [`Payload`], which loses nothing.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Map, Value as Json, json};

use crate::adapters::json::payload::Payload;
use crate::api::server::budget::{Budget, Buffer};
use crate::api::server::caller::{CallError, revision_of};
use crate::api::server::proto::StatusResponse;
use crate::core::types::entry::{Change, Entry, OperationResult, Page, Read};
use crate::core::types::error::{Error, Outcome, Result};
use crate::stores::store::Info;

pub(super) fn entry(entry: &Entry, budget: &Arc<Budget>) -> Result<Bytes> {
    let mut body = budget.buffer();
    write_entry(&mut body, entry)?;
    body.append(b"\n")?;
    Ok(body.finish())
}

fn write_entry(body: &mut Buffer, entry: &Entry) -> Result<()> {
    body.append(br#"{"key":"#)?;
    write_json(body, entry.key.as_str())?;
    body.append(br#","value":"#)?;
    write_json(body, &Payload::new(&entry.value)?)?;
    // The metadata continues the same object, so its opening brace becomes a comma.
    body.append(b",")?;
    body.append(&metadata(entry).to_string().as_bytes()[1..])
}

fn write_json(body: &mut Buffer, json: &(impl Serialize + ?Sized)) -> Result<()> {
    serde_json::to_writer(body, json).map_err(|error| {
        io::Error::from(error).downcast::<Error>().expect("only the budget fails a write")
    })
}

/// Returns the fields of an entry that the store has chosen.
fn metadata(entry: &Entry) -> Json {
    json!({
        "version": entry.version.to_string(),
        "revision": revision_of(entry.version),
        "expires_at_ms": entry.expires_at.map(|time| time.0),
    })
}

pub(super) fn result(result: &OperationResult) -> Json {
    match result {
        OperationResult::Put(entry) => metadata(entry),
        OperationResult::Deleted(deleted) => json!({ "deleted": deleted }),
        OperationResult::Checked => json!({}),
    }
}

/// Returns a page. It ends early if its JSON, which can be 17 times its size, would exceed the budget.
pub(super) fn page(read: &Read<Page>, budget: &Arc<Budget>) -> Result<Bytes> {
    let Read { found: page, position } = read;
    let mut cursor = page.cursor.as_str();
    let mut has_more = page.has_more;
    let mut body = budget.buffer();
    body.append(br#"{"items":["#)?;
    for (index, item) in page.items.iter().enumerate() {
        if index == 0 {
            write_entry(&mut body, item)?;
            continue;
        }
        // An entry that does not fit starts the next page, where it has the whole budget.
        let start = body.len();
        let fits = start < budget.page_bytes_max()
            && body.append(b",").is_ok()
            && write_entry(&mut body, item).is_ok();
        if !fits {
            body.make_room(0)?.truncate(start);
            cursor = page.items[index - 1].key.as_str();
            has_more = true;
            break;
        }
    }
    body.append(format!(r#"],"cursor":{},"has_more":{has_more}"#, json!(cursor)).as_bytes())?;
    if let Some(position) = position {
        body.append(format!(r#","position":"{position}""#).as_bytes())?;
    }
    body.append(b"}\n")?;
    Ok(body.finish())
}

/// Returns a change as a server-sent event.
pub(super) fn event(change: &Change, budget: &Arc<Budget>) -> Result<Bytes> {
    let version = change.revision;
    let mut body = budget.buffer();
    body.append(format!("id: {version}\ndata: ").as_bytes())?;
    body.append(format!(r#"{{"version":"{version}","events":["#).as_bytes())?;
    for (index, event) in change.events.iter().enumerate() {
        if index > 0 {
            body.append(b",")?;
        }
        let kind = event.kind.as_str();
        let key = json!(event.key.as_str());
        body.append(format!(r#"{{"kind":"{kind}","key":{key},"entry":"#).as_bytes())?;
        match &event.entry {
            Some(entry) => write_entry(&mut body, entry)?,
            None => body.append(b"null")?,
        }
        body.append(b"}")?;
    }
    body.append(b"]}\n\n")?;
    Ok(body.finish())
}

/// Returns the server-sent event that ends a watch.
pub(super) fn error_event(failure: &CallError) -> String {
    format!("event: error\ndata: {}\n\n", error(failure))
}

pub(super) fn error(failure: &CallError) -> Json {
    let details = failure.details().filter_map(|(name, value)| {
        Some((name.to_owned(), crate::adapters::json::to_json(name, &value).ok()?))
    });
    json!({ "error": {
        "kind": failure.error.kind().constant(),
        "message": failure.message(),
        "outcome": failure.error.outcome().map(Outcome::as_str),
        "retryable": failure.is_retryable,
        "details": details.collect::<Map<_, _>>(),
    }})
}

pub(super) fn info(info: &Info) -> Json {
    let (backend, consistency) = (info.backend.as_str(), info.consistency.as_str());
    let mut object = json!({ "id": info.id, "backend": backend, "consistency": consistency });
    for (name, is_supported) in info.capabilities() {
        object[name] = is_supported.into();
    }
    object
}

pub(super) fn status(status: &StatusResponse) -> Json {
    let StatusResponse { ready, node, leader, members, stores } = status;
    json!({ "ready": ready, "node": node, "leader": leader, "members": members, "stores": stores })
}
