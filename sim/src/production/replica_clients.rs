//! Runs the clients of the CRDT replicas. Each client performs the operations of
//! [`crate::replica_workload`], one call at a time.
//!
//! *Local* clients call the node of a host from within its process, and now and then switch to
//! another host. *Remote* clients use the library's [`Client`] in processes of their own, and stay
//! with a node as long as their connection lasts.

use std::ops::Range;
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::client::Client;
use plimsoll::cluster::ClusterAccess;
use plimsoll::gossip::ReplicaKind;

use super::event_log::EventKind;
use super::hosts::HostRole;
use super::proxy::{
    Endpoint, FIRST_REPLICA_CLIENT, LOCAL_REPLICA_CLIENTS, Proxy, replica_client_index,
};
use super::remote_clients::{CLIENT_START_MS, TIMEOUT_MIN_MS, client_options, draw_burst_pause};
use super::replica_calls::{CallStatus, ReplicaCall, Route};
use super::runtime::{create_process, now_us, spawn_in};
use super::state::SharedState;
use crate::replica_workload::requests::{Change, Operation, ReplicaRequest, unique_value};
use crate::rng::Rng;
use crate::scenario::Plan;

/// Number of simulated CRDT clients that connect to the nodes over the network.
const REMOTE_REPLICA_CLIENTS: u8 = 2;
const REMOTE_CLIENT_ENDPOINTS: Range<Endpoint> =
    FIRST_REPLICA_CLIENT..FIRST_REPLICA_CLIENT + REMOTE_REPLICA_CLIENTS;
/// Index of the extra client that checks, at the end of a run, that every replica accepts writes.
const TEST_WRITE_CLIENT: u8 = LOCAL_REPLICA_CLIENTS + REMOTE_REPLICA_CLIENTS;
/// Timeout of a test write. At the end of a simulation, test writes check that each CRDT replica
/// has recovered from the faults.
const TEST_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a call that waits until its client has left a silent node, in milliseconds.
const PATIENT_TIMEOUT_MS: u64 = 7_000;
/// Arbitrary constant that is mixed into the simulation's seed to get a seed for each CRDT client.
const SEED_SALT: u64 = 0x7772_6974_6572;
/// Delay between the start of one client and the next, in milliseconds.
const START_STAGGER_MS: u64 = 41;
/// Probability, per million, that a client switches to another host after a successful call.
const SWITCH_CHANCE_AFTER_SUCCESS: u32 = 20_000;
/// Probability, per million, that a client switches to another host after a failed call.
const SWITCH_CHANCE_AFTER_FAILURE: u32 = 300_000;

/// Simulated client of the CRDT replicas.
struct ReplicaClient {
    shared: SharedState,
    index: u8,
    route: Route,
    rng: Rng,
}

impl SharedState {
    /// Starts the simulated clients of the CRDT replicas.
    pub fn start_replica_clients(&self, proxy: &Proxy, seed: u64) {
        let host_count = self.lock().host_count();

        // Local clients call a host's node directly. They share one process that never crashes.
        let client_process = self.lock().client_process;
        for index in 0..LOCAL_REPLICA_CLIENTS {
            let route = Route::Local { host_index: index % host_count };
            spawn_in(client_process, ReplicaClient::new(self.clone(), index, route, seed).run());
        }

        // Each remote client has its own process and network endpoint, and connects via the proxy.
        for endpoint in REMOTE_CLIENT_ENDPOINTS {
            let index = replica_client_index(endpoint);
            let process = create_process(&format!("replica client {index}"), endpoint);
            self.lock().remote_clients.push((endpoint, process));

            let access = ClusterAccess::Client(Client::new(client_options(endpoint, host_count)));
            let route = Route::Remote { endpoint, access, proxy: proxy.clone() };
            spawn_in(process, ReplicaClient::new(self.clone(), index, route, seed).run());
        }
    }

    /// Writes a value to the volatile or durable replica of a host. Returns true if the replica
    /// accepts the write.
    pub async fn try_replica_write(&self, host_index: u8, replica_kind: ReplicaKind) -> bool {
        self.try_padded_write(host_index, replica_kind, 0).await
    }

    /// Like [`Self::try_replica_write`], with a value of about the given size.
    pub async fn try_padded_write(
        &self,
        host_index: u8,
        replica_kind: ReplicaKind,
        padding_bytes: usize,
    ) -> bool {
        // Put a value under the replica's first key. The call's number makes the value unique.
        let key = self.lock().replica_workload.keys(replica_kind)[0].clone();
        let number = self.lock().begin_replica_call();
        let value = unique_value(number, padding_bytes);
        let call = ReplicaCall {
            shared: self.clone(),
            operation: Operation { number, client_index: TEST_WRITE_CLIENT, replica_kind },
            route: Route::Local { host_index },
            request: ReplicaRequest::Write { key, change: Change::Put { value, ttl: None } },
            page_size: 1, // Only a list request uses this.
            timeout: TEST_WRITE_TIMEOUT,
        };
        call.perform().await == CallStatus::Succeeded
    }
}

impl ReplicaClient {
    fn new(shared: SharedState, index: u8, route: Route, run_seed: u64) -> Self {
        let rng = Rng::for_purpose(run_seed ^ SEED_SALT, u64::from(index));
        Self { shared, index, route, rng }
    }

    /// Runs this simulated client, which sends bursts of requests to the CRDT replicas.
    async fn run(mut self) {
        let Plan { burst_max, burst_period_ms, .. } = self.shared.lock().plan;

        // Stagger the clients, so that they don't all start at the same moment.
        let start_ms = CLIENT_START_MS + u64::from(self.index) * START_STAGGER_MS;
        sleep(Duration::from_millis(start_ms)).await;

        // Make bursts of calls, with pauses in between. Near the end of the run, the simulator
        // repairs all faults. We must stop then, so that the replicas can converge.
        while !self.shared.lock().are_faults_repaired {
            let call_count = self.rng.between(1, burst_max);
            for _ in 0..call_count {
                let status = self.generate_call().perform().await;
                self.maybe_switch_host(status);
            }
            sleep(draw_burst_pause(&mut self.rng, burst_period_ms)).await;
        }
    }

    /// Sometimes moves this client to a random host, especially after a failure.
    fn maybe_switch_host(&mut self, last_call: CallStatus) {
        let switch_chance = match last_call {
            CallStatus::Succeeded => SWITCH_CHANCE_AFTER_SUCCESS,
            CallStatus::Failed | CallStatus::Unknown => SWITCH_CHANCE_AFTER_FAILURE,
        };
        let should_switch = self.rng.chance(switch_chance);

        // Only a local client has a host to switch. A remote client chooses its node by itself.
        if should_switch && let Route::Local { host_index } = &mut self.route {
            let state = self.shared.lock();
            let used_hosts = state.hosts.iter().filter(|host| host.role != HostRole::Spare);
            let candidates: Vec<u8> = used_hosts.map(|host| host.index).collect();
            *host_index = self.rng.pick(&candidates);
        }
    }

    /// Generates a random put, delete, get or list, and adds it to the trace.
    fn generate_call(&mut self) -> ReplicaCall {
        let state = &mut *self.shared.lock();
        let number = state.begin_replica_call();
        let (replica_kind, request) =
            state.replica_workload.draw_request(&state.plan, now_us(), number, &mut self.rng);
        let description = request.text(replica_kind);
        let text = format_args!("replica client {} calls {description}", self.index);
        state.event_log.add_client_event(EventKind::Normal, text);

        // Some calls time out during a fault. Others outlast the timeouts of their connection.
        let timeout_ms = match self.rng.below(5) {
            0 if matches!(self.route, Route::Remote { .. }) => PATIENT_TIMEOUT_MS,
            quarters => state.client_timeout_ms() * quarters / 4,
        };

        // In case the request is a list, choose how many keys it fetches per page.
        let page_size = self.rng.between(1, state.plan.keys);
        ReplicaCall {
            shared: self.shared.clone(),
            operation: Operation { number, client_index: self.index, replica_kind },
            route: self.route.clone(),
            request,
            page_size: usize::try_from(page_size).expect("a run has few keys"),
            timeout: Duration::from_millis(timeout_ms.max(TIMEOUT_MIN_MS)),
        }
    }
}
