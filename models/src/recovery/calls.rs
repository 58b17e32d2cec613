//! The calls that a node makes to its storage, and the data that the storage must have after each.
//!
//! The expected data is a plain `Recovered`, which this module updates without any code of the storage.

use bytes::Bytes;
use plimsoll::storage::{Batch, HardState, Recovered, SnapshotMeta, StoredEntry};

use super::bounds::Bounds;

/// Content of every snapshot.
pub const SNAPSHOT_DATA: &[u8] = b"state";

/// Size of an entry's data. With this size, a batch needs one sector for each entry.
const ENTRY_BYTES: usize = 400;

/// A call that the storage acknowledges as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Opens the storage. This is the first call of each process.
    Open,
    /// Writes and syncs a batch.
    Write(Batch),
    /// Saves a snapshot of the node's own log.
    TakeSnapshot(SnapshotMeta),
    /// Saves a snapshot from the leader. The next call resets the log to it.
    ReceiveSnapshot(SnapshotMeta),
    Compact(u64),
    MakeSpare,
    SaveIdentity(u8),
}

impl Call {
    /// Returns the data that the storage must have after this call.
    pub fn apply(&self, before: &Recovered) -> Recovered {
        let mut data = before.clone();
        match self {
            Self::Open | Self::Compact(_) | Self::MakeSpare => {}
            Self::Write(batch) => {
                data.hard_state = batch.hard_state.unwrap_or(data.hard_state);
                if let Some(first) = batch.entries.first() {
                    data.entries.retain(|entry| entry.index < first.index);
                    data.entries.extend_from_slice(&batch.entries);
                }
            }
            Self::TakeSnapshot(meta) => {
                data.snapshot = Some((*meta, Bytes::from_static(SNAPSHOT_DATA)));
                data.entries.retain(|entry| entry.index > meta.index);
            }
            Self::ReceiveSnapshot(meta) => {
                data.snapshot = Some((*meta, Bytes::from_static(SNAPSHOT_DATA)));
                data.entries.clear();
            }
            Self::SaveIdentity(byte) => data.identity = Some(vec![*byte].into()),
        }
        data
    }

    /// Subtracts this call from the remaining bounds. Starts, log resets and compactions have no bound.
    pub const fn count(&self, remaining: &mut Bounds) {
        match self {
            Self::Write(Batch { reset: None, .. }) => remaining.batches -= 1,
            Self::TakeSnapshot(_) | Self::ReceiveSnapshot(_) => remaining.snapshots -= 1,
            Self::MakeSpare => remaining.spares -= 1,
            Self::SaveIdentity(_) => remaining.identities -= 1,
            Self::Open | Self::Write(_) | Self::Compact(_) => {}
        }
    }
}

/// Returns the calls that a node with this data can make.
pub fn possible_calls(data: &Recovered, remaining: &Bounds) -> Vec<Call> {
    // A crash can leave a snapshot that is ahead of the hard state.
    let snapshot = snapshot_meta(data);
    let term = data.hard_state.term.max(snapshot.term).max(1);
    let commit = data.hard_state.commit.max(snapshot.index);
    let last_index = snapshot.index + data.entries.len() as u64;

    let mut calls = Vec::new();
    if remaining.batches > 0 {
        let hard_state = HardState { term, commit, ..data.hard_state };
        calls.extend(possible_writes(hard_state, last_index, remaining));
    }
    if remaining.snapshots > 0 {
        let own = data.entries.iter().map(|entry| (entry.index, entry.term));
        calls.extend(own.map(|(index, term)| Call::TakeSnapshot(SnapshotMeta { index, term })));
        for index in commit + 1..=last_index + 1 {
            calls.push(Call::ReceiveSnapshot(SnapshotMeta { index, term: term + 1 }));
        }
    }
    calls.extend(data.snapshot.is_some().then_some(Call::Compact(snapshot.index)));
    calls.extend((remaining.spares > 0).then_some(Call::MakeSpare));
    calls.extend((remaining.identities > 0).then_some(Call::SaveIdentity(remaining.identities)));
    calls
}

fn possible_writes(current: HardState, last_index: u64, remaining: &Bounds) -> Vec<Call> {
    let write = |hard_state, entries| {
        Call::Write(Batch { hard_state: Some(hard_state), reset: None, entries })
    };
    let next_term = HardState { term: current.term + 1, vote: 0, ..current };

    // Each batch has data of its own, so that a mixture of two batches differs from both.
    let data = Bytes::from(vec![remaining.batches; ENTRY_BYTES]);
    let mut calls = Vec::new();
    for first in current.commit + 1..=last_index + 1 {
        // Only the leader of a new term overwrites entries.
        let hard_state = if first <= last_index { next_term } else { current };
        let entry = StoredEntry { term: hard_state.term, data: data.clone(), ..Default::default() };
        for count in 1..=u64::from(remaining.entries) {
            let entries =
                (first..first + count).map(|index| StoredEntry { index, ..entry.clone() });
            calls.push(write(hard_state, entries.collect()));
        }
    }
    calls.push(write(HardState { vote: 1, ..next_term }, Vec::new()));
    if current.commit < last_index {
        calls.push(write(HardState { commit: last_index, ..current }, Vec::new()));
    }
    calls
}

/// Returns the call that completes the installation of a snapshot from the leader.
pub fn reset_log(SnapshotMeta { index, term }: SnapshotMeta) -> Call {
    let hard_state = Some(HardState { term, vote: 0, commit: index });
    Call::Write(Batch { hard_state, reset: Some((index, term)), entries: Vec::new() })
}

/// Returns true if each part of `data` is also in `whole`, or is an older version of a part of it.
pub fn is_part_of(data: &Recovered, whole: &Recovered) -> bool {
    let has_entry = |entry: &StoredEntry| {
        entry.index <= snapshot_meta(whole).index || whole.entries.contains(entry)
    };
    data.hard_state <= whole.hard_state
        && (data.identity.is_none() || data.identity == whole.identity)
        && (data.snapshot == whole.snapshot || snapshot_meta(data) < snapshot_meta(whole))
        && data.entries.iter().all(has_entry)
}

fn snapshot_meta(data: &Recovered) -> SnapshotMeta {
    data.snapshot.as_ref().map(|(meta, _)| *meta).unwrap_or_default()
}
