//! Options of a node: its name, its network, and the settings of its engines.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::adapters::boot_clock::Stopwatch;
use crate::adapters::transport::Secret;
use crate::core::crdt::{self, MemberId, MemberList, Replica, WriteResult};
use crate::core::gossip::ReplicaKind;
use crate::core::kv::QualifiedKey;
use crate::core::raft::{self, StateChange};
use crate::core::storage::StorageOptions;
use crate::core::types::clock::{Clock, UnixMillis};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::CRDT_SNAPSHOT_BYTES_MIN;
use crate::core::types::value::Encoded;

/// Options of a node.
#[derive(Clone)]
pub struct NodeOptions {
    /// Name of the node, unique in the cluster. A new node can replace a lost one with the same
    /// name.
    pub name: String,
    /// Wall clock. It may go back when the system time is corrected.
    pub clock: Arc<dyn Clock>,
    /// Monotonic clock for timeouts and log time. Tests can substitute a clock that they control.
    pub monotonic: Arc<dyn Clock>,
    /// Addresses and secret for connections. None if the node is the only member of its cluster.
    pub network: Option<NetworkOptions>,
    /// Number of nodes that create a new cluster together.
    pub bootstrap_expect: usize,
    /// True if the node may be a founder of a new cluster, false if it only joins an existing one.
    pub may_create_cluster: bool,
    /// Revision at which a cluster starts if this node founds it alone.
    #[doc(hidden)]
    pub first_revision: u64,
    /// True if the leader is allowed to make this node a voter.
    pub is_eligible: bool,
    /// Failure domain of the node, such as a data center.
    ///
    /// Nodes in the same domain are likely to fail together, so the leader chooses voters from
    /// different domains.
    pub failure_domain: Option<String>,
    /// Maximum number of voters. The leader promotes standbys until it reaches this number.
    pub voters_max: usize,
    /// Maximum number of standbys (non-voting members that can be promoted) that the leader adds.
    pub standbys_max: usize,
    /// Time after which the leader demotes an unreachable voter, in milliseconds.
    pub failure_timeout_ms: u64,
    /// Options of the Raft engine.
    pub raft: raft::Options,
    /// Options of the CRDT replicas.
    pub crdt: crdt::Options,
    /// Configured durability of each CRDT namespace: durable or volatile.
    ///
    /// If members disagree about a namespace, the setting of the majority applies.
    pub namespaces: BTreeMap<Keyspace, ReplicaKind>,
    /// Size in bytes that the on-disk log of CRDT changes must reach before it is compacted into a snapshot.
    pub crdt_snapshot_bytes_min: u64,
    /// Options of the storage.
    pub storage: StorageOptions,
    /// Hooks through which a simulator observes the node and injects faults. None in production.
    pub observer: Option<Arc<dyn NodeObserver>>,
}

/// Hooks through which a simulator observes a node and injects faults.
///
/// The only possible faults are a slow disk and lost messages.
pub trait NodeObserver: Send + Sync {
    /// Reports that the state machine has applied a log entry or installed a snapshot.
    ///
    /// The node calls this before any client can see the change.
    fn progress(&self, progress: &StateChange);

    /// Called after a CRDT replica of this node has executed a write. A delete has no `value`.
    ///
    /// The write may not be durable yet, and the node has not acknowledged or replicated it.
    fn replica_written(
        &self,
        _space: ReplicaKind,
        _key: &QualifiedKey,
        _value: Option<&Encoded>,
        _written: &WriteResult,
    ) {
    }

    /// Lets a simulator inspect the node's CRDT replicas after each batch of events, before any
    /// client can see the changes.
    ///
    /// `list` is the cluster's member list, or None if the replicas have not started yet.
    fn replicas(
        &self,
        _me: MemberId,
        _list: Option<&MemberList>,
        _replicas: &BTreeMap<ReplicaKind, Replica>,
    ) {
    }

    /// Reports a clean stop, with the number of writes that the node has logged as unconfirmed.
    #[doc(hidden)]
    fn replica_closed(&self, _space: ReplicaKind, _replica: &Replica, _unconfirmed: usize) {}

    /// Reports the number of this node's start, before its replicas accept a write.
    #[doc(hidden)]
    fn replicas_starting(&self, _me: MemberId, _start: u64) {}

    /// Reports that this node would tell `member remove` that it has all writes of a member.
    ///
    /// `start` is the number of the member's last start, as far as this node knows.
    #[doc(hidden)]
    fn confirms_writes(&self, _member: MemberId, _start: u64, _: &BTreeMap<ReplicaKind, Replica>) {}

    /// Returns the simulated disk latency, for which the node waits in each operation of its storage.
    fn disk_wait(&self) -> Duration;

    /// Returns the time after which the node says goodbye on a new connection of a client, if ever.
    ///
    /// Real nodes say goodbye only on their Unix socket, which a node without an engine lacks.
    #[doc(hidden)]
    fn goodbye_after(&self) -> Option<Duration> {
        None
    }

    /// Reports a message of another member, before the node handles it.
    #[doc(hidden)]
    fn received(&self, _envelope: &raft::Envelope) {}

    /// Reports what the Raft node has done for one input.
    #[cfg(simulated)]
    #[doc(hidden)]
    fn raft_events(&self, _cluster: raft::ClusterId, _events: &[raft::steps::Event]) {}

    /// Returns true if the simulated network carries messages to an address, false to drop them.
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
    /// Separate address on which the node accepts clients, `host:port`, or None.
    pub listen_clients: Option<String>,
    /// Address at which other nodes reach this one, `host:port`.
    pub advertise: String,
    /// Addresses of other nodes, through which this node finds its cluster.
    pub join: Vec<String>,
}

impl NetworkOptions {
    /// Returns the address on which the node accepts other nodes, or None if it accepts no nodes.
    pub(super) fn member_listen_address(&self) -> Option<&str> {
        if self.listen.is_empty() { None } else { Some(&self.listen) }
    }

    /// Returns all addresses on which the node accepts connections.
    pub(super) fn listen_addresses(&self) -> impl Iterator<Item = &str> {
        let configured = [Some(self.listen.as_str()), self.listen_clients.as_deref()];
        configured.into_iter().flatten().filter(|address| !address.is_empty())
    }
}

impl NodeOptions {
    /// Returns the options for a standalone node: a single-member cluster that uses no network.
    #[must_use]
    pub fn alone(name: impl Into<String>, clock: Arc<dyn Clock>) -> Self {
        // Without a network, the node creates a cluster by itself and is its only voter.
        Self {
            name: name.into(),
            clock,
            monotonic: Arc::new(RuntimeClock { started: Stopwatch::start() }),
            network: None,
            bootstrap_expect: 1, // Number of nodes needed to create the cluster.
            may_create_cluster: true, // May create a cluster.
            is_eligible: true,   // May vote.
            first_revision: 0,
            failure_domain: None,
            voters_max: VOTERS_MAX_DEFAULT,
            standbys_max: STANDBYS_MAX_DEFAULT,
            failure_timeout_ms: FAILURE_TIMEOUT_MS_DEFAULT,
            raft: raft::Options::default(),
            crdt: crdt::Options::default(),
            namespaces: BTreeMap::new(),
            crdt_snapshot_bytes_min: CRDT_SNAPSHOT_BYTES_MIN,
            storage: StorageOptions::default(),
            observer: None, // No test or simulator observes the node.
        }
    }

    /// Returns the time without an acknowledgement after which a connection counts as dead.
    pub(super) fn connection_timeout(&self) -> Duration {
        let timeout_ms = CONNECTION_TIMEOUT_ELECTIONS * self.raft.election_ms();
        Duration::from_millis(timeout_ms).max(CONNECTION_TIMEOUT_MIN)
    }

    /// Returns the address at which other nodes reach this one. It is empty for a standalone node.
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

/// Monotonic clock that reads the time from the async runtime, and counts sleep.
struct RuntimeClock {
    started: Stopwatch,
}

impl Clock for RuntimeClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}

/// Number of Raft election timeouts after which an unresponsive connection counts as dead.
///
/// Waiting this long lets Raft notice a failed member before the connection is replaced.
const CONNECTION_TIMEOUT_ELECTIONS: u64 = 2;
/// Minimum time after which an unresponsive connection counts as dead.
///
/// A busy machine responds late, so a shorter timeout would close connections that still work.
const CONNECTION_TIMEOUT_MIN: Duration = Duration::from_secs(1);

const VOTERS_MAX_DEFAULT: usize = 5;
const STANDBYS_MAX_DEFAULT: usize = 4;
const FAILURE_TIMEOUT_MS_DEFAULT: u64 = 600_000;
