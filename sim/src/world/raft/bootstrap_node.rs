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
    /// State of the bootstrap protocol, which lets nodes agree on starting a new cluster.
    pub protocol: Bootstrap,
    /// State that the node is about to write to disk, or None if no write is scheduled.
    pub pending_save: Option<BootstrapState>,
}

/// State that a bootstrapping node must save before it continues.
#[derive(Debug)]
pub(super) enum BootstrapState {
    /// The node has agreed to start a new cluster with a fixed list of members.
    AgreedToStart(Identity),
    /// The node is a member of a new cluster. The fields are the node's identity, and the metadata
    /// and contents of the cluster's first snapshot.
    InNewCluster(Identity, SnapshotMeta, Bytes),
    /// The node has found an existing cluster, and joins it with this identity.
    InExistingCluster(Identity),
}

impl BootstrapNode {
    pub const fn new(protocol: Bootstrap) -> Self {
        Self { protocol, pending_save: None }
    }

    /// Returns the node's unsaved progress in starting or joining a cluster, or None.
    pub fn poll_state_to_save(&mut self, own_id: RaftId, now: Now) -> Option<BootstrapState> {
        // An agreement to start a cluster is saved first, as part of the node's identity file.
        if let Some(identity) = self.protocol.poll_save() {
            return Some(BootstrapState::AgreedToStart(identity));
        }

        // Next comes the state with which the node enters a cluster. Wait until any pending save
        // has finished, so that we don't return that state twice.
        if self.pending_save.is_some() {
            return None;
        }
        self.state_for_entering_cluster(own_id, now)
    }

    /// Returns the state that the node must save to become a member of a cluster, or None if the
    /// node has no cluster yet.
    fn state_for_entering_cluster(&self, own_id: RaftId, now: Now) -> Option<BootstrapState> {
        // If the node has found an existing cluster, it joins that cluster.
        if let BootstrapStatus::Join { cluster, .. } = self.protocol.status(now) {
            let identity = Identity { cluster: Some(cluster), ..Identity::new(own_id) };
            return Some(BootstrapState::InExistingCluster(identity));
        }

        // Otherwise, it starts a new cluster. We return None until all members have agreed to that.
        let (identity, snapshot_meta, snapshot_bytes) = self.protocol.initial_state()?;
        Some(BootstrapState::InNewCluster(identity, snapshot_meta, snapshot_bytes))
    }

    /// Describes the progress of the bootstrap on this node, for failure reports.
    pub fn status_text(&self, now: Now) -> String {
        // Founders are the nodes that start a cluster together. A pledge is a founder's promise to
        // start one particular cluster.
        match self.protocol.status(now) {
            BootstrapStatus::Waiting { seen } => {
                format!("waits for a cluster, sees {seen} founders")
            }
            BootstrapStatus::Pledged { agreed } => {
                format!("has made a pledge, {agreed} founders have made the same")
            }
            // The founders' pledges name different clusters.
            BootstrapStatus::Split => "has made a pledge, others have made another one".to_owned(),
            BootstrapStatus::Join { cluster, .. } => format!("is about to join cluster {cluster}"),
        }
    }
}

impl BootstrapState {
    /// Writes the node's bootstrap state to disk and syncs it.
    pub fn save(&self, storage: &mut Storage<MemDisk>) -> Result<(), StorageError> {
        match self {
            Self::AgreedToStart(identity) | Self::InExistingCluster(identity) => {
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
