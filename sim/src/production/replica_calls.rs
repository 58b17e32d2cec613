//! Performs one call of a simulated client to a CRDT replica, and checks the response at once.
//!
//! A *call* is a put, delete, get or list. A list sends one *request* for each page; the other
//! calls send one request. A response is checked only if it is known which replica has sent it.

use std::time::Duration;

use madsim::time::sleep;
use plimsoll::cluster::{ClusterAccess, Replicas};
use plimsoll::crdt::VisibleValue;
use plimsoll::entry::{ListQuery, Ttl};
use plimsoll::error::{Error, ErrorKind, Outcome};
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{KeyPage, QualifiedKey};
use plimsoll::protocol::ReplicaWriteResult;
use plimsoll::value::Encoded;
use tokio::sync::oneshot;

use super::event_log::EventKind;
use super::proxy::{Endpoint, Proxy};
use super::remote_clients::{VALID_RESPONSE, is_temporary};
use super::replica_checker::{ReadSource, ReplicaSession};
use super::state::{REFUSAL_DELAY, SharedState, spawn_in};
use crate::crdt::requests::ReplicaRequest;

/// One put, delete, get or list that a simulated client performs on a CRDT replica.
pub(super) struct ReplicaCall {
    pub shared: SharedState,
    pub client: u8,
    pub route: Route,
    pub replica_kind: ReplicaKind,
    pub request: ReplicaRequest,
    /// All keys that a list operation may return.
    pub keys: Vec<QualifiedKey>,
    /// Largest number of keys on a page of a list operation.
    pub page_size: usize,
    pub timeout: Duration,
}

/// How a client reaches a replica: within the node's process, or over the network.
#[derive(Clone)]
pub(super) enum Route {
    /// The client runs inside the process of the node with this index, and calls the node directly.
    Local { host_index: u8 },
    /// The client has a process of its own, and connects to the nodes over the network.
    Remote { endpoint: Endpoint, access: ClusterAccess, proxy: Proxy },
}

/// Result of a call to a replica, as the client sees it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallStatus {
    Succeeded,
    /// The call has failed without an effect.
    Failed,
    /// The client does not know whether the call took effect.
    Unknown,
}

impl ReplicaCall {
    /// Sends this call to a CRDT replica, checks the response, and counts the call in the statistics.
    pub async fn perform(self) -> CallStatus {
        let shared = self.shared.clone();
        let status = match self.route.clone() {
            Route::Local { host_index } => self.execute_on_host(host_index).await,
            Route::Remote { access, .. } => self.execute(access).await,
        };
        let is_outcome_known = status != CallStatus::Unknown;
        shared.lock().end_replica_call(is_outcome_known);
        status
    }

    /// Executes the call in the process of a node, so that a crash of the node aborts the call.
    async fn execute_on_host(self, host_index: u8) -> CallStatus {
        let process = self.shared.lock().host(host_index).process;
        let node = self.shared.lock().host(host_index).handle.clone();
        let Some(node) = node else {
            // No node runs on the host, which refuses the connection.
            sleep(REFUSAL_DELAY).await;
            return CallStatus::Failed;
        };

        let (status_sender, status_receiver) = oneshot::channel();
        spawn_in(process, async move {
            // The receiver waits without a timeout, so sending cannot fail.
            let _ = status_sender.send(self.execute(ClusterAccess::Node(node)).await);
        });

        // A crash drops the sender. A write may have taken effect by then.
        status_receiver.await.unwrap_or(CallStatus::Unknown)
    }

    /// Sends the operation to a replica, and checks the response.
    async fn execute(self, cluster: ClusterAccess) -> CallStatus {
        // All keys of a call belong to one keyspace.
        let keyspace =
            Keyspace::new(self.keys[0].keyspace()).expect("generated keys have a valid keyspace");
        let replicas = Replicas::new(cluster, self.replica_kind, keyspace);
        match &self.request {
            ReplicaRequest::Put { key, value, ttl } => self.put(&replicas, key, value, *ttl).await,
            ReplicaRequest::Delete { key } => self.delete(&replicas, key).await,
            ReplicaRequest::Get { key } => self.get(&replicas, key).await,
            ReplicaRequest::List => self.list(&replicas).await,
        }
    }

    async fn put(
        &self,
        replicas: &Replicas,
        key: &QualifiedKey,
        value: &Encoded,
        ttl: Option<Ttl>,
    ) -> CallStatus {
        // The checker verifies the expiry time later. Values are unique, so they identify writes.
        self.shared.lock().record_requested_ttl(value, ttl);
        let request = replicas.put(key.clone(), value.clone(), ttl, self.timeout);
        match self.await_with_deadline_check(request).await {
            Ok(response) => self.handle_write_response(key, Some(value), response),
            Err(error) => self.handle_write_error(key, Some(value), &error),
        }
    }

    async fn delete(&self, replicas: &Replicas, key: &QualifiedKey) -> CallStatus {
        let no_value = None;
        let request = replicas.delete(key.clone(), self.timeout);
        match self.await_with_deadline_check(request).await {
            Ok(response) => self.handle_write_response(key, no_value, response),
            Err(error) => self.handle_write_error(key, no_value, &error),
        }
    }

    async fn get(&self, replicas: &Replicas, key: &QualifiedKey) -> CallStatus {
        let request = replicas.get(key.clone(), self.timeout);
        let value = match self.await_with_deadline_check(request).await {
            Ok(value) => value,
            Err(error) => return self.handle_error(&error),
        };
        if let Some(session) = self.session_with_responding_replica() {
            self.shared.lock().check_read_response(session, key, value.as_ref());
        }
        CallStatus::Succeeded
    }

    /// Lists all keys, page by page, and checks each page.
    async fn list(&self, replicas: &Replicas) -> CallStatus {
        let no_filter = None::<fn(&str) -> bool>;
        let mut start_after = String::new();
        loop {
            let query = ListQuery::new().after(start_after.as_str()).limit(self.page_size);
            let request = replicas.page(&query, no_filter, self.timeout);
            let page = match self.await_with_deadline_check(request).await {
                Ok(page) => page,
                Err(error) => return self.handle_error(&error),
            };

            // A page from an unknown replica cannot be checked. That is no failure, so just stop.
            let Some(session) = self.session_with_responding_replica() else {
                return CallStatus::Succeeded;
            };
            self.check_page(session, &start_after, &page);
            match page.items.last() {
                Some((last_key, _)) if page.has_more => start_after = last_key.key().to_owned(),
                _ => return CallStatus::Succeeded,
            }
        }
    }

    /// Checks that a page is sorted, and is correct for every key in the range that it covers.
    fn check_page(&self, session: ReplicaSession, start_after: &str, page: &KeyPage<VisibleValue>) {
        let mut state = self.shared.lock();
        if !page.items.is_sorted_by(|(key, _), (next_key, _)| key < next_key) {
            let details = format!("replica client {} received a page without order", self.client);
            state.record_violation(VALID_RESPONSE.broken(details));
        }

        // If more pages follow, this page covers only the keys up to its last item.
        let last_key = page.items.last().map(|(key, _)| key.key());
        for key in &self.keys {
            let is_before_page = key.key() <= start_after;
            let is_after_page = page.has_more && last_key.is_none_or(|last| key.key() > last);
            if is_before_page || is_after_page {
                continue;
            }

            // Check the key like a single read. A key that is not listed counts as absent.
            let item = page.items.iter().find(|(listed_key, _)| listed_key == key);
            state.check_read_response(session, key, item.map(|(_, value)| value));
        }
    }

    /// Checks the response to a successful put of `value`, or to a delete if there is no value.
    fn handle_write_response(
        &self,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        response: ReplicaWriteResult,
    ) -> CallStatus {
        if let Some(session) = self.session_with_responding_replica() {
            self.shared.lock().check_write_response(session, key, value, response);
        }
        CallStatus::Succeeded
    }

    /// Handles a failed put or delete, and checks that its error states whether the write may take effect.
    fn handle_write_error(
        &self,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        error: &Error,
    ) -> CallStatus {
        // The error of a write must state whether the write may have taken effect.
        let Some(outcome) = error.outcome() else {
            let details =
                format!("the error of a failed write to {key:?} lacks its outcome: {error:?}");
            self.shared.lock().record_violation(VALID_RESPONSE.broken(details));
            return self.handle_error(error);
        };

        // The value of a rejected put must never appear. A delete has no value to look for.
        let had_no_effect = outcome == Outcome::None;
        if had_no_effect && let Some(value) = value {
            self.shared.lock().record_rejected_write(self.client, self.replica_kind, key, value);
        }
        self.handle_error(error)
    }

    /// Adds an error to the trace, and checks that the error is temporary.
    fn handle_error(&self, error: &Error) -> CallStatus {
        let mut state = self.shared.lock();
        let text = format_args!("replica client {} receives: {error}", self.client);
        state.event_log.add(None, EventKind::Normal, text);

        // Faults justify only temporary errors, such as a timeout.
        if !is_temporary(error) {
            let details = format!("{} received an unexpected error: {error:?}", self.describe());
            state.record_violation(VALID_RESPONSE.broken(details));
        }
        match error.outcome() {
            Some(Outcome::Unknown) => CallStatus::Unknown,
            _ => CallStatus::Failed,
        }
    }

    /// Describes the call, for example `put volatile/k3 of replica client 2`.
    fn describe(&self) -> String {
        format!("{} of replica client {}", self.request.text(self.replica_kind), self.client)
    }

    /// Returns the client's session with the replica that sent the latest response.
    ///
    /// Returns None if the simulator does not know which replica that was.
    fn session_with_responding_replica(&self) -> Option<ReplicaSession> {
        let source = match &self.route {
            // A replica that loses its data gets a new id, which starts a new session.
            Route::Local { host_index } => {
                let replica_id = self.shared.lock().replica_id(*host_index, self.replica_kind)?;
                ReadSource::Replica(replica_id)
            }
            // A remote client stays with one replica for as long as its connection lasts.
            Route::Remote { endpoint, proxy, .. } => {
                ReadSource::Connection(proxy.last_connection(*endpoint)?)
            }
        };
        Some(ReplicaSession { client: self.client, replica_kind: self.replica_kind, source })
    }

    /// Awaits a request to a replica, and fails the simulation if it overruns its timeout or times out early.
    async fn await_with_deadline_check<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        // Only `Timeout` means that the deadline has passed. A broken connection may fail earlier.
        let is_timeout = |error: &Error| error.kind() == ErrorKind::Timeout;

        // Register the deadline. The run fails if the response is overdue, or times out too early.
        match self.route {
            // A local request pauses and ends with its host, so its deadline depends on the host.
            Route::Local { host_index } => {
                let id = self.shared.lock().track_request_deadline(host_index, self.timeout);
                let result = request.await;
                let has_timed_out = result.as_ref().is_err_and(is_timeout);
                self.shared.lock().untrack_request_deadline(id, has_timed_out);
                result
            }
            Route::Remote { .. } => {
                let id = self.shared.lock().track_call_deadline(self.describe(), self.timeout);
                let result = request.await;
                let has_timed_out = result.as_ref().is_err_and(is_timeout);
                self.shared.lock().untrack_call_deadline(id, has_timed_out);
                result
            }
        }
    }
}
