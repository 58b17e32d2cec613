//! The subject of the model: the engine's state machine, with the index of its last command.

use std::hash::{Hash, Hasher};

use plimsoll::check::spec::FullKey;
use plimsoll::clock::UnixMillis;
use plimsoll::entry::{Entry, Key};
use plimsoll::error::ErrorKind;
use plimsoll::kv::{
    Action, Command, CommandResult, KeyRef, Record, RejectionReason, SessionStamp, StateMachine,
    WriteResult,
};

use super::write::{Response, StepResult, Write};

/// Clock of all readers. It is never ahead of log time, so log time decides which entries expire.
pub const READ_CLOCK: UnixMillis = UnixMillis(0);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    pub machine: StateMachine,
    pub log_index: u64,
}

impl Store {
    /// Creates a store with `busy_sessions` sessions of clients outside the model.
    ///
    /// The session limit is a constant, so these sessions use up the room that the model must not have.
    /// Their high log indexes make them the most recently used, so the store evicts the model's sessions first.
    pub fn new(epoch: u64, busy_sessions: usize) -> Self {
        let mut machine = StateMachine::new(epoch);
        for log_index in (1 << 32..).take(busy_sessions) {
            machine.apply(log_index, UnixMillis(0), &Command::new(Action::OpenSession));
        }
        Self { machine, log_index: 0 }
    }

    pub fn apply(&mut self, now: UnixMillis, command: &Command) -> CommandResult {
        self.log_index += 1;
        self.machine.apply(self.log_index, now, command).reply
    }

    pub fn write(
        &mut self,
        now: UnixMillis,
        stamp: SessionStamp,
        write: &Write,
        value: usize,
    ) -> Response {
        let command = Command { session: Some(stamp), action: write.to_action(value) };
        to_response(self.apply(now, &command))
    }

    pub fn get(&self, (keyspace, key): &FullKey) -> Option<&Record> {
        self.machine.get(KeyRef::new(keyspace, key), READ_CLOCK).map(AsRef::as_ref)
    }
}

impl Hash for Store {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.machine.digest(), self.log_index).hash(hasher);
    }
}

pub fn to_entry(key: Key, record: &Record) -> Entry {
    let Record { value, version, deadline, .. } = record;
    Entry { key, value: value.decode(), version: *version, expires_at: *deadline }
}

fn to_response(result: CommandResult) -> Response {
    if let Some((WriteResult::Put { version, deadline }, sum)) = result.sum() {
        return Response::Executed(vec![StepResult::Incremented { sum, version, deadline }]);
    }
    let to_step_result = |result| match result {
        WriteResult::Put { version, deadline } => StepResult::Put(version, deadline),
        WriteResult::Deleted(was_present) => StepResult::Deleted(was_present),
        WriteResult::Checked => StepResult::Checked,
    };
    let rejection = match result {
        CommandResult::Written(result) => return Response::Executed(vec![to_step_result(result)]),
        CommandResult::Transacted(results) => {
            return Response::Executed(results.into_iter().map(to_step_result).collect());
        }
        CommandResult::Refused(rejection) => rejection,
        other => unreachable!("a write does not return {other:?}"),
    };
    let failed = |kind, current| Response::ConditionFailed { kind, current, step: rejection.index };
    match rejection.reason {
        RejectionReason::Exists(version) => failed(ErrorKind::AlreadyExists, Some(version)),
        RejectionReason::Absent => failed(ErrorKind::NotFound, None),
        RejectionReason::OtherVersion(version) => failed(ErrorKind::Conflict, Some(version)),
        RejectionReason::SessionExpired => Response::SessionExpired,
        RejectionReason::SequenceTooLow | RejectionReason::SequenceTooHigh => {
            Response::SequenceRejected
        }
    }
}
