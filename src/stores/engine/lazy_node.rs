//! The cluster node of an engine, opened at its first use.
//!
//! To *open* the node means to lock its data folders and to start it in this process. A *standalone* node, which
//! accepts no other nodes, is opened only for a write. Until then, reads use the data folders directly, and another
//! process may write to them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{OnceCell, RwLock, watch};
use tokio::time::timeout;

use super::folder_cache::FolderCache;
use super::node::OpenNode;
use super::node_folders::NodeFolders;
use super::node_options::replica_options;
use super::{Purpose, engine_closed};
use crate::core::crdt::Replica;
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::network::cluster::ClusterAccess;
use crate::network::node::{SavedMachine, read_machine, read_replica};
use crate::stores::config::{ClusterOptions, Config, RaftRole};

/// Maximum time to wait for a temporarily started node to remove an expired entry.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Cluster node that starts at its first use.
#[derive(Debug)]
pub(super) struct LazyNode {
    config: Arc<Config>,
    purpose: Purpose,
    node: OnceCell<OpenNode>,
    /// The node that the client in `node` had taken over when the program asked for the node itself.
    kept: OnceCell<OpenNode>,
    machine_cache: FolderCache<SavedMachine>,
    replica_cache: FolderCache<Option<Replica>>,
    /// Set when the node starts or the engine closes, so that watches stop polling the data folders.
    stop_polling: watch::Sender<bool>,
    /// True once the engine is closed. Read-locked while the node starts, so that closing waits for the start.
    is_closed: RwLock<bool>,
}

impl LazyNode {
    /// Creates the node without starting it. Returns None if the configuration enables no cluster.
    pub(super) fn from_config(config: &Arc<Config>, purpose: Purpose) -> Option<Self> {
        let folders = NodeFolders::new(config.cluster()?);
        Some(Self {
            config: Arc::clone(config),
            purpose,
            node: OnceCell::new(),
            kept: OnceCell::new(),
            machine_cache: FolderCache::new(folders.raft_dir),
            replica_cache: FolderCache::new(folders.crdt_dir),
            stop_polling: watch::Sender::new(false),
            is_closed: RwLock::new(false),
        })
    }

    /// Returns the node that this process has opened, or a client of another process that serves it.
    ///
    /// Returns None if reads have to use the files. A command always does, because as a client it would stand by, and
    /// could end up with the folders.
    ///
    /// # Errors
    /// `UNAVAILABLE` after [`LazyNode::close`].
    pub(super) async fn get_if_running(&self) -> Result<Option<&OpenNode>> {
        if self.is_closed().await {
            return Err(engine_closed());
        }
        match self.node.get() {
            None if self.purpose == Purpose::Embedded && self.folders().are_served() => {
                self.get_or_open().await.map(Some)
            }
            node => Ok(node),
        }
    }

    /// Returns the node or a client of it, and opens that at the first call.
    ///
    /// # Errors
    /// As [`OpenNode::open`]; `UNAVAILABLE` after [`LazyNode::close`].
    pub(super) async fn get_or_open(&self) -> Result<&OpenNode> {
        self.get_or_open_for(self.purpose).await
    }

    /// Returns the node for a program that wants to run it for good.
    ///
    /// # Errors
    /// As [`LazyNode::get_or_open`].
    pub(super) async fn run(&self) -> Result<&OpenNode> {
        let is_server = self.purpose == Purpose::Server;
        let node =
            self.get_or_open_for(if is_server { self.purpose } else { Purpose::RunNode }).await?;
        let _is_closed = self.is_closed.read().await;
        let kept = self.kept.get_or_try_init(|| async { node.keep_node().await.ok_or(()) }).await;
        let node = kept.unwrap_or(node);
        node.mark_locks_as_long_lived();
        Ok(node)
    }

    async fn get_or_open_for(&self, purpose: Purpose) -> Result<&OpenNode> {
        // Hold the lock until the node is open, so that `close` cannot miss the node.
        let is_closed = self.is_closed.read().await;
        if *is_closed {
            return Err(engine_closed());
        }
        let open = || OpenNode::open_for(purpose, self.options(), self.config.entries());
        let node = self.node.get_or_try_init(open).await?;

        // Watches can now use the node instead of polling its files.
        self.stop_polling.send_replace(true);
        Ok(node)
    }

    /// Reads the Raft state machine from disk, without starting the node.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the folder can't be read, `INTERNAL` if it is damaged.
    pub(super) async fn read_saved_machine(&self) -> Result<SavedMachine> {
        self.machine_cache.get_or_load(read_machine).await
    }

    /// Reads the CRDT replica from disk, without starting the node. Returns None if no replica was saved.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the folder can't be read, `INTERNAL` if it is damaged.
    pub(super) async fn read_saved_replica(&self) -> Result<Option<Replica>> {
        let options = replica_options(&self.options().crdt);
        self.replica_cache.get_or_load(move |files| read_replica(files, options)).await
    }

    /// Starts a temporary node, waits until it has removed an expired entry, and stops it again.
    ///
    /// [`LazyNode::close`] waits until this method is done.
    ///
    /// # Errors
    /// As [`OpenNode::open`]; `UNAVAILABLE` after [`LazyNode::close`].
    pub(super) async fn remove_expired_with_temporary_node(
        &self,
        revision_before: u64,
    ) -> Result<()> {
        let is_closed = self.is_closed.read().await;
        if *is_closed {
            return Err(engine_closed());
        }

        // A running node removes expired entries by itself, and each removal raises the revision.
        let temporary_node = OpenNode::open(self.options(), self.config.entries()).await?;
        if let ClusterAccess::Node(handle) = temporary_node.session().access() {
            let mut node_state = handle.published();
            let removal = node_state.wait_for(|state| state.machine.revision() > revision_before);
            // After a timeout, the entry stays until the next attempt.
            _ = timeout(REMOVAL_TIMEOUT, removal).await;
        }
        temporary_node.close().await;
        Ok(())
    }

    /// Returns true if the node is running in this process, or has left data on disk.
    pub(super) fn has_data(&self) -> bool {
        self.node.initialized() || self.folders().have_data()
    }

    /// Returns true if the node is a server that accepts no connections from other nodes.
    pub(super) fn is_standalone(&self) -> bool {
        let options = self.options();
        options.raft.role == RaftRole::Server && options.membership.socket_addr().is_none()
    }

    /// Subscribes to a flag that is set when the node starts or the engine closes.
    pub(super) fn subscribe_to_stop_polling(&self) -> watch::Receiver<bool> {
        self.stop_polling.subscribe()
    }

    pub(super) async fn is_closed(&self) -> bool {
        *self.is_closed.read().await
    }

    /// Stops the node if it is running, and prevents later starts.
    pub(super) async fn close(&self) {
        *self.is_closed.write().await = true;
        self.stop_polling.send_replace(true);
        for node in self.node.get().into_iter().chain(self.kept.get()) {
            node.close().await;
        }
    }

    pub(super) fn folders(&self) -> NodeFolders<'_> {
        NodeFolders::new(self.options())
    }

    fn options(&self) -> &ClusterOptions {
        self.config.cluster().expect("a node exists only if the configuration enables a cluster")
    }
}

/// Weak reference to a [`LazyNode`], so that a leftover store or watch does not keep a dropped engine's node running.
#[derive(Clone)]
pub(super) struct WeakNode(Weak<LazyNode>);

impl WeakNode {
    pub(super) fn new(node: &Arc<LazyNode>) -> Self {
        Self(Arc::downgrade(node))
    }

    /// Fails if the node is open, and has lost its folders.
    pub(super) fn check_folders(&self) -> Result<()> {
        self.0
            .upgrade()
            .and_then(|lazy| lazy.node.get().map(OpenNode::check_folders))
            .unwrap_or(Ok(()))
    }

    /// Returns the node, or `CANCELED` if the engine was dropped.
    pub(super) fn upgrade(&self) -> Result<Arc<LazyNode>> {
        self.0.upgrade().ok_or_else(store_closed)
    }
}

pub(super) fn store_closed() -> Error {
    Error::new(ErrorKind::Canceled, "the store is closed")
}
