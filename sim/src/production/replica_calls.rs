//! Performs one call of a simulated client to a CRDT replica, and checks the response at once.
//!
//! A *call* is a put, delete, get or list. A list sends one *request* for each page; the other
//! calls send one request. A response is checked only if it is known which replica has sent it.

use std::time::Duration;

use madsim::time::sleep;
use plimsoll::cluster::{ClusterAccess, Replicas};
use plimsoll::crdt::VisibleValue;
use plimsoll::entry::ListQuery;
use plimsoll::error::{Error, ErrorKind, Outcome};
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{KeyPage, QualifiedKey};
use plimsoll::protocol::ReplicaWriteResult;
use plimsoll::value::Encoded;
use tokio::sync::oneshot;

use super::deadlines::DeadlineId;
use super::durability::DURABILITY_CHECK_PERIOD;
use super::event_log::EventKind;
use super::proxy::{Endpoint, Proxy};
use super::remote_clients::is_temporary;
use super::runtime::spawn_in;
use super::state::{REFUSAL_DELAY, SharedState};
use crate::promises::VALID_RESPONSE;
use crate::replica_workload::ReadSource;
use crate::replica_workload::requests::{Change, Operation, ReplicaRequest};

const NO_KEY_FILTER: Option<fn(&str) -> bool> = None;

/// One put, delete, get or list that a simulated client performs on a CRDT replica.
pub(super) struct ReplicaCall {
    pub shared: SharedState,
    pub operation: Operation,
    pub route: Route,
    pub request: ReplicaRequest,
    /// Largest number of keys on a page of a list operation.
    pub page_size: usize,
    pub timeout: Duration,
}

/// How a client reaches a replica: within the node's process, or over the network.
#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "a run has few clients")]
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
    /// Performs this put, delete, get or list on a CRDT replica, and checks the response.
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

    /// Executes this call directly on the node of the given host, without using the network.
    async fn execute_on_host(self, host_index: u8) -> CallStatus {
        let process = self.shared.lock().host(host_index).process;
        let node = self.shared.lock().host(host_index).node_handle.clone();
        let Some(node) = node else {
            // No node runs on the host, which refuses the connection.
            sleep(REFUSAL_DELAY).await;
            return CallStatus::Failed;
        };

        // Run the call as a task in the host's simulated process, so that a crash of the host
        // aborts the call. The task sends the status back to us, if we are still waiting.
        let (status_sender, status_receiver) = oneshot::channel();
        spawn_in(process, async move {
            let status = self.execute(ClusterAccess::Node(node)).await;
            let _ = status_sender.send(status);
        });

        // If the host crashes, we receive no status, and can't know whether the call took effect.
        status_receiver.await.unwrap_or(CallStatus::Unknown)
    }

    /// Sends this put, delete, get or list to a CRDT replica, and checks the response.
    async fn execute(self, access: ClusterAccess) -> CallStatus {
        let replica_kind = self.operation.replica_kind;

        // All keys of a replica are in the same keyspace, so take its name from any of them.
        let any_key = self.shared.lock().replica_workload.keys(replica_kind)[0].clone();
        let keyspace = Keyspace::new(any_key.keyspace()).expect("the keyspace name is valid");
        let replicas = Replicas::new(access, replica_kind, keyspace);
        match &self.request {
            ReplicaRequest::Write { key, change } => self.write(&replicas, key, change).await,
            ReplicaRequest::Get { key } => self.get(&replicas, key).await,
            ReplicaRequest::List => self.list(&replicas).await,
        }
    }

    async fn write(&self, replicas: &Replicas, key: &QualifiedKey, change: &Change) -> CallStatus {
        let request = async {
            match change.clone() {
                Change::Put { value, ttl } => {
                    replicas.put(key.clone(), value, ttl, self.timeout).await
                }
                Change::Delete => replicas.delete(key.clone(), self.timeout).await,
            }
        };
        match self.await_and_check_timing(request).await {
            Ok(response) => self.check_successful_write(key, change.value(), response),
            Err(error) => self.check_write_error(key, change.value(), &error),
        }
    }

    async fn get(&self, replicas: &Replicas, key: &QualifiedKey) -> CallStatus {
        let request = replicas.get(key.clone(), self.timeout);
        let value = match self.await_and_check_timing(request).await {
            Ok(value) => value,
            Err(error) => return self.check_error(&error),
        };

        // Check that the value is no older than what this client has seen on the same replica.
        if let Some(source) = self.responding_replica() {
            self.shared.lock().check_replica_read(self.operation, source, key, value.as_ref());
        }
        CallStatus::Succeeded
    }

    /// Lists all keys, page by page, and checks each page.
    async fn list(&self, replicas: &Replicas) -> CallStatus {
        let mut start_after = String::new();
        loop {
            let query = ListQuery::new().after(start_after.as_str()).limit(self.page_size);
            let request = replicas.page(&query, NO_KEY_FILTER, self.timeout);
            let page = match self.await_and_check_timing(request).await {
                Ok(page) => page,
                Err(error) => return self.check_error(&error),
            };

            // Checking a page requires knowing which replica has sent it. If we don't, stop early.
            let Some(source) = self.responding_replica() else { return CallStatus::Succeeded };
            self.check_page(source, &start_after, &page);

            // The next page, if there is one, starts after the last key of this page.
            match page.items.last() {
                Some((last_key, _)) if page.has_more => start_after = last_key.key().to_owned(),
                _ => return CallStatus::Succeeded,
            }
        }
    }

    /// Checks a page of a key listing, as if the client had read each key in its range separately.
    fn check_page(&self, source: ReadSource, start_after: &str, page: &KeyPage<VisibleValue>) {
        let mut state = self.shared.lock();
        match state.replica_workload.split_page_into_reads(self.operation, start_after, page) {
            Ok(reads) => {
                for (key, value) in reads {
                    state.check_replica_read(self.operation, source, &key, value);
                }
            }
            Err(violation) => state.record_violation(violation),
        }
    }

    /// Checks that the response to a successful write matches what the replica has stored.
    ///
    /// A delete has no `value`.
    fn check_successful_write(
        &self,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        response: ReplicaWriteResult,
    ) -> CallStatus {
        let Some(source) = self.responding_replica() else { return CallStatus::Succeeded };

        // The response must have the timestamp and the expiry deadline that the replica has stored.
        let ReplicaWriteResult { stamp, deadline, .. } = response;
        let mut state = self.shared.lock();
        let write_log = state.replica_checker.write_log_mut(self.operation.replica_kind);
        let result = write_log.check_acknowledgement(key, value, (stamp, deadline));
        state.record_any_violation(result);

        if let Route::Local { host_index } = self.route
            && self.operation.replica_kind == ReplicaKind::Durable
            && self.operation.number.is_multiple_of(DURABILITY_CHECK_PERIOD)
        {
            state.check_replica_write_is_durable(host_index, key, stamp);
        }

        // This client's later reads from the same replica must return nothing older.
        state.replica_workload.record_seen_write(self.operation, source, key, stamp);
        CallStatus::Succeeded
    }

    /// Checks the error of a failed put or delete.
    fn check_write_error(
        &self,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        error: &Error,
    ) -> CallStatus {
        // The error must state the outcome: whether the write may have taken effect.
        if error.outcome().is_none() {
            let details =
                format!("the error of a failed write to {key:?} lacks its outcome: {error:?}");
            self.shared.lock().record_violation(VALID_RESPONSE.broken(details));
        }

        // Only a put can be checked further, because its unique value identifies it.
        let claims_no_effect = error.outcome() == Some(Outcome::None);
        if claims_no_effect && let Some(value) = value {
            self.check_put_had_no_effect(key, value);
        }
        self.check_error(error)
    }

    /// Checks that no replica has accepted a put for which the client has received a rejection.
    fn check_put_had_no_effect(&self, key: &QualifiedKey, value: &Encoded) {
        let Operation { client_index, replica_kind, .. } = self.operation;
        let state = &mut *self.shared.lock();
        let write_log = state.replica_checker.write_log(replica_kind);
        let time = state.event_log.next_time();
        let put_results = &mut state.replica_workload.put_results;
        let result = put_results.check_rejected(write_log, key, value, client_index, time);
        state.record_any_violation(result);
    }

    /// Logs the error of a failed request. Fails the simulation unless the error is temporary.
    fn check_error(&self, error: &Error) -> CallStatus {
        let mut state = self.shared.lock();
        let text = format_args!("replica client {} receives: {error}", self.operation.client_index);
        state.event_log.add_client_event(EventKind::Normal, text);

        // Faults cause only temporary errors, such as a timeout. Any other error is a bug.
        if !is_temporary(error) {
            let details = format!("{} received an unexpected error: {error:?}", self.describe());
            state.record_violation(VALID_RESPONSE.broken(details));
        }

        // A write may have taken effect despite the error, in which case its outcome is unknown.
        match error.outcome() {
            Some(Outcome::Unknown) => CallStatus::Unknown,
            _ => CallStatus::Failed,
        }
    }

    /// Describes this request and its client, for example "put volatile/k3 of replica client 2".
    fn describe(&self) -> String {
        let Operation { client_index, replica_kind, .. } = self.operation;
        format!("{} of replica client {client_index}", self.request.text(replica_kind))
    }

    /// Returns the replica that sent the latest response, or None if it is unknown.
    fn responding_replica(&self) -> Option<ReadSource> {
        match &self.route {
            // A replica is identified by its "author": the id under which it makes writes.
            Route::Local { host_index } => {
                let state = self.shared.lock();
                let write_log = state.replica_checker.write_log(self.operation.replica_kind);
                write_log.author_at(*host_index).map(ReadSource::Replica)
            }
            // A remote client chooses its node by itself, so only its connection is known.
            Route::Remote { endpoint, proxy, .. } => {
                proxy.last_connection(*endpoint).map(ReadSource::Connection)
            }
        }
    }

    /// Awaits a request, and checks that it respects its timeout.
    ///
    /// The simulation fails if the request ends long after its deadline, or times out before it.
    async fn await_and_check_timing<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        // The request must enforce its own timeout. The simulation fails if it is still pending
        // long after its deadline.
        let deadline_id = self.track_deadline(self.timeout);
        let result = request.await;

        // The request has ended. If it has timed out, check that it did not give up early. Other
        // errors, such as a broken connection, may come at any time.
        let has_timed_out = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Timeout);
        self.shared.lock().untrack_and_check_deadline(deadline_id, has_timed_out);
        result
    }

    /// Starts tracking the deadline of a request that is sent now.
    fn track_deadline(&self, timeout: Duration) -> DeadlineId {
        let mut state = self.shared.lock();
        match self.route {
            // A local request runs in the host's process. If a fault pauses that process, the
            // request can't time out, so its deadline has to take the host into account.
            Route::Local { host_index } => state.track_request_deadline(host_index, timeout),
            // A remote client has its own process, and must keep its deadline whatever hosts do.
            Route::Remote { .. } => state.deadlines.add_call(self.describe(), timeout),
        }
    }
}
