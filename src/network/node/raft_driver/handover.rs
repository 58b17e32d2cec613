//! Hands the leader's role to another voter, before the node stops or when its disk hangs.
//!
//! Otherwise the cluster would execute no write for an election timeout. The node stays until it
//! has heard from the new leader, because the successor may need its vote. It gives up after one
//! election timeout, or when no voter can be reached, as when all nodes stop together.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::info;

use super::RunningMember;
use crate::core::raft::{RaftId, Role};
use crate::network::node::events::RAFT;

pub(super) struct Handover {
    deadline: Instant,
    successor: Option<RaftId>,
    unreachable: BTreeSet<RaftId>,
    /// Dropping these senders wakes the callers that wait for the end.
    waiting: Vec<oneshot::Sender<()>>,
}

impl Handover {
    /// Records that a message to a member was lost, so that another one is asked.
    pub fn exclude(&mut self, member: RaftId) {
        self.unreachable.insert(member);
        self.successor.take_if(|successor| *successor == member);
    }
}

impl RunningMember {
    /// Keeps a follower connected to the other voters, with which it talks only in an election.
    ///
    /// A request for a vote and its answer would otherwise each wait for a handshake. On a slow
    /// network, the two take longer than the successor waits for its votes.
    pub(super) fn connect_to_voters(&mut self) {
        if self.node.role() != Role::Follower
            || !self.node.is_current_voter()
            || self.node.is_removed()
        {
            return;
        }
        for voter in self.node.current_voters() {
            if voter != self.node.id()
                && let Some(address) = self.newest_address_of(voter)
            {
                self.driver.links.keep_connected(&address);
            }
        }
    }

    pub(super) fn start_handover(&mut self, done: Option<oneshot::Sender<()>>) {
        if self.node.role() != Role::Leader {
            return;
        }
        let time_limit = Duration::from_millis(self.driver.options.raft.election_ms());
        let handover = self.handover.get_or_insert_with(|| Handover {
            deadline: Instant::now() + time_limit,
            successor: None,
            unreachable: BTreeSet::new(),
            waiting: Vec::new(),
        });
        handover.waiting.extend(done);
    }

    pub(super) fn continue_handover(&mut self) {
        let Some(handover) = &mut self.handover else { return };
        if handover.successor.is_none() {
            handover.successor = self.node.hand_over(&handover.unreachable, self.driver.now());
            if let Some(member) = handover.successor.and_then(|id| self.node.members().get(&id)) {
                let (node, name) = (&self.driver.options.name, &member.name);
                info!(target: RAFT, node, name, "asks another voter to lead");
            }
        }
        let has_new_leader = self.node.leader_id().is_some_and(|leader| leader != self.node.id());
        if has_new_leader || handover.successor.is_none() || Instant::now() >= handover.deadline {
            self.handover = None;
        }
    }
}
