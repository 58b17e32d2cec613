//! Requests that go through the log: commands and membership changes.
//!
//! The leader proposes a request; another member forwards it to the leader. A command is sent again
//! after every change of leader, and after one election timeout without a result. Its client
//! session ensures that it is applied only once. The request ends when this node applies the
//! command, or at its deadline. At the deadline, the outcome is unknown if the command was ever
//! sent.
//!
//! A membership change is sent again only if the leader reports that it did not propose the change.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Node;
use crate::error::Outcome;
use crate::kv::decode_command;
use crate::limits::RAFT_REQUESTS_MAX;
use crate::raft::message::{Body, ForwardRejection};
use crate::raft::request::{
    Failure, FailureReason, MemberChange, RequestId, RequestOrigin, Success,
};
use crate::raft::{Now, RaftId};

/// Requests that wait until this node applies them.
#[derive(Debug, Default)]
pub(super) struct Writes {
    waiting: BTreeMap<RequestId, WaitingWrite>,
    /// Requests that this node proposed as leader: log index, then term and request.
    proposed: BTreeMap<u64, (u64, RequestId)>,
}

/// Command or membership change that waits until this node applies it.
#[derive(Debug)]
struct WaitingWrite {
    proposal: Proposal,
    /// Monotonic time in milliseconds at which the request fails.
    deadline_ms: u64,
    /// True if a member may have the request in its log.
    was_sent: bool,
    /// Monotonic time in milliseconds at which the request is sent again, or None if it must not be
    /// sent again.
    next_attempt_ms: Option<u64>,
}

/// Index and term of an entry that this node has added to the log as leader. A later leader may
/// replace it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProposedEntry {
    pub index: u64,
    pub term: u64,
}

/// Content of a request that goes through the log.
#[derive(Clone, Debug)]
pub(super) enum Proposal {
    /// Encoded command for the state machine.
    Command(Bytes),
    /// Changes of the membership that take effect together.
    Change(Vec<MemberChange>),
}

impl Writes {
    /// Removes a request. Returns true if it was waiting.
    pub fn remove(&mut self, request: RequestId) -> bool {
        self.waiting.remove(&request).is_some()
    }

    /// Removes and returns all requests, each with its outcome as far as it is known.
    pub fn drain(&mut self) -> Vec<(RequestId, Outcome)> {
        let waiting = std::mem::take(&mut self.waiting);
        waiting.into_iter().map(|(request, write)| (request, write.outcome())).collect()
    }

    /// Schedules all commands to be sent again at the next tick, because the leader may have
    /// changed.
    pub fn resend_commands(&mut self) {
        for write in self.waiting.values_mut() {
            write.resend_if_repeatable();
        }
    }

    /// Returns the number of waiting requests.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }
}

impl WaitingWrite {
    /// Returns the outcome if the request fails now.
    const fn outcome(&self) -> Outcome {
        if self.was_sent { Outcome::Unknown } else { Outcome::None }
    }

    /// Schedules the request for the next tick, unless it must not be sent again.
    fn resend_if_repeatable(&mut self) {
        if self.next_attempt_ms.is_some() {
            self.next_attempt_ms = Some(0);
        }
    }
}

impl Node {
    /// Starts a request to apply a command or to change the membership.
    pub(super) fn start_write(
        &mut self,
        id: RequestId,
        proposal: Proposal,
        deadline_ms: u64,
        now: Now,
    ) {
        if self.writes.len() + self.reads.len() >= RAFT_REQUESTS_MAX {
            return self.respond(id, Err(Failure::without_effect(FailureReason::Busy)));
        }

        // Without a leader, the request stays in the list and is sent at a later tick.
        let write =
            WaitingWrite { proposal, deadline_ms, was_sent: false, next_attempt_ms: Some(0) };
        self.writes.waiting.insert(id, write);
        self.send_write(id, now);
    }

    /// Fails the requests that have reached their deadline, and sends those that are due.
    pub(super) fn retry_writes(&mut self, now: Now) {
        let mut expired = Vec::new();
        let mut due = Vec::new();
        for (id, write) in &self.writes.waiting {
            if write.deadline_ms <= now.monotonic_ms {
                expired.push((*id, write.outcome()));
            } else if write.next_attempt_ms.is_some_and(|at_ms| at_ms <= now.monotonic_ms) {
                due.push(*id);
            }
        }

        // An expired request can still be applied later if it was sent. Its outcome is unknown.
        let reason = self.timeout_reason();
        for (id, outcome) in expired {
            self.writes.remove(id);
            self.respond(id, Err(Failure { reason: reason.clone(), outcome }));
        }
        for id in due {
            self.send_write(id, now);
        }
    }

    /// Returns the reason for a request that fails at its deadline.
    pub(super) fn timeout_reason(&self) -> FailureReason {
        if self.leader_id().is_some() { FailureReason::Timeout } else { FailureReason::NoLeader }
    }

    /// Proposes a request or forwards it to the leader. Without a leader, the request keeps
    /// waiting.
    fn send_write(&mut self, id: RequestId, now: Now) {
        let Some(write) = self.writes.waiting.get(&id) else { return };
        let proposal = write.proposal.clone();
        // The log entry contains the origin. This node responds to the client when it applies the
        // entry, even if another node has proposed it.
        let origin = RequestOrigin { node: self.id, start: self.start, request: id };

        // Only the leader can add entries to the log. Without a leader, the request waits. If it is
        // declined, a later tick sends it again. If it is lost, this applies only to commands.
        if self.is_leader() {
            match self.propose_write(origin, &proposal, now) {
                Ok(ProposedEntry { index, term }) => {
                    self.writes.proposed.insert(index, (term, id));
                    self.record_sent(id, now);
                }
                Err(why) => self.process_decline(id, why, now),
            }
        } else if let Some(leader) = self.leader_id() {
            let body = match proposal {
                Proposal::Command(command) => Body::Forward { origin, command },
                Proposal::Change(changes) => Body::ForwardChange { origin, changes },
            };
            self.transmit(leader, body, now);
            self.record_sent(id, now);
        }
    }

    /// Records that a request was proposed or forwarded, and schedules the next attempt.
    fn record_sent(&mut self, id: RequestId, now: Now) {
        let Some(write) = self.writes.waiting.get_mut(&id) else { return };
        write.was_sent = true;
        write.next_attempt_ms = match write.proposal {
            // The command may be lost. A second copy does no harm, because the state machine
            // executes each number of a client session only once.
            Proposal::Command(_) => Some(now.monotonic_ms + self.options.election_ms()),
            // Membership changes have no such numbers, so a second copy could be executed too.
            Proposal::Change(_) => None,
        };
    }

    /// Handles the leader's response that it did not propose a request.
    pub(super) fn process_decline(&mut self, id: RequestId, why: ForwardRejection, now: Now) {
        match why {
            ForwardRejection::Refused(why) => self.fail_refused_write(id, why),
            // Another attempt may succeed soon, for example after an election.
            ForwardRejection::Busy | ForwardRejection::NotLeader(_) => {
                if let Some(write) = self.writes.waiting.get_mut(&id) {
                    write.next_attempt_ms = Some(now.monotonic_ms + self.options.tick_ms);
                }
            }
        }
    }

    fn fail_refused_write(&mut self, id: RequestId, why: String) {
        let Some(write) = self.writes.waiting.remove(&id) else { return };
        // An earlier attempt may have been proposed, and may even be the reason for this rejection.
        let outcome = write.outcome();
        self.respond(id, Err(Failure { reason: FailureReason::Refused(why), outcome }));
    }

    /// Adds a request to the log if this node is the leader.
    fn propose_write(
        &mut self,
        origin: RequestOrigin,
        proposal: &Proposal,
        now: Now,
    ) -> Result<ProposedEntry, ForwardRejection> {
        match proposal {
            Proposal::Command(command) => self.propose(Some(origin), command, now),
            Proposal::Change(changes) => self.propose_change(origin, changes),
        }
    }

    /// Proposes a request that another member has forwarded to this node.
    pub(super) fn propose_forwarded(
        &mut self,
        origin: RequestOrigin,
        proposal: &Proposal,
        now: Now,
    ) {
        // A command in the log that cannot be decoded would stop all members.
        if let Proposal::Command(command) = proposal
            && decode_command(command.clone()).is_err()
        {
            return;
        }

        // The sender also receives the new log entry, and then responds to its client. It needs a
        // message only if there is no entry. `start` shows whether it has restarted since.
        if let Err(why) = self.propose_write(origin, proposal, now) {
            let RequestOrigin { node, start, request } = origin;
            self.transmit(node, Body::Decline { start, request, why }, now);
        }
    }

    /// Finds requests that this node proposed as leader but that were lost, and sends them again.
    ///
    /// `index` and `term` are those of a log entry that is being applied.
    pub(super) fn resend_lost_proposals(&mut self, index: u64, term: u64) {
        // `proposed` contains the requests that this node has added to the log as leader, with
        // their index and term. Go through those up to the entry that is being applied.
        while let Some(first) = self.writes.proposed.first_entry()
            && *first.key() <= index
        {
            let proposed_index = *first.key();
            let (proposed_term, request) = first.remove();

            // If the entry at this index is from another term, a later leader has replaced the
            // request. If the request has a lower index, the node has installed a snapshot instead
            // of applying the entry, and does not know whether it was committed. In both cases, it
            // sends a command again, because the state machine executes a repeated one only once.
            // Membership changes are not repeatable.
            let is_committed = proposed_index == index && proposed_term == term;
            if !is_committed && let Some(write) = self.writes.waiting.get_mut(&request) {
                write.resend_if_repeatable();
            }
        }
    }

    /// Starts to transfer leadership to the given voter, and responds to the request immediately.
    pub(super) fn start_transfer(&mut self, id: RequestId, new_leader: RaftId) {
        let result = if !self.voters().incoming.contains(&new_leader) {
            let reason = FailureReason::Refused("only a voter can lead".to_owned());
            Err(Failure::without_effect(reason))
        } else if self.leader_id().is_none() {
            Err(Failure::without_effect(FailureReason::NoLeader))
        } else {
            // On a follower, raft-rs forwards the transfer to the leader.
            self.raw_node.transfer_leader(new_leader.0);
            Ok(Success::TransferStarted)
        };
        self.respond(id, result);
    }
}
