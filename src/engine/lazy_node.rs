//! The cluster node of an engine, opened at its first use.
//!
//! If the node is the only one of its cluster, this process opens it only to write. Until then, the stores are
//! [`LocalStore`](super::local_store::LocalStore)s, which read the data folders directly. Meanwhile, another process
//! may write to the folders.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OnceCell, RwLock, watch};
use tokio::time::timeout;

use super::closed;
use super::node::{OpenNode, Purpose, replica_options};
use super::node_folders::NodeFolders;
use super::saved_folder::SavedFolder;
use crate::cluster::ClusterAccess;
use crate::config::{ClusterOptions, Config, RaftRole};
use crate::crdt::Replica;
use crate::error::{ErrorKind, Result};
use crate::node::{PublishedState, SavedMachine, read_machine, read_replica};

/// Cluster node that opens at its first use.
#[derive(Debug)]
pub(super) struct LazyNode {
    config: Arc<Config>,
    node: OnceCell<OpenNode>,
    raft: SavedFolder<SavedMachine>,
    replicas: SavedFolder<Option<Replica>>,
    /// True once the node is open, or the engine is closed.
    is_opened_or_closed: watch::Sender<bool>,
    /// True once the engine is closed. Locked for reading while the node opens, so that closing waits for it.
    is_closed: RwLock<bool>,
}

impl LazyNode {
    /// Returns the unopened node of a configuration, or None if it enables no cluster.
    pub(super) fn of(config: &Arc<Config>) -> Option<Arc<Self>> {
        // Until this process opens the node, its stores read the saved data from these folders.
        let folders = NodeFolders::of(config.cluster()?);
        let (raft, replicas) = (folders.raft.clone(), folders.replicas.clone());
        Some(Arc::new(Self {
            config: Arc::clone(config),
            node: OnceCell::new(),
            raft: SavedFolder::new(raft),
            replicas: SavedFolder::new(replicas),
            is_opened_or_closed: watch::Sender::new(false),
            is_closed: RwLock::new(false),
        }))
    }

    /// Returns the node, and opens it if necessary. If another process runs the node, and this one only wants to use
    /// it, this process becomes a client of that node.
    ///
    /// # Errors
    /// As [`OpenNode::open`]; `UNAVAILABLE` after [`LazyNode::close`].
    pub(super) async fn open(&self, purpose: Purpose) -> Result<&OpenNode> {
        let is_closed = self.is_closed.read().await;
        if *is_closed {
            return Err(closed());
        }
        let node = self.node.get_or_try_init(|| self.open_now(purpose)).await?;
        self.is_opened_or_closed.send_replace(true);
        if purpose == Purpose::RunNode {
            // The folders stay open for long, so other processes need not wait for them.
            node.announce();
        }
        Ok(node)
    }

    async fn open_now(&self, purpose: Purpose) -> Result<OpenNode> {
        let opened = OpenNode::open_for(purpose, self.options(), self.config.entries()).await;
        match opened {
            Err(error)
                if purpose == Purpose::UseStores && error.kind() == ErrorKind::Unavailable =>
            {
                OpenNode::client_of_running_node(self.options())?.ok_or(error)
            }
            opened => opened,
        }
    }

    /// Returns the node, or None if this process has not opened it.
    ///
    /// # Errors
    /// `UNAVAILABLE` after [`LazyNode::close`].
    pub(super) async fn opened(&self) -> Result<Option<&OpenNode>> {
        if self.is_closed().await { Err(closed()) } else { Ok(self.node.get()) }
    }

    /// Reads the saved data of the Raft engine from its folder, which any process may have written.
    ///
    /// # Errors
    /// `UNAVAILABLE` if it can't be read, `INTERNAL` if it is damaged.
    pub(super) async fn saved_machine(&self) -> Result<SavedMachine> {
        self.raft.read(read_machine).await
    }

    /// Reads the saved durable CRDT replica from its folder. Returns None if the folder has none.
    ///
    /// # Errors
    /// As [`LazyNode::saved_machine`].
    pub(super) async fn saved_replica(&self) -> Result<Option<Replica>> {
        let options = replica_options(&self.options().crdt);
        self.replicas.read(move |copy| read_replica(copy, options)).await
    }

    /// Checks that the data folders belong to this node.
    ///
    /// # Errors
    /// As [`NodeFolders::check_owner`].
    pub(super) fn check_owner(&self) -> Result<()> {
        NodeFolders::of(self.options()).check_owner()
    }

    /// Runs the node until it has removed an expired entry, so that watches see the removal.
    ///
    /// `revision` is the last known one. [`LazyNode::close`] waits until this method is done.
    ///
    /// # Errors
    /// As [`OpenNode::open`]; `UNAVAILABLE` after [`LazyNode::close`].
    pub(super) async fn remove_expired(&self, revision: u64) -> Result<()> {
        let is_closed = self.is_closed.read().await;
        if *is_closed {
            return Err(closed());
        }
        let node = OpenNode::open(self.options(), self.config.entries()).await?;
        if let ClusterAccess::Node(handle) = node.session().access() {
            // A node removes expired entries by itself. Each removal is a change, and creates a new revision.
            let mut published = handle.published();
            let is_done = |published: &PublishedState| published.machine.revision() > revision;
            // Expired entries that are left after the timeout are removed the next time.
            _ = timeout(REMOVAL_WAIT, published.wait_for(is_done)).await;
        }
        node.close().await;
        Ok(())
    }

    /// Returns true if any process has written data to the folders.
    pub(super) fn has_data(&self) -> bool {
        self.node.get().is_some() || !NodeFolders::of(self.options()).are_unused()
    }

    /// Returns true if a process has the data folders open.
    pub(super) fn is_locked(&self) -> bool {
        NodeFolders::of(self.options()).are_locked()
    }

    /// Returns true if the node is the only one of its cluster.
    pub(super) fn is_only_node(&self) -> bool {
        let options = self.options();
        options.raft.role == RaftRole::Server && options.membership.socket_addr().is_none()
    }

    /// Returns a value that becomes true once the node is open, or the engine is closed.
    pub(super) fn is_opened_or_closed(&self) -> watch::Receiver<bool> {
        self.is_opened_or_closed.subscribe()
    }

    pub(super) async fn is_closed(&self) -> bool {
        *self.is_closed.read().await
    }

    /// Closes the engine's access to the node, and stops the node if it is open.
    pub(super) async fn close(&self) {
        *self.is_closed.write().await = true;
        self.is_opened_or_closed.send_replace(true);
        if let Some(node) = self.node.get() {
            node.close().await;
        }
    }

    fn options(&self) -> &ClusterOptions {
        self.config.cluster().expect("a lazy node has a cluster")
    }
}

/// Maximum time for which a node runs to remove expired entries.
const REMOVAL_WAIT: Duration = Duration::from_secs(2);
