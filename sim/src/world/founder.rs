//! Node of a simulated cluster that belongs to no cluster yet.
//!
//! Such a *founder* starts a new cluster together with others, or joins an existing one. Before a
//! new cluster starts, each founder saves its *pledge*: the final agreement to start this cluster
//! with a fixed list of members.

use bytes::Bytes;
use plimsoll::raft::{Bootstrap, BootstrapStatus, Identity, Now, RaftId};
use plimsoll::storage::{MemDisk, SnapshotMeta, Storage, StorageError};

/// Node that belongs to no cluster yet.
#[derive(Debug)]
pub(crate) struct Founder {
    /// Bootstrap algorithm of the engine.
    pub(super) founding: Bootstrap,
    /// Data that the node is about to save, or None.
    pub(super) unsaved_state: Option<FounderState>,
}

/// Progress of a node on its way into a cluster. The node saves it before it continues.
#[derive(Debug)]
pub(crate) enum FounderState {
    /// The node has agreed to start a new cluster with certain other nodes. This agreement, called
    /// *pledge*, is final and therefore part of the identity that the node saves.
    Pledged(Identity),
    /// The node is a member of the new cluster, with this identity and this first snapshot.
    InNewCluster(Identity, SnapshotMeta, Bytes),
    /// The node has found an existing cluster, and joins it with this identity.
    InExistingCluster(Identity),
}

impl Founder {
    /// Creates a node that has nothing to save yet.
    pub const fn new(founding: Bootstrap) -> Self {
        Self { founding, unsaved_state: None }
    }

    /// Returns the next state that the node must save on its way into a cluster, or None. `id` is
    /// the raft id of the node.
    pub fn next_unsaved_state(&mut self, id: RaftId, now: Now) -> Option<FounderState> {
        // Several nodes start a cluster in two steps. First, each of them saves a *pledge*: its
        // final agreement to a certain list of members.
        if let Some(identity) = self.founding.poll_save() {
            return Some(FounderState::Pledged(identity));
        }
        if self.unsaved_state.is_some() {
            return None;
        }

        // A node that finds an existing cluster before its pledge joins that cluster instead.
        if let BootstrapStatus::Join { cluster, .. } = self.founding.status(now) {
            let identity = Identity { cluster: Some(cluster), ..Identity::new(id) };
            return Some(FounderState::InExistingCluster(identity));
        }

        // Once all members have made the same pledge, each of them saves the first snapshot of the
        // new cluster. Until then, there is nothing to save.
        let (identity, meta, snapshot) = self.founding.founded()?;
        Some(FounderState::InNewCluster(identity, meta, snapshot))
    }

    /// Describes the progress of the bootstrap on this node, for failure reports.
    pub fn text(&self, now: Now) -> String {
        // The node waits until it sees enough others without a cluster. Then all of them pledge
        // (agree for good) to start a certain new cluster together.
        match self.founding.status(now) {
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

impl FounderState {
    /// Saves the state. It is durable when this method returns.
    pub fn save(&self, storage: &mut Storage<MemDisk>) -> Result<(), StorageError> {
        // A node saves each step on its way into a cluster. The identity on its disk names its
        // cluster. Before a new cluster starts, the identity contains only the node's *pledge*: the
        // agreement to start this cluster with certain other nodes.
        match self {
            Self::Pledged(identity) | Self::InExistingCluster(identity) => {
                storage.save_identity(&identity.encode())
            }
            Self::InNewCluster(identity, meta, first_snapshot) => {
                // The identity makes the node a member, and a member needs the snapshot to start.
                storage.save_snapshot(*meta, first_snapshot)?;
                storage.save_identity(&identity.encode())
            }
        }
    }
}
