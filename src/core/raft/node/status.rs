//! Status of a node for operators, tests and the driver.

use std::collections::{BTreeMap, BTreeSet};

use raft::StateRole;

use super::Node;
use super::raft_rs::to_raft_ids;
use crate::core::raft::{ClusterId, Now, RaftId};

/// Role of a member in its current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// The member replicates the log of a leader, or waits until there is a leader.
    Follower,
    /// The member asks the others whether they would vote for it, before it starts an election.
    PreCandidate,
    /// The member has started an election and asks for votes.
    Candidate,
    /// The member is the leader.
    Leader,
}

/// Status of a Raft node at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Raft id of the node.
    pub id: RaftId,
    /// Role of the node.
    pub role: Role,
    /// Current term.
    pub term: u64,
    /// Candidate that received the node's vote in this term, or None.
    pub vote: Option<RaftId>,
    /// Current leader, or None if the node knows no leader.
    pub leader: Option<RaftId>,
    /// Last log index that the node knows to be committed.
    pub commit: u64,
    /// Last log index that the state machine has applied.
    pub applied: u64,
    /// Index of the oldest log entry that the node still keeps in memory.
    pub first_index: u64,
    /// Index of the newest entry in the node's Raft log.
    pub last_index: u64,
    /// Members that vote. During a membership change, this is the new set of voters.
    pub voters: BTreeSet<RaftId>,
    /// Old set of voters during a membership change. Empty at all other times.
    pub outgoing: BTreeSet<RaftId>,
    /// Members that do not vote.
    pub learners: BTreeSet<RaftId>,
    /// True if the node is the leader, and could not determine the time when it was elected.
    ///
    /// This happens if no majority of the voters has closely matching wall clocks. Keys may then
    /// expire late.
    pub was_elected_while_clocks_disagreed: bool,
    /// Length of the node's queue of work that waits for a disk sync. Each item is a batch, such as
    /// new log entries and the messages that acknowledge them.
    pub unsynced: usize,
    /// Number of client requests that this node has not answered yet.
    pub waiting: usize,
    /// True if the node knows that it was removed from the cluster.
    pub is_removed: bool,
}

impl Status {
    /// Returns true if a member votes. During a membership change, the old voters still do.
    #[cfg(feature = "node")]
    pub(crate) fn is_voter(&self, id: RaftId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Returns true during joint consensus, in which both the old and the new voters decide.
    #[cfg(feature = "node")]
    pub(crate) fn is_membership_change_in_progress(&self) -> bool {
        !self.outgoing.is_empty()
    }
}

impl Node {
    /// Returns the status of the node.
    #[must_use]
    pub fn status(&self) -> Status {
        let configuration = self.configuration();

        // Count voters that are being demoted (`learners_next`) as learners.
        let mut learners = to_raft_ids(&configuration.learners);
        learners.extend(to_raft_ids(&configuration.learners_next));

        Status {
            id: self.id,
            role: self.role(),
            term: self.term(),
            vote: self.vote(),
            leader: self.leader_id(),
            commit: self.commit(),
            applied: self.applied_index,
            first_index: self.log().first_index(),
            last_index: self.log().last_index(),
            voters: to_raft_ids(&configuration.voters),
            // During a membership change, these are the old voters.
            outgoing: to_raft_ids(&configuration.voters_outgoing),
            learners,
            // A new leader can't resolve what time it is if the voters' clocks disagree.
            was_elected_while_clocks_disagreed: self.was_elected_while_clocks_disagreed(),
            // This work waits for a disk sync.
            unsynced: self.deferred_work.len(),
            waiting: self.waiting_request_count(),
            is_removed: self.is_removed,
        }
    }

    /// Returns the Raft id of the node. Faster than [`Node::status`].
    #[must_use]
    pub const fn id(&self) -> RaftId {
        self.id
    }

    /// Returns the id of the node's cluster.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the role of the node. Faster than [`Node::status`].
    #[must_use]
    pub fn role(&self) -> Role {
        match self.raw_node.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::PreCandidate => Role::PreCandidate,
            StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        }
    }

    /// Returns the current leader, or None if the node knows no leader. Faster than
    /// [`Node::status`].
    #[must_use]
    pub fn leader_id(&self) -> Option<RaftId> {
        let id = self.raw_node.raft.leader_id;
        (id != raft::INVALID_ID).then_some(RaftId(id))
    }

    /// Returns the current term. Faster than [`Node::status`].
    #[must_use]
    pub fn term(&self) -> u64 {
        self.raw_node.raft.term
    }

    /// Returns the candidate that received the node's vote in this term, or None. Faster than
    /// [`Node::status`].
    #[must_use]
    pub fn vote(&self) -> Option<RaftId> {
        let id = self.raw_node.raft.vote;
        (id != raft::INVALID_ID).then_some(RaftId(id))
    }

    /// Returns the commit index: the last log index that the node knows to be committed. Faster
    /// than [`Node::status`].
    #[must_use]
    pub fn commit(&self) -> u64 {
        self.raw_node.raft.raft_log.committed
    }

    /// Returns the difference between the clock of each other member and this node's clock, in
    /// milliseconds.
    ///
    /// The difference is positive if the other clock is ahead. It is an estimate from the last
    /// message of the member.
    #[must_use]
    pub fn clock_offsets(&self, now: Now) -> BTreeMap<RaftId, i64> {
        let mut offsets = BTreeMap::new();
        for member in self.members.keys().copied().filter(|member| *member != self.id) {
            if let Some(time) = self.clocks.estimate(member, now) {
                offsets.insert(member, time.0.wrapping_sub(now.wall.0).cast_signed());
            }
        }
        offsets
    }

    /// Returns the term of a log entry, or None if the entry is missing or compacted.
    ///
    /// This includes entries that have just arrived and are not in [`Node::log`] yet.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        // raft-rs returns term 0 for a missing entry.
        self.raw_node.raft.raft_log.term(index).ok().filter(|term| *term > 0)
    }
}
