//! Replicated store whose node this process has not opened.
//!
//! The node is standalone, or runs in another process. Until the first write of this process, all reads and watches
//! use the data folders of the node directly. They take no lock and create no data, so that any number of processes can
//! read while one writes. The first write opens the node in this process, which then keeps the folders open.
//! If another process runs the node and serves this one, a program reads from that process instead.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::OnceCell;

use super::boxed;
use super::lazy_node::{LazyNode, WeakNode};
use super::node::OpenNode;
use super::polling_watch::PollingWatch;
use crate::core::kv::{SessionId, SessionStamp};
use crate::core::policy::Rights;
use crate::core::types::entry::{
    Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read, Shapes, Version,
};
use crate::core::types::error::{Outcome, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::{Shape, Value};
use crate::network::node::SavedMachine;
use crate::stores::config::{CrdtStoreOptions, RaftStoreOptions};
use crate::stores::store::{
    CrdtStore, Info, RaftStore, ResolvedWrite, SavedStore, Store, Watch, WatchCursor, WatchQuery,
};

/// Maximum time to wait for a CRDT replica to receive the data of the other members.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Replicated store that starts its cluster node at the first write, or when the files on disk cannot
/// answer a read.
pub(super) struct LazyStore {
    node: WeakNode,
    kind: ReplicatedKind,
    /// The store that sends requests to the running node. Empty until this process starts the node.
    live_store: OnceCell<Arc<dyn Store>>,
}

/// Place from which a read takes its entries.
enum ReadSource<'a> {
    /// The running node serves the read.
    Live(&'a Arc<dyn Store>),
    /// The read uses entries that were loaded from the node's files.
    Disk(SavedStore),
    /// Nothing was written yet, so the store has no entries.
    Empty,
}

impl LazyStore {
    pub(super) fn new(node: &Arc<LazyNode>, kind: ReplicatedKind) -> Self {
        Self { node: WeakNode::new(node), kind, live_store: OnceCell::new() }
    }

    /// Loads the store's data from disk, to report damage before the first read.
    ///
    /// # Errors
    /// The same errors as a read of the store.
    pub(super) async fn check_saved_data_is_readable(&self) -> Result<()> {
        let lazy_node = self.node.upgrade()?;
        lazy_node.folders().check_no_data_is_left_behind()?;
        lazy_node.folders().check_identity()?;

        // A running node has already loaded its data.
        let is_running = lazy_node.get_if_running().await?.is_some();
        if is_running || !lazy_node.has_data() {
            return Ok(());
        }
        match &self.kind {
            ReplicatedKind::Raft(_) => {
                lazy_node.read_saved_machine().await?;
            }
            ReplicatedKind::Crdt(CrdtStoreOptions { durable: true, .. }) => {
                lazy_node.read_saved_replica().await?;
            }
            ReplicatedKind::Crdt(CrdtStoreOptions { durable: false, .. }) => {}
        }
        Ok(())
    }

    /// Chooses where to read from. Starts the node only if the files on disk may lack entries.
    async fn read_source(&self) -> Result<ReadSource<'_>> {
        self.node.check_folders()?;
        match self.live_store.get() {
            Some(store) => Ok(ReadSource::Live(store)),
            None => boxed(self.find_read_source()).await,
        }
    }

    async fn find_read_source(&self) -> Result<ReadSource<'_>> {
        // Prefer a node that is already running.
        let lazy_node = self.node.upgrade()?;
        if let Some(running_node) = lazy_node.get_if_running().await? {
            return Ok(ReadSource::Live(self.live_store_for(running_node).await));
        }

        if !lazy_node.has_data() {
            lazy_node.folders().check_identity()?;
            return Ok(ReadSource::Empty);
        }
        match &self.kind {
            ReplicatedKind::Raft(options) => self.raft_source(&lazy_node, &options.keyspace).await,
            ReplicatedKind::Crdt(options) if options.durable => {
                self.durable_crdt_source(&lazy_node, &options.keyspace).await
            }
            ReplicatedKind::Crdt(_) => self.volatile_crdt_source(&lazy_node).await,
        }
    }

    async fn raft_source(&self, node: &LazyNode, keyspace: &Keyspace) -> Result<ReadSource<'_>> {
        match node.read_saved_machine().await? {
            // The node has not bootstrapped or joined a cluster yet.
            SavedMachine::Unfounded => Ok(ReadSource::Empty),
            // The node is the only member, so its files have all committed entries.
            SavedMachine::Whole(machine) => {
                Ok(ReadSource::Disk(SavedStore::Raft(machine, keyspace.clone())))
            }
            // With several members, only the running cluster knows which entries are committed.
            SavedMachine::Shared => Ok(ReadSource::Live(self.open_live_store().await?)),
        }
    }

    async fn durable_crdt_source(
        &self,
        node: &LazyNode,
        keyspace: &Keyspace,
    ) -> Result<ReadSource<'_>> {
        let Some(replica) = node.read_saved_replica().await? else {
            return Ok(ReadSource::Empty);
        };
        if replica.check_readable().is_err() {
            // The replica must first fetch data from the other members, which takes a running node.
            return Ok(ReadSource::Live(self.open_live_store().await?));
        }
        Ok(ReadSource::Disk(SavedStore::Crdt(Box::new(replica), keyspace.clone())))
    }

    async fn volatile_crdt_source(&self, node: &LazyNode) -> Result<ReadSource<'_>> {
        // Volatile entries exist only in the memory of a running node.
        let runs_in_other_process = node.folders().are_locked();
        if runs_in_other_process {
            return Ok(ReadSource::Live(self.open_live_store().await?));
        }
        Ok(ReadSource::Empty)
    }

    /// Returns the result of a read before the first write.
    fn nothing_found<T: Default>(&self) -> Read<T> {
        let position = matches!(self.kind, ReplicatedKind::Raft(_)).then_some(Version::BEGINNING);
        Read { position, ..Read::default() }
    }

    /// Starts the node if necessary, and returns the store that sends requests to it.
    async fn open_live_store(&self) -> Result<&Arc<dyn Store>> {
        self.node.check_folders()?;
        if let Some(store) = self.live_store.get() {
            return Ok(store);
        }
        boxed(async {
            let lazy_node = self.node.upgrade()?;
            Ok(self.live_store_for(lazy_node.get_or_open().await?).await)
        })
        .await
    }

    async fn live_store_for(&self, node: &OpenNode) -> &Arc<dyn Store> {
        self.live_store.get_or_init(|| self.kind.open_store(node, SYNC_TIMEOUT)).await
    }
}

#[async_trait]
impl Store for LazyStore {
    fn info(&self) -> Info {
        match &self.kind {
            ReplicatedKind::Raft(_) => RaftStore::common_info(),
            ReplicatedKind::Crdt(options) => CrdtStore::common_info(options.durable),
        }
    }

    async fn entry(&self, key: &Key) -> Result<Option<Entry>> {
        Ok(self.read(key).await?.found)
    }

    async fn read(&self, key: &Key) -> Result<Read<Option<Entry>>> {
        match self.read_source().await? {
            ReadSource::Live(store) => store.read(key).await,
            ReadSource::Disk(saved) => saved.read(key),
            ReadSource::Empty => Ok(self.nothing_found()),
        }
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        self.put_shaped(key, value, &Shape::Implied, options).await
    }

    async fn put_shaped(
        &self,
        key: Key,
        value: Value,
        shape: &Shape,
        options: PutOptions,
    ) -> Result<Entry> {
        self.open_live_store().await?.put_shaped(key, value, shape, options).await
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        // Don't start the node just to delete from an empty store.
        if if_version.is_none() && !self.node.upgrade()?.has_data() {
            return Ok(false);
        }
        self.open_live_store().await?.delete(key, if_version).await
    }

    async fn list(&self, query: &ListQuery, rights: &Rights) -> Result<Page> {
        Ok(self.read_page(query, rights).await?.found)
    }

    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        match self.read_source().await? {
            ReadSource::Live(store) => store.read_page(query, rights).await,
            ReadSource::Disk(saved) => saved.list(query, rights).await,
            ReadSource::Empty => Ok(self.nothing_found()),
        }
    }

    async fn transact(&self, operations: &[Operation]) -> Result<Vec<OperationResult>> {
        self.open_live_store().await?.transact(operations).await
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        // Only a Raft store can be watched without a running node.
        let ReplicatedKind::Raft(RaftStoreOptions { keyspace }) = &self.kind else {
            return self.open_live_store().await?.watch(query, rights).await;
        };
        let cursor = match self.read_source().await? {
            ReadSource::Live(store) => {
                let watch = PollingWatch::new(&self.node, keyspace, query, rights, None);
                return Ok(Watch::new(watch.on_node(store.watch(query, rights).await?)));
            }
            ReadSource::Disk(SavedStore::Raft(machine, _)) => {
                Some(WatchCursor::new(&machine, keyspace, query, rights)?)
            }
            ReadSource::Disk(SavedStore::Crdt(..)) => unreachable!("the store is a Raft store"),
            // Without a cursor, the watch begins at the store's first change.
            ReadSource::Empty => None,
        };
        Ok(Watch::new(PollingWatch::new(&self.node, keyspace, query, rights, cursor)))
    }

    async fn resolve(&self, operation: &str, rights: &Rights) -> Result<ResolvedWrite> {
        // The outcome of this error is that of the write in question.
        self.node.check_folders().map_err(|error| error.with_outcome(Outcome::Unknown))?;
        self.open_live_store().await?.resolve(operation, rights).await
    }

    async fn open_session(&self) -> Result<SessionId> {
        self.open_live_store().await?.open_session().await
    }

    async fn transact_once(
        &self,
        stamp: SessionStamp,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        self.open_live_store().await?.transact_once(stamp, operations).await
    }

    async fn transact_shaped(
        &self,
        stamp: Option<SessionStamp>,
        operations: &[Operation],
        shapes: &Shapes,
    ) -> Result<Vec<OperationResult>> {
        self.open_live_store().await?.transact_shaped(stamp, operations, shapes).await
    }

    async fn close(&self) {
        if let Some(store) = self.live_store.get() {
            store.close().await;
        }
    }
}

/// Kind of a replicated store, with its options.
pub(super) enum ReplicatedKind {
    Raft(RaftStoreOptions),
    Crdt(CrdtStoreOptions),
}

impl ReplicatedKind {
    /// Creates a store that sends its requests to a running node.
    ///
    /// A CRDT store first waits up to `sync_timeout` for the data of the other members.
    pub(super) async fn open_store(
        &self,
        node: &OpenNode,
        sync_timeout: Duration,
    ) -> Arc<dyn Store> {
        let session = node.session();
        match self {
            Self::Raft(RaftStoreOptions { keyspace }) => {
                Arc::new(RaftStore::new(Arc::clone(session), keyspace.clone()))
            }
            Self::Crdt(CrdtStoreOptions { keyspace, durable }) => {
                let store = CrdtStore::new(session.access().clone(), keyspace.clone(), *durable);
                store.wait_until_ready(sync_timeout).await;
                Arc::new(store)
            }
        }
    }
}
