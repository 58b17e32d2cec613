//! A `store.kv.crdt` on a single node, with a folder of its own and a manual clock.

use std::sync::Arc;
use std::time::Duration;

use plimsoll::clock::ManualClock;
use plimsoll::cluster::ClusterAccess;
use plimsoll::keyspace::Keyspace;
use plimsoll::node::{ClusterNode, Disks, NodeOptions, RandomNumbers};
use plimsoll::raft::{ClusterId, Options, RaftId};
use plimsoll::storage_fs::FsDisk;
use plimsoll::store::CrdtStore;

use super::reach::Reach;

/// Node with a CRDT store.
pub struct CrdtKind {
    pub folder: tempfile::TempDir,
    pub node: ClusterNode,
    pub store: Arc<CrdtStore>,
    pub durable: bool,
    reach: Reach,
}

impl CrdtKind {
    pub async fn open(durable: bool, reach: Reach, clock: &ManualClock) -> Self {
        Self::open_on(tempfile::tempdir().unwrap(), durable, reach, clock).await
    }

    async fn open_on(
        folder: tempfile::TempDir,
        durable: bool,
        reach: Reach,
        clock: &ManualClock,
    ) -> Self {
        let disk = |name| FsDisk::open(&folder.path().join(name)).unwrap();
        let disks = Disks { raft: disk("raft"), crdt: Some(disk("kvcrdt")) };
        let network = reach.network();
        let options = NodeOptions {
            network: network.clone(),
            monotonic: Arc::new(clock.clone()),
            raft: Options { tick_ms: 2, ..Options::default() },
            ..NodeOptions::alone("solo", Arc::new(clock.clone()))
        };
        let drawn = RandomNumbers { id: RaftId(1), cluster: ClusterId(1), epoch: 1, seed: 1 };
        let node = ClusterNode::open_on(disks, options, drawn).await.unwrap();
        let store = |access| CrdtStore::new(access, Keyspace::new("entries").unwrap(), durable);
        store(ClusterAccess::Node(node.handle().clone()))
            .wait_until_ready(Duration::from_secs(5))
            .await;
        let store = Arc::new(store(Reach::access(&node, network)));
        Self { folder, node, store, durable, reach }
    }

    /// Closes the node and opens it again on the same folder.
    pub async fn reopen(self, clock: &ManualClock) -> Self {
        let Self { folder, node, store, durable, reach } = self;
        drop(store);
        node.close().await;
        drop(node);
        Self::open_on(folder, durable, reach, clock).await
    }
}
