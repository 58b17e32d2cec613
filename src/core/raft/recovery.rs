//! Forced recovery: turns one surviving member into a new cluster after a majority is lost for
//! good.
//!
//! The survivor applies its whole log, committed or not. This keeps every acknowledged write that
//! it has; the outcome of the other writes was unknown anyway. The new cluster has a new id and a
//! new epoch. Its members therefore ignore former members that come back, versions are never
//! reused, and client sessions end. The log of the new cluster starts one index above the last
//! index of the old log.
//!
//! Restoring a backup works in the same way, with the state machine from the backup.
//!
//! Acknowledged writes that never reached the survivor are lost. This module has no clock, so the
//! revisions continue where the data ends; `src/network/node/restore.rs` moves them past the lost ones.

use bytes::Bytes;
use raft::eraftpb::EntryType;

use super::identity::Identity;
use super::log::from_stored;
use super::node::decode_change;
use super::state::{FIRST_INDEX, FIRST_TERM, SnapshotState};
use super::{ClusterId, Member, RaftId, StartError};
use crate::core::kv::{LogEntry, StateMachine};
use crate::core::storage::{Batch, HardState, Recovered, SnapshotMeta, StoredEntry};
use crate::core::types::codec::Reader;

/// Data with which a node restarts as the only member of a new cluster.
///
/// It is used to recover from the loss of a majority, or to restore a backup.
///
/// The caller must save the fields to disk in this order: `snapshot`, `batch`, `identity`.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// Snapshot with the complete state.
    pub snapshot: (SnapshotMeta, Bytes),
    /// Disk write that empties the old cluster's Raft log, and stores the term and commit index
    /// with which the new cluster starts.
    pub batch: Batch,
    /// Updated identity of the node: its Raft id, and the id of the cluster that the recovery
    /// creates.
    pub identity: Identity,
}

impl Recovery {
    /// Changes the state machine with which the new cluster starts.
    #[cfg(feature = "node")]
    pub(crate) fn change_machine<T>(&mut self, change: impl FnOnce(&mut StateMachine) -> T) -> T {
        let bytes = std::mem::take(&mut self.snapshot.1);
        let mut state = SnapshotState::decode(bytes).expect("the snapshot was just encoded");
        let result = change(&mut state.machine);
        self.snapshot.1 = state.encode();
        result
    }

    fn from_snapshot(
        contents: &SnapshotState,
        hard_state: HardState,
        old_identity: &Identity,
    ) -> Self {
        // To restart as a new cluster, a node must write three things to disk. The first is a
        // snapshot with the cluster's data.
        let snapshot = (contents.meta(), contents.encode());

        // The second is a write to the Raft log. It stores the hard state (term, vote and commit
        // index), and resets the log to be empty and to continue after the snapshot's last entry.
        let last_entry_in_snapshot = (contents.index, contents.term);
        let log_write = Batch {
            hard_state: Some(hard_state),
            reset: Some(last_entry_in_snapshot),
            entries: Vec::new(),
        };

        // The third is the node's identity, which records that it now belongs to the new cluster.
        let identity = old_identity.as_member_of(contents.cluster);
        Self { snapshot, batch: log_write, identity }
    }
}

/// Creates a new cluster from the data of one surviving member, which becomes the only voter.
///
/// `new_cluster` and `new_epoch` must be random, so that no former member or client mistakes the
/// new cluster for the old one. The epoch goes into the versions of keys.
///
/// # Errors
/// Fails if the member's stored data is missing or unreadable.
pub fn force_new_cluster(
    identity: &Identity,
    own_member: Member,
    stored: Recovered,
    new_cluster: ClusterId,
    new_epoch: u64,
) -> Result<Recovery, StartError> {
    // Replay the uncommitted entries too, since the lost majority may have committed them.
    let last_known_term = stored.hard_state.term;
    let old = replay_whole_log(stored)?;

    // Key versions contain the epoch, so a new epoch keeps them distinct from the old cluster's.
    let machine = old.machine.into_restored(new_epoch);

    // Storage identifies snapshots by index, and may already have one at `old.index`.
    let index = old.index + 1;
    let voters = [own_member];
    let state = SnapshotState::for_new_cluster(new_cluster, index, old.term, &voters, machine);

    // Our term must never decrease, and we may have seen an election after our last log entry.
    let term = last_known_term.max(state.term);
    let hard_state = HardState { term, ..state.initial_hard_state() };
    Ok(Recovery::from_snapshot(&state, hard_state, identity))
}

/// Loads a member's newest snapshot, and applies all commands in its Raft log, committed or not.
///
/// Membership changes in the log are skipped, so the result lists the members of the snapshot.
fn replay_whole_log(recovered: Recovered) -> Result<SnapshotState, StartError> {
    let Some((_, bytes)) = recovered.snapshot else {
        return Err(StartError::new("the data folder holds no state"));
    };
    let mut state = SnapshotState::decode(bytes).map_err(StartError::new)?;

    for entry in recovered.entries {
        if entry.index != state.index + 1 {
            return Err(StartError::new("the log does not follow the snapshot"));
        }
        apply_entry(&mut state, &entry)?;
    }
    Ok(state)
}

pub(super) fn apply_entry(
    state: &mut SnapshotState,
    entry: &StoredEntry,
) -> Result<(), StartError> {
    state.index = entry.index;
    state.term = entry.term;
    if let Some(bytes) = command_bytes(entry) {
        if let Some(format) = LogEntry::switches_to(&entry.data) {
            state.machine.switch_format(state.index, format);
        }
        let LogEntry { stamp: timestamp, command } =
            LogEntry::decode(bytes).map_err(StartError::new)?;
        state.machine.apply(state.index, timestamp, &command);
    }
    Ok(())
}

/// Returns None for a membership change and for an empty (no-op) entry.
pub(super) fn command_bytes(entry: &StoredEntry) -> Option<Bytes> {
    let entry = from_stored(entry.clone());
    (entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty())
        .then_some(entry.data)
}

/// Rebuilds the state machine of a single-member cluster from the data on that member's disk.
///
/// Returns None if there may be other members. In a larger cluster, the disk of a single member
/// does not show which log entries are committed.
///
/// # Errors
/// Fails if the member's stored data is missing or unreadable.
pub fn load_single_node_state(
    identity: &Identity,
    recovered: Recovered,
) -> Result<Option<StateMachine>, StartError> {
    // Another member could have newer data than this node's disk, so give up if the log names one.
    if recovered.entries.iter().any(|entry| may_involve_other_members(entry, identity.id)) {
        return Ok(None);
    }

    // A single node is its own majority, so all of its entries count as committed.
    let state = replay_whole_log(recovered)?;

    // Also give up if the snapshot from which the log starts lists another member.
    if !state.is_single_node_cluster_of(identity.id) {
        return Ok(None);
    }
    Ok(Some(state.machine))
}

/// Returns true if a log entry changes the membership of a node other than `own_id`.
///
/// Also returns true for a membership change that cannot be decoded.
pub(super) fn may_involve_other_members(entry: &StoredEntry, own_id: RaftId) -> bool {
    let entry = from_stored(entry.clone());
    let is_membership_change = entry.get_entry_type() != EntryType::EntryNormal;
    if !is_membership_change {
        return false;
    }
    match decode_change(&entry) {
        Some(batch) => batch.changes.iter().any(|change| RaftId(change.node_id) != own_id),
        // An unreadable change could concern any member.
        None => true,
    }
}

/// Creates a new cluster from a backup, with this node as its only voter.
///
/// `new_cluster` and `new_epoch` must be random. Restored keys keep their versions, and the new
/// epoch ensures that new writes get different ones.
///
/// # Errors
/// Fails if the backup contains no readable state machine.
pub fn restore(
    identity: &Identity,
    own_member: Member,
    backup: Bytes,
    new_cluster: ClusterId,
    new_epoch: u64,
) -> Result<Recovery, StartError> {
    // Key versions contain the epoch, so a new epoch keeps them distinct from the old cluster's.
    let machine = StateMachine::restore(backup, new_epoch).map_err(StartError::new)?;

    // A backup contains no Raft log, so the new cluster starts at the first index and term.
    let voters = [own_member];
    let state =
        SnapshotState::for_new_cluster(new_cluster, FIRST_INDEX, FIRST_TERM, &voters, machine);
    Ok(Recovery::from_snapshot(&state, state.initial_hard_state(), identity))
}

/// Returns a node's own name and address from its data directory. Returns None if its newest
/// snapshot does not list the node as a member.
#[must_use]
pub fn own_member(identity: &Identity, recovered: &Recovered) -> Option<Member> {
    let (_, bytes) = recovered.snapshot.as_ref()?;
    SnapshotState::decode_header(&mut Reader::new(bytes.clone())).ok()?.members.remove(&identity.id)
}

#[cfg(test)]
mod tests {
    use protobuf::Message as _;
    use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};

    use super::*;
    use crate::core::raft::state::first_snapshot;
    use crate::core::types::clock::UnixMillis;

    fn entry_that_adds_voter(RaftId(node_id): RaftId) -> StoredEntry {
        let change_type = ConfChangeType::AddNode;
        let add_voter = ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() };
        let change = ConfChangeV2 { changes: vec![add_voter].into(), ..ConfChangeV2::default() };

        // Place the entry directly after a new cluster's first snapshot.
        StoredEntry {
            index: FIRST_INDEX + 1,
            term: FIRST_TERM + 1,
            kind: EntryType::EntryConfChangeV2 as u8,
            data: change.write_to_bytes().unwrap().into(),
            ..StoredEntry::default()
        }
    }

    #[test]
    fn state_is_rebuilt_from_one_disk_only_without_other_members() {
        // Start with the snapshot of a cluster in which this node is the only member.
        let cluster = ClusterId(7);
        let epoch = 8;
        let own_id = RaftId(1);
        let own_member = Member { id: own_id, name: "n1".into(), address: String::new() };
        let identity = Identity::new(own_id).as_member_of(cluster);
        let snapshot = first_snapshot(cluster, epoch, UnixMillis(0), &[own_member]);

        // Tries to rebuild the state machine from that snapshot and one log entry after it.
        let can_rebuild_with = |log_entry| {
            let recovered = Recovered {
                snapshot: Some(snapshot.clone()),
                entries: vec![log_entry],
                ..Recovered::default()
            };
            load_single_node_state(&identity, recovered).unwrap().is_some()
        };

        // Adding this node again only updates its address, so it stays the only member.
        assert!(can_rebuild_with(entry_that_adds_voter(own_id)));

        // A second member could have newer data than this node.
        assert!(!can_rebuild_with(entry_that_adds_voter(RaftId(2))));
    }
}
