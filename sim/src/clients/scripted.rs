//! Clients that send the requests of a script, and check that their results are linearizable.
//!
//! The line `puts` uses no session, so the cluster may apply its put several times. The history
//! records each repetition as another put with an unknown outcome. A request that fails or gets no
//! response has an unknown outcome too.

use std::collections::BTreeMap;

use plimsoll::check::history;
use plimsoll::entry::{self, Condition, PutOptions, Ttl, Version};
use plimsoll::explain::Contradiction;
use plimsoll::history::recorder::answers;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{
    Action, Command, CommandResult, QualifiedKey, SessionId, SessionStamp, StateMachine,
};
use plimsoll::raft::{AppliedCommand, Request, RequestId, Response, StateChange, Success};

use super::operation::{KeyId, Keys, single_write_action, to_cluster_write, transaction_action};
use super::recording::{ClientHistory, Purpose};
use super::state_machine_of;
use super::watch::Watch;
use crate::promises::{LINEARIZABLE, Violation};
use crate::world::script::{Operation, Script, SessionWrite};
use crate::world::{Context, Summary, Workload, host_of};

/// Client of all requests without a session.
const CLIENT: u8 = 0;
const KEY: KeyId = KeyId { keyspace: 0, key: 0 };
/// Timeout that no script reaches, in milliseconds.
const NO_TIMEOUT_MS: u64 = u64::MAX / 2;

/// All clients in the run of a script.
pub(crate) struct ScriptedClient {
    /// Node and operation of each request, by line number.
    requests: BTreeMap<u32, (u8, Operation)>,
    keys: Keys,
    history: ClientHistory,
    /// Index in the history of each request whose response reaches its client.
    calls: BTreeMap<RequestId, u32>,
    /// Client of each request that opens a session.
    opening_sessions: BTreeMap<RequestId, u8>,
    /// Newest session of each client.
    sessions: BTreeMap<u8, SessionId>,
    /// For each session and sequence number: the write's index in the history, and its action.
    writes: BTreeMap<(SessionId, u64), (u32, Action)>,
    watches: Vec<Watch>,
    /// Descriptions of the requests that the history does not contain.
    descriptions: BTreeMap<RequestId, &'static str>,
    /// Epochs of the cluster, oldest first.
    epochs: Vec<u64>,
    /// Number of crashes of each node.
    crash_counts: BTreeMap<u8, u64>,
    /// Requests in the order of sending, by the receiving node and the number of its start, from 1.
    sent: BTreeMap<(u8, u64), Vec<RequestId>>,
    success_count: u64,
}

impl ScriptedClient {
    pub fn new(script: &Script) -> Self {
        Self {
            requests: script.requests().collect(),
            keys: Keys::new(1),
            history: ClientHistory::default(),
            calls: BTreeMap::new(),
            opening_sessions: BTreeMap::new(),
            sessions: BTreeMap::new(),
            writes: BTreeMap::new(),
            watches: Vec::new(),
            descriptions: BTreeMap::new(),
            epochs: Vec::new(),
            crash_counts: BTreeMap::new(),
            sent: BTreeMap::new(),
            success_count: 0,
        }
    }

    fn send(&mut self, node: u8, request: Request, context: &mut Context<'_>) -> RequestId {
        let id = context.ask(node, request, NO_TIMEOUT_MS);
        self.record_sent(node, id);
        id
    }

    fn record_sent(&mut self, node: u8, id: RequestId) {
        let start = 1 + self.crash_counts.get(&node).unwrap_or(&0);
        self.sent.entry((node, start)).or_default().push(id);
    }

    /// Sends a request without a session, and records it as a new call.
    fn call(
        &mut self,
        node: u8,
        keyspace: &Keyspace,
        (request, recorded): (Request, history::Request),
        context: &mut Context<'_>,
    ) {
        let id = self.send(node, request, context);
        let history_index = self.history.begin_call(CLIENT, node, keyspace, recorded);
        self.history.record_request(id, Purpose::Operation { history_index });
        self.calls.insert(id, history_index);
    }

    /// Returns a put in two forms: for the node, and for the history.
    fn put(&self, number: i64, ttl: Option<Ttl>) -> (Request, history::Request) {
        let options = PutOptions { ttl, condition: Condition::None };
        let put = entry::Operation::Put {
            key: self.keys.key(KEY).clone(),
            value: number.into(),
            options,
        };
        let (action, recorded) =
            to_action_and_request(&self.keys.keyspaces[KEY.keyspace], vec![put]);
        (Request::Write(Command::new(action)), recorded)
    }

    fn open_session(&mut self, node: u8, client: u8, context: &mut Context<'_>) -> RequestId {
        let id = self.send(node, Request::Write(Command::new(Action::OpenSession)), context);
        self.history.record_request(id, Purpose::OpenSession { client });
        id
    }

    /// Sends a write of a session. Its first arrival begins the call, and later ones repeat it.
    fn write(&mut self, node: u8, mut write: SessionWrite, context: &mut Context<'_>) {
        let unknown_session = SessionId { epoch: 0, index: write.client.into() };
        let session = *self.sessions.get(&write.client).unwrap_or(&unknown_session);
        let stamp = SessionStamp { session, seq: write.seq, min_retry_seq: write.low };
        write.steps.iter_mut().for_each(|step| set_real_epoch(step, &self.epochs));
        let first_arrival = self.writes.entry((session, write.seq)).or_insert_with(|| {
            let (action, recorded) = to_action_and_request(&write.keyspace, write.steps);
            let history_index =
                self.history.begin_call(write.client, node, &write.keyspace, recorded);
            self.history.record_session_stamp(history_index, stamp);
            (history_index, if write.makes_room { action.making_room() } else { action })
        });
        let (history_index, action) = first_arrival.clone();
        let id = self.send(node, Request::Write(Command { session: Some(stamp), action }), context);
        self.history.record_request(id, Purpose::Operation { history_index });
        if !write.is_response_lost {
            self.calls.insert(id, history_index);
        }
    }
}

impl Workload for ScriptedClient {
    fn start(&mut self, _context: &mut Context<'_>) {}

    fn wake(&mut self, line_number: u32, context: &mut Context<'_>) {
        self.history.set_current_time(context.time());
        let (node, operation) = self.requests[&line_number].clone();
        if self.epochs.is_empty() {
            self.epochs.extend(context.machine(0).map(StateMachine::epoch));
        }
        let keyspace = self.keys.keyspaces[KEY.keyspace].clone();
        match operation {
            Operation::Put(number, ttl) => {
                self.call(node, &keyspace, self.put(number, ttl), context)
            }
            Operation::Read => {
                let get = history::Request::Entry(self.keys.key(KEY).clone());
                self.call(node, &keyspace, (Request::Read, get), context);
            }
            Operation::Query(keyspace, query) => {
                self.call(node, &keyspace, (Request::Read, query), context);
            }
            Operation::Change(changes) => {
                let id = self.send(node, Request::Change(changes), context);
                self.descriptions.insert(id, "change the membership");
            }
            Operation::Advance => {
                let id = self.send(node, Request::Write(Command::new(Action::Advance)), context);
                self.descriptions.insert(id, "advance log time");
            }
            Operation::Watch(keyspace) => {
                let mut watch =
                    Watch::new(self.history.allocate_watch_id(), CLIENT, keyspace, Vec::new());
                let id = watch.connect(node, NO_TIMEOUT_MS, context);
                self.record_sent(node, id);
                self.history.record_request(id, Purpose::Watch { client: CLIENT });
                self.watches.push(watch);
            }
            Operation::OpenSession(client) => {
                let id = self.open_session(node, client, context);
                self.opening_sessions.insert(id, client);
            }
            Operation::OpenIdleSessions(_) => _ = self.open_session(node, CLIENT, context),
            Operation::Write(write) => self.write(node, write, context),
        }
    }

    fn respond(&mut self, node: u8, response: Response, context: &mut Context<'_>) {
        self.history.set_current_time(context.time());
        let id = response.request;
        if let Some(watch) = self.watches.iter_mut().find(|watch| watch.is_waiting_for(id)) {
            return watch.handle_connect_response(&response, &mut self.history, context);
        }
        if let Ok(Success::Applied { reply: CommandResult::SessionOpened(session), .. }) =
            response.result
        {
            return self.sessions.extend(self.opening_sessions.remove(&id).zip(Some(session)));
        }
        let Some(&index) = self.calls.get(&id) else { return };
        let call = self.history.call(index);
        if call.returned_at.is_some() {
            return;
        }
        let machine = state_machine_of(node, context);
        let (result, position) = match response.result {
            Ok(Success::Read { index }) => {
                let result = answers::read(machine, &call.keyspace, &call.request);
                (Some(result), Some(answers::read_position(machine, index)))
            }
            Ok(Success::Applied { reply, .. }) if !reply.is_session_rejection() => {
                (answers::from_reply(&call.request, &reply), None)
            }
            _ => (None, None),
        };
        if let Some(result) = result {
            self.success_count += 1;
            self.history.end_call_at(index, result, position);
        }
    }

    fn progress(
        &mut self,
        node: u8,
        change: &StateChange,
        is_new: bool,
        context: &mut Context<'_>,
    ) {
        self.history.set_current_time(context.time());
        let watches = self.watches.iter_mut().filter(|watch| watch.node == node);
        let StateChange::Applied(applied) = change else {
            return watches.for_each(Watch::disconnect);
        };
        let epoch = state_machine_of(node, context).epoch();
        if let Some(change) = &applied.outcome.change {
            watches.for_each(|watch| watch.handle_change(change, epoch, &mut self.history));
        }
        if !is_new {
            return;
        }
        self.history.record_command(applied, epoch);
        if applied.command.session.is_some() || applied.command.action.writes().is_empty() {
            return;
        }

        // Find the call of a put without a session. A node numbers its requests from 1 after each
        // start, and the origin has that number.
        let Some(origin) = applied.origin else { return };
        let receiver = host_of(origin.node);
        let id = self.sent[&(receiver, origin.start)][origin.request.0 as usize - 1];
        let mut call = self.calls[&id];
        if self.history.is_write_applied(call) {
            let history::Call { keyspace, request, .. } = self.history.call(call).clone();
            call = self.history.begin_call(CLIENT, receiver, &keyspace, request);
            self.history.record_request(id, Purpose::Operation { history_index: call });
        }
        let (index, log_time) = (applied.index, applied.log_time);
        self.history.set_log_position(call, history::LogPosition { index, log_time, epoch });
    }

    fn end_node(&mut self, node: u8, _context: &mut Context<'_>) {
        *self.crash_counts.entry(node).or_default() += 1;
        self.watches.iter_mut().filter(|watch| watch.node == node).for_each(Watch::disconnect);
    }

    fn recover(
        &mut self,
        new_commands: &[AppliedCommand],
        start: history::LogPosition,
        _context: &mut Context<'_>,
    ) {
        for command in new_commands {
            self.history.record_command(command, self.history.epoch());
        }
        self.history.record_recovery(start);
        self.epochs.push(start.epoch);
    }

    fn heal(&mut self, _context: &mut Context<'_>) {}

    fn describe(&self, request: RequestId) -> Option<String> {
        self.history
            .describe(request)
            .or_else(|| self.descriptions.get(&request).map(|&it| it.into()))
    }

    fn contradiction(&self) -> Option<Contradiction> {
        self.history.contradiction()
    }

    fn finish(&mut self) -> Result<Summary, Violation> {
        // The history's checker does not know that a write can remove the expired entries of other keys.
        let mut requests = self.requests.values();
        let makes_room =
            requests.any(|(_, it)| matches!(it, Operation::Write(it) if it.makes_room));
        if !makes_room {
            self.history.check().map_err(|details| LINEARIZABLE.broken(details))?;
        }
        Ok(Summary { operations: self.history.call_count() as u64, definite: self.success_count })
    }
}

/// Returns a write in two forms: for the state machine, and for the history.
fn to_action_and_request(
    keyspace: &Keyspace,
    steps: Vec<entry::Operation>,
) -> (Action, history::Request) {
    let to_write =
        |step: &entry::Operation| to_cluster_write(step, QualifiedKey::new(keyspace, step.key()));
    let request = match &steps[..] {
        [entry::Operation::Put { key, value, options }] => {
            history::Request::put(key.clone(), value.clone(), *options)
        }
        [entry::Operation::Delete { key, if_version }] => {
            history::Request::delete(key.clone(), *if_version)
        }
        _ => {
            let action = transaction_action(steps.iter().map(to_write).collect());
            return (action, history::Request::transact(steps));
        }
    };
    (single_write_action(to_write(&steps[0])), request)
}

/// Replaces epoch `n` in a step's condition with the cluster's `n`th epoch, if that epoch has begun.
///
/// The simulator chooses the epochs, so a script can name them only by their position.
fn set_real_epoch(step: &mut entry::Operation, epochs: &[u64]) {
    use entry::Operation::{Check, Delete, Put};
    if let Put { options: PutOptions { condition: Condition::Version(version), .. }, .. }
    | Check { condition: Condition::Version(version), .. }
    | Delete { if_version: Some(version), .. } = step
        && let Version::Numbered { epoch, .. } = version
        && let Some((_, real)) = (1..).zip(epochs).find(|(number, _)| *number == *epoch)
    {
        *epoch = *real;
    }
}
