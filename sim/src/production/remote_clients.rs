//! Simulated clients that use the library's [`Client`], each in a process of its own.
//!
//! [`crate::client`] generates the operations, and records their results in the *history* that the
//! linearizability check examines. A [`RemoteClient`] sends each operation over the network. It
//! works in *bursts*: several operations start at once, and then the client pauses.
//!
//! If a connection breaks during a write, the outcome can be unknown. The error then contains an
//! *operation id*, with which the client *resolves* the write: it asks for the outcome until the
//! outcome is known.
//!
//! `remote_watches` contains the watches, which run beside the operations.

use std::sync::Arc;
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::check::history::{CallResult, LogPosition, Request, ReturnValue};
use plimsoll::client::{Client, ClientOptions, OperationPosition, PositionRecorder};
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::error::{Error, ErrorKind, Outcome};
use plimsoll::history::recorder::answers;
use plimsoll::kv::{Action, CommandResult, QualifiedKey, SessionId, SessionStamp};

use super::event_log::EventKind;
use super::hosts::secret;
use super::proxy::{Endpoint, FIRST_RAFT_CLIENT, client_proxy_address};
use super::state::{RunState, SharedState, create_process, spawn_in};
use crate::client::outside::RemoteOperation;
use crate::invariants::Promise;
use crate::rng::Rng;
use crate::world::Workload;

/// Salt for the random seeds of the remote clients.
const SEED_SALT: u64 = 0x6361_6c6c_6572_7300;
/// Salt for the random sizes and pauses of a client's bursts of operations.
const BURST_SEED_SALT: u64 = 0;
/// Simulated time at which the first client starts working, in milliseconds.
pub(super) const CLIENT_START_MS: u64 = 1_500;
/// Delay between the start of one client and the next, in milliseconds.
const START_STAGGER_MS: u64 = 37;
/// Shortest wait before a client asks for the outcome of a write, in milliseconds.
const RESOLVE_BACKOFF_MIN_MS: u64 = 50;
/// Longest wait before a client asks for the outcome of a write, in milliseconds.
const RESOLVE_BACKOFF_MAX_MS: u64 = 1_500;
/// Longest wait before a client asks for the outcome of a write once all faults are repaired, in
/// milliseconds.
const RESOLVE_BACKOFF_MAX_AFTER_REPAIR_MS: u64 = 300;
/// Shortest timeout of an operation, in milliseconds.
pub(super) const TIMEOUT_MIN_MS: u64 = 500;

pub(super) const VALID_RESPONSE: Promise = Promise {
    name: "valid response",
    sentence: "a response matches its request, or gives a valid reason for the failure: no node, no \
               leader, no time or no room",
};

const STAYS_UNKNOWN: Promise = Promise {
    name: "stays unknown",
    sentence: "a failed attempt to resolve a write leaves its outcome unknown, and the write keeps its \
               name",
};

/// Simulated client that runs in its own process and connects to the nodes over the network.
pub(super) struct RemoteClient {
    pub shared: SharedState,
    pub index: u8,
    pub client: Client,
    session: ClusterSession,
    /// Records the Raft log position at which the cluster executed this client's latest operation.
    ///
    /// Concurrent operations share the recorder, so each operation must read it right after its
    /// response, before the next `await`.
    position_recorder: Arc<PositionRecorder>,
    /// Largest number of operations that start at once.
    burst_max: u64,
    /// Average time between two bursts of operations, in milliseconds.
    burst_period_ms: u64,
    /// Longest timeout of an operation, in milliseconds.
    timeout_max_ms: u64,
    /// Seed for the random choices of this client.
    pub seed: u64,
}

/// Place in the Raft log at which the cluster has executed an operation.
struct Execution {
    log_position: LogPosition,
    /// Session and sequence number that identify a write; None for a read.
    write_id: Option<SessionStamp>,
}

/// Returns the options of a simulated client that reaches all hosts through the proxy.
pub(super) fn client_options(endpoint: Endpoint, host_count: u8) -> ClientOptions {
    // Rotate the list, so that different clients try different hosts first.
    let first_host = endpoint % host_count;
    let hosts = (first_host..host_count).chain(0..first_host);
    let addresses = hosts.map(|host| client_proxy_address(host).to_string()).collect();
    ClientOptions { addresses, secret: secret(), name: format!("client {endpoint}") }
}

impl SharedState {
    /// Starts each of the given clients in a process of its own, together with its watches.
    pub fn start_remote_clients(&self, client_indexes: &[u8]) {
        let mut state = self.lock();

        // Take over the clients from the in-process workload, which hands over their watches too.
        let watches = state.clients.make_remote(client_indexes);
        for &index in client_indexes {
            // Give the client its own network endpoint, so that a fault can hit it alone.
            let endpoint = FIRST_RAFT_CLIENT + index;
            let process = create_process(&format!("c{index}"), endpoint);
            state.remote_clients.push((endpoint, process));

            let client = Arc::new(RemoteClient::new(self.clone(), &state, index, endpoint));
            for watch in watches.iter().filter(|watch| watch.client == index) {
                spawn_in(process, Arc::clone(&client).run_watch(watch.clone()));
            }
            spawn_in(process, client.run());
        }
    }
}

impl RemoteClient {
    fn new(shared: SharedState, state: &RunState, index: u8, endpoint: Endpoint) -> Self {
        let position_recorder = Arc::<PositionRecorder>::default();
        let options = client_options(endpoint, state.host_count());
        let client = Client::with_observer(options, position_recorder.clone());
        Self {
            shared,
            index,
            session: ClusterSession::new(ClusterAccess::Client(client.clone())),
            client,
            position_recorder,
            burst_max: state.plan.burst_max,
            burst_period_ms: state.plan.burst_period_ms,
            timeout_max_ms: state.client_timeout_ms(),
            seed: state.plan.fault_free_seed() ^ SEED_SALT ^ u64::from(index),
        }
    }

    /// Starts bursts of concurrent operations until all faults are repaired.
    async fn run(self: Arc<Self>) {
        let mut rng = Rng::for_purpose(self.seed, BURST_SEED_SALT);
        let start_ms = CLIENT_START_MS + u64::from(self.index) * START_STAGGER_MS;
        sleep(Duration::from_millis(start_ms)).await;

        while !self.shared.lock().are_faults_repaired {
            let operation_count = rng.between(1, self.burst_max);
            for _ in 0..operation_count {
                tokio::spawn(Arc::clone(&self).perform_operation());
            }
            sleep(draw_burst_pause(&mut rng, self.burst_period_ms)).await;
        }
    }

    /// Performs a random operation, and waits until its outcome is known.
    async fn perform_operation(self: Arc<Self>) {
        let operation = self.start_operation();
        match operation.write_action.clone() {
            None => self.read(&operation).await,
            Some(action) => self.write(operation, action).await,
        }
    }

    /// Generates a random operation, and records its start in the history and the trace.
    fn start_operation(&self) -> RemoteOperation {
        let state = &mut *self.shared.lock();
        let id = state.next_request_id();

        // The history and the trace must agree on the start time, so use that of the next event.
        let start_time = state.event_log.next_time();
        state.clients.set_time(start_time);
        let randomness = &mut state.choices;
        let operation =
            state.clients.start_remote_operation(self.index, &state.plan, randomness, id);

        let description = state.clients.describe(id).unwrap_or_default();
        let text = format_args!("sends request {}: {description}", id.0);
        state.event_log.add(None, EventKind::Request(id.0), text);
        operation
    }

    /// Performs a read and records its result.
    async fn read(&self, operation: &RemoteOperation) {
        let timeout = self.timeout_for(operation);
        let read = self.send_read(operation, timeout);
        let result = self.await_with_deadline_check(&describe(operation), timeout, read).await;

        // The history needs to know how much of the Raft log this read has seen.
        let log_position = self.take_last_execution().map(|execution| execution.log_position);
        match result {
            Ok(result) => self.finish(operation, result, log_position),
            Err(error) => self.handle_failure(operation, &error),
        }
    }

    /// Returns the Raft log position of the operation whose response has just arrived, and its id
    /// if it is a write.
    fn take_last_execution(&self) -> Option<Execution> {
        // Responses lack the log position. `Client` passes it to the recorder instead.
        let OperationPosition { label, stamp } = self.position_recorder.take()?;
        Some(Execution { log_position: label, write_id: stamp })
    }

    /// Sends a read to the cluster, and converts the response to a [`CallResult`].
    async fn send_read(
        &self,
        operation: &RemoteOperation,
        timeout: Duration,
    ) -> Result<CallResult, Error> {
        let keyspace = &operation.keyspace;
        match &operation.request {
            Request::Get(key) | Request::Entry(key) => {
                let key = QualifiedKey::new(keyspace, key);
                let record = self.client.record(key, timeout).await?;
                Ok(answers::from_record(record.as_ref()))
            }
            Request::Has(key) => {
                let key = QualifiedKey::new(keyspace, key);
                let is_present = self.client.has(key, timeout).await?;
                Ok(CallResult::Ok(ReturnValue::Present(is_present)))
            }
            Request::List(query) => {
                let page = self.client.page(keyspace, query, timeout).await?;
                Ok(answers::from_page(&page))
            }
            Request::Put(_) | Request::Delete(_) | Request::Transact(_) => {
                unreachable!("only reads are passed to send_read")
            }
        }
    }

    /// Performs a write and records its result. If the outcome is unknown, first asks the cluster for it.
    async fn write(&self, mut operation: RemoteOperation, action: Action) {
        let timeout = self.timeout_for(&operation);
        let write = self.session.write(action, timeout);
        let result = self.await_with_deadline_check(&describe(&operation), timeout, write).await;
        let execution = self.take_last_execution();
        let error = match result {
            Ok(response) => {
                return self.handle_write_response(&mut operation, &response, execution);
            }
            Err(error) => error,
        };

        // If the write may have been executed, ask the cluster for the outcome.
        if error.outcome() == Some(Outcome::Unknown)
            && let Some(operation_id) = operation_id(&error)
        {
            self.record_unknown_outcome(&mut operation, operation_id);
            self.resolve(operation, operation_id).await;
        } else {
            self.handle_failure(&operation, &error);
        }
    }

    /// Asks the cluster whether it has executed a write, and retries after temporary errors.
    async fn resolve(&self, mut operation: RemoteOperation, operation_id: &str) {
        // Give each operation its own sequence of random backoffs.
        let salt = u64::from(operation.call_index());
        let mut rng = Rng::for_purpose(self.seed, salt);
        let timeout = self.timeout_for(&operation);
        let description = format!("asking for the outcome of request {}", operation.request_id.0);
        loop {
            sleep(self.draw_resolve_backoff(&mut rng)).await;

            // Ask for the outcome, under the id that the error of the write has reported.
            let attempt = self.session.resolve(operation_id, timeout);
            let result = self.await_with_deadline_check(&description, timeout, attempt).await;
            let execution = self.take_last_execution();
            match result {
                Ok((_, response)) => {
                    return self.handle_write_response(&mut operation, &response, execution);
                }
                // The session no longer knows the write, so the outcome stays unknown for ever.
                Err(error) if has_reason(&error, "forgotten") => {
                    return self.finish(&operation, CallResult::Unknown, None);
                }
                Err(error) if is_temporary(&error) => {
                    self.check_resolve_error(&operation, operation_id, &error);
                }
                Err(error) => return self.handle_failure(&operation, &error),
            }
        }
    }

    /// Returns a random wait before the client asks again whether a write took effect.
    fn draw_resolve_backoff(&self, rng: &mut Rng) -> Duration {
        let max_ms = if self.shared.lock().are_faults_repaired {
            RESOLVE_BACKOFF_MAX_AFTER_REPAIR_MS
        } else {
            RESOLVE_BACKOFF_MAX_MS
        };
        Duration::from_millis(rng.between(RESOLVE_BACKOFF_MIN_MS, max_ms))
    }

    /// Checks the error of a failed attempt to learn a write's outcome: it must report the outcome
    /// as unknown.
    fn check_resolve_error(&self, operation: &RemoteOperation, expected_id: &str, error: &Error) {
        let is_still_unknown = error.outcome() == Some(Outcome::Unknown);

        // The error must repeat the operation id for the next attempt, unless the session expired.
        let repeats_id = operation_id(error) == Some(expected_id);
        if is_still_unknown && (repeats_id || has_reason(error, "session_expired")) {
            return;
        }
        let details = format!(
            "client {} asked for the unknown outcome of request {} ({}) and received: {error}",
            self.index, operation.request_id.0, operation.request
        );
        self.shared.lock().record_violation(STAYS_UNKNOWN.broken(details));
    }

    /// Checks and records the response to a write that the cluster has executed.
    fn handle_write_response(
        &self,
        operation: &mut RemoteOperation,
        response: &CommandResult,
        execution: Option<Execution>,
    ) {
        // The response must fit the request, and the write must have a log position and an id.
        let Some(result) = answers::from_reply(&operation.request, response) else {
            return self.record_invalid_response(operation, &format!("{response:?}"));
        };
        let Some(Execution { log_position, write_id: Some(write_id) }) = execution else {
            return self.record_invalid_response(operation, &format!("{response:?}"));
        };

        // Check that the nodes really applied this write at the reported log position.
        {
            let mut state = self.shared.lock();
            state.clients.record_remote_stamp(operation, write_id);
            if let Err(violation) = state.clients.check_log_position(operation, log_position) {
                state.record_violation(violation);
            }
        }
        self.finish(operation, result, None);
    }

    /// Records that the client does not know yet whether the cluster has executed a write.
    fn record_unknown_outcome(&self, operation: &mut RemoteOperation, operation_id: &str) {
        let mut state = self.shared.lock();
        let number = operation.request_id.0;
        let text =
            format_args!("the outcome of request {number} is unknown to client {}", self.index);
        state.event_log.add(None, EventKind::Request(number), text);

        // The checks recognize a write by its session stamp: its session and sequence number.
        let Some(session_stamp) = parse_operation_id(operation_id) else {
            let details = format!(
                "request {number} failed with the malformed operation name {operation_id:?}"
            );
            return state.record_violation(VALID_RESPONSE.broken(details));
        };

        // Add the unknown outcome to the history for the linearizability check.
        state.update_history_time();
        state.clients.record_remote_stamp(operation, session_stamp);
        state.clients.record_unknown_outcome(operation);
    }

    /// Records an operation that has failed without an effect, and checks its error.
    fn handle_failure(&self, operation: &RemoteOperation, error: &Error) {
        // Faults justify only temporary errors, and a failed write must be known to have no effect.
        let is_write = operation.write_action.is_some();
        let may_have_effect = is_write && error.outcome() == Some(Outcome::Unknown);
        if may_have_effect || !is_temporary(error) {
            self.record_invalid_response(operation, &format!("{error:?}"));
        }
        self.finish(operation, answers::failed(error.kind()), None);
    }

    /// Records an invariant violation, because a response does not fit its request.
    fn record_invalid_response(&self, operation: &RemoteOperation, response: &str) {
        let RemoteOperation { request_id, request, .. } = operation;
        let number = request_id.0;
        let details = format!(
            "client {} sent request {number} ({request}) and received: {response}",
            self.index
        );
        self.shared.lock().record_violation(VALID_RESPONSE.broken(details));
    }

    /// Records the final result of an operation in the trace and the history.
    ///
    /// `read_position` is the log position that a successful read has seen, and None otherwise.
    fn finish(
        &self,
        operation: &RemoteOperation,
        result: CallResult,
        read_position: Option<LogPosition>,
    ) {
        let mut state = self.shared.lock();
        let number = operation.request_id.0;
        let description = state.clients.describe_result(operation, &result);
        let text = format_args!(
            "client {} receives the result of request {number}: {description}",
            self.index
        );
        state.event_log.add(None, EventKind::Request(number), text);

        state.update_history_time();
        state.clients.finish_remote_operation(operation, result, read_position);
    }

    /// Returns the timeout of an operation: 25, 50, 75 or 100 % of the longest timeout.
    fn timeout_for(&self, operation: &RemoteOperation) -> Duration {
        // Vary the timeouts, so that some operations time out in the middle of a fault.
        let position_in_history = u64::from(operation.call_index());
        let quarters = 1 + position_in_history % 4;
        let timeout_ms = self.timeout_max_ms * quarters / 4;
        Duration::from_millis(timeout_ms.max(TIMEOUT_MIN_MS))
    }

    /// Awaits a call to the cluster, and fails the simulation if the call overruns its timeout or
    /// times out early.
    pub async fn await_with_deadline_check<T>(
        &self,
        description: &str,
        timeout: Duration,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let description = format!("{description} of client {}", self.index);

        // Register the deadline. The run fails if the call is overdue, or times out too early.
        let call_id = self.shared.lock().track_call_deadline(description, timeout);
        let result = call.await;
        let has_timed_out = result.as_ref().is_err_and(is_client_timeout);
        self.shared.lock().untrack_call_deadline(call_id, has_timed_out);
        result
    }
}

/// Returns a random pause between two bursts of operations: 50 % to 150 % of `average_ms`.
pub(super) fn draw_burst_pause(rng: &mut Rng, average_ms: u64) -> Duration {
    Duration::from_millis(rng.between(average_ms / 2, average_ms * 3 / 2))
}

fn describe(operation: &RemoteOperation) -> String {
    format!("request {} ({})", operation.request_id.0, operation.request)
}

/// Returns the id with which a client can ask for the outcome of a failed write.
fn operation_id(error: &Error) -> Option<&str> {
    error.detail("operation")?.as_str()
}

/// Parses an operation id of the form `<session epoch>-<session index>-<sequence number>`.
/// Returns None if the id is malformed.
fn parse_operation_id(id: &str) -> Option<SessionStamp> {
    let mut parts = id.split('-');
    let epoch = u64::from_str_radix(parts.next()?, 16).ok()?;
    let index = parts.next()?.parse().ok()?;
    let seq = parts.next()?.parse().ok()?;
    Some(SessionStamp { session: SessionId { epoch, index }, seq, low: 0 })
}

/// Returns true if a call failed because the client gave up waiting.
fn is_client_timeout(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::Timeout => true,
        // An error with a reason comes from a node, so the client has not given up.
        ErrorKind::Unavailable => error.detail("reason").is_none(),
        _ => false,
    }
}

/// Returns true if an error is temporary, so that a later attempt may succeed.
pub(super) fn is_temporary(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable | ErrorKind::RateLimited)
}

/// Returns true if the details of an error contain this reason.
pub(super) fn has_reason(error: &Error, reason: &str) -> bool {
    error.detail("reason").and_then(|detail| detail.as_str()) == Some(reason)
}
