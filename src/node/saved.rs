//! Reads the durable data of a node from its directories, without starting the node.
//!
//! The reader replays the log into its own state machine or CRDT replica. Another process may run
//! the node at the same time.

use super::replica_driver::read_durable_replica;
use super::{saved_identity, storage_error};
use crate::crdt::{self, Incarnation, Replica, SavedState, StartOptions};
use crate::error::{Error, Result};
use crate::kv::StateMachine;
use crate::raft::load_single_node_state;
use crate::storage::{Disk, Storage, StorageOptions};

/// State machine that was read from the data directory of a node.
#[derive(Clone, Debug)]
pub enum SavedMachine {
    /// No data, because the node has not bootstrapped (founded) or joined a cluster yet.
    Unfounded,
    /// The whole state machine, with every acknowledged write. Only a single-member cluster can be
    /// read this way.
    Whole(Box<StateMachine>),
    /// The state cannot be read, because the cluster has other members.
    ///
    /// One node's directory does not show which log entries are committed.
    Shared,
}

/// Reads the state machine from the directory of a node's Raft log.
///
/// # Errors
/// `INVALID` if the directory has another format version; the errors of [`storage_error`].
pub fn read_machine(disk: impl Disk) -> Result<SavedMachine> {
    // We rebuild a node's Raft state machine from its files, without starting the node.
    let opened = Storage::open(disk, StorageOptions::default());
    let (_storage, recovered) = opened.map_err(|error| storage_error(&error))?;

    // A node has no state machine until it has founded or joined a cluster.
    let identity = saved_identity(&recovered)?;
    let Some(identity) = identity.filter(|identity| identity.cluster.is_some()) else {
        return Ok(SavedMachine::Unfounded);
    };

    // Replay the log. This yields a state machine only if the node is the cluster's only member.
    // With other members, one node's files don't show which log entries are committed.
    let state_machine = load_single_node_state(&identity, recovered)
        .map_err(|error| Error::internal(format!("the data can't be read: {error}")))?;
    match state_machine {
        // This node alone has the whole state.
        Some(state_machine) => Ok(SavedMachine::Whole(Box::new(state_machine))),
        // The state is shared with other members, so we can't read it from this node alone.
        None => Ok(SavedMachine::Shared),
    }
}

/// Reads the durable CRDT replica from the directory of a node. Returns None if the replica has
/// never saved anything.
///
/// # Errors
/// Returns the errors of [`read_machine`].
pub fn read_replica(disk: impl Disk, options: crdt::Options) -> Result<Option<Replica>> {
    // We rebuild a node's CRDT replica from its files, without starting the node.
    let saved = read_durable_replica(disk, options.clock_bound_ms)?;
    let Some((metadata, saved_state)) = saved else { return Ok(None) };

    let start_options = StartOptions {
        member: metadata.member,
        // This number counts the node's restarts. Reading is no restart, so we keep the saved
        // number.
        number: saved_start_number(&saved_state),
        members: metadata.member_list,
        // The node reserves timestamps in advance. All of its writes are at or before this time.
        reserved: metadata.reserved_until,
        // The saved replica is durable, but our copy lives in memory and must not write to disk.
        is_durable: false,
        options,
    };
    Ok(Some(Replica::resume(start_options, saved_state)))
}

/// Returns the start number under which a saved replica was writing, which is its incarnation.
fn saved_start_number(saved_state: &SavedState) -> u64 {
    let Incarnation(start_number) = saved_state.author().incarnation;
    start_number
}
