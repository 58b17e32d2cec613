//! Clients that use the [`Client`] of the library, each in a simulated process of its own.
//!
//! The code for clients that `cargo sim` also uses generates the operations and records the
//! results. A [`RemoteClient`] sends each operation through its [`Client`] or [`ClusterSession`] over the
//! network, to the host to which it is connected. Several operations may run at once. If the
//! outcome of a write is unknown, the client asks for it until it is known.
//!
//! `caller_watches` contains the watches, which run beside the operations.

use std::sync::Arc;
use std::time::Duration;

use madsim::runtime::Handle;
use madsim::time::sleep;
use plimsoll::check::history::{CallResult, LogPosition, Request, ReturnValue};
use plimsoll::client::{
    Client, ClientObserver, ClientOptions, OperationPosition, PositionRecorder,
};
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::error::{Error, ErrorKind, Outcome as ErrorOutcome};
use plimsoll::history::recorder::answers;
use plimsoll::kv::{Action, CommandResult, QualifiedKey, SessionId, SessionStamp};

use super::hosts::secret;
use super::proxy::{FIRST_REMOTE_CLIENT, client_proxy_address, ip_of};
use super::record::Relevance;
use super::state::{SharedState, spawn_in};
use crate::client::outside::RemoteOperation;
use crate::invariants::Promise;
use crate::rng::Rng;
use crate::world::Workload;

/// Client in a process of its own, which connects to the hosts over the network.
pub(super) struct RemoteClient {
    pub shared: SharedState,
    pub index: u8,
    pub client: Client,
    session: ClusterSession,
    /// Position in the log that the last response names.
    ///
    /// An operation takes it as soon as its response has arrived, without an `await` in between.
    /// The position therefore belongs to this response.
    last_position: Arc<PositionRecorder>,
    /// Largest number of operations that start at once.
    burst_max: u64,
    /// Average time between two bursts of operations, in milliseconds.
    burst_period_ms: u64,
    /// Longest timeout of an operation, in milliseconds.
    timeout_max_ms: u64,
    /// Seed for the random choices of this client.
    pub seed: u64,
}

/// Creates a client that knows the addresses of all hosts. It first connects to the host that
/// `endpoint` selects.
pub(super) fn new_client(
    endpoint: u8,
    host_count: u8,
    probe: Option<Arc<dyn ClientObserver>>,
) -> Client {
    // A simulated client knows the addresses of all hosts, and tries them in this order. Every
    // connection goes through a proxy, which can disturb it.
    let hosts = (0..host_count).map(|n| (endpoint + n) % host_count);
    let addresses = hosts.map(|host| client_proxy_address(host).to_string()).collect();
    let options = ClientOptions { addresses, secret: secret(), name: format!("client {endpoint}") };
    match probe {
        Some(probe) => Client::with_probe(options, probe),
        None => Client::new(options),
    }
}

impl SharedState {
    /// Moves some of the simulated clients into processes of their own, and starts them.
    pub fn start_remote_clients(&self, clients: &[u8]) {
        // From now on, these clients send their operations and watches over the network, instead of
        // calling the nodes directly.
        let mut state = self.lock();
        let watches = state.clients.make_remote(clients);
        let host_count = u8::try_from(state.hosts.len()).expect("few hosts");
        for index in clients {
            // Each client has a process with an IP address of its own, so that network faults can
            // affect it alone.
            let endpoint = FIRST_REMOTE_CLIENT + index;
            let handle = Handle::current();
            let node = handle.create_node().name(format!("c{index}")).ip(ip_of(endpoint)).build();
            let process = node.id();
            state.remote_clients.push((endpoint, process));

            // The client reports to this probe at which position in the log each operation was
            // executed. The checks of the run compare the positions with the results.
            let last_position = Arc::<PositionRecorder>::default();
            let probe: Arc<dyn ClientObserver> = last_position.clone();
            let client = new_client(endpoint, host_count, Some(probe));

            // The random choices differ for each client, but depend only on the seed of the run.
            let seed = state.plan.natural ^ REMOTE_CLIENTS ^ u64::from(*index);
            let remote_client = Arc::new(RemoteClient {
                shared: self.clone(),
                index: *index,
                session: ClusterSession::new(ClusterAccess::Client(client.clone())),
                client,
                last_position,
                burst_max: state.plan.burst_max,
                burst_period_ms: state.plan.burst_period_ms,
                timeout_max_ms: state.plan.patience_ms,
                seed,
            });

            // The operations and the watches of the client run at the same time.
            for watch in watches.iter().filter(|watch| watch.client == *index) {
                spawn_in(process, Arc::clone(&remote_client).watch(watch.clone()));
            }
            spawn_in(process, remote_client.run());
        }
    }
}

impl RemoteClient {
    /// Starts several operations at once, pauses, and repeats this until the faults of the run are
    /// repaired.
    async fn run(self: Arc<Self>) {
        // This simulated client works in bursts: several operations start at once, and then it
        // waits for 50 % to 150 % of the average time between two bursts.
        let mut rng = Rng::of(self.seed, 0);
        let first_burst_ms = FIRST_BURST_MS + u64::from(self.index) * TIME_BETWEEN_CLIENTS_MS;
        sleep(Duration::from_millis(first_burst_ms)).await;
        while !self.shared.lock().is_healed {
            for _ in 0..rng.between(1, self.burst_max) {
                tokio::spawn(Arc::clone(&self).perform_operation());
            }
            let wait_ms = rng.between(self.burst_period_ms / 2, self.burst_period_ms * 3 / 2);
            sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// Performs a random operation, and waits until its outcome is known.
    async fn perform_operation(self: Arc<Self>) {
        let operation = self.start_operation();
        match operation.action.clone() {
            None => self.read(&operation).await,
            Some(action) => self.write(operation, action).await,
        }
    }

    /// Generates a random operation and records its start.
    fn start_operation(&self) -> RemoteOperation {
        // The simulated clients share one history, in which the final check of the run looks for
        // wrong results. It records the operation with the time of its start.
        let mut guard = self.shared.lock();
        let state = &mut *guard;
        let request = state.next_request();
        state.clients.set_time(state.event_log.next_time());
        let (plan, choices) = (&state.plan, &mut state.choices);
        let operation = state.clients.start_remote_operation(self.index, plan, choices, request);

        let contents = state.clients.describe(request).unwrap_or_default();
        let text = format_args!("sends request {}: {contents}", request.0);
        state.event_log.add(None, Relevance::Request(request.0), text);
        operation
    }

    /// Performs a read and records its result.
    async fn read(&self, operation: &RemoteOperation) {
        // The response to a read names the position in the log up to which the read has seen all
        // writes. The final check of the run compares the result with these writes.
        let call = self.begin_operation(operation);
        let result = self.send_read(operation).await;
        let position = self.last_position.take();
        self.end_call(call, result.as_ref().err());
        match result {
            Ok(outcome) => self.finish(operation, outcome, position.map(|position| position.label)),
            Err(error) => self.handle_failure(operation, &error),
        }
    }

    /// Sends a read to the cluster, and returns the result in the form of the history.
    async fn send_read(&self, operation: &RemoteOperation) -> Result<CallResult, Error> {
        // This simulated client uses the client of the library, over the simulated network.
        let (keyspace, timeout) = (&operation.keyspace, self.timeout_of(operation));
        match &operation.request {
            Request::Get(key) | Request::Entry(key) => {
                let key = QualifiedKey::new(keyspace, key);
                let record = self.client.record(key, timeout).await?;
                Ok(answers::found(record.as_ref()))
            }
            Request::Has(key) => {
                let key = QualifiedKey::new(keyspace, key);
                let is_present = self.client.has(key, timeout).await?;
                Ok(CallResult::Ok(ReturnValue::Present(is_present)))
            }
            Request::List(query) => {
                let page = self.client.page(keyspace, query, timeout).await?;
                Ok(answers::listed(&page))
            }
            Request::Put(_) | Request::Delete(_) | Request::Transact(_) => {
                unreachable!("a write has an action")
            }
        }
    }

    /// Performs a write and records its result. If its outcome is unknown, asks for it until it is
    /// known.
    async fn write(&self, mut operation: RemoteOperation, action: Action) {
        // A simulated client writes through the library's session. If a connection breaks at the
        // wrong moment, the session cannot know whether the cluster has executed the write.
        let call = self.begin_operation(&operation);
        let result = self.session.write(action, self.timeout_of(&operation)).await;
        let position = self.last_position.take();
        self.end_call(call, result.as_ref().err());
        match result {
            Ok(reply) => self.handle_reply(&mut operation, &reply, position),
            Err(error) if error.outcome() == Some(ErrorOutcome::Unknown) => {
                // The error contains a name for the write. With it, the client asks for the
                // outcome.
                let write_name = error.detail("operation").and_then(|name| name.as_str());
                let Some(write_name) = write_name else {
                    return self.handle_failure(&operation, &error);
                };
                self.record_unknown_outcome(&mut operation, write_name);
                self.resolve(operation, write_name).await;
            }
            Err(error) => self.handle_failure(&operation, &error),
        }
    }

    /// Asks for the outcome of a write until it is known. `write_name` identifies the write in its
    /// session.
    async fn resolve(&self, mut operation: RemoteOperation, write_name: &str) {
        // A simulated client has received no result for a write, and must learn whether the cluster
        // has executed it. Each attempt may fail as well, and the next one follows after a random
        // wait.
        let mut rng = Rng::of(self.seed, u64::from(operation.call()));
        let timeout = self.timeout_of(&operation);
        loop {
            let is_healed = self.shared.lock().is_healed;
            let wait_max_ms =
                if is_healed { RESOLVE_WAIT_MAX_AFTER_HEALING_MS } else { RESOLVE_WAIT_MAX_MS };
            sleep(Duration::from_millis(rng.between(RESOLVE_WAIT_MIN_MS, wait_max_ms))).await;
            let description = format!("asking for the outcome of request {}", operation.number);
            let call = self.begin_call(description, timeout);
            let result = self.session.resolve(write_name, timeout).await;
            let position = self.last_position.take();
            self.end_call(call, result.as_ref().err());

            match result {
                Ok((_, reply)) => return self.handle_reply(&mut operation, &reply, position),
                // The session no longer knows the write, so the outcome stays unknown for ever.
                Err(error) if has_reason(&error, "forgotten") => {
                    return self.finish(&operation, CallResult::Unknown, None);
                }
                Err(error) if is_temporary(&error) => {
                    self.check_still_unknown(&operation, write_name, &error);
                }
                Err(error) => return self.handle_failure(&operation, &error),
            }
        }
    }

    /// Checks the error of a failed attempt to resolve a write. It must say that the outcome is
    /// still unknown, and name the write.
    fn check_still_unknown(&self, operation: &RemoteOperation, write_name: &str, error: &Error) {
        // A simulated client does not know whether the cluster has executed a write. Its request
        // for the outcome has failed too. This error must tell a program the same as the first one:
        // the outcome is unknown, and it can be requested again under this name of the write. Only
        // a write whose session has expired has no name any more.
        let is_unknown = error.outcome() == Some(ErrorOutcome::Unknown);
        let named_write = error.detail("operation").and_then(|name| name.as_str());
        let can_ask_again = named_write == Some(write_name);
        let is_correct = is_unknown && (can_ask_again || has_reason(error, "session_expired"));
        if !is_correct {
            let details = format!(
                "client {} asked for the unknown outcome of request {} ({}) and received: {error}",
                self.index, operation.number, operation.request
            );
            self.shared.lock().record_violation(STAYS_UNKNOWN.broken(details));
        }
    }

    /// Checks and records the reply to a write. `position` is the position in the log that the
    /// response names.
    fn handle_reply(
        &self,
        operation: &mut RemoteOperation,
        reply: &CommandResult,
        position: Option<OperationPosition>,
    ) {
        // The cluster has executed the write of a simulated client. The response names the position
        // in the log at which this happened (`label`), and the client session with the number of
        // the write (`stamp`).
        let outcome = answers::written(&operation.request, reply);
        let (Some(outcome), Some(OperationPosition { label, stamp: Some(stamp) })) =
            (outcome, position)
        else {
            return self.record_invalid_response(operation, &format!("{reply:?}"));
        };

        // The simulated nodes have reported what they executed. A write with this stamp must have
        // been at this position.
        {
            let mut state = self.shared.lock();
            state.clients.record_remote_stamp(operation, stamp);
            if let Err(violation) = state.clients.check_log_position(operation, label) {
                state.record_violation(violation);
            }
        }
        self.finish(operation, outcome, None);
    }

    /// Records that the outcome of a write is unknown for now.
    ///
    /// `write_name` identifies the write in the client's session. The failed write returned it in
    /// its error, so that the client can ask for the outcome later.
    fn record_unknown_outcome(&self, operation: &mut RemoteOperation, write_name: &str) {
        // A simulated client has received no result for a write. The trace and the recorded history
        // show that the cluster may or may not have executed it.
        let mut state = self.shared.lock();
        let number = operation.number;
        let text =
            format_args!("the outcome of request {number} is unknown to client {}", self.index);
        state.event_log.add(None, Relevance::Request(number), text);

        // The name contains the client session and the number of the write (its stamp). The
        // simulated nodes report the same stamp if they execute the write.
        let Some(stamp) = parse_stamp(write_name) else {
            let details =
                format!("request {number} failed with the malformed operation name {write_name:?}");
            return state.record_violation(VALID_RESPONSE.broken(details));
        };
        let now = state.event_log.now();
        state.clients.set_time(now);
        state.clients.record_remote_stamp(operation, stamp);
        state.clients.record_unknown_outcome(operation);
    }

    /// Records an operation that has failed without an effect, and checks its error.
    fn handle_failure(&self, operation: &RemoteOperation, error: &Error) {
        // A simulated client expects only errors that the injected faults justify, such as a
        // timeout. The error of a write must also say that the write had no effect. A read never
        // has one.
        let is_read = operation.action.is_none();
        let has_known_outcome = is_read || error.outcome() != Some(ErrorOutcome::Unknown);
        if !has_known_outcome || !is_temporary(error) {
            self.record_invalid_response(operation, &format!("{error:?}"));
        }
        self.finish(operation, answers::failed(error.kind()), None);
    }

    /// Records the violation for a response that does not match its request.
    fn record_invalid_response(&self, operation: &RemoteOperation, response: &str) {
        let RemoteOperation { number, request, .. } = operation;
        let details = format!(
            "client {} sent request {number} ({request}) and received: {response}",
            self.index
        );
        self.shared.lock().record_violation(VALID_RESPONSE.broken(details));
    }

    /// Records the final outcome of an operation. For a read, `label` is the position in the log of
    /// the state that it saw.
    fn finish(&self, operation: &RemoteOperation, outcome: CallResult, label: Option<LogPosition>) {
        // The trace of the run shows the result, and the recorded history keeps it for the final
        // check.
        let mut state = self.shared.lock();
        let (client, number) = (self.index, operation.number);
        let result = state.clients.describe_result(operation, &outcome);
        let text =
            format_args!("client {client} receives the result of request {number}: {result}");
        state.event_log.add(None, Relevance::Request(number), text);
        let now = state.event_log.now();
        state.clients.set_time(now);
        state.clients.finish_remote_operation(operation, outcome, label);
    }

    /// Returns the timeout of an operation: a quarter, half, three quarters or all of the longest
    /// one. Some operations therefore time out in the middle of a fault.
    fn timeout_of(&self, operation: &RemoteOperation) -> Duration {
        let quarters = 1 + u64::from(operation.call()) % 4;
        Duration::from_millis((self.timeout_max_ms * quarters / 4).max(TIMEOUT_MIN_MS))
    }

    /// Registers the first call of an operation, and returns the number of the call. The run fails
    /// if the call lasts much longer than its timeout.
    fn begin_operation(&self, operation: &RemoteOperation) -> u64 {
        let description = format!("request {} ({})", operation.number, operation.request);
        self.begin_call(description, self.timeout_of(operation))
    }

    /// Registers a call of a function of [`Client`] or [`ClusterSession`], and returns the number of the
    /// call. The run fails if the call lasts much longer than its timeout.
    pub fn begin_call(&self, description: String, timeout: Duration) -> u64 {
        let description = format!("{description} of client {}", self.index);
        self.shared.lock().begin_call(description, timeout)
    }

    /// Records that a call has ended. `error` is None if it succeeded.
    pub fn end_call(&self, call: u64, error: Option<&Error>) {
        // The run fails if a call of a simulated client times out before its deadline.
        let has_timed_out = error.is_some_and(|error| match error.kind() {
            ErrorKind::Timeout => true,
            // An error with a reason comes from a node, so the client has not given up.
            ErrorKind::Unavailable => error.detail("reason").is_none(),
            _ => false,
        });
        self.shared.lock().end_call(call, has_timed_out);
    }
}

/// Parses the name of a write in an error: the epoch and the index of its session, and its number
/// in the session. Returns None if the name is malformed.
fn parse_stamp(name: &str) -> Option<SessionStamp> {
    let mut parts = name.split('-');
    let epoch = u64::from_str_radix(parts.next()?, 16).ok()?;
    let index = parts.next()?.parse().ok()?;
    let seq = parts.next()?.parse().ok()?;
    Some(SessionStamp { session: SessionId { epoch, index }, seq, low: 0 })
}

/// Returns true if an error is temporary, so that a later attempt may succeed.
pub(super) fn is_temporary(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable | ErrorKind::RateLimited)
}

/// Returns true if the details of an error contain this reason.
pub(super) fn has_reason(error: &Error, reason: &str) -> bool {
    error.detail("reason").and_then(|detail| detail.as_str()) == Some(reason)
}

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

/// Number that makes the random choices of remote clients independent of all others in the run.
const REMOTE_CLIENTS: u64 = 0x6361_6c6c_6572_7300;
/// Simulated time at which the first client starts its first operations, in milliseconds. Each
/// client starts several operations at once (a *burst*), and then pauses.
pub(super) const FIRST_BURST_MS: u64 = 1_500;
/// Time by which each client starts its first operations later than the previous client, in
/// milliseconds.
const TIME_BETWEEN_CLIENTS_MS: u64 = 37;
/// Shortest wait before a client asks for the outcome of a write, in milliseconds.
const RESOLVE_WAIT_MIN_MS: u64 = 50;
/// Longest wait before a client asks for the outcome of a write, in milliseconds.
const RESOLVE_WAIT_MAX_MS: u64 = 1_500;
/// Longest wait before a client asks for the outcome of a write, after all faults are repaired, in
/// milliseconds.
const RESOLVE_WAIT_MAX_AFTER_HEALING_MS: u64 = 300;
/// Shortest timeout of an operation, in milliseconds.
const TIMEOUT_MIN_MS: u64 = 500;
