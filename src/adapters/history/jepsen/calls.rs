//! Turns operations on registers into the calls of a [`ValueHistory`].
//!
//! A register is a key, and `nil` is its absence. In Porcupine's key-value format, the empty string
//! is absence too.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value as Json;

use super::operations::{Event, Function, Operation, Status};
use super::{INITIAL_CALL, kinds};
use crate::adapters::history::lines::line_error;
use crate::adapters::json;
use crate::core::check::history::{Call, CallResult, Observation, Request, ReturnValue};
use crate::core::check::search::ValueHistory;
use crate::core::check::spec::Rejection;
use crate::core::types::entry::{self, Condition, Entry, Key, OperationResult, PutOptions};
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::Encoded;

/// The key of a history that has only one register.
const ONLY_KEY: &str = "register";

pub(super) fn convert(operations: &[Operation], initial: Option<&Json>) -> Result<ValueHistory> {
    let mut converter = Converter {
        has_key_tuples: has_key_tuples(operations),
        has_appends: operations.iter().any(is_append),
        recorded: ValueHistory::default(),
        key_names: BTreeMap::new(),
        observations: BTreeMap::new(),
    };
    converter.check_kind(operations, initial)?;
    let keyspace = Keyspace::new("jepsen")?;
    for (id, operation) in (1..).zip(operations) {
        let (request, outcome) = converter.request_and_result(operation)?;
        if is_append(operation) {
            converter.recorded.appends.insert(id);
        }
        converter.recorded.history.calls.push(Call {
            id,
            client: operation.invocation.process,
            node: 0,
            keyspace: keyspace.clone(),
            request,
            command: None,
            called_at: operation.invoked_at,
            returned_at: operation.completed_at,
            outcome,
            log_position: None,
        });
    }
    if let Some(initial) = initial {
        converter.write_initial(initial, operations, &keyspace)?;
    }
    Ok(converter.recorded)
}

fn is_append(operation: &Operation) -> bool {
    operation.invocation.function == Function::Append
}

/// Returns true if the values are `[key value]` tuples, and not pairs in a single register.
fn has_key_tuples(operations: &[Operation]) -> bool {
    let mut invocations = operations.iter().map(|operation| &operation.invocation);
    let reads_a_key = |event: &Event| {
        event.function.is_read() && pair(&event.value).is_some_and(|(_, value)| value.is_null())
    };
    let may_be_tuple = |event: &Event| {
        pair(&event.value).is_some_and(|it| event.function != Function::Cas || pair(it.1).is_some())
    };
    invocations.clone().any(reads_a_key) || invocations.all(may_be_tuple)
}

fn pair(value: &Json) -> Option<(&Json, &Json)> {
    match value.as_array()?.as_slice() {
        [first, second] => Some((first, second)),
        _ => None,
    }
}

/// Returns an error message if converting a value would lose information, such as a nested nil.
fn unsupported_part(value: &Json) -> Option<&'static str> {
    const INTEGER_END: f64 = i64::MAX as f64;
    match value {
        Json::Array(items) => items.iter().find_map(unsupported_part),
        Json::Object(map) => map.values().find_map(unsupported_part),
        Json::Null => Some("nil inside a value is not supported"),
        Json::Number(number) if !number.is_i64() && number.as_f64()?.abs() >= INTEGER_END => {
            Some("the number does not fit a signed 64-bit integer; write it as a string")
        }
        _ => None,
    }
}

fn failed(kind: ErrorKind) -> CallResult {
    CallResult::failed(Rejection::new(kind))
}

struct Converter {
    has_key_tuples: bool,
    has_appends: bool,
    recorded: ValueHistory,
    /// Each key as the file writes it.
    key_names: BTreeMap<Key, Option<Json>>,
    /// Each value with the version that stands for it, by its encoding.
    observations: BTreeMap<Bytes, Arc<Observation>>,
}

impl Converter {
    /// Rejects a history whose reads return only collections, although no call writes one.
    ///
    /// Such reads collect the effects of many calls, as in a bank or a set.
    fn check_kind(&self, operations: &[Operation], initial: Option<&Json>) -> Result<()> {
        let is_collection = |value: &Json| value.is_array() || value.is_object();
        if initial.is_some_and(is_collection) {
            return Ok(());
        }
        let mut first_read = None;
        for Operation { invocation, completion, .. } in operations {
            let is_read = invocation.function.is_read();
            let event = match completion {
                _ if !is_read => invocation,
                Some(completion) if completion.status == Status::Ok => completion,
                _ => continue,
            };
            let mut value = self.key_and_value(event)?.1;
            if event.function == Function::Cas {
                value = pair(value).map_or(value, |(_, new)| new);
            }
            match (is_read, is_collection(value)) {
                (true, true) => first_read = first_read.or(Some((event.line, value))),
                (true, false) if value.is_null() => {}
                (false, false) => {}
                (true, false) | (false, true) => return Ok(()),
            }
        }
        first_read.map_or(Ok(()), |(line, value)| Err(line_error(line, kinds::of_reads(value))))
    }

    /// Adds a write of the initial value for each key. The times of events start at 1.
    fn write_initial(
        &mut self,
        initial: &Json,
        operations: &[Operation],
        keyspace: &Keyspace,
    ) -> Result<()> {
        let Some(first) = operations.first() else { return Ok(()) };
        let Ok(observation) = self.observation(&first.invocation, initial) else {
            let problem = unsupported_part(initial).unwrap_or("it is too large or too deep");
            return Err(Error::invalid(format!("the initial value is invalid: {problem}")));
        };
        let Some(written) = observation else { return Ok(()) };
        self.recorded.history.calls.extend(self.key_names.keys().map(|key| Call {
            id: INITIAL_CALL,
            client: 0,
            node: 0,
            keyspace: keyspace.clone(),
            request: Request::put(key.clone(), Arc::clone(&written.value), PutOptions::default()),
            command: None,
            called_at: 0,
            returned_at: Some(0),
            outcome: CallResult::Ok(ReturnValue::Entry(Arc::clone(&written))),
            log_position: None,
        }));
        Ok(())
    }

    fn request_and_result(&mut self, operation: &Operation) -> Result<(Request, CallResult)> {
        let Operation { invocation, completion, .. } = operation;
        let (name, argument) = self.key_and_value(invocation)?;
        let key = self.key(name).map_err(|problem| line_error(invocation.line, problem))?;

        let (request, success) = match (invocation.function.is_read(), completion) {
            (false, _) => self.write(invocation, key, argument)?,
            (true, Some(completion)) if completion.status == Status::Ok => {
                let (returned_name, value) = self.key_and_value(completion)?;
                if returned_name.is_some() && returned_name != name {
                    let problem = format!("line {} invoked a read of another key", invocation.line);
                    return Err(line_error(completion.line, problem));
                }
                let seen = self.observation(completion, value)?.map(ReturnValue::Entry);
                (Request::Get(key), seen.map_or(failed(ErrorKind::NotFound), CallResult::Ok))
            }
            (true, _) => (Request::Get(key), CallResult::Unknown),
        };
        let result = match (completion.as_ref().map(|event| event.status), &request) {
            (Some(Status::Ok), _) => success,
            (Some(Status::Fail), _) => failed(ErrorKind::Unavailable),
            (Some(Status::Mismatch), Request::Put(put)) if put.condition == Condition::Absent => {
                failed(ErrorKind::AlreadyExists)
            }
            (Some(Status::Mismatch), _) => failed(ErrorKind::Conflict),
            (Some(Status::Info | Status::Invoke) | None, _) => CallResult::Unknown,
        };
        Ok((request, result))
    }

    fn key(&mut self, name: Option<&Json>) -> Result<Key, String> {
        let key = match name {
            None => Key::new(ONLY_KEY),
            Some(Json::String(name)) => Key::new(name),
            Some(name) => Key::new(&name.to_string()),
        };
        let key = key.map_err(|error| error.message().to_owned())?;
        if self.key_names.entry(key.clone()).or_insert_with(|| name.cloned()).as_ref() != name {
            return Err(format!("the key {key:?} occurs with two types; use only one"));
        }
        Ok(key)
    }

    /// Returns the request of a write, and the result that it has if it succeeds.
    fn write(&mut self, event: &Event, key: Key, argument: &Json) -> Result<(Request, CallResult)> {
        let mut options = PutOptions::default();
        let mut new_value = argument;
        if event.function == Function::Cas {
            let (old, new) = pair(argument)
                .ok_or_else(|| line_error(event.line, "the value of a cas must be [old new]"))?;
            let old = self.observation(event, old)?;
            options.condition = old.map_or(Condition::Absent, |it| Condition::Version(it.version));
            new_value = new;
        }
        let written = match event.function {
            Function::Append if new_value.is_string() => Some(self.intern(event, new_value)?),
            Function::Append => {
                let refusal = kinds::refusal("a list-append history");
                let problem = format!("the value of an append must be a string: {refusal}");
                return Err(line_error(event.line, problem));
            }
            _ => self.observation(event, new_value)?,
        };
        if let Some(written) = written {
            let request = Request::put(key, Arc::clone(&written.value), options);
            return Ok((request, CallResult::Ok(ReturnValue::Entry(written))));
        }

        // A write of nil deletes the key. A delete must report whether the key existed, which the
        // history does not record, so the same transaction first puts a placeholder.
        let Observation { value, version, expires_at } = &*self.intern(event, &false.into())?;
        let (value, version, expires_at) = (value.as_ref().clone(), *version, *expires_at);
        let entry = Entry { key: key.clone(), value: value.clone(), version, expires_at };
        let request = Request::transact(vec![
            entry::Operation::Put { key: key.clone(), value, options },
            entry::Operation::Delete { key, if_version: None },
        ]);
        let results = vec![OperationResult::Put(entry), OperationResult::Deleted(true)];
        Ok((request, CallResult::Ok(ReturnValue::transacted(results))))
    }

    fn key_and_value<'e>(&self, event: &'e Event) -> Result<(Option<&'e Json>, &'e Json)> {
        if event.key.is_some() || !self.has_key_tuples {
            return Ok((event.key.as_ref(), &event.value));
        }
        let problem = "the value must be [key value], as in the other events";
        let (key, value) = pair(&event.value).ok_or_else(|| line_error(event.line, problem))?;
        Ok((Some(key), value))
    }

    /// Returns the entry of a register with this value, or None if the register is empty.
    fn observation(&mut self, event: &Event, value: &Json) -> Result<Option<Arc<Observation>>> {
        let is_key_value =
            self.has_appends || matches!(event.function, Function::Get | Function::Put);
        if value.is_null() || (is_key_value && value == "") {
            return Ok(None);
        }
        self.intern(event, value).map(Some)
    }

    fn intern(&mut self, event: &Event, json: &Json) -> Result<Arc<Observation>> {
        if let Some(problem) = unsupported_part(json) {
            return Err(line_error(event.line, problem));
        }
        let value = json::from_json(json.clone())
            .ok_or_else(|| line_error(event.line, "the value is not supported"))?;
        let encoded = Encoded::new(&value).map_err(|it| line_error(event.line, it.message()))?;
        let values = &mut self.recorded.values;
        let observation =
            self.observations.entry(encoded.as_bytes().clone()).or_insert_with(|| {
                let (value, version) = (Arc::new(value), ValueHistory::version_of(values.len()));
                values.push(Arc::clone(&value));
                Arc::new(Observation { value, version, expires_at: None })
            });
        Ok(Arc::clone(observation))
    }
}
