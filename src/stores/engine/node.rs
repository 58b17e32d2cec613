//! Opens the cluster node of this process, or a client of the cluster, from the section `cluster`.
//!
//! With the role `client`, the process opens nothing on disk; it sends all requests to the nodes in
//! `membership.join_addrs`. Of several processes with the same role `server`, the first one runs the node. The others
//! are its clients, and stand by to take over (`standby`).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use super::Purpose;
use super::node_folders::NodeFolders;
use super::node_options::client_options;
use super::running_node::RunningNode;
use super::standby::Standby;
use crate::adapters::transport::local;
use crate::core::types::error::{Error, ErrorKind, Outcome, Result};
use crate::network::client::{Client, ClientOptions};
use crate::network::cluster::{ClusterAccess, ClusterSession};
use crate::network::node::ClusterNode;
use crate::stores::config::{ClusterOptions, RaftRole, RegistryEntry};

/// This process's participant in a cluster: a running node, or only a client if the node runs elsewhere.
#[derive(Debug)]
pub struct OpenNode {
    /// The running node, or None if this process is a client.
    running: Option<RunningNode>,
    /// Task of a client that takes over when the process of its node ends.
    standby: Option<Standby>,
    session: Arc<ClusterSession>,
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
        Self::open_for(Purpose::Exclusive, options, entries).await
    }

    /// Opens the node like [`OpenNode::open`], or a client of another process if the purpose allows that.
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
            return Ok(Self::client(client_options(options, servers)?, None));
        }
        let folders = NodeFolders::new(options);
        let running = match RunningNode::start(purpose, options, entries).await {
            Ok(running) => running,
            // An older release, or a process of another user, may still accept clients on its port.
            Err(error) if purpose.shares() && error.kind() == ErrorKind::Unavailable => {
                let address = client_address(options).filter(|_| folders.are_locked());
                let addresses = vec![address.ok_or(error)?];
                return Ok(Self::client(client_options(options, addresses)?, None));
            }
            Err(error) => return Err(error),
        };

        // A node that `plimsoll node` may want back is used through its socket, like that of another process.
        let is_borrowed = |running: &RunningNode| {
            purpose.shares() && running.is_serving() && folders.belong_to_a_server()
        };
        Ok(match running {
            Some(running) if !is_borrowed(&running) => Self::direct(running),
            running => {
                let addresses = local::address_of(&folders.socket).into_iter().collect();
                let name = options.name.clone();
                let standby = Standby::start(options, entries, running);
                Self::client(
                    ClientOptions { addresses, secret: local::SECRET, name },
                    Some(standby),
                )
            }
        })
    }

    fn direct(running: RunningNode) -> Self {
        let session = ClusterSession::new(ClusterAccess::Node(running.node.handle().clone()));
        Self { running: Some(running), standby: None, session: Arc::new(session) }
    }

    fn client(options: ClientOptions, standby: Option<Standby>) -> Self {
        let session = ClusterSession::new(ClusterAccess::Client(Client::new(options)));
        Self { running: None, standby, session: Arc::new(session) }
    }

    /// Takes the node from a client that has taken over. The client goes on using it through the socket.
    pub(super) async fn keep_node(&self) -> Option<Self> {
        self.standby.as_ref()?.keep_node().await.map(Self::direct)
    }

    /// Fails if the node's folders are known to be removed or replaced.
    pub(super) fn check_folders(&self) -> Result<()> {
        let loss = self.running.as_ref().and_then(RunningNode::loss);
        let Some(loss) = loss.or_else(|| self.standby.as_ref()?.loss()) else { return Ok(()) };
        Err(Error::unavailable(format!("the node has stopped: {}; restart the program", loss.what))
            .with_detail("reason", "folder_lost")
            .with_outcome(Outcome::None)
            // A client goes on when another process starts a node.
            .with_retryable(self.standby.is_some()))
    }

    /// Records in the lock files that a server holds them, so that other processes do not wait for their release.
    pub(super) fn mark_locks_as_long_lived(&self) {
        self.running.iter().for_each(RunningNode::mark_locks_as_long_lived);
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
        if let Some(standby) = &self.standby {
            standby.close().await;
        }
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
