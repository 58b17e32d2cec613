//! A `store.kv.raft` on a single node, with a folder of its own and a manual clock.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use plimsoll::clock::{Clock as _, ManualClock};
use plimsoll::cluster::ClusterSession;
use plimsoll::entry::{
    Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read, ReadPurpose, Version,
};
use plimsoll::error::Result;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::SessionStamp;
use plimsoll::node::{ClusterNode, NodeHandle, NodeOptions, RandomNumbers};
use plimsoll::policy::Rights;
use plimsoll::raft::{ClusterId, Options, RaftId};
use plimsoll::storage_fs::FsDisk;
use plimsoll::store::{Info, RaftStore, ResolvedWrite, Store, Watch, WatchQuery};
use plimsoll::value::Value;

use crate::support::reach::Reach;

/// Node with a Raft store.
pub struct RaftKind {
    pub folder: tempfile::TempDir,
    pub node: ClusterNode,
    pub store: Arc<Settled>,
    pub reach: Reach,
}

/// Store that waits before each read until the node has expired all due entries.
///
/// The node expires entries at its next tick. In these tests the clock jumps, so a read could come
/// before that tick.
pub struct Settled {
    store: RaftStore,
    node: NodeHandle,
    clock: ManualClock,
}

impl RaftKind {
    pub async fn open(reach: Reach, epoch: u64, clock: &ManualClock) -> Self {
        Self::open_on(tempfile::tempdir().unwrap(), reach, epoch, clock).await
    }

    pub async fn open_on(
        folder: tempfile::TempDir,
        reach: Reach,
        epoch: u64,
        clock: &ManualClock,
    ) -> Self {
        let disk = FsDisk::open(folder.path()).unwrap();
        let network = reach.network();
        let options = NodeOptions {
            network: network.clone(),
            monotonic: Arc::new(clock.clone()),
            raft: Options { tick_ms: 2, ..Options::default() },
            ..NodeOptions::alone("solo", Arc::new(clock.clone()))
        };
        let drawn = RandomNumbers { id: RaftId(1), cluster: ClusterId(1), epoch, seed: 1 };
        let node = ClusterNode::open(disk, options, drawn).await.unwrap();
        let handle = node.handle().clone();
        let session = Arc::new(ClusterSession::new(Reach::access(&node, network)));
        let store = RaftStore::new(session, Keyspace::new("entries").unwrap());
        let store = Arc::new(Settled { store, node: handle, clock: clock.clone() });
        Self { folder, node, store, reach }
    }
}

impl Settled {
    /// Waits until no entry is due to expire, and returns the store.
    async fn settled(&self) -> &RaftStore {
        let published = self.node.published();
        let is_settled = || {
            let published = published.borrow();
            let deadline = published.machine.next_deadline();
            deadline.is_none_or(|deadline| self.clock.now() < deadline)
        };
        while !is_settled() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        &self.store
    }
}

#[async_trait]
impl Store for Settled {
    fn info(&self) -> Info {
        self.store.info()
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        self.settled().await.has(key).await
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        self.store.delete(key, if_version).await
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        self.settled().await.watch(query, rights).await
    }

    async fn read(&self, key: &Key, purpose: ReadPurpose) -> Result<Read<Option<Entry>>> {
        self.settled().await.read(key, purpose).await
    }

    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        self.settled().await.read_page(query, rights).await
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        self.store.put(key, value, options).await
    }

    async fn transact(
        &self,
        stamp: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        self.store.transact(stamp, operations).await
    }

    async fn resolve(&self, operation: &str, rights: &Rights) -> Result<ResolvedWrite> {
        self.store.resolve(operation, rights).await
    }
}
