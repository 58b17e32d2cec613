//! Asserts Raft's rules on what a node saves, sends and applies.
//!
//! The checks keep their own record of what is durable, from the writes that the node has queued
//! and the numbers that the driver has reported. So they don't rely on the queue of deferred work,
//! whose mistakes they are meant to find.
//!
//! They cover one run of a node. A restart may lower the commit index, which is not always saved.

use std::collections::VecDeque;

use raft::eraftpb::{Entry, Message, MessageType};

use super::disk_write::DiskWrite;
use crate::core::raft::log::Log;
use crate::core::storage::HardState;
use crate::core::types::invariant::{Invariant, assert_invariant, checks_itself};

const TERM_GROWS: Invariant = Invariant {
    name: "the term never goes back",
    reason: "the node could vote again in a past term, or follow a leader that was replaced",
};
const ONE_VOTE: Invariant = Invariant {
    name: "a node votes once in a term",
    reason: "two candidates could each get a majority",
};
const COMMIT_GROWS: Invariant = Invariant {
    name: "the commit index never goes back",
    reason: "a leader could replace entries that the node has applied",
};
const COMMITTED_ENTRIES_STAY: Invariant = Invariant {
    name: "a committed entry is never replaced",
    reason: "a client may have been told that its write has succeeded",
};
const TERM_IS_DURABLE: Invariant = Invariant {
    name: "a term is durable before it is sent",
    reason: "after a crash, the node could accept entries from the leader of an earlier term",
};
const VOTE_IS_DURABLE: Invariant = Invariant {
    name: "a vote is durable before it is sent",
    reason: "after a crash, the node could vote for another candidate in the same term",
};
const ACKNOWLEDGED_IS_DURABLE: Invariant = Invariant {
    name: "entries are durable before they are acknowledged",
    reason: "the leader could commit an entry that a crash takes from the majority",
};
const APPLIED_IS_SETTLED: Invariant = Invariant {
    name: "an entry is committed and durable before it is applied",
    reason: "a client or a snapshot could get the effect of an entry that is later lost",
};

/// What the disk of a node holds, and what it will hold after each unfinished write.
#[derive(Debug)]
pub(super) struct SelfCheck {
    durable: Saved,
    /// Number of each write that is not durable yet, and the content of the disk after it.
    unsynced: VecDeque<(u64, Saved)>,
}

#[derive(Clone, Copy, Debug)]
struct Saved {
    term: u64,
    vote: u64,
    /// Highest index that the log on disk has reached. A leader may since have cut the log.
    highest_index: u64,
}

impl SelfCheck {
    /// Starts with a log that was just read from the disk.
    pub fn new(recovered: &Log) -> Self {
        let HardState { term, vote, .. } = recovered.hard_state();
        let durable = Saved { term, vote, highest_index: recovered.last_index() };
        Self { durable, unsynced: VecDeque::new() }
    }

    pub fn record_write(&mut self, write: &DiskWrite) {
        let mut saved = self.unsynced.back().map_or(self.durable, |(_, saved)| *saved);
        if let Some(hard_state) = write.batch.hard_state {
            saved.term = hard_state.term;
            saved.vote = hard_state.vote;
        }
        if let Some((snapshot, _)) = &write.snapshot {
            saved.highest_index = saved.highest_index.max(snapshot.index);
        }
        if let Some(last) = write.batch.entries.last() {
            saved.highest_index = saved.highest_index.max(last.index);
        }
        self.unsynced.push_back((write.number, saved));
    }

    /// Records that the writes up to this number are durable.
    pub fn record_sync(&mut self, last_number: u64) {
        while let Some((_, saved)) = self.unsynced.pop_front_if(|write| write.0 <= last_number) {
            self.durable = saved;
        }
    }

    /// Checks a message that is about to leave the node.
    pub fn check_message(&self, message: &Message) {
        let kind = message.get_msg_type();
        // A pre-vote names a term that has not begun, and binds nobody.
        let is_pre_vote =
            matches!(kind, MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse);
        // A message may have waited for the disk until a later term is durable too. The node then
        // never acts in the term of the message again, so it may forget what it has promised there.
        let Saved { term, vote, highest_index } = self.durable;
        if is_pre_vote || message.term < term || !checks_itself() {
            return;
        }

        let candidate = match kind {
            MessageType::MsgRequestVote => Some(message.from),
            MessageType::MsgRequestVoteResponse if !message.reject => Some(message.to),
            _ => None,
        };
        if let Some(candidate) = candidate {
            assert_invariant!(
                VOTE_IS_DURABLE,
                message.term == term && candidate == vote,
                "it votes for {candidate:x} in term {}, and has saved {vote:x} in term {term}",
                message.term
            );
        }
        assert_invariant!(
            TERM_IS_DURABLE,
            message.term == term,
            "it sends term {}, and has saved term {term}",
            message.term
        );
        if is_acknowledgement(message) {
            assert_invariant!(
                ACKNOWLEDGED_IS_DURABLE,
                message.index <= highest_index,
                "it acknowledges entry {}, and has saved the entries up to {highest_index}",
                message.index
            );
        }
    }

    /// Checks the last of the entries that the node is about to apply.
    pub fn check_applicable(&self, index: u64, commit: u64) {
        let saved = self.durable.highest_index;
        if checks_itself() {
            assert_invariant!(
                APPLIED_IS_SETTLED,
                index <= commit && index <= saved,
                "it applies entry {index} with the commit index {commit}, and has saved the \
                 entries up to {saved}"
            );
        }
    }
}

/// Checks the hard state and the entries that are about to go into a log with the hard state `old`.
pub(super) fn check_log_update(old: HardState, new: HardState, entries: &[Entry]) {
    if !checks_itself() {
        return;
    }
    assert_invariant!(TERM_GROWS, new.term >= old.term, "{} follows {}", new.term, old.term);
    if new.term == old.term && old.vote != raft::INVALID_ID {
        assert_invariant!(
            ONE_VOTE,
            new.vote == old.vote,
            "{:x} follows {:x} in term {}",
            new.vote,
            old.vote,
            new.term
        );
    }
    assert_invariant!(
        COMMIT_GROWS,
        new.commit >= old.commit,
        "{} follows {}",
        new.commit,
        old.commit
    );
    if let Some(first) = entries.first() {
        assert_invariant!(
            COMMITTED_ENTRIES_STAY,
            first.index > old.commit,
            "it writes entry {} with the commit index {}",
            first.index,
            old.commit
        );
    }
}

/// Returns true if a message tells the leader that this node has its log up to `message.index`.
pub(super) fn is_acknowledgement(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject
}

#[cfg(test)]
mod tests;
