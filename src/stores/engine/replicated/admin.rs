//! Backup and status of an engine's node. They take the same routes as the calls of its stores.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::{Kind, ReplicatedStore, Source};
use crate::core::gossip::ReplicaKind::{Durable, Volatile};
use crate::core::kv::StateMachine;
use crate::core::raft::BootstrapStatus;
use crate::core::raft::log_time::LeaderClock;
use crate::core::supervisor::Role;
use crate::core::types::clock::Clock as _;
use crate::core::types::error::{Error, Result};
use crate::core::types::keyspace::Keyspace;
use crate::network::client::Backup;
use crate::network::cluster::ClusterAccess;
use crate::network::node::{replica_parts, replica_parts_at};
use crate::network::protocol::{NodeStatus, Phase};
use crate::stores::engine::Plimsoll;
use crate::stores::engine::backup::Chunks;
use crate::stores::engine::supervised::PATIENCE;
use crate::stores::store::{RawWallClock, SavedStore};

/// Time in which the supervisor notices that the process with the node has ended.
const NOTICE_TIME: Duration = Duration::from_millis(200);

impl Plimsoll {
    /// Returns one part of a backup: the durable CRDT stores, or else the Raft stores.
    pub(crate) async fn backup_part(&self, is_replica: bool) -> Result<Chunks> {
        let node = Arc::clone(&self.shared.resources.node()?.node);
        let kind = if is_replica { Kind::Crdt { durable: true } } else { Kind::Raft };
        // The source of any keyspace has all of them.
        let keyspace = Keyspace::new("backup")?;
        let store = ReplicatedStore { node, keyspace, kind, is_for_operator: false };
        store.clone().open(false).await?;
        let read = |source| async move {
            let part = backup_part(source, is_replica).await;
            if part.is_err() {
                // If the node has gone, `reading` starts over on the next route meanwhile.
                sleep(NOTICE_TIME).await;
            }
            part
        };
        store.reading(read).await
    }

    /// Returns the status of the node that serves the replicated stores. If it has data and does not run, it starts for a moment.
    ///
    /// # Errors
    /// `INVALID` if the configuration enables no cluster; `UNAVAILABLE` or `TIMEOUT` if no node responds.
    pub async fn status(&self) -> Result<NodeStatus> {
        self.boxed_status().await
    }

    #[inline(never)]
    fn boxed_status(&self) -> BoxFuture<'_, Result<NodeStatus>> {
        Box::pin(async move {
            let node = &self.shared.resources.node()?.node;
            // A look at the status must not found a cluster.
            if node.is_standalone() && node.is_unused() && !node.is_closed() {
                let phase = Phase::Founding(BootstrapStatus::Waiting { seen: 0 });
                return Ok(NodeStatus { name: node.options().name.clone(), phase, crdt: None });
            }
            Ok(self.node_status().await?.0)
        })
    }

    /// Returns the status of the node, and true if it runs in this process.
    pub(crate) async fn node_status(&self) -> Result<(NodeStatus, bool)> {
        let call = self.shared.resources.node()?.node.call(Role::Reader).await?;
        let status = match call.route.session().access() {
            ClusterAccess::Client(client) => client.status(PATIENCE).await.map(|it| (it, false)),
            ClusterAccess::Node(node) => {
                // The status itself shows it if the node does not get ready.
                let replica = |kind| node.crdt().until_readable(kind);
                let ready = async {
                    tokio::join!(node.read(PATIENCE), replica(Durable), replica(Volatile))
                };
                _ = timeout(PATIENCE, ready).await;
                let status = node.status().await.map(|it| (it, true));
                status.ok_or_else(|| Error::unavailable("the node has stopped"))
            }
        };
        call.finish(status).await
    }
}

async fn backup_part(source: Source, is_replica: bool) -> Result<Chunks> {
    let of_machine = |it: StateMachine| Box::new(it.for_backup().snapshot_parts());
    let chunks: Chunks = match source {
        Source::Empty if is_replica => Box::new(std::iter::empty()),
        Source::Empty => of_machine(StateMachine::new(0)),
        // No node has removed what has expired since the files were written.
        Source::Files(SavedStore::Raft(machine, _)) => {
            let (now, _) = LeaderClock::resume(&machine, RawWallClock.now());
            Box::new(machine.for_backup().without_expired(now).snapshot_parts())
        }
        Source::Files(SavedStore::Crdt(replica, _)) => {
            Box::new(replica_parts_at(*replica, RawWallClock.now()))
        }
        Source::Node(route) => match route.session().access() {
            ClusterAccess::Node(node) if is_replica => {
                let replica = node.crdt().replica_for_backup(Backup::CATCH_UP_TIME).await?;
                Box::new(replica_parts(replica))
            }
            ClusterAccess::Node(node) => {
                of_machine(node.read(PATIENCE).await.map_err(|failure| failure.to_error())?)
            }
            // The part is kept until it is complete, because it starts over if the node goes away.
            ClusterAccess::Client(client) => {
                let mut chunks = Vec::new();
                let keep = |chunk| {
                    chunks.push(chunk);
                    true
                };
                Backup::download_part(client, is_replica, PATIENCE, keep).await?;
                Box::new(chunks.into_iter())
            }
        },
    };
    Ok(chunks)
}
