//! Converts replies of the state machine to the outcomes that clients of a store receive.

use std::sync::Arc;

use crate::check::history::{CallResult, LogPosition, Observation, Request, ReturnValue};
use crate::check::spec::Rejection;
use crate::clock::UnixMillis;
use crate::entry::{Entry, Operation, OperationResult, Page};
use crate::error::ErrorKind;
use crate::keyspace::Keyspace;
use crate::kv::{
    self, CommandResult, KeyRef, MachinePage, Record, RejectionReason, StateMachine, WriteResult,
};

/// Executes a read on a state machine, and returns its outcome.
///
/// # Panics
/// If the request is a write.
#[must_use]
pub fn read(machine: &StateMachine, keyspace: &Keyspace, request: &Request) -> CallResult {
    // Reads never use an earlier time than the state machine, so 0 means its log time.
    let find = |key| machine.get(KeyRef::new(keyspace, key), UnixMillis(0));
    match request {
        Request::Get(key) | Request::Entry(key) => found(find(key)),
        Request::Has(key) => CallResult::Ok(ReturnValue::Present(find(key).is_some())),
        Request::List(query) => listed(&machine.list(keyspace.as_str(), query, UnixMillis(0))),
        Request::Put(_) | Request::Delete(_) | Request::Transact(_) => {
            unreachable!("a write is not a read")
        }
    }
}

/// Returns the outcome of a `get` or `entry` that found this record.
#[must_use]
pub fn found(record: Option<&Arc<Record>>) -> CallResult {
    match record {
        Some(record) => CallResult::Ok(ReturnValue::entry(observe(record))),
        None => failed(ErrorKind::NotFound),
    }
}

/// Returns the outcome of a `list` that returned this page.
#[must_use]
pub fn listed(page: &MachinePage) -> CallResult {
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

/// Returns the label of a read on a state machine that has applied the log up to `index`.
#[must_use]
pub fn label(machine: &StateMachine, index: u64) -> LogPosition {
    LogPosition { index, log_time: machine.log_time(), epoch: machine.epoch() }
}

fn observe(record: &Arc<Record>) -> Observation {
    let value = Arc::new(record.value.decode());
    Observation { value, version: record.version, expires_at: record.deadline }
}

/// Returns the outcome of a write that received this reply. Returns None if the client session is
/// unknown, because the store may have executed the write earlier.
///
/// # Panics
/// If the reply does not fit the request.
#[must_use]
pub fn written(request: &Request, reply: &CommandResult) -> Option<CallResult> {
    Some(match (request, reply) {
        (Request::Put(put), CommandResult::Written(WriteResult::Put { version, deadline })) => {
            let value = Arc::clone(&put.value);
            let observation = Observation { value, version: *version, expires_at: *deadline };
            CallResult::Ok(ReturnValue::entry(observation))
        }
        (Request::Delete(_), CommandResult::Written(WriteResult::Deleted(was_present))) => {
            CallResult::Ok(ReturnValue::Present(*was_present))
        }
        (Request::Transact(operations), CommandResult::Transacted(written)) => {
            let pairs = operations.iter().zip(written);
            let results = pairs.map(|(operation, written)| operation_result(operation, written));
            CallResult::Ok(ReturnValue::transacted(results.collect()))
        }
        // The outcome is unknown if the client session has expired.
        (_, CommandResult::Refused(refusal)) => return refused(*refusal),
        (request, reply) => panic!("unexpected reply {reply:?} to {request}"),
    })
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
        // Only a check remains, because the result of a put is always a version.
        _ => OperationResult::Checked,
    }
}

fn refused(refusal: kv::Rejection) -> Option<CallResult> {
    let (kind, current) = match refusal.reason {
        RejectionReason::Exists(version) => (ErrorKind::AlreadyExists, Some(version)),
        RejectionReason::Absent => (ErrorKind::NotFound, None),
        RejectionReason::OtherVersion(version) => (ErrorKind::Conflict, Some(version)),
        // The store may have executed the write before it closed the session.
        RejectionReason::SessionExpired => return None,
        RejectionReason::SequenceTooLow => (ErrorKind::Invalid, None),
        RejectionReason::SequenceTooHigh => (ErrorKind::RateLimited, None),
    };
    Some(CallResult::failed(Rejection { kind, current, index: refusal.index }))
}

/// Returns the outcome of a call that failed with this error kind.
#[must_use]
pub fn failed(kind: ErrorKind) -> CallResult {
    CallResult::failed(Rejection { kind, current: None, index: None })
}
