//! Reads the durable data of a node from its directories, without starting the node.
//!
//! The reader replays the log into its own state machine or CRDT replica. Another process may run
//! the node at the same time.

use super::replica_driver::read_durable_replica;
use super::storage_error;
use crate::crdt::{self, Incarnation, Replica, StartOptions};
use crate::error::{Error, Result};
use crate::kv::StateMachine;
use crate::raft::{Identity, machine_of_only_member};
use crate::storage::{Disk, Storage, StorageOptions};

/// State machine that was read from the data directory of a node.
#[derive(Clone, Debug)]
pub enum SavedMachine {
    /// The node has not belonged to a cluster yet, so there is no data.
    Unfounded,
    /// State machine with every acknowledged write. The node is the only member of its cluster.
    Whole(Box<StateMachine>),
    /// The cluster has other members. Which log entries are committed depends on them too, so the
    /// data cannot be read without them.
    Shared,
}

/// Reads the state machine from the directory of a node's Raft log.
///
/// # Errors
/// `INVALID` if another version has written the directory. Otherwise, returns the errors of
/// [`storage_error`].
pub fn read_machine(disk: impl Disk) -> Result<SavedMachine> {
    let opened = Storage::open(disk, StorageOptions::default());
    let (_, recovered) = opened.map_err(|error| storage_error(&error))?;

    // A node gets data only when it belongs to a cluster. `Unfounded` means that it does not yet.
    let identity = recovered.identity.clone().map(Identity::decode).transpose();
    let identity = identity.map_err(|_| {
        Error::invalid("the directory's identity can't be read: it is of another version")
    })?;
    let Some(identity) = identity.filter(|identity| identity.cluster.is_some()) else {
        return Ok(SavedMachine::Unfounded);
    };

    // If the node is the only member of its cluster, its log contains the whole data. Otherwise,
    // the other members also decide which entries count, so the data cannot be read without them.
    let machine = machine_of_only_member(&identity, recovered)
        .map_err(|error| Error::internal(format!("the data can't be read: {error}")))?;
    match machine {
        Some(machine) => Ok(SavedMachine::Whole(Box::new(machine))),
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

    // `Start` describes a start of the node, with its number. Here, the node does not start: the
    // replica only serves reads of the saved data. It therefore keeps the number of an earlier
    // start, which is saved as its incarnation.
    let Incarnation(number) = saved_state.author().incarnation;
    let start = StartOptions {
        member: metadata.member,
        number,
        members: metadata.member_list,
        reserved: metadata.reserved_until,
        // A durable replica waits until its changes are on disk. This one has no changes to save.
        is_durable: false,
        options,
    };
    Ok(Some(Replica::resume(start, saved_state)))
}
