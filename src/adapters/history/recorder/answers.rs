//! Converts replies of the state machine to the results that clients of a store receive.

use std::sync::Arc;

use crate::core::check::history::{CallResult, LogPosition, Observation, Request, ReturnValue};
use crate::core::check::spec::Rejection;
use crate::core::kv::{
    self, CommandResult, KeyRef, MachinePage, Record, RejectionReason, StateMachine, WriteResult,
};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Entry, Operation, OperationResult, Page};
use crate::core::types::error::ErrorKind;
use crate::core::types::keyspace::Keyspace;

/// A read time that makes the state machine use its own clock, which no read can precede.
const AT_MACHINE_TIME: UnixMillis = UnixMillis(0);

/// Executes a read on a state machine, and returns the result that the client receives.
///
/// # Panics
/// If the request is a write.
#[must_use]
pub fn read(machine: &StateMachine, keyspace: &Keyspace, request: &Request) -> CallResult {
    let find = |key| machine.record(KeyRef::new(keyspace, key), AT_MACHINE_TIME);
    match request {
        Request::Get(key) | Request::Entry(key) => from_record(find(key).as_ref()),
        Request::Has(key) => CallResult::Ok(ReturnValue::Present(find(key).is_some())),
        Request::List(query) => from_page(&machine.list(keyspace.as_str(), query, AT_MACHINE_TIME)),
        Request::Put(_) | Request::Delete(_) | Request::Transact(_) => {
            unreachable!("a write is not a read")
        }
    }
}

/// Converts the record that a read found to the result of the call. None becomes `NOT_FOUND`.
#[must_use]
pub fn from_record(record: Option<&Arc<Record>>) -> CallResult {
    match record {
        Some(record) => CallResult::Ok(ReturnValue::entry(to_observation(record))),
        None => failed(ErrorKind::NotFound),
    }
}

/// Converts a page of the state machine to the result of a `list` call.
#[must_use]
pub fn from_page(page: &MachinePage) -> CallResult {
    // The state machine returns encoded records, and a client receives entries.
    let entry = |(key, record): &(kv::QualifiedKey, Arc<Record>)| Entry {
        key: key.to_key(),
        value: record.value.decode(),
        version: record.version,
        expires_at: record.deadline,
    };
    let items: Vec<Entry> = page.items.iter().map(entry).collect();
    let cursor = items.last().map_or_else(String::new, |item| item.key.to_string());
    CallResult::Ok(ReturnValue::page(Page { items, cursor, has_more: page.has_more }))
}

/// Returns the log position of a read on a state machine that has applied the log up to `index`.
#[must_use]
pub fn read_position(machine: &StateMachine, index: u64) -> LogPosition {
    LogPosition { index, log_time: machine.log_time(), epoch: machine.epoch() }
}

fn to_observation(record: &Arc<Record>) -> Observation {
    let value = Arc::new(record.value.decode());
    Observation { value, version: record.version, expires_at: record.deadline }
}

/// Converts the state machine's reply to a write to the result of the call.
///
/// Returns None if the client session has expired. The outcome is then unknown, because an earlier
/// attempt of the same write may have succeeded.
///
/// # Panics
/// If the reply does not fit the request.
#[must_use]
pub fn from_reply(request: &Request, reply: &CommandResult) -> Option<CallResult> {
    let returned = match (request, reply) {
        (Request::Put(put), CommandResult::Written(WriteResult::Put { version, deadline })) => {
            let value = Arc::clone(&put.value);
            let observation = Observation { value, version: *version, expires_at: *deadline };
            ReturnValue::entry(observation)
        }
        (Request::Put(_), _)
            if let Some((WriteResult::Put { version, deadline }, sum)) = reply.sum() =>
        {
            ReturnValue::entry(Observation {
                value: Arc::new(sum.into()),
                version,
                expires_at: deadline,
            })
        }
        (Request::Delete(_), CommandResult::Written(WriteResult::Deleted(was_present))) => {
            ReturnValue::Present(*was_present)
        }
        (Request::Transact(operations), CommandResult::Transacted(written)) => {
            let pairs = operations.iter().zip(written);
            let results = pairs.map(|(operation, written)| operation_result(operation, written));
            ReturnValue::transacted(results.collect())
        }
        (_, CommandResult::Refused(rejection)) => return from_rejection(*rejection),
        (request, reply) => panic!("unexpected reply {reply:?} to {request}"),
    };
    Some(CallResult::Ok(returned))
}

fn operation_result(operation: &Operation, written: &WriteResult) -> OperationResult {
    match (operation, written) {
        (Operation::Put { key, value, .. }, WriteResult::Put { version, deadline }) => {
            OperationResult::Put(Entry {
                key: key.clone(),
                value: value.clone(),
                version: *version,
                expires_at: *deadline,
            })
        }
        (_, WriteResult::Deleted(was_present)) => OperationResult::Deleted(*was_present),
        // The operation only checked a condition.
        _ => OperationResult::Checked,
    }
}

/// Converts the state machine's rejection to a failed call, or to None if the outcome is unknown.
fn from_rejection(rejection: kv::Rejection) -> Option<CallResult> {
    let (kind, current) = match rejection.reason {
        RejectionReason::Exists(version) => (ErrorKind::AlreadyExists, Some(version)),
        RejectionReason::Absent => (ErrorKind::NotFound, None),
        RejectionReason::OtherVersion(version) => (ErrorKind::Conflict, Some(version)),
        // The outcome is unknown: an earlier attempt may have succeeded before the session expired.
        RejectionReason::SessionExpired => return None,
        RejectionReason::SequenceTooLow => (ErrorKind::Invalid, None),
        // The client has too many unanswered writes.
        RejectionReason::SequenceTooHigh => (ErrorKind::RateLimited, None),
    };
    Some(CallResult::failed(Rejection { kind, current, index: rejection.index }))
}

/// Returns the result of a call that failed with this error kind.
#[must_use]
pub fn failed(kind: ErrorKind) -> CallResult {
    CallResult::failed(Rejection::new(kind))
}
