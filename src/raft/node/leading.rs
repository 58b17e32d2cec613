//! Duties of the leader: it adds timestamps to commands, advances log time and transfers
//! leadership.
//!
//! A timestamp is the *start time* of the leader plus the monotonic time since its election. The
//! start time is the time on which the clocks of a majority agreed during the election. If they did
//! not agree, or if the agreed time is earlier than the last log time, the leader starts from the
//! last log time.

use super::Node;
use super::apply::encode_origin;
use super::writes::ProposedEntry;
use crate::clock::UnixMillis;
use crate::kv::{Action, Command, LogEntry, encode_command};
use crate::limits::RAFT_STAMP_PERIOD_MS;
use crate::raft::message::ForwardRejection;
use crate::raft::request::RequestOrigin;
use crate::raft::{Now, RaftId};

/// State of a node while it is the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leadership {
    term: u64,
    /// Log index of the first entry in this term.
    first_index: u64,
    /// Timestamp of a command that the leader proposes at the moment of its election. Later ones
    /// follow from its monotonic clock.
    start_time: UnixMillis,
    /// Monotonic time of the election in milliseconds.
    elected_ms: u64,
    /// True if the clocks of a majority agreed during the election.
    had_agreed_time: bool,
    /// Monotonic time of the newest command in milliseconds.
    last_command_ms: u64,
    /// True while the log contains an unapplied command whose only purpose is its new timestamp,
    /// which lets entries expire.
    is_advancing_log_time: bool,
    /// Monotonic time in milliseconds at which the leader last tried to transfer leadership because
    /// of its wrong clock.
    last_transfer_ms: Option<u64>,
}

impl Node {
    /// Starts the work of a newly elected leader.
    pub(super) fn start_leading(&mut self, now: Now) {
        // The leader adds a timestamp to each command: the start time plus the time since its
        // election. The start time is the one on which the clocks of a majority agree, but never
        // earlier than a timestamp that is already in the log.
        let agreed_time = self.agreed_time(now);
        let last_timestamp = self.raw_node.store().newest_stamp().max(self.machine.log_time());
        self.leadership = Some(Leadership {
            term: self.raw_node.raft.term,
            first_index: self.raw_node.raft.raft_log.last_index(),
            start_time: agreed_time.unwrap_or(last_timestamp).max(last_timestamp),
            elected_ms: now.monotonic_ms,
            had_agreed_time: agreed_time.is_some(),
            last_command_ms: now.monotonic_ms,
            is_advancing_log_time: false,
            last_transfer_ms: None,
        });
    }

    pub(super) fn stop_leading(&mut self) {
        self.leadership = None;
        self.stop_snapshot_transfers();
    }

    /// Returns true if this node became leader although no majority of clocks agreed.
    pub(super) fn is_clock_unresolved(&self) -> bool {
        self.leadership.is_some_and(|leadership| !leadership.had_agreed_time)
    }

    /// Performs the leader's periodic work at every tick.
    pub(super) fn do_leader_work(&mut self, now: Now) {
        self.advance_log_time_if_due(now);
        self.transfer_leadership_if_clock_is_wrong(now);
        self.end_joint_phase();
    }

    /// Proposes a command with a timestamp.
    pub(super) fn propose(
        &mut self,
        origin: Option<RequestOrigin>,
        command: &[u8],
        now: Now,
    ) -> Result<ProposedEntry, ForwardRejection> {
        let Some(leadership) = self.leadership.filter(|_| self.is_leader()) else {
            return Err(ForwardRejection::NotLeader(self.leader_id()));
        };

        // The log entry contains the command with a timestamp. Its context is the origin, by which
        // the node that received the client's request recognizes that it must respond.
        let data = LogEntry::seal(leadership.timestamp(now), command).to_vec();
        let context = origin.map_or_else(Vec::new, encode_origin);
        self.raw_node.propose(context, data).map_err(|_| ForwardRejection::Busy)?;

        self.leadership = Some(Leadership { last_command_ms: now.monotonic_ms, ..leadership });
        let index = self.raw_node.raft.raft_log.last_index();
        Ok(ProposedEntry { index, term: leadership.term })
    }

    /// Prepares a new leader for reads. Returns false as long as it cannot serve them.
    ///
    /// It must first remove the entries that expired before its election. Entries that expire later
    /// do not delay reads, because a stream of them could delay reads forever.
    pub(super) fn prepare_for_reads(&mut self, now: Now) -> bool {
        let Some(leadership) = self.leadership else { return true };
        // A new leader first applies all commands of earlier leaders. Its own first log entry
        // follows after them.
        if self.applied < leadership.first_index {
            return false;
        }

        // A key with a time to live expires when a command is applied whose timestamp has reached
        // the deadline. Without a leader there were no commands, so the state machine may still
        // contain keys whose deadline has passed. An additional command removes them before the
        // first read.
        let elected_at = leadership.start_time;
        let next_deadline = self.machine.next_deadline();
        let has_expired_key = next_deadline.is_some_and(|deadline| deadline <= elected_at);
        let has_later_command = self.machine.log_time() >= elected_at;
        if has_expired_key && !has_later_command {
            self.advance_log_time_if_due(now);
            return false;
        }
        true
    }

    /// Proposes a command that writes nothing, if that is due. Its timestamp lets entries expire
    /// even if there are no other commands.
    fn advance_log_time_if_due(&mut self, now: Now) {
        // A key with a time to live expires when a command is applied whose timestamp has reached
        // the deadline. If there are no other commands, the leader proposes one that writes
        // nothing.
        let Some(leadership) = self.leadership else { return };
        let Some(next_deadline) = self.machine.next_deadline() else { return };
        if leadership.is_advancing_log_time {
            return;
        }

        // The leader also does so after a period without commands. If the next leader cannot
        // determine the time, it continues from the last timestamp. If that were old, keys would
        // expire too late.
        let has_expired_key = next_deadline <= leadership.timestamp(now);
        let idle_ms = now.monotonic_ms - leadership.last_command_ms;
        if has_expired_key || idle_ms >= RAFT_STAMP_PERIOD_MS {
            let command = encode_command(&Command::new(Action::Advance));
            let is_proposed = self.propose(None, &command, now).is_ok();
            if let Some(leadership) = &mut self.leadership {
                leadership.is_advancing_log_time = is_proposed;
            }
        }
    }

    /// Records that a command was applied, because the leader may wait for it.
    ///
    /// Entries expire only when a command with a later timestamp is applied. If there are no other
    /// commands, the leader therefore proposes some that write nothing, but only one at a time.
    pub(super) fn record_applied_command(&mut self, term: u64, action: &Action) {
        if let Some(leadership) = &mut self.leadership
            && leadership.term == term
            && *action == Action::Advance
        {
            leadership.is_advancing_log_time = false;
        }
    }

    /// Transfers leadership if this node's clock differs too much from the clocks of a majority.
    fn transfer_leadership_if_clock_is_wrong(&mut self, now: Now) {
        // A transfer can fail without a notice. The leader tries again after an election timeout.
        let Some(leadership) = self.leadership else { return };
        let is_recent = |time_ms: u64| now.monotonic_ms - time_ms < self.options.election_ms();
        let has_just_tried = leadership.last_transfer_ms.is_some_and(is_recent);
        if has_just_tried || !self.is_clock_wrong(now) {
            return;
        }
        self.clock_found_wrong_ms = Some(now.monotonic_ms);
        self.leadership =
            Some(Leadership { last_transfer_ms: Some(now.monotonic_ms), ..leadership });

        // The next leader must have a correct clock, because it adds timestamps to all commands.
        let agreed_time = self.agreed_time(now);
        let has_correct_clock = |voter| match (self.clocks.time_at(voter, now), agreed_time) {
            (Some(time), Some(agreed_time)) => self.are_clocks_close(time, agreed_time),
            _ => false,
        };
        if let Some(new_leader) = self.most_up_to_date_voter(has_correct_clock) {
            self.raw_node.transfer_leader(new_leader.0);
        }
    }

    /// Returns the reachable voter that has replicated most of the log, except this node. Returns
    /// None if no voter is suitable.
    pub(super) fn most_up_to_date_voter(
        &self,
        is_suitable: impl Fn(RaftId) -> bool,
    ) -> Option<RaftId> {
        let mut best: Option<(u64, RaftId)> = None;
        for voter in self.voters().incoming {
            let Some(progress) = self.raw_node.raft.prs().get(voter.0) else { continue };
            if voter != self.id && progress.recent_active && is_suitable(voter) {
                best = best.max(Some((progress.matched, voter)));
            }
        }
        best.map(|(_, voter)| voter)
    }

    /// Returns true if the clocks of a majority agree and this node's clock differs from them.
    pub(super) fn is_clock_wrong(&self, now: Now) -> bool {
        let agreed_time = self.agreed_time(now);
        agreed_time.is_some_and(|agreed_time| !self.are_clocks_close(agreed_time, now.wall))
    }

    /// Returns true if this node's clock was recently found to be wrong, during a campaign or as
    /// leader.
    pub(super) fn was_clock_wrong(&self, now: Now) -> bool {
        let pause_ms = WRONG_CLOCK_PAUSE_ELECTIONS * self.options.election_ms();
        self.clock_found_wrong_ms.is_some_and(|found_ms| now.monotonic_ms - found_ms < pause_ms)
    }

    const fn are_clocks_close(&self, one: UnixMillis, other: UnixMillis) -> bool {
        one.0.abs_diff(other.0) <= self.options.clock_bound_ms
    }

    /// Returns the time on which the clocks of a majority of the voters agree, or None.
    fn agreed_time(&self, now: Now) -> Option<UnixMillis> {
        let age_max_ms = REPORT_AGE_ELECTIONS * self.options.election_ms();
        let bound_ms = self.options.clock_bound_ms;
        self.clocks.agreed_time(&self.voters(), self.id, bound_ms, age_max_ms, now)
    }
}

impl Leadership {
    /// Returns the timestamp for a command that is proposed now.
    fn timestamp(self, now: Now) -> UnixMillis {
        // The monotonic clock continues evenly even if somebody adjusts the wall clock.
        self.start_time.after(now.monotonic_ms - self.elected_ms)
    }
}

/// Maximum age of a clock report, in election timeouts.
const REPORT_AGE_ELECTIONS: u64 = 4;
/// Number of election timeouts for which a node with a wrong clock does not campaign. In this time
/// another node can win an election, even at its second attempt.
const WRONG_CLOCK_PAUSE_ELECTIONS: u64 = 4;
