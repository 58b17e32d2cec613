//! Client of a cluster, for programs that are not members.
//!
//! A [`Client`] connects to one of its addresses at first use, and sends all requests on this
//! connection. If the connection breaks, the client connects to the next address. It sends
//! unanswered requests again there, and continues its watches after the last change that they have
//! returned. Requests for CRDT replicas use a second connection (`replicas`).
//!
//! Invariants:
//! 1. Each call ends at its deadline, or at most 100 ms later. Only the client of an engine, whose
//!    caller has chosen no deadline, waits longer while a call makes progress or a node loads its data.
//! 2. If a request was sent and not answered, its outcome is unknown; if it was never sent, nothing
//!    has happened.
//! 3. A watch returns every change once and in order, even if connections break.
//!
//! If a node can't serve a request, for example without a leader, the client tries the others.
//! `docs/design/client.md` describes the protocol.

mod attempts;
mod backup;
mod connection;
mod direct;
mod own_cluster;
mod path_test;
mod pending;
mod position_recorder;
mod replicas;
#[cfg(feature = "store")]
mod scan;
mod search;
mod watch;

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;

use crate::adapters::transport::{
    Connection, Greeting, Names, Role, Secret, TimeLimits, TransportError, connect_within, local,
};
use crate::core::kv::{Command, MachinePage, QualifiedKey, Record};
use crate::core::raft::{Failure, FailureReason, MemberChange, RaftId};
use crate::core::types::entry::{ListQuery, Version};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::{
    CLIENT_REQUESTS_MAX, CLIENT_TIMEOUT_MS_MAX, KEY_BYTES_MAX, crossed, limit,
};
use crate::network::protocol::{
    AppliedWrite, ClientRequest, ClientResponse, NodeStatus, Read, ReadPosition, rejection_for,
    time_left,
};

use attempts::Dialer;
pub use backup::Backup;
use connection::{ConnectionTask, Message};
#[cfg(feature = "blocking")]
pub(crate) use direct::with_one_blocking_read;
pub(crate) use own_cluster::ask_for_status;
use pending::{CompletedRequest, ResponseSender};
pub use position_recorder::{OperationPosition, PositionRecorder};
#[cfg(feature = "store")]
pub(crate) use scan::{RemoteMoment, RemotePages, ScannedPage};
pub use watch::ClientWatch;

/// Time limit of one attempt to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// First pause between two attempts to connect. It doubles up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// Longest pause between two attempts to connect.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Time between two keepalives from the client to the node.
const KEEPALIVE_PERIOD: Duration = Duration::from_secs(5);
/// Time without any message from the node after which the client considers the connection broken.
///
/// Nodes send a keepalive every two seconds. This limit is shorter than the usual request timeout,
/// so a request still has time to succeed on another node.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// Error message for requests after the client's background task has panicked or was shut down.
const TASK_ENDED: &str = "the background task of the client has ended";

/// Options of a [`Client`].
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Addresses of nodes, as `host:port`. The client uses the first one that responds.
    pub addresses: Vec<String>,
    /// Secret of the cluster.
    pub secret: Secret,
    /// Name by which the nodes refer to this client in their diagnostic logs.
    pub name: String,
}

/// Client of a cluster. Clones share its connections.
#[derive(Clone)]
pub struct Client {
    shared: Arc<SharedState>,
    /// True if requests to a CRDT replica also reach the entries that a store has left behind.
    is_for_operator: bool,
}

/// Callbacks for each command and read of a client, for example to record them for a
/// linearizability check.
pub trait ClientObserver: Send + Sync {
    /// Called after a command has been executed.
    fn applied(&self, command: &Command, applied: &AppliedWrite);

    /// Notifies the observer of a completed read.
    ///
    /// `position` is the last Raft log entry that the node had applied when it served the read.
    fn read(&self, position: ReadPosition);
}

/// Data that all clones of a [`Client`] share.
struct SharedState {
    dialer: Dialer,
    is_patient: bool,
    observer: Option<Arc<dyn ClientObserver>>,
    /// Channel to the task that sends all requests except CRDT requests. Set at first use.
    main_task: OnceLock<mpsc::UnboundedSender<Message>>,
    /// Channel to the background task that handles CRDT requests. The task starts at first use.
    replica_task: OnceLock<mpsc::UnboundedSender<Message>>,
    /// Limits the number of requests that wait for a response at the same time.
    request_permits: Semaphore,
    next_request_id: AtomicU64,
    announced: Arc<Announced>,
}

/// What the nodes have told the main task. It outlasts a connection.
#[derive(Default)]
struct Announced {
    /// Lag of log time at the last response, in milliseconds.
    lag_ms: AtomicI64,
    /// `raft.clock_bound` and `raft.election_timeout` in milliseconds. The second is 0 until both are known.
    timing_ms: [AtomicU64; 2],
}

/// Response to [`Client::write`]: the result of the command, and whether the command was retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteResponse {
    /// Result of the command, or the failure (such as a timeout) that kept the client from getting
    /// it.
    pub answer: Result<AppliedWrite, Failure>,
    /// True if the command was retried, so the cluster may have received it more than once.
    ///
    /// `answer` describes the last attempt. Even if that was rejected, an earlier one may have
    /// succeeded.
    pub was_repeated: bool,
}

impl WriteResponse {
    fn from_completed(completed: CompletedRequest) -> Self {
        // Both the client and the node that forwards the write may have repeated it.
        let mut was_repeated = completed.was_repeated;
        let answer = match completed.result {
            Ok(ClientResponse::Applied { applied, was_repeated: was_repeated_by_node }) => {
                was_repeated |= was_repeated_by_node;
                Ok(applied)
            }
            // Any other response leaves open whether the write has happened.
            Ok(other) => {
                let error = response_to_error(other);
                Err(unknown_outcome_failure(error.to_string()))
            }
            Err(failure) => Err(failure),
        };
        Self { answer, was_repeated }
    }
}

impl Client {
    /// Creates a client. It connects at the first request, in a task of the current tokio runtime.
    #[must_use]
    pub fn new(options: ClientOptions) -> Self {
        Self::with_optional_observer(Dialer::new(options), None, false)
    }

    /// Creates a client that reports its commands and reads to an observer.
    #[must_use]
    pub fn with_observer(options: ClientOptions, observer: Arc<dyn ClientObserver>) -> Self {
        Self::with_optional_observer(Dialer::new(options), Some(observer), false)
    }

    /// Creates a client whose calls outlast their timeouts while they make progress.
    #[cfg(feature = "store")]
    pub(crate) fn patient(options: ClientOptions) -> Self {
        Self::with_optional_observer(Dialer::new(options), None, true)
    }

    /// Creates a client whose calls also wait for as long as a new node may need to load these folders.
    #[cfg(feature = "store")]
    pub(crate) fn of_folders(options: ClientOptions, folders: &[std::path::PathBuf]) -> Self {
        let dialer = Dialer { folders: folders.into(), ..Dialer::new(options) };
        Self::with_optional_observer(dialer, None, false)
    }

    pub(crate) fn load_time(&self) -> Duration {
        self.shared.dialer.load_time()
    }

    /// Creates the client that an engine uses.
    #[cfg(all(simulated, feature = "store"))]
    #[doc(hidden)]
    #[must_use]
    pub fn of_engine(options: ClientOptions) -> Self {
        Self::patient(options)
    }

    pub(crate) fn is_patient(&self) -> bool {
        self.shared.is_patient
    }

    /// Waits until any address is resolved, because a slow name server would use up the first call's time.
    ///
    /// Returns an address for each node, as far as they are known then.
    #[cfg(feature = "store")]
    pub(crate) async fn resolve_names(&self) -> Vec<String> {
        /// A resolver usually gives each of up to three name servers 5 s.
        const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
        let dialer = &self.shared.dialer;
        let addresses = &dialer.options.addresses;
        if !addresses.is_empty() {
            let lookups = addresses.iter().map(|address| Box::pin(dialer.names.resolve(address)));
            _ = tokio::time::timeout(LOOKUP_TIMEOUT, futures_util::future::select_ok(lookups))
                .await;
        }
        dialer.nodes()
    }

    /// Moves to a node that reaches the leader, if there is a choice. Such a node knows the current members.
    #[cfg(feature = "cli")]
    pub(crate) async fn prefer_serving_node(&self) {
        if self.resolve_names().await.len() > 1 {
            self.request(attempts::probe(), CONNECT_TIMEOUT).await;
        }
    }

    /// Sends a request once to each node, on a new connection.
    ///
    /// Returns each address with its response, if that arrives in time.
    #[cfg(feature = "store")]
    pub(crate) async fn ask_each_node(
        &self,
        request: &ClientRequest,
        timeout: Duration,
    ) -> Vec<(String, Option<ClientResponse>)> {
        let questions = self.resolve_names().await.into_iter().map(async |address| {
            let question = async {
                let dialer = self.shared.dialer.clone();
                let mut found = dialer.connect(address.clone(), false).await.ok()?;
                own_cluster::ask(&mut found.connection, request.clone()).await
            };
            let response = tokio::time::timeout(timeout, question).await.ok().flatten();
            (address, response)
        });
        futures_util::future::join_all(questions).await
    }

    /// Returns the cluster's `raft.clock_bound` and `raft.election_timeout`, if a node has named them.
    #[cfg(feature = "store")]
    pub(crate) fn timing(&self) -> Option<[Duration; 2]> {
        let read = |ms: &AtomicU64| Duration::from_millis(ms.load(Ordering::Acquire));
        let timing_ms = &self.shared.announced.timing_ms;
        (!read(&timing_ms[1]).is_zero()).then(|| timing_ms.each_ref().map(read))
    }

    fn with_optional_observer(
        dialer: Dialer,
        observer: Option<Arc<dyn ClientObserver>>,
        is_patient: bool,
    ) -> Self {
        let shared = SharedState {
            dialer,
            is_patient,
            observer,
            main_task: OnceLock::new(),
            replica_task: OnceLock::new(),
            request_permits: Semaphore::new(limit!(CLIENT_REQUESTS_MAX)),
            next_request_id: AtomicU64::new(1),
            announced: Arc::default(),
        };
        Self { shared: Arc::new(shared), is_for_operator: false }
    }

    /// Executes a command on the cluster. The command writes keys, or opens a client session.
    ///
    /// The client may send the command more than once:
    /// - A write must carry a sequence number in `command.session`, so that the cluster can detect
    ///   the duplicate.
    /// - A command that opens a session may open two. The cluster later removes the unused one.
    pub async fn write(&self, command: Command, timeout: Duration) -> WriteResponse {
        // Don't send a command that the node would reject as invalid anyway.
        if let Some(failure) = rejection_for(&command) {
            return WriteResponse { answer: Err(failure), was_repeated: false };
        }

        // Sending consumes the command. If an observer wants to see it afterwards, keep a copy.
        let observed = self.shared.observer.as_ref().map(|observer| (observer, command.clone()));
        let completed = self.request(ClientRequest::Write(command), timeout).await;
        let response = WriteResponse::from_completed(completed);

        if let Some((observer, command)) = observed
            && let Ok(applied_write) = &response.answer
        {
            observer.applied(&command, applied_write);
        }
        response
    }

    /// Returns the record of a key, or None if the key is absent or expired.
    ///
    /// # Errors
    /// `TIMEOUT` or `UNAVAILABLE` if no majority confirms in time that the data is current.
    pub async fn record(
        &self,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<Option<Arc<Record>>> {
        Ok(self.record_with_position(key, timeout).await?.0)
    }

    pub(crate) async fn record_with_position(
        &self,
        key: QualifiedKey,
        timeout: Duration,
    ) -> Result<(Option<Arc<Record>>, Option<Version>)> {
        match self.read(Read::Record(key), timeout).await? {
            (ClientResponse::Record(entry), position) => Ok((entry.map(|(_, it)| it), position)),
            (response, _) => Err(response_to_error(response)),
        }
    }

    /// Returns by how many milliseconds log time was behind the wall clock at the last response.
    ///
    /// The deadlines that a client returns are in log time. Add the lag to get the time of day.
    #[must_use]
    pub fn lag_ms(&self) -> i64 {
        self.shared.announced.lag_ms.load(Ordering::Relaxed)
    }

    /// Returns true if a key is present.
    ///
    /// # Errors
    /// Fails with `TIMEOUT` or `UNAVAILABLE` if the cluster cannot serve a linearizable read in
    /// time.
    pub async fn has(&self, key: QualifiedKey, timeout: Duration) -> Result<bool> {
        match self.read(Read::Has(key), timeout).await?.0 {
            ClientResponse::Has(is_present) => Ok(is_present),
            response => Err(response_to_error(response)),
        }
    }

    /// Lists the entries of a keyspace (a named group of keys), one page per call.
    ///
    /// # Errors
    /// Fails with `TIMEOUT` or `UNAVAILABLE` if the cluster cannot serve a linearizable read in
    /// time.
    pub async fn page(
        &self,
        keyspace: &Keyspace,
        query: &ListQuery,
        timeout: Duration,
    ) -> Result<MachinePage> {
        Ok(self.page_with_position(keyspace, query, timeout).await?.0)
    }

    pub(crate) async fn page_with_position(
        &self,
        keyspace: &Keyspace,
        query: &ListQuery,
        timeout: Duration,
    ) -> Result<(MachinePage, Option<Version>)> {
        match self.read(Read::Page(keyspace.clone(), query.clone()), timeout).await? {
            (ClientResponse::Page(page), position) => Ok((page, position)),
            (response, _) => Err(response_to_error(response)),
        }
    }

    /// Watches the keys of a keyspace that start with `prefix`.
    ///
    /// The watch reports the changes after the version `after`, or all future changes if that is
    /// None. `timeout` limits only the start of the watch.
    ///
    /// # Errors
    /// `INVALID` if `after` is not a version of this cluster, or if `prefix` is longer than any
    /// key; `INVALID` with `details.reason = "compacted"` if the cluster no longer has the changes
    /// after this version; the errors of [`Client::record`].
    pub async fn watch(
        &self,
        keyspace: &Keyspace,
        prefix: impl Into<Bytes> + Send,
        after: Option<Version>,
        timeout: Duration,
    ) -> Result<ClientWatch> {
        // To resume a watch, the caller passes the last version that it has seen. This cluster only
        // creates numbered versions, so any other kind, such as a timestamp, is from another store.
        if after.is_some_and(|version| !version.is_numbered()) {
            return Err(Error::invalid("after must be a version of this store"));
        }

        // A prefix that is longer than any key could never match.
        let prefix = prefix.into();
        if prefix.len() > KEY_BYTES_MAX {
            return Err(Error::invalid("prefix: longer than any key")
                .with_detail("limit", KEY_BYTES_MAX)
                .with_detail("actual", prefix.len()));
        }

        ClientWatch::start(self.clone(), keyspace.clone(), prefix, after, timeout).await
    }

    /// Returns the status of the node to which the client is connected.
    ///
    /// # Errors
    /// Fails with `TIMEOUT` or `UNAVAILABLE` if no node responds in time.
    pub async fn status(&self, timeout: Duration) -> Result<NodeStatus> {
        match self.read_only_request(ClientRequest::Status, timeout).await? {
            ClientResponse::Status(status) => Ok(*status),
            response => Err(response_to_error(response)),
        }
    }

    /// Changes the cluster's membership, and returns the log index at which the change was complete.
    ///
    /// All `changes` take effect together.
    ///
    /// # Errors
    /// `INVALID` if the cluster rejects the changes. After other errors the outcome may be unknown.
    pub async fn change(&self, changes: Vec<MemberChange>, timeout: Duration) -> Result<u64> {
        match self.request(ClientRequest::Change(changes), timeout).await.result {
            Ok(ClientResponse::Changed(log_index)) => Ok(log_index),
            Ok(response) => Err(response_to_error(response)),
            Err(failure) => Err(failure.to_error()),
        }
    }

    /// Lets the cluster remove a member within the next 30 s, even if that loses durable CRDT writes.
    ///
    /// The leader hears of it a moment later, so repeat a [`Client::change`] that is still refused.
    ///
    /// # Errors
    /// `UNAVAILABLE` if no node takes the request.
    #[cfg(feature = "store")]
    pub async fn accept_loss(&self, member: RaftId, timeout: Duration) -> Result<()> {
        let answers = self.ask_each_node(&ClientRequest::AcceptLoss(member), timeout).await;
        if answers.iter().any(|(_, answer)| *answer == Some(ClientResponse::Has(true))) {
            return Ok(());
        }
        Err(Error::unavailable("no node has accepted the loss; name a node newer than 0.1.3"))
    }

    /// Starts to transfer leadership to a voter. [`Client::status`] shows when the new leader is
    /// elected.
    ///
    /// # Errors
    /// Returns the errors of [`Client::change`].
    pub async fn transfer(&self, to: RaftId, timeout: Duration) -> Result<()> {
        match self.request(ClientRequest::Transfer(to), timeout).await.result {
            Ok(ClientResponse::TransferStarted) => Ok(()),
            Ok(response) => Err(response_to_error(response)),
            Err(failure) => Err(failure.to_error()),
        }
    }

    /// Starts a backup of all Raft stores, on a separate connection.
    ///
    /// The backup must start within `timeout`. Each call of [`Backup::next`] has the same time
    /// limit.
    ///
    /// # Errors
    /// Fails with `TIMEOUT` or `UNAVAILABLE` if the cluster cannot serve a linearizable read in
    /// time.
    pub async fn backup(&self, timeout: Duration) -> Result<Backup> {
        Backup::start_download(self, timeout).await
    }

    /// Reads from a node's state machine, and notifies the [`ClientObserver`], if there is one.
    ///
    /// Also returns the version of the last change that the read has seen, if the node reports it.
    async fn read(
        &self,
        read: Read,
        timeout: Duration,
    ) -> Result<(ClientResponse, Option<Version>)> {
        // An optional observer records at which Raft log position each read was served.
        let request = match self.shared.observer {
            Some(_) => ClientRequest::ReadWithPosition(read),
            None => ClientRequest::Read(read),
        };
        let (response, version) = match self.read_only_request(request, timeout).await? {
            ClientResponse::ReadAtVersion { version, response } => (*response, Some(version)),
            response => (response, None),
        };
        match (response, &self.shared.observer) {
            (response, None) => Ok((response, version)),
            (ClientResponse::ReadWithPosition { position, response }, Some(observer)) => {
                observer.read(position);
                Ok((*response, version))
            }
            (response, Some(_)) => Err(response_to_error(response)),
        }
    }

    /// Sends a read-only request and waits for the response.
    pub(super) async fn read_only_request(
        &self,
        request: ClientRequest,
        timeout: Duration,
    ) -> Result<ClientResponse> {
        let completed = self.request(request, timeout).await;
        completed.result.map_err(|failure| failed_read_error(&failure))
    }

    /// Sends a request that has one response, and waits for it.
    async fn request(&self, request: ClientRequest, timeout: Duration) -> CompletedRequest {
        let SharedState { dialer, announced, .. } = &*self.shared;
        if let Some(response) = dialer.direct.read(&dialer.options, &request, &announced.lag_ms) {
            return CompletedRequest { result: Ok(response), was_repeated: false };
        }

        // The client limits its concurrent requests, so we hold a permit until this one is done.
        let deadline = deadline_after(timeout);
        let Some(_permit) = self.acquire_permit(deadline).await else {
            return CompletedRequest::failed(Failure::without_effect(FailureReason::Timeout));
        };

        // Hand the request to the background task, and wait for the result. If the caller drops
        // this future while we wait, the guard cancels the request.
        let (sender, receiver) = oneshot::channel();
        let mut cancel_guard = self.send(request, deadline, ResponseSender::Single(sender));
        let received = receiver.await;
        cancel_guard.disarm();

        // If the task has ended without a result, we can't know whether it had sent the request.
        received.unwrap_or_else(|_task_ended| {
            CompletedRequest::failed(unknown_outcome_failure(TASK_ENDED.to_owned()))
        })
    }

    /// Waits until the client may start another request. Returns None if the deadline passes first.
    async fn acquire_permit(&self, deadline: Instant) -> Option<SemaphorePermit<'_>> {
        crossed!(CLIENT_REQUESTS_MAX, self.shared.request_permits.available_permits() == 0);
        let acquire = self.shared.request_permits.acquire();
        let acquired = tokio::time::timeout(time_left(deadline), acquire).await.ok()?;
        acquired.ok()
    }

    /// Passes a request to the background task that sends it, and starts that task if necessary.
    fn send(
        &self,
        request: ClientRequest,
        deadline: Instant,
        response_sender: ResponseSender,
    ) -> CancelOnDrop {
        // A background task owns the connection, so we pass the request to it over a channel. If
        // the task has ended, `response_sender` is dropped, which is how the caller finds out.
        let task_channel = self.task_channel_for(&request);
        let id = self.shared.next_request_id.fetch_add(1, Ordering::Relaxed);
        _ = task_channel.send(Message::Request { id, request, deadline, response_sender });

        // A caller that stops waiting drops this guard, which cancels the request.
        CancelOnDrop::new(id, task_channel)
    }

    /// Returns the channel to the background task that is responsible for this kind of request.
    ///
    /// Spawns the task if it is not running yet.
    fn task_channel_for(&self, request: &ClientRequest) -> &mpsc::UnboundedSender<Message> {
        // Each node has its own replica of the eventually consistent (CRDT) data, and a client only
        // reads its own writes while it stays with one node. Replica requests therefore get their
        // own task and connection, which need not switch nodes when a Raft request fails.
        let SharedState { dialer, is_patient, .. } = &*self.shared;
        let spawn = |announced| ConnectionTask::spawn(dialer.clone(), *is_patient, announced);
        match request {
            ClientRequest::Replica(..) => {
                self.shared.replica_task.get_or_init(|| spawn(Arc::default()))
            }
            _ => self.shared.main_task.get_or_init(|| spawn(Arc::clone(&self.shared.announced))),
        }
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Client").field(&self.shared.dialer.options).finish()
    }
}

/// Guard that cancels an unfinished request when the guard is dropped.
struct CancelOnDrop {
    id: u64,
    task_channel: mpsc::WeakUnboundedSender<Message>,
    is_armed: bool,
}

impl CancelOnDrop {
    fn new(id: u64, task_channel: &mpsc::UnboundedSender<Message>) -> Self {
        Self { id, task_channel: task_channel.downgrade(), is_armed: true }
    }

    /// Marks the request as finished, so that dropping this value no longer cancels the request.
    const fn disarm(&mut self) {
        self.is_armed = false;
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        if self.is_armed
            && let Some(task_channel) = self.task_channel.upgrade()
        {
            _ = task_channel.send(Message::Cancel(self.id));
        }
    }
}

impl ClientOptions {
    /// Each of the `failures` names its address.
    fn unreachable_message(&self, failures: &str) -> String {
        match failures {
            "" => format!("no connection to {} in time", self.addresses.join(", ")),
            _ => format!("no connection to {failures}"),
        }
    }

    fn greeting(&self) -> Greeting {
        let (name, address) = (self.name.clone(), String::new());
        Greeting { role: Role::Client, cluster: None, id: None, name, address }
    }

    /// Connects to a node, in the newest format version that the node knows.
    async fn connect(&self, names: &Names, address: &str) -> Result<Connection, TransportError> {
        let greeting = self.greeting();
        if let Some(socket) = local::socket_of(address) {
            return local::connect(&socket, &greeting, CONNECT_TIMEOUT).await;
        }
        let limits = TimeLimits::overall(CONNECT_TIMEOUT);
        connect_within(limits, names, address, &self.secret, &greeting).await
    }
}

/// Returns the time at which a timeout ends. Caps the timeout at [`CLIENT_TIMEOUT_MS_MAX`], the
/// longest that nodes accept.
fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(Duration::from_millis(CLIENT_TIMEOUT_MS_MAX))
}

/// Returns the failure of a request that got no usable response, but may have been executed.
const fn unknown_outcome_failure(message: String) -> Failure {
    Failure { reason: FailureReason::NoNode(message), outcome: Outcome::Unknown }
}

/// Converts the failure of a read to an error. The error reports "no effect", as reads change nothing.
fn failed_read_error(failure: &Failure) -> Error {
    Failure::without_effect(failure.reason.clone()).to_error()
}

/// Converts an unexpected response to an error: the node's error if it sent one, or an internal error.
pub(super) fn response_to_error(response: ClientResponse) -> Error {
    match response {
        ClientResponse::Error(error) => error,
        _ => Error::internal("the node sent a response to another kind of request"),
    }
}
