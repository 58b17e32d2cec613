//! Simulated node that belongs to no cluster yet.
//!
//! The node starts a new cluster together with other nodes, or joins an existing one. Before a new
//! cluster starts, each of its nodes saves a *pledge*: the final promise to start this cluster with
//! a fixed list of members. Failure reports call the nodes founders.

use bytes::Bytes;
use plimsoll::raft::{Bootstrap, BootstrapStatus, Identity, Now, RaftId};
use plimsoll::storage::{MemDisk, SnapshotMeta, Storage, StorageError};

/// Node that belongs to no cluster yet.
#[derive(Debug)]
pub(super) struct BootstrapNode {
    /// The node's state in the protocol with which nodes agree to start a cluster.
    pub bootstrap: Bootstrap,
    /// State that the node is about to write to disk, or None if no write is scheduled.
    pub pending_save: Option<BootstrapState>,
}

/// State that a bootstrapping node must save before it continues.
#[derive(Debug)]
pub(super) enum BootstrapState {
    /// The node has promised to start a new cluster with a fixed list of members.
    PledgedToBootstrap(Identity),
    /// The node is a member of the new cluster, with this identity and this first snapshot.
    InNewCluster(Identity, SnapshotMeta, Bytes),
    /// The node has found an existing cluster, and joins it with this identity.
    InExistingCluster(Identity),
}

impl BootstrapNode {
    pub const fn new(bootstrap: Bootstrap) -> Self {
        Self { bootstrap, pending_save: None }
    }

    /// Returns the next state that the node must save, or None if there is nothing new to save.
    pub fn poll_state_to_save(&mut self, own_id: RaftId, now: Now) -> Option<BootstrapState> {
        // A node that has just pledged to start a cluster must save the pledge in its identity.
        if let Some(identity) = self.bootstrap.poll_save() {
            return Some(BootstrapState::PledgedToBootstrap(identity));
        }

        // The states below appear on every poll, so skip them while a save is in progress.
        if self.pending_save.is_some() {
            return None;
        }

        if let BootstrapStatus::Join { cluster, .. } = self.bootstrap.status(now) {
            let identity = Identity { cluster: Some(cluster), ..Identity::new(own_id) };
            return Some(BootstrapState::InExistingCluster(identity));
        }

        // Return None until all members have pledged to start the same cluster.
        let (identity, snapshot_meta, snapshot_bytes) = self.bootstrap.initial_state()?;
        Some(BootstrapState::InNewCluster(identity, snapshot_meta, snapshot_bytes))
    }

    /// Describes the progress of the bootstrap on this node, for failure reports.
    pub fn status_text(&self, now: Now) -> String {
        // A founder is a bootstrapping node. A pledge is a promise to start a certain cluster.
        match self.bootstrap.status(now) {
            BootstrapStatus::Waiting { seen } => {
                format!("waits for a cluster, sees {seen} founders")
            }
            BootstrapStatus::Pledged { agreed } => {
                format!("has made a pledge, {agreed} founders have made the same")
            }
            BootstrapStatus::Split => "has made a pledge, others have made another one".to_owned(),
            BootstrapStatus::Join { cluster, .. } => format!("is about to join cluster {cluster}"),
        }
    }
}

impl BootstrapState {
    /// Writes the node's bootstrap state to disk and syncs it.
    pub fn save(&self, storage: &mut Storage<MemDisk>) -> Result<(), StorageError> {
        match self {
            Self::PledgedToBootstrap(identity) | Self::InExistingCluster(identity) => {
                storage.save_identity(&identity.encode())
            }
            Self::InNewCluster(identity, snapshot_meta, snapshot_bytes) => {
                // Save the snapshot first: once the identity is saved, the node restarts as a
                // member and needs the snapshot.
                storage.save_snapshot(*snapshot_meta, snapshot_bytes)?;
                storage.save_identity(&identity.encode())
            }
        }
    }
}
