//! Machines with production nodes, as an operator and the clients see them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::runtime::Handle;
use madsim::task::NodeId as ProcessId;
use madsim::time::{sleep, timeout};
use plimsoll::client::{Client, ClientOptions};
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::crdt::Replica;
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::limits::HTTP_PROBE_MS_MAX;
use plimsoll::node::{
    ClusterNode, Disks, NetworkOptions, NodeHandle, NodeObserver, NodeOptions, RandomNumbers,
    Readiness,
};
use plimsoll::protocol::{MemberStatus, Phase};
use plimsoll::raft::steps::Event;
use plimsoll::raft::{ClusterId, RaftId, Role, StateChange};
use plimsoll::store::{CrdtStore, RaftStore, StoreHandle};
use plimsoll::value::Value;
use tokio::sync::oneshot;

use super::history::{self, Journal, NEW_VOTERS, POLL_INTERVAL};
use crate::production::disk::HostDisk;
use crate::production::event_log::EventKind;
use crate::production::hosts::{CLUSTER_EPOCH, Host, HostRole, secret};
use crate::production::proxy::{
    OPERATOR, PROXY_IP, Proxy, client_listen_address, client_proxy_address, member_listen_address,
};
use crate::production::runtime::{create_process, now, spawn_in};
use crate::production::wire::Wire;
use crate::promises::{CLIENTS_ARE_SERVED, NODES_BECOME_READY, STATUS_ANSWERS, Violation};
use crate::rng::Rng;

/// Longest round trip that the default settings support.
pub const ROUND_TRIP_MS_MAX: u64 = 300;
pub const MBIT: u64 = 1_000_000;
/// Size from which a write can hold up other messages, so that a report shows it.
const LARGE_BYTES_MIN: u64 = 100_000;

/// Time for which the manual promises that a farewell counts, less the time of a replacement.
const FAREWELL_TIME: Duration = Duration::from_secs(4 * 60);

/// Time for which `plimsoll backup` waits until its node has copied the CRDT stores.
const BACKUP_WAIT: Duration = Duration::from_secs(25);

pub type Checked<T = ()> = Result<T, Violation>;

pub struct Cluster {
    pub rng: Rng,
    pub journal: Journal,
    pub proxy: Proxy,
    pub machines: Vec<Machine>,
    /// Sets the options that differ from the defaults.
    pub configure: Box<dyn Fn(&mut NodeOptions)>,
    /// Shortest election timeout of the nodes.
    pub election_timeout: Duration,
    /// The members whose writes the operator has given up.
    given_up: Arc<Mutex<Vec<RaftId>>>,
    proxy_process: ProcessId,
    client_process: ProcessId,
}

pub struct Machine {
    host: Host,
    pub name: String,
    /// Id of the node that the disks belong to.
    id: Option<RaftId>,
    /// Time until which a running node must have the farewell of the last stop.
    farewell_until: Duration,
    node: Option<(Arc<ClusterNode>, Readiness)>,
}

/// Checks the steps of a node, and slows down its disks.
struct Observer {
    journal: Journal,
    /// Time that each operation on the disks of the machine takes, in microseconds.
    disk_delay_us: Arc<AtomicU64>,
}

impl NodeObserver for Observer {
    fn raft_events(&self, cluster: ClusterId, events: &[Event]) {
        let state = &mut *self.journal.lock();
        state.steps.check_events(cluster, events, state.event_log.last_time(), |id| id.to_string());
    }

    fn progress(&self, _change: &StateChange) {}

    fn disk_wait(&self) -> Duration {
        Duration::from_micros(self.disk_delay_us.load(Ordering::Relaxed))
    }
}

impl Cluster {
    pub fn new(seed: u64, journal: Journal) -> Self {
        Self {
            rng: Rng::new(seed),
            journal,
            proxy: Proxy::default(),
            machines: Vec::new(),
            configure: Box::new(|_| {}),
            election_timeout: Duration::ZERO,
            given_up: Arc::default(),
            proxy_process: Handle::current().create_node().name("proxy").ip(PROXY_IP).build().id(),
            client_process: create_process("clients", OPERATOR),
        }
    }

    pub fn lay_wire(&mut self, endpoint: u8, round_trip_ms: u64, bits_per_second: u64) {
        let delay = Duration::from_micros(round_trip_ms * 500);
        self.proxy.set_wire(endpoint, Wire::new(delay, bits_per_second, self.rng.next()));
        let name = if endpoint == OPERATOR { "the clients".into() } else { format!("n{endpoint}") };
        let speed = bits_per_second / MBIT;
        self.journal.note(None, &format!("packets to {name} take {delay:?}, at {speed} Mbit/s"));
    }

    /// Adds a machine with empty disks, and returns its index.
    pub fn add_machine(&mut self, round_trip_ms: u64, bits_per_second: u64) -> u8 {
        let index = u8::try_from(self.machines.len()).expect("a run has few machines");
        let host = Host::new(index, HostRole::Joiner, 0);
        for (outer, inner) in [
            (host.member_proxy_address(), member_listen_address(index)),
            (client_proxy_address(index), client_listen_address(index)),
        ] {
            spawn_in(
                self.proxy_process,
                self.proxy.clone().accept_connections(index, outer, inner),
            );
        }
        self.machines.push(Machine {
            name: host.name(),
            host,
            id: None,
            farewell_until: Duration::ZERO,
            node: None,
        });
        self.lay_wire(index, round_trip_ms, bits_per_second);
        index
    }

    /// Returns the machines whose nodes run and are not paused.
    pub fn running(&self) -> Vec<u8> {
        let runs = |machine: &&Machine| machine.node.is_some() && !machine.host.is_paused;
        self.machines.iter().filter(runs).map(|machine| machine.host.index).collect()
    }

    pub async fn start(&mut self, index: u8) {
        let Machine { host, name, .. } = &self.machines[usize::from(index)];
        self.journal.note(Some(index), &format!("starts under the name {name}"));
        let mut options = NodeOptions::alone(name, host.clock.clone());
        options.network = Some(NetworkOptions {
            secret: secret(),
            listen: member_listen_address(index).to_string(),
            listen_clients: Some(client_listen_address(index).to_string()),
            advertise: host.address(),
            join: self.machines.iter().map(|it| it.host.address()).collect(),
        });
        options.observer = Some(Arc::new(Observer {
            journal: self.journal.clone(),
            disk_delay_us: host.disk_delay_us.clone(),
        }));
        (self.configure)(&mut options);
        self.election_timeout = Duration::from_millis(options.raft.election_ms());
        let [id, cluster, seed] = [(); 3].map(|()| self.rng.next().max(1));
        let random = RandomNumbers {
            id: RaftId(id),
            cluster: ClusterId(cluster),
            epoch: CLUSTER_EPOCH,
            seed,
        };
        let disks = Disks { raft: host.raft_disk.clone(), crdt: Some(host.replica_disk.clone()) };
        Handle::current().restart(host.process);
        let node = run_in(host.process, ClusterNode::open_on(disks, options, random)).await;
        let node = node.expect("a node with healthy disks starts");
        spawn_in(host.process, history::follow(self.journal.clone(), index, node.handle().clone()));
        spawn_in(host.process, accept_losses(node.handle().clone(), self.given_up.clone()));
        let readiness = Readiness::new(node.handle().clone());
        let machine = &mut self.machines[usize::from(index)];
        machine.node = Some((Arc::new(node), readiness));
        machine.id.get_or_insert(RaftId(id));
    }

    pub async fn stop(&mut self, index: u8, is_orderly: bool) {
        self.journal.note(Some(index), if is_orderly { "is asked to stop" } else { "is killed" });
        // Nodes keep farewells only in memory, and only one node has to confirm each.
        let may_lose_farewells = !is_orderly || self.running() == [index];
        self.machines[usize::from(index)].farewell_until = now() + FAREWELL_TIME;
        for machine in self.machines.iter_mut().filter(|_| may_lose_farewells) {
            machine.farewell_until = Duration::ZERO;
        }
        let Machine { host, node, .. } = &mut self.machines[usize::from(index)];
        let (node, _) = node.take().expect("the node runs");
        if is_orderly {
            run_in(host.process, async move { node.close().await }).await;
        }
        host.abort_tasks();
        sleep(Duration::from_millis(1)).await;
    }

    /// Accepts the loss of the writes of a stopped machine, unless its farewell must suffice.
    pub fn give_up_without_farewell(&self, index: u8) {
        let machine = &self.machines[usize::from(index)];
        if let Some(member) = machine.id.filter(|_| now() >= machine.farewell_until) {
            self.given_up.lock().expect("no task has panicked").push(member);
        }
    }

    pub fn empty_disks(&mut self, index: u8) {
        self.give_up_without_farewell(index);
        self.machines[usize::from(index)].id = None;
        self.journal.note(Some(index), "gets empty disks");
        let host = &mut self.machines[usize::from(index)].host;
        (host.raft_disk, host.replica_disk) = (HostDisk::default(), HostDisk::default());
    }

    pub fn set_disk_delay(&self, index: u8, delay: Duration) {
        self.journal.note(Some(index), &format!("needs {delay:?} for each operation of its disks"));
        self.machines[usize::from(index)].host.set_disk_delay(delay.as_micros() as u64);
    }

    pub fn set_paused(&mut self, index: u8, is_paused: bool) {
        self.journal.note(Some(index), if is_paused { "is paused" } else { "continues" });
        let host = &mut self.machines[usize::from(index)].host;
        host.is_paused = is_paused;
        if is_paused {
            Handle::current().pause(host.process);
        } else {
            Handle::current().resume(host.process);
        }
    }

    /// Lets a moment pass, and fails if a task in the background has found a violation.
    pub async fn pause(&self) -> Checked {
        sleep(POLL_INTERVAL).await;
        self.journal.lock().violation.take().map_or(Ok(()), Err)
    }

    /// Returns the answer of a node to `/readyz`.
    pub async fn readiness(&self, index: u8) -> Result<(), String> {
        let Machine { host, node, .. } = &self.machines[usize::from(index)];
        let (_, readiness) = node.clone().expect("the node runs");
        run_in(host.process, async move { readiness.check().await }).await
    }

    /// Returns the durable CRDT replica that a backup from a node contains.
    pub async fn replica_for_backup(&self, index: u8) -> plimsoll::Result<Replica> {
        let (process, node) = (self.machines[usize::from(index)].host.process, self.handle(index));
        run_in(process, async move { node.crdt().replica_for_backup(BACKUP_WAIT).await }).await
    }

    /// Fails unless a node answers the question of `/livez`, `/metrics` and `status` in time.
    pub async fn expect_status(&self, index: u8) -> Checked {
        let (node, _) = self.machines[usize::from(index)].node.as_ref().expect("the node runs");
        let time_limit = Duration::from_millis(HTTP_PROBE_MS_MAX);
        let problem = match timeout(time_limit, node.handle().detailed_status()).await {
            Ok(Some(details)) if details.status.crdt.is_some() => return Ok(()),
            Ok(Some(_)) => "omits its CRDT replicas from its status",
            Ok(None) => "has stopped",
            Err(_) => "does not report its status in time",
        };
        Err(STATUS_ANSWERS.broken(format!("n{index} {problem}")).last_event_of(index))
    }

    pub async fn until_ready(&self, index: u8, time_limit: Duration) -> Checked {
        let deadline = now() + time_limit;
        while let Err(why) = self.readiness(index).await {
            if now() > deadline {
                let details = format!("n{index} is not ready after {time_limit:?}: {why}");
                let details = format!("{details}\n{}", self.describe(index).await);
                let violation = NODES_BECOME_READY.broken(details).last_event_of(index);
                return Err(violation.last_event_at(index, "applied").last_event_about(NEW_VOTERS));
            }
            self.pause().await?;
        }
        self.journal.note(Some(index), "is ready");
        Ok(())
    }

    pub fn handle(&self, index: u8) -> NodeHandle {
        let (node, _) = self.machines[usize::from(index)].node.as_ref().expect("the node runs");
        node.handle().clone()
    }

    pub async fn status(&self, index: u8) -> Option<MemberStatus> {
        let (node, _) = self.machines[usize::from(index)].node.as_ref()?;
        let Phase::Member(status) = node.handle().status().await?.phase else { return None };
        self.journal.lock().record_status(index, &status);
        Some(*status)
    }

    /// Describes the node on a machine, for a report.
    pub async fn describe(&self, index: u8) -> String {
        match self.status(index).await {
            Some(status) => format!("n{index} {}", self.journal.lock().history.describe(&status)),
            None => format!("n{index} belongs to no cluster"),
        }
    }

    /// Waits for a leader, and returns its machine and its status.
    pub async fn leader(&self) -> Checked<(u8, MemberStatus)> {
        let deadline = now() + Duration::from_secs(60);
        while now() < deadline {
            for index in self.running() {
                if let Some(status) =
                    self.status(index).await.filter(|it| it.raft.role == Role::Leader)
                {
                    return Ok((index, status));
                }
            }
            self.pause().await?;
        }
        let mut details = format!("the nodes {:?} elect no leader", self.running());
        for index in self.running() {
            details += &format!("\n{}", self.describe(index).await);
        }
        Err(CLIENTS_ARE_SERVED.broken(details).last_election())
    }

    /// Returns a new client with the addresses of these machines.
    pub fn caller(&self, machines: &[u8]) -> Caller {
        Caller::new(machines, self.client_process, self.journal.clone())
    }
}

/// A client whose calls must succeed.
#[derive(Clone)]
pub struct Caller {
    pub raft: StoreHandle,
    pub crdt: StoreHandle,
    pub volatile: StoreHandle,
    pub client: Client,
    pub name: String,
    machines: Vec<u8>,
    process: ProcessId,
    journal: Journal,
}

impl Caller {
    fn new(machines: &[u8], process: ProcessId, journal: Journal) -> Self {
        let addresses = machines.iter().map(|index| client_proxy_address(*index).to_string());
        let addresses = addresses.collect();
        let client =
            Client::of_engine(ClientOptions { addresses, secret: secret(), name: "client".into() });
        let access = || ClusterAccess::Client(client.clone());
        let keyspace = |name| Keyspace::new(name).expect("the name is valid");
        let raft = RaftStore::new(Arc::new(ClusterSession::new(access())), keyspace("data"));
        let crdt = CrdtStore::new(access(), keyspace("data"), true);
        let volatile = CrdtStore::new(access(), keyspace("volatile"), false);
        Self {
            raft: StoreHandle::new("app:raft", Arc::new(raft)),
            crdt: StoreHandle::new("app:crdt", Arc::new(crdt)),
            volatile: StoreHandle::new("app:volatile", Arc::new(volatile)),
            client,
            machines: machines.to_vec(),
            name: format!("a client of {machines:?}"),
            process,
            journal,
        }
    }

    pub fn crdt_store(&self, namespace: &str, kind: ReplicaKind) -> StoreHandle {
        let access = ClusterAccess::Client(self.client.clone());
        let keyspace = Keyspace::new(namespace).expect("the name is valid");
        let store = CrdtStore::new(access, keyspace, kind == ReplicaKind::Durable);
        StoreHandle::new(&format!("{}:{namespace}", kind.as_str()), Arc::new(store))
    }

    /// Returns a client with the same addresses that knows nothing yet, as the next command does.
    pub fn restarted(&self) -> Self {
        Self::new(&self.machines, self.process, self.journal.clone())
    }

    pub async fn call<T: Send + 'static>(
        &self,
        what: String,
        call: impl Future<Output = plimsoll::error::Result<T>> + Send + 'static,
    ) -> Checked<T> {
        let start = now();
        let result = run_in(self.process, call).await;
        let ending = result.as_ref().map_or_else(ToString::to_string, |_| "ok".to_owned());
        let text =
            format!("{} {what}: after {} ms, {ending}", self.name, (now() - start).as_millis());
        let mut records = self.journal.lock();
        records.calls += 1;
        records.event_log.add_client_event(EventKind::Normal, format_args!("{text}"));
        result.map_err(|_| {
            let details = format!("{text}\nthe call began at {:.3} s", start.as_secs_f64());
            CLIENTS_ARE_SERVED.broken(details).last_event_of(self.machines[0]).last_election()
        })
    }

    pub async fn set(&self, store: &StoreHandle, key: &str, bytes: u64) -> Checked {
        let what = format!("writes {bytes} bytes to {key} of {}", store.id());
        if bytes >= LARGE_BYTES_MIN {
            self.journal.note(None, &format!("{} starts a call that {what}", self.name));
        }
        let (store, key, value) = (store.clone(), key.to_owned(), "x".repeat(bytes as usize));
        self.call(what, async move { store.set(&key, Value::from(value), None).await }).await
    }

    pub async fn has(&self, store: &StoreHandle, key: &str) -> Checked<bool> {
        let what = format!("reads {key} of {}", store.id());
        let (store, key) = (store.clone(), key.to_owned());
        self.call(what, async move { store.has(&key).await }).await
    }

    /// Writes a new key of the Raft store, and reads it back.
    pub async fn write_and_read(&self, key: &str) -> Checked {
        self.set(&self.raft, key, 10).await?;
        match self.has(&self.raft, key).await? {
            true => Ok(()),
            false => {
                Err(CLIENTS_ARE_SERVED.broken(format!("{} does not find its {key}", self.name)))
            }
        }
    }
}

/// Tells a node which members the operator has given up. It forgets that after a while.
async fn accept_losses(node: NodeHandle, given_up: Arc<Mutex<Vec<RaftId>>>) {
    loop {
        for member in given_up.lock().expect("no task has panicked").iter() {
            node.crdt().accept_loss(*member);
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn run_in<T: Send + 'static>(
    process: ProcessId,
    task: impl Future<Output = T> + Send + 'static,
) -> T {
    let (sender, result) = oneshot::channel();
    spawn_in(process, async move { _ = sender.send(task.await) });
    result.await.expect("the process outlives the task")
}
