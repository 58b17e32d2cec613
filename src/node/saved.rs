//! Reads the durable data of a node from its directories, without starting the node.
//!
//! The reader replays the log into its own state machine or CRDT replica. Another process may run
//! the node at the same time.

use super::replica_driver::read_durable_replica;
use super::{saved_identity, storage_error};
use crate::crdt::{self, Incarnation, Replica, StartOptions};
use crate::error::{Error, Result};
use crate::kv::StateMachine;
use crate::raft::machine_of_only_member;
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
    let opened = Storage::open(disk, StorageOptions::default());
    let (_, recovered) = opened.map_err(|error| storage_error(&error))?;

    let identity = saved_identity(&recovered)?;
    let Some(identity) = identity.filter(|identity| identity.cluster.is_some()) else {
        // The node has neither founded nor joined a cluster, so it has no data.
        return Ok(SavedMachine::Unfounded);
    };

    // Only the sole member of a cluster can tell from its own log which entries are committed.
    let machine = machine_of_only_member(&identity, recovered)
        .map_err(|error| Error::internal(format!("the data can't be read: {error}")))?;
    match machine {
        // The node is the only member, so its directory has the whole state.
        Some(machine) => Ok(SavedMachine::Whole(Box::new(machine))),
        // The state is shared with other members, and cannot be read from this node alone.
        None => Ok(SavedMachine::Shared),
    }
}

/// Reads the durable CRDT replica from the directory of a node. Returns None if the replica has
/// never saved anything.
///
/// # Errors
/// Returns the errors of [`read_machine`].
pub fn read_replica(disk: impl Disk, options: crdt::Options) -> Result<Option<Replica>> {
    let saved = read_durable_replica(disk, options.clock_bound_ms)?;
    let Some((metadata, saved_state)) = saved else { return Ok(None) };

    // Reading the files does not count as a new start, so reuse the start number that was saved.
    let Incarnation(saved_start_number) = saved_state.author().incarnation;
    let start = StartOptions {
        member: metadata.member,
        number: saved_start_number,
        members: metadata.member_list,
        // Upper bound of the timestamps that the node may have given to its writes.
        reserved: metadata.reserved_until,
        // Load the saved replica as an in-memory copy, which never writes to the disk.
        is_durable: false,
        options,
    };
    Ok(Some(Replica::resume(start, saved_state)))
}
