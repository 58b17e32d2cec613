//! Writes a history as JSON lines. Fields are in the order of the documentation. Optional fields
//! without a value are omitted.

use std::io::{self, Write};

use serde_json::{Map, Value as Json};

use super::HEADER;
use crate::adapters::json;
use crate::core::check::history::{
    Call, CallResult, CommandId, Delivery, History, LogPosition, Maintenance, MaintenanceKind,
    Observation, Request, ReturnValue,
};
use crate::core::check::spec::Rejection;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{
    Condition, Entry, Event, EventKind, Key, Operation, OperationResult, Page, Ttl, Version,
};
use crate::core::types::value::{Encoded, Value};

/// Writes a history to a file or another writer.
///
/// # Errors
/// An error of the writer.
pub fn write(history: &History, writer: &mut impl Write) -> io::Result<()> {
    writeln!(writer, "{HEADER}")?;
    for call in &history.calls {
        writeln!(writer, "{}", call_line(call))?;
    }
    for delivery in &history.deliveries {
        writeln!(writer, "{}", delivery_json(delivery))?;
    }
    for maintenance in &history.maintenance {
        writeln!(writer, "{}", maintenance_json(maintenance))?;
    }
    Ok(())
}

/// Formats a call as one JSON line of a history file, without the line break.
#[must_use]
pub fn call_line(call: &Call) -> String {
    call_json(call).to_string()
}

/// Builds a JSON object.
#[derive(Default)]
struct Object(Map<String, Json>);

impl Object {
    fn with(mut self, name: &str, value: impl Into<Json>) -> Self {
        self.0.insert(name.to_owned(), value.into());
        self
    }

    fn with_some(self, name: &str, value: Option<impl Into<Json>>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// Adds bytes as text, or as hexadecimal digits in the field `name_hex` if they are not UTF-8.
    fn with_bytes(self, name: &str, bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok("") => self,
            Ok(text) => self.with(name, text),
            Err(_) => self.with(&format!("{name}_hex"), to_hex(bytes)),
        }
    }

    /// Adds a value as JSON. If JSON cannot represent the exact value, adds its canonical encoding
    /// as hexadecimal digits.
    fn with_value(self, value: &Value) -> Self {
        if let Ok(json) = json::to_json("value", value)
            && json::from_json(json.clone()).as_ref() == Some(value)
        {
            return self.with("value", json);
        }
        let encoded = Encoded::new(value).expect("values are validated when they enter the engine");
        self.with("value_hex", to_hex(encoded.as_bytes()))
    }

    fn with_ttl(self, ttl: Option<Ttl>) -> Self {
        self.with_some("ttl_ms", ttl.map(Ttl::as_ms))
    }

    fn with_condition(self, condition: Condition) -> Self {
        match condition {
            Condition::None => self,
            Condition::Absent => self.with("if_absent", true),
            Condition::Version(version) => self.with("if_version", version.to_string()),
        }
    }

    fn with_entry(self, value: &Value, version: Version, deadline: Option<UnixMillis>) -> Self {
        self.with_value(value)
            .with("version", version.to_string())
            .with_some("expires_at", deadline.map(|deadline| deadline.0))
    }
}

impl From<Object> for Json {
    fn from(object: Object) -> Self {
        Self::Object(object.0)
    }
}

fn call_json(call: &Call) -> Json {
    let object = Object::default()
        .with("id", call.id)
        .with("client", call.client)
        .with("node", call.node)
        .with("from", call.called_at)
        .with_some("to", call.returned_at)
        .with("keyspace", call.keyspace.as_str());
    let object = match &call.request {
        Request::Get(key) => object.with("get", key.as_str()),
        Request::Entry(key) => object.with("entry", key.as_str()),
        Request::Has(key) => object.with("has", key.as_str()),
        Request::Put(put) => {
            object.with("put", put_json(&put.key, &put.value, put.ttl, put.condition))
        }
        Request::Delete(delete) => {
            object.with("delete", delete_json(&delete.key, delete.if_version))
        }
        Request::List(query) => {
            let list = Object::default()
                .with_bytes("prefix", &query.prefix)
                .with_bytes("after", &query.after)
                .with("limit", query.items_max());
            object.with("list", list)
        }
        Request::Transact(operations) => {
            object.with("transact", operations.iter().map(operation_json).collect::<Vec<_>>())
        }
    };
    let object = match &call.outcome {
        CallResult::Ok(returned) => object.with("ok", return_value_json(returned)),
        CallResult::Failed(rejection) => object.with("failed", rejection_json(rejection)),
        CallResult::Unknown => object.with("unknown", true),
    };
    object
        .with_some("command", call.command.as_deref().map(command_id_json))
        .with_some("label", call.log_position.map(log_position_json))
        .into()
}

fn put_json(key: &Key, value: &Value, ttl: Option<Ttl>, condition: Condition) -> Object {
    let object = Object::default().with("key", key.as_str()).with_value(value);
    object.with_ttl(ttl).with_condition(condition)
}

fn delete_json(key: &Key, if_version: Option<Version>) -> Object {
    let condition = if_version.map_or(Condition::None, Condition::Version);
    Object::default().with("key", key.as_str()).with_condition(condition)
}

fn operation_json(operation: &Operation) -> Json {
    let object = Object::default();
    match operation {
        Operation::Put { key, value, options } => {
            object.with("put", put_json(key, value, options.ttl, options.condition))
        }
        Operation::Delete { key, if_version } => {
            object.with("delete", delete_json(key, *if_version))
        }
        Operation::Check { key, condition } => {
            let check = Object::default().with("key", key.as_str()).with_condition(*condition);
            object.with("check", check)
        }
    }
    .into()
}

fn return_value_json(returned: &ReturnValue) -> Json {
    match returned {
        ReturnValue::Entry(observation) => {
            let Observation { value, version, expires_at } = observation.as_ref();
            Object::default().with_entry(value, *version, *expires_at).into()
        }
        ReturnValue::Present(is_present) => Json::Bool(*is_present),
        ReturnValue::Page(page) => {
            let Page { items, cursor, has_more } = page.as_ref();
            Object::default()
                .with("items", items.iter().map(entry_json).collect::<Vec<_>>())
                .with("cursor", cursor.as_str())
                .with("has_more", *has_more)
                .into()
        }
        ReturnValue::Transacted(results) => results.iter().map(result_json).collect(),
    }
}

fn entry_json(entry: &Entry) -> Json {
    let Entry { key, value, version, expires_at } = entry;
    Object::default().with("key", key.as_str()).with_entry(value, *version, *expires_at).into()
}

fn result_json(result: &OperationResult) -> Json {
    match result {
        OperationResult::Put(entry) => entry_json(entry),
        OperationResult::Deleted(was_present) => Json::Bool(*was_present),
        OperationResult::Checked => "holds".into(),
    }
}

fn rejection_json(rejection: &Rejection) -> Object {
    Object::default()
        .with("kind", rejection.kind.constant())
        .with_some("version", rejection.current.map(|version| version.to_string()))
        .with_some("index", rejection.index)
}

fn command_id_json(command: &CommandId) -> Object {
    let CommandId { session: (epoch, index), seq } = *command;
    Object::default().with("epoch", epoch_to_hex(epoch)).with("index", index).with("seq", seq)
}

fn log_position_json(position: LogPosition) -> Object {
    let LogPosition { index, log_time, epoch } = position;
    let object = Object::default().with("index", index).with("log_time", log_time.0);
    object.with("epoch", epoch_to_hex(epoch))
}

fn delivery_json(delivery: &Delivery) -> Json {
    Object::default()
        .with("watch", delivery.watch)
        .with("client", delivery.client)
        .with("node", delivery.node)
        .with("at", delivery.delivered_at)
        .with("keyspace", delivery.keyspace.as_str())
        .with_bytes("prefix", &delivery.prefix)
        .with_some("after", delivery.after.map(|after| after.to_string()))
        .with("revision", delivery.change.revision.to_string())
        .with("events", delivery.change.events.iter().map(event_json).collect::<Vec<_>>())
        .into()
}

fn event_json(event: &Event) -> Json {
    let object = Object::default().with(event.kind.as_str(), event.key.as_str());
    match (&event.entry, event.kind) {
        (Some(entry), EventKind::Put) => {
            object.with_entry(&entry.value, entry.version, entry.expires_at).into()
        }
        _ => object.into(),
    }
}

fn maintenance_json(maintenance: &Maintenance) -> Json {
    // In the file, "upkeep" is the kind of maintenance, and "label" is the log position.
    let object = Object::default();
    let object = match maintenance.work {
        MaintenanceKind::Advance => object.with("upkeep", "advance"),
        MaintenanceKind::Restore => object.with("upkeep", "restore"),
        MaintenanceKind::Execute(command) => {
            object.with("upkeep", "execute").with("command", command_id_json(&command))
        }
    };
    object.with("label", log_position_json(maintenance.log_position)).into()
}

/// Formats an epoch as hexadecimal text, because many JSON parsers round large numbers.
fn epoch_to_hex(epoch: u64) -> String {
    format!("{epoch:016x}")
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
