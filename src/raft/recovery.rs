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
//! Acknowledged writes that never reached the survivor are lost.

use bytes::Bytes;
use raft::eraftpb::EntryType;

use super::identity::Identity;
use super::log::from_stored;
use super::node::decode_change;
use super::state::{FIRST_INDEX, FIRST_TERM, SnapshotState};
use super::{ClusterId, Member, RaftId, StartError};
use crate::kv::{LogEntry, StateMachine};
use crate::storage::{Batch, HardState, Recovered, SnapshotMeta, StoredEntry};

/// Data with which a node restarts as the only member of a new cluster.
///
/// It is used to recover from the loss of a majority, or to restore a backup.
///
/// The caller must save the snapshot first, then the batch, then the identity.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// Snapshot with the complete state.
    pub snapshot: (SnapshotMeta, Bytes),
    /// Log write that discards the old Raft log, and sets the new term and commit index.
    pub batch: Batch,
    /// Raft id of the node and id of the new cluster.
    pub identity: Identity,
}

impl Recovery {
    fn from_snapshot(state: &SnapshotState, current_term: u64, old_identity: &Identity) -> Self {
        // Build the data for the restart: the snapshot, and an empty log that continues after it.
        let last_entry_of_snapshot = (state.index, state.term);
        let no_vote = raft::INVALID_ID;
        let batch = Batch {
            hard_state: Some(HardState { term: current_term, vote: no_vote, commit: state.index }),
            reset: Some(last_entry_of_snapshot),
            entries: Vec::new(),
        };
        let identity = old_identity.as_member_of(state.cluster);
        Self { snapshot: (state.meta(), state.encode()), batch, identity }
    }
}

/// Turns the state of one member into a new cluster in which it is the only voter.
///
/// `cluster` and `epoch` must be random, so that no former member and no client mistakes the new
/// cluster for the old one.
///
/// # Errors
/// If the storage has no state or an unreadable one.
pub fn force_new_cluster(
    identity: &Identity,
    own_member: Member,
    stored: Recovered,
    cluster: ClusterId,
    epoch: u64,
) -> Result<Recovery, StartError> {
    let hard_state = stored.hard_state;

    // Replay uncommitted entries too: the lost majority may have committed and acknowledged them.
    let old = replay_whole_log(stored)?;

    // Key versions include the epoch, so a new epoch keeps old versions from being reused.
    let machine = StateMachine::restore(old.machine.snapshot(), epoch).map_err(StartError::new)?;

    // Use the next index, because the storage may hold an old snapshot at the last index.
    let state =
        SnapshotState::for_new_cluster(cluster, old.index + 1, old.term, &[own_member], machine);

    // The member may have known a later term than that of its last log entry. Terms never go back.
    let term = hard_state.term.max(state.term);
    Ok(Recovery::from_snapshot(&state, term, identity))
}

/// Loads a member's newest snapshot and applies all later commands, committed or not.
///
/// Membership changes are skipped, because the callers need only the data.
fn replay_whole_log(recovered: Recovered) -> Result<SnapshotState, StartError> {
    let Some((_, bytes)) = recovered.snapshot else {
        return Err(StartError::new("the data directory holds no state"));
    };
    let mut state = SnapshotState::decode(bytes).map_err(StartError::new)?;

    for entry in recovered.entries.into_iter().map(from_stored) {
        if entry.index != state.index + 1 {
            return Err(StartError::new("the log does not follow the snapshot"));
        }
        state.index = entry.index;
        state.term = entry.term;

        // The first entry of each leader is empty. Membership changes have another type.
        let is_command = entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty();
        if is_command {
            let entry = LogEntry::decode(entry.data).map_err(StartError::new)?;
            state.machine.apply(state.index, entry.stamp, &entry.command);
        }
    }
    Ok(state)
}

/// Rebuilds the state machine of a single-member cluster from the data on that member's disk.
///
/// Returns None if the cluster has or may have other members. The storage of one member then does
/// not show which log entries are committed.
///
/// # Errors
/// If the storage has no state or an unreadable one.
pub fn machine_of_only_member(
    identity: &Identity,
    recovered: Recovered,
) -> Result<Option<StateMachine>, StartError> {
    // One node's storage shows the cluster's state only if there is no other member, which could
    // have newer data.
    if recovered.entries.iter().any(|entry| may_involve_other_members(entry, identity.id)) {
        return Ok(None);
    }

    // A sole voter is its own majority, so every entry in its log is committed.
    let state = replay_whole_log(recovered)?;
    let is_only_member = state.configuration.voters == [identity.id.0]
        && state.configuration.voters_outgoing.is_empty()
        && state.members.len() == 1;
    Ok(is_only_member.then_some(state.machine))
}

/// Returns true if a log entry changes the membership of a node other than `own_id`.
///
/// A membership change that cannot be decoded also counts.
fn may_involve_other_members(entry: &StoredEntry, own_id: RaftId) -> bool {
    let entry = from_stored(entry.clone());
    if entry.get_entry_type() == EntryType::EntryNormal {
        return false;
    }
    match decode_change(&entry) {
        // One entry can add or remove several members.
        Some(change) => change.changes.iter().any(|member| RaftId(member.node_id) != own_id),
        // An unreadable change could concern any member.
        None => true,
    }
}

/// Creates a new cluster from a backup, with this node as its only voter.
///
/// `cluster` and `epoch` must be random, so that the new cluster differs from all earlier ones. The
/// entries keep their versions, and later writes never reuse these versions.
///
/// # Errors
/// If the backup has no readable state machine.
pub fn restore(
    identity: &Identity,
    own_member: Member,
    backup: Bytes,
    cluster: ClusterId,
    epoch: u64,
) -> Result<Recovery, StartError> {
    // Key versions include the epoch, so a new epoch keeps old versions from being reused.
    let machine = StateMachine::restore(backup, epoch).map_err(StartError::new)?;

    // A backup contains no log, so the log of the new cluster starts at the first index.
    let state =
        SnapshotState::for_new_cluster(cluster, FIRST_INDEX, FIRST_TERM, &[own_member], machine);
    Ok(Recovery::from_snapshot(&state, state.term, identity))
}

/// Returns a node's own name and address from its data directory. Returns None if its newest
/// snapshot does not list the node as a member.
#[must_use]
pub fn own_member(identity: &Identity, recovered: &Recovered) -> Option<Member> {
    let (_, bytes) = recovered.snapshot.as_ref()?;
    SnapshotState::decode(bytes.clone()).ok()?.members.remove(&identity.id)
}

#[cfg(test)]
mod tests {
    use protobuf::Message as _;
    use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};

    use super::*;
    use crate::clock::UnixMillis;
    use crate::raft::state::first_snapshot;

    /// Returns a log entry that adds or updates a voter, directly after a cluster's first snapshot.
    fn add_voter_entry(RaftId(node_id): RaftId) -> StoredEntry {
        let change_type = ConfChangeType::AddNode;
        let add_voter = ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() };
        let change = ConfChangeV2 { changes: vec![add_voter].into(), ..ConfChangeV2::default() };
        StoredEntry {
            index: FIRST_INDEX + 1,
            term: 2,
            kind: EntryType::EntryConfChangeV2 as u8,
            data: change.write_to_bytes().unwrap().into(),
            ..StoredEntry::default()
        }
    }

    #[test]
    fn machine_is_readable_only_without_other_members() {
        // The state machine can be rebuilt from one node's storage only if the node is the sole
        // member. Start with a snapshot that lists only this node.
        let cluster = ClusterId(7);
        let epoch = 8;
        let own_id = RaftId(1);
        let own_member = Member { id: own_id, name: "n1".into(), address: String::new() };
        let identity = Identity::new(own_id).as_member_of(cluster);
        let snapshot = first_snapshot(cluster, epoch, UnixMillis(0), &[own_member]);
        let is_readable_with = |log_entry| {
            let recovered = Recovered {
                snapshot: Some(snapshot.clone()),
                entries: vec![log_entry],
                ..Recovered::default()
            };
            machine_of_only_member(&identity, recovered).unwrap().is_some()
        };

        // Adding this node again only updates its address, so it stays the only member.
        assert!(is_readable_with(add_voter_entry(own_id)));
        // A second member could have newer data.
        assert!(!is_readable_with(add_voter_entry(RaftId(2))));
    }
}
