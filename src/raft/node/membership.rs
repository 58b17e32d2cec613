//! Membership changes, replicated through the log with joint consensus.
//!
//! The leader proposes one change at a time. It rejects a change that could lose the quorum: the
//! voters that responded recently must be a majority of both the old and the new configuration. A
//! new member starts as a learner and is promoted after it has caught up with the log. A voter can
//! become a learner again. A change of name or address does not affect votes. The leader never
//! removes or demotes itself: it transfers leadership first.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

use super::apply::encode_origin;
use super::writes::ProposedEntry;
use super::{Node, member_ids};
use crate::codec::{Reader, Writer};
use crate::limits::{RAFT_MEMBERS_MAX, RAFT_PROMOTION_LAG_MAX};
use crate::raft::clock::Voters;
use crate::raft::message::ForwardRejection;
use crate::raft::request::{MemberChange, RequestOrigin};
use crate::raft::state::{MEMBER_BYTES_MIN, read_member, write_member};
use crate::raft::{Member, RaftId};

/// Reachability of another member, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberActivity {
    /// True if the member responded within the last election timeout or was added recently.
    pub is_active: bool,
    /// True if the member responds and has nearly the whole log, so that it may become a voter.
    pub is_caught_up: bool,
}

impl Node {
    /// Proposes a membership change.
    pub(super) fn propose_change(
        &mut self,
        origin: RequestOrigin,
        changes: &[MemberChange],
    ) -> Result<ProposedEntry, ForwardRejection> {
        if !self.is_leader() {
            return Err(ForwardRejection::NotLeader(self.leader_id()));
        }
        // Raft allows only one membership change at a time.
        if self.raw_node.raft.has_pending_conf() || self.is_joint() {
            return Err(ForwardRejection::Busy);
        }
        self.check_changes(changes).map_err(ForwardRejection::Refused)?;

        // The leader does not remove or demote itself. It transfers leadership first, and the next
        // leader receives the request again.
        let removes_leader = changes.contains(&MemberChange::Remove(self.id));
        let demotes_leader = changes.contains(&MemberChange::Demote(self.id));
        if removes_leader || demotes_leader {
            if let Some(new_leader) = self.most_up_to_date_voter(|_| true) {
                self.raw_node.transfer_leader(new_leader.0);
            }
            return Err(ForwardRejection::Busy);
        }

        let change = to_conf_change(changes, &self.voters().incoming);
        let proposed = self.raw_node.propose_conf_change(encode_origin(origin), change);
        proposed.map_err(|_| ForwardRejection::Busy)?;
        let raft = &self.raw_node.raft;
        Ok(ProposedEntry { index: raft.raft_log.last_index(), term: raft.term })
    }

    /// Checks whether a membership change is allowed. The error contains the reason if it is not.
    fn check_changes(&self, changes: &[MemberChange]) -> Result<(), String> {
        let voters_before = self.voters();
        let mut voters_after = voters_before.incoming.clone();
        let mut member_count = self.members.len();
        let mut changed_members = BTreeSet::new();
        for change in changes {
            let id = change.id();
            if !changed_members.insert(id) {
                return Err(format!("{id} is changed twice"));
            }
            self.check_single_change(change)?;
            match change {
                MemberChange::AddLearner(_) => member_count += 1,
                MemberChange::Promote(_) => {
                    voters_after.insert(id);
                }
                // The old voters still take part in decisions until the change is complete. So a
                // voter that is being removed counts as a member, and a learner does not.
                MemberChange::Remove(_) if !voters_before.contains(id) => member_count -= 1,
                MemberChange::Remove(_) | MemberChange::Demote(_) => {
                    voters_after.remove(&id);
                }
                MemberChange::Move(_) => {}
            }
        }

        if changes.is_empty() {
            return Err("there is nothing to change".to_owned());
        }
        if member_count > RAFT_MEMBERS_MAX {
            return Err(format!("a cluster has at most {RAFT_MEMBERS_MAX} members"));
        }
        self.check_quorum(voters_before.incoming, voters_after)
    }

    /// Checks whether a member can be changed in this way, regardless of the other changes.
    fn check_single_change(&self, change: &MemberChange) -> Result<(), String> {
        let id = change.id();
        let is_member = self.is_in_configuration(id);
        let is_voter = self.voters().incoming.contains(&id);
        let is_only_voter = id == self.id && self.is_sole_voter();
        match change {
            MemberChange::Remove(_) | MemberChange::Demote(_) if is_only_voter => {
                Err(format!("{id} is the only voter: promote another one first"))
            }
            MemberChange::AddLearner(_) if is_member => Err(format!("{id} is a member already")),
            MemberChange::Promote(_) if is_voter => Err(format!("{id} is a voter already")),
            MemberChange::Promote(_) => self.check_promotion(id),
            MemberChange::Demote(_) if !is_voter => Err(format!("{id} is no voter")),
            MemberChange::Remove(_) | MemberChange::Move(_) if !is_member => {
                Err(format!("{id} is no member"))
            }
            _ => Ok(()),
        }
    }

    /// Checks whether a learner may become a voter. It must respond and have nearly the whole log.
    fn check_promotion(&self, id: RaftId) -> Result<(), String> {
        let Some(progress) = self.raw_node.raft.prs().get(id.0) else {
            return Err(format!("{id} is no member: add it as a learner first"));
        };

        // raft-rs treats a new member as active until it has been silent for a while. A member that
        // has never responded has no matching entry.
        if !progress.recent_active || progress.matched == 0 {
            return Err(format!("{id} can't be reached"));
        }

        // Writes could wait for a voter that is far behind.
        let missing_entries = self.commit().saturating_sub(progress.matched);
        if missing_entries > RAFT_PROMOTION_LAG_MAX {
            return Err(format!(
                "{id} is {missing_entries} entries behind: it has to catch up first"
            ));
        }
        Ok(())
    }

    /// Checks that the reachable voters are a majority of both the old and the new configuration.
    /// Otherwise, the cluster could not commit anything during or after the change.
    fn check_quorum(
        &self,
        voters_before: BTreeSet<RaftId>,
        voters_after: BTreeSet<RaftId>,
    ) -> Result<(), String> {
        if voters_after.is_empty() {
            return Err("a cluster needs a voter".to_owned());
        }
        let mut reachable = BTreeSet::new();
        for voter in voters_before.union(&voters_after) {
            if *voter == self.id || self.is_active(*voter) {
                reachable.insert(*voter);
            }
        }

        // While the change is in progress, every decision needs a majority of the old voters and a
        // majority of the new ones.
        let joint_voters = Voters { incoming: voters_after, outgoing: voters_before };
        if joint_voters.has_quorum(&reachable) {
            return Ok(());
        }

        // The message contains only the numbers of the new voters.
        let new_voters = joint_voters.incoming;
        let have = new_voters.intersection(&reachable).count();
        let needed = new_voters.len() / 2 + 1;
        Err(format!("it would lose the quorum: {have} of {needed} needed voters can be reached"))
    }

    /// Returns the reachability of all other members. Empty if this node is not the leader.
    #[must_use]
    pub fn reached(&self) -> BTreeMap<RaftId, MemberActivity> {
        // Only the leader receives responses from all members.
        let mut reachability = BTreeMap::new();
        if !self.is_leader() {
            return reachability;
        }

        for id in self.members.keys().copied().filter(|id| *id != self.id) {
            // A member that is caught up could become a voter, so this uses the same check.
            let is_caught_up = self.check_promotion(id).is_ok();
            let is_active = self.is_active(id);
            reachability.insert(id, MemberActivity { is_active, is_caught_up });
        }
        reachability
    }

    /// Returns true if this node is the leader and has applied an entry of its own term.
    ///
    /// It has then applied all earlier changes too. Before that, it may not know a recently added
    /// member.
    #[must_use]
    pub fn has_applied_own_term(&self) -> bool {
        let raft = &self.raw_node.raft;
        self.is_leader() && raft.raft_log.term(self.applied).is_ok_and(|term| term == raft.term)
    }

    /// Returns true if this leader has recently received a message from the member, or has just added it.
    fn is_active(&self, id: RaftId) -> bool {
        self.raw_node.raft.prs().get(id.0).is_some_and(|progress| progress.recent_active)
    }

    /// Returns true during the joint phase of a membership change, in which decisions need a
    /// majority of the old and of the new voters.
    pub(super) fn is_joint(&self) -> bool {
        !self.raw_node.store().conf().voters_outgoing.is_empty()
    }

    /// Ends the joint phase of a membership change, in which the old and the new voters decide
    /// together. Does nothing if this node is not the leader.
    pub(super) fn end_joint_phase(&mut self) {
        // Normally, raft-rs does this itself. But a new leader may find a phase that the previous
        // leader has not ended.
        if self.is_leader() && self.is_joint() && !self.raw_node.raft.has_pending_conf() {
            // If raft-rs rejects the proposal, the node tries again at the next tick.
            let _ = self.raw_node.propose_conf_change(Vec::new(), ConfChangeV2::default());
        }
    }

    /// Updates the list of members after a membership change was applied.
    pub(super) fn update_members(&mut self, change: &ConfChangeV2) {
        // raft-rs stores only the ids of the members. Their names and addresses are in the context.
        for member in decode_members(&change.context) {
            let is_new = self.members.insert(member.id, member).is_none();
            if is_new {
                self.members_changed_at = self.applied;
            }
            // Do not send the last snapshot any more: it lacks the new member, which rejects it.
            self.raw_node.mut_store().set_sendable_snapshot(None);
        }

        let remaining = member_ids(self.raw_node.store().conf());
        for (id, _) in self.members.extract_if(.., |id, _| !remaining.contains(id)) {
            self.members_changed_at = self.applied;
            self.is_removed |= id == self.id;
        }

        // While the voters are being changed, the old ones still vote, and one of them can become
        // leader. If this node is no voter after the change, it steps down.
        if self.is_leader() && !self.voters().contains(self.id) {
            let term = self.raw_node.raft.term;
            self.raw_node.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Handles the report of another member that this node is not a member.
    ///
    /// `index` is the last log index that the other member had applied.
    pub(super) fn process_not_member(&mut self, index: u64) {
        // A member that is behind may not know yet that this node was added.
        if index >= self.applied {
            self.is_removed = true;
        }
    }
}

impl MemberChange {
    /// Returns the id of the member that changes.
    #[must_use]
    pub const fn id(&self) -> RaftId {
        match self {
            Self::AddLearner(member) | Self::Move(member) => member.id,
            Self::Promote(id) | Self::Demote(id) | Self::Remove(id) => *id,
        }
    }
}

/// Converts a membership change to the form of raft-rs. `voters` are the present voters.
fn to_conf_change(changes: &[MemberChange], voters: &BTreeSet<RaftId>) -> ConfChangeV2 {
    let mut single_changes = Vec::new();
    for change in changes {
        let change_type = match change {
            MemberChange::AddLearner(_) | MemberChange::Demote(_) => ConfChangeType::AddLearnerNode,
            MemberChange::Promote(_) => ConfChangeType::AddNode,
            MemberChange::Remove(_) => ConfChangeType::RemoveNode,
            // To update a name or address, the member is added again in its current role.
            MemberChange::Move(member) if voters.contains(&member.id) => ConfChangeType::AddNode,
            MemberChange::Move(_) => ConfChangeType::AddLearnerNode,
        };
        let node_id = change.id().0;
        single_changes.push(ConfChangeSingle {
            change_type,
            node_id,
            ..ConfChangeSingle::default()
        });
    }
    ConfChangeV2 {
        transition: ConfChangeTransition::Auto,
        changes: single_changes.into(),
        context: encode_members(changes),
        ..ConfChangeV2::default()
    }
}

/// Encodes the names and addresses of all added and updated members.
fn encode_members(changes: &[MemberChange]) -> Bytes {
    // raft-rs knows members only by their ids. The log entry of a membership change therefore also
    // contains the names and addresses of the members. Those of a member that is promoted, demoted
    // or removed are already known.
    let mut members = Vec::new();
    for change in changes {
        if let MemberChange::AddLearner(member) | MemberChange::Move(member) = change {
            members.push(member);
        }
    }
    let mut writer = Writer::new();
    writer.count(members.len());
    for member in members {
        write_member(&mut writer, member);
    }
    writer.finish()
}

/// Decodes the members from the context of a membership change. The change that ends a joint phase
/// has an empty context.
fn decode_members(context: &[u8]) -> Vec<Member> {
    let mut reader = Reader::new(Bytes::copy_from_slice(context));
    let count = reader.count(MEMBER_BYTES_MIN, "the number of members").unwrap_or(0);
    (0..count).map_while(|_| read_member(&mut reader).ok()).collect()
}
