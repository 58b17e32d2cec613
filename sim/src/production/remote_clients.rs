//! Simulated clients that use the library's [`Client`], each in a process of its own.
//!
//! [`crate::clients`] generates the operations, and records their results in the *history* that the
//! linearizability check examines. A [`RemoteClient`] sends each operation over the network. It
//! works in *bursts*: several operations start at once, and then the client pauses.
//!
//! If a connection breaks during a write, the outcome can be unknown. The error then contains an
//! *write id*, with which the client *resolves* the write: it asks for the outcome until the
//! outcome is known.
//!
//! `watches` contains the watches, which run beside the operations.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::check::history::{CallResult, LogPosition, Request, ReturnValue};
use plimsoll::client::{
    Client, ClientObserver, ClientOptions, OperationPosition, PositionRecorder,
};
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::error::{Error, ErrorKind, Outcome};
use plimsoll::history::recorder::answers;
use plimsoll::kv::{Action, Command, CommandResult, QualifiedKey, SessionId, SessionStamp};
use plimsoll::protocol::{AppliedWrite, ReadPosition};

use super::event_log::EventKind;
use super::hosts::secret;
use super::proxy::{Endpoint, client_proxy_address, raft_client_endpoint};
use super::runtime::{create_process, spawn_in};
use super::state::{RunState, SharedState};
use crate::clients::outside::RemoteOperation;
use crate::promises::{FAILED_RETRY_LEAVES_OUTCOME_UNKNOWN, VALID_RESPONSE, Violation};
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::world::Workload;

mod watches;

use watches::Watcher;

/// Arbitrary constant that is mixed into the simulation's seed to get a seed for each client.
const SEED_SALT: u64 = 0x6361_6c6c_6572_7300;
/// Constant that is mixed into a client's seed, so that the random sizes and times of its bursts
/// are independent of its other choices.
const BURST_SEED_SALT: u64 = 0;
/// Simulated time at which the first client starts working, in milliseconds.
pub(super) const CLIENT_START_MS: u64 = 1_500;
/// Delay between the start of one client and the next, in milliseconds.
const START_STAGGER_MS: u64 = 37;
/// Shortest backoff before a client retries a write whose outcome is unknown, in milliseconds.
const RETRY_BACKOFF_MIN_MS: u64 = 50;
/// Longest backoff before a client retries a write whose outcome is unknown, in milliseconds.
const RETRY_BACKOFF_MAX_MS: u64 = 1_500;
/// Longest backoff before a client retries a write once all faults are repaired, in milliseconds.
const RETRY_BACKOFF_MAX_AFTER_REPAIR_MS: u64 = 300;
/// Lower bound for the timeout of a simulated client's operation, in milliseconds.
pub(super) const TIMEOUT_MIN_MS: u64 = 500;

/// Simulated client that runs in its own process and connects to the nodes over the network.
struct RemoteClient {
    shared: SharedState,
    index: u8,
    client: Client,
    session: Arc<ClusterSession>,
    /// Receives the Raft log position of each operation that this client completes.
    ///
    /// It holds only the latest position, so [`Self::await_response`] takes it at once.
    position_recorder: Arc<Recorder>,
    /// Seed for the random choices of this client.
    seed: u64,
}

/// Observer of a client that also keeps the stamp of a write that the cluster has rejected.
#[derive(Default)]
struct Recorder {
    positions: PositionRecorder,
    last_stamp: Mutex<Option<SessionStamp>>,
}

impl ClientObserver for Recorder {
    fn applied(&self, command: &Command, applied: &AppliedWrite) {
        *self.last_stamp.lock().expect("a panic ends the run") = command.session;
        self.positions.applied(command, applied);
    }

    fn read(&self, position: ReadPosition) {
        self.positions.read(position);
    }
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

        // Mark the clients as remote. Their watches (subscriptions to key changes) are remote too.
        let watches = state.clients.make_remote(client_indexes);

        for &index in client_indexes {
            // Give the client its own network endpoint, so that a fault can hit it alone.
            let endpoint = raft_client_endpoint(index);
            let process = create_process(&format!("c{index}"), endpoint);
            state.remote_clients.push((endpoint, process));

            // Run each of the client's watches, and the client itself, as tasks in its process.
            let client = Arc::new(RemoteClient::new(self.clone(), index, endpoint, &state));
            state.remote_sessions.push((index, Arc::clone(&client.session)));
            for watch in watches.iter().filter(|watch| watch.client == index) {
                spawn_in(process, Watcher::new(Arc::clone(&client), watch.clone()).run());
            }
            spawn_in(process, client.run());
        }
    }
}

impl RemoteClient {
    fn new(shared: SharedState, index: u8, endpoint: Endpoint, locked_state: &RunState) -> Self {
        // Create the real client under test. It records the Raft log position of each operation.
        let options = client_options(endpoint, locked_state.host_count());
        let position_recorder = Arc::new(Recorder::default());
        let client = Client::with_observer(options, position_recorder.clone());

        // Writes go through a session, so that a retried write executes only once.
        let session = Arc::new(ClusterSession::new(ClusterAccess::Client(client.clone())));
        let seed = locked_state.plan.fault_free_seed() ^ SEED_SALT ^ u64::from(index);
        Self { shared, index, client, session, position_recorder, seed }
    }

    /// Runs this simulated client, which sends bursts of concurrent operations to the cluster.
    async fn run(self: Arc<Self>) {
        let mut rng = Rng::for_purpose(self.seed, BURST_SEED_SALT);
        let Plan { burst_max, burst_period_ms, .. } = self.shared.lock().plan;

        // Stagger the clients, so that they don't all start at the same moment.
        let start_ms = CLIENT_START_MS + u64::from(self.index) * START_STAGGER_MS;
        sleep(Duration::from_millis(start_ms)).await;

        // Send bursts of concurrent operations. Stop once all faults are repaired near the end of
        // the run, so that the cluster can settle.
        while !self.shared.lock().are_faults_repaired {
            let operation_count = rng.between(1, burst_max);
            for _ in 0..operation_count {
                tokio::spawn(Arc::clone(&self).perform_operation());
            }
            sleep(draw_burst_pause(&mut rng, burst_period_ms)).await;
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
        let request_id = state.next_request_id();
        let RunState { clients, plan, random_choices, event_log, .. } = state;

        // The operation starts with the next event of the log, which is added below.
        clients.set_time(event_log.next_time());
        let operation =
            clients.start_remote_operation(self.index, plan, random_choices, request_id);

        let description = clients.describe(request_id).unwrap_or_default();
        let text = format_args!("sends request {}: {description}", request_id.0);
        event_log.add_client_event(EventKind::Request(request_id.0), text);
        operation
    }

    /// Performs a read and records its result.
    async fn read(&self, operation: &RemoteOperation) {
        let timeout = self.timeout_for(operation);
        let call = self.send_read(operation, timeout);
        let (response, position) = self.await_response(&describe(operation), timeout, call).await;
        match response {
            // The linearizability check needs the Raft log position at which the read was executed.
            Ok(result) => self.finish_with_read_position(
                operation,
                result,
                position.map(|it| it.log_position),
            ),
            Err(error) => self.handle_failure(operation, &error),
        }
    }

    /// Waits for the cluster's response to a request. Also returns the Raft log position at which
    /// the request was executed, if known.
    async fn await_response<T>(
        &self,
        description: &str,
        timeout: Duration,
        call: impl Future<Output = Result<T, Error>>,
    ) -> (Result<T, Error>, Option<OperationPosition>) {
        let result = self.await_and_check_timing(description, timeout, call).await;

        // The call has recorded its Raft log position. Take it before another call overwrites it.
        let position = self.position_recorder.positions.take();
        (result, position)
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

    /// Sends a write to the cluster, and records its result for the linearizability check.
    async fn write(&self, mut operation: RemoteOperation, action: Action) {
        let timeout = self.timeout_for(&operation);
        let call = self.session.write(action, timeout);
        let (result, position) = self.await_response(&describe(&operation), timeout, call).await;
        let error = match result {
            Ok(response) => return self.handle_write_response(&mut operation, &response, position),
            Err(error) => error,
        };

        // The write may have been executed despite the error, for example if only the response
        // was lost. The error then contains an id with which we can ask for the outcome.
        if error.outcome() == Some(Outcome::Unknown)
            && let Some(write_id) = write_id_from_error(&error)
        {
            self.record_unknown_outcome(&mut operation, write_id);
            // Many programs never ask for the outcome.
            if operation.history_index().is_multiple_of(7) {
                return self.finish(&operation, CallResult::Unknown);
            }
            self.resolve_unknown_outcome(operation, write_id).await;
        } else if has_reason(&error, "session_expired") && error.outcome() == Some(Outcome::Unknown)
        {
            let stamp = *self.position_recorder.last_stamp.lock().expect("a panic ends the run");
            let stamp = stamp.expect("the cluster has just rejected this write");
            self.shared.lock().clients.record_remote_stamp(&mut operation, stamp);
            self.finish(&operation, CallResult::Unknown);
        } else {
            self.handle_failure(&operation, &error);
        }
    }

    /// Retries a write until the client learns whether the write took effect.
    ///
    /// The cluster executes a write at most once, and responds to a retry with the original result.
    async fn resolve_unknown_outcome(&self, mut operation: RemoteOperation, write_id: &str) {
        // Give each operation its own sequence of random backoffs.
        let salt = u64::from(operation.history_index());
        let mut rng = Rng::for_purpose(self.seed, salt);
        let timeout = self.timeout_for(&operation);
        let description = format!("asking for the outcome of request {}", operation.request_id.0);
        loop {
            sleep(self.draw_retry_backoff(&mut rng)).await;

            // Send the write again to learn its outcome. A successful response holds its result.
            let call = self.session.resolve(write_id, timeout);
            let (result, position) = self.await_response(&description, timeout, call).await;
            match result {
                Ok((_command, response)) => {
                    return self.handle_write_response(&mut operation, &response, position);
                }
                // The session no longer knows the write, so the outcome stays unknown for ever.
                Err(error) if has_reason(&error, "forgotten") => {
                    return self.finish(&operation, CallResult::Unknown);
                }
                // A temporary error must leave the outcome unknown. Check that, and then ask again.
                Err(error) if is_temporary(&error) => {
                    self.check_outcome_stays_unknown(&operation, write_id, &error);
                }
                Err(error) => return self.handle_failure(&operation, &error),
            }
        }
    }

    /// Returns a random backoff before the next retry of a write whose outcome is unknown.
    fn draw_retry_backoff(&self, rng: &mut Rng) -> Duration {
        let max_ms = if self.shared.lock().are_faults_repaired {
            RETRY_BACKOFF_MAX_AFTER_REPAIR_MS
        } else {
            RETRY_BACKOFF_MAX_MS
        };
        Duration::from_millis(rng.between(RETRY_BACKOFF_MIN_MS, max_ms))
    }

    /// Checks that a failed retry of a write still reports the write's outcome as unknown.
    fn check_outcome_stays_unknown(
        &self,
        operation: &RemoteOperation,
        write_id: &str,
        error: &Error,
    ) {
        // The first attempt may have been executed, so a failed retry must keep the outcome
        // unknown. Otherwise, an application would conclude that the write never happened.
        let is_still_unknown = error.outcome() == Some(Outcome::Unknown);

        // The error must also contain the write's id, which an application needs to retry again.
        // The exception is an expired session, because then no further retry can succeed.
        let has_same_id = write_id_from_error(error) == Some(write_id);
        let has_session_expired = has_reason(error, "session_expired");
        if is_still_unknown && (has_same_id || has_session_expired) {
            return;
        }

        let details = format!(
            "client {} asked for the unknown outcome of request {} ({}) and received: {error}",
            self.index, operation.request_id.0, operation.request
        );
        self.shared.lock().record_violation(FAILED_RETRY_LEAVES_OUTCOME_UNKNOWN.broken(details));
    }

    /// Checks and records the response to a write that the cluster has executed.
    fn handle_write_response(
        &self,
        operation: &mut RemoteOperation,
        response: &CommandResult,
        position: Option<OperationPosition>,
    ) {
        // The response must fit the type of the request.
        let Some(call_result) = answers::from_reply(&operation.request, response) else {
            return self.record_invalid_response(operation, &format!("{response:?}"));
        };

        // The client must know where the write is in the Raft log, and its "stamp": the session id
        // and sequence number that identify the write.
        let Some(OperationPosition { log_position, stamp: Some(stamp) }) = position else {
            return self.record_invalid_response(operation, &format!("{response:?}"));
        };

        // Check that the nodes really applied this write at that position.
        self.shared.lock().clients.record_remote_stamp(operation, stamp);
        let result = self.shared.lock().clients.check_log_position(operation, log_position);
        self.shared.lock().record_any_violation(result);
        self.finish(operation, call_result);
    }

    /// Records that the client does not know yet whether the cluster has executed a write.
    fn record_unknown_outcome(&self, operation: &mut RemoteOperation, write_id: &str) {
        let mut state = self.shared.lock();
        let id = operation.request_id.0;
        let text = format_args!("the outcome of request {id} is unknown to client {}", self.index);
        state.event_log.add_client_event(EventKind::Request(id), text);

        // The nodes may still apply the write. To recognize it then, record its "stamp": the
        // session id and sequence number in the write's id.
        let Some(stamp) = parse_write_id(write_id) else {
            state.record_violation(malformed_write_id(id, write_id));
            return;
        };
        let clients = state.clients_at_current_time();
        clients.record_remote_stamp(operation, stamp);
        clients.record_unknown_outcome(operation);
    }

    /// Records that an operation has failed for good.
    ///
    /// The error must be temporary, and for a write it must guarantee that the write had no effect.
    fn handle_failure(&self, operation: &RemoteOperation, error: &Error) {
        let is_write = operation.write_action.is_some();
        let may_have_effect = is_write && error.outcome() == Some(Outcome::Unknown);
        if may_have_effect || !is_temporary(error) {
            self.record_invalid_response(operation, &format!("{error:?}"));
        }
        self.finish(operation, answers::failed(error.kind()));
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

    /// Records the final result of an operation. A successful read must use
    /// `finish_with_read_position` instead.
    fn finish(&self, operation: &RemoteOperation, result: CallResult) {
        self.finish_with_read_position(operation, result, None);
    }

    /// Records the final result of an operation. For a successful read, `read_position` is the last
    /// Raft log entry that the read saw.
    fn finish_with_read_position(
        &self,
        operation: &RemoteOperation,
        result: CallResult,
        read_position: Option<LogPosition>,
    ) {
        self.log_result(operation, &result);

        // Record the end of the operation in the history that the linearizability check examines.
        let mut state = self.shared.lock();
        state.clients_at_current_time().finish_remote_operation(operation, result, read_position);
    }

    fn log_result(&self, operation: &RemoteOperation, result: &CallResult) {
        let mut state = self.shared.lock();
        let request = operation.request_id.0;
        let description = state.clients.describe_result(operation, result);
        let text = format_args!(
            "client {} receives the result of request {request}: {description}",
            self.index
        );
        state.event_log.add_client_event(EventKind::Request(request), text);
    }

    /// Returns the timeout of an operation: 25, 50, 75 or 100 % of the longest timeout.
    fn timeout_for(&self, operation: &RemoteOperation) -> Duration {
        // Vary the timeouts, so that some operations time out in the middle of a fault.
        let position_in_history = u64::from(operation.history_index());
        let quarters = 1 + position_in_history % 4;
        let timeout_ms = self.shared.lock().client_timeout_ms() * quarters / 4;
        Duration::from_millis(timeout_ms.max(TIMEOUT_MIN_MS))
    }

    /// Awaits a call to the cluster, and fails the simulation if the call overruns its timeout or
    /// times out early.
    async fn await_and_check_timing<T>(
        &self,
        description: &str,
        timeout: Duration,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        // The call must enforce its own timeout. The simulation fails if it is still pending long
        // after its deadline.
        let full_description = format!("{description} of client {}", self.index);
        let deadline_id = self.shared.lock().deadlines.add_call(full_description, timeout);
        let result = call.await;

        // The simulation also fails if the call has reported a timeout before its deadline.
        let has_timed_out = result.as_ref().is_err_and(is_client_timeout);
        self.shared.lock().untrack_and_check_deadline(deadline_id, has_timed_out);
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

/// Extracts the id of a failed write from its error. A client needs the id to retry the write.
fn write_id_from_error(error: &Error) -> Option<&str> {
    error.detail("operation")?.as_str()
}

/// Parses the id of a write into its client session and sequence number, or returns None if the id
/// is malformed.
///
/// For example, `1f-7-3` is write 3 of the session with the id (0x1f, 7).
fn parse_write_id(id: &str) -> Option<SessionStamp> {
    let mut parts = id.split('-');
    let epoch = u64::from_str_radix(parts.next()?, 16).ok()?;
    let index = parts.next()?.parse().ok()?;
    let seq = parts.next()?.parse().ok()?;
    Some(SessionStamp { session: SessionId { epoch, index }, seq, min_retry_seq: 0 })
}

fn malformed_write_id(request: u64, write_id: &str) -> Violation {
    let details =
        format!("request {request} failed with the malformed operation name {write_id:?}");
    VALID_RESPONSE.broken(details)
}

/// Returns true if a call failed because the client gave up waiting.
fn is_client_timeout(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::Timeout => true,
        // These errors come from a node, so the client has not given up.
        ErrorKind::Unavailable => {
            let refusals = ["too busy", "the disk of the node does not respond"];
            let is_refused = refusals.iter().any(|refusal| error.message().contains(refusal));
            error.detail("reason").is_none() && !is_refused
        }
        _ => false,
    }
}

/// Returns true if an error is temporary, so that a later attempt may succeed. `explore` injects the same ones.
pub(super) fn is_temporary(error: &Error) -> bool {
    plimsoll::fault_errors::contains(error)
}

/// Returns true if the error's `reason` detail has the given value, such as `compacted`.
pub(super) fn has_reason(error: &Error, reason: &str) -> bool {
    error.detail("reason").and_then(|detail| detail.as_str()) == Some(reason)
}
