//! Records the [history](crate::check::history) of a cluster.
//!
//! The simulators and `plimsoll demo` use a [`Recorder`]. It has two sources:
//! - Clients report when a call starts and ends, and the id of each write.
//! - Nodes report each command that they apply. This gives the calls their labels.
//!
//! A command can be applied before the client reports its id, for example if another component assigns
//! the id. The recorder keeps such executions until a call claims them. If the store executes a command
//! twice, the recorder adds the second execution to the history, and a checker finds it.
//!
//! A recorder that [`Recorder::with_others`] creates also adds the writes of clients that do not
//! report their calls.
#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

pub mod answers;

use std::collections::BTreeMap;

use crate::check::history::{
    Call, CallResult, CommandId, Delivery, History, LogPosition, Maintenance, MaintenanceKind,
    Request,
};
use crate::entry::{Operation, PutOptions};
use crate::keyspace::Keyspace;
use crate::kv::{Action, SessionStamp, Write};
use crate::raft::AppliedCommand;

pub use crate::old_names::recorder::*;

/// The recorded client of writes whose real client does not report its calls.
const OTHERS: u8 = u8::MAX;

/// Records the history of a cluster in one process.
///
/// The times in the history are numbers that increase with each recorded event.
#[derive(Debug, Default)]
pub struct Recorder {
    /// The history so far.
    pub history: History,
    /// Time of the last recorded event.
    time: u64,
    /// Writes whose calls are known.
    writes: BTreeMap<CommandId, RecordedWrite>,
    /// Executions of commands that do not belong to a call yet.
    unclaimed: BTreeMap<CommandId, Vec<Executed>>,
    /// Epoch of the state machine that applied the last command.
    epoch: u64,
    /// Whether to record writes of clients that do not report their calls.
    records_others: bool,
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
    label: LogPosition,
    has_changed: bool,
}

/// The role of an applied command in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Execution {
    /// The first execution of a recorded call.
    First,
    /// A further execution of a recorded call.
    Repeat,
    /// The command belongs to no recorded call, or was not executed.
    Other,
}

impl Recorder {
    /// Creates a recorder that also records the writes of clients that do not report their calls.
    #[must_use]
    pub fn with_others() -> Self {
        Self { records_others: true, ..Self::default() }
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
            label: None,
        });
        position
    }

    /// Records the id of a write. The store may have executed the write already.
    pub fn stamp(&mut self, call: u32, stamp: SessionStamp) {
        let id = command_id(stamp);
        let previous = self.writes.insert(id, RecordedWrite { call, is_executed: false });
        debug_assert!(previous.is_none(), "two calls have the same id");
        self.history.calls[call as usize].command = Some(Box::new(id));
        let executions = self.unclaimed.remove(&id).unwrap_or_default();
        for executed in executions {
            self.record_execution(id, executed);
        }
    }

    /// Records the end of a call.
    pub fn end(&mut self, call: u32, outcome: CallResult, label: Option<LogPosition>) {
        let at = self.tick();
        let call = &mut self.history.calls[call as usize];
        call.returned_at = Some(at);
        call.outcome = outcome;
        call.label = call.label.or(label);
    }

    /// Records a command that a node applied. Call this only for the first node that applies it.
    pub fn applied(&mut self, applied: &AppliedCommand, epoch: u64) -> Execution {
        self.epoch = epoch;
        let label = LogPosition { index: applied.index, log_time: applied.log_time, epoch };

        // Each write of a client belongs to a session. Without one, the command may have removed
        // expired entries, which the history contains as upkeep.
        let Some(stamp) = applied.command.session else {
            if applied.command.action == Action::Advance {
                self.history.upkeep.push(Maintenance { label, work: MaintenanceKind::Advance });
            }
            return Execution::Other;
        };
        if applied.outcome.reply.is_session_rejection() {
            return Execution::Other;
        }

        let has_changed = applied.outcome.change.is_some();
        let executed = Executed { label, has_changed };
        let id = command_id(stamp);
        if self.writes.contains_key(&id) {
            return self.record_execution(id, executed);
        }

        // The client has not reported this write yet, or it is one that never reports its calls.
        if !self.records_others {
            self.unclaimed.entry(id).or_default().push(executed);
        } else if has_changed {
            self.record_other(&applied.command.action, id, label);
        }
        Execution::Other
    }

    /// Records the execution of a write whose call is known.
    fn record_execution(&mut self, id: CommandId, executed: Executed) -> Execution {
        let Executed { label, has_changed } = executed;
        let write = self.writes.get_mut(&id).expect("the call of this write is known");

        // A client can send a write again, but the store must execute it only once. Record a second
        // execution that changed something, so that a checker finds it.
        if write.is_executed {
            if has_changed {
                self.history.upkeep.push(Maintenance { label, work: MaintenanceKind::Execute(id) });
            }
            return Execution::Repeat;
        }

        write.is_executed = true;
        let call = write.call;
        self.history.calls[call as usize].label = Some(label);
        Execution::First
    }

    /// Adds a call for the write of a client that does not report its calls. The outcome is unknown.
    fn record_other(&mut self, action: &Action, id: CommandId, label: LogPosition) {
        let Some((keyspace, request)) = request_of(action) else { return };
        let call = self.call(OTHERS, 0, &keyspace, request);
        let call = &mut self.history.calls[call as usize];
        call.command = Some(Box::new(id));
        call.label = Some(label);
    }

    /// Returns the epoch of the state machine that applied the last command.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Records that the cluster was restored and began a new epoch.
    pub fn restored(&mut self, label: LogPosition) {
        self.history.upkeep.push(Maintenance { label, work: MaintenanceKind::Restore });
    }

    /// Records a revision that a watch returned. Its time becomes the current one.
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

/// Returns the request of the client that caused an action. Returns None if the action is not a write
/// of a store.
fn request_of(action: &Action) -> Option<(Keyspace, Request)> {
    // The client did not report its call, so restore it from the command in the log. All writes of
    // a command are in the same keyspace.
    let keyspace = Keyspace::new(action.writes().first()?.key().keyspace()).ok()?;
    let request = match action {
        Action::Write { write: Write::Put { key, value, ttl, condition }, .. } => {
            let options = PutOptions { ttl: *ttl, condition: *condition };
            Request::put(key.to_key(), value.decode(), options)
        }
        Action::Write { write: Write::Delete { key, if_version }, .. } => {
            Request::delete(key.to_key(), *if_version)
        }
        _ => Request::transact(action.writes().iter().map(operation_of).collect()),
    };
    Some((keyspace, request))
}

fn operation_of(write: &Write) -> Operation {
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
    use crate::check::verdict::{Verdict, judge};
    use crate::clock::UnixMillis;
    use crate::entry::{Condition, Key};
    use crate::kv::CommandResult;
    use crate::kv::{Command, QualifiedKey, SessionId, StateMachine};
    use crate::value::{Encoded, Value};

    const EPOCH: u64 = 7;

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

        fn put(&mut self, session: SessionId, seq: u64, value: &str) -> CommandResult {
            let key = QualifiedKey::new(&keyspace(), &key());
            let value = Encoded::new(&Value::from(value)).expect("short");
            let write = Write::Put { key, value, ttl: None, condition: Condition::None };
            let stamp = SessionStamp { session, seq, low: 0 };
            let action = Action::Write { write, make_room: false };
            self.apply(Command { session: Some(stamp), action })
        }

        fn read(&mut self) {
            let request = Request::Entry(key());
            let call = self.recorder.call(1, 0, &keyspace(), request.clone());
            let outcome = answers::read(&self.machine, &keyspace(), &request);
            let label = answers::label(&self.machine, self.index);
            self.recorder.end(call, outcome, Some(label));
        }
    }

    fn keyspace() -> Keyspace {
        Keyspace::new("apps").expect("a good name")
    }

    fn key() -> Key {
        Key::new("k").expect("a good key")
    }

    fn run_with(recorder: Recorder) -> History {
        let mut run = Run { machine: StateMachine::new(EPOCH), index: 0, recorder };
        let (reporting_client, silent_client) = (run.open_session(), run.open_session());
        run.put(silent_client, 0, "silent");
        run.read();

        // Only this client reports its call to the recorder.
        let request = Request::put(key(), Value::from("reported"), PutOptions::default());
        let call = run.recorder.call(1, 0, &keyspace(), request.clone());
        run.recorder.stamp(call, SessionStamp { session: reporting_client, seq: 0, low: 0 });
        let reply = run.put(reporting_client, 0, "reported");
        let outcome = answers::written(&request, &reply).expect("it has a session");
        run.recorder.end(call, outcome, None);
        run.read();

        // The silent client sends its write again. The state machine does not execute it twice.
        run.put(silent_client, 0, "silent");
        run.read();
        run.recorder.history
    }

    #[test]
    fn writes_of_other_clients_are_recorded_from_the_log() {
        let history = run_with(Recorder::with_others());
        assert_eq!(history.calls.len(), 5);
        let Verdict::Linearizable(_) = judge(&history) else { panic!("{:?}", judge(&history)) };
    }

    #[test]
    fn write_can_receive_its_id_after_its_execution() {
        let recorder = Recorder::default();
        let mut run = Run { machine: StateMachine::new(EPOCH), index: 0, recorder };
        let session = run.open_session();
        let request = Request::put(key(), Value::from("value"), PutOptions::default());
        let call = run.recorder.call(1, 0, &keyspace(), request.clone());

        // The client sends the write twice, and only then reports the id of the write.
        let reply = run.put(session, 0, "value");
        run.put(session, 0, "value");
        run.recorder.stamp(call, SessionStamp { session, seq: 0, low: 0 });
        let outcome = answers::written(&request, &reply).expect("it has a session");
        run.recorder.end(call, outcome, None);
        run.read();

        // The log contains the command that opened the session, and then the write.
        let history = run.recorder.history;
        assert_eq!(history.calls[0].label.map(|label| label.index), Some(2), "its first execution");
        let Verdict::Linearizable(_) = judge(&history) else { panic!("{:?}", judge(&history)) };
    }

    #[test]
    fn value_of_an_unrecorded_client_is_a_violation() {
        let history = run_with(Recorder::default());
        assert_eq!(history.calls.len(), 4);
        assert!(matches!(judge(&history), Verdict::Violated(_)), "{:?}", judge(&history));
    }
}
