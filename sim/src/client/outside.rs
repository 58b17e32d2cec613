//! Records the operations of remote clients.
//!
//! Remote clients use the shipped client over the simulated network, with its own sessions,
//! connections and watches. This module generates their operations and records the results.
//!
//! The state machines report where in the log a write was executed, as for all clients. The remote
//! client reports the session stamp of the write as soon as it knows it, which may be after the
//! execution. The *session stamp* identifies the write: it consists of the client session and a
//! number.

use plimsoll::check::history::{CallResult, Delivery, LogPosition, Request};
use plimsoll::entry::{Change, Version};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, KeyEvent, RevisionChange, SessionStamp};
use plimsoll::raft::RequestId;

use super::recording::{ANY_NODE, Purpose};
use super::watch::Watch;
use super::{Clients, OpenOperation};
use crate::choices::{Choices, Subject};
use crate::invariants::{Promise, Violation};
use crate::scenario::Plan;
use crate::trace::SimTime;

/// Operation for a remote client to perform.
#[derive(Clone, Debug)]
pub(crate) struct RemoteOperation {
    /// Number of the operation in the trace, among all requests.
    pub number: u64,
    pub keyspace: Keyspace,
    pub request: Request,
    /// Command of a write; None for a read.
    pub action: Option<Action>,
    /// Data that every simulated client keeps about an unfinished operation, such as its position
    /// in the recorded history.
    record: OpenOperation,
}

/// Watch of a remote client.
#[derive(Clone, Debug)]
pub(crate) struct RemoteWatch {
    /// Unique id in the history. A watch that cannot resume gets a new id.
    pub id: u64,
    pub client: u8,
    pub keyspace: Keyspace,
    /// Prefix with which all watched keys begin.
    pub prefix: Vec<u8>,
    /// Last revision that the watch delivered, or the revision after which it started.
    pub last: Option<Version>,
}

impl RemoteOperation {
    /// Returns the position of the operation in the history.
    pub const fn call(&self) -> u32 {
        self.record.call
    }
}

impl Clients {
    /// Turns some clients into remote clients, and returns their watches.
    ///
    /// From then on, the caller must perform the operations and watches of these clients.
    pub(crate) fn make_remote(&mut self, clients: &[u8]) -> Vec<RemoteWatch> {
        self.remote_clients = clients.iter().copied().collect();
        let watches = self.watches.iter().filter(|watch| clients.contains(&watch.client));
        watches.map(Watch::to_remote).collect()
    }

    /// Sets the current time. All events are recorded with this time until the next call.
    pub(crate) const fn set_time(&mut self, now: SimTime) {
        self.recording.now = now;
    }

    /// Describes the outcome of an operation.
    pub(crate) fn describe_result(
        &self,
        operation: &RemoteOperation,
        outcome: &CallResult,
    ) -> String {
        self.recording.result_text(&operation.request, outcome)
    }

    /// Generates an operation for a remote client and records its start. `request` is its number in
    /// the trace.
    pub(crate) fn start_remote_operation(
        &mut self,
        index: u8,
        plan: &Plan,
        choices: &mut Choices,
        request: RequestId,
    ) -> RemoteOperation {
        // A remote client runs in a simulated process of its own, and sends its operations over the
        // network. Here, the next one is only generated, and recorded in the history of all
        // clients.
        let client = &mut self.clients[usize::from(index)];
        client.operation_count += 1;
        let subject = Subject::Operation { client: index, n: client.operation_count };
        let generated = self.generate(index, plan, &mut choices.rng_for(subject));
        let (contents, action) = (generated.request.clone(), generated.action.clone());
        let keyspace = self.keys.keyspaces[generated.keyspace].clone();

        // The history names no node, because the remote client itself chooses one. With the request
        // number, a failure report finds the events of this operation.
        let record = self.record_start(index, ANY_NODE, generated);
        self.recording.record_request(request, Purpose::Call(record.call));
        self.remote_pending += 1;
        RemoteOperation { number: request.0, keyspace, request: contents, action, record }
    }

    /// Records the id under which a remote client sends a write: its session and a number.
    ///
    /// The nodes execute the write under the same id, so that the history can connect both. If the
    /// client sends the write under another id later, the history keeps the first one.
    pub(crate) fn record_remote_stamp(
        &mut self,
        operation: &mut RemoteOperation,
        stamp: SessionStamp,
    ) {
        // The cluster executes a write with the same session and number (its stamp) only once.
        let is_first = operation.record.stamp.replace(stamp).is_none();
        if is_first {
            self.recording.record_stamp(operation.call(), stamp);
        }
    }

    /// Records that the outcome of a write is unknown for now.
    ///
    /// [`Clients::finish_remote_operation`] replaces this record once the client has learned the
    /// outcome.
    pub(crate) fn record_unknown_outcome(&mut self, operation: &RemoteOperation) {
        self.recording.end_call(operation.call(), CallResult::Unknown, None);
    }

    /// Records the final outcome of an operation. For a read, `log_position` is that of the state
    /// that it saw.
    pub(crate) fn finish_remote_operation(
        &mut self,
        operation: &RemoteOperation,
        outcome: CallResult,
        log_position: Option<LogPosition>,
    ) {
        // A remote client runs in a simulated process of its own. At the end of the run, the
        // simulator waits until no operation is pending. If most outcomes are unknown, the run has
        // tested little.
        self.remote_pending -= 1;
        let has_known_outcome = outcome != CallResult::Unknown;
        self.known_outcomes += u64::from(has_known_outcome);

        // Later operations of the client use what this one has returned. The final check of the run
        // compares the outcome with those of all other operations.
        self.learn_from_result(&operation.record, &outcome);
        self.recording.end_call(operation.call(), outcome, log_position);
    }

    /// Checks that the response to a write names the log position at which the write was executed.
    ///
    /// # Errors
    /// Returns a violation if it names another one, or if no state machine has executed the write.
    pub(crate) fn check_log_position(
        &self,
        operation: &RemoteOperation,
        reported: LogPosition,
    ) -> Result<(), Violation> {
        // The state machines have reported where in the log they executed the write.
        let executed = self.recording.call_at(operation.call()).label;
        if executed == Some(reported) {
            return Ok(());
        }
        let executed = executed.map_or("not at all".to_owned(), |label| format!("at {label}"));
        Err(RESPONSE_NAMES_INDEX.broken(format!(
            "request {} ({}): the response names {reported}, but the state machines executed it {executed}",
            operation.number, operation.request
        )))
    }

    /// Records a change that the watch of a remote client has delivered.
    pub(crate) fn record_remote_change(
        &mut self,
        watch: &mut RemoteWatch,
        epoch: u64,
        change: &RevisionChange,
    ) {
        // The final check of the run compares what each watch has delivered with all writes. It
        // finds missing and repeated changes through `after`, the revision of the previous
        // delivery.
        let revision = Version::Numbered { epoch, revision: change.revision };
        let events = change.events.iter().map(KeyEvent::to_event).collect();
        self.recording.record_delivery(Delivery {
            watch: watch.id,
            client: u32::from(watch.client),
            node: u32::from(ANY_NODE),
            keyspace: watch.keyspace.clone(),
            prefix: watch.prefix.clone(),
            after: watch.last,
            // The recording sets the time.
            delivered_at: 0,
            change: Change { revision, events },
        });
        watch.last = Some(revision);
    }

    /// Turns a watch that cannot resume into a new one.
    ///
    /// The cluster no longer has all changes since the last one that the watch delivered. The
    /// history must not treat the later changes as a continuation.
    pub(crate) fn restart_remote_watch(&mut self, watch: &mut RemoteWatch) {
        watch.id = self.next_watch_id;
        watch.last = None;
        self.next_watch_id += 1;
    }
}

/// Invariant: the response to a write names the log position at which the write was executed.
const RESPONSE_NAMES_INDEX: Promise = Promise {
    name: "response names log index",
    sentence: "the response to a write names the log index at which it was first executed",
};
