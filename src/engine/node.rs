//! Opens the cluster node of this process, or a client of the cluster, from the section `cluster`.
//!
//! A server opens its folders, then its HTTP address, then the node. A client opens nothing on disk; it sends all
//! requests to the nodes in `membership.join_addrs`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
#[cfg(feature = "http")]
use std::time::{Duration, Instant};

use super::node_folders::NodeFolders;
use super::node_options::{client_options, node_options};
use crate::client::Client;
use crate::cluster::{ClusterAccess, ClusterSession};
use crate::config::{ClusterOptions, RaftRole, RegistryEntry};
use crate::error::{Error, Result};
#[cfg(feature = "http")]
use crate::http::{HttpListener, HttpServer};
use crate::node::{ClusterNode, RandomNumbers};
use crate::storage_fs::{FolderLock, FsDisk};

/// Maximum time to wait for the HTTP address to become free.
#[cfg(feature = "http")]
const BIND_TIMEOUT: Duration = Duration::from_secs(1);
#[cfg(feature = "http")]
const BIND_RETRY_DELAY: Duration = Duration::from_millis(10);

/// This process's participant in a cluster: a running node, or only a client if the node runs elsewhere.
#[derive(Debug)]
pub struct OpenNode {
    /// The running node, or None if this process is only a client of the cluster.
    node: Option<ClusterNode>,
    /// HTTP server, or None if the configuration has no address for it.
    #[cfg(feature = "http")]
    http: Option<HttpServer>,
    session: Arc<ClusterSession>,
    /// Locks of the node's folders; empty for a client.
    locks: Vec<FolderLock>,
}

/// Reason why a process starts its cluster node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The process only needs to read and write stores, often briefly.
    UseStores,
    /// The process is a server that runs the node until it is stopped, like `plimsoll node`.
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

    /// Opens the node like [`OpenNode::open`]. With [`Purpose::RunNode`], also waits for a previous server to exit.
    ///
    /// # Errors
    /// As [`OpenNode::open`].
    pub(super) async fn open_for(
        purpose: Purpose,
        options: &ClusterOptions,
        entries: &[RegistryEntry],
    ) -> Result<Self> {
        if options.raft.role == RaftRole::Client {
            let servers = options.membership.join_addrs.iter().map(ToString::to_string).collect();
            return Self::client(options, servers);
        }

        // Check everything before the first change on disk, so that a failed start leaves nothing behind.
        reject_unsupported_eviction(options)?;
        let node_options = node_options(options, entries)?;
        let folders = NodeFolders::new(options);
        folders.check_no_data_is_left_behind()?;
        folders.check_writable()?;
        #[cfg(feature = "http")]
        check_http_address_is_free(options, &folders).await?;
        #[cfg(not(feature = "http"))]
        reject_unsupported_http(options)?;

        let wait_for_server_exit = purpose == Purpose::RunNode;
        let disks = folders.open(wait_for_server_exit).await?;
        let mut locks = vec![disks.raft.lock()];
        locks.extend(disks.crdt.as_ref().map(FsDisk::lock));

        // Bind only now: the process that held the folder locks may also have held the address.
        #[cfg(feature = "http")]
        let listener = bind_http(options).await?;
        let node = ClusterNode::open_on(disks, node_options, RandomNumbers::from_system()).await?;
        let handle = node.handle().clone();
        Ok(Self {
            node: Some(node),
            #[cfg(feature = "http")]
            http: listener.map(|listener| listener.serve(handle.clone(), Some(folders.raft_dir))),
            session: Arc::new(ClusterSession::new(ClusterAccess::Node(handle))),
            locks,
        })
    }

    /// Returns a client of another local process that already runs this node.
    ///
    /// Returns None if no process runs the node, or the node accepts no clients.
    ///
    /// # Errors
    /// `INVALID` for a secret that can't be read.
    pub(super) fn connect_to_other_process(options: &ClusterOptions) -> Result<Option<Self>> {
        let is_running = NodeFolders::new(options).are_locked();
        if !is_running {
            return Ok(None);
        }
        let Some(mut address) = options.client.socket_addr() else { return Ok(None) };

        // A node that listens on all addresses is reachable on the loopback address.
        match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
            _ => {}
        }
        Self::client(options, vec![address.to_string()]).map(Some)
    }

    fn client(options: &ClusterOptions, server_addresses: Vec<String>) -> Result<Self> {
        let client = Client::new(client_options(options, server_addresses)?);
        Ok(Self {
            node: None,
            #[cfg(feature = "http")]
            http: None,
            session: Arc::new(ClusterSession::new(ClusterAccess::Client(client))),
            locks: Vec::new(),
        })
    }

    /// Records in the lock files that a server holds them, so that other processes do not wait for their release.
    pub(super) fn mark_locks_as_long_lived(&self) {
        for lock in &self.locks {
            // A failure is harmless: other processes then wait a few seconds for the lock.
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

/// Test-binds the HTTP address before a node's first start, so that a busy address leaves no data folders behind.
///
/// # Errors
/// `UNAVAILABLE` if the address is in use.
#[cfg(feature = "http")]
async fn check_http_address_is_free(
    options: &ClusterOptions,
    folders: &NodeFolders<'_>,
) -> Result<()> {
    let folders_exist = || folders.have_data() || folders.are_locked();
    if folders_exist() {
        return Ok(());
    }
    let bind_result = bind_http_or_give_up(options, folders_exist).await;

    // Another process may have started the same node meanwhile. A busy address is then expected.
    if folders_exist() {
        return Ok(());
    }
    bind_result.map(|_listener| ())
}

/// Binds the HTTP address. Returns None if no address is configured.
#[cfg(feature = "http")]
async fn bind_http(options: &ClusterOptions) -> Result<Option<HttpListener>> {
    let never_give_up_early = || false;
    bind_http_or_give_up(options, never_give_up_early).await
}

/// Binds the HTTP address, if one is configured. Retries until [`BIND_TIMEOUT`], or until `should_give_up` is true.
///
/// # Errors
/// `UNAVAILABLE` if the address is in use.
#[cfg(feature = "http")]
async fn bind_http_or_give_up(
    options: &ClusterOptions,
    should_give_up: impl Fn() -> bool,
) -> Result<Option<HttpListener>> {
    let Some(address) = options.http.socket_addr() else { return Ok(None) };
    let deadline = Instant::now() + BIND_TIMEOUT;
    loop {
        match HttpListener::bind(address).await {
            Ok(listener) => return Ok(Some(listener)),
            Err(error) if Instant::now() >= deadline || should_give_up() => return Err(error),
            // Another starting process could be holding the address briefly, to test that it is free.
            Err(_) => tokio::time::sleep(BIND_RETRY_DELAY).await,
        }
    }
}

/// Rejects the option to evict long-absent members, which is not implemented.
fn reject_unsupported_eviction(options: &ClusterOptions) -> Result<()> {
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
fn reject_unsupported_http(options: &ClusterOptions) -> Result<()> {
    if options.http.socket_addr().is_some() {
        return Err(Error::invalid(
            "this build has no HTTP server: build it with the feature http, or remove the \
             section cluster.http",
        )
        .with_detail("field", "cluster.http"));
    }
    Ok(())
}
