//! Invariants of durable state: a node loses nothing that it has synced, and confirms nothing
//! before it is synced.

use std::collections::BTreeMap;
use std::fmt;

use plimsoll::raft::{Body, Envelope, RaftId};
use plimsoll::storage::{Batch, Recovered, SnapshotMeta, StorageError};

use super::{Promise, Violation};
use crate::names::{MemberName, NodeName};

pub(super) const NOTHING_FORGOTTEN: Promise = Promise {
    name: "nothing forgotten",
    sentence: "terms, votes, log entries and snapshots that a node has synced survive every crash",
};
pub(super) const DURABLE_BEFORE_SENT: Promise = Promise {
    name: "durable before sent",
    sentence: "a node confirms a term, a vote or a log entry only after it is durable",
};
pub(super) const STORAGE_OPENS: Promise = Promise {
    name: "storage opens",
    sentence: "storage opens after every crash that damaged no synced data",
};
pub(super) const DAMAGE_IS_REFUSED: Promise = Promise {
    name: "damage is refused",
    sentence: "storage refuses to open if data that it needs is damaged",
};

/// Value of a vote while the node has not voted in its term.
const NO_VOTE: u64 = 0;

/// Durable Raft state of a node, as observed by the simulator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DurableState {
    pub term: u64,
    /// Candidate that received this term's vote, or 0.
    pub vote: u64,
    /// Index of the last log entry.
    pub last_index: u64,
    /// Index of the latest snapshot, or 0.
    pub snapshot: u64,
}

/// Highest log index that a node has received from the leader of each term, since the node started.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReceivedEntries {
    last_index_by_term: BTreeMap<u64, u64>,
}

impl ReceivedEntries {
    /// Records the last log index of an incoming append message. Ignores other messages.
    pub fn record_append(&mut self, envelope: &Envelope) {
        let Body::Raft(message) = &envelope.body else { return };
        if envelope.body.kind() != "append" {
            return;
        }

        // `message.index` is the index of the entry before the appended entries.
        let received_index = message.index + message.entries.len() as u64;
        let last_index = self.last_index_by_term.entry(message.term).or_default();
        *last_index = received_index.max(*last_index);
    }

    /// Returns the last index that the node has received from the leader of a term, or 0.
    fn last_index(&self, term: u64) -> u64 {
        self.last_index_by_term.get(&term).copied().unwrap_or(0)
    }
}

impl fmt::Display for DurableState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { term, vote, last_index, snapshot } = self;
        write!(f, "term {term}")?;
        if *vote != NO_VOTE {
            write!(f, " with a vote for {}", MemberName(*vote))?;
        }
        write!(f, ", the log up to index {last_index}")?;
        if *snapshot > 0 { write!(f, " and a snapshot up to {snapshot}") } else { Ok(()) }
    }
}

impl DurableState {
    /// Extracts the durable Raft state from the data that a restarting node has read from its disk.
    pub fn from_recovered(recovered: &Recovered) -> Self {
        let snapshot_index = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
        Self {
            term: recovered.hard_state.term,
            vote: recovered.hard_state.vote,
            last_index: recovered.entries.last().map_or(snapshot_index, |entry| entry.index),
            snapshot: snapshot_index,
        }
    }

    /// Updates this state with a batch of Raft writes that the node has synced to disk.
    pub fn record_batch(&mut self, batch: &Batch) {
        if let Some(hard_state) = batch.hard_state {
            self.term = hard_state.term;
            self.vote = hard_state.vote;
        }

        // A batch may reset the whole log to a snapshot from the leader.
        if let Some((snapshot_index, _snapshot_term)) = batch.reset {
            self.last_index = snapshot_index;
        }

        // New entries replace all entries from their first index on.
        if let Some(last) = batch.entries.last() {
            self.last_index = last.index;
        }
    }

    /// Records a snapshot that the node has saved.
    pub fn record_snapshot(&mut self, meta: SnapshotMeta) {
        self.snapshot = self.snapshot.max(meta.index);
    }

    /// Returns this state with its log truncated after `last_index`, or unchanged if `last_index` is None.
    pub fn without_entries_after(self, last_index: Option<u64>) -> Self {
        let last_index = last_index.map_or(self.last_index, |index| self.last_index.min(index));
        Self { last_index, ..self }
    }

    /// Checks that a node has recovered all state that it had synced before a crash.
    ///
    /// An unsynced write may survive the crash and overwrite the end of the log. In that case,
    /// `last_intact_index` is the index of the last entry that the write leaves intact.
    pub fn check_recovered(
        &self,
        node: u8,
        recovered: &Recovered,
        last_intact_index: Option<u64>,
    ) -> Result<(), Violation> {
        let synced = self;
        let after_crash = Self::from_recovered(recovered);

        let term_survived = after_crash.term >= synced.term;
        let snapshot_survived = after_crash.snapshot >= synced.snapshot;

        // A vote counts only in its term, so the node may forget the vote in a later term.
        let vote_survived = synced.vote == NO_VOTE
            || after_crash.vote == synced.vote
            || after_crash.term > synced.term;

        // Entries that the node was overwriting during the crash may be missing.
        let required_index = match last_intact_index {
            Some(index) => synced.last_index.min(index),
            None => synced.last_index,
        };
        let log_survived = after_crash.last_index >= required_index.max(synced.snapshot);

        if term_survived && vote_survived && snapshot_survived && log_survived {
            return Ok(());
        }
        Err(NOTHING_FORGOTTEN.broken(format!(
            "{} had synced {synced}; after the crash its disk has {after_crash}",
            NodeName(node)
        )))
    }

    /// Checks that a node has synced the term, vote or log entries that its outgoing message
    /// confirms.
    ///
    /// A delayed response to an old leader may confirm entries that were replaced since. That is harmless,
    /// because the old leader can no longer commit them.
    pub fn check_message(
        &self,
        envelope: &Envelope,
        received: &ReceivedEntries,
    ) -> Result<(), Violation> {
        let Body::Raft(message) = &envelope.body else { return Ok(()) };
        let synced = self;
        let kind = envelope.body.kind();
        let is_past_term = message.term < synced.term;

        // A delayed response to an old leader may confirm entries that the node received but has
        // since replaced. That is harmless, because the old leader can no longer commit them.
        let is_delayed_append_response = kind == "append-response" && is_past_term;
        if is_delayed_append_response && message.index <= received.last_index(message.term) {
            return Ok(());
        }

        // Find any state that the message confirms although the node has not synced it.
        let unsynced_state = match kind {
            // A pre-vote changes no state.
            "pre-vote" | "pre-vote-response" => return Ok(()),
            // A granted vote must be durable, unless the node has moved on to a later term.
            "vote-response" if !message.reject => {
                let is_durable = synced.term == message.term && RaftId(synced.vote) == envelope.to;
                if is_past_term || is_durable {
                    return Ok(());
                }
                format!("its vote in term {}", message.term)
            }
            // The response confirms all entries up to its index.
            "append-response" if !message.reject && message.index > synced.last_index => {
                format!("the log up to index {}", message.index)
            }
            // Every message contains the term of its sender.
            _ if message.term > synced.term => format!("term {}", message.term),
            _ => return Ok(()),
        };

        let from = MemberName(envelope.from.0);
        let to = MemberName(envelope.to.0);
        Err(DURABLE_BEFORE_SENT.broken(format!(
            "{from} confirms {unsynced_state} to {to} in a message {kind}, but has synced only {synced}"
        )))
    }
}

/// Creates the violation for storage that fails to open although its synced data is intact.
pub(crate) fn start_violation(why: &str) -> Violation {
    STORAGE_OPENS.broken(why)
}

/// Creates the violation for a node's disk that fails to open although its synced data is intact.
pub(crate) fn disk_does_not_open(node: u8, why: &StorageError) -> Violation {
    start_violation(&format!("the disk of {} cannot be opened: {why}", NodeName(node)))
}

/// Creates the violation for a cluster that was rebuilt from one surviving node and starts in too low a term.
pub(crate) fn term_was_forgotten(durable: u64, recovered: u64) -> Violation {
    NOTHING_FORGOTTEN.broken(format!(
        "the survivor had synced term {durable}, but the recovered cluster starts in term {recovered}"
    ))
}

/// Creates the violation for a node that starts although a part of its log is damaged.
pub(crate) fn undetected_damage(node: u8, damaged: &str) -> Violation {
    DAMAGE_IS_REFUSED.broken(format!(
        "{} crashes and opens its log again, although a fault has damaged {damaged}",
        NodeName(node)
    ))
}
