//! Opens the cluster node of this process, or a client of the cluster, from the section `cluster`.
//!
//! A server opens its folders, then its HTTP address, then the node. A client opens nothing on disk; it sends all
//! requests to the nodes in `membership.join_addrs`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;
#[cfg(feature = "http")]
use std::time::Instant;

use super::node_folders::NodeFolders;
use crate::client::{Client, ClientOptions};
use crate::clock::Clock;
use crate::cluster::{ClusterAccess, ClusterSession};
use crate::config::{
    ClusterOptions, CrdtOptions, CrdtStoreOptions, EntryKind, RaftOptions, RaftRole, RegistryEntry,
};
use crate::crdt;
use crate::error::{Error, Result};
use crate::gossip::ReplicaKind;
#[cfg(feature = "http")]
use crate::http::{HttpListener, HttpServer};
use crate::keyspace::Keyspace;
use crate::node::{ClusterNode, NetworkOptions, NodeOptions, RandomNumbers};
use crate::raft;
use crate::storage_fs::{FolderLock, FsDisk};
use crate::store::{RawWallClock, WallClock};
use crate::transport::Secret;

/// Access to a cluster: a node in this process, or a client of other nodes.
#[derive(Debug)]
pub struct OpenNode {
    /// Node in this process, or None for a client.
    node: Option<ClusterNode>,
    /// HTTP server, or None if the configuration has no address for it.
    #[cfg(feature = "http")]
    http: Option<HttpServer>,
    session: Arc<ClusterSession>,
    /// Locks of the node's folders; empty for a client.
    locks: Vec<FolderLock>,
}

/// Reason to open a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Reading and writing stores.
    UseStores,
    /// Running the node until it is stopped, as `plimsoll node` does.
    RunNode,
}

impl OpenNode {
    /// Opens the node or client that the cluster options describe, and starts its HTTP server if it has an address.
    ///
    /// `entries` are the entries of the same configuration. If another process has the node's folders open, this call
    /// waits some seconds for it.
    ///
    /// # Errors
    /// - `UNAVAILABLE` if a folder or an address is in use.
    /// - `INVALID` if the secret can't be read, the folder has the format of another version, or this build does not
    ///   support an option, such as HTTP.
    /// - `INTERNAL` if the folder is damaged.
    pub async fn open(options: &ClusterOptions, entries: &[RegistryEntry]) -> Result<Self> {
        Self::open_for(Purpose::UseStores, options, entries).await
    }

    /// Opens the node like [`OpenNode::open`], for the given purpose.
    ///
    /// # Errors
    /// As [`OpenNode::open`].
    pub(super) async fn open_for(
        purpose: Purpose,
        options: &ClusterOptions,
        entries: &[RegistryEntry],
    ) -> Result<Self> {
        if options.raft.role == RaftRole::Client {
            let access = ClusterAccess::Client(Client::new(client_options(options)?));
            return Ok(Self::new(access, None));
        }

        // All checks come before the first change on disk, so that a failed start leaves nothing behind.
        refuse_eviction(options)?;
        let node_options = node_options(options, entries)?;
        let folders = NodeFolders::of(options);
        folders.check_owner()?;
        folders.check_writable()?;
        #[cfg(feature = "http")]
        check_http(options, &folders).await?;
        #[cfg(not(feature = "http"))]
        refuse_http(options)?;

        let disks = folders.open(purpose == Purpose::RunNode).await?;
        let locks = [Some(&disks.raft), disks.crdt.as_ref()].into_iter().flatten();
        let locks = locks.map(FsDisk::lock).collect();
        // A process that had the folders until now may have used the same address, so it is bound only after they are
        // open.
        #[cfg(feature = "http")]
        let listener = listen_http(options, || false).await?;
        let node = ClusterNode::open_on(disks, node_options, RandomNumbers::from_system()).await?;
        let handle = node.handle().clone();
        Ok(Self {
            locks,
            #[cfg(feature = "http")]
            http: listener
                .map(|listener| listener.serve(handle.clone(), Some(folders.raft.clone()))),
            ..Self::new(ClusterAccess::Node(handle), Some(node))
        })
    }

    /// Returns a client of the node that another process runs with this configuration. Returns None if there is no such
    /// process, or its node accepts no clients.
    ///
    /// # Errors
    /// `INVALID` for a secret that can't be read.
    pub(super) fn client_of_running_node(options: &ClusterOptions) -> Result<Option<Self>> {
        let is_running = NodeFolders::of(options).are_locked();
        let Some(mut address) = options.client.socket_addr().filter(|_| is_running) else {
            return Ok(None);
        };
        // A node that listens on all addresses is reachable on the loopback address.
        match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
            _ => {}
        }
        let (addresses, name) = (vec![address.to_string()], options.name.clone());
        let client = Client::new(ClientOptions { addresses, secret: secret(options)?, name });
        Ok(Some(Self::new(ClusterAccess::Client(client), None)))
    }

    fn new(access: ClusterAccess, node: Option<ClusterNode>) -> Self {
        Self {
            node,
            #[cfg(feature = "http")]
            http: None,
            session: Arc::new(ClusterSession::new(access)),
            locks: Vec::new(),
        }
    }

    /// Announces to other processes that this one keeps the folders until it is stopped, so that they do not wait.
    pub(super) fn announce(&self) {
        for lock in &self.locks {
            // If the announcement fails, other processes wait some seconds.
            _ = lock.announce_node();
        }
    }

    /// Returns the node in this process, or None for a client.
    #[must_use]
    pub const fn node(&self) -> Option<&ClusterNode> {
        self.node.as_ref()
    }

    /// Stops the node after its acknowledged writes are durable.
    pub async fn close(&self) {
        #[cfg(feature = "http")]
        if let Some(http) = &self.http {
            http.close().await;
        }
        if let Some(node) = &self.node {
            node.close().await;
        }
    }

    /// Returns the session with which this process writes to the cluster.
    #[must_use]
    pub const fn session(&self) -> &Arc<ClusterSession> {
        &self.session
    }
}

/// Checks that the HTTP address is free before any folder is created, so that a failed start leaves no folders behind.
/// The check ends early if another process creates the folders.
///
/// # Errors
/// As [`listen_http`].
#[cfg(feature = "http")]
async fn check_http(options: &ClusterOptions, folders: &NodeFolders<'_>) -> Result<()> {
    let has_folders = || !folders.are_unused() || folders.are_locked();
    if has_folders() {
        return Ok(());
    }
    let listener = listen_http(options, has_folders).await;
    if has_folders() { Ok(()) } else { listener.map(drop) }
}

/// Binds the HTTP address, if the configuration has one. If the address is in use, tries again for [`ADDRESS_WAIT`],
/// or until `should_stop` returns true.
///
/// # Errors
/// `UNAVAILABLE` if the address is in use.
#[cfg(feature = "http")]
async fn listen_http(
    options: &ClusterOptions,
    should_stop: impl Fn() -> bool,
) -> Result<Option<HttpListener>> {
    let Some(address) = options.http.socket_addr() else { return Ok(None) };
    let deadline = Instant::now() + ADDRESS_WAIT;
    loop {
        match HttpListener::bind(address).await {
            // Another process may use the address only for a moment, in `check_http`.
            Err(_) if Instant::now() < deadline && !should_stop() => {
                tokio::time::sleep(ADDRESS_PAUSE).await;
            }
            listener => return listener.map(Some),
        }
    }
}

/// Rejects an eviction horizon, which this build does not support, instead of ignoring it.
fn refuse_eviction(options: &ClusterOptions) -> Result<()> {
    if options.crdt.eviction_horizon.is_some() {
        return Err(Error::invalid(
            "this build can't evict absent members: write \
             cluster.crdt.eviction_horizon: 0, and remove a member that will not come back",
        )
        .with_detail("field", "cluster.crdt.eviction_horizon"));
    }
    Ok(())
}

/// Rejects an HTTP address, which this build does not support, instead of ignoring it.
#[cfg(not(feature = "http"))]
fn refuse_http(options: &ClusterOptions) -> Result<()> {
    if options.http.socket_addr().is_some() {
        return Err(Error::invalid(
            "this build has no HTTP server: build it with the feature http, or remove the \
             section cluster.http",
        )
        .with_detail("field", "cluster.http"));
    }
    Ok(())
}

fn secret(options: &ClusterOptions) -> Result<Secret> {
    let in_field = |error: Error| error.with_detail("field", "cluster.secret_file");
    let Some(file) = &options.secret_file else {
        return Err(in_field(Error::invalid("a cluster of several nodes needs its secret")));
    };
    Secret::from_file(file).map_err(|error| in_field(Error::invalid(error.to_string())))
}

fn client_options(options: &ClusterOptions) -> Result<ClientOptions> {
    Ok(ClientOptions {
        addresses: options.membership.join_addrs.iter().map(ToString::to_string).collect(),
        secret: secret(options)?,
        name: options.name.clone(),
    })
}

/// Returns the addresses of the node, or None if it accepts neither other nodes nor clients.
fn network_options(options: &ClusterOptions) -> Result<Option<NetworkOptions>> {
    let membership = &options.membership;
    let listen = membership.socket_addr().map(|address| address.to_string());
    let listen_clients = options.client.socket_addr().map(|address| address.to_string());
    if listen.is_none() && listen_clients.is_none() {
        return Ok(None);
    }
    // An empty address means that the node accepts only clients, and no other nodes.
    let listen = listen.unwrap_or_default();
    let advertise = membership.advertised().map_or(listen.clone(), |address| address.to_string());
    let join = membership.join_addrs.iter().map(ToString::to_string).collect();
    let secret = secret(options)?;
    Ok(Some(NetworkOptions { secret, listen, listen_clients, advertise, join }))
}

fn node_options(options: &ClusterOptions, entries: &[RegistryEntry]) -> Result<NodeOptions> {
    let (membership, raft) = (&options.membership, &options.raft);
    let network = network_options(options)?;
    // Members detect each other's wrong clocks, so they need the system time as it is (`BareWallClock`). The clock of a
    // node without members must never go back (`WallClock`).
    let clock: Arc<dyn Clock> = match membership.socket_addr() {
        Some(_) => Arc::new(RawWallClock),
        None => Arc::new(WallClock::new()),
    };
    // `bootstrap_expect` is the number of nodes that create a cluster together. A single node creates one at once,
    // unless it has addresses of a cluster to join. With 0, a node never creates one.
    let is_joining = raft.bootstrap_expect <= 1 && !membership.join_addrs.is_empty();
    Ok(NodeOptions {
        network,
        bootstrap_expect: raft.bootstrap_expect.max(1),
        may_found: raft.bootstrap_expect > 0 && !is_joining,
        is_eligible: raft.eligible,
        failure_domain: options.failure_domain.clone(),
        voters_max: raft.max_voters,
        standbys_max: raft.max_standbys,
        failure_timeout_ms: milliseconds(raft.failure_timeout),
        raft: engine_options(raft),
        crdt: replica_options(&options.crdt),
        namespaces: crdt_namespaces(entries),
        ..NodeOptions::alone(&options.name, clock)
    })
}

pub(super) fn replica_options(options: &CrdtOptions) -> crdt::Options {
    crdt::Options {
        clock_bound_ms: milliseconds(options.clock_bound),
        tombstones_max: usize::try_from(options.max_tombstones).unwrap_or(usize::MAX),
        ..crdt::Options::default()
    }
}

/// Converts the Raft options.
fn engine_options(options: &RaftOptions) -> raft::Options {
    // A heartbeat lasts at least two ticks, so that it is late by at most half its period.
    let heartbeat_ms = milliseconds(options.heartbeat_timeout).max(2);
    let tick_ms = (heartbeat_ms / 2).min(TICK_MS_MAX);
    let ticks = |ms: u64| usize::try_from(ms.div_ceil(tick_ms)).unwrap_or(usize::MAX);
    raft::Options {
        tick_ms,
        heartbeat_ticks: ticks(heartbeat_ms),
        election_ticks: ticks(milliseconds(options.election_timeout)),
        clock_bound_ms: milliseconds(options.clock_bound),
        snapshot_threshold: options.snapshot_threshold,
        priority: i64::from(options.priority),
        ..raft::Options::default()
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Maximum wait for an HTTP address that is in use.
#[cfg(feature = "http")]
const ADDRESS_WAIT: Duration = Duration::from_secs(1);
#[cfg(feature = "http")]
const ADDRESS_PAUSE: Duration = Duration::from_millis(10);

/// Longest tick in milliseconds. The engine checks the deadlines of requests once per tick.
const TICK_MS_MAX: u64 = 100;

/// Returns the replica, durable or volatile, of each namespace. The node sends this map to other nodes.
fn crdt_namespaces(entries: &[RegistryEntry]) -> BTreeMap<Keyspace, ReplicaKind> {
    let of = |entry: &RegistryEntry| match entry.kind() {
        EntryKind::CrdtStore(CrdtStoreOptions { keyspace, durable }) => {
            let space = if *durable { ReplicaKind::Durable } else { ReplicaKind::Volatile };
            Some((keyspace.clone(), space))
        }
        _ => None,
    };
    entries.iter().filter_map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_defaults_match_the_engine_defaults() {
        let options = engine_options(&RaftOptions::new("folder"));
        assert_eq!(options, raft::Options { priority: 100, ..raft::Options::default() });
        assert_eq!(replica_options(&CrdtOptions::default()), crdt::Options::default());
    }

    #[test]
    fn membership_options_reach_the_node() {
        let mut options = ClusterOptions::new("n1", "folder");
        let alone = node_options(&options, &[]).expect("a node alone");
        assert_eq!((alone.voters_max, alone.standbys_max), (5, 4));
        assert_eq!((alone.failure_timeout_ms, alone.is_eligible), (600_000, true));
        options.failure_domain = Some("rack-7".into());
        options.raft.eligible = false;
        options.raft.priority = 7;
        options.raft.max_voters = 3;
        options.raft.max_standbys = 1;
        options.raft.failure_timeout = Duration::from_mins(1);
        let node = node_options(&options, &[]).expect("a node alone");
        assert_eq!((node.voters_max, node.standbys_max), (3, 1));
        assert_eq!((node.failure_timeout_ms, node.is_eligible), (60_000, false));
        assert_eq!((node.failure_domain.as_deref(), node.raft.priority), (Some("rack-7"), 7));
    }

    #[test]
    fn short_heartbeats_have_short_ticks() {
        let options = RaftOptions {
            heartbeat_timeout: Duration::from_millis(20),
            election_timeout: Duration::from_millis(150),
            ..RaftOptions::new("folder")
        };
        let options = engine_options(&options);
        let raft::Options { tick_ms, heartbeat_ticks, election_ticks, .. } = options;
        assert_eq!((tick_ms, heartbeat_ticks, election_ticks), (10, 2, 15));
    }
}
