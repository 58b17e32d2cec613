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

use super::deadlines::DeadlineId;
use super::event_log::EventKind;
use super::proxy::{Endpoint, Proxy};
use super::remote_clients::{VALID_RESPONSE, is_temporary};
use super::replica_checker::{ReadSource, ReplicaSession};
use super::state::{REFUSAL_DELAY, SharedState, spawn_in};
use crate::world::replicas::requests::ReplicaRequest;

const NO_KEY_FILTER: Option<fn(&str) -> bool> = None;

/// One put, delete, get or list that a simulated client performs on a CRDT replica.
pub(super) struct ReplicaCall {
    pub shared: SharedState,
    pub client: u8,
    pub route: Route,
    pub replica_kind: ReplicaKind,
    pub request: ReplicaRequest,
    /// All keys that can exist in the replica. The result of a list request is checked against
    /// them.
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
    /// Performs this put, delete, get or list on a CRDT replica, and checks the response. Also
    /// updates the simulation's statistics.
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

    /// Sends this client request directly to the node on the given host, without using the network.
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
        // Remember which TTL we asked for, so that the put's expiry time can be checked later. Each
        // put writes a unique value, so the value identifies the put.
        self.shared.lock().record_requested_ttl(value, ttl);

        let request = replicas.put(key.clone(), value.clone(), ttl, self.timeout);
        match self.await_and_check_timing(request).await {
            Ok(response) => self.check_successful_write(key, Some(value), response),
            Err(error) => self.check_write_error(key, Some(value), &error),
        }
    }

    async fn delete(&self, replicas: &Replicas, key: &QualifiedKey) -> CallStatus {
        let no_value = None;
        let request = replicas.delete(key.clone(), self.timeout);
        match self.await_and_check_timing(request).await {
            Ok(response) => self.check_successful_write(key, no_value, response),
            Err(error) => self.check_write_error(key, no_value, &error),
        }
    }

    async fn get(&self, replicas: &Replicas, key: &QualifiedKey) -> CallStatus {
        let request = replicas.get(key.clone(), self.timeout);
        let value = match self.await_and_check_timing(request).await {
            Ok(value) => value,
            Err(error) => return self.check_error(&error),
        };

        // Check that the value is no older than what this client has seen on the same replica.
        if let Some(session) = self.session_if_replica_is_known() {
            self.shared.lock().check_read_response(session, key, value.as_ref());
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

            // We list the keys only to check them, which requires knowing the replica that
            // responded. If we don't know it, we stop early.
            let Some(session) = self.session_if_replica_is_known() else {
                return CallStatus::Succeeded;
            };
            self.check_page(session, &start_after, &page);

            // The next page, if there is one, starts after the last key of this page.
            match page.items.last() {
                Some((last_key, _)) if page.has_more => start_after = last_key.key().to_owned(),
                _ => return CallStatus::Succeeded,
            }
        }
    }

    /// Checks one page of a key listing. The keys must be sorted, and each key in the page's range
    /// must be listed or omitted as a read of that key would allow.
    fn check_page(&self, session: ReplicaSession, start_after: &str, page: &KeyPage<VisibleValue>) {
        // The keys of a page must be in strictly ascending order.
        let mut state = self.shared.lock();
        let is_sorted = page.items.is_sorted_by(|(key, _), (next_key, _)| key < next_key);
        if !is_sorted {
            let details = format!("replica client {} received a page without order", self.client);
            state.record_violation(VALID_RESPONSE.broken(details));
        }

        // A page is like a read of every key in its range. It has either listed the key's value,
        // or has reported the key as absent by leaving it out. Check each of these reads.
        for key in &self.keys {
            if is_in_page_range(key.key(), start_after, page) {
                let item = page.items.iter().find(|(listed_key, _)| listed_key == key);
                let listed_value = item.map(|(_, value)| value);
                state.check_read_response(session, key, listed_value);
            }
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
        if let Some(session) = self.session_if_replica_is_known() {
            let mut state = self.shared.lock();
            state.check_write_response(session.replica_kind, key, value, response);

            // This client's later reads from the same replica must return nothing older.
            state.record_seen_write(session, key, response.stamp);
        }
        CallStatus::Succeeded
    }

    /// Checks the error of a failed put or delete.
    fn check_write_error(
        &self,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        error: &Error,
    ) -> CallStatus {
        // It is an invariant that the error states whether the write may have taken effect.
        let Some(outcome) = error.outcome() else {
            let details =
                format!("the error of a failed write to {key:?} lacks its outcome: {error:?}");
            self.shared.lock().record_violation(VALID_RESPONSE.broken(details));
            return self.check_error(error);
        };

        // Remember the value of a put that had no effect, to check later that no replica has it.
        if had_no_effect(outcome)
            && let Some(value) = value
        {
            self.shared.lock().record_rejected_write(self.client, self.replica_kind, key, value);
        }
        self.check_error(error)
    }

    /// Logs the error of a failed request. Fails the simulation unless the error is temporary.
    fn check_error(&self, error: &Error) -> CallStatus {
        let mut state = self.shared.lock();
        let text = format_args!("replica client {} receives: {error}", self.client);
        state.event_log.add_client_event(EventKind::Normal, text);

        // The faults that we inject can cause temporary errors, such as a timeout. Any other error
        // is a bug, so we report it as a violation of the invariant that responses are valid.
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
        format!("{} of replica client {}", self.request.text(self.replica_kind), self.client)
    }

    /// Returns the client's current session, which lasts as long as the client uses the same
    /// replica.
    ///
    /// Returns None if the simulator does not know which replica sent the latest response.
    fn session_if_replica_is_known(&self) -> Option<ReplicaSession> {
        // A session lasts for as long as a client keeps using the same replica. So we have to
        // identify the replica that the client uses now, and return None if we can't.
        let source = match &self.route {
            // A local client uses the replica of its host. If that replica loses its data, it gets
            // a new id, and so counts as another replica.
            Route::Local { host_index } => {
                let replica_id = self.shared.lock().replica_id(*host_index, self.replica_kind)?;
                ReadSource::Replica(replica_id)
            }
            // A remote client chooses a replica by itself, but one connection always leads to the
            // same replica. So the client's latest connection stands in for the replica.
            Route::Remote { endpoint, proxy, .. } => {
                ReadSource::Connection(proxy.last_connection(*endpoint)?)
            }
        };
        Some(ReplicaSession { client: self.client, replica_kind: self.replica_kind, source })
    }

    /// Awaits a request, and checks that it respects its timeout.
    ///
    /// The simulation fails if the request ends long after its deadline, or times out before it.
    async fn await_and_check_timing<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        // The request must enforce its own timeout. We register its deadline with the simulator,
        // which fails the run if the request is still pending long after the deadline.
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
            Route::Remote { .. } => state.track_call_deadline(self.describe(), timeout),
        }
    }
}

/// Returns true if `key` lies in the key range that one page of a listing covers.
fn is_in_page_range(key: &str, start_after: &str, page: &KeyPage<VisibleValue>) -> bool {
    if key <= start_after {
        return false;
    }

    // The final page covers all remaining keys. Any other page ends at its last item.
    let is_final_page = !page.has_more;
    is_final_page || page.items.last().is_some_and(|(last_key, _)| key <= last_key.key())
}

/// Returns true if the outcome of a failed write says that the write certainly had no effect.
const fn had_no_effect(outcome: Outcome) -> bool {
    matches!(outcome, Outcome::None)
}
