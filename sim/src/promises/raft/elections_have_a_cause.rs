//! A node campaigns only after an election timeout, after a leadership transfer, or as the only
//! voter. It stops campaigning when it is notified of its removal.
//!
//! A needless election deposes a working leader and delays requests. Checked when a campaign starts,
//! and for each pre-vote. `sim/src/production/run/small_faults.rs` checks the production node.

use plimsoll::raft::{Body, Envelope, Node, Role};

use super::{Promise, Violation};
use crate::names::{MemberName, member_names};

pub(crate) const ELECTIONS_HAVE_A_CAUSE: Promise = Promise {
    name: "elections have a cause",
    sentence: "a node starts an election only after an election timeout without a leader, after a \
               leadership transfer, or as the only voter, and never after a notice of its removal",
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
    /// True if another member has notified the node of its removal.
    has_removal_notice: bool,
}

impl CampaignMonitor {
    pub const fn tick(&mut self) {
        self.ticks_without_leader += 1;
    }

    /// Records a received message, if it shows that the leader is alive or transfers leadership.
    pub fn record_message(&mut self, envelope: &Envelope, node: &Node) {
        let Body::Raft(message) = &envelope.body else { return };
        // A leader may still send to the member that ran on this host before it lost its disk.
        let is_for_node = (envelope.cluster, envelope.to) == (node.cluster(), node.id());
        if !is_for_node || message.term < node.term() {
            return;
        }
        match envelope.body.kind() {
            "append" | "heartbeat" => self.ticks_without_leader = 0,
            "timeout-now" => self.has_received_timeout_now = true,
            _ => {}
        }
    }

    /// Records a received message, if it is a valid notice that the node was removed.
    pub fn record_removal_notice(&mut self, envelope: &Envelope, node: &Node) {
        // A sender that has applied fewer entries than the node may have an outdated member list.
        let is_notice =
            matches!(envelope.body, Body::NotMember { index } if index >= node.applied());
        let is_for_node = (envelope.cluster, envelope.to) == (node.cluster(), node.id());
        self.has_removal_notice |= is_notice && is_for_node;
    }

    /// Checks that a node asks for no pre-votes after a notice of its removal.
    pub fn check_sent(&self, envelope: &Envelope) -> Result<(), Violation> {
        if !self.has_removal_notice || envelope.body.kind() != "pre-vote" {
            return Ok(());
        }
        let name = MemberName(envelope.from.0);
        let details = format!("{name} asks for pre-votes, although it was notified of its removal");
        Err(ELECTIONS_HAVE_A_CAUSE.broken(details))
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
        Err(ELECTIONS_HAVE_A_CAUSE
            .broken(format!(
                "{} starts an election in term {} only {} ticks after it heard from a leader; the \
             election timeout is {election_timeout_ticks} ticks, and the voters are {}",
                MemberName(status.id.0),
                status.term,
                self.ticks_without_leader,
                member_names(status.voters.iter().map(|id| id.0))
            ))
            .witness(format_args!(
                "{} receives heartbeat from or receives append from or starts",
                MemberName(status.id.0)
            )))
    }
}
