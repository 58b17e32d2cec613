//! Client of a cluster, for programs that are not members.
//!
//! A [`Client`] connects to one of its addresses at first use, and sends all requests on this
//! connection. If the connection breaks, the client connects to the next address. It sends
//! unanswered requests again there, and continues its watches after the last change that they have
//! returned. Requests for CRDT replicas use a second connection (`replicas`).
//!
//! Invariants:
//! 1. Each call ends at its deadline, or at most 100 ms later.
//! 2. If a request was sent and not answered, its outcome is unknown; if it was never sent, nothing
//!    has happened.
//! 3. A watch returns every change once and in order, even if connections break.
//!
//! A client does not repeat requests that a node has answered with an error.
//! `docs/design/client.md` describes the protocol.

mod attempts;
mod backup;
mod connection;
mod latest;
mod pending;
mod replicas;
mod watch;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::entry::{ListQuery, Version};
use crate::error::{Error, Outcome, Result};
use crate::keyspace::Keyspace;
use crate::kv::{Command, MachinePage, QualifiedKey, Record};
use crate::limits::{CLIENT_REQUESTS_MAX, CLIENT_TIMEOUT_MS_MAX, KEY_BYTES_MAX};
use crate::protocol::{
    AppliedWrite, ClientRequest, ClientResponse, NodeStatus, Read, ReadPosition, rejection_for,
    time_left,
};
use crate::raft::{Failure, FailureReason, MemberChange, RaftId};
use crate::transport::{Greeting, Role, Secret};

pub use backup::Backup;
use connection::{ConnectionTask, Message};
pub use latest::{OperationPosition, PositionRecorder};
use pending::{Caller, CompletedRequest};
pub use watch::ClientWatch;

/// Time limit of one attempt to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// First pause between two attempts to connect. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Longest pause between two attempts to connect.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Time between two keepalives of the client, which show the node that the client is still there.
const ALIVE_PERIOD: Duration = Duration::from_secs(5);
/// Time after which a connection without messages from the node counts as broken.
///
/// Nodes send a keepalive every two seconds. The time limits of stores are longer than this, so an
/// operation can still succeed on another node.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// Message of the error if the task of a connection has panicked, or its runtime was shut down.
const TASK_ENDED: &str = "the background task of the client has ended";

/// Options of a [`Client`].
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Addresses of nodes, as `host:port`. The client uses the first one that responds.
    pub addresses: Vec<String>,
    /// Secret of the cluster.
    pub secret: Secret,
    /// Name of this client for the logs of the nodes.
    pub name: String,
}

/// Client of a cluster. Clones share its connections.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

/// Observer of the commands and reads of a client, for recorded histories.
pub trait ClientObserver: Send + Sync {
    /// Called after a command has been executed.
    fn applied(&self, command: &Command, applied: &AppliedWrite);

    /// Called after a read, with the log position of the state that the node has read.
    fn read(&self, seen: ReadPosition);
}

/// Data that all clones of a [`Client`] share.
struct Inner {
    options: ClientOptions,
    observer: Option<Arc<dyn ClientObserver>>,
    /// Channel to the task of the main connection. The first request starts the task.
    main_connection: OnceLock<mpsc::UnboundedSender<Message>>,
    /// Channel to the task of the connection for CRDT replicas.
    replica_connection: OnceLock<mpsc::UnboundedSender<Message>>,
    /// Limits the number of requests that wait for a response at the same time.
    permits: Semaphore,
    next_id: AtomicU64,
}

/// Result of [`Client::write`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteResponse {
    /// Result of the command, or the reason why it is not known.
    pub answer: Result<AppliedWrite, Failure>,
    /// True if the cluster may have received several copies of the command. `answer` is then the
    /// result of one of them, and may differ from the result of the first copy.
    pub was_repeated: bool,
}

impl Client {
    /// Creates a client. It connects at the first request, in a task of the current tokio runtime.
    #[must_use]
    pub fn new(options: ClientOptions) -> Self {
        Self::with(options, None)
    }

    /// Creates a client that reports its commands and reads to `probe`.
    #[must_use]
    pub fn with_probe(options: ClientOptions, probe: Arc<dyn ClientObserver>) -> Self {
        Self::with(options, Some(probe))
    }

    fn with(options: ClientOptions, observer: Option<Arc<dyn ClientObserver>>) -> Self {
        let inner = Inner {
            options,
            observer,
            main_connection: OnceLock::new(),
            replica_connection: OnceLock::new(),
            permits: Semaphore::new(CLIENT_REQUESTS_MAX),
            next_id: AtomicU64::new(1),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Executes a command: a write or a transaction with the stamp of a client session, or the
    /// opening of a session.
    ///
    /// The client may send several copies. The session stamp ensures that only one is executed. If
    /// a session is opened twice, the cluster later removes the unused one.
    pub async fn write(&self, command: Command, timeout: Duration) -> WriteResponse {
        if let Some(failure) = rejection_for(&command) {
            return WriteResponse { answer: Err(failure), was_repeated: false };
        }

        // An observer may record all commands that the cluster executes, to check them later.
        let observed = self.inner.observer.as_ref().map(|observer| (observer, command.clone()));
        let request = ClientRequest::Write(command);
        let CompletedRequest { result, mut was_repeated } = self.request(request, timeout).await;
        let answer = match result {
            // The client sends another copy of the command if a connection breaks. The node does so
            // if it has not seen the result of the first. The result may then be that of any copy.
            Ok(ClientResponse::Applied { applied, was_repeated: was_repeated_by_node }) => {
                was_repeated |= was_repeated_by_node;
                if let Some((observer, command)) = observed {
                    observer.applied(&command, &applied);
                }
                Ok(applied)
            }
            // The node has sent an error, or a response to another kind of request. Neither shows
            // whether the command was executed. `NoNode` gives the caller an `UNAVAILABLE` error
            // with this message.
            Ok(response) => {
                let reason = FailureReason::NoNode(unexpected(response).to_string());
                Err(Failure { reason, outcome: Outcome::Unknown })
            }
            Err(failure) => Err(failure),
        };
        WriteResponse { answer, was_repeated }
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
        match self.read(Read::Record(key), timeout).await? {
            ClientResponse::Record(entry) => Ok(entry.map(|(_, record)| record)),
            response => Err(unexpected(response)),
        }
    }

    /// Returns true if a key is present.
    ///
    /// # Errors
    /// Returns the errors of [`Client::record`].
    pub async fn has(&self, key: QualifiedKey, timeout: Duration) -> Result<bool> {
        match self.read(Read::Has(key), timeout).await? {
            ClientResponse::Has(has) => Ok(has),
            response => Err(unexpected(response)),
        }
    }

    /// Returns one page of a keyspace.
    ///
    /// # Errors
    /// Returns the errors of [`Client::record`].
    pub async fn page(
        &self,
        keyspace: &Keyspace,
        query: &ListQuery,
        timeout: Duration,
    ) -> Result<MachinePage> {
        match self.read(Read::Page(keyspace.clone(), query.clone()), timeout).await? {
            ClientResponse::Page(page) => Ok(page),
            response => Err(unexpected(response)),
        }
    }

    /// Watches the keys of a keyspace that start with `prefix`. Returns the changes after a
    /// version, or from now on. `timeout` limits only the start of the watch.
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
        let prefix = prefix.into();
        // The watch continues after an earlier change. This store numbers its changes, so their
        // versions are `Version::Numbered`. All other versions come from other kinds of stores.
        let is_from_other_store =
            matches!(after, Some(Version::Unversioned | Version::Stamped { .. }));
        if is_from_other_store {
            return Err(Error::invalid("after must be a version of this store"));
        }
        if prefix.len() > KEY_BYTES_MAX {
            return Err(Error::invalid("prefix: longer than any key")
                .with_detail("limit", KEY_BYTES_MAX)
                .with_detail("actual", prefix.len()));
        }
        ClientWatch::begin(self.clone(), keyspace.clone(), prefix, after, timeout).await
    }

    /// Returns the status of the node to which the client is connected.
    ///
    /// # Errors
    /// Returns the errors of [`Client::record`].
    pub async fn status(&self, timeout: Duration) -> Result<NodeStatus> {
        match self.request_read(ClientRequest::Status, timeout).await? {
            ClientResponse::Status(status) => Ok(*status),
            response => Err(unexpected(response)),
        }
    }

    /// Makes several membership changes that take effect together. Returns the log index at which
    /// they were complete.
    ///
    /// # Errors
    /// `INVALID` if the cluster rejects the changes. After other errors the outcome may be unknown.
    pub async fn change(&self, changes: Vec<MemberChange>, timeout: Duration) -> Result<u64> {
        match self.request(ClientRequest::Change(changes), timeout).await.result {
            Ok(ClientResponse::Changed(index)) => Ok(index),
            Ok(response) => Err(unexpected(response)),
            Err(failure) => Err(failure.to_error()),
        }
    }

    /// Starts to transfer leadership to a voter. [`Client::status`] shows when the new leader is
    /// elected.
    ///
    /// # Errors
    /// Returns the errors of [`Client::change`].
    pub async fn transfer(&self, to: RaftId, timeout: Duration) -> Result<()> {
        match self.request(ClientRequest::Transfer(to), timeout).await.result {
            Ok(ClientResponse::TransferStarted) => Ok(()),
            Ok(response) => Err(unexpected(response)),
            Err(failure) => Err(failure.to_error()),
        }
    }

    /// Starts a backup of all data, on a separate connection. `timeout` limits the start, and then
    /// each call of [`Backup::next`].
    ///
    /// # Errors
    /// Returns the errors of [`Client::record`].
    pub async fn backup(&self, timeout: Duration) -> Result<Backup> {
        Backup::begin(&self.inner.options, timeout).await
    }

    /// Reads from the state machine of a node. If the client has an observer, reports to it which
    /// state was read.
    async fn read(&self, read: Read, timeout: Duration) -> Result<ClientResponse> {
        // An observer may record all reads, to check later whether they have returned old data.
        // Only then does the client request the log position of the state that the node has read.
        let Some(observer) = &self.inner.observer else {
            return self.request_read(ClientRequest::Read(read), timeout).await;
        };

        match self.request_read(ClientRequest::ReadWithPosition(read), timeout).await? {
            ClientResponse::ReadWithPosition { position, response } => {
                observer.read(position);
                Ok(*response)
            }
            response => Err(unexpected(response)),
        }
    }

    /// Sends a request that changes nothing, and waits for its only response.
    async fn request_read(
        &self,
        request: ClientRequest,
        timeout: Duration,
    ) -> Result<ClientResponse> {
        let completed = self.request(request, timeout).await;
        completed.result.map_err(|failure| read_error(&failure))
    }

    /// Sends a request that has one response, and waits for it.
    async fn request(&self, request: ClientRequest, timeout: Duration) -> CompletedRequest {
        // Wait if too many requests of this client are running.
        let deadline = deadline_after(timeout);
        let permit = tokio::time::timeout(time_left(deadline), self.inner.permits.acquire()).await;
        let Ok(Ok(_permit)) = permit else {
            let failure = Failure::without_effect(FailureReason::Timeout);
            return CompletedRequest { result: Err(failure), was_repeated: false };
        };

        // If the caller drops this future, the guard cancels the request.
        let (sender, receiver) = oneshot::channel();
        let mut guard = self.send(request, deadline, Caller::Single(sender));
        let completed = receiver.await;
        guard.is_pending = false;
        completed.unwrap_or_else(|_| {
            let reason = FailureReason::NoNode(TASK_ENDED.to_owned());
            let failure = Failure { reason, outcome: Outcome::Unknown };
            CompletedRequest { result: Err(failure), was_repeated: false }
        })
    }

    /// Sends a request for a watch, and returns the stream of its responses. If the connection
    /// breaks, the stream ends without an error.
    fn stream(&self, request: ClientRequest, deadline: Instant) -> ResponseStream {
        let (sender, responses) = mpsc::unbounded_channel();
        let unread_bytes = Arc::new(AtomicUsize::new(0));
        let caller = Caller::Stream { responses: sender, unread_bytes: Arc::clone(&unread_bytes) };
        let guard = self.send(request, deadline, caller);
        ResponseStream { responses, unread_bytes, _guard: guard }
    }

    /// Passes a request to the task of its connection, and starts this task if necessary. Dropping
    /// the returned guard cancels the request.
    fn send(&self, request: ClientRequest, deadline: Instant, caller: Caller) -> CancelGuard {
        // Requests for CRDT replicas should all go to one node, because the others may not have
        // received the client's writes yet. They use a connection that stays with its node.
        let connection = match request {
            ClientRequest::Replica(..) => &self.inner.replica_connection,
            _ => &self.inner.main_connection,
        };
        let connection =
            connection.get_or_init(|| ConnectionTask::spawn(self.inner.options.clone())).clone();

        // The task sends the response to `caller`. If the task has ended, this drops `caller`, and
        // the call that waits for the response gets an error.
        let id = self.inner.next_id.fetch_add(1, Ordering::Relaxed);
        _ = connection.send(Message::Request { id, request, deadline, caller });
        CancelGuard { id, connection: connection.downgrade(), is_pending: true }
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Client").field(&self.inner.options).finish()
    }
}

/// Responses to a request for a watch. Dropping this value cancels the request.
struct ResponseStream {
    responses: mpsc::UnboundedReceiver<ClientResponse>,
    /// Size of the responses that the watch has not read from the channel yet, in bytes.
    unread_bytes: Arc<AtomicUsize>,
    _guard: CancelGuard,
}

/// Cancels a request when it is dropped, unless the request has completed.
struct CancelGuard {
    id: u64,
    connection: mpsc::WeakUnboundedSender<Message>,
    is_pending: bool,
}

impl Drop for CancelGuard {
    fn drop(&mut self) {
        if self.is_pending
            && let Some(connection) = self.connection.upgrade()
        {
            _ = connection.send(Message::Cancel(self.id));
        }
    }
}

impl ClientOptions {
    /// Returns the first message of the client on each connection.
    fn greeting(&self) -> Greeting {
        Greeting {
            role: Role::Client,
            cluster: None,
            id: None,
            name: self.name.clone(),
            address: String::new(),
        }
    }
}

/// Returns the time at which a timeout ends. Nodes permit at most [`CLIENT_TIMEOUT_MS_MAX`].
fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(Duration::from_millis(CLIENT_TIMEOUT_MS_MAX))
}

/// Returns the error of a failed read. Its outcome is always known, because a read changes nothing.
fn read_error(failure: &Failure) -> Error {
    Failure::without_effect(failure.reason.clone()).to_error()
}

/// Converts a response into an error, because it does not contain the result that the request
/// expects.
fn unexpected(response: ClientResponse) -> Error {
    match response {
        ClientResponse::Error(error) => error,
        _ => Error::internal("the node sent a response to another kind of request"),
    }
}
