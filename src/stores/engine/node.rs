//! Opens the cluster node of this process, or a client of the cluster, from the section `cluster`.
//!
//! With the role `client`, the process opens nothing on disk; it sends all requests to the nodes in
//! `membership.join_addrs`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use super::node_folders::NodeFolders;
use super::node_options::client_options;
use super::running_node::RunningNode;
use crate::adapters::transport::local;
use crate::core::types::error::Result;
use crate::network::client::{Client, ClientOptions};
use crate::network::cluster::{ClusterAccess, ClusterSession};
use crate::network::node::ClusterNode;
use crate::stores::config::{ClusterOptions, RaftRole, RegistryEntry};

/// This process's participant in a cluster: a running node, or only a client if the node runs elsewhere.
#[derive(Debug)]
pub struct OpenNode {
    /// The running node, or None if this process is a client.
    pub(super) running: Option<RunningNode>,
    session: Arc<ClusterSession>,
}

impl OpenNode {
    /// Opens the node or client that the cluster options describe, and starts its HTTP server if it has an address.
    ///
    /// `entries` are the entries of the same configuration. If another process has the node's folders open, this call
    /// waits some seconds for it.
    ///
    /// # Errors
    /// - `UNAVAILABLE` if a folder or an address is in use, or if the node has broken an invariant in this process.
    /// - `INVALID` if the secret can't be read, the folder has the format of another version, or this build does not
    ///   support an option, such as HTTP.
    /// - `INTERNAL` if the folder is damaged.
    pub async fn open(options: &ClusterOptions, entries: &[RegistryEntry]) -> Result<Self> {
        if options.raft.role == RaftRole::Client {
            let client = Self::client_of_cluster(options)?;
            client.resolve_names().await;
            return Ok(client);
        }
        Ok(Self::direct(RunningNode::start(options, entries, None, None).await??))
    }

    pub(super) fn direct(running: RunningNode) -> Self {
        let session = ClusterSession::new(ClusterAccess::Node(running.node.handle().clone()));
        Self { running: Some(running), session: Arc::new(session) }
    }

    pub(super) fn client_of_cluster(options: &ClusterOptions) -> Result<Self> {
        let servers = options.membership.join_addrs.iter().map(ToString::to_string).collect();
        client_options(options, servers).map(Client::patient).map(Self::client)
    }

    pub(super) async fn resolve_names(&self) {
        if let ClusterAccess::Client(client) = self.session.access() {
            client.resolve_names().await;
        }
    }

    pub(super) fn client_of_socket(options: &ClusterOptions) -> Self {
        let NodeFolders { socket, raft_dir, crdt_dir, .. } = NodeFolders::new(options);
        let addresses = local::address_of(&socket).into_iter().collect();
        let options =
            ClientOptions { addresses, secret: local::SECRET, name: options.name.clone() };
        Self::client(Client::of_folders(options, &[raft_dir, crdt_dir]))
    }

    /// Returns None if the node has no port for clients.
    pub(super) fn client_of_port(options: &ClusterOptions) -> Option<Result<Self>> {
        Some(
            client_options(options, vec![client_address(options)?])
                .map(Client::new)
                .map(Self::client),
        )
    }

    fn client(client: Client) -> Self {
        let session = ClusterSession::new(ClusterAccess::Client(client));
        Self { running: None, session: Arc::new(session) }
    }

    /// Makes the writes continue another client session.
    pub(super) fn in_session(self, session: &ClusterSession) -> Self {
        Self { session: Arc::new(session.through(self.session.access().clone())), ..self }
    }

    /// Returns true for a node in this process that takes no more calls.
    pub(super) fn has_stopped(&self) -> bool {
        self.running.as_ref().is_some_and(RunningNode::has_stopped)
    }

    /// Returns the node in this process, or None for a client.
    #[must_use]
    pub const fn node(&self) -> Option<&ClusterNode> {
        match &self.running {
            Some(running) => Some(&running.node),
            None => None,
        }
    }

    /// Stops the node after its acknowledged writes are durable.
    pub async fn close(&self) {
        if let Some(running) = &self.running {
            running.close().await;
        }
    }

    /// Returns the session with which this process writes to the cluster.
    #[must_use]
    pub const fn session(&self) -> &Arc<ClusterSession> {
        &self.session
    }
}

/// Returns the address at which a node on this computer accepts clients, or None if it has no such port.
fn client_address(options: &ClusterOptions) -> Option<String> {
    let mut address = options.client.socket_addr()?;

    // A node that listens on all addresses is reachable on the loopback address.
    match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    Some(address.to_string())
}
