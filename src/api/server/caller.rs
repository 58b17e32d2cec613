//! Executes the requests of one actor, for both gRPC and JSON.

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::key_queues::KeyQueues;
use super::request_ids::{SessionOwner, SessionSigner};
use super::stores::Stores;
use crate::adapters::transport::Secret;
use crate::core::policy::Actor;
use crate::core::types::entry::{
    Change, Condition, Key, Operation, OperationResult, PutOptions, Ttl, Version,
};
use crate::core::types::error::{Error, ErrorKind, Outcome, Result};
use crate::core::types::limits::{
    SERVER_IDLE_MS_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX, VALUE_BYTES_MAX,
};
use crate::core::types::value::{Encoded, Value};
use crate::network::node::{GaugeGuard, ServerMetrics};
use crate::stores::store::{Backend, StoreHandle, Watch, WatchQuery};

/// Time after which a quiet watch reports its position. This keeps its connection open.
const PROGRESS_PERIOD: Duration = Duration::from_millis(SERVER_IDLE_MS_MAX / 3);

/// Time in which the running writes of a stopping server may finish.
pub(super) const GRACE_TIME: Duration = Duration::from_secs(2);

/// Name of the header, and of the gRPC metadata, with the position of a read.
pub(super) const POSITION: &str = "plimsoll-position";

/// State that all callers of a server share.
pub(super) struct Shared {
    signer: SessionSigner,
    watches_max: usize,
    watch_permits: Arc<Semaphore>,
    metrics: Arc<ServerMetrics>,
    /// Channel that closes when the server stops.
    stopped: watch::Receiver<()>,
}

/// An actor with its access to the stores.
pub(super) struct Caller {
    pub stores: Stores,
    pub key_queues: KeyQueues,
    /// Stores that the actor has opened, by id.
    handles: RwLock<HashMap<String, StoreHandle>>,
    pub actor: Actor,
    /// True once the server no longer accepts the token of this caller.
    pub is_revoked: watch::Sender<bool>,
    shared: Arc<Shared>,
}

/// Error of a call, as the client receives it.
pub(super) struct CallError {
    pub error: Error,
    /// True if a retry can succeed. With a request id, that includes a write of unknown outcome.
    pub is_retryable: bool,
}

/// Fields of a put, delete or check, as the client has sent them.
#[derive(Default)]
pub(super) struct WriteFields<'a> {
    pub key: &'a str,
    pub value: Option<Value>,
    pub ttl_seconds: f64,
    pub only_if_absent: bool,
    pub if_version: Option<&'a str>,
}

/// State of a watch between two of its changes.
struct OpenWatch {
    /// The last position that the client has got.
    reported: Option<Version>,
    watch: Watch,
    /// For a Raft store, the stores whose status shows whether the node still has a leader.
    cluster: Option<Stores>,
    stopped: watch::Receiver<()>,
    is_revoked: watch::Receiver<bool>,
    _permit: OwnedSemaphorePermit,
    _counted: GaugeGuard,
}

impl Shared {
    pub fn new(
        cluster_secret: Option<&Secret>,
        watches_max: usize,
        metrics: Arc<ServerMetrics>,
        stopped: watch::Receiver<()>,
    ) -> Result<Self> {
        let signer = SessionSigner::new(cluster_secret)?;
        let watch_permits = Arc::new(Semaphore::new(watches_max));
        Ok(Self { signer, watches_max, watch_permits, metrics, stopped })
    }

    /// Executes a write without a request id, and answers it before a stopping server disconnects.
    ///
    /// To a client, a closed connection looks like an invitation to repeat the write.
    async fn answer_before_stop<T>(&self, write: impl Future<Output = Result<T>>) -> Result<T> {
        if self.stopped.has_changed().is_err() {
            let error = Error::unavailable("the server is stopping; use another node");
            return Err(error.with_outcome(Outcome::None));
        }
        let grace_time_ends = async {
            _ = self.stopped.clone().changed().await;
            tokio::time::sleep(GRACE_TIME).await;
        };
        tokio::select! {
            biased;
            result = write => result,
            () = grace_time_ends => {
                let message = "the server has stopped during the write; read the key on another node";
                Err(Error::unavailable(message).with_outcome(Outcome::Unknown))
            }
        }
    }
}

impl Caller {
    pub fn new(stores: &Stores, actor: Actor, shared: Arc<Shared>) -> Self {
        let is_revoked = watch::Sender::new(false);
        let (stores, key_queues) = (stores.as_actor(actor.clone()), KeyQueues::default());
        Self { stores, key_queues, handles: RwLock::default(), actor, is_revoked, shared }
    }

    /// Returns a store with the permissions of the actor.
    pub async fn store(&self, id: &str) -> Result<StoreHandle> {
        if let Some(handle) = self.handles.read().unwrap_or_else(PoisonError::into_inner).get(id) {
            return Ok(handle.clone());
        }
        // The future of this rare case is large. Without the box, every call would copy it.
        let handle = self.stores.open(id).boxed().await?;
        let mut handles = self.handles.write().unwrap_or_else(PoisonError::into_inner);
        Ok(handles.entry(id.to_owned()).or_insert(handle).clone())
    }

    /// Opens a session in a store, and returns the text with which its request ids start.
    pub async fn open_session(&self, store: &str) -> Result<String> {
        let session = self.store(store).await?.open_session().await?;
        Ok(self.shared.signer.sign(session, SessionOwner { actor: self.actor.id(), store }))
    }

    /// Executes a put or a delete.
    pub async fn write(
        &self,
        store: &str,
        operation: Operation,
        request_id: Option<&str>,
    ) -> Result<OperationResult, CallError> {
        Ok(match (operation, request_id) {
            (Operation::Put { key, value, options }, None) => {
                let store = self.store(store).await?;
                let put = store.put(key.as_str(), value, options);
                OperationResult::Put(self.shared.answer_before_stop(put).await?)
            }
            (Operation::Delete { key, if_version }, None) => {
                let store = self.store(store).await?;
                let delete = store.delete(key.as_str(), if_version);
                OperationResult::Deleted(self.shared.answer_before_stop(delete).await?)
            }
            (operation, _) => self.transact(store, &[operation], request_id).await?.remove(0),
        })
    }

    /// Executes a transaction, at most once for each request id.
    pub async fn transact(
        &self,
        store: &str,
        operations: &[Operation],
        request_id: Option<&str>,
    ) -> Result<Vec<OperationResult>, CallError> {
        let handle = self.store(store).await?;
        let owner = SessionOwner { actor: self.actor.id(), store };
        let stamp = request_id.map(|id| self.shared.signer.stamp(id, owner)).transpose()?;
        let transaction = handle.transact_in_session(stamp, operations);
        if stamp.is_none() {
            return Ok(self.shared.answer_before_stop(transaction).await?);
        }
        // A retry cannot apply this write twice, so its outcome does not matter.
        transaction.await.map_err(|error| {
            let is_retryable = error.clone().with_outcome(Outcome::None).retryable();
            CallError { error, is_retryable }
        })
    }

    /// Starts a watch. A change without events reports the position of the watch.
    ///
    /// The stream starts with such a change, and ends with an error. It reads from the store only
    /// when it is polled, so only the connection's send buffer and one change wait for a slow client.
    pub async fn watch(
        &self,
        store: &str,
        prefix: Vec<u8>,
        after: Option<&str>,
    ) -> Result<BoxStream<'static, Result<Change>>> {
        let query = WatchQuery { prefix, after: after.map(Version::parse).transpose()? };
        let permit = Arc::clone(&self.shared.watch_permits).try_acquire_owned().map_err(|_| {
            let limit = self.shared.watches_max;
            let message = format!("the server has {limit} open watches; close some");
            Error::new(ErrorKind::RateLimited, message).with_detail("limit", limit)
        })?;
        let store = self.store(store).await?;
        let mut open = OpenWatch {
            reported: None,
            watch: store.watch(&query).await?,
            cluster: (store.backend() == Backend::KvRaft).then(|| self.stores.clone()),
            stopped: self.shared.stopped.clone(),
            is_revoked: self.is_revoked.subscribe(),
            _permit: permit,
            _counted: self.shared.metrics.watches.hold(),
        };

        let start = stream::iter([Ok(open.progress())]);
        let changes = stream::try_unfold(open, |mut open| async {
            Ok(open.next().await?.map(|change| (change, open)))
        });
        Ok(start.chain(changes).boxed())
    }
}

impl OpenWatch {
    async fn next(&mut self) -> Result<Option<Change>> {
        let next = tokio::select! {
            biased;
            Ok(_) = self.is_revoked.wait_for(|is_revoked| *is_revoked) => {
                Err(unauthenticated("the token was removed or changed; watch again with a valid one"))
            }
            _ = self.stopped.changed() => {
                // Other keys may have pushed the last reported position out of the history.
                if self.watch.position() != self.reported {
                    self.stopped.mark_changed();
                    self.reported = self.watch.position();
                    return Ok(self.reported.map(|revision| Change { revision, events: Vec::new() }));
                }
                Err(Error::unavailable("the server is stopping; resume the watch on another node"))
            }
            next = self.watch.next(Some(PROGRESS_PERIOD)) => next,
        };
        match next {
            Err(error) if error.kind() == ErrorKind::Timeout => {}
            next => {
                self.reported = self.watch.position();
                return next;
            }
        }

        // The watch may be quiet only because this node is cut off from the others.
        if let Some(cluster) = &self.cluster
            && !cluster.status().await?.ready
        {
            return Err(Error::unavailable(
                "the node has no leader, or makes no progress; resume the watch on another node",
            ));
        }
        Ok(Some(self.progress()))
    }

    fn progress(&mut self) -> Change {
        self.reported = self.watch.position();
        let revision = self.reported.unwrap_or(Version::Unversioned);
        Change { revision, events: Vec::new() }
    }
}

impl WriteFields<'_> {
    pub fn into_put(self) -> Result<Operation> {
        let condition = self.condition()?;
        let options = PutOptions { ttl: Ttl::from_seconds(self.ttl_seconds)?, condition };
        let value = self.value.ok_or_else(|| Error::invalid("a put needs a value"))?;
        Ok(Operation::Put { key: Key::new(self.key)?, value, options })
    }

    pub fn into_delete(self) -> Result<Operation> {
        if self.has_fields_of_put() || self.only_if_absent {
            return Err(Error::invalid("a delete takes only a key and a version"));
        }
        let if_version = self.if_version.map(Version::parse).transpose()?;
        Ok(Operation::Delete { key: Key::new(self.key)?, if_version })
    }

    pub fn into_check(self) -> Result<Operation> {
        let condition = self.condition()?;
        if self.has_fields_of_put() || condition == Condition::None {
            return Err(Error::invalid(
                "a check takes a key, and requires its absence or a version",
            ));
        }
        Ok(Operation::Check { key: Key::new(self.key)?, condition })
    }

    fn has_fields_of_put(&self) -> bool {
        self.value.is_some() || self.ttl_seconds != 0.0
    }

    fn condition(&self) -> Result<Condition> {
        match (self.only_if_absent, self.if_version) {
            (false, None) => Ok(Condition::None),
            (true, None) => Ok(Condition::Absent),
            (false, Some(version)) => Version::parse(version).map(Condition::Version),
            (true, Some(_)) => {
                Err(Error::invalid("a key can't be absent and have a version; use one condition"))
            }
        }
    }
}

/// Collects the operations of a transaction while they are parsed.
///
/// It stops after the first operation beyond a limit, which is enough for the store to reject them all.
pub(super) fn read_operations(
    parsed: impl Iterator<Item = Result<Operation>>,
) -> Result<Vec<Operation>> {
    let mut operations = Vec::new();
    let mut bytes = 0;
    for (index, parsed) in (1_usize..).zip(parsed) {
        let with_index = |error: Error| error.with_detail("index", index);
        let operation = parsed.map_err(with_index)?;
        if let Operation::Put { value, .. } = &operation {
            bytes += Encoded::new(value).map_err(with_index)?.len();
        }
        operations.push(operation);
        if index > TRANSACTION_OPERATIONS_MAX || bytes > TRANSACTION_BYTES_MAX {
            break;
        }
    }
    Ok(operations)
}

/// Rejects a huge key, version or other text before it is copied, or quoted in an error.
pub(super) fn check_field_size(name: &str, bytes: usize) -> Result<()> {
    // No valid field comes near this size. Below it, the field's own check names the problem better.
    const FIELD_BYTES_MAX: usize = VALUE_BYTES_MAX / 4;
    if bytes <= FIELD_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the field {name} has {bytes} bytes, the limit is {FIELD_BYTES_MAX}");
    Err(Error::invalid(message).with_detail("limit", FIELD_BYTES_MAX).with_detail("actual", bytes))
}

impl CallError {
    /// Returns the detail `reason`, which distinguishes errors of the same kind.
    pub fn reason(&self) -> Option<&str> {
        self.error.detail("reason").and_then(Value::as_str)
    }

    /// Returns the message, shortened because it can quote the request.
    pub fn message(&self) -> String {
        shorten(self.error.message())
    }

    /// Returns the details, with long strings shortened.
    pub fn details(&self) -> impl Iterator<Item = (&str, Value)> {
        // The outcome has a field of its own, and only `StoreHandle::resolve` needs `operation`.
        let details = self.error.details().iter();
        let details = details.filter(|(name, _)| *name != "outcome" && *name != "operation");
        details.map(|(name, value)| {
            let text = value.as_bytes().map(|bytes| shorten(&String::from_utf8_lossy(bytes)));
            (name.as_str(), text.map_or_else(|| value.clone(), Value::from))
        })
    }
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self { is_retryable: error.retryable(), error }
    }
}

pub(super) fn unauthenticated(message: &str) -> Error {
    Error::permission_denied(message).with_detail("reason", "unauthenticated")
}

/// Returns the number in a version that can serve as a fencing token, or 0 if it has none.
pub(super) const fn revision_of(version: Version) -> u64 {
    match version {
        Version::Numbered { revision, .. } => revision,
        Version::Unversioned | Version::Stamped(_) => 0,
    }
}

/// Cuts out the middle of a long text. An error must fit into the 8 KiB of gRPC's trailers.
fn shorten(text: &str) -> String {
    const END_BYTES: usize = 300;
    if text.len() <= 2 * END_BYTES {
        return text.to_owned();
    }
    let start = &text[..text.floor_char_boundary(END_BYTES)];
    let end = &text[text.ceil_char_boundary(text.len() - END_BYTES)..];
    format!("{start}…{end}")
}
