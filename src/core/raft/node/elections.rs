//! Elections: passes messages to raft-rs, reacts to changes of role and decides whether this node
//! may campaign.
//!
//! A leader adds timestamps to all commands, so a node whose clock differs from the clocks of a
//! majority does not become leader. It also pauses its campaigns, because each vote request
//! restarts the election timer of the receiver.
//!
//! A late rejection can make raft-rs send some entries to a follower again (issue 555 of raft-rs),
//! which is harmless.

use raft::eraftpb::{Message, MessageType};
use raft::{RawNode, StateRole};

use super::{Node, Role};
use crate::core::raft::log::Log;
use crate::core::raft::message::Body;
use crate::core::raft::{Now, RaftId};
use crate::core::storage::ROLLED_BACK;
use crate::core::types::clock::UnixMillis;

/// Election timeouts without a leader after which a node no longer insists on its priority.
///
/// That is enough time for two campaigns of its own.
const PRIORITY_TIMEOUTS: usize = 4;

/// Highest term that a node takes from a message. Elections could make a higher one overflow.
const TERM_MAX: u64 = u64::MAX / 2;

/// Term, role and leader of a node at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ElectionState {
    term: u64,
    role: StateRole,
    /// Raft id of the leader, or 0 if the node knows no leader.
    leader: u64,
}

impl ElectionState {
    pub fn new(raw_node: &RawNode<Log>) -> Self {
        let raft = &raw_node.raft;
        Self { term: raft.term, role: raft.state, leader: raft.leader_id }
    }

    const fn is_candidate(self) -> bool {
        matches!(self.role, StateRole::PreCandidate | StateRole::Candidate)
    }
}

impl Node {
    /// Advances Raft's heartbeat and election timers by one tick.
    ///
    /// The timers pause while the node must finish a disk write before it can run for election.
    pub(super) fn tick_raft_timers(&mut self, now: Now) {
        self.leaderless_ticks = if self.is_leader() { 0 } else { self.leaderless_ticks + 1 };
        self.giving_way.tick();
        if self.is_leader() || self.may_campaign(now) {
            self.raw_node.tick();
        } else if self.is_removed || self.was_clock_recently_wrong(now) || self.stands_back() {
            // This node must not campaign, but may vote. Advance only its election timer, because
            // raft-rs refuses to vote until the leader has been silent for an election timeout.
            self.raw_node.raft.election_elapsed += 1;
        }
    }

    /// Passes a Raft message to the consensus library, raft-rs.
    ///
    /// Drops the message if it is invalid, or if this node cannot safely act on it at the moment.
    pub(super) fn process_raft_message(
        &mut self,
        from: RaftId,
        sender_clock: UnixMillis,
        mut message: Message,
        now: Now,
    ) {
        // Drop messages that name another sender. Only a leadership transfer may do so: its `from`
        // field names the new leader.
        let kind = message.get_msg_type();
        if message.from != from.0 && kind != MessageType::MsgTransferLeader {
            return;
        }

        // raft-rs trusts its peers, and would pass their mistakes on to our log.
        if message.term > TERM_MAX || (kind == MessageType::MsgAppend && has_gap(&message)) {
            return;
        }

        // raft-rs would panic. The node may have forgotten a vote too, so it must not just catch up.
        let confirmed_index = match kind {
            // A leader sends no commit index beyond what this follower has confirmed.
            MessageType::MsgHeartbeat if message.term >= self.term() => message.commit,
            // A follower has committed entries that its leader lacks.
            MessageType::MsgAppendResponse if self.is_leader() && message.term == self.term() => {
                message.commit
            }
            _ => 0,
        };
        if confirmed_index > self.last_log_index() {
            return self.stop(ROLLED_BACK);
        }

        if self.should_record_sender_clock(from, &message) {
            self.clocks.record(from, sender_clock, now);
        }

        // raft-rs rejects a candidate of lower priority unless its log is longer.
        let is_candidacy =
            matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        if is_candidacy && !self.may_insist_on_priority(&message) {
            message.priority = i64::MAX;
        }

        match kind {
            MessageType::MsgHeartbeat if message.term >= self.term() => {
                self.leaderless_ticks = 0;
                self.record_request_to_examine(&message);
            }
            MessageType::MsgHeartbeatResponse => self.record_complaint(&message),
            // Followers forward proposals in `Body::Forward`, never through raft-rs.
            MessageType::MsgPropose => return,
            // Notify a removed member of its removal, so that it stops campaigning.
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if !self.is_member(from) =>
            {
                self.transmit(from, Body::NotMember { index: self.applied_index }, now);
            }
            // A candidate with a wrong clock must not win, so it ignores granted votes.
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse
                if !self.is_leader() && self.is_clock_wrong(now) =>
            {
                self.pause_campaigning(now);
                let is_vote_granted = !message.reject;
                if is_vote_granted {
                    return;
                }
            }
            MessageType::MsgTransferLeader => _ = self.record_lag(now),
            // Drop requests that this node cannot serve at the moment.
            MessageType::MsgTimeoutNow if !self.may_campaign(now) => return,
            MessageType::MsgSnapshot if !self.can_accept_snapshot_message(&message) => return,
            MessageType::MsgReadIndex => {
                self.expire_keys_before_first_read(now);
                if self.must_delay_reads() {
                    return;
                }
                if self.is_leader() {
                    self.add_read_tag(&mut message);
                }
            }
            _ => {}
        }

        self.step_raft(message);
    }

    /// Returns true if this node may reject a candidate because its own priority is higher.
    ///
    /// If it did so without being able to win, a healthy majority could stay without a leader.
    fn may_insist_on_priority(&self, request: &Message) -> bool {
        // A real vote follows a granted pre-vote, or a transfer that someone has asked for.
        request.get_msg_type() == MessageType::MsgRequestPreVote
            // A candidate with a newer last entry never votes for this node, even with a shorter log.
            && request.log_term <= self.raw_node.raft.raft_log.last_term()
            // A leader that has given way does not even try to win.
            && !self.stands_back()
            // This node may also lack a link, or not know yet that it is a voter.
            && self.leaderless_ticks < PRIORITY_TIMEOUTS * self.options.election_ticks
    }

    /// Returns true if a message is recent enough to estimate the sender's wall clock from it.
    fn should_record_sender_clock(&self, sender: RaftId, message: &Message) -> bool {
        // A delayed message carries an outdated clock, so we use only responses to our requests.
        let is_current_term = message.term == self.term();
        match (self.role(), message.get_msg_type()) {
            // A response from an earlier term is too old.
            (Role::Leader, MessageType::MsgHeartbeatResponse | MessageType::MsgAppendResponse)
            | (Role::Candidate, MessageType::MsgRequestVoteResponse) => is_current_term,

            // Pre-votes don't start a new term, so there is no term to check.
            (Role::PreCandidate, MessageType::MsgRequestPreVoteResponse) => true,

            // The pre-vote is over, so use this late response only if we have nothing better.
            (Role::Candidate, MessageType::MsgRequestPreVoteResponse) => {
                !self.clocks.has_reading(sender)
            }
            _ => false,
        }
    }

    pub(super) fn react_to_term_role_or_leader_change(&mut self, now: Now) {
        // Compare our term, our role and the known leader with what they were at the last call.
        let current = ElectionState::new(&self.raw_node);
        if current == self.election_state {
            return;
        }
        let previous = std::mem::replace(&mut self.election_state, current);

        // Requests that went to the previous leader may be lost, so send them again.
        self.reads.requeue_unconfirmed();
        self.writes.schedule_retries();

        // If only the known leader has changed, we're done.
        if current.term == previous.term && current.role == previous.role {
            return;
        }
        self.randomize_election_timeout();

        // Each campaign collects fresh readings of the voters' wall clocks, so drop the old ones.
        if current.is_candidate() && !previous.is_candidate() {
            self.clocks.clear();
        }

        if previous.role == StateRole::Leader {
            self.stop_leading();
        }
        if current.role == StateRole::Leader {
            self.start_leading(now);
        }
    }

    /// Sets a new random election timeout.
    pub(super) fn randomize_election_timeout(&mut self) {
        // Use the node's seeded generator instead of raft-rs's own, so that runs are repeatable.
        let min_ticks = self.options.election_ticks;
        let jitter_ticks = (self.next_random() % min_ticks as u64) as usize;
        let timeout_ticks = min_ticks + jitter_ticks;
        self.raw_node.raft.set_randomized_election_timeout(timeout_ticks);

        // A sole voter needs no other votes, so it campaigns at its next tick.
        if self.is_sole_voter() && self.role() == Role::Follower {
            self.raw_node.raft.election_elapsed = timeout_ticks;
        }
    }

    /// Returns the next random number. The node's seed determines the sequence.
    fn next_random(&mut self) -> u64 {
        // SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom number generators", 2014).
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut number = self.random_state;
        number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        number ^ (number >> 31)
    }

    /// Returns true if the node may campaign to become leader.
    fn may_campaign(&self, now: Now) -> bool {
        if self.is_removed {
            return false;
        }

        // A campaign reads the log, which is incomplete while we install a snapshot.
        if self.is_installing_snapshot() {
            return false;
        }

        // A sole voter wins at once, and raft-rs panics if a new leader's log isn't on disk yet.
        if self.is_sole_voter() {
            return !self.is_waiting_for_disk();
        }

        if self.stands_back() {
            return false;
        }

        // The leader timestamps all commands, so a node with a wrong wall clock must not lead.
        !self.was_clock_recently_wrong(now)
    }
}

/// Returns true unless the entries of an append directly follow its index, and each other.
fn has_gap(append: &Message) -> bool {
    let mut entries = append.entries.iter().zip(1..);
    entries.any(|(entry, distance)| append.index.checked_add(distance) != Some(entry.index))
}
