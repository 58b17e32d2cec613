//! A node sends a message only after the state that the message confirms is durable.
//!
//! Otherwise, a crash could undo a vote or an acknowledged write. Checked for every Raft message
//! that a node sends.

use std::collections::BTreeMap;

use plimsoll::raft::{Body, Envelope, RaftId};

use super::{DurableState, Promise, Violation};
use crate::names::MemberName;

pub(crate) const DURABLE_BEFORE_SENT: Promise = Promise {
    name: "durable before sent",
    sentence: "a node confirms a term, a vote or a log entry only after it is durable",
};

/// Highest log index that a node has received in each term since it started.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReceivedEntries {
    last_index_by_term: BTreeMap<u64, u64>,
}

impl ReceivedEntries {
    pub fn record_append(&mut self, envelope: &Envelope) {
        let message = match &envelope.body {
            Body::Raft(message) if envelope.body.kind() == "append" => message,
            _ => return,
        };

        // `message.index` is the index of the entry before the appended entries.
        let received_index = message.index + message.entries.len() as u64;
        let last_index = self.last_index_by_term.entry(message.term).or_default();
        *last_index = received_index.max(*last_index);
    }

    fn last_index_in_term(&self, term: u64) -> u64 {
        self.last_index_by_term.get(&term).copied().unwrap_or(0)
    }
}

impl DurableState {
    pub fn check_message(
        &self,
        outgoing: &Envelope,
        received_entries: &ReceivedEntries,
    ) -> Result<(), Violation> {
        let Some(unsynced_state) = self.describe_unsynced_state_in(outgoing) else {
            return Ok(());
        };

        // An old leader can no longer commit, so a late acknowledgement to it is harmless.
        if self.is_late_response_to_old_leader(outgoing, received_entries) {
            return Ok(());
        }

        let from = MemberName(outgoing.from.0);
        let to = MemberName(outgoing.to.0);
        let kind = outgoing.body.kind();
        Err(DURABLE_BEFORE_SENT
            .broken(format!(
                "{from} confirms {unsynced_state} to {to} in a message {kind}, but has synced only \
             {self}"
            ))
            .witness(format_args!("{from} has synced or starts")))
    }

    /// Describes the unsynced term, vote or log entries that a message confirms, if there are any.
    fn describe_unsynced_state_in(&self, outgoing: &Envelope) -> Option<String> {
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

            // Acknowledged entries must be synced.
            "append-response" if !message.reject && message.index > self.last_index => {
                Some(format!("the log up to index {}", message.index))
            }

            // In all other cases, the message's term must be synced.
            _ if message.term > self.term => Some(format!("term {}", message.term)),
            _ => None,
        }
    }

    fn has_vote_for(&self, candidate: RaftId, term: u64) -> bool {
        self.term == term && RaftId(self.vote) == candidate
    }

    /// Returns true if the message acknowledges entries to the leader of an earlier term.
    fn is_late_response_to_old_leader(
        &self,
        outgoing: &Envelope,
        received: &ReceivedEntries,
    ) -> bool {
        let Body::Raft(message) = &outgoing.body else { return false };
        let is_append_response = outgoing.body.kind() == "append-response";
        let is_from_past_term = message.term < self.term;

        // The response may only confirm entries that the node received in that term.
        let confirms_only_received = message.index <= received.last_index_in_term(message.term);
        is_append_response && is_from_past_term && confirms_only_received
    }
}
