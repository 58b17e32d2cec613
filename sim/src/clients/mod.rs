//! Simulated clients that use the cluster and record their results.
//!
//! Each client starts several operations at once (a *burst*), usually at the node to which it is
//! connected, and then pauses. Some clients also watch keys.
//!
//! Each write has a *stamp*: the id of a client session and a sequence number. The cluster executes
//! a stamp only once, and answers a repetition with the first result. If the outcome of a write is
//! unknown, because of a timeout or a crash, the client resends it until it learns the outcome.
//!
//! The *history* records each operation as one *call*, with its start, end and result. Each attempt
//! to send the operation is a *request*.
//!
//! At the end, three independent checks decide whether the history is linearizable:
//! 1. The first check replays the operations in the order that the state machines recorded, and
//!    produces a certificate.
//! 2. The second check verifies the certificate.
//! 3. The third check uses only the versions in the results, and trusts no log index.
//!
//! `operation` generates random operations, `attempts` sends and repeats them, and `responses`
//! handles the results. `recording` records and checks the history. `outside` serves the *remote*
//! clients of the production simulator, which send their operations over the network themselves.
//! `scripted` is the workload of a script. The CRDT replicas have their own, `replica_workload`.

mod attempts;
pub(crate) mod locks;
mod operation;
#[cfg(madsim)]
pub(crate) mod outside;
mod recording;
mod responses;
pub(crate) mod scripted;
mod watch;

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::check::history::LogPosition;
use plimsoll::entry::EventKind;
use plimsoll::error::ErrorKind;
use plimsoll::explain::Contradiction;
use plimsoll::history::recorder::Execution;
use plimsoll::kv::{Action, SessionStamp, StateMachine};
use plimsoll::raft::{AppliedCommand, ClientSession, RequestId, Response, StateChange};

use crate::coverage::Situation;
pub use crate::coverage::table;
use crate::coverage::table::CoverageCategory;
use crate::promises::{LINEARIZABLE, Violation, check_idle_session};
use crate::scenario::Plan;
use crate::world::{Context, Summary, Workload};
use attempts::{TIMEOUT_CHECK_INTERVAL_US, random_node};
use operation::{Keys, KnownVersions};
use recording::{ClientHistory, HistoryVerdict, Purpose};
use watch::Watch;

/// Boundary between the ids of client timers and the ids of retry timers.
///
/// Client 0 uses timer 0, client 1 uses timer 1, and so on. Retries use timers 1001 and up.
const RETRY_TIMER_IDS_START: u32 = 1_000;
/// Timeout for connecting a watch to a node, in milliseconds.
const WATCH_TIMEOUT_MS: u64 = 500;
/// Probability, per million, that a client disconnects its watch, to test resuming.
const WATCH_DISCONNECT_CHANCE_PER_MILLION: u32 = 20_000;
/// Simulated time at which the first client starts, in microseconds.
const FIRST_CLIENT_START_US: u64 = 1_500_000;
/// Delay between the starts of two consecutive clients, in microseconds.
const CLIENT_START_INTERVAL_US: u64 = 37_000;

/// All simulated clients of a run.
#[derive(Debug)]
pub struct Clients {
    keys: Keys,
    clients: Vec<Client>,
    history: ClientHistory,
    /// Requests that the clients have sent and that have no response yet.
    pending_requests: BTreeMap<RequestId, PendingRequest>,
    /// Operations that wait for a retry, keyed by the id of their retry timer.
    retries: BTreeMap<u32, PendingOperation>,
    /// Id of the most recently started retry timer.
    last_retry_timer_id: u32,
    watches: Vec<Watch>,
    /// Indexes of the clients that run in their own simulated process and use the network.
    remote_clients: BTreeSet<u8>,
    /// Number of unfinished operations of remote clients.
    remote_pending_count: usize,
    /// Number of operations that have ended with a definite success or failure.
    succeeded_or_failed_count: u64,
    /// True in the last phase of a simulation, which has no faults and no new operations.
    is_run_ending: bool,
}

/// Simulated client with its connection and its session.
#[derive(Debug)]
struct Client {
    session: ClientSession,
    /// True while the client waits for the response to its `OpenSession` request.
    is_opening_session: bool,
    /// Writes that wait until the session is open.
    waiting_writes: Vec<PendingOperation>,
    /// Number of operations that the client has started.
    operation_count: u32,
    connected_node: u8,
    /// For each key, the last versions that the client has seen. Indexed by [`Keys::key_index`].
    known_versions: Vec<KnownVersions>,
    /// Cursor at which the client can continue to list keys, or empty after the last page.
    list_cursor: String,
}

impl Client {
    fn new(key_count: usize) -> Self {
        Self {
            session: ClientSession::new(),
            is_opening_session: false,
            waiting_writes: Vec::new(),
            operation_count: 0,
            connected_node: 0,
            known_versions: vec![KnownVersions::default(); key_count],
            list_cursor: String::new(),
        }
    }
}

/// Read or write that has no final result yet. The client may have to send it several times.
#[derive(Clone, Debug)]
struct PendingOperation {
    client: u8,
    /// Index of this operation in the recorded history of all client operations.
    history_index: u32,
    coverage_category: CoverageCategory,
    /// Action that the cluster executes if this operation is a write; None for a read.
    write_action: Option<Action>,
    /// Session id and sequence number, by which the cluster deduplicates retries of a write.
    ///
    /// None for a read, and for a write that was not sent yet.
    session_stamp: Option<SessionStamp>,
    /// Number of times that the write was sent.
    send_count: u32,
    /// True if the operation may have been applied although the client received no result.
    has_unknown_outcome: bool,
    /// True if the cluster had already applied this write when the client last resent it.
    was_applied_by_earlier_attempt: bool,
}

impl PendingOperation {
    const fn is_write(&self) -> bool {
        self.write_action.is_some()
    }
}

/// Request that has no response yet.
#[derive(Debug)]
struct PendingRequest {
    origin: RequestOrigin,
    node: u8,
    /// Time at which the client stops waiting for the response, in microseconds.
    give_up_us: u64,
}

/// Reason why a client has sent a request. It determines how the client handles the response.
#[derive(Debug)]
enum RequestOrigin {
    /// The client has sent the request to execute this read or write.
    Operation(PendingOperation),
    /// The request opens a session for this client.
    OpenSession(u8),
}

impl Clients {
    /// Creates the simulated clients, with the settings in `plan`.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        let keys = Keys::new(plan.keys);
        let clients = (0..plan.clients).map(|_| Client::new(keys.len())).collect();
        let watches = create_watches(plan.watches, &keys);

        Self {
            keys,
            clients,
            history: ClientHistory::new(plan.watches),
            pending_requests: BTreeMap::new(),
            retries: BTreeMap::new(),
            last_retry_timer_id: RETRY_TIMER_IDS_START,
            watches,
            remote_clients: BTreeSet::new(),
            remote_pending_count: 0,
            succeeded_or_failed_count: 0,
            is_run_ending: false,
        }
    }

    /// Reconnects a client's watch if it is disconnected.
    ///
    /// To test resuming, this also breaks a working connection now and then.
    fn reconnect_watch_if_needed(&mut self, client: u8, context: &mut Context<'_>) {
        let mut rng = self.rng_for_watch(client, context);

        // A watch is a subscription to key changes. Not every client has one.
        let Some(watch) = self.watches.get_mut(usize::from(client)) else { return };

        // Sometimes disconnect on purpose, to test that the watch resumes correctly.
        if rng.chance(WATCH_DISCONNECT_CHANCE_PER_MILLION) {
            watch.disconnect();
        }

        // Reconnect to a random node, unless the run is ending and we must start no new requests.
        if watch.is_disconnected() && !self.is_run_ending {
            let node = random_node(&mut rng, context);
            let request = watch.connect(node, WATCH_TIMEOUT_MS, context);
            self.history.record_request(request, Purpose::Watch { client });
        }
    }

    fn wake_all_clients_at(&self, at_us: u64, context: &mut Context<'_>) {
        let client_count = u8::try_from(self.clients.len()).expect("a client index fits in u8");
        for client in 0..client_count {
            // A remote client runs in its own simulated process, and sets its own timers.
            if !self.remote_clients.contains(&client) {
                wake_client_at(client, at_us, context);
            }
        }
    }

    /// Disconnects all watches from a node. They reconnect later, possibly to other nodes.
    fn disconnect_watches(&mut self, node: u8) {
        self.watches.iter_mut().filter(|watch| watch.node == node).for_each(Watch::disconnect);
    }

    /// Returns the operations that wait for a response, for a retry, or for a session.
    fn unfinished_operations(&self) -> impl Iterator<Item = &PendingOperation> {
        let in_flight =
            self.pending_requests.values().filter_map(|request| match &request.origin {
                RequestOrigin::Operation(operation) => Some(operation),
                RequestOrigin::OpenSession(_) => None,
            });
        let awaiting_retry = self.retries.values();
        let awaiting_session = self.clients.iter().flat_map(|client| &client.waiting_writes);
        in_flight.chain(awaiting_retry).chain(awaiting_session)
    }

    /// Returns the ids of the pending requests that match a predicate.
    fn find_pending(&self, predicate: impl Fn(&PendingRequest) -> bool) -> Vec<RequestId> {
        let matching = self.pending_requests.iter().filter(|(_, request)| predicate(request));
        matching.map(|(id, _)| *id).collect()
    }

    fn handle_applied_command(
        &mut self,
        node: u8,
        applied: &AppliedCommand,
        is_first_node_to_apply: bool,
        context: &mut Context<'_>,
    ) {
        // The epoch identifies the cluster, which a disaster recovery replaces with a new one.
        let epoch = cluster_epoch_on(node, context);

        // Every node applies the command, but the history records it only once.
        if is_first_node_to_apply {
            self.record_command(applied, epoch, context);

            // For test coverage, count the rare case that a client's write removes expired entries.
            if is_write_that_removed_expired_entries(applied) {
                context.coverage.count_situation(Situation::ExpiredInWrite);
            }
        }

        // If the command has changed any keys, pass the change to the watches at this node.
        if let Some(change) = &applied.outcome.change {
            for watch in self.watches.iter_mut().filter(|watch| watch.node == node) {
                watch.handle_change(change, epoch, &mut self.history);
            }
        }
    }

    /// Records an applied Raft command for the linearizability check.
    ///
    /// Every node applies the command, but it must be recorded only once.
    fn record_command(&mut self, applied: &AppliedCommand, epoch: u64, context: &mut Context<'_>) {
        let execution = self.history.record_command(applied, epoch);

        // Count retries that the state machine answered without executing them again.
        if execution == Execution::Repeat {
            context.coverage.count_situation(Situation::RepeatAnswered);
        }
    }
}

impl Workload for Clients {
    fn start(&mut self, context: &mut Context<'_>) {
        let node_count = context.plan.nodes;
        for (index, client) in (0_u8..).zip(&mut self.clients) {
            // Spread the clients evenly over the nodes.
            client.connected_node = (u64::from(index) % node_count) as u8;

            // Start the clients one after another. Remote clients start by themselves.
            if !self.remote_clients.contains(&index) {
                let start_us = FIRST_CLIENT_START_US + u64::from(index) * CLIENT_START_INTERVAL_US;
                wake_client_at(index, start_us, context);
            }
        }
    }

    fn wake(&mut self, timer_id: u32, context: &mut Context<'_>) {
        self.history.set_current_time(context.time());

        // Each client pauses between bursts of operations, on a timer whose id is the client's
        // index. All other timers are for retries.
        if timer_id < RETRY_TIMER_IDS_START {
            let client = u8::try_from(timer_id).expect("a client index fits in u8");
            self.start_operation_burst(client, context);
        } else if let Some(operation) = self.retries.remove(&timer_id) {
            self.retry(operation, timer_id, context);
        }
    }

    fn respond(&mut self, node: u8, response: Response, context: &mut Context<'_>) {
        // The simulator calls this when `node` has responded to a client.
        self.history.set_current_time(context.time());
        self.handle_response(node, &response, context);
    }

    fn refuse(&mut self, _node: u8, request_id: RequestId, context: &mut Context<'_>) {
        // The simulator calls this when a node has refused a request, because the node is down.
        self.history.set_current_time(context.time());
        self.handle_node_down(request_id, context);
    }

    fn progress(
        &mut self,
        node: u8,
        state_change: &StateChange,
        is_first_node_to_apply: bool,
        context: &mut Context<'_>,
    ) {
        self.history.set_current_time(context.time());

        if let StateChange::Applied(command) = state_change {
            self.handle_applied_command(node, command, is_first_node_to_apply, context);
        } else {
            // The node has installed a snapshot. Its watches must reconnect to get the changes that
            // the snapshot has skipped.
            self.disconnect_watches(node);
        }
    }

    fn end_node(&mut self, node: u8, context: &mut Context<'_>) {
        self.history.set_current_time(context.time());
        self.disconnect_watches(node);

        // The node has stopped, so all requests that wait for it lose their connection.
        for request_id in self.find_pending(|request| request.node == node) {
            context.coverage.count_situation(Situation::ConnectionBroken);
            self.fail_request(request_id, ErrorKind::Unavailable, context);
        }
    }

    fn heal(&mut self, context: &mut Context<'_>) {
        // The simulator calls this after it has healed all faults. From now on, the clients only
        // finish the operations that are in progress.
        self.is_run_ending = true;

        // Some requests will never get a response. A client notices a timeout only when it wakes
        // up, so we wake the clients soon.
        self.wake_all_clients_at(context.now_us + TIMEOUT_CHECK_INTERVAL_US, context);
    }

    fn pending(&self) -> usize {
        let awaiting_session: usize =
            self.clients.iter().map(|client| client.waiting_writes.len()).sum();
        self.pending_requests.len()
            + self.retries.len()
            + awaiting_session
            + self.remote_pending_count
    }

    fn recover(
        &mut self,
        commands_applied_by_recovery: &[AppliedCommand],
        new_cluster_start: LogPosition,
        context: &mut Context<'_>,
    ) {
        // A disaster recovery has replaced the cluster. Record the old cluster's final commands in
        // the history, and then the start of the new cluster.
        let old_cluster_epoch = self.history.epoch();
        for command in commands_applied_by_recovery {
            self.record_command(command, old_cluster_epoch, context);
        }
        self.history.record_recovery(new_cluster_start);
    }

    fn describe(&self, request: RequestId) -> Option<String> {
        self.history.describe(request)
    }

    fn describe_pending(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut operations = Vec::from_iter(self.unfinished_operations());
        operations.sort_by_key(|operation| self.history.first_request(operation.history_index));
        for operation in operations {
            // Reports identify an operation by its first request, even after retries.
            if let Some(request) = self.history.first_request(operation.history_index) {
                let description = self.history.describe(request).unwrap_or_default();
                lines.push(format!("request {}: {description}", request.0));
            }
        }
        lines
    }

    fn contradiction(&self) -> Option<Contradiction> {
        self.history.contradiction()
    }

    fn finish(&mut self) -> Result<Summary, Violation> {
        let verdict = self.history.check().map_err(|details| LINEARIZABLE.broken(details))?;

        if self.pending() == 0 {
            for (index, client) in self.clients.iter().enumerate() {
                check_idle_session(index, &client.session)?;
            }
        }

        // Operations with a definite result count as verified, unless the check proved nothing.
        let verified_count = match verdict {
            HistoryVerdict::Linearizable => self.succeeded_or_failed_count,
            HistoryVerdict::NothingSucceeded | HistoryVerdict::Undecided => 0,
        };
        Ok(Summary { operations: self.history.call_count() as u64, definite: verified_count })
    }
}

/// Returns the state machine of a running node. Panics if the node is down.
fn state_machine_of<'a>(node: u8, context: &'a Context<'_>) -> &'a StateMachine {
    context.machine(node).expect("a node that responds is running")
}

/// Returns the epoch of a node's cluster, or 0 if the node is down.
///
/// The epoch is a random number that changes when the cluster is restored after a disaster.
fn cluster_epoch_on(node: u8, context: &Context<'_>) -> u64 {
    context.machine(node).map_or(0, StateMachine::epoch)
}

/// Sets a timer that wakes a simulated client at `at_us`, so that it can start new operations.
fn wake_client_at(client_index: u8, at_us: u64, context: &mut Context<'_>) {
    let timer_id = u32::from(client_index);
    context.wake_at(at_us, timer_id);
}

/// Creates `count` watches (subscriptions to key changes), with varying keyspaces and key prefixes.
fn create_watches(count: u64, keys: &Keys) -> Vec<Watch> {
    let mut watches = Vec::new();
    for id in 0..count {
        let client = u8::try_from(id).expect("each watch belongs to one client");
        // Cycle through the keyspaces and the prefixes, so that the watches differ.
        let keyspace = keys.keyspaces[(id % 2) as usize].clone();
        let prefix = ["", "a", "ab"][(id % 3) as usize];
        watches.push(Watch::new(id, client, keyspace, prefix.as_bytes().to_vec()));
    }
    watches
}

/// Returns true if a client's write has removed expired entries as a side effect.
///
/// The leader's own command for removing expired entries (`Advance`) doesn't count.
fn is_write_that_removed_expired_entries(applied: &AppliedCommand) -> bool {
    let Some(change) = &applied.outcome.change else { return false };
    let is_leader_cleanup = applied.command.action == Action::Advance;
    !is_leader_cleanup && change.events.iter().any(|event| event.kind == EventKind::Expire)
}
