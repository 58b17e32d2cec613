//! Makes a leader give way that still exchanges heartbeats, but can no longer commit writes.
//!
//! Raft takes a heartbeat as proof that a leader works. But heartbeats are short, and have a
//! connection of their own. With a wrong MTU they pass, while all long messages get lost. So the
//! leader steps down in two cases:
//! 1. Its entries make no progress towards a majority. A slow link counts as progress.
//! 2. A majority of the voters *complains* that their long messages, and thus the writes that they
//!    forward, don't reach it. A complaint is a heartbeat response with the flag `reject`, which
//!    raft-rs and older releases ignore. A follower without clients would never notice, so while
//!    any member complains, also a learner, the same flag in the heartbeats asks all followers to
//!    examine their paths.
//!
//! The former leader has the longest log, and would often win again. So it stays out of the next
//! elections, and does not insist on its priority. It keeps its log and votes as before, so the
//! safety of Raft is untouched. If no other node wins, it campaigns again.

use std::collections::{BTreeMap, BTreeSet};

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Node;
use crate::core::raft::RaftId;

/// Election timeouts without progress after which a follower counts as stuck.
///
/// That is longer than a sync can take without costing the leader its heartbeat responses. On a
/// fast network, it is also longer than a node needs to replace a silent connection.
const STUCK_TIMEOUTS: usize = 3;
/// Election timeouts for which a leader that has given way does not campaign.
///
/// That is enough for the others to time out, and to repeat an election with a split vote.
const STANDING_BACK_TIMEOUTS: usize = 6;
/// Shortest time between two examinations that the leader has asked for, in election timeouts.
const EXAMINATION_TIMEOUTS: usize = 5;
/// Size from which a forwarded command may need a full packet, in bytes.
const LONG_FORWARD_BYTES: usize = 800;

/// What a node knows about lost long messages.
#[derive(Debug, Default)]
pub(super) struct GivingWay {
    /// On the leader, the progress of each other voter.
    followers: BTreeMap<RaftId, FollowerProgress>,
    /// On the leader, the voters and learners whose last heartbeat response was a complaint.
    complaining_members: BTreeSet<RaftId>,
    /// Members that this node's long messages don't reach, although its short ones do.
    blocked_members: BTreeSet<RaftId>,
    /// Ticks until this node may campaign again.
    standing_back_ticks: usize,
    /// Leader that has asked this node to examine the path to it.
    path_to_examine: Option<RaftId>,
    /// Ticks for which this node ignores further such requests.
    examined_ticks: usize,
}

#[derive(Debug, Default)]
struct FollowerProgress {
    /// Last log index that the follower had acknowledged at the last tick.
    matched: u64,
    /// Ticks for which the follower has lacked entries, without any sign that they are on their way.
    stuck_ticks: usize,
}

impl GivingWay {
    /// Records that data is on its way to a follower.
    pub fn record_progress(&mut self, follower: RaftId) {
        if let Some(progress) = self.followers.get_mut(&follower) {
            progress.stuck_ticks = 0;
        }
    }

    pub fn forget_followers(&mut self) {
        self.followers.clear();
        self.complaining_members.clear();
    }

    pub const fn tick(&mut self) {
        self.standing_back_ticks = self.standing_back_ticks.saturating_sub(1);
        self.examined_ticks = self.examined_ticks.saturating_sub(1);
    }
}

impl Node {
    /// Reports the members that get this node's short messages, but not its long ones.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only connections can tell"))]
    pub(crate) fn handle_blocked_members(&mut self, members: BTreeSet<RaftId>) {
        self.giving_way.blocked_members = members;
    }

    /// Returns true if this node's long messages don't reach its leader.
    pub(crate) fn is_path_to_leader_blocked(&self) -> bool {
        self.leader_id().is_some_and(|leader| self.giving_way.blocked_members.contains(&leader))
    }

    /// Returns true if a forwarded command would get lost, and hold up the short ones behind it.
    pub(super) fn would_lose_forward(&self, command_bytes: usize) -> bool {
        command_bytes >= LONG_FORWARD_BYTES && self.is_path_to_leader_blocked()
    }

    /// Returns true if this node has given way, and leaves the next elections to the others.
    pub(crate) const fn stands_back(&self) -> bool {
        self.giving_way.standing_back_ticks > 0
    }

    /// Returns a member of which the driver must find out whether long messages reach it.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only connections can tell"))]
    pub(crate) const fn poll_path_to_examine(&mut self) -> Option<RaftId> {
        self.giving_way.path_to_examine.take()
    }

    /// Turns a heartbeat response into a complaint, and a heartbeat into a request to examine.
    pub(super) fn flag_lost_long_messages(&self, message: &mut Message) {
        let GivingWay { complaining_members, blocked_members, .. } = &self.giving_way;
        match message.get_msg_type() {
            MessageType::MsgHeartbeatResponse => {
                message.reject = blocked_members.contains(&RaftId(message.to));
            }
            MessageType::MsgHeartbeat => {
                message.reject = !complaining_members.is_empty();
            }
            _ => {}
        }
    }

    /// On a follower, records whether a heartbeat asks it to examine the path to the leader.
    pub(super) const fn record_request_to_examine(&mut self, heartbeat: &Message) {
        if heartbeat.reject && self.giving_way.examined_ticks == 0 {
            self.giving_way.path_to_examine = Some(RaftId(heartbeat.from));
            self.giving_way.examined_ticks = EXAMINATION_TIMEOUTS * self.options.election_ticks;
        }
    }

    /// On the leader, records whether a member complains.
    pub(super) fn record_complaint(&mut self, response: &Message) {
        if !self.is_leader() || response.term != self.term() {
            return;
        }
        let member = RaftId(response.from);
        if response.reject {
            self.giving_way.complaining_members.insert(member);
        } else {
            self.giving_way.complaining_members.remove(&member);
        }
    }

    /// On the leader, lets one tick pass, and steps down if the others would do better.
    pub(super) fn give_way_if_stuck(&mut self) {
        if !self.is_leader() {
            return;
        }
        let voters = self.voters();
        let mut others = &voters.current | &voters.outgoing;
        others.remove(&self.id);

        // Of two voters, none can commit without the other, so a new leader would gain nothing.
        if !voters.has_quorum(&others) {
            return self.giving_way.forget_followers();
        }

        // A member that has been removed can no longer withdraw its complaint.
        let members = self.raw_node.raft.prs();
        self.giving_way.complaining_members.retain(|id| members.get(id.0).is_some());
        let complaining = &self.giving_way.complaining_members & &others;

        // The leader counts itself: a hung disk has its own remedy, the handover.
        let mut advancing = BTreeSet::from([self.id]);
        let stuck_ticks_max = STUCK_TIMEOUTS * self.options.election_ticks;
        self.giving_way.followers.retain(|id, _| others.contains(id));
        for id in others {
            let matched = self.replication_progress(id).map_or(0, |progress| progress.matched);
            let has_nothing_to_get = matched >= self.last_log_index() || self.owes_snapshot_to(id);
            let follower = self.giving_way.followers.entry(id).or_default();
            if has_nothing_to_get || matched > follower.matched {
                follower.stuck_ticks = 0;
            } else {
                follower.stuck_ticks += 1;
            }
            follower.matched = matched;
            advancing.extend((follower.stuck_ticks <= stuck_ticks_max).then_some(id));
        }

        // A single complaint proves nothing about the leader: that follower may be the broken one.
        if voters.has_quorum(&advancing) && !voters.has_quorum(&complaining) {
            return;
        }
        self.giving_way.standing_back_ticks = STANDING_BACK_TIMEOUTS * self.options.election_ticks;
        let term = self.term();
        self.raw_node.raft.become_follower(term, raft::INVALID_ID);
    }

    /// Returns true if a follower waits for a snapshot that the leader has yet to save.
    ///
    /// That takes long for a large state, and would take any other leader as long.
    fn owes_snapshot_to(&self, follower: RaftId) -> bool {
        self.replication_progress(follower).is_some_and(|progress| {
            let needs_snapshot = progress.next_idx < self.log().first_index();
            needs_snapshot && progress.recent_active && progress.state != ProgressState::Snapshot
        })
    }
}
