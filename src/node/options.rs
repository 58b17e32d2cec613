//! Options of a node: its name, its network, and the settings of its engines.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::clock::{Clock, UnixMillis};
use crate::crdt::{self, MemberId, MemberList, Replica, WriteResult};
use crate::gossip::ReplicaKind;
use crate::keyspace::Keyspace;
use crate::kv::QualifiedKey;
use crate::limits::CRDT_SNAPSHOT_BYTES_MIN;
use crate::raft::{self, StateChange};
use crate::storage::StorageOptions;
use crate::transport::Secret;
use crate::value::Encoded;

/// Options of a node.
#[derive(Clone)]
pub struct NodeOptions {
    /// Name of the node, unique in the cluster. A new node can replace a lost one with the same
    /// name.
    pub name: String,
    /// Wall clock. It may go back when the system time is corrected.
    pub clock: Arc<dyn Clock>,
    /// Monotonic clock, from the async runtime or from a test.
    pub monotonic: Arc<dyn Clock>,
    /// Addresses and secret for connections. None if the node is the only member of its cluster.
    pub network: Option<NetworkOptions>,
    /// Number of nodes that create a new cluster together.
    pub bootstrap_expect: usize,
    /// True if the node may create a new cluster. Otherwise it only joins an existing one.
    pub may_found: bool,
    /// True if the node may become a voter.
    pub is_eligible: bool,
    /// Failure domain of the node, such as a data center.
    ///
    /// Nodes in the same domain are likely to fail together, so the leader chooses voters from
    /// different domains.
    pub failure_domain: Option<String>,
    /// Maximum number of voters. While there are fewer, a leader with these options promotes other
    /// members.
    pub voters_max: usize,
    /// Maximum number of standbys: members that do not vote, but can be promoted. A leader with
    /// these options adds no further ones.
    pub standbys_max: usize,
    /// Time after which a leader with these options demotes an unreachable voter, in milliseconds.
    pub failure_timeout_ms: u64,
    /// Options of the Raft engine.
    pub raft: raft::Options,
    /// Options of the CRDT replicas.
    pub crdt: crdt::Options,
    /// Replica that the configuration assigns to each CRDT namespace: the durable or the volatile
    /// one.
    ///
    /// Members publish these assignments. If they disagree, all use the assignment of the majority.
    pub namespaces: BTreeMap<Keyspace, ReplicaKind>,
    /// Minimum size of the durable replica's log, in bytes, before a snapshot replaces it.
    pub crdt_snapshot_bytes_min: u64,
    /// Options of the storage.
    pub storage: StorageOptions,
    /// Observer in the same process, for simulations. None in production.
    pub probe: Option<Arc<dyn NodeObserver>>,
}

/// Observer of a node in the same process, for simulations.
///
/// It can also simulate a slow disk and lost messages. It has no other influence on the node.
pub trait NodeObserver: Send + Sync {
    /// Called after the state machine has changed, before the node publishes the change or sends
    /// responses.
    fn progress(&self, progress: &StateChange);

    /// Called after a CRDT replica of this node has executed a write. `value` is None for a delete.
    ///
    /// At this time, the write may not be durable yet, and the node has not acknowledged or
    /// replicated it.
    fn replica_written(
        &self,
        _space: ReplicaKind,
        _key: &QualifiedKey,
        _value: Option<&Encoded>,
        _written: &WriteResult,
    ) {
    }

    /// Called after the CRDT replicas may have changed, before the node publishes them or sends
    /// responses.
    ///
    /// `list` contains the members of the cluster, or is None if the replicas do not know them yet.
    fn replicas(
        &self,
        _me: MemberId,
        _list: Option<&MemberList>,
        _replicas: &BTreeMap<ReplicaKind, Replica>,
    ) {
    }

    /// Returns the time that the node waits before each write to a disk. Simulations keep their
    /// disks in memory, and this time stands for the latency of a real one.
    fn disk_wait(&self) -> Duration;

    /// Returns false if the node must drop its messages to an address. This simulates a broken
    /// network.
    fn carries(&self, _address: &str) -> bool {
        true
    }
}

/// Secret and addresses for the connections of a node.
#[derive(Clone, Debug)]
pub struct NetworkOptions {
    /// Secret of the cluster, which authenticates all connections.
    pub secret: Secret,
    /// Address on which the node accepts other nodes, `host:port`. Empty if it accepts none.
    pub listen: String,
    /// Address on which the node accepts clients, `host:port`. None if clients have no address of
    /// their own.
    pub listen_clients: Option<String>,
    /// Address at which other nodes reach this one, `host:port`.
    pub advertise: String,
    /// Addresses of other nodes, through which this node finds its cluster.
    pub join: Vec<String>,
}

impl NodeOptions {
    /// Returns the options of a node without a network, which is a cluster of its own.
    #[must_use]
    pub fn alone(name: impl Into<String>, clock: Arc<dyn Clock>) -> Self {
        Self {
            name: name.into(),
            clock,
            monotonic: Arc::new(RuntimeClock(Instant::now())),
            // The node cannot reach others, so it creates a cluster with itself as the only member.
            network: None,
            bootstrap_expect: 1,
            may_found: true,
            is_eligible: true,
            failure_domain: None,
            voters_max: VOTERS_MAX_DEFAULT,
            standbys_max: STANDBYS_MAX_DEFAULT,
            failure_timeout_ms: FAILURE_TIMEOUT_MS_DEFAULT,
            raft: raft::Options::default(),
            crdt: crdt::Options::default(),
            namespaces: BTreeMap::new(),
            crdt_snapshot_bytes_min: CRDT_SNAPSHOT_BYTES_MIN,
            storage: StorageOptions::default(),
            // Only simulations have an observer.
            probe: None,
        }
    }

    /// Returns the time after which a connection to a member counts as dead if the member
    /// acknowledges nothing.
    pub(super) fn dead_after(&self) -> Duration {
        DEAD_AFTER_MIN.max(Duration::from_millis(DEAD_AFTER_ELECTIONS * self.raft.election_ms()))
    }

    /// Returns the address at which other nodes reach this one, or an empty text without a network.
    pub(super) fn address(&self) -> String {
        self.network.as_ref().map_or_else(String::new, |network| network.advertise.clone())
    }
}

impl std::fmt::Debug for NodeOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeOptions")
            .field("name", &self.name)
            .field("network", &self.network)
            .field("raft", &self.raft)
            .finish_non_exhaustive()
    }
}

/// Monotonic clock of the async runtime. It starts at this instant.
struct RuntimeClock(Instant);

impl Clock for RuntimeClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}

/// Number of election timeouts without an acknowledgement after which a connection counts as dead.
///
/// The members then had enough time to notice a failure by themselves.
const DEAD_AFTER_ELECTIONS: u64 = 2;
/// Minimum time after which a connection counts as dead.
///
/// With short election timeouts, a busy machine would otherwise lose working connections.
const DEAD_AFTER_MIN: Duration = Duration::from_secs(1);

const VOTERS_MAX_DEFAULT: usize = 5;
const STANDBYS_MAX_DEFAULT: usize = 4;
const FAILURE_TIMEOUT_MS_DEFAULT: u64 = 600_000;
