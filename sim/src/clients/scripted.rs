//! Client that sends the requests of a script, and checks that their results are linearizable.
//!
//! A put has no session, so the cluster may apply it several times. The history records each
//! repetition as another put with an unknown outcome. A request that fails or gets no response has
//! an unknown outcome too.

use std::collections::BTreeMap;

use plimsoll::check::history;
use plimsoll::entry::{Condition, PutOptions};
use plimsoll::history::recorder::answers;
use plimsoll::kv::{Command, Write};
use plimsoll::raft::{Request, RequestId, Response, StateChange, Success};
use plimsoll::value::{Encoded, Value};

use super::operation::{KeyId, Keys, single_write_action};
use super::recording::{ClientHistory, Purpose};
use super::state_machine_of;
use crate::promises::{LINEARIZABLE, Violation};
use crate::world::script::{Operation, Script};
use crate::world::{Context, Summary, Workload, host_of};

const CLIENT: u8 = 0;
const KEY: KeyId = KeyId { keyspace: 0, key: 0 };
/// Timeout that no script reaches, in milliseconds.
const NO_TIMEOUT_MS: u64 = u64::MAX / 2;

/// The only client in the run of a script.
pub(crate) struct ScriptedClient {
    /// Node and operation of each request, by line number.
    requests: BTreeMap<u32, (u8, Operation)>,
    keys: Keys,
    history: ClientHistory,
    /// Index in the history of each put and read.
    calls: BTreeMap<RequestId, u32>,
    /// Number of crashes of each node.
    crash_counts: BTreeMap<u8, u64>,
    /// Requests in the order of sending, by the node and the start of the node that received them.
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
            crash_counts: BTreeMap::new(),
            sent: BTreeMap::new(),
            success_count: 0,
        }
    }

    /// Returns an operation in two forms: for the node, and for the history if it records it.
    fn to_requests(&self, operation: Operation) -> (Request, Option<history::Request>) {
        let key = self.keys.key(KEY).clone();
        match operation {
            Operation::Read => (Request::Read, Some(history::Request::Entry(key))),
            Operation::Change(changes) => (Request::Change(changes), None),
            Operation::Put(number, ttl) => {
                let (value, condition) = (Value::from(number), Condition::None);
                let write = Write::Put {
                    key: self.keys.key_with_keyspace(KEY).clone(),
                    value: Encoded::new(&value).expect("a number is small enough"),
                    ttl,
                    condition,
                };
                let recorded = history::Request::put(key, value, PutOptions { ttl, condition });
                (Request::Write(Command::new(single_write_action(write))), Some(recorded))
            }
        }
    }

    fn begin_call(&mut self, id: RequestId, node: u8, request: history::Request) -> u32 {
        let keyspace = &self.keys.keyspaces[KEY.keyspace];
        let history_index = self.history.begin_call(CLIENT, node, keyspace, request);
        self.history.record_request(id, Purpose::Operation { history_index });
        history_index
    }
}

impl Workload for ScriptedClient {
    fn start(&mut self, _context: &mut Context<'_>) {}

    fn wake(&mut self, line_number: u32, context: &mut Context<'_>) {
        self.history.set_current_time(context.time());
        let (node, operation) = self.requests[&line_number].clone();
        let (request, recorded) = self.to_requests(operation);
        let id = context.ask(node, request, NO_TIMEOUT_MS);
        let start = 1 + self.crash_counts.get(&node).unwrap_or(&0);
        self.sent.entry((node, start)).or_default().push(id);
        if let Some(recorded) = recorded {
            let call = self.begin_call(id, node, recorded);
            self.calls.insert(id, call);
        }
    }

    fn respond(&mut self, node: u8, response: Response, context: &mut Context<'_>) {
        self.history.set_current_time(context.time());
        let Some(&index) = self.calls.get(&response.request) else { return };
        let call = self.history.call(index);
        let machine = state_machine_of(node, context);
        let (result, position) = match response.result {
            Ok(Success::Read { index }) => {
                let result = answers::read(machine, &call.keyspace, &call.request);
                (Some(result), Some(answers::read_position(machine, index)))
            }
            Ok(Success::Applied { reply, .. }) => {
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
        let (StateChange::Applied(applied), true) = (change, is_new) else { return };
        self.history.set_current_time(context.time());
        let epoch = state_machine_of(node, context).epoch();
        self.history.record_command(applied, epoch);

        // The origin of a put numbers the requests that a node has received since its start.
        let Some(origin) = applied.origin else { return };
        let receiver = host_of(origin.node);
        let id = self.sent[&(receiver, origin.start)][origin.request.0 as usize - 1];
        let mut call = self.calls[&id];
        if self.history.is_write_applied(call) {
            call = self.begin_call(id, receiver, self.history.call(call).request.clone());
        }
        let (index, log_time) = (applied.index, applied.log_time);
        self.history.set_log_position(call, history::LogPosition { index, log_time, epoch });
    }

    fn end_node(&mut self, node: u8, _context: &mut Context<'_>) {
        *self.crash_counts.entry(node).or_default() += 1;
    }

    fn heal(&mut self, _context: &mut Context<'_>) {}

    fn describe(&self, request: RequestId) -> Option<String> {
        self.history.describe(request).or_else(|| Some("change the membership".to_owned()))
    }

    fn finish(&mut self) -> Result<Summary, Violation> {
        if !self.calls.is_empty() {
            self.history.check().map_err(|details| LINEARIZABLE.broken(details))?;
        }
        Ok(Summary { operations: self.calls.len() as u64, definite: self.success_count })
    }
}
