//! Reads a history from JSON lines. Equal keys, values and observations share their memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value as Json;

use super::HEADER;
use super::fields::{Fields, ParseResult, from_hex};
use super::strict::Strict;
use crate::adapters::history::lines::{Lines, line_error};
use crate::adapters::json;
use crate::core::check::history::{
    Call, CallResult, CommandId, Delivery, History, LogPosition, Maintenance, MaintenanceKind,
    Observation, Request, ReturnValue,
};
use crate::core::check::spec::Rejection;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{
    Change, Condition, Entry, Event, EventKind, Key, ListQuery, Operation, OperationResult, Page,
    PutOptions, Ttl, Version,
};
use crate::core::types::error::{ErrorKind, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::{Encoded, Value};

/// The JSON field that contains the return value of a successful call.
const RETURN_VALUE_FIELD: &str = "ok";

/// Largest log index that a history file may contain.
const LOG_INDEX_MAX: u64 = i64::MAX.cast_unsigned();

/// Reads a history from a file or another reader.
///
/// # Errors
/// - `INVALID` if a line does not match the documented format. `details.line` contains its number.
/// - `UNAVAILABLE` if the reader fails
pub fn read(reader: impl BufRead) -> Result<History> {
    read_lines(Lines::new(reader))
}

pub(in crate::adapters::history) fn read_lines(mut lines: Lines<impl BufRead>) -> Result<History> {
    let mut parser = Parser::default();
    if lines.next_with_text()? != Some(HEADER.as_bytes()) {
        return Err(line_error(1, format!("the first line must be {HEADER}")));
    }
    while let Some(line) = lines.next_with_text()? {
        let result = match serde_json::from_slice(line) {
            Ok(Strict(json)) => parser.add_line(json),
            Err(error) => Err(format!("invalid JSON: {error}")),
        };
        result.map_err(|problem| line_error(lines.number, problem))?;
    }
    Ok(parser.history)
}

/// Builds a history from JSON lines. Interns repeated keys and values to save memory.
#[derive(Default)]
struct Parser {
    history: History,
    /// Ids of all calls so far.
    ids: BTreeSet<u64>,
    keyspaces: BTreeMap<String, Keyspace>,
    keys: BTreeMap<String, Key>,
    /// Interned values, by their encoded bytes.
    values: BTreeMap<Bytes, Arc<Value>>,
    /// Interned entries that calls returned, by epoch and revision.
    observations: BTreeMap<(u64, u64), Arc<Observation>>,
}

impl Parser {
    /// Adds a line to the history.
    fn add_line(&mut self, line: Json) -> ParseResult<()> {
        // A line describes a client call, a change that a watch delivered, or maintenance work.
        let mut fields = Fields::new(line, "the line")?;
        if fields.has("id") {
            let call = self.read_call(&mut fields)?;
            if !self.ids.insert(call.id) {
                return Err(format!("an earlier call has the same id {}", call.id));
            }
            self.history.calls.push(call);
        } else if fields.has("watch") {
            let delivery = self.read_delivery(&mut fields)?;
            self.history.deliveries.push(delivery);
        } else if fields.has("upkeep") {
            self.history.maintenance.push(read_maintenance(&mut fields)?);
        } else {
            return Err("the line needs the field id, watch or upkeep".to_owned());
        }
        fields.finish()
    }

    fn read_call(&mut self, fields: &mut Fields) -> ParseResult<Call> {
        let called_at = fields.number("from")?;
        let returned_at = fields.optional_number("to")?;
        if returned_at.is_some_and(|returned_at| returned_at < called_at) {
            return Err("to must not be less than from".to_owned());
        }
        let request = self.read_request(fields)?;
        let mut call = Call {
            id: fields.number("id")?,
            client: fields.number_u32("client")?,
            node: fields.number_u32("node")?,
            called_at,
            returned_at,
            keyspace: self.read_keyspace(fields)?,
            outcome: self.read_call_result(fields, &request)?,
            request,
            command: None,
            log_position: None,
        };

        // Optional fields: "command" is the id of a write, and "label" is the call's log position.
        if let Some(command) = fields.optional_object("command")? {
            call.command = Some(Box::new(read_command_id(command)?));
        }
        if let Some(position) = fields.optional_object("label")? {
            call.log_position = Some(read_log_position(position)?);
        }
        Ok(call)
    }

    fn read_keyspace(&mut self, fields: &mut Fields) -> ParseResult<Keyspace> {
        let name = fields.text("keyspace")?;
        if let Some(keyspace) = self.keyspaces.get(&name) {
            return Ok(keyspace.clone());
        }
        let keyspace = Keyspace::new(&name).map_err(|error| error.message().to_owned())?;
        self.keyspaces.insert(name, keyspace.clone());
        Ok(keyspace)
    }

    fn intern_key(&mut self, name: String) -> ParseResult<Key> {
        if let Some(key) = self.keys.get(&name) {
            return Ok(key.clone());
        }
        let key = Key::new(&name).map_err(|error| error.message().to_owned())?;
        self.keys.insert(name, key.clone());
        Ok(key)
    }

    /// Reads a value from the field `value` as JSON, or from `value_hex` as its canonical encoding.
    fn read_value(&mut self, fields: &mut Fields) -> ParseResult<Arc<Value>> {
        let encoded = match (fields.take("value"), fields.take("value_hex")) {
            (Some(json), None) => {
                let value = json::from_json(json).ok_or("value must not be null")?;
                Encoded::new(&value).map_err(|error| error.message().to_owned())?
            }
            (None, Some(Json::String(hex))) => {
                let bytes = from_hex(&hex).ok_or("value_hex is not hexadecimal")?;
                Encoded::from_bytes(bytes.into())
                    .map_err(|_| "value_hex is not the canonical encoding of a value".to_owned())?
            }
            _ => return Err("use either value or value_hex, which is a string".to_owned()),
        };

        // Equal values share their memory, because a history can contain many calls.
        let bytes = encoded.as_bytes().clone();
        Ok(Arc::clone(self.values.entry(bytes).or_insert_with(|| Arc::new(encoded.decode()))))
    }

    /// Reads the request of a call. The line must contain exactly one request, such as `put`.
    fn read_request(&mut self, fields: &mut Fields) -> ParseResult<Request> {
        let mut requests = Vec::new();
        if let Some(key) = fields.optional_text("get")? {
            requests.push(Request::Get(self.intern_key(key)?));
        }
        if let Some(key) = fields.optional_text("entry")? {
            requests.push(Request::Entry(self.intern_key(key)?));
        }
        if let Some(key) = fields.optional_text("has")? {
            requests.push(Request::Has(self.intern_key(key)?));
        }

        if let Some(put) = fields.optional_object("put")? {
            let (key, value, options) = self.read_put(put)?;
            requests.push(Request::put(key, value, options));
        }
        if let Some(delete) = fields.optional_object("delete")? {
            let (key, if_version) = self.read_delete(delete)?;
            requests.push(Request::delete(key, if_version));
        }
        if let Some(list) = fields.optional_object("list")? {
            requests.push(Request::list(read_query(list)?));
        }
        if let Some(operations) = fields.optional_list("transact")? {
            let operations = operations.into_iter().map(|item| self.read_operation(item));
            requests.push(Request::transact(operations.collect::<ParseResult<_>>()?));
        }

        match requests.pop() {
            Some(request) if requests.is_empty() => Ok(request),
            _ => Err("use one of get, entry, has, put, delete, list, transact".to_owned()),
        }
    }

    fn read_put(&mut self, mut fields: Fields) -> ParseResult<(Key, Arc<Value>, PutOptions)> {
        let key = self.intern_key(fields.text("key")?)?;
        let value = self.read_value(&mut fields)?;
        let ttl = match fields.optional_number("ttl_ms")? {
            Some(0) => return Err("ttl_ms must be positive; omit it for no expiry".to_owned()),
            Some(ttl) => Ttl::from_ms(ttl).map_err(|error| error.message().to_owned())?,
            None => None,
        };
        let condition = fields.condition()?;
        fields.finish()?;
        Ok((key, value, PutOptions { ttl, condition }))
    }

    fn read_delete(&mut self, mut fields: Fields) -> ParseResult<(Key, Option<Version>)> {
        let key = self.intern_key(fields.text("key")?)?;
        let if_version = fields.optional_version("if_version")?;
        fields.finish()?;
        Ok((key, if_version))
    }

    fn read_operation(&mut self, operation: Json) -> ParseResult<Operation> {
        let mut fields = Fields::new(operation, "an operation")?;
        let put = fields.optional_object("put")?;
        let delete = fields.optional_object("delete")?;
        let check = fields.optional_object("check")?;
        fields.finish()?;
        match (put, delete, check) {
            (Some(put), None, None) => {
                let (key, value, options) = self.read_put(put)?;
                Ok(Operation::Put { key, value: value.as_ref().clone(), options })
            }
            (None, Some(delete), None) => {
                let (key, if_version) = self.read_delete(delete)?;
                Ok(Operation::Delete { key, if_version })
            }
            (None, None, Some(mut check)) => {
                let key = self.intern_key(check.text("key")?)?;
                let condition = check.condition()?;
                check.finish()?;
                if condition == Condition::None {
                    return Err("a check needs if_absent or if_version".to_owned());
                }
                Ok(Operation::Check { key, condition })
            }
            _ => Err("an operation needs one of put, delete, check".to_owned()),
        }
    }

    fn read_call_result(
        &mut self,
        fields: &mut Fields,
        request: &Request,
    ) -> ParseResult<CallResult> {
        let ok = fields.take(RETURN_VALUE_FIELD);
        let unknown = fields.take("unknown");
        let failed = fields.optional_object("failed")?;
        match (ok, failed, unknown) {
            (Some(returned), None, None) => {
                Ok(CallResult::Ok(self.read_return_value(returned, request)?))
            }
            (None, Some(rejection), None) => Ok(CallResult::failed(read_rejection(rejection)?)),
            (None, None, Some(Json::Bool(true))) => Ok(CallResult::Unknown),
            _ => Err("use one of ok, failed, or \"unknown\":true".to_owned()),
        }
    }

    /// Reads the return value of a successful call. Its form depends on the request.
    fn read_return_value(&mut self, json: Json, request: &Request) -> ParseResult<ReturnValue> {
        match (request, json) {
            (Request::Has(_) | Request::Delete(_), Json::Bool(is_present)) => {
                Ok(ReturnValue::Present(is_present))
            }
            (Request::Get(_) | Request::Entry(_) | Request::Put(_), entry) => {
                let mut fields = Fields::new(entry, RETURN_VALUE_FIELD)?;
                let observation = self.read_observation(&mut fields)?;
                fields.finish()?;
                Ok(ReturnValue::Entry(observation))
            }
            (Request::List(_), page) => self.read_page(page),
            (Request::Transact(_), Json::Array(results)) => {
                let results = results.into_iter().map(|item| self.read_operation_result(item));
                Ok(ReturnValue::transacted(results.collect::<ParseResult<_>>()?))
            }
            _ => Err(format!("{RETURN_VALUE_FIELD} does not match the request")),
        }
    }

    fn read_page(&mut self, page: Json) -> ParseResult<ReturnValue> {
        let mut fields = Fields::new(page, RETURN_VALUE_FIELD)?;
        let Some(items) = fields.optional_list("items")? else {
            return Err(format!("{RETURN_VALUE_FIELD} needs items"));
        };
        let items = items.into_iter().map(|item| self.read_entry(item));
        let page = Page {
            items: items.collect::<ParseResult<_>>()?,
            cursor: fields.text("cursor")?,
            has_more: fields.flag("has_more")?,
        };
        fields.finish()?;
        Ok(ReturnValue::page(page))
    }

    fn read_operation_result(&mut self, result: Json) -> ParseResult<OperationResult> {
        match result {
            Json::Bool(was_present) => Ok(OperationResult::Deleted(was_present)),
            Json::String(text) if text == "holds" => Ok(OperationResult::Checked),
            entry => self.read_entry(entry).map(OperationResult::Put),
        }
    }

    fn read_entry(&mut self, item: Json) -> ParseResult<Entry> {
        let mut fields = Fields::new(item, "an entry")?;
        let key = self.intern_key(fields.text("key")?)?;
        let observation = self.read_observation(&mut fields)?;
        fields.finish()?;
        Ok(to_entry(key, &observation))
    }

    /// Reads the value, version and deadline that a client observed.
    fn read_observation(&mut self, fields: &mut Fields) -> ParseResult<Arc<Observation>> {
        let value = self.read_value(fields)?;
        let version = fields.version("version")?;
        let expires_at = fields.optional_number("expires_at")?.map(UnixMillis);
        let observation = Observation { value, version, expires_at };

        // Calls that observed the same numbered version share its entry, to save memory.
        let Version::Numbered { epoch, revision } = version else {
            return Ok(Arc::new(observation));
        };
        let known = self.observations.entry((epoch, revision));
        let known = known.or_insert_with(|| Arc::new(observation.clone()));
        if **known == observation {
            return Ok(Arc::clone(known));
        }
        // The history contradicts itself. The checkers report this.
        Ok(Arc::new(observation))
    }

    fn read_delivery(&mut self, fields: &mut Fields) -> ParseResult<Delivery> {
        let events = fields.optional_list("events")?.ok_or("the line needs the field events")?;
        let events = events.into_iter().map(|event| self.read_event(event));
        let events = events.collect::<ParseResult<_>>()?;
        Ok(Delivery {
            watch: fields.number("watch")?,
            client: fields.number_u32("client")?,
            node: fields.number_u32("node")?,
            delivered_at: fields.number("at")?,
            keyspace: self.read_keyspace(fields)?,
            prefix: fields.bytes("prefix")?,
            after: fields.optional_version("after")?,
            change: Change { revision: fields.version("revision")?, events },
        })
    }

    fn read_event(&mut self, event: Json) -> ParseResult<Event> {
        let mut fields = Fields::new(event, "an event")?;
        // An event looks like {"delete":"x"}: the field name is its kind, and the value is its key.
        let kinds = [EventKind::Put, EventKind::Delete, EventKind::Expire];
        let kind = kinds.into_iter().find(|kind| fields.has(kind.as_str()));
        let kind = kind.ok_or("an event needs one of put, delete, expire")?;
        let key = self.intern_key(fields.text(kind.as_str())?)?;
        let entry = match kind {
            EventKind::Put => Some(to_entry(key.clone(), &*self.read_observation(&mut fields)?)),
            EventKind::Delete | EventKind::Expire => None,
        };
        fields.finish()?;
        Ok(Event { kind, key, entry })
    }
}

fn to_entry(key: Key, observation: &Observation) -> Entry {
    let Observation { value, version, expires_at } = observation;
    Entry { key, value: value.as_ref().clone(), version: *version, expires_at: *expires_at }
}

fn read_query(mut fields: Fields) -> ParseResult<ListQuery> {
    let limit = fields.number("limit")?;
    let query = ListQuery::new().prefix(fields.bytes("prefix")?).after(fields.bytes("after")?);
    fields.finish()?;
    let query = query.limit(usize::try_from(limit).unwrap_or(usize::MAX));
    if query.items_max() as u64 != limit {
        return Err("limit must be from 1 to 1000".to_owned());
    }
    Ok(query)
}

fn read_rejection(mut fields: Fields) -> ParseResult<Rejection> {
    let kind = fields.text("kind")?;
    let known = ErrorKind::ALL.into_iter().find(|known| known.constant() == kind);
    let index = fields.optional_number("index")?.map(usize::try_from);
    let rejection = Rejection {
        kind: known.ok_or_else(|| format!("{kind:?} is not an error kind"))?,
        current: fields.optional_version("version")?,
        index: index.transpose().map_err(|_| "index is too large")?,
    };
    fields.finish()?;
    Ok(rejection)
}

fn read_command_id(mut fields: Fields) -> ParseResult<CommandId> {
    let session = (fields.epoch()?, fields.number("index")?);
    let seq = fields.number("seq")?;
    fields.finish()?;
    Ok(CommandId { session, seq })
}

fn read_log_position(mut fields: Fields) -> ParseResult<LogPosition> {
    let position = LogPosition {
        index: fields.number("index")?,
        log_time: UnixMillis(fields.number("log_time")?),
        epoch: fields.epoch()?,
    };
    fields.finish()?;
    if position.index > LOG_INDEX_MAX {
        return Err("index is too large".to_owned());
    }
    Ok(position)
}

fn read_maintenance(fields: &mut Fields) -> ParseResult<Maintenance> {
    // In the file, "label" is the log position, and "upkeep" is the kind of maintenance.
    let position_fields = fields.optional_object("label")?.ok_or("upkeep needs a label")?;
    let log_position = read_log_position(position_fields)?;
    let work = match fields.text("upkeep")?.as_str() {
        "advance" => MaintenanceKind::Advance,
        "restore" => MaintenanceKind::Restore,
        "execute" => {
            let fields = fields.optional_object("command")?.ok_or("execute needs a command")?;
            MaintenanceKind::Execute(read_command_id(fields)?)
        }
        other => return Err(format!("upkeep must be advance, restore or execute, not {other:?}")),
    };
    Ok(Maintenance { log_position, work })
}
