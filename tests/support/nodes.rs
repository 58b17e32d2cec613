//! Cluster nodes in the test process, with loopback addresses and temporary folders.
//!
//! A *place* is the index of a node.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use plimsoll::clock::{Clock, UnixMillis};
use plimsoll::entry::{Condition, Key};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Command, KeyRef, QualifiedKey, StateMachine, Write};
use plimsoll::node::{ClusterNode, NetworkOptions, NodeHandle, NodeOptions, RandomNumbers};
use plimsoll::protocol::{MemberStatus, NodeStatus, Phase};
use plimsoll::raft::{Failure, Options, Request, Role, Success};
use plimsoll::storage_fs::FsDisk;
use plimsoll::transport::Secret;
use plimsoll::value::{Encoded, Value};

pub use super::ports::free_address;
use super::wait::eventually;

/// Timeout for requests.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// Time that an upper bound on a duration allows for a stalled thread or a slow sync.
pub const STALL: Duration = Duration::from_secs(4);

/// System clock with an offset in milliseconds.
pub struct Wall(pub i64);

impl Clock for Wall {
    fn now(&self) -> UnixMillis {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
        let millis = u64::try_from(since.as_millis()).unwrap();
        UnixMillis(millis.saturating_add_signed(self.0))
    }
}

/// Addresses and folders of a cluster, and its running nodes.
pub struct Nodes {
    pub folder: tempfile::TempDir,
    pub addresses: Vec<String>,
    pub secret: Secret,
    /// Number of nodes that bootstrap the cluster.
    pub expect: usize,
    /// Running nodes, by place. None if the node is stopped.
    pub nodes: Vec<Option<ClusterNode>>,
}

impl Nodes {
    /// Prepares `count` nodes without starting them. The first `expect` of them bootstrap the
    /// cluster.
    pub fn places(count: usize, expect: usize) -> Self {
        let addresses = (0..count).map(|_| free_address()).collect();
        Self {
            folder: tempfile::tempdir().unwrap(),
            addresses,
            secret: Secret::from_bytes([7; 32]),
            expect,
            nodes: (0..count).map(|_| None).collect(),
        }
    }

    /// Starts a cluster of `count` voters and waits until all are members and one leads.
    pub async fn founded(count: usize) -> Self {
        let mut nodes = Self::places(count, count);
        for place in 0..count {
            nodes.start(place).await;
        }
        nodes.wait_for_bootstrap().await;
        nodes
    }

    pub fn options(&self, place: usize) -> NodeOptions {
        let raft = Options { tick_ms: 20, ..Options::default() };
        let listen = self.addresses[place].clone();
        let network = NetworkOptions {
            secret: self.secret.clone(),
            advertise: listen.clone(),
            listen,
            listen_clients: None,
            join: self.addresses.clone(),
        };
        NodeOptions {
            network: Some(network),
            bootstrap_expect: self.expect,
            may_create_cluster: place < self.expect,
            raft,
            ..NodeOptions::alone(format!("n{place}"), Arc::new(Wall(0)))
        }
    }

    pub fn data_dir(&self, place: usize) -> PathBuf {
        self.folder.path().join(format!("n{place}"))
    }

    pub async fn start(&mut self, place: usize) {
        let options = self.options(place);
        self.start_with(place, options).await;
    }

    pub async fn start_with(&mut self, place: usize, options: NodeOptions) {
        self.nodes[place] = Some(open(&self.data_dir(place), options).await);
    }

    pub async fn stop(&mut self, place: usize) {
        self.nodes[place].take().expect("it runs").close().await;
    }

    pub fn handle(&self, place: usize) -> &NodeHandle {
        self.nodes[place].as_ref().expect("it runs").handle()
    }

    pub async fn status(&self, place: usize) -> Option<MemberStatus> {
        member_status(self.nodes[place].as_ref()?.handle()).await
    }

    /// Waits until all running nodes are members and one leads.
    ///
    /// A majority can elect a leader while another node still bootstraps.
    pub async fn wait_for_bootstrap(&self) {
        for node in self.nodes.iter().flatten() {
            eventually("the node is a member", async || member_status(node.handle()).await).await;
        }
        self.leader().await;
    }

    /// Waits until a leader can serve reads, and returns its place.
    pub async fn leader(&self) -> usize {
        let leads = async || {
            for place in 0..self.nodes.len() {
                let Some(status) = self.status(place).await else { continue };
                if status.raft.role == Role::Leader
                    && self.handle(place).read(Duration::from_millis(500)).await.is_ok()
                {
                    return Some(place);
                }
            }
            None
        };
        eventually("there is a leader", leads).await
    }
}

/// Returns the status of a node that is a member, otherwise None.
pub async fn member_status(handle: &NodeHandle) -> Option<MemberStatus> {
    match handle.status().await? {
        NodeStatus { phase: Phase::Member(status), .. } => Some(*status),
        NodeStatus { phase: Phase::Founding(_), .. } => None,
    }
}

pub async fn open(folder: &Path, options: NodeOptions) -> ClusterNode {
    // The nodes of all tests that run at a time share this limit.
    super::program::require_open_files(256);
    let disk = FsDisk::open(folder).unwrap();
    ClusterNode::open(disk, options, RandomNumbers::from_system()).await.unwrap()
}

pub fn put(key: &str, value: &str) -> Request {
    let key = QualifiedKey::new(&Keyspace::new("app").unwrap(), &Key::new(key).unwrap());
    let value = Encoded::new(&Value::from(value)).unwrap();
    Request::Write(Command::new(Action::Write {
        write: Write::Put { key, value, ttl: None, condition: Condition::None },
        make_room: false,
    }))
}

pub async fn write(handle: &NodeHandle, key: &str, value: &str) -> Result<Success, Failure> {
    handle.request(put(key, value), PATIENCE).await
}

pub fn value_of(machine: &StateMachine, key: &str) -> Option<Value> {
    let key = KeyRef { keyspace: "app", key: key.as_bytes() };
    machine.get(key, UnixMillis(0)).map(|record| record.value.decode())
}
