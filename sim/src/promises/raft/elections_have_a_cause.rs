//! A node campaigns only after an election timeout, after a leadership transfer, or as the only
//! voter.
//!
//! A needless election deposes a working leader and delays requests. Checked once for each
//! campaign, when it starts. `sim/src/production/run/small_faults.rs` checks the production node.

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
    pub const fn tick(&mut self) {
        self.ticks_without_leader += 1;
    }

    /// Records a received message, if it shows that the leader is alive or transfers leadership.
    pub fn record_message(&mut self, envelope: &Envelope, node: &Node) {
        let Body::Raft(message) = &envelope.body else { return };
        if message.term < node.term() {
            return;
        }
        match envelope.body.kind() {
            "append" | "heartbeat" => self.ticks_without_leader = 0,
            "timeout-now" => self.has_received_timeout_now = true,
            _ => {}
        }
    }

    pub fn check_campaign_has_reason(
        &mut self,
        node: &Node,
        election_timeout_ticks: u64,
    ) -> Result<(), Violation> {
        let was_campaigning = self.is_campaigning;
        self.is_campaigning = matches!(node.role(), Role::PreCandidate | Role::Candidate);
        let has_started_campaign = self.is_campaigning && !was_campaigning;
        if !has_started_campaign {
            return Ok(());
        }

        // A TimeoutNow message transfers leadership. It justifies only one campaign.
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
