//! Join requests, their responses, and a node's record of its own attempts to join.
//!
//! A new node normally replaces a lost member of the same name. But if the leader keeps rejecting
//! the name, that member is alive, and two nodes have the same name by mistake. The new node then
//! gives up its right to replace the member, even if the member fails later. A restart of the new
//! node restores this right.

use std::collections::BTreeMap;
use std::fmt;

use crate::core::raft::{MAY_LOSE_WRITES, Member, Now, RaftId};
use crate::network::node::metadata::NodeMetadata;

/// Time in milliseconds for which nodes remember a join request, or that a request was rejected.
///
/// A node that still wants to join repeats its request within this time.
pub const JOIN_EXPIRY_MS: u64 = 3_000;
/// Time in milliseconds after which a joining node concludes that another live member has its name.
///
/// A new node may replace a lost member of the same name, once the leader has noticed the loss. If
/// the leader still rejects the name after this time, that member is evidently not lost.
const NAME_CONFLICT_MS: u64 = 30_000;

/// Request that a node sends to the leader to join the cluster.
///
/// The node repeats the request until it becomes a voter. Members also use this request to report
/// that their name or address has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    /// The sender, with its current name and address.
    pub member: Member,
    pub metadata: NodeMetadata,
    /// Last Raft log index that the sender has applied. It is 0 for a new node, which has no log.
    pub applied_index: u64,
    /// True if the sender may take the place of an unreachable member that has the same name.
    pub may_replace_member: bool,
}

/// Result of handling another node's request to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinResponse {
    /// The request is still undecided. Nothing is sent back, and the joining node asks again.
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
    /// The cluster is full, and some of its members do not respond. Contains their names.
    PlacesBlocked(String),
    /// Another member already has the joining node's name. Contains that member's address.
    NameTaken(String),
    /// The member that the node would replace has to stay. Contains the [`word_for`] that member.
    WritesAtRisk(String),
}

/// Returns the name of a member, or its id if a command line could mistake the name.
pub fn word_for(members: &BTreeMap<RaftId, Member>, id: RaftId) -> String {
    let name = &members[&id].name;
    let is_unique = members.values().filter(|member| member.name == *name).count() == 1;
    let is_plain = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
    if is_unique && is_plain { name.clone() } else { id.to_string() }
}

/// Says why a member is not removed, and what the operator can do.
pub fn describe_risk(member: &str) -> String {
    format!(
        "{MAY_LOSE_WRITES} {member}, so it stays; start it with its data folder, or give those \
         writes up with plimsoll member remove {member} --accept-loss"
    )
}

impl fmt::Display for JoinRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterFull => f.write_str(
                "the cluster is full; remove a member, or raise `cluster.raft.max_standbys`",
            ),
            Self::PlacesBlocked(names) => write!(
                f,
                "the cluster is full, and stopped members keep their places: {names}; give up each \
                 one that will not return with plimsoll member remove NAME"
            ),
            Self::NameTaken(address) => write!(
                f,
                "`cluster.name`: the member at {address} has the same name; rename this node, or \
                 restart it if that member is lost"
            ),
            Self::WritesAtRisk(member) => {
                write!(
                    f,
                    "this node can't take the place of its namesake: {}",
                    describe_risk(member)
                )
            }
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
        // Consecutive rejections for the same reason form a streak.
        let now_ms = now.monotonic_ms;
        let started_ms = match self.unexpired_streak(now) {
            Some(streak) if streak.reason == reason => streak.started_ms,
            _ => now_ms,
        };

        // A new node may replace a dead member of the same name. But if the name stays taken for
        // this long, the member with that name is alive.
        let is_name_taken = matches!(reason, JoinRejection::NameTaken(_));
        let streak_duration_ms = now_ms - started_ms;
        if is_name_taken && streak_duration_ms >= NAME_CONFLICT_MS {
            self.may_replace_member = false;
        }

        self.rejections = Some(RejectionStreak { reason, started_ms, last_rejected_ms: now_ms });
    }

    /// Returns why the leader has rejected this node's join request, or None if there was no
    /// rejection in the last few seconds.
    pub fn recent_rejection(&self, now: Now) -> Option<&JoinRejection> {
        self.unexpired_streak(now).map(|streak| &streak.reason)
    }

    fn unexpired_streak(&self, now: Now) -> Option<&RejectionStreak> {
        let streak = self.rejections.as_ref()?;
        let age_ms = now.monotonic_ms.saturating_sub(streak.last_rejected_ms);
        if age_ms > JOIN_EXPIRY_MS { None } else { Some(streak) }
    }
}
