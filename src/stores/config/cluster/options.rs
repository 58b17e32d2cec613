//! Options of the section `cluster`, with their defaults.
//!
//! The options in a [`Config`](crate::config::Config) are checked. Options that a Rust program creates are checked
//! when it builds the configuration.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::address::HostAddress;

/// Options of a cluster node, from the `cluster` section of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterOptions {
    /// Name of the node, unique in the cluster. It consists of letters, digits, `.`, `_` and `-`, and starts with a
    /// letter or digit. The default in YAML is the host name.
    pub name: String,
    /// Failure domain of the node, such as a rack or zone whose nodes are likely to fail together.
    ///
    /// The cluster spreads its voters over the failure domains.
    pub failure_domain: Option<String>,
    /// File with the secret that all nodes of the cluster share. Required if other nodes or clients connect.
    pub secret_file: Option<PathBuf>,
    /// Addresses for the connections between nodes.
    pub membership: MembershipOptions,
    /// Address that accepts clients; default port 7947.
    pub client: ListenOptions,
    /// Address that serves status and metrics over HTTP; default port 7948.
    pub http: ListenOptions,
    /// Options of the Raft engine, which replicates `store.kv.raft`.
    pub raft: RaftOptions,
    /// Options of the CRDT engine, which replicates `store.kv.crdt`.
    pub crdt: CrdtOptions,
}

impl ClusterOptions {
    /// Returns options for a cluster of one node that opens no port and stores its data in `data_dir`.
    #[must_use]
    pub fn new(name: &str, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            name: name.to_owned(),
            failure_domain: None,
            secret_file: None,
            membership: MembershipOptions::default(),
            client: ListenOptions::new(CLIENT_PORT),
            http: ListenOptions::new(HTTP_PORT),
            raft: RaftOptions::new(data_dir),
            crdt: CrdtOptions::default(),
        }
    }
}

/// Addresses for the connections between the nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipOptions {
    /// IP address on which the node listens for other nodes; `0.0.0.0` or `::` for all addresses of the machine.
    ///
    /// By default it is not set: the node is standalone, and accepts no other nodes.
    pub bind_addr: Option<IpAddr>,
    /// Port on which the node listens for other nodes; never 0. The default is 7946.
    pub bind_port: u16,
    /// Address at which other nodes reach this one; None if it is `bind_addr` with `bind_port`.
    pub advertise_addr: Option<HostAddress>,
    /// Nodes to contact first. One reachable node is enough: it knows the others.
    pub join_addrs: Vec<HostAddress>,
}

impl MembershipOptions {
    /// Returns the address on which the node listens for other nodes, or None if `bind_addr` is not set.
    #[must_use]
    pub fn socket_addr(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.bind_addr?, self.bind_port))
    }

    /// Returns the address at which other nodes reach this one, or None if `bind_addr` is not set.
    #[must_use]
    pub fn advertised(&self) -> Option<HostAddress> {
        let bound = self.bind_addr?;
        let bound_address = || HostAddress { host: bound.to_string(), port: self.bind_port };
        Some(self.advertise_addr.clone().unwrap_or_else(bound_address))
    }
}

impl Default for MembershipOptions {
    fn default() -> Self {
        let bind_port = MEMBERSHIP_PORT;
        Self { bind_addr: None, bind_port, advertise_addr: None, join_addrs: Vec::new() }
    }
}

/// Address that accepts clients or HTTP requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenOptions {
    /// IP address to listen on. By default it is not set, which keeps the port closed.
    pub bind_addr: Option<IpAddr>,
    /// Port to listen on; never 0.
    pub bind_port: u16,
}

impl ListenOptions {
    /// Returns options with this port and no IP address, so that the port stays closed.
    #[must_use]
    pub const fn new(bind_port: u16) -> Self {
        Self { bind_addr: None, bind_port }
    }

    /// Returns the socket address to listen on, or None if the port stays closed.
    #[must_use]
    pub fn socket_addr(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.bind_addr?, self.bind_port))
    }
}

/// Role of a node in the Raft cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRole {
    /// The node stores data, and may vote.
    Server,
    /// The node stores nothing, and sends its requests to the servers.
    Client,
}

/// Options of a node's Raft engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftOptions {
    /// Folder for the data and the identity of the node. The default in YAML is `~/.plimsoll/store/<name>`, or
    /// `~/.plimsoll/store/_default` without a name.
    pub data_dir: PathBuf,
    /// Role of the node; default [`RaftRole::Server`].
    pub role: RaftRole,
    /// True if the node may become a voter; default true.
    pub eligible: bool,
    /// Preference for becoming leader or voter; higher wins. Default 100.
    pub priority: u32,
    /// Number of nodes that create the cluster together; default 1.
    ///
    /// With 1, the node creates a cluster alone, or joins the cluster of [`MembershipOptions::join_addrs`] if there are
    /// any. With 0, the node only joins a cluster. Use the same number on all nodes that create a cluster.
    pub bootstrap_expect: usize,
    /// Maximum number of voters; default 5.
    pub max_voters: usize,
    /// Maximum number of standbys, which store data without a vote and replace failed voters; default 4.
    pub max_standbys: usize,
    /// Time between heartbeats of the leader; default 200 ms.
    pub heartbeat_timeout: Duration,
    /// Minimum time without a leader before an election; default 1 s. The maximum is twice as long.
    ///
    /// It must be longer than two heartbeats.
    pub election_timeout: Duration,
    /// Minimum number of applied log entries between two snapshots; default 8,192.
    pub snapshot_threshold: u64,
    /// Maximum tolerated clock skew between nodes; default 10 s.
    pub clock_bound: Duration,
    /// Time for which a voter may be unreachable before a standby replaces it; default 10 min.
    pub failure_timeout: Duration,
}

impl RaftOptions {
    /// Returns the default options, with the data in `data_dir`.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            role: RaftRole::Server,
            eligible: true,
            priority: 100,
            bootstrap_expect: 1,
            max_voters: 5,
            max_standbys: 4,
            heartbeat_timeout: Duration::from_millis(200),
            election_timeout: Duration::from_secs(1),
            snapshot_threshold: 8_192,
            clock_bound: Duration::from_secs(10),
            failure_timeout: Duration::from_mins(10),
        }
    }
}

/// Options of a node's CRDT engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrdtOptions {
    /// Assumed upper bound of the clock skew between nodes; default 5 s.
    ///
    /// Writes already fail if clocks differ by more than half of this bound.
    pub clock_bound: Duration,
    /// Maximum number of deleted and expired entries that the node remembers; default 1,000,000.
    pub max_tombstones: u64,
    /// Reserved for evicting long-absent members, which is not implemented. Must be None, the default.
    pub eviction_horizon: Option<Duration>,
}

impl Default for CrdtOptions {
    fn default() -> Self {
        Self {
            clock_bound: Duration::from_secs(5),
            max_tombstones: 1_000_000,
            eviction_horizon: None,
        }
    }
}

pub(super) const MEMBERSHIP_PORT: u16 = 7946;
pub(crate) const CLIENT_PORT: u16 = 7947;
pub(super) const HTTP_PORT: u16 = 7948;
