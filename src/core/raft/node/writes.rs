//! Requests that go through the log: commands and membership changes.
//!
//! The leader proposes a request; another member forwards it to the leader. A command is sent again
//! after every change of leader. It is also sent again after one election timeout, unless it has
//! reached this node's log or may still be on a slow link. Its client session ensures that it is
//! applied only once. The request ends when this node applies the command, or at its deadline. At
//! the deadline, the outcome is unknown if the command was ever sent.
//!
//! A membership change is sent again only if the leader reports that it did not propose the change.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Node;
use crate::core::kv::{Command, Write, decode_command};
use crate::core::raft::Now;
use crate::core::raft::message::{Body, ForwardRejection};
use crate::core::raft::request::{
    Failure, FailureReason, LOSES_LONG_MESSAGES, MemberChange, RequestId, RequestOrigin,
};
use crate::core::types::error::Outcome;

/// Retry time that is always in the past. A request with this retry time is due immediately.
const ALREADY_DUE_MS: u64 = 0;

/// Size from which a command gets a second election timeout, in which a slow link can show itself.
const LONG_COMMAND_BYTES: usize = 32 << 10;

/// Writes (commands and membership changes) whose clients wait at this node for a result.
#[derive(Debug, Default)]
pub(super) struct Writes {
    waiting: BTreeMap<RequestId, WaitingWrite>,
    /// Writes that this node has appended to the log as leader, by log index.
    proposed: BTreeMap<u64, ProposedWrite>,
}

#[derive(Debug)]
struct ProposedWrite {
    request: RequestId,
    term: u64,
}

/// Client request that waits for its result. It contains a command or a membership change.
#[derive(Debug)]
struct WaitingWrite {
    proposal: Proposal,
    /// Monotonic time in milliseconds at which the request fails.
    deadline_ms: u64,
    /// True once the write was proposed or forwarded to a leader, and so may be in the Raft log.
    was_sent: bool,
    /// Monotonic time in milliseconds at which the request is sent again, or None if it must not be
    /// sent again.
    next_attempt_ms: Option<u64>,
    /// True if this node has installed a snapshot since it sent the write, and so may have skipped
    /// its execution.
    may_be_in_snapshot: bool,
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
    Command(EncodedCommand),
    /// Changes of the membership that take effect together.
    MembershipChange(Vec<MemberChange>),
}

/// Encoded command, with the facts that the node needs for each write.
#[derive(Clone, Debug)]
pub(super) struct EncodedCommand {
    pub bytes: Bytes,
    /// True if a put names its deadline, which the leader has to convert to log time.
    has_deadlines: bool,
    /// Most bytes by which the command lets the data grow.
    put_bytes: u64,
    /// Number of its puts that have a time to live.
    expiring_puts: usize,
}

impl Proposal {
    pub fn of_command(command: &Command, bytes: Bytes) -> Self {
        Self::Command(EncodedCommand::new(command, bytes))
    }
}

impl EncodedCommand {
    pub fn new(command: &Command, bytes: Bytes) -> Self {
        let action = &command.action;
        let expires = |write: &&Write| matches!(write, Write::Put { ttl: Some(_), .. });
        let expiring_puts = action.writes().iter().filter(expires).count();
        let has_deadlines = action.writes().iter().any(
            |write| matches!(write, Write::Put { ttl: Some(ttl), .. } if ttl.deadline().is_some()),
        );
        Self { bytes, has_deadlines, put_bytes: action.put_bytes(), expiring_puts }
    }

    pub fn decode(&self) -> Command {
        decode_command(self.bytes.clone()).expect("this node has encoded or decoded the command")
    }
}

impl Writes {
    /// Stops tracking a client's write request. Returns true if the request was still unanswered.
    pub fn remove(&mut self, request: RequestId) -> bool {
        self.waiting.remove(&request).is_some()
    }

    /// Removes all unanswered write requests, and returns the id and outcome of each.
    ///
    /// The outcome is `Unknown` if the write was already sent to a leader, which may still commit
    /// it.
    pub fn drain(&mut self) -> Vec<(RequestId, Outcome)> {
        let waiting = std::mem::take(&mut self.waiting);
        waiting.into_iter().map(|(request, write)| (request, write.failure_outcome())).collect()
    }

    /// Schedules all unanswered writes to be sent again at the next tick, because the leader may
    /// have changed. Skips membership changes that were already sent.
    pub fn schedule_retries(&mut self) {
        for write in self.waiting.values_mut() {
            write.schedule_retry_if_repeatable();
        }
    }

    /// Schedules a retry of writes that may have dropped out of the log.
    ///
    /// This concerns only writes that this node has appended to the log while it was the leader.
    pub fn retry_lost_proposals(&mut self, applied_index: u64, applied_term: u64) {
        // As leader, we noted the log index and term at which we proposed each write. We're now
        // applying the entry at `applied_index`, so we can settle all proposals up to that index.
        while let Some(oldest) = self.proposed.first_entry()
            && *oldest.key() <= applied_index
        {
            let (index, ProposedWrite { request, term }) = oldest.remove_entry();

            // If both index and term match, the applied entry is our proposal, and all is well.
            if index == applied_index && term == applied_term {
                continue;
            }

            // Otherwise, our proposal may be lost. Either a later leader has overwritten its entry,
            // or we've installed a snapshot and skipped its index. Retry the write, unless we've
            // already responded to its client.
            if let Some(write) = self.waiting.get_mut(&request) {
                write.schedule_retry_if_repeatable();
            }
        }
    }

    /// Records that a snapshot has replaced log entries that this node never applied.
    pub fn handle_skipped_entries(&mut self) {
        for write in self.waiting.values_mut() {
            write.may_be_in_snapshot |= write.was_sent;
        }
    }

    /// Stops repeating a write whose session has expired, if a skipped copy may have been executed.
    ///
    /// Returns true in that case. The write then ends at its deadline with an unknown outcome,
    /// because a client that receives the rejection would repeat it in a new session.
    pub fn give_up_if_in_doubt(&mut self, request: RequestId) -> bool {
        let write = self.waiting.get_mut(&request).filter(|write| write.may_be_in_snapshot);
        write.map(|write| write.next_attempt_ms = None).is_some()
    }

    /// Returns the number of waiting writes.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }
}

impl WaitingWrite {
    /// Returns the outcome to report if this write fails now.
    ///
    /// If the write may be in the Raft log, it could still take effect, so the outcome is
    /// `Unknown`.
    const fn failure_outcome(&self) -> Outcome {
        if self.was_sent { Outcome::Unknown } else { Outcome::None }
    }

    /// Schedules a retry of this write for the next tick, if the write is safe to repeat.
    ///
    /// A write that changes the membership is unsafe to repeat once sent: it could be applied
    /// twice.
    fn schedule_retry_if_repeatable(&mut self) {
        if self.next_attempt_ms.is_some() {
            self.next_attempt_ms = Some(ALREADY_DUE_MS);
        }
    }
}

impl Node {
    /// Starts to process a client's write, which is either a command or a membership change.
    pub(super) fn start_write(
        &mut self,
        id: RequestId,
        proposal: Proposal,
        deadline_ms: u64,
        now: Now,
    ) {
        if self.has_too_many_requests() {
            return self.respond(id, Err(Failure::without_effect(FailureReason::Busy)));
        }

        // Track the write until it is applied or reaches its deadline.
        let write = WaitingWrite {
            proposal,
            deadline_ms,
            was_sent: false,
            may_be_in_snapshot: false,
            // The first attempt is due right away.
            next_attempt_ms: Some(ALREADY_DUE_MS),
        };
        self.writes.waiting.insert(id, write);
        self.send_write(id, now);
    }

    /// Fails the writes that have reached their deadline, and resends those due for a retry.
    pub(super) fn retry_writes(&mut self, now: Now) {
        let mut expired = Vec::new();
        let mut due_for_retry = Vec::new();
        for (id, write) in &self.writes.waiting {
            if write.deadline_ms <= now.monotonic_ms {
                expired.push(*id);
            } else if write.next_attempt_ms.is_some_and(|retry_ms| retry_ms <= now.monotonic_ms) {
                due_for_retry.push(*id);
            }
        }

        for id in expired {
            self.fail_write(id, self.timeout_reason());
        }
        if due_for_retry.is_empty() {
            return;
        }

        // An entry of the current term commits, unless the leader changes.
        let unapplied = (self.applied_index + 1..).map_while(|index| self.log().entry(index));
        let of_this_term = unapplied.filter(|entry| entry.term == self.term());
        let logged: BTreeSet<_> = of_this_term.filter_map(|it| self.own_request_in(it)).collect();
        for id in due_for_retry {
            if logged.contains(&id) { self.record_sent(id, now) } else { self.send_write(id, now) }
        }
    }

    /// Restarts the timers of the forwarded writes, except of those that were rejected or may be lost.
    pub(super) fn postpone_forwarding(&mut self, now: Now) {
        let timeout_ms = self.options.election_ms();
        let urgent_ms =
            (self.last_loss_ms + 2 * timeout_ms).max(now.monotonic_ms + self.options.tick_ms);
        let attempts =
            self.writes.waiting.values_mut().filter_map(|it| it.next_attempt_ms.as_mut());
        for attempt_ms in attempts.filter(|ms| **ms > urgent_ms) {
            *attempt_ms = (now.monotonic_ms + timeout_ms).max(*attempt_ms);
        }
    }

    /// Proposes a write if this node is the leader, or forwards the write to the leader.
    fn send_write(&mut self, id: RequestId, now: Now) {
        let Some(write) = self.writes.waiting.get(&id) else { return };
        let (proposal, was_sent) = (write.proposal.clone(), write.was_sent);

        // The origin goes into the log entry, so that we recognize our request when we apply it.
        let origin = self.origin_of_own_request(id);

        // If we're the leader, append the write to our own log, and note where we've put it.
        if self.is_leader() {
            match self.append_proposal(origin, &proposal, now) {
                Ok(ProposedEntry { index, term }) => {
                    self.writes.proposed.insert(index, ProposedWrite { request: id, term });
                    self.record_sent(id, now);
                }
                Err(rejection) => self.process_rejection(id, rejection, now),
            }
            return;
        }

        // Otherwise, forward the write to the leader. If we know none, a later tick tries again.
        let Some(leader) = self.leader_id() else { return };
        let body = match proposal {
            Proposal::Command(command) => {
                // Once a write is sent, a rejection no longer proves that it has no effect.
                if !was_sent
                    && !self.quota.is_outgrown(self.usage())
                    && let Err(full) = self.check_quota(&command, now)
                {
                    return self.process_rejection(id, full, now);
                }
                // A client takes a refused write to another node. One that was sent has to wait.
                if self.would_lose_forward(command.bytes.len()) {
                    if !was_sent {
                        self.fail_write(id, FailureReason::NoNode(LOSES_LONG_MESSAGES.to_owned()));
                    }
                    return;
                }
                Body::Forward { origin, command: command.bytes }
            }
            Proposal::MembershipChange(changes) => Body::ForwardChange { origin, changes },
        };
        self.transmit(leader, body, now);
        self.record_sent(id, now);
    }

    const fn origin_of_own_request(&self, request: RequestId) -> RequestOrigin {
        // Request ids can repeat after a restart, so the origin also names which start of this node
        // (which incarnation) has received the request.
        RequestOrigin { node: self.id, start: self.incarnation, request }
    }

    /// Records that a write was proposed or forwarded to the leader. If the write is a command,
    /// also schedules a retry.
    fn record_sent(&mut self, id: RequestId, now: Now) {
        let Some(write) = self.writes.waiting.get_mut(&id) else { return };
        write.was_sent = true;
        write.next_attempt_ms = match write.proposal {
            // Retrying a command is safe, because the state machine skips duplicates.
            Proposal::Command(ref command) if command.bytes.len() >= LONG_COMMAND_BYTES => {
                Some(now.monotonic_ms + 2 * self.options.election_ms())
            }
            Proposal::Command(_) => Some(now.monotonic_ms + self.options.election_ms()),
            // A membership change is not retried, because a duplicate could be applied too.
            Proposal::MembershipChange(_) => None,
        };
    }

    /// Handles another node's rejection of a write that this node has forwarded to it.
    pub(super) fn process_forward_rejection(
        &mut self,
        incarnation_when_forwarded: u64,
        id: RequestId,
        rejection: ForwardRejection,
        now: Now,
    ) {
        // If we've restarted since we forwarded the request, its id may belong to a new request.
        let has_restarted = incarnation_when_forwarded != self.incarnation;
        if !has_restarted {
            self.process_rejection(id, rejection, now);
        }
    }

    /// Handles the leader's rejection of a write: fails the write or schedules a retry.
    fn process_rejection(&mut self, id: RequestId, rejection: ForwardRejection, now: Now) {
        match rejection {
            // The write is invalid, so a retry cannot help.
            ForwardRejection::Refused(reason) => {
                self.fail_write(id, FailureReason::Refused(reason))
            }
            // The problem is temporary, so retry after one tick.
            ForwardRejection::Busy | ForwardRejection::NotLeader(_) => {
                if let Some(write) = self.writes.waiting.get_mut(&id) {
                    write.next_attempt_ms = Some(now.monotonic_ms + self.options.tick_ms);
                }
            }
        }
    }

    fn fail_write(&mut self, id: RequestId, reason: FailureReason) {
        let Some(write) = self.writes.waiting.remove(&id) else { return };
        // An earlier attempt may be in the log, so the write can take effect despite the failure.
        let outcome = write.failure_outcome();
        self.respond(id, Err(Failure { reason, outcome }));
    }

    /// Appends a command or membership change to the log. Fails unless this node is the leader.
    fn append_proposal(
        &mut self,
        origin: RequestOrigin,
        proposal: &Proposal,
        now: Now,
    ) -> Result<ProposedEntry, ForwardRejection> {
        match proposal {
            Proposal::Command(command) => {
                if self.is_leader() {
                    self.check_quota(command, now)?;
                }
                let command = if command.has_deadlines {
                    &self.with_logged_deadlines(command, now)?
                } else {
                    command
                };
                let entry = self.propose(Some(origin), &command.bytes, now)?;
                self.quota.record_proposal(entry.index, command.put_bytes);
                self.leadership.iter_mut().for_each(|it| it.expiring_puts += command.expiring_puts);
                Ok(entry)
            }
            Proposal::MembershipChange(changes) => {
                self.propose_membership_change(origin, changes, now)
            }
        }
    }

    fn check_quota(&self, command: &EncodedCommand, now: Now) -> Result<(), ForwardRejection> {
        self.quota.admit(
            self.usage(),
            command.put_bytes,
            || self.machine.grows_by(&command.decode()),
            |bytes| self.expects_room(bytes, now),
        )
    }

    /// Proposes a request that another member has forwarded to this node.
    pub(super) fn propose_forwarded(
        &mut self,
        origin: RequestOrigin,
        proposal: &Proposal,
        now: Now,
    ) {
        // Reply only on rejection. On success, the forwarding node sees the entry in its own log.
        if let Err(rejection) = self.append_proposal(origin, proposal, now) {
            self.transmit(origin.node, Body::rejection(origin, rejection), now);
        }
    }
}
