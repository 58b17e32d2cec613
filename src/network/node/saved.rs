//! Reads the durable data of a node from its directories, without starting the node.
//!
//! The reader replays the log into its own state machine or CRDT replica. Another process may run
//! the node at the same time.

use super::{saved_identity, storage_error};
use crate::core::crdt::{self, Replica, StartOptions};
use crate::core::gossip::folder::FolderContents;
use crate::core::kv::StateMachine;
use crate::core::raft::load_single_node_state;
use crate::core::storage::{Disk, Storage, StorageOptions};
use crate::core::types::error::{Error, Result};

/// Result of trying to read the state machine from a node's files, without starting the node.
#[derive(Clone, Debug)]
pub enum SavedMachine {
    /// There is no state machine yet, because the node has not created or joined a cluster.
    Unfounded,
    /// The node is the only member of its cluster, so its files contain every acknowledged write.
    /// Holds the state machine that was rebuilt from these files.
    Whole(Box<StateMachine>),
    /// The node shares the data with other members, so its files alone are not enough to rebuild
    /// the state machine. They do not show which log entries are committed.
    Shared,
}

/// Reads the state machine from the directory of a node's Raft log.
///
/// # Errors
/// Fails with `INVALID` if the directory has another format version. Also fails if the directory is
/// damaged or cannot be read; see [`storage_error`].
pub fn read_machine(disk: impl Disk) -> Result<SavedMachine> {
    let opened = Storage::open(disk, StorageOptions::default());
    let (_storage, recovered) = opened.map_err(|error| storage_error(&error))?;

    // A node has no state machine until it has founded or joined a cluster.
    let identity = saved_identity(&recovered)?;
    let Some(identity) = identity.filter(|identity| identity.cluster.is_some()) else {
        return Ok(SavedMachine::Unfounded);
    };

    // Replay the log. If the cluster has other members, our files alone do not show which entries
    // are committed, so we get no state machine.
    let state_machine = load_single_node_state(&identity, recovered)
        .map_err(|error| Error::internal(format!("the data can't be read: {error}")))?;
    match state_machine {
        Some(state_machine) => Ok(SavedMachine::Whole(Box::new(state_machine))),
        None => Ok(SavedMachine::Shared), // The cluster has other members.
    }
}

/// Reads a node's saved CRDT replica from disk, without starting the node. Returns None if the
/// replica has never saved anything.
///
/// # Errors
/// Fails if the directory has another format version, is damaged, or cannot be read.
pub fn read_replica(disk: impl Disk, options: crdt::Options) -> Result<Option<Replica>> {
    let opened = Storage::open(disk, StorageOptions::default());
    let (_, recovered) = opened.map_err(|error| storage_error(&error))?;
    let contents = FolderContents::read_of_any_member(recovered, options.clock_bound_ms)?;
    let Some(FolderContents { metadata, log }) = contents else { return Ok(None) };
    let Some(saved_state) = log.saved_state else { return Ok(None) };

    let start_options = StartOptions {
        member: metadata.member,
        // We only read the replica, so its count of starts does not increase.
        restart_counter: log.incarnation,
        members: metadata.member_list,
        // Write timestamps up to this time are reserved, and may already be in use.
        saved_timestamp_limit: metadata.reserved_until,
        // Our copy must not write to disk.
        is_durable: false,
        options,
    };
    Ok(Some(Replica::resume(start_options, saved_state)))
}
