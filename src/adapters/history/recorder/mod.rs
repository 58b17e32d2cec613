//! Records the [history](crate::check::history) of a cluster.
//!
//! The simulators and `plimsoll demo` use a [`Recorder`]. It has two sources:
//! - Clients report when a call starts and ends, and the id of each write.
//! - Nodes report each command that they apply. This gives the calls their log positions.
//!
//! A command can be applied before the client reports its id, for example if another component
//! assigns the id. The recorder keeps such executions until a call claims them. If the store
//! executes a command twice, the recorder adds the second execution to the history, and a checker
//! finds it.
//!
//! A recorder that [`Recorder::with_unreported_writes`] creates also reconstructs, from the
//! log, the writes of clients that do not report their calls.
#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

pub mod answers;

use std::collections::BTreeMap;

use crate::core::check::history::{
    Call, CallResult, CommandId, Delivery, History, LogPosition, Maintenance, MaintenanceKind,
    Request,
};
use crate::core::kv::{Action, Increment, SessionStamp, Write};
use crate::core::raft::AppliedCommand;
use crate::core::types::entry::{Operation, PutOptions};
use crate::core::types::keyspace::Keyspace;

/// Placeholder client id for writes that are known only from the log.
const UNKNOWN_CLIENT: u8 = u8::MAX;
/// Placeholder node id for writes that are known only from the log.
const UNKNOWN_NODE: u8 = 0;

/// Records the history of a cluster in one process.
///
/// The times in the history are numbers that increase with each recorded event.
#[derive(Debug, Default)]
pub struct Recorder {
    /// The history so far.
    pub history: History,
    /// Time of the last recorded event.
    time: u64,
    /// The writes that clients have reported, by command id.
    reported_writes: BTreeMap<CommandId, RecordedWrite>,
    /// Writes that a node applied before the client reported their command id.
    unclaimed_executions: BTreeMap<CommandId, Vec<Executed>>,
    /// The cluster's epoch (which changes with each restore) at the last applied command.
    epoch: u64,
    /// Whether to add a call for each write that appears in the log but that no client reported.
    records_unreported_writes: bool,
}

#[derive(Clone, Copy, Debug)]
struct RecordedWrite {
    /// Position of the call in the history.
    call: u32,
    is_executed: bool,
}

/// One execution of a command.
#[derive(Clone, Copy, Debug)]
struct Executed {
    log_position: LogPosition,
    has_changed: bool,
    /// True if the command has the form in which older nodes reject an increment.
    is_declined: bool,
}

/// Whether an applied command is the first or a repeated execution of a client's write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Execution {
    /// The store executed a reported write for the first time.
    First,
    /// The store applied a reported write again, because the client retried it.
    Repeat,
    /// No client has reported the command, or the store did not execute it.
    Other,
}

impl Recorder {
    /// Creates a recorder that also records the writes in the log that no client reported.
    #[must_use]
    pub fn with_unreported_writes() -> Self {
        Self { records_unreported_writes: true, ..Self::default() }
    }

    /// Records the start of a call, and returns its position in the history.
    ///
    /// # Panics
    /// If there are 2^32 calls already.
    pub fn call(&mut self, client: u8, node: u8, keyspace: &Keyspace, request: Request) -> u32 {
        let position = u32::try_from(self.history.calls.len()).expect("fewer than 2^32 calls");
        let called_at = self.tick();
        self.history.calls.push(Call {
            id: u64::from(position),
            client: u32::from(client),
            node: u32::from(node),
            keyspace: keyspace.clone(),
            request,
            command: None,
            called_at,
            returned_at: None,
            outcome: CallResult::Unknown,
            log_position: None,
        });
        position
    }

    /// Links a call to the session and sequence number of its write.
    ///
    /// If a node has applied the write already, the call receives its log position now.
    pub fn stamp(&mut self, call: u32, stamp: SessionStamp) {
        let id = command_id(stamp);
        let previous = self.reported_writes.insert(id, RecordedWrite { call, is_executed: false });
        debug_assert!(previous.is_none(), "two calls have the same id");
        self.history.calls[call as usize].command = Some(Box::new(id));
        let executions = self.unclaimed_executions.remove(&id).unwrap_or_default();
        for executed in executions {
            self.record_execution(id, executed);
        }
    }

    /// Records the end of a call.
    pub fn end(&mut self, call: u32, outcome: CallResult, log_position: Option<LogPosition>) {
        let returned_at = self.tick();
        let call = &mut self.history.calls[call as usize];
        call.returned_at = Some(returned_at);
        call.outcome = outcome;
        call.log_position = call.log_position.or(log_position);
    }

    /// Records a command that a node applied. Call this only for the first node that applies it.
    pub fn applied(&mut self, applied: &AppliedCommand, epoch: u64) -> Execution {
        self.epoch = epoch;
        let log_position = LogPosition { index: applied.index, log_time: applied.log_time, epoch };

        // A command without a session is not a client's write.
        let Some(stamp) = applied.command.session else {
            let removes_expired_entries = applied.command.action == Action::Advance;
            if removes_expired_entries {
                self.record_maintenance(MaintenanceKind::Advance, log_position);
            } else if applied.command.action.recorded_lag_ms().is_some() {
                // The leader's own write takes a revision, which the history must explain.
                self.record_unreported_write(&applied.command.action, None, log_position);
            }
            return Execution::Other;
        };

        // The store did not execute a write that its session rejected.
        if applied.outcome.reply.is_session_rejection() {
            return Execution::Other;
        }

        let has_changed = applied.outcome.change.is_some();
        let is_declined = matches!(applied.command.action.writes(), [it] if it.condition() == Increment::DECLINED);
        let executed = Executed { log_position, has_changed, is_declined };
        let id = command_id(stamp);
        if self.reported_writes.contains_key(&id) {
            return self.record_execution(id, executed);
        }

        if !self.records_unreported_writes {
            // Keep the execution until the client reports the id of its write.
            self.unclaimed_executions.entry(id).or_default().push(executed);
        } else if has_changed {
            self.record_unreported_write(&applied.command.action, Some(id), log_position);
        }
        Execution::Other
    }

    /// Records that the store executed a write that a client has reported.
    fn record_execution(&mut self, id: CommandId, executed: Executed) -> Execution {
        let Executed { log_position, has_changed, is_declined } = executed;
        let write = self.reported_writes.get_mut(&id).expect("the client has reported this write");

        // A retried write must not change the store again. If it did, record this for the checker.
        if write.is_executed {
            if has_changed {
                self.record_maintenance(MaintenanceKind::Execute(id), log_position);
            }
            return Execution::Repeat;
        }

        write.is_executed = true;
        let call = &mut self.history.calls[write.call as usize];
        call.log_position = Some(log_position);
        if is_declined
            && call.request.increment().is_some()
            && let Request::Put(put) = &mut call.request
        {
            put.condition = Increment::DECLINED;
        }
        Execution::First
    }

    /// Adds a write that is known only from the log to the history, with an unknown outcome.
    fn record_unreported_write(
        &mut self,
        action: &Action,
        id: Option<CommandId>,
        log_position: LogPosition,
    ) {
        let Some((keyspace, request)) = reconstruct_request(action) else { return };
        let call = self.call(UNKNOWN_CLIENT, UNKNOWN_NODE, &keyspace, request);
        let call = &mut self.history.calls[call as usize];
        call.command = id.map(Box::new);
        call.log_position = Some(log_position);
    }

    /// Returns the cluster's epoch (which changes with each restore) at the last applied command.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Records that the cluster was restored from a backup at this log position.
    pub fn restored(&mut self, log_position: LogPosition) {
        self.record_maintenance(MaintenanceKind::Restore, log_position);
    }

    fn record_maintenance(&mut self, work: MaintenanceKind, log_position: LogPosition) {
        self.history.maintenance.push(Maintenance { log_position, work });
    }

    /// Records a change that a watch delivered, and sets its `delivered_at` to the current time.
    pub fn deliver(&mut self, delivery: Delivery) {
        let delivered_at = self.tick();
        self.history.deliveries.push(Delivery { delivered_at, ..delivery });
    }

    /// Returns the time for a new event.
    const fn tick(&mut self) -> u64 {
        self.time += 1;
        self.time
    }
}

const fn command_id(stamp: SessionStamp) -> CommandId {
    CommandId { session: (stamp.session.epoch, stamp.session.index), seq: stamp.seq }
}

/// Reconstructs a client's request from its command in the log. Returns None if the command is not
/// a write to a store.
fn reconstruct_request(action: &Action) -> Option<(Keyspace, Request)> {
    // All writes of a command are in the same keyspace.
    let keyspace = Keyspace::new(action.writes().first()?.key().keyspace()).ok()?;
    let request = match action {
        Action::Write { write: Write::Put { key, value, ttl, condition }, .. } => {
            let options = PutOptions { ttl: *ttl, condition: *condition };
            Request::put(key.to_key(), value.decode(), options)
        }
        Action::Write { write: Write::Delete { key, if_version }, .. } => {
            Request::delete(key.to_key(), *if_version)
        }
        // Anything else with writes is a transaction.
        _ => Request::transact(action.writes().iter().map(to_operation).collect()),
    };
    Some((keyspace, request))
}

fn to_operation(write: &Write) -> Operation {
    // A history contains operations as clients send them, with decoded keys and values.
    match write {
        Write::Put { key, value, ttl, condition } => Operation::Put {
            key: key.to_key(),
            value: value.decode(),
            options: PutOptions { ttl: *ttl, condition: *condition },
        },
        Write::Delete { key, if_version } => {
            Operation::Delete { key: key.to_key(), if_version: *if_version }
        }
        Write::Check { key, condition } => {
            Operation::Check { key: key.to_key(), condition: *condition }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::check::verdict::{Verdict, judge};
    use crate::core::kv::CommandResult;
    use crate::core::kv::{Command, QualifiedKey, SessionId, StateMachine};
    use crate::core::types::clock::UnixMillis;
    use crate::core::types::entry::{Condition, Key};
    use crate::core::types::value::{Encoded, Value};

    const EPOCH: u64 = 7;
    const CLIENT: u8 = 1;
    const NODE: u8 = 0;

    /// A state machine that applies commands, and a recorder that observes it.
    struct Run {
        machine: StateMachine,
        index: u64,
        recorder: Recorder,
    }

    impl Run {
        fn apply(&mut self, command: Command) -> CommandResult {
            self.index += 1;
            let log_time = UnixMillis(1_000 + self.index);
            let outcome = self.machine.apply(self.index, log_time, &command);
            let reply = outcome.reply.clone();
            let applied = AppliedCommand {
                index: self.index,
                term: 1,
                log_time,
                origin: None,
                command,
                outcome,
            };
            self.recorder.applied(&applied, EPOCH);
            reply
        }

        fn open_session(&mut self) -> SessionId {
            match self.apply(Command::new(Action::OpenSession)) {
                CommandResult::SessionOpened(id) => id,
                other => panic!("{other:?}"),
            }
        }

        /// Applies a put as the first write of a session. A second call is a retry.
        fn put(&mut self, session: SessionId, value: &str) -> CommandResult {
            let key = QualifiedKey::new(&keyspace(), &key());
            let value = Encoded::new(&Value::from(value)).expect("short");
            let write = Write::Put { key, value, ttl: None, condition: Condition::None };

            let action = Action::Write { write, make_room: false };
            self.apply(Command { session: Some(first_write_id(session)), action })
        }

        fn read(&mut self) {
            let request = Request::Entry(key());
            let call = self.recorder.call(CLIENT, NODE, &keyspace(), request.clone());
            let outcome = answers::read(&self.machine, &keyspace(), &request);
            let log_position = answers::read_position(&self.machine, self.index);
            self.recorder.end(call, outcome, Some(log_position));
        }
    }

    fn first_write_id(session: SessionId) -> SessionStamp {
        SessionStamp { session, seq: 0, min_retry_seq: 0 }
    }

    fn keyspace() -> Keyspace {
        Keyspace::new("apps").expect("a good name")
    }

    fn key() -> Key {
        Key::new("k").expect("a good key")
    }

    fn record_reporting_and_silent_client(recorder: Recorder) -> History {
        let mut run = Run { machine: StateMachine::new(EPOCH), index: 0, recorder };
        let reporting_client = run.open_session();
        let silent_client = run.open_session();
        run.put(silent_client, "silent");
        run.read();

        // Only this client reports its call to the recorder.
        let request = Request::put(key(), Value::from("reported"), PutOptions::default());
        let call = run.recorder.call(CLIENT, NODE, &keyspace(), request.clone());
        run.recorder.stamp(call, first_write_id(reporting_client));
        let reply = run.put(reporting_client, "reported");
        let outcome = answers::from_reply(&request, &reply).expect("the session has not expired");
        run.recorder.end(call, outcome, None);
        run.read();

        // The silent client sends its write again. The state machine does not execute it twice.
        run.put(silent_client, "silent");
        run.read();
        run.recorder.history
    }

    #[test]
    fn writes_of_other_clients_are_recorded_from_the_log() {
        let history = record_reporting_and_silent_client(Recorder::with_unreported_writes());
        assert_eq!(history.calls.len(), 5);
        let Verdict::Linearizable(_) = judge(&history) else { panic!("{:?}", judge(&history)) };
    }

    #[test]
    fn write_can_receive_its_id_after_its_execution() {
        let recorder = Recorder::default();
        let mut run = Run { machine: StateMachine::new(EPOCH), index: 0, recorder };
        let session = run.open_session();
        let request = Request::put(key(), Value::from("value"), PutOptions::default());
        let call = run.recorder.call(CLIENT, NODE, &keyspace(), request.clone());

        // The client sends the write twice, and only then reports the id of the write.
        let reply = run.put(session, "value");
        run.put(session, "value");
        run.recorder.stamp(call, first_write_id(session));
        let outcome = answers::from_reply(&request, &reply).expect("the session has not expired");
        run.recorder.end(call, outcome, None);
        run.read();

        // The log contains the command that opened the session, and then the write.
        let history = run.recorder.history;
        let log_index = history.calls[0].log_position.map(|position| position.index);
        assert_eq!(log_index, Some(2), "the call has the index of its first execution");
        let Verdict::Linearizable(_) = judge(&history) else { panic!("{:?}", judge(&history)) };
    }

    #[test]
    fn value_of_an_unrecorded_client_is_a_violation() {
        let history = record_reporting_and_silent_client(Recorder::default());
        assert_eq!(history.calls.len(), 4);
        assert!(matches!(judge(&history), Verdict::Violated(_)), "{:?}", judge(&history));
    }
}
