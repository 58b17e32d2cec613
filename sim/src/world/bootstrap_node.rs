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
    /// The node has pledged (promised) to start a new cluster with a fixed list of members.
    PledgedToBootstrap(Identity),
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
        // A node saves up to two things. The first is its pledge: a promise to start a cluster with
        // certain peers. The protocol hands us the pledge inside the node's identity record.
        if let Some(identity_with_pledge) = self.protocol.poll_save() {
            return Some(BootstrapState::PledgedToBootstrap(identity_with_pledge));
        }

        // The second is its membership in the cluster that it has started or joined. We wait for a
        // pending save to finish, so that we don't save the membership twice.
        if self.pending_save.is_some() {
            return None;
        }
        self.membership_to_save(own_id, now)
    }

    /// Returns the state that the node must save to become a member of a cluster, or None if the
    /// node has no cluster yet.
    fn membership_to_save(&self, own_id: RaftId, now: Now) -> Option<BootstrapState> {
        // If the node has found an existing cluster, it joins that cluster.
        if let BootstrapStatus::Join { cluster, .. } = self.protocol.status(now) {
            let identity = Identity { cluster: Some(cluster), ..Identity::new(own_id) };
            return Some(BootstrapState::InExistingCluster(identity));
        }

        // Otherwise, the node starts a new cluster. The initial state of the new cluster is
        // available once all of its members have agreed to start it.
        let (identity, snapshot_meta, snapshot_bytes) = self.protocol.initial_state()?;
        Some(BootstrapState::InNewCluster(identity, snapshot_meta, snapshot_bytes))
    }

    /// Describes the progress of the bootstrap on this node, for failure reports.
    pub fn status_text(&self, now: Now) -> String {
        // The nodes that start a new cluster together are its founders. Each founder makes a
        // pledge, which is a final promise to start one particular cluster.
        match self.protocol.status(now) {
            // The node is still looking for enough founders.
            BootstrapStatus::Waiting { seen: founder_count } => {
                format!("waits for a cluster, sees {founder_count} founders")
            }
            // The node waits until all founders have pledged to start the same cluster.
            BootstrapStatus::Pledged { agreed: founder_count } => {
                format!("has made a pledge, {founder_count} founders have made the same")
            }
            // The founders have pledged to start different clusters, so the node is stuck.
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
