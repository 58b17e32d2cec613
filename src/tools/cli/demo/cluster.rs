//! The cluster of the demo: three nodes on loopback, with temporary folders.
//!
//! The demo can start and kill each node, and cut it off from the others. The module also records the log
//! entries that the nodes apply.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::super::init::write_secret;
use super::DemoResult;
use crate::adapters::history::recorder::Recorder;
use crate::adapters::storage_fs::FsDisk;
use crate::adapters::transport::Secret;
use crate::core::check::history::History;
use crate::core::gossip::ReplicaKind;
use crate::core::raft::{Options, Role, StateChange};
use crate::core::storage::StorageError;
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::network::node::{
    ClusterNode, Disks, NetworkOptions, NodeHandle, NodeObserver, NodeOptions, RandomNumbers,
    storage_error,
};
use crate::network::protocol::{MemberStatus, Phase};
use crate::stores::store::RawWallClock;

/// Number of nodes.
pub(super) const NODES: usize = 3;

/// The nodes of the demo, and the state that they share with clients.
pub(super) struct Cluster {
    folder: PathBuf,
    secret: Secret,
    /// Random tag in the versions of the cluster's entries. All nodes get the same tag, so it is
    /// known in advance whichever node bootstraps the cluster.
    epoch: u64,
    nodes: Vec<DemoNode>,
    shared: Shared,
}

/// Addresses of a node, and the node itself while it runs.
struct DemoNode {
    member_address: String,
    client_address: String,
    running: Option<ClusterNode>,
}

/// State that the demo's nodes and clients share: the running nodes, and the recorded history.
#[derive(Clone)]
pub(super) struct Shared {
    handles: Arc<Mutex<Vec<Option<NodeHandle>>>>,
    /// Index of the node that is cut off from all others, or None.
    cut_off: Arc<Mutex<Option<usize>>>,
    recording: Arc<Mutex<Recording>>,
}

/// Recorded calls, their results and the applied log entries.
pub(super) struct Recording {
    pub recorder: Recorder,
    /// Highest log index that any node has applied.
    applied: u64,
    /// Number of calls with a response. This includes calls whose condition failed.
    pub answered: u64,
}

impl Cluster {
    /// Creates the secret and chooses the addresses of the nodes, but does not start them.
    pub fn new(folder: PathBuf) -> Result<Self> {
        // All nodes of the demo run in this process. They share a secret, and listen on free loopback ports.
        let file = folder.join(SECRET_FILE);
        write_secret(&file)?;
        let secret = Secret::from_file(&file).map_err(|error| Error::invalid(error.to_string()))?;
        let mut addresses = free_addresses();
        let mut next_address =
            || addresses.next().ok_or_else(|| Error::unavailable("too few ports are free"));
        let mut nodes = Vec::new();
        for _ in 0..NODES {
            let (member_address, client_address) = (next_address()?, next_address()?);
            nodes.push(DemoNode { member_address, client_address, running: None });
        }
        // The Lua scripts do not report their calls, so record the writes of other clients too.
        let recorder = Recorder::with_unreported_writes();
        let recording = Recording { recorder, applied: 0, answered: 0 };
        let shared = Shared {
            handles: Arc::new(Mutex::new(vec![None; NODES])),
            cut_off: Arc::default(),
            recording: Arc::new(Mutex::new(recording)),
        };
        Ok(Self { folder, secret, epoch: RandomNumbers::from_system().epoch, nodes, shared })
    }

    /// Returns the name of the node with this index: `n1` for index 0.
    pub fn name(index: usize) -> String {
        format!("n{}", index + 1)
    }

    pub fn secret_file(&self) -> PathBuf {
        self.folder.join(SECRET_FILE)
    }

    /// Returns the address on which a node listens for other members.
    pub fn member_address(&self, index: usize) -> &str {
        &self.nodes[index].member_address
    }

    /// Returns the address on which a node listens for clients.
    pub fn client_address(&self, index: usize) -> &str {
        &self.nodes[index].client_address
    }

    /// Returns the state that the nodes share with clients.
    pub fn shared(&self) -> Shared {
        self.shared.clone()
    }

    /// Returns the number of calls that were answered so far.
    pub fn calls(&self) -> u64 {
        self.shared.recording().answered
    }

    /// Returns the handle of a node, or None if the node is not running.
    pub fn handle(&self, index: usize) -> Option<NodeHandle> {
        self.shared.handle(index)
    }

    /// Starts a node.
    pub async fn start(&mut self, index: usize) -> DemoResult<()> {
        let until = Instant::now() + TIMEOUT;
        let node = loop {
            match self.open(index).await {
                Ok(node) => break node,
                // A node that was just killed may still use its folder and ports.
                Err(error) if error.kind() == ErrorKind::Unavailable && Instant::now() < until => {
                    tokio::time::sleep(PAUSE).await;
                }
                Err(error) => return Err(format!("{} does not start: {error}", Self::name(index))),
            }
        };
        self.shared.handles()[index] = Some(node.handle().clone());
        self.nodes[index].running = Some(node);
        Ok(())
    }

    async fn open(&self, index: usize) -> Result<ClusterNode> {
        let folder = self.folder.join(Self::name(index));
        let disk = |name| {
            let disk = FsDisk::open(&folder.join(name)).map_err(StorageError::Disk);
            disk.map_err(|error| storage_error(&error))
        };
        let disks = Disks { raft: disk("raft")?, crdt: Some(disk("kvcrdt")?) };
        let node = &self.nodes[index];
        let members: Vec<_> = self.nodes.iter().map(|node| node.member_address.clone()).collect();
        let network = NetworkOptions {
            secret: self.secret.clone(),
            listen: node.member_address.clone(),
            listen_clients: Some(node.client_address.clone()),
            advertise: node.member_address.clone(),
            join: members.clone(),
        };
        let observer =
            DemoObserver { shared: self.shared.clone(), epoch: self.epoch, index, members };
        let defaults = NodeOptions::alone(Self::name(index), Arc::new(RawWallClock));
        let options = NodeOptions {
            network: Some(network),
            bootstrap_expect: NODES,
            raft: Options { tick_ms: TICK_MS, ..Options::default() },
            observer: Some(Arc::new(observer)),
            ..defaults
        };
        let random_ids = RandomNumbers { epoch: self.epoch, ..RandomNumbers::from_system() };
        ClusterNode::open_on(disks, options, random_ids).await
    }

    /// Kills a node without a shutdown. Data that it has not written to disk is lost.
    pub fn kill(&mut self, index: usize) {
        self.shared.handles()[index] = None;
        drop(self.nodes[index].running.take());
    }

    /// Cuts off a node from all others. None reconnects all nodes.
    pub fn cut_off(&self, index: Option<usize>) {
        *self.shared.cut_off.lock().unwrap_or_else(PoisonError::into_inner) = index;
    }

    /// Closes all running nodes.
    pub async fn close(&mut self) {
        self.shared.handles().fill(None);
        for node in &mut self.nodes {
            if let Some(node) = node.running.take() {
                node.close().await;
            }
        }
    }

    /// Waits until a majority follows a leader, and returns the leader's index.
    pub async fn leader(&self) -> DemoResult<usize> {
        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            for index in 0..NODES {
                let Some(handle) = self.handle(index) else { continue };
                let Some(status) = member_status(&handle).await else { continue };
                // A read succeeds only if a majority still follows this leader.
                if status.raft.role == Role::Leader && handle.read(PAUSE * 10).await.is_ok() {
                    return Ok(index);
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err("there is no leader".to_owned())
    }

    /// Waits until the CRDT replicas of all nodes have joined each other and accept requests.
    pub async fn wait_for_replicas(&self) -> DemoResult<()> {
        let until = Instant::now() + TIMEOUT;
        for index in 0..NODES {
            let handle = self.handle(index).ok_or("the node is not running")?;
            while handle.crdt().replica(ReplicaKind::Volatile).await.is_err() {
                if Instant::now() > until {
                    return Err(format!("the replica of {} does not join", Self::name(index)));
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    /// Waits until a node has caught up, and returns its last applied log index.
    pub async fn catch_up(&self, index: usize) -> DemoResult<u64> {
        // The log may grow meanwhile. The node only has to apply the entries that any node has applied by now.
        let newest_applied = self.shared.recording().applied;
        let handle = self.handle(index).ok_or("the node is not running")?;
        let mut states = handle.published();
        let caught_up = states.wait_for(|state| state.applied >= newest_applied);
        let result = tokio::time::timeout(TIMEOUT, caught_up).await;
        match result {
            Ok(Ok(state)) => Ok(state.applied),
            _ => Err(format!("{} does not catch up", Self::name(index))),
        }
    }

    /// Waits until all nodes have the same data at the same log index. Returns this index and the digest of
    /// the data.
    pub async fn wait_for_equal_data(&self) -> DemoResult<(u64, String)> {
        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            let mut states = Vec::new();
            for index in 0..NODES {
                let Some(handle) = self.handle(index) else { continue };
                let status = member_status(&handle).await;
                states.extend(status.map(|status| (status.raft.applied, status.digest)));
            }
            if states.len() == NODES && states.iter().all(|state| *state == states[0]) {
                return Ok(states.swap_remove(0));
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err("the nodes do not reach the same state".to_owned())
    }

    /// Returns the recorded history. All nodes and clients must have ended.
    ///
    /// A thread of a closed node may still hold a clone of the `Arc`, so the history is moved out
    /// through the mutex.
    pub fn into_history(self) -> History {
        std::mem::take(&mut self.shared.recording().recorder.history)
    }
}

impl Shared {
    /// Returns the handle of a node, or None if the node is not running.
    pub fn handle(&self, index: usize) -> Option<NodeHandle> {
        self.handles()[index].clone()
    }

    /// Locks the record of client calls and applied log entries.
    pub fn recording(&self) -> MutexGuard<'_, Recording> {
        self.recording.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn handles(&self) -> MutexGuard<'_, Vec<Option<NodeHandle>>> {
        self.handles.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the status of a node in its cluster, or None if the node is not a member yet or does not respond.
async fn member_status(handle: &NodeHandle) -> Option<MemberStatus> {
    match handle.status().await?.phase {
        Phase::Member(status) => Some(*status),
        Phase::Founding(_) => None,
    }
}

/// Hooks into one node, to record the log entries that it applies and to simulate a partition.
///
/// All nodes apply the same entries, so only the first node that applies an entry records it.
struct DemoObserver {
    shared: Shared,
    epoch: u64,
    /// Index of the node.
    index: usize,
    /// Addresses of all nodes, by the index of the node.
    members: Vec<String>,
}

impl NodeObserver for DemoObserver {
    fn progress(&self, progress: &StateChange) {
        let StateChange::Applied(applied) = progress else { return };
        let mut recording = self.shared.recording();
        if applied.index > recording.applied {
            recording.applied = applied.index;
            recording.recorder.applied(applied, self.epoch);
        }
    }

    fn disk_wait(&self) -> Duration {
        Duration::ZERO
    }

    fn carries(&self, address: &str) -> bool {
        let cut_off = *self.shared.cut_off.lock().unwrap_or_else(PoisonError::into_inner);
        let to = self.members.iter().position(|member| member == address);
        cut_off.is_none_or(|cut_off| (cut_off == self.index) == (Some(cut_off) == to))
    }
}

/// Returns the loopback addresses with ports that are free now.
///
/// All ports are below the range from which the system assigns ports to connections. Otherwise, a connection could
/// take the port of a killed node before the node starts again.
fn free_addresses() -> impl Iterator<Item = String> {
    // Spread consecutive process ids 64 ports apart, so that concurrent demos do not collide.
    let first = std::process::id() * 64 % PORTS;
    let ports = (0..PORTS).map(move |offset| FIRST_PORT + (first + offset) % PORTS);
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    addresses.filter(|address| TcpListener::bind(address).is_ok())
}

const FIRST_PORT: u32 = 20_000;
/// Number of ports from which the demo chooses.
const PORTS: u32 = 10_000;

const SECRET_FILE: &str = "cluster.secret";
/// Length of a Raft tick in milliseconds. Loopback allows short ticks, with which an election takes
/// about half a second.
const TICK_MS: u64 = 25;
/// Maximum time to wait for any change in the cluster.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Time between two checks of the cluster.
const PAUSE: Duration = Duration::from_millis(20);
