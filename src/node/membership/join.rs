//! Join requests, their responses, and a node's record of its own attempts to join.
//!
//! A new node normally replaces a lost member of the same name. But if the leader keeps rejecting
//! the name, that member is alive, and two nodes have the same name by mistake. The new node then
//! gives up its right to replace the member, even if the member fails later.

use std::fmt;

use crate::node::metadata::NodeMetadata;
use crate::raft::{Member, Now};

/// Time after which a join request and its rejection expire, in milliseconds.
///
/// A node that still wants to join has repeated its request by then.
pub const JOIN_EXPIRY_MS: u64 = 3_000;
/// Time in milliseconds after which a joining node gives up replacing a member of the same name.
///
/// The leader must reject the name for this whole time. A shorter rejection may only mean that the
/// leader has not yet noticed the loss of the old member.
const NAME_CONFLICT_MS: u64 = 30_000;

/// Request to join the cluster, or to update the sender's name or address in the Raft log.
///
/// A node repeats the request until it becomes a voter. A voter sends the request only while the
/// log has an outdated name or address for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    /// The sender, with its current name and address.
    pub member: Member,
    pub metadata: NodeMetadata,
    /// Last log index that the sender has applied; 0 if it was never a member.
    pub applied_index: u64,
    /// True if the sender may take the place of an unreachable member that has the same name.
    pub may_replace_member: bool,
}

/// Response to a join request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinResponse {
    /// The leader has not decided yet. The joining node gets no response, and asks again.
    Pending,
    /// This node is not the leader, and must forward the join request to the leader.
    Forward {
        leader_address: String,
    },
    /// The node that asks to join is a former member, which the cluster has removed.
    Removed,
    Rejected(JoinRejection),
}

/// Reason for the rejection of a join request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinRejection {
    ClusterFull,
    /// Another member already has the joining node's name. Contains that member's address.
    NameTaken(String),
}

impl fmt::Display for JoinRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterFull => f.write_str(
                "the cluster is full; remove a member, or raise `cluster.raft.max_standbys`",
            ),
            // A joining node may replace a lost member of the same name. But it gives up that right
            // after being rejected for long, and only a restart restores it.
            Self::NameTaken(address) => write!(
                f,
                "`cluster.name`: the member at {address} has the same name; rename this node, or \
                 restart it if that member is lost"
            ),
        }
    }
}

/// State of this node's own attempts to join the cluster.
#[derive(Debug)]
pub struct JoinAttempts {
    /// Addresses that receive the join request while the leader is unknown, tried in turn.
    seeds: Vec<String>,
    seeds_tried: usize,
    rejections: Option<RejectionStreak>,
    /// True if this node may take the place of an unreachable member that has the same name.
    pub may_replace_member: bool,
}

/// Consecutive rejections of this node's join request, all for the same reason.
#[derive(Debug)]
struct RejectionStreak {
    reason: JoinRejection,
    started_ms: u64,
    last_rejected_ms: u64,
}

impl JoinAttempts {
    pub const fn new(seeds: Vec<String>) -> Self {
        Self { seeds, seeds_tried: 0, rejections: None, may_replace_member: true }
    }

    /// Returns the next seed address to ask, or None if no seeds are configured.
    pub fn next_seed(&mut self) -> Option<String> {
        if self.seeds.is_empty() {
            return None;
        }
        self.seeds_tried += 1;
        let index = self.seeds_tried % self.seeds.len();
        Some(self.seeds[index].clone())
    }

    pub fn record_rejection(&mut self, reason: JoinRejection, now: Now) {
        // The leader has rejected our join request. We keep retrying, so we track the streak of
        // consecutive rejections with the same reason. Any other reason starts a new streak.
        let now_ms = now.monotonic_ms;
        let started_ms = match self.current_streak(now) {
            Some(streak) if streak.reason == reason => streak.started_ms,
            _ => now_ms,
        };

        // A new node may replace a lost member that has the same name. The leader reports
        // `NameTaken` until it notices the loss, which doesn't take long. So if the streak goes on,
        // the member is alive, and the shared name is a configuration mistake. We then give up on
        // replacing it.
        let is_name_taken = matches!(reason, JoinRejection::NameTaken(_));
        let streak_duration_ms = now_ms - started_ms;
        if is_name_taken && streak_duration_ms >= NAME_CONFLICT_MS {
            self.may_replace_member = false;
        }

        self.rejections = Some(RejectionStreak { reason, started_ms, last_rejected_ms: now_ms });
    }

    /// Returns the reason for the last rejection, or None if that rejection has expired.
    pub fn recent_rejection(&self, now: Now) -> Option<&JoinRejection> {
        self.current_streak(now).map(|streak| &streak.reason)
    }

    fn current_streak(&self, now: Now) -> Option<&RejectionStreak> {
        let streak = self.rejections.as_ref()?;
        let age_ms = now.monotonic_ms.saturating_sub(streak.last_rejected_ms);
        if age_ms > JOIN_EXPIRY_MS { None } else { Some(streak) }
    }
}
