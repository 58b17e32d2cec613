//! Clients of the CRDT replicas. They put, delete, read and list a few keys in the volatile and in
//! the durable replicas, one call at a time.
//!
//! Some clients call the node of a host from within its process, and their calls end with the
//! process. Now and then they change to another host. The others use the `Client` of the library in
//! processes of their own, and stay with a node as long as their connection lasts. The operations
//! are generated as in `cargo sim`, and each response is checked at once.

use std::time::Duration;

use madsim::runtime::Handle;
use madsim::task::NodeId;
use madsim::time::sleep;
use plimsoll::cluster::{ClusterAccess, Replicas};
use plimsoll::crdt::VisibleValue;
use plimsoll::entry::ListQuery;
use plimsoll::error::{Error, ErrorKind, Outcome};
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{KeyPage, QualifiedKey};
use plimsoll::protocol::ReplicaWriteResult;
use plimsoll::raft::RequestId;
use plimsoll::value::Encoded;
use tokio::sync::oneshot;

use super::callers::{VALID_RESPONSE, is_temporary, new_client};
use super::hosts::HostRole;
use super::proxy::{FIRST_REPLICA_CLIENT, Proxy, REPLICA_CLIENTS_ON_HOSTS, ip_of};
use super::record::Relevance;
use super::replicas::{ReadSource, ReplicaSession};
use super::state::{REFUSAL_DELAY, SharedState, spawn_in};
use crate::crdt::requests::{ReplicaRequest, keys, value};
use crate::crdt::{SPACES, space_index};
use crate::rng::Rng;

/// Client of the CRDT replicas.
struct ReplicaClient {
    shared: SharedState,
    index: u8,
    location: Location,
    /// Keys that the client uses in the volatile and in the durable replicas.
    keys: [Vec<QualifiedKey>; 2],
    rng: Rng,
}

/// Location from which a client calls the replicas.
#[derive(Clone)]
enum Location {
    /// The client calls the node on this host from within the node's process.
    Host(u8),
    /// The client has a process of its own, and connects to the nodes over the network.
    Remote { endpoint: u8, access: ClusterAccess, proxy: Proxy },
}

/// Operation of a client, with everything that is necessary to perform and check it.
struct ReplicaCall {
    shared: SharedState,
    client: u8,
    location: Location,
    space: ReplicaKind,
    request: ReplicaRequest,
    /// All keys that a list operation may return.
    keys: Vec<QualifiedKey>,
    /// Largest number of keys on a page of a list operation.
    page_max: usize,
    timeout: Duration,
}

/// Result of a call.
#[derive(Clone, Copy)]
struct CallEnd {
    has_succeeded: bool,
    /// True if the client knows whether the operation took effect.
    is_outcome_known: bool,
}

impl SharedState {
    /// Starts all clients of the replicas.
    pub fn start_replica_clients(&self, proxy: &Proxy, seed: u64) {
        // These simulated clients write to the CRDT replicas of the hosts and read from them, while
        // faults disturb the cluster.
        let plan = self.lock().plan.clone();
        let host_count = u8::try_from(self.lock().hosts.len()).expect("few hosts");
        for index in 0..REPLICA_CLIENTS_ON_HOSTS + REMOTE_REPLICA_CLIENTS {
            // Remote clients connect to the nodes over the network. The others call the node of a
            // host directly.
            let is_remote = index >= REPLICA_CLIENTS_ON_HOSTS;
            let (process, location) = if is_remote {
                self.create_remote_location(index, host_count, proxy)
            } else {
                // The client itself runs in a process that no fault ends. Only its calls run in the
                // process of the node, and end with it.
                (self.lock().client_process, Location::Host(index % host_count))
            };
            let client = ReplicaClient {
                shared: self.clone(),
                index,
                location,
                keys: keys(&plan),
                rng: Rng::of(seed ^ REPLICA_CLIENTS, u64::from(index)),
            };
            spawn_in(process, client.run());
        }
    }

    /// Creates a process for a remote client of the replicas, and its access to the cluster.
    fn create_remote_location(
        &self,
        index: u8,
        host_count: u8,
        proxy: &Proxy,
    ) -> (NodeId, Location) {
        // An endpoint is the number of a host or remote client in the network, and determines its
        // IP address. The clients on hosts have the lowest indexes and need no endpoint.
        let remote_index = index - REPLICA_CLIENTS_ON_HOSTS;
        let endpoint = FIRST_REPLICA_CLIENT + remote_index;
        let process_name = format!("w{index}");
        let handle = Handle::current();
        let node = handle.create_node().name(process_name).ip(ip_of(endpoint)).build();
        let process = node.id();

        // Network faults choose their targets from this list.
        self.lock().remote_clients.push((endpoint, process));
        let access = ClusterAccess::Client(new_client(endpoint, host_count, None));
        (process, Location::Remote { endpoint, access, proxy: proxy.clone() })
    }

    /// Tries to write a value from within the process of a host. Returns true if the replica has
    /// accepted it.
    pub async fn try_replica_write(&self, host_index: u8, space: ReplicaKind) -> bool {
        // At the end of a run, every replica must accept writes again. This call is recorded and
        // checked like those of the simulated clients.
        let call = {
            let mut state = self.lock();
            let number = state.begin_replica_call();
            let keys = keys(&state.plan)[space_index(space)].clone();
            let request =
                ReplicaRequest::Put { key: keys[0].clone(), value: value(number, 0), ttl: None };
            ReplicaCall {
                shared: self.clone(),
                client: FINAL_CHECK_CLIENT,
                location: Location::Host(host_index),
                space,
                request,
                keys,
                page_max: 1,
                timeout: FINAL_CHECK_TIMEOUT,
            }
        };
        self.perform_replica_call(call).await
    }

    /// Performs a client's call to a CRDT replica: directly if the client runs in the process of
    /// the node, otherwise over the network. Returns true if the call succeeded.
    async fn perform_replica_call(&self, call: ReplicaCall) -> bool {
        let result = match call.location.clone() {
            Location::Remote { access, .. } => call.perform(access).await,
            Location::Host(host_index) => self.perform_on_host(call, host_index).await,
        };
        self.lock().end_replica_call(result.is_outcome_known);
        result.has_succeeded
    }

    /// Performs a call in the process of a node.
    async fn perform_on_host(&self, call: ReplicaCall, host_index: u8) -> CallEnd {
        // This client calls the node directly, without a network in between. The call therefore
        // ends if a simulated fault ends the process of the node.
        let (process, handle) = {
            let state = self.lock();
            let host = &state.hosts[usize::from(host_index)];
            (host.process, host.handle.clone())
        };
        let Some(handle) = handle else {
            // No node runs on the host, which refuses the connection.
            sleep(REFUSAL_DELAY).await;
            return CallEnd { has_succeeded: false, is_outcome_known: true };
        };

        let (result_sender, result_receiver) = oneshot::channel();
        spawn_in(process, async move {
            // The client waits for this result without a timeout.
            let _ = result_sender.send(call.perform(ClusterAccess::Node(handle)).await);
        });

        // If the process ends during the call, there is no result, and a write may have taken
        // effect.
        let no_result = CallEnd { has_succeeded: false, is_outcome_known: false };
        result_receiver.await.unwrap_or(no_result)
    }
}

impl ReplicaClient {
    /// Makes several calls, pauses, and repeats this until the faults of the run are repaired.
    async fn run(mut self) {
        // This simulated client works in bursts: it makes several calls one after the other, and
        // then waits for 50 % to 150 % of the average time between two bursts.
        let (burst_max, period_ms) = {
            let plan = &self.shared.lock().plan;
            (plan.burst_max, plan.burst_period_ms)
        };
        let first_burst_ms = FIRST_BURST_MS + u64::from(self.index) * TIME_BETWEEN_CLIENTS_MS;
        sleep(Duration::from_millis(first_burst_ms)).await;
        while !self.shared.lock().is_healed {
            for _ in 0..self.rng.between(1, burst_max) {
                let call = self.next_call();
                let has_succeeded = self.shared.perform_replica_call(call).await;

                // Clients rarely leave a host that works, and often one that does not.
                let changes_per_million =
                    if has_succeeded { CHANGES_AFTER_SUCCESS } else { CHANGES_AFTER_FAILURE };
                if self.rng.chance(changes_per_million) {
                    self.change_host();
                }
            }
            let wait_ms = self.rng.between(period_ms / 2, period_ms * 3 / 2);
            sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// Moves the client to a random host. Does nothing if the client is remote.
    fn change_host(&mut self) {
        let Location::Host(current) = &mut self.location else { return };
        let state = self.shared.lock();
        let used = state.hosts.iter().filter(|host| host.role != HostRole::Spare);
        let used: Vec<u8> = used.map(|host| host.index).collect();
        *current = self.rng.pick(&used);
    }

    /// Generates and records the next call.
    fn next_call(&mut self) -> ReplicaCall {
        // Each host has a volatile and a durable CRDT replica. The simulated client chooses one of
        // them, one of a few keys, and a random operation.
        let space = self.rng.pick(&SPACES);
        let keys = self.keys[space_index(space)].clone();
        let key_count = keys.len() as u64;
        let key = keys[usize::try_from(self.rng.below(key_count)).expect("few")].clone();
        let mut state = self.shared.lock();
        let number = state.begin_replica_call();
        let request = ReplicaRequest::random(&state.plan, key, number, &mut self.rng);

        let request_text = request.text(space);
        let text = format_args!("replica client {} calls {request_text}", self.index);
        state.event_log.add(None, Relevance::Normal, text);

        // Calls have different timeouts, so that some of them expire in the middle of a fault.
        let timeout_ms = state.plan.patience_ms * self.rng.between(1, 4) / 4;
        let page_max = usize::try_from(self.rng.between(1, key_count)).expect("few");
        ReplicaCall {
            shared: self.shared.clone(),
            client: self.index,
            location: self.location.clone(),
            space,
            request,
            keys,
            page_max,
            timeout: Duration::from_millis(timeout_ms.max(TIMEOUT_MIN_MS)),
        }
    }
}

impl ReplicaCall {
    /// Performs the operation through this access to a node, and checks the response.
    async fn perform(self, access: ClusterAccess) -> CallEnd {
        // A simulated client uses the library's interface to the CRDT replicas. Each request is
        // registered before and after, because the run fails if one lasts much longer than its
        // timeout.
        let keyspace = Keyspace::new(self.keys[0].keyspace()).expect("a valid name");
        let replicas = Replicas::new(access, self.space, keyspace);
        match &self.request {
            ReplicaRequest::Put { key, value, ttl } => {
                // With the time to live, the checks can calculate when the value must expire.
                self.shared.lock().expect_ttl(value, *ttl);
                let request = self.begin_request();
                let result = replicas.put(key.clone(), value.clone(), *ttl, self.timeout).await;
                self.end_request(request, result.as_ref().err());
                self.handle_write_result(key, Some(value), result)
            }
            ReplicaRequest::Delete { key } => {
                let request = self.begin_request();
                let result = replicas.delete(key.clone(), self.timeout).await;
                self.end_request(request, result.as_ref().err());
                self.handle_write_result(key, None, result)
            }
            ReplicaRequest::Get { key } => {
                let request = self.begin_request();
                let result = replicas.get(key.clone(), self.timeout).await;
                self.end_request(request, result.as_ref().err());
                self.handle_read_result(key, result)
            }
            ReplicaRequest::List => self.list(&replicas).await,
        }
    }

    /// Lists all keys, page by page, and checks each page.
    async fn list(&self, replicas: &Replicas) -> CallEnd {
        // Each page begins after the last key of the previous one.
        let mut after = String::new();
        loop {
            let query = ListQuery::new().after(after.as_str()).limit(self.page_max);
            let request = self.begin_request();
            let result = replicas.page(&query, None::<fn(&str) -> bool>, self.timeout).await;
            self.end_request(request, result.as_ref().err());
            let page = match result {
                Ok(page) => page,
                Err(error) => return self.handle_error(&error),
            };

            // Without a session, it is unknown which replica has responded, and the page cannot be
            // checked.
            let Some(session) = self.session() else { return SUCCESS };
            self.check_page(session, &after, &page);
            match page.items.last() {
                Some((last_key, _)) if page.has_more => after = last_key.key().to_owned(),
                _ => return SUCCESS,
            }
        }
    }

    /// Checks a page of a listing that begins after the key `after`.
    fn check_page(&self, session: ReplicaSession, after: &str, page: &KeyPage<VisibleValue>) {
        // A simulated client lists the keys of a replica page by page.
        let mut state = self.shared.lock();
        if !page.items.is_sorted_by(|one, other| one.0 < other.0) {
            let details = format!("replica client {} received a page without order", self.client);
            state.record_violation(VALID_RESPONSE.broken(details));
        }

        // If more pages follow, this one covers only the keys up to its last item.
        let last_key = page.items.last().map(|(key, _)| key.key());
        for key in &self.keys {
            let is_before_page = key.key() <= after;
            let is_after_page = page.has_more && last_key.is_none_or(|last| key.key() > last);
            if is_before_page || is_after_page {
                continue;
            }

            // The replica must not have a key of this range that the page lacks.
            let item = page.items.iter().find(|(listed, _)| listed == key);
            state.check_read_response(session, key, item.map(|(_, shown)| shown));
        }
    }

    /// Checks the response to a read.
    fn handle_read_result(
        &self,
        key: &QualifiedKey,
        result: Result<Option<VisibleValue>, Error>,
    ) -> CallEnd {
        // The checks compare the value with all recorded writes. This needs the session: it says
        // which replica has responded, and what the client has already seen there.
        match result {
            Ok(shown) => {
                if let Some(session) = self.session() {
                    self.shared.lock().check_read_response(session, key, shown.as_ref());
                }
                SUCCESS
            }
            Err(error) => self.handle_error(&error),
        }
    }

    /// Checks the response to a write. `value` is None for a delete.
    fn handle_write_result(
        &self,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        result: Result<ReplicaWriteResult, Error>,
    ) -> CallEnd {
        // The checks compare the response with the write that the replica has recorded. This needs
        // the session: it says which replica has responded.
        let error = match result {
            Ok(stamped) => {
                if let Some(session) = self.session() {
                    self.shared.lock().check_write_response(session, key, value, stamped);
                }
                return SUCCESS;
            }
            Err(error) => error,
        };

        // The error must say whether the write can still take effect.
        match error.outcome() {
            // It cannot, so the value must never appear. Deletes are not checked, because they have
            // no value to look for.
            Some(Outcome::None) => {
                if let Some(value) = value {
                    let mut state = self.shared.lock();
                    state.record_rejected_write(self.client, self.space, key, value);
                }
            }
            Some(Outcome::Unknown) => {}
            None => {
                let details =
                    format!("the error of a failed write to {key:?} lacks its outcome: {error:?}");
                self.shared.lock().record_violation(VALID_RESPONSE.broken(details));
            }
        }
        self.handle_error(&error)
    }

    /// Records an error, and checks that it is temporary.
    fn handle_error(&self, error: &Error) -> CallEnd {
        // Faults of the run justify temporary errors, such as a timeout, but no others.
        let mut state = self.shared.lock();
        let text = format_args!("replica client {} receives: {error}", self.client);
        state.event_log.add(None, Relevance::Normal, text);
        if !is_temporary(error) {
            let details = format!("{} received an unexpected error: {error:?}", self.describe());
            state.record_violation(VALID_RESPONSE.broken(details));
        }
        let is_outcome_known = error.outcome() != Some(Outcome::Unknown);
        CallEnd { has_succeeded: false, is_outcome_known }
    }

    /// Describes the call, for example `put volatile/k3 of replica client 2`.
    fn describe(&self) -> String {
        format!("{} of replica client {}", self.request.text(self.space), self.client)
    }

    /// Returns the session of the client with the replica that has just served the call. Within a
    /// session, the client must never read an older state than before.
    ///
    /// Returns None if the replica is unknown, so that the response cannot be checked.
    fn session(&self) -> Option<ReplicaSession> {
        // A new session begins when the client reads from another replica, or when the replica has
        // lost data. A replica that has lost data makes its writes under a new author. A remote
        // client stays with one replica until its connection ends.
        let source = match &self.location {
            Location::Host(host_index) => {
                let author = self.shared.lock().replica_author(*host_index, self.space)?;
                ReadSource::Replica(author)
            }
            Location::Remote { endpoint, proxy, .. } => {
                ReadSource::Connection(proxy.last_connection(*endpoint)?)
            }
        };
        Some(ReplicaSession { client: self.client, space: self.space, source })
    }

    /// Registers a request of the call, and returns the number of the request. The run fails if the
    /// request lasts much longer than its timeout.
    fn begin_request(&self) -> u64 {
        let mut state = self.shared.lock();
        match self.location {
            Location::Host(host_index) => state.begin_request(host_index, self.timeout).0,
            Location::Remote { .. } => state.begin_call(self.describe(), self.timeout),
        }
    }

    /// Records that a request of the call has ended. `error` is None if it succeeded.
    fn end_request(&self, number: u64, error: Option<&Error>) {
        // The client sends a write to a replica only once, so a broken connection ends the call
        // early. Only an error of this kind means that the client has waited until the deadline.
        let has_timed_out = error.is_some_and(|error| error.kind() == ErrorKind::Timeout);
        let mut state = self.shared.lock();
        match self.location {
            Location::Host(_) => state.end_request(RequestId(number), has_timed_out),
            Location::Remote { .. } => state.end_call(number, has_timed_out),
        }
    }
}

/// Result of a successful call.
const SUCCESS: CallEnd = CallEnd { has_succeeded: true, is_outcome_known: true };
/// Number of clients of the replicas that have a process of their own.
const REMOTE_REPLICA_CLIENTS: u8 = 2;
/// Index of an additional client, which writes to each replica at the end of the run. All other
/// clients have lower indexes.
const FINAL_CHECK_CLIENT: u8 = REPLICA_CLIENTS_ON_HOSTS + REMOTE_REPLICA_CLIENTS;
/// Timeout of a write at the end of the run.
const FINAL_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Number that makes the random choices of the replicas' clients independent of all others in the
/// run.
const REPLICA_CLIENTS: u64 = 0x7772_6974_6572;
/// Simulated time at which the first client makes its first calls, in milliseconds. Each client
/// makes several calls in a row (a *burst*), and then pauses.
const FIRST_BURST_MS: u64 = 1_500;
/// Time by which each client makes its first calls later than the previous client, in milliseconds.
const TIME_BETWEEN_CLIENTS_MS: u64 = 41;
/// Shortest timeout of a call, in milliseconds.
const TIMEOUT_MIN_MS: u64 = 500;
/// Probability, per million, that a client moves to another host after a successful call.
const CHANGES_AFTER_SUCCESS: u32 = 20_000;
/// Probability, per million, that a client moves to another host after a failed call.
const CHANGES_AFTER_FAILURE: u32 = 300_000;
