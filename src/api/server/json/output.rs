//! Writes results and errors as JSON. Values have the form of [`payload`], which loses nothing.

use serde_json::{Map, Value as Json, json};

use crate::adapters::json::payload;
use crate::api::server::caller::{CallError, revision_of};
use crate::api::server::proto::StatusResponse;
use crate::core::types::entry::{Change, Entry, Event, OperationResult, Page, Read, Shapes};
use crate::core::types::error::{Outcome, Result};
use crate::core::types::value::Shape;
use crate::stores::store::Info;

pub(super) fn entry(entry: &Entry, shape: &Shape) -> Result<String> {
    // The value is already text, so it is joined with the other members as text.
    let value =
        String::from_utf8(payload::encode_shaped(&entry.value, shape)?).expect("JSON is UTF-8");
    let metadata = metadata(entry).to_string();
    Ok(format!(r#"{{"key":{},"value":{value},{}"#, json!(entry.key.as_str()), &metadata[1..]))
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

pub(super) fn page(Read { found: page, position, shapes }: &Read<Page>) -> Result<String> {
    let items = page.items.iter().map(|item| entry(item, shapes.get(&item.key)));
    let items = items.collect::<Result<Vec<_>>>()?.join(",");
    let position = position.map(|it| format!(r#","position":"{it}""#)).unwrap_or_default();
    let (cursor, has_more) = (json!(page.cursor), page.has_more);
    Ok(format!(r#"{{"items":[{items}],"cursor":{cursor},"has_more":{has_more}{position}}}"#))
}

/// Returns a change as a server-sent event.
pub(super) fn event(change: &Change, shapes: &Shapes) -> Result<String> {
    let key_event = |event: &Event| {
        let (kind, key) = (event.kind.as_str(), json!(event.key.as_str()));
        let entry = event
            .entry
            .as_ref()
            .map_or(Ok("null".to_owned()), |it| entry(it, shapes.get(&it.key)))?;
        Ok(format!(r#"{{"kind":"{kind}","key":{key},"entry":{entry}}}"#))
    };
    let events = change.events.iter().map(key_event).collect::<Result<Vec<_>>>()?.join(",");
    let version = change.revision;
    Ok(format!("id: {version}\ndata: {{\"version\":\"{version}\",\"events\":[{events}]}}\n\n"))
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
