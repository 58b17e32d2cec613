//! Configures the library raft-rs, and gives plain names to the parts of its state that the node
//! reads.

use std::collections::BTreeSet;

use raft::eraftpb::ConfState;
use raft::{Config, Progress, ReadOnlyOption, StateRole};

use super::Node;
use crate::core::raft::RaftId;
use crate::core::raft::clock::Voters;
use crate::core::raft::options::Options;
use crate::core::raft::quota::Quota;
use crate::core::types::limits::{RAFT_INFLIGHT_MESSAGES_MAX, RAFT_MESSAGE_BYTES_MAX, limit};

/// Converts the options of a node to the settings of raft-rs.
pub(super) fn raft_config(
    id: RaftId,
    options: &Options,
    quota: &Quota,
    applied_index: u64,
) -> Config {
    Config {
        id: id.0,
        election_tick: options.election_ticks,
        heartbeat_tick: options.heartbeat_ticks,
        min_election_tick: options.election_ticks,
        max_election_tick: 2 * options.election_ticks,
        applied: applied_index,
        max_size_per_msg: limit!(RAFT_MESSAGE_BYTES_MAX),
        max_inflight_msgs: limit!(RAFT_INFLIGHT_MESSAGES_MAX),
        // A leader that cannot reach a majority steps down.
        check_quorum: true,
        // A node that returns from a network failure does not interrupt a working leader.
        pre_vote: true,
        // For each read, a majority confirms the leader.
        read_only_option: ReadOnlyOption::Safe,
        // With batching, raft-rs could put non-consecutive entries into one append message.
        batch_append: false,
        priority: options.priority,
        max_uncommitted_size: quota.uncommitted_bytes_max(),
        ..Config::default()
    }
}

impl Node {
    pub(super) fn is_leader(&self) -> bool {
        self.raw_node.raft.state == StateRole::Leader
    }

    /// Returns the index of the last log entry, including entries that are not durable yet.
    pub(in crate::core::raft) fn last_log_index(&self) -> u64 {
        self.raw_node.raft.raft_log.last_index()
    }

    /// Returns the leader's view of a member: how much of the log the member has replicated, and
    /// whether it has responded recently.
    pub(super) fn replication_progress(&self, member: RaftId) -> Option<&Progress> {
        self.raw_node.raft.prs().get(member.0)
    }

    /// Returns true if the leader has recently heard from a member, or has just added the member.
    pub(super) fn is_recently_active(&self, member: RaftId) -> bool {
        self.replication_progress(member).is_some_and(|progress| progress.recent_active)
    }

    /// Returns true if it is too early to treat an inactive member as unreachable.
    ///
    /// Each election timeout, raft-rs marks all members as inactive. A healthy member becomes active
    /// again when it responds to the next heartbeat.
    pub(super) fn awaits_responses(&self) -> bool {
        let response_ticks = self.options.heartbeat_ticks.midpoint(self.options.election_ticks);
        let is_inactive = |id: &RaftId| *id != self.id && !self.is_recently_active(*id);
        self.raw_node.raft.election_elapsed < response_ticks && self.members.keys().any(is_inactive)
    }

    /// Returns the ids of the cluster's voters and learners.
    pub(super) fn configuration(&self) -> &ConfState {
        self.log().configuration()
    }

    pub(super) fn voters(&self) -> Voters {
        let configuration = self.configuration();
        Voters {
            current: to_raft_ids(&configuration.voters),
            outgoing: to_raft_ids(&configuration.voters_outgoing),
        }
    }

    /// Returns the voters. During a membership change, returns the new voters.
    pub(crate) fn current_voters(&self) -> BTreeSet<RaftId> {
        to_raft_ids(&self.configuration().voters)
    }

    /// Returns true if this node is among the [`Self::current_voters`].
    #[cfg(feature = "node")]
    pub(crate) fn is_current_voter(&self) -> bool {
        self.configuration().voters.contains(&self.id.0)
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        !self.is_in_joint_consensus() && self.configuration().voters == [self.id.0]
    }

    /// Returns true if the given node is a voter or learner of the cluster.
    pub(super) fn is_member(&self, id: RaftId) -> bool {
        member_ids(self.configuration()).contains(&id)
    }

    /// Returns true while decisions need a majority of both the old and the new voters.
    pub(super) fn is_in_joint_consensus(&self) -> bool {
        !self.configuration().voters_outgoing.is_empty()
    }

    /// Returns true if the leader's log may contain a membership change that is not applied yet.
    pub(super) fn has_unapplied_membership_change(&self) -> bool {
        self.raw_node.raft.has_pending_conf()
    }
}

/// Returns the ids of all voters and learners in a configuration.
pub(super) fn member_ids(configuration: &ConfState) -> BTreeSet<RaftId> {
    let ConfState { voters, learners, voters_outgoing, learners_next, .. } = configuration;
    let id_lists = [voters, learners, voters_outgoing, learners_next];
    id_lists.into_iter().flatten().copied().map(RaftId).collect()
}

pub(super) fn to_raft_ids(ids: &[u64]) -> BTreeSet<RaftId> {
    ids.iter().copied().map(RaftId).collect()
}
