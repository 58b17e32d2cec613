//! Duties of the leader: it adds timestamps to commands, advances log time and transfers
//! leadership.
//!
//! [`LeaderClock`] has the rule for timestamps and for their lag behind the wall clocks. The leader
//! checks the lag at each tick, and before each command and each transfer. A log that contains a
//! write thus also contains the lag under which it was written.
//!
//! A key expires when a command is applied whose timestamp has reached the key's deadline. Without
//! other commands, the leader therefore proposes a *time update*: a command that writes nothing.
//! It also does so after an idle period, because a next leader that cannot determine the time
//! continues from the last timestamp. If that timestamp were old, keys would expire too late.
//!
//! One update removes a limited number of keys. If that leaves some, the next *round* of updates
//! follows at once. A round can remove more keys than were put during the last one, so no rate of
//! writes outruns the removals.

use std::collections::BTreeSet;

use raft::eraftpb::{Entry, EntryType};

use super::Node;
use super::apply::encode_origin;
use super::writes::{EncodedCommand, ProposedEntry};
use crate::core::kv::{Action, Command, CommandResult, LogEntry, Write, encode_command};
use crate::core::raft::log_time::LeaderClock;
use crate::core::raft::message::ForwardRejection;
use crate::core::raft::request::{Failure, FailureReason, RequestId, RequestOrigin, Success};
use crate::core::raft::{Now, RaftId};
use crate::core::types::clock::UnixMillis;
use crate::core::types::limits::{
    RAFT_INFLIGHT_MESSAGES_MAX, RAFT_MESSAGE_BYTES_MAX, RAFT_STAMP_PERIOD_MS,
    RAFT_UNCOMMITTED_BYTES_MAX, REMOVALS_MAX, crossed, limit, reaches,
};

/// State of a node while it is the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leadership {
    term: u64,
    /// Index of the first log entry of this leader's term. Each leader starts its term with an
    /// empty entry.
    first_index_of_term: u64,
    clock: LeaderClock,
    /// Log index from which the lag of `clock` is known to apply.
    lag_index: u64,
    /// Timestamp of the election, or of the end of the last sleep or pause of this leader.
    resumed_at: UnixMillis,
    /// Timestamp of the last tick or read.
    awake_at: UnixMillis,
    /// True if a majority of the voters had closely matching wall clocks when they elected this
    /// leader.
    had_agreed_time: bool,
    /// Monotonic time at which the leader last proposed a command, in milliseconds.
    last_proposal_ms: u64,
    /// Number of this leader's time updates that are not applied yet.
    pending_time_updates: usize,
    /// True if the last time update has removed as many keys as it could.
    has_expiry_backlog: bool,
    /// Number of proposed puts with a time to live since the last round of time updates began.
    pub expiring_puts: usize,
    /// Monotonic time in milliseconds at which the leader last tried to hand over leadership
    /// because its wall clock was wrong.
    last_transfer_ms: Option<u64>,
    /// Format version of the leader's log from here on.
    pub format: u8,
}

impl Leadership {
    /// Returns the timestamp for a command that is proposed now.
    pub fn timestamp(self, now: Now) -> UnixMillis {
        self.clock.timestamp(now)
    }

    /// Builds the data for a new log entry by putting the current timestamp before an encoded
    /// command.
    fn add_timestamp(self, command: &[u8], now: Now) -> Vec<u8> {
        LogEntry::prepend_stamp(self.timestamp(now), command).into()
    }

    /// Returns true if the leader has proposed no command for at least `RAFT_STAMP_PERIOD_MS`.
    fn has_been_idle_too_long(self, now: Now) -> bool {
        let idle_ms = now.monotonic_ms - self.last_proposal_ms;
        reaches!(idle_ms, RAFT_STAMP_PERIOD_MS)
    }
}

impl Node {
    /// Initializes the state of a newly elected leader.
    pub(super) fn start_leading(&mut self, now: Now) {
        let clocks = self.wall_clocks(now);
        let clock =
            LeaderClock::start(self.last_command_timestamp(), self.last_lag_ms(), &clocks, now);

        // raft-rs has just appended the empty entry with which every leader starts its term.
        let first_index_of_term = self.last_log_index();
        self.leadership = Some(Leadership {
            term: self.term(),
            first_index_of_term,
            clock,
            lag_index: first_index_of_term,
            resumed_at: clock.timestamp(now),
            awake_at: clock.timestamp(now),
            had_agreed_time: clocks.agreed_time().is_some(),
            last_proposal_ms: now.monotonic_ms,
            pending_time_updates: 0,
            has_expiry_backlog: false,
            expiring_puts: 0,
            last_transfer_ms: None,
            format: self.format_of_log(),
        });
        let inherited_bytes = self.unapplied_actions().map(|action| action.put_bytes()).sum();
        self.quota.record_proposal(first_index_of_term, inherited_bytes);
    }

    /// Returns the latest timestamp of any command that this node has logged or applied.
    fn last_command_timestamp(&self) -> UnixMillis {
        let last_logged = self.log().newest_stamp();
        let last_applied = self.machine.log_time();
        last_logged.max(last_applied)
    }

    /// Returns the newest lag in the log.
    fn last_lag_ms(&self) -> i64 {
        self.unapplied_actions()
            .find_map(|action| action.recorded_lag_ms())
            .unwrap_or_else(|| self.machine.lag_ms())
    }

    /// Returns the actions that a new leader is about to commit, the newest first.
    fn unapplied_actions(&self) -> impl Iterator<Item = Action> {
        let unapplied = (self.applied_index + 1..=self.last_log_index()).rev();
        let unstable = self.raw_node.raft.raft_log.unstable();
        let entry_at = move |index: u64| match index.checked_sub(unstable.offset) {
            Some(position) => unstable.entries.get(position as usize),
            None => self.log().entry(index),
        };
        unapplied
            .filter_map(entry_at)
            .filter(|entry| entry.entry_type == EntryType::EntryNormal)
            .filter_map(|entry| Some(LogEntry::decode(entry.data.clone()).ok()?.command.action))
    }

    /// Returns true if the data may soon shrink by this many bytes, without any further request.
    pub(super) fn expects_room(&self, bytes: u64, now: Now) -> bool {
        let time = match self.leadership {
            // The entries of earlier terms may delete or replace data.
            Some(leadership) if self.applied_index < leadership.first_index_of_term => return true,
            Some(leadership) => leadership.timestamp(now),
            None => UnixMillis(now.wall.0.saturating_sub_signed(self.machine.lag_ms())),
        };
        self.machine.may_free(bytes, time)
    }

    /// On the leader, appends the lag if it has changed. Fails if the log accepts no entry now.
    pub(super) fn record_lag(&mut self, now: Now) -> Result<(), ForwardRejection> {
        let changed = |it: Leadership| it.clock.changed_lag_ms(&self.wall_clocks(now), now);
        let Some(lag_ms) = self.leadership.and_then(changed) else { return Ok(()) };
        let entry =
            self.append(None, &encode_command(&Command::new(Action::record_lag(lag_ms))), now)?;
        let leadership = self.leadership.as_mut().expect("only a leader appends");
        (leadership.clock.lag_ms, leadership.lag_index) = (lag_ms, entry.index);
        Ok(())
    }

    /// Returns a command with the deadlines that it needs as the next entry of the leader's log.
    pub(super) fn with_logged_deadlines(
        &mut self,
        command: &EncodedCommand,
        now: Now,
    ) -> Result<EncodedCommand, ForwardRejection> {
        self.notice_sleep(now);
        self.record_lag(now)?;
        let Leadership { clock, lag_index, resumed_at, .. } =
            self.leadership.ok_or(ForwardRejection::NotLeader(self.leader_id()))?;
        let has_just_resumed = clock.timestamp(now) < resumed_at.after(self.options.election_ms());
        let (mut command, clocks) = (command.decode(), self.wall_clocks(now));
        for write in command.action.writes_mut() {
            let Write::Put { ttl: Some(ttl), .. } = *write else { continue };
            let Some(deadline) = ttl.deadline() else { continue };
            let kept = self.machine.kept_deadline(write, clock.lag_ms);
            let logged = match kept {
                // The condition will fail, or a follower has applied the entry before the leader.
                // If that entry is newer than the lag, the client has read it with this lag.
                None if ttl.is_kept() => (lag_index <= self.applied_index).then_some(deadline),
                kept => clock.logged_deadline(deadline, kept, &clocks, now),
            };
            let logged = logged.ok_or(ForwardRejection::Busy)?;
            // A message from before a sleep looks like a slow clock.
            let is_new_deadline = !ttl.is_kept() && kept.is_none();
            if is_new_deadline && logged != deadline && has_just_resumed {
                return Err(ForwardRejection::Busy);
            }
            write.set_deadline(logged);
        }
        Ok(EncodedCommand::new(&command, encode_command(&command)))
    }

    /// Notes that the leader runs, and whether it has slept or was paused since the last call.
    fn notice_sleep(&mut self, now: Now) {
        let Some(leadership) = &mut self.leadership else { return };
        let timestamp = leadership.timestamp(now);
        if leadership.awake_at.after(self.options.election_ms()) < timestamp {
            leadership.resumed_at = timestamp;
        }
        leadership.awake_at = timestamp;
    }

    pub(super) fn stop_leading(&mut self) {
        self.leadership = None;
        self.giving_way.forget_followers();
        self.quota.forget_proposals(u64::MAX);
        self.stop_snapshot_transfers();
    }

    /// Returns true if this node is the leader, and was elected without a majority of closely
    /// matching wall clocks.
    pub(super) fn was_elected_while_clocks_disagreed(&self) -> bool {
        self.leadership.is_some_and(|leadership| !leadership.had_agreed_time)
    }

    /// Performs the leader's periodic work. Does nothing on other nodes.
    pub(super) fn tick_leader(&mut self, now: Now) {
        self.notice_sleep(now);
        _ = self.switch_format(now);
        _ = self.record_lag(now);
        self.propose_time_update_if_due(now);
        self.transfer_leadership_if_clock_is_wrong(now);
        self.leave_joint_consensus();
        let mut members = self.raw_node.raft.prs().iter();
        crossed!(RAFT_INFLIGHT_MESSAGES_MAX, members.any(|(_, progress)| progress.ins.full()));
    }

    /// Appends an encoded command to the leader's log, after the lag if that has changed.
    pub(super) fn propose(
        &mut self,
        origin: Option<RequestOrigin>,
        command: &[u8],
        now: Now,
    ) -> Result<ProposedEntry, ForwardRejection> {
        if self.leadership.is_some_and(|leadership| !leadership.clock.fits_own_clock(now)) {
            self.record_lag(now)?;
        }
        self.append(origin, command, now)
    }

    /// Adds a timestamp to an encoded command, and appends the command to the leader's log.
    fn append(
        &mut self,
        origin: Option<RequestOrigin>,
        command: &[u8],
        now: Now,
    ) -> Result<ProposedEntry, ForwardRejection> {
        self.switch_format(now)?;

        // Only the leader can propose. `leadership` stays set for a moment after we step down.
        let leadership = match self.leadership {
            Some(leadership) if self.is_leader() => leadership,
            _ => return Err(ForwardRejection::NotLeader(self.leader_id())),
        };

        // Add our timestamp, so that all nodes apply the command with the same time. The origin
        // identifies the client request, if any, that waits for the result.
        let timestamped_command = leadership.add_timestamp(command, now);
        let encoded_origin = origin.map_or_else(Vec::new, encode_origin);

        // `RawNode::propose` has the same conditions, but sends one message for each entry.
        let (data, context) = (timestamped_command.into(), encoded_origin.into());
        let raft = &mut self.raw_node.raft;
        let may_append = raft.prs().get(raft.id).is_some() && raft.lead_transferee.is_none();
        if !may_append || !raft.append_entry(&mut [Entry { data, context, ..Entry::default() }]) {
            crossed!(RAFT_UNCOMMITTED_BYTES_MAX, self.raw_node.raft.lead_transferee.is_none());
            return Err(ForwardRejection::Busy);
        }

        // A batch that exceeds one message must not wait for the answer to its first part.
        self.unsent_bytes += command.len() as u64;
        if self.unsent_bytes >= limit!(RAFT_MESSAGE_BYTES_MAX) / 2 {
            self.unsent_bytes = 0;
            self.raw_node.raft.bcast_append();
        }
        self.leadership = Some(Leadership { last_proposal_ms: now.monotonic_ms, ..leadership });
        Ok(ProposedEntry { index: self.last_log_index(), term: leadership.term })
    }

    /// Returns true if reads must wait, because this node is a new leader and its state machine is
    /// not up to date yet.
    pub(super) fn must_delay_reads(&self) -> bool {
        let Some(leadership) = self.leadership else { return false };
        let has_applied_earlier_terms = self.applied_index >= leadership.first_index_of_term;
        !has_applied_earlier_terms || self.has_overdue_keys(leadership)
    }

    /// Returns the monotonic time in milliseconds before which a read needs no request, or 0.
    ///
    /// A sole member acknowledges every write itself, so its state machine always has them all. The
    /// time ends soon, because a node that has slept must first expire keys.
    #[cfg(feature = "node")]
    pub(crate) fn direct_reads_until_ms(&self, now: Now) -> u64 {
        let is_alone = self.members.len() == 1 && self.is_leader() && !self.has_stopped();
        let Some(leadership) = self.leadership.filter(|_| is_alone && !self.must_delay_reads())
        else {
            return 0;
        };
        let awake_until = leadership.awake_at.after(self.options.election_ms());
        now.monotonic_ms + awake_until.0.saturating_sub(leadership.timestamp(now).0)
    }

    /// On the leader, starts to remove the keys that expired before its election or during its sleep.
    ///
    /// The leader serves no reads until these keys are gone, so that no read returns them.
    pub(super) fn expire_keys_before_first_read(&mut self, now: Now) {
        self.notice_sleep(now);
        let Some(leadership) = self.leadership else { return };
        let has_applied_earlier_terms = self.applied_index >= leadership.first_index_of_term;
        if has_applied_earlier_terms && self.has_overdue_keys(leadership) {
            self.propose_time_update_if_due(now);
        }
    }

    /// Returns true if the state machine still contains keys that expired before this leader's
    /// election, or while it slept.
    ///
    /// The leader delays reads until these keys are removed. It does not wait for keys that
    /// expire later, because such keys may keep coming forever.
    fn has_overdue_keys(&self, leadership: Leadership) -> bool {
        let Some(next_expiry) = self.machine.next_deadline() else { return false };
        next_expiry <= leadership.resumed_at && self.machine.log_time() < leadership.resumed_at
    }

    /// Proposes a command that only advances the state machine's clock, if a key has expired or the
    /// leader has been idle for long.
    fn propose_time_update_if_due(&mut self, now: Now) {
        // Only the leader proposes time updates: empty commands whose timestamp makes keys expire.
        let Some(leadership) = self.leadership else { return };
        let Some(next_expiry) = self.machine.next_deadline() else { return };
        if leadership.pending_time_updates > 0 {
            return;
        }

        // An update is due if a key has expired, or if the log's newest timestamp is getting old.
        let has_expired_key = next_expiry <= leadership.timestamp(now);
        if has_expired_key || leadership.has_been_idle_too_long(now) {
            let most = leadership.expiring_puts + limit!(REMOVALS_MAX);
            let due = self.machine.count_expired(leadership.timestamp(now), most);
            for _ in 0..due.div_ceil(limit!(REMOVALS_MAX)).max(1) {
                self.propose_time_update(now);
            }
        }
    }

    /// On the leader, starts the next round of time updates if the last one has left expired keys.
    pub(super) fn continue_expiry(&mut self, now: Now) {
        if let Some(leadership) = &mut self.leadership
            && std::mem::take(&mut leadership.has_expiry_backlog)
        {
            self.propose_time_update_if_due(now);
        }
    }

    fn propose_time_update(&mut self, now: Now) {
        // The command only advances the state machine's time, and no client waits for its result.
        let time_update = encode_command(&Command::new(Action::Advance));
        let client_origin = None;
        let is_proposed = self.propose(client_origin, &time_update, now).is_ok();

        // If the proposal has failed, no update is pending, and the next tick tries again.
        if let Some(leadership) = &mut self.leadership {
            leadership.pending_time_updates += usize::from(is_proposed);
            leadership.expiring_puts = 0;
        }
    }

    /// Records that a time update was applied.
    pub(super) fn clear_pending_time_update(&mut self, term: u64, reply: &CommandResult) {
        if let Some(leadership) = &mut self.leadership
            && leadership.term == term
        {
            leadership.pending_time_updates = leadership.pending_time_updates.saturating_sub(1);
            leadership.has_expiry_backlog = *reply == CommandResult::Advanced(limit!(REMOVALS_MAX));
        }
    }

    /// Starts to transfer leadership to the given voter, and responds to the request immediately.
    pub(super) fn start_leadership_transfer(
        &mut self,
        id: RequestId,
        new_leader: RaftId,
        now: Now,
    ) {
        if !self.current_voters().contains(&new_leader) {
            let reason = FailureReason::Refused("only a voter can lead".to_owned());
            return self.respond(id, Err(Failure::without_effect(reason)));
        }
        if self.leader_id().is_none() {
            return self.respond(id, Err(Failure::without_effect(FailureReason::NoLeader)));
        }

        _ = self.record_lag(now);

        // On a follower, raft-rs forwards the transfer to the leader.
        self.raw_node.transfer_leader(new_leader.0);
        self.respond(id, Ok(Success::TransferStarted));
    }

    /// Starts to transfer leadership to the best voter that is not `excluded`, and returns that voter.
    #[cfg(feature = "node")]
    pub(crate) fn hand_over(&mut self, excluded: &BTreeSet<RaftId>, now: Now) -> Option<RaftId> {
        if self.has_stopped() || !self.is_leader() {
            return None;
        }
        // Activity only breaks ties: each check of the quorum marks all members as inactive.
        let rank = |id: &RaftId| {
            self.replication_progress(*id)
                .map(|progress| (progress.matched, progress.recent_active))
        };
        let successor = (&self.current_voters() - excluded)
            .into_iter()
            .filter(|id| *id != self.id && !self.has_wrong_clock(*id, now))
            .max_by_key(rank)?;
        _ = self.record_lag(now);
        self.raw_node.transfer_leader(successor.0);
        self.process_raft_output(now);
        Some(successor)
    }

    fn transfer_leadership_if_clock_is_wrong(&mut self, now: Now) {
        let Some(leadership) = self.leadership else { return };

        // A transfer can fail silently, so we retry it, but only once per election timeout.
        let has_tried_recently = leadership
            .last_transfer_ms
            .is_some_and(|tried_ms| now.monotonic_ms - tried_ms < self.options.election_ms());
        if has_tried_recently || !self.is_clock_wrong(now) {
            return;
        }
        self.leadership =
            Some(Leadership { last_transfer_ms: Some(now.monotonic_ms), ..leadership });

        // Stay out of the next elections, so that we don't become leader again right away.
        self.pause_campaigning(now);

        // The leader timestamps all commands, so hand over to a voter whose clock is correct.
        let mut candidates = self.current_voters();
        candidates.retain(|voter| self.has_correct_clock(*voter, now));
        self.transfer_leadership_to_most_up_to_date(candidates);
    }

    /// Transfers leadership to the reachable member of `candidates` with the most up-to-date log.
    ///
    /// Does nothing if no other member of `candidates` is reachable.
    pub(super) fn transfer_leadership_to_most_up_to_date(&mut self, candidates: BTreeSet<RaftId>) {
        let replicated_index =
            |id: &RaftId| self.replication_progress(*id).map(|progress| progress.matched);
        let most_up_to_date = candidates
            .into_iter()
            .filter(|id| *id != self.id && self.is_recently_active(*id))
            .max_by_key(|id| (replicated_index(id), *id));
        if let Some(new_leader) = most_up_to_date {
            self.raw_node.transfer_leader(new_leader.0);
        }
    }
}

#[cfg(test)]
mod tests;
