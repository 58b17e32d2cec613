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

use super::Clients;
use super::recording::{Purpose, UNKNOWN_NODE};
use super::watch::Watch;
use crate::choices::Choices;
use crate::promises::{Promise, Violation};
use crate::scenario::Plan;
use crate::trace::SimTime;

/// Read or write that a simulated client sends to the cluster over the simulated network.
#[derive(Clone, Debug)]
pub(crate) struct RemoteOperation {
    /// Id that identifies this operation in the simulator's traces and failure reports.
    pub request_id: RequestId,
    pub keyspace: Keyspace,
    /// Operation in the form that the linearizability checker reads.
    pub request: Request,
    /// Action that the cluster executes if this operation is a write; None for a read.
    pub write_action: Option<Action>,
    /// Index of this operation in the recorded history of all client operations.
    history_index: u32,
    /// True once the history contains this write's session id and sequence number.
    is_session_stamp_recorded: bool,
}

/// Subscription to key changes, held by a client that connects over the simulated network.
#[derive(Clone, Debug)]
pub(crate) struct RemoteWatch {
    /// Id of this watch in the recorded history. A watch that has lost changes gets a new id.
    pub id: u64,
    pub client: u8,
    pub keyspace: Keyspace,
    /// Prefix with which all watched keys begin.
    pub prefix: Vec<u8>,
    /// Version of the last change that the watch delivered.
    ///
    /// Until the first change arrives, this is the version at which the watch started, if known.
    pub last: Option<Version>,
}

impl RemoteWatch {
    fn from_local(watch: &Watch) -> Self {
        Self {
            id: watch.id,
            client: watch.client,
            keyspace: watch.keyspace.clone(),
            prefix: watch.prefix.clone(),
            last: None,
        }
    }
}

impl RemoteOperation {
    /// Returns the index of the operation in the list of recorded calls.
    pub const fn history_index(&self) -> u32 {
        self.history_index
    }
}

impl Clients {
    /// Creates clients that learn no log positions. The check of their history searches for an order.
    pub(crate) fn without_log_positions(plan: &Plan) -> Self {
        let mut clients = Self::new(plan);
        clients.history.lacks_log_positions = true;
        clients
    }

    /// Marks clients as remote, so that they send their requests over the simulated network.
    ///
    /// Returns the watches of these clients, which the caller must start.
    pub(crate) fn make_remote(&mut self, clients: &[u8]) -> Vec<RemoteWatch> {
        self.remote_clients = clients.iter().copied().collect();
        let watches = self.watches.iter().filter(|watch| clients.contains(&watch.client));
        watches.map(RemoteWatch::from_local).collect()
    }

    /// Sets the current simulated time, which is used to timestamp the clients' events.
    pub(crate) const fn set_time(&mut self, now: SimTime) {
        self.history.set_current_time(now);
    }

    /// Describes the outcome of an operation.
    pub(crate) fn describe_result(
        &self,
        operation: &RemoteOperation,
        outcome: &CallResult,
    ) -> String {
        self.history.describe_result(&operation.request, outcome)
    }

    /// Generates the next operation of a remote client, and records its start.
    pub(crate) fn start_remote_operation(
        &mut self,
        client_index: u8,
        plan: &Plan,
        choices: &mut Choices,
        request_id: RequestId,
    ) -> RemoteOperation {
        // Generate a random operation. The remote client will send it later.
        let mut rng = choices.rng_for(self.next_operation_id(client_index));
        let generated = self.generate_operation(client_index, plan, &mut rng);
        let keyspace = self.keys.keyspaces[generated.keyspace_index].clone();
        let request = generated.request;

        // Record the operation and its request in the history. The client hasn't picked a node yet.
        let history_index =
            self.history.begin_call(client_index, UNKNOWN_NODE, &keyspace, request.clone());
        self.history.record_request(request_id, Purpose::Operation { history_index });

        self.remote_pending_count += 1;
        RemoteOperation {
            request_id,
            keyspace,
            request,
            write_action: generated.write_action,
            history_index,
            is_session_stamp_recorded: false,
        }
    }

    /// Records the session id and sequence number that a client has given to a write.
    pub(crate) fn record_remote_stamp(&mut self, write: &mut RemoteOperation, stamp: SessionStamp) {
        // The stamp (session id and sequence number) lets the history find the write in the Raft
        // log. Each retry reports the same stamp, so we record it only the first time.
        if !write.is_session_stamp_recorded {
            write.is_session_stamp_recorded = true;
            self.history.record_session_stamp(write.history_index, stamp);
        }
    }

    /// Records that the outcome of a write is unknown. A later result replaces this record.
    pub(crate) fn record_unknown_outcome(&mut self, operation: &RemoteOperation) {
        self.history.end_call(operation.history_index, CallResult::Unknown);
    }

    /// Records the final result of an operation that a client has sent over the simulated network.
    ///
    /// For a read, `log_position` shows how much of the Raft log the serving node had applied.
    pub(crate) fn finish_remote_operation(
        &mut self,
        operation: &RemoteOperation,
        result: CallResult,
        log_position: Option<LogPosition>,
    ) {
        self.remote_pending_count -= 1;
        if result != CallResult::Unknown {
            self.succeeded_or_failed_count += 1;
        }

        // The result may contain key versions, or the cursor for the next page of a key listing.
        // The client remembers both, to use them in later operations.
        self.remember_for_later_requests(operation.history_index, &result);

        // Add the result to the history, which we check for linearizability after the run.
        self.history.end_call_at(operation.history_index, result, log_position);
    }

    /// Checks that the response to a write reports the write's true position in the Raft log.
    ///
    /// # Errors
    /// Fails if the write was executed at a different position, or was never executed.
    pub(crate) fn check_log_position(
        &self,
        operation: &RemoteOperation,
        reported: LogPosition,
    ) -> Result<(), Violation> {
        let executed_at = self.history.log_position(operation.history_index);
        if executed_at == Some(reported) {
            return Ok(());
        }
        let where_executed = match executed_at {
            None => "not at all".to_owned(),
            Some(position) if position.epoch != reported.epoch => "in another epoch".to_owned(),
            Some(position) => format!("at {position}"),
        };
        Err(REPORTED_POSITION_IS_RIGHT.broken(format!(
            "request {} ({}): the response names {reported}, but the state machines executed it {where_executed}",
            operation.request_id.0, operation.request
        )))
    }

    /// Records that a client has received a change to its watched keys over the simulated network.
    pub(crate) fn record_remote_change(
        &mut self,
        watch: &mut RemoteWatch,
        epoch: u64,
        change: &RevisionChange,
    ) {
        // Clients identify a change by its version: the cluster's epoch and the revision number.
        let version = Version::Numbered { epoch, revision: change.revision };
        let previous_version = watch.last;
        watch.last = Some(version);

        let events = change.events.iter().map(KeyEvent::to_event).collect();
        self.history.record_delivery(Delivery {
            watch: watch.id,
            client: u32::from(watch.client),
            // A remote client picks its node without telling us.
            node: u32::from(UNKNOWN_NODE),
            keyspace: watch.keyspace.clone(),
            prefix: watch.prefix.clone(),
            after: previous_version,
            delivered_at: 0, // The history fills in the time.
            change: Change { revision: version, events },
        });
    }

    /// Restarts a watch that has missed changes which the cluster no longer stores.
    ///
    /// The watch gets a new id, so that the gap in its changes is not reported as a bug.
    pub(crate) fn restart_remote_watch(&mut self, watch: &mut RemoteWatch) {
        watch.id = self.history.allocate_watch_id();
        watch.last = None;
    }
}

/// Invariant that the response to a write must report the write's true position in the Raft log.
const REPORTED_POSITION_IS_RIGHT: Promise = Promise {
    name: "response names log index",
    sentence: "the response to a write names the log index at which it was first executed",
};
