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
    /// Id of the candidate that the node has voted for in this term, or 0 if it has not voted.
    pub vote: u64,
    /// Index of the last log entry.
    pub last_index: u64,
    /// Index of the latest snapshot, or 0.
    pub snapshot_index: u64,
}

/// Tracks the Raft log entries that a node has received since it started, as the highest index for
/// each term.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReceivedEntries {
    last_index_by_term: BTreeMap<u64, u64>,
}

impl ReceivedEntries {
    /// Records how far the entries in a leader's append message reach in the log. Ignores other
    /// messages.
    pub fn record_append(&mut self, envelope: &Envelope) {
        // Track the highest log index that append messages have delivered in each term.
        let message = match &envelope.body {
            Body::Raft(message) if envelope.body.kind() == "append" => message,
            _ => return,
        };

        // `message.index` is the index of the entry before the appended entries.
        let received_index = message.index + message.entries.len() as u64;
        let last_index = self.last_index_by_term.entry(message.term).or_default();
        *last_index = received_index.max(*last_index);
    }

    /// Returns the highest log index that the node has received in `term`, or 0 if it has received
    /// none.
    fn last_index_in_term(&self, term: u64) -> u64 {
        self.last_index_by_term.get(&term).copied().unwrap_or(0)
    }
}

impl fmt::Display for DurableState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { term, vote, last_index, snapshot_index } = self;
        write!(f, "term {term}")?;
        if *vote != NO_VOTE {
            write!(f, " with a vote for {}", MemberName(*vote))?;
        }
        write!(f, ", the log up to index {last_index}")?;
        if *snapshot_index > 0 {
            write!(f, " and a snapshot up to {snapshot_index}")
        } else {
            Ok(())
        }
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
            snapshot_index,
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

        // If the batch has entries, the log now ends with the last of them. This can shorten the
        // log: writing a new entry 5 to a log with entries 1-8 discards the old entries 5-8.
        if let Some(last_entry) = batch.entries.last() {
            self.last_index = last_entry.index;
        }
    }

    /// Records a snapshot that the node has saved.
    pub fn record_snapshot(&mut self, meta: SnapshotMeta) {
        self.snapshot_index = self.snapshot_index.max(meta.index);
    }

    /// Returns this state with its log truncated after `last_index`, if one is given.
    pub fn without_entries_after(self, last_index: Option<u64>) -> Self {
        let last_index = last_index.map_or(self.last_index, |index| self.last_index.min(index));
        Self { last_index, ..self }
    }

    /// Checks that a node has recovered all state that it had synced before a crash.
    pub fn check_recovered(
        &self,
        node: u8,
        recovered: &Recovered,
        overwritten_after_index: Option<u64>,
    ) -> Result<(), Violation> {
        // Compare the state that the node had synced with what it finds on its disk after a crash.
        let synced = self;
        let after_crash = Self::from_recovered(recovered);

        let term_survived = after_crash.term >= synced.term;
        let snapshot_survived = after_crash.snapshot_index >= synced.snapshot_index;

        // A vote counts only in its term, so the node may forget the vote in a later term.
        let vote_survived = synced.vote == NO_VOTE
            || after_crash.vote == synced.vote
            || after_crash.term > synced.term;

        // All synced entries must survive, unless the node crashed while overwriting them. For
        // example, if it had synced entries 1-8 and was overwriting everything after index 5, we
        // only require entries 1-5.
        let required_index = match overwritten_after_index {
            Some(last_intact_index) => synced.last_index.min(last_intact_index),
            None => synced.last_index,
        };
        let entries_survived = after_crash.last_index >= required_index;

        // The log continues from the snapshot, so it can never end before the snapshot's index.
        let log_reaches_snapshot = after_crash.last_index >= synced.snapshot_index;

        let log_survived = entries_survived && log_reaches_snapshot;
        if term_survived && vote_survived && snapshot_survived && log_survived {
            return Ok(());
        }
        Err(NOTHING_FORGOTTEN.broken(format!(
            "{} had synced {synced}; after the crash its disk has {after_crash}",
            NodeName(node)
        )))
    }

    /// Checks that an outgoing Raft message only reports a term, vote or log entries that the
    /// sender has synced to disk.
    pub fn check_message(
        &self,
        outgoing: &Envelope,
        received_entries: &ReceivedEntries,
    ) -> Result<(), Violation> {
        // A message must only confirm state that is on disk, or a crash could undo the
        // confirmation.
        let Some(unsynced_state) = self.describe_unsynced_claim(outgoing) else {
            return Ok(());
        };

        // A late response to an old leader is harmless, even if a newer leader has removed the
        // entries.
        if self.is_delayed_append_response(outgoing, received_entries) {
            return Ok(());
        }

        let from = MemberName(outgoing.from.0);
        let to = MemberName(outgoing.to.0);
        let kind = outgoing.body.kind();
        Err(DURABLE_BEFORE_SENT.broken(format!(
            "{from} confirms {unsynced_state} to {to} in a message {kind}, but has synced only \
             {self}"
        )))
    }

    /// Describes the term, vote or log entries that a message reports before its sender has synced
    /// them to disk.
    ///
    /// Returns None if the sender has synced everything that the message reports.
    fn describe_unsynced_claim(&self, outgoing: &Envelope) -> Option<String> {
        // Compare what the message claims with `self`, the state on the sender's disk.
        let Body::Raft(message) = &outgoing.body else { return None };
        match outgoing.body.kind() {
            // A pre-vote changes no state, so there is nothing to sync.
            "pre-vote" | "pre-vote-response" => None,

            // A granted vote must be synced. A synced later term also rules out a second vote.
            "vote-response" if !message.reject => {
                let candidate = outgoing.to;
                let has_synced_vote = self.has_vote_for(candidate, message.term);
                let has_synced_later_term = self.term > message.term;
                if has_synced_vote || has_synced_later_term {
                    return None;
                }
                Some(format!("its vote in term {}", message.term))
            }

            // A successful append response claims that all entries up to its index are on disk.
            "append-response" if !message.reject && message.index > self.last_index => {
                Some(format!("the log up to index {}", message.index))
            }

            // In all remaining cases, only the message's term must be on disk.
            _ if message.term > self.term => Some(format!("term {}", message.term)),
            _ => None,
        }
    }

    fn has_vote_for(&self, candidate: RaftId, term: u64) -> bool {
        self.term == term && RaftId(self.vote) == candidate
    }

    /// Returns true if a message is a late acknowledgement of log entries that the node received in
    /// an earlier term.
    ///
    /// If a newer leader has removed the entries, a majority has left that term, so the old leader
    /// can't commit them.
    fn is_delayed_append_response(&self, outgoing: &Envelope, received: &ReceivedEntries) -> bool {
        // A response is delayed if the node has moved on to a later term before sending it.
        let Body::Raft(message) = &outgoing.body else { return false };
        let is_append_response = outgoing.body.kind() == "append-response";
        let is_from_past_term = message.term < self.term;

        // Even then, it may only confirm entries that the node really received in that past term.
        let confirms_only_received = message.index <= received.last_index_in_term(message.term);
        is_append_response && is_from_past_term && confirms_only_received
    }
}

/// Creates the error for a node that fails to start, although no fault has damaged its synced data.
pub(crate) fn start_violation(why: &str) -> Violation {
    STORAGE_OPENS.broken(why)
}

/// Creates the error for a disk that cannot be opened, although no fault has damaged its synced
/// data.
pub(crate) fn disk_does_not_open(node: u8, why: &StorageError) -> Violation {
    start_violation(&format!("the disk of {} cannot be opened: {why}", NodeName(node)))
}

/// Creates the error for a disaster recovery that has lowered the Raft term.
///
/// The surviving node had synced the term `durable`, but the new cluster starts in the lower term
/// `recovered`.
pub(crate) fn term_was_forgotten(durable: u64, recovered: u64) -> Violation {
    NOTHING_FORGOTTEN.broken(format!(
        "the survivor had synced term {durable}, but the recovered cluster starts in term {recovered}"
    ))
}

/// Creates the error for a node that failed to detect damage in its log and started anyway.
pub(crate) fn undetected_damage(node: u8, damaged: &str) -> Violation {
    DAMAGE_IS_REFUSED.broken(format!(
        "{} crashes and opens its log again, although a fault has damaged {damaged}",
        NodeName(node)
    ))
}
