//! Converts between the types of the state machine and those of the specification.

use std::sync::LazyLock;

use plimsoll::check::session::SessionRejection;
use plimsoll::check::spec::{self, FullKey};
use plimsoll::entry::{Event, Operation, OperationResult};
use plimsoll::error::ErrorKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{
    CommandResult, QualifiedKey, Rejection, RejectionReason, RevisionChange, Write, WriteResult,
};
use plimsoll::value::Encoded;

use super::steps::KEYSPACES;
use crate::support::writes::{KEYS, key};

pub fn keyspace(index: usize) -> Keyspace {
    Keyspace::new(KEYSPACES[index]).unwrap()
}

/// All keys that steps write to, with their keyspaces.
pub static NAMES: LazyLock<Vec<FullKey>> = LazyLock::new(|| {
    let keys = |space| (0..KEYS.len()).map(move |index| (keyspace(space), key(index)));
    (0..KEYSPACES.len()).flat_map(keys).collect()
});

pub fn to_write(keyspace: &Keyspace, operation: &Operation) -> Write {
    let key = QualifiedKey::new(keyspace, operation.key());
    match operation {
        Operation::Put { value, options, .. } => Write::Put {
            key,
            value: Encoded::new(value).unwrap(),
            ttl: options.ttl,
            condition: options.condition,
        },
        Operation::Delete { if_version, .. } => Write::Delete { key, if_version: *if_version },
        Operation::Check { condition, .. } => Write::Check { key, condition: *condition },
    }
}

pub fn to_written(result: &OperationResult) -> WriteResult {
    match result {
        OperationResult::Put(entry) => {
            WriteResult::Put { version: entry.version, deadline: entry.expires_at }
        }
        OperationResult::Deleted(was_present) => WriteResult::Deleted(*was_present),
        OperationResult::Checked => WriteResult::Checked,
    }
}

pub fn to_refusal(refusal: spec::Rejection) -> Rejection {
    let reason = match (refusal.kind, refusal.current) {
        (ErrorKind::AlreadyExists, Some(version)) => RejectionReason::Exists(version),
        (ErrorKind::NotFound, None) => RejectionReason::Absent,
        (ErrorKind::Conflict, Some(version)) => RejectionReason::OtherVersion(version),
        other => panic!("a condition is not refused like this: {other:?}"),
    };
    Rejection { reason, index: refusal.index }
}

pub fn to_reply(refused: SessionRejection) -> CommandResult {
    let reason = match refused {
        SessionRejection::UnknownSession => RejectionReason::SessionExpired,
        SessionRejection::TooLow => RejectionReason::SequenceTooLow,
        SessionRejection::TooHigh => RejectionReason::SequenceTooHigh,
    };
    CommandResult::Refused(Rejection { reason, index: None })
}

/// Converts a change of the state machine to the type of the specification.
pub fn to_revision(change: &RevisionChange) -> spec::Revision {
    let to_pair = |event: &plimsoll::kv::KeyEvent| -> (Keyspace, Event) {
        (Keyspace::new(event.key.keyspace()).unwrap(), event.to_event())
    };
    spec::Revision { number: change.revision, events: change.events.iter().map(to_pair).collect() }
}
