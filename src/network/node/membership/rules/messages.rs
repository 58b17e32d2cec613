//! Status messages that explain to operators what delays a membership change.

use super::{ClusterView, TOLERANT_VOTERS_MIN, describe_name_conflict};
use crate::core::gossip::Verdict;
use crate::core::raft::RaftId;
use crate::core::types::limits::RAFT_MEMBERS_MAX;
use crate::network::node::membership::{describe_risk, word_for};

impl ClusterView<'_> {
    /// Describes for operators what is delaying membership changes. Returns None if nothing is.
    pub fn describe_what_blocks_changes(&self) -> Option<String> {
        let messages = [
            self.name_conflict_message(),
            self.waiting_replacement_message(),
            self.unreachable_voter_message(),
            self.lagging_learner_message(),
            self.unreachable_learner_message(),
            self.cluster_full_message(),
        ];
        let messages: Vec<String> = messages.into_iter().flatten().collect();
        if messages.is_empty() { None } else { Some(messages.join("; ")) }
    }

    fn name_conflict_message(&self) -> Option<String> {
        let (request, owner) = self.name_conflicts().next()?;
        Some(describe_name_conflict(&request.member, owner))
    }

    fn waiting_replacement_message(&self) -> Option<String> {
        let lost = self.members_to_replace().find(|id| self.verdict(*id) == Verdict::Refused)?;
        Some(format!("a replacement waits: {}", describe_risk(&word_for(self.members, lost))))
    }

    /// Returns a message about the voter that has been unreachable longest, or None.
    fn unreachable_voter_message(&self) -> Option<String> {
        let (id, unreachable_ms) = self.longest_unreachable(self.voters)?;
        let name = self.name_of(id);

        // A replacement that may not vote does not wait for a standby.
        let has_ineligible_replacement = self.requests_from_nonvoters().any(|request| {
            !request.metadata.is_eligible && self.replaceable_member(request) == Some(id)
        });
        let has_few_voters = self.voters.len() <= TOLERANT_VOTERS_MIN.min(self.config.max_voters);
        if has_few_voters && !has_ineligible_replacement {
            return Some(format!(
                "{name} is unreachable and keeps its vote until a standby can take it"
            ));
        }

        // After the failure timeout, a voter is demoted. An overdue demotion must be blocked.
        let remaining_ms = self.config.failure_timeout_ms.saturating_sub(unreachable_ms);
        let is_demotion_overdue = remaining_ms == 0;
        if is_demotion_overdue {
            return Some(format!(
                "{name} is unreachable and keeps its vote, because too few other voters respond"
            ));
        }
        let remaining_s = remaining_ms.div_ceil(1_000);
        Some(format!("{name} is unreachable and loses its vote in {remaining_s} s"))
    }

    /// Returns a status message if the cluster needs another voter, but a suitable learner must
    /// first catch up with the log.
    fn lagging_learner_message(&self) -> Option<String> {
        // A lagging learner is only worth reporting if the cluster is waiting for another voter.
        let needs_another_voter = self.voters.len() < self.config.max_voters;
        if !needs_another_voter {
            return None;
        }

        // Report the first learner that could become that voter, but is still behind on the log.
        for id in self.learners {
            let may_become_voter = self.is_eligible(*id) && !self.exceeds_failure_timeout(*id);
            if may_become_voter && !self.is_caught_up(*id) {
                let name = self.name_of(*id);
                return Some(format!("{name} must catch up with the log before it can vote"));
            }
        }
        None
    }

    fn is_caught_up(&self, id: RaftId) -> bool {
        self.reachability.get(&id).is_some_and(|member| member.is_caught_up)
    }

    /// Returns a status message if a learner has been unreachable for too long.
    fn unreachable_learner_message(&self) -> Option<String> {
        let (id, _) = self.longest_unreachable(self.learners)?;
        if !self.exceeds_failure_timeout(id) {
            return None;
        }

        // CRDT stores remember each deleted key until every member has seen the deletion.
        Some(format!(
            "{} has been unreachable for too long, and CRDT stores keep deleted keys until it is \
             back; remove it if it will not return",
            self.name_of(id)
        ))
    }

    /// Returns a message about nodes that cannot join because a limit is reached, or None.
    fn cluster_full_message(&self) -> Option<String> {
        let waiting =
            self.requests_from_new_nodes().filter(|request| !self.has_room_for(request)).count();
        if waiting == 0 {
            return None;
        }

        // There are two limits: on all members, and on standbys (members that wait to vote).
        if self.members.len() >= RAFT_MEMBERS_MAX {
            return Some(format!(
                "nodes waiting to join: {waiting}; limit of {RAFT_MEMBERS_MAX} members reached"
            ));
        }
        if let Some(blocked) = self.blocked_places() {
            return Some(format!("nodes waiting to join: {waiting}; {blocked}"));
        }
        Some(format!("nodes waiting to join: {waiting}; standby limit reached"))
    }

    fn name_of(&self, id: RaftId) -> &str {
        self.members.get(&id).map_or("a member", |member| &member.name)
    }
}
