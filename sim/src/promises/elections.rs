//! Invariant of elections: a node campaigns only for a valid reason.
//!
//! A node may campaign if it has heard from no leader for an election timeout, if the leader has
//! transferred leadership to it, or if it is the only voter.

use plimsoll::raft::{Body, Envelope, Node, Role};

use super::{Promise, Violation};
use crate::names::{MemberName, member_names};

pub(crate) const ELECTIONS_HAVE_A_CAUSE: Promise = Promise {
    name: "elections have a cause",
    sentence: "a node starts an election only after an election timeout without a leader, after a \
               leadership transfer, or as the only voter",
};

/// Monitors one node, to check that it starts an election only for a valid reason.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CampaignMonitor {
    /// Ticks since the node started or last heard from a leader.
    ticks_without_leader: u64,
    /// True if a leader has transferred leadership to the node.
    has_received_timeout_now: bool,
    /// True if the node was a candidate or pre-candidate at the last check.
    is_campaigning: bool,
}

impl CampaignMonitor {
    /// Advances the count of ticks since the node last heard from a leader.
    pub const fn tick(&mut self) {
        self.ticks_without_leader += 1;
    }

    /// Records an incoming message from the leader, which affects whether the node may start an
    /// election.
    pub fn record_message(&mut self, envelope: &Envelope, node: &Node) {
        // Track the messages of the current leader that forbid or allow an election by this node.
        let Body::Raft(message) = &envelope.body else { return };
        if message.term < node.term() {
            return;
        }
        match envelope.body.kind() {
            // As long as the leader sends these messages, there is no reason for an election.
            "append" | "heartbeat" => self.ticks_without_leader = 0,
            // The leader asks this node to take over the leadership, which needs an election.
            "timeout-now" => self.has_received_timeout_now = true,
            _ => {}
        }
    }

    /// Checks that a node starts an election only for a valid reason.
    ///
    /// Valid reasons are an election timeout, a leadership transfer, and being the only voter.
    pub fn check_campaign_has_reason(
        &mut self,
        node: &Node,
        election_timeout_ticks: u64,
    ) -> Result<(), Violation> {
        // Needless elections disrupt the cluster, so a node must have a reason to campaign. We
        // check this once for each campaign, at the moment when it starts.
        let was_campaigning = self.is_campaigning;
        self.is_campaigning = matches!(node.role(), Role::PreCandidate | Role::Candidate);
        let has_started_campaign = self.is_campaigning && !was_campaigning;
        if !has_started_campaign {
            return Ok(());
        }

        // A node may campaign if the leader has transferred leadership to it, if it hasn't heard
        // from a leader for an election timeout, or if it is the only voter. A transfer justifies
        // only one campaign, so we clear its flag.
        let status = node.status();
        let has_received_timeout_now = std::mem::take(&mut self.has_received_timeout_now);
        let has_timed_out = self.ticks_without_leader >= election_timeout_ticks;
        let is_only_voter = status.voters.len() <= 1;
        if has_received_timeout_now || has_timed_out || is_only_voter {
            return Ok(());
        }
        Err(ELECTIONS_HAVE_A_CAUSE.broken(format!(
            "{} starts an election in term {} only {} ticks after it heard from a leader; the \
             election timeout is {election_timeout_ticks} ticks, and the voters are {}",
            MemberName(status.id.0),
            status.term,
            self.ticks_without_leader,
            member_names(status.voters.iter().map(|id| id.0))
        )))
    }
}
