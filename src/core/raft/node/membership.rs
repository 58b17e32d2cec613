//! Membership changes, replicated through the log with joint consensus.
//!
//! The leader proposes one change at a time. It rejects a change that could lose the quorum: the
//! voters that responded recently must be a majority of both the old and the new configuration. A
//! new member starts as a learner and is promoted after it has caught up with the log. A voter can
//! become a learner again. A change of name or address does not affect votes. The leader never
//! removes or demotes itself: it transfers leadership first. Nor does it remove a member while its
//! driver objects, because that member may hold data which is not in the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

use super::Node;
use super::apply::encode_origin;
use super::raft_rs::member_ids;
use super::writes::ProposedEntry;
use crate::core::raft::message::ForwardRejection;
use crate::core::raft::request::{MemberChange, RequestOrigin};
use crate::core::raft::state::{MEMBER_BYTES_MIN, read_member, write_member};
use crate::core::raft::{Member, Now, RaftId};
use crate::core::types::codec::{Reader, Writer};
use crate::core::types::limits::{RAFT_MEMBERS_MAX, RAFT_PROMOTION_LAG_MAX, exceeds};

/// Leader's view of another member: whether it responds and keeps up with the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberActivity {
    /// True if the member responded within the last election timeout or was added recently.
    pub is_active: bool,
    /// True if the member responds and has nearly the whole log, so that it may become a voter.
    pub is_caught_up: bool,
}

/// The removals that the leader holds back for its driver.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeldRemovals {
    /// Answer to the removal of each member that has to stay for now. The driver sets it.
    pub objections: BTreeMap<RaftId, ForwardRejection>,
    /// Members whose removal has met an objection. The driver takes them.
    pub wanted: BTreeSet<RaftId>,
}

impl HeldRemovals {
    fn check(&mut self, changes: &[MemberChange]) -> Result<(), ForwardRejection> {
        let mut result = Ok(());
        for change in changes {
            if let MemberChange::Remove(id) = change
                && let Some(objection) = self.objections.get(id)
            {
                self.wanted.insert(*id);
                result = Err(objection.clone());
            }
        }
        result
    }
}

impl Node {
    /// Proposes a membership change.
    pub(super) fn propose_membership_change(
        &mut self,
        origin: RequestOrigin,
        changes: &[MemberChange],
        now: Now,
    ) -> Result<ProposedEntry, ForwardRejection> {
        if !self.is_leader() {
            return Err(ForwardRejection::NotLeader(self.leader_id()));
        }
        // Raft allows only one membership change at a time.
        if self.has_unapplied_membership_change() || self.is_in_joint_consensus() {
            return Err(ForwardRejection::Busy);
        }
        self.check_changes(changes).map_err(ForwardRejection::Refused)?;
        match self.check_reachability(changes) {
            Ok(()) => {}
            Err(_) if self.awaits_responses() => return Err(ForwardRejection::Busy),
            Err(reason) => return Err(ForwardRejection::Refused(reason)),
        }

        // The leader does not remove or demote itself, but transfers leadership first. `Busy` makes
        // the sender retry the request, which then goes to the new leader.
        let removes_leader = changes.contains(&MemberChange::Remove(self.id));
        let demotes_leader = changes.contains(&MemberChange::Demote(self.id));
        if removes_leader || demotes_leader {
            // A successor with a wrong clock would hand leadership back at once, so it comes last.
            let mut successors = self.current_voters();
            successors.retain(|id| *id != self.id && self.is_recently_active(*id));
            if !successors.iter().all(|id| self.has_wrong_clock(*id, now)) {
                successors.retain(|id| !self.has_wrong_clock(*id, now));
            }
            self.transfer_leadership_to_most_up_to_date(successors);
            return Err(ForwardRejection::Busy);
        }

        // This comes last, so that the driver prepares only removals that Raft would carry out.
        self.removals.check(changes)?;

        let change = to_conf_change(changes, &self.current_voters());
        self.raw_node
            .propose_conf_change(encode_origin(origin), change)
            .map_err(|_| ForwardRejection::Busy)?;
        Ok(ProposedEntry { index: self.last_log_index(), term: self.term() })
    }

    /// Checks whether a membership change is allowed. The error contains the reason if it is not.
    fn check_changes(&self, changes: &[MemberChange]) -> Result<(), String> {
        if changes.is_empty() {
            return Err("there is nothing to change".to_owned());
        }
        let mut changed_members = BTreeSet::new();
        for change in changes {
            let id = change.id();
            let is_duplicate = !changed_members.insert(id);
            if is_duplicate {
                return Err(format!("{id} is changed twice"));
            }
            self.check_single_change(change)?;
        }
        if self.peak_member_count_during(changes) > RAFT_MEMBERS_MAX {
            return Err(format!("a cluster has at most {RAFT_MEMBERS_MAX} members"));
        }
        if self.voters_after(changes).is_empty() {
            return Err("a cluster needs a voter".to_owned());
        }
        Ok(())
    }

    /// Checks that the learners to promote and a quorum of voters are reachable.
    fn check_reachability(&self, changes: &[MemberChange]) -> Result<(), String> {
        for change in changes {
            if let MemberChange::Promote(id) = change {
                self.check_promotion(*id)?;
            }
        }
        self.check_quorum(self.current_voters(), self.voters_after(changes))
    }

    fn peak_member_count_during(&self, changes: &[MemberChange]) -> usize {
        // Raft changes the voters in two phases. In the first phase, both the old and the new
        // voters are members, and we count the members in that phase.
        let voters = self.voters();
        let mut count = self.members.len();
        for change in changes {
            match change {
                // Every new member starts as a learner. Learners don't vote, so they join and leave
                // in the first phase.
                MemberChange::AddLearner(_) => count += 1,
                MemberChange::Remove(id) if !voters.contains(*id) => count -= 1,
                // A removed voter still counts, because it keeps voting until the second phase.
                MemberChange::Remove(_) => {}
                // These changes neither add nor remove a member.
                MemberChange::Promote(_) | MemberChange::Demote(_) | MemberChange::Move(_) => {}
            }
        }
        count
    }

    fn voters_after(&self, changes: &[MemberChange]) -> BTreeSet<RaftId> {
        let mut voters = self.current_voters();
        for change in changes {
            match change {
                MemberChange::Promote(id) => {
                    voters.insert(*id);
                }
                MemberChange::Remove(id) | MemberChange::Demote(id) => {
                    voters.remove(id);
                }
                MemberChange::AddLearner(_) | MemberChange::Move(_) => {}
            }
        }
        voters
    }

    /// Checks whether a single change, such as adding or promoting a member, is allowed. Ignores
    /// the other changes in the same request.
    fn check_single_change(&self, change: &MemberChange) -> Result<(), String> {
        let id = change.id();
        let is_member = self.is_member(id);
        let is_voter = self.current_voters().contains(&id);

        // We check changes as the leader, which is a voter. So if there is only one voter, it's us.
        let is_only_voter = id == self.id && self.is_sole_voter();
        let only_voter_error = || format!("{id} is the only voter: promote another one first");

        match change {
            MemberChange::AddLearner(_) if is_member => Err(format!("{id} is a member already")),
            MemberChange::AddLearner(_) => Ok(()),

            MemberChange::Promote(_) if is_voter => Err(format!("{id} is a voter already")),
            MemberChange::Promote(_) if !is_member => {
                Err(format!("{id} is not a member: add it as a learner first"))
            }
            MemberChange::Promote(_) => Ok(()),

            MemberChange::Demote(_) if !is_voter => Err(format!("{id} is not a voter")),
            MemberChange::Demote(_) if is_only_voter => Err(only_voter_error()),
            MemberChange::Demote(_) => Ok(()),

            MemberChange::Remove(_) if !is_member => Err(format!("{id} is not a member")),
            MemberChange::Remove(_) if is_only_voter => Err(only_voter_error()),
            MemberChange::Remove(_) => Ok(()),

            // `Move` gives a member a new address or name.
            MemberChange::Move(_) if !is_member => Err(format!("{id} is not a member")),
            MemberChange::Move(_) => Ok(()),
        }
    }

    /// Checks whether a learner may become a voter. It must respond and have nearly the whole log.
    fn check_promotion(&self, id: RaftId) -> Result<(), String> {
        // raft-rs marks new members as active at once, so also require a replicated entry.
        let last_replicated_index =
            self.replication_progress(id).map_or(0, |progress| progress.matched);
        if !self.is_recently_active(id) || last_replicated_index == 0 {
            return Err(format!("{id} can't be reached"));
        }

        // A voter that is far behind could stall writes until it has caught up.
        let missing_entries = self.commit().saturating_sub(last_replicated_index);
        if exceeds!(missing_entries, RAFT_PROMOTION_LAG_MAX) {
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
        // While the change is in progress, every decision needs a majority of the new voters and a
        // majority of the old voters.
        let is_reachable = |voter: &&RaftId| **voter == self.id || self.is_recently_active(**voter);
        for voters in [voters_after, voters_before] {
            let reachable_count = voters.iter().filter(is_reachable).count();
            let quorum_size = voters.len() / 2 + 1;
            if reachable_count < quorum_size {
                return Err(format!(
                    "it would lose the quorum: {reachable_count} of {quorum_size} needed voters \
                     can be reached"
                ));
            }
        }
        Ok(())
    }

    /// Returns the leader's view of which other members respond and keep up with the log.
    ///
    /// The map is empty if this node is not the leader.
    #[must_use]
    pub fn member_activity(&self) -> BTreeMap<RaftId, MemberActivity> {
        // Only the leader receives responses from all members.
        let mut activity = BTreeMap::new();
        if !self.is_leader() {
            return activity;
        }

        for id in self.members.keys().copied().filter(|id| *id != self.id) {
            let is_active = self.is_recently_active(id);
            // A member is caught up if it could be promoted to voter.
            let is_caught_up = self.check_promotion(id).is_ok();
            activity.insert(id, MemberActivity { is_active, is_caught_up });
        }
        activity
    }

    /// Returns true if a member has told this leader that it has the last addition or removal.
    #[cfg(feature = "node")]
    pub(crate) fn has_confirmed_members(&self, id: RaftId) -> bool {
        self.replication_progress(id).is_some_and(|it| it.matched >= self.members_changed_at)
    }

    /// Returns the last log index that each other member has confirmed to this leader.
    #[cfg(feature = "node")]
    pub(crate) fn confirmed_indexes(&self) -> BTreeMap<RaftId, u64> {
        let others = self.members.keys().filter(|id| **id != self.id);
        others.filter_map(|id| Some((*id, self.replication_progress(*id)?.matched))).collect()
    }

    /// Returns true if another node has connected since this node started.
    #[cfg(feature = "node")]
    pub(crate) fn has_met(&self, id: RaftId) -> bool {
        self.known_formats.contains_key(&id)
    }

    /// Returns true if this node is the leader, and has applied a log entry that it appended after
    /// its election.
    ///
    /// Only then is the leader sure to have applied all membership changes of earlier leaders.
    #[must_use]
    pub fn has_applied_own_term(&self) -> bool {
        self.is_leader() && self.term_at(self.applied_index) == Some(self.term())
    }

    /// Finishes a membership change that the previous leader has only half completed.
    ///
    /// Halfway through a change, the old and the new voters decide together (*joint consensus*). If
    /// the leader stays the same, raft-rs ends this phase automatically.
    pub(super) fn leave_joint_consensus(&mut self) {
        if self.is_leader()
            && self.is_in_joint_consensus()
            && !self.has_unapplied_membership_change()
        {
            // An empty change ends joint consensus. If the proposal fails, the next tick retries.
            let empty_change = ConfChangeV2::default();
            let _ = self.raw_node.propose_conf_change(Vec::new(), empty_change);
        }
    }

    /// Updates the list of members after a membership change was applied.
    pub(super) fn update_members(&mut self, change: &ConfChangeV2) {
        // raft-rs tracks only the ids of the members. Their names and addresses travel in the
        // change's context, a field that raft-rs leaves to the application.
        for member in decode_members(&change.context) {
            self.add_or_update_member(member);
        }
        self.forget_removed_members();

        // A leader that is no longer a voter steps down.
        if self.is_leader() && !self.voters().contains(self.id) {
            let term = self.term();
            let unknown_leader = raft::INVALID_ID;
            self.raw_node.raft.become_follower(term, unknown_leader);
        }
    }

    fn add_or_update_member(&mut self, member: Member) {
        let is_new = self.members.insert(member.id, member).is_none();
        if is_new {
            self.members_changed_at = self.applied_index;
        }

        // In our last snapshot, this member is missing or outdated. A member rejects a snapshot
        // that does not list it, so we stop sending that snapshot to followers.
        self.raw_node.mut_store().clear_sendable_snapshot();
    }

    fn forget_removed_members(&mut self) {
        // Keep only the members that are still in the Raft configuration, as voters or learners.
        let remaining_ids = member_ids(self.configuration());
        let was_member = self.members.contains_key(&self.id);
        let count_before = self.members.len();
        self.members.retain(|id, _| remaining_ids.contains(id));

        // Record the log index of the removal, and whether we were removed ourselves.
        if self.members.len() < count_before {
            self.members_changed_at = self.applied_index;
        }
        if was_member && !remaining_ids.contains(&self.id) {
            self.is_removed = true;
        }
    }

    /// Handles a peer's notice that this node was removed from the cluster.
    pub(super) fn process_removal_notice(&mut self, sender_applied_index: u64) {
        // Ignore a sender that lags behind: it may not know yet that this node was added.
        if sender_applied_index >= self.applied_index {
            self.is_removed = true;
        }
    }
}

impl MemberChange {
    /// Returns the id of the member that this change adds, removes, promotes, demotes or updates.
    #[must_use]
    pub const fn id(&self) -> RaftId {
        match self {
            Self::AddLearner(member) | Self::Move(member) => member.id,
            Self::Promote(id) | Self::Demote(id) | Self::Remove(id) => *id,
        }
    }
}

/// Converts membership changes to the type that raft-rs uses. `voters` are the current voters.
fn to_conf_change(changes: &[MemberChange], voters: &BTreeSet<RaftId>) -> ConfChangeV2 {
    // In raft-rs, "adding" a node sets its role, even if the node is a member already.
    let make_voter = ConfChangeType::AddNode;
    let make_learner = ConfChangeType::AddLearnerNode;

    let mut single_changes = Vec::new();
    for change in changes {
        let change_type = match change {
            MemberChange::AddLearner(_) | MemberChange::Demote(_) => make_learner,
            MemberChange::Promote(_) => make_voter,
            MemberChange::Remove(_) => ConfChangeType::RemoveNode,
            // `Move` updates a name or address, so the member keeps its role.
            MemberChange::Move(member) if voters.contains(&member.id) => make_voter,
            MemberChange::Move(_) => make_learner,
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
    // Collect the members that are added, or that move to a new name or address.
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

/// Decodes the names and addresses that [`encode_members`] wrote. Empty input contains no members.
fn decode_members(encoded: &[u8]) -> Vec<Member> {
    let mut reader = Reader::new(Bytes::copy_from_slice(encoded));
    let count = reader.count(MEMBER_BYTES_MIN, "the number of members").unwrap_or(0);
    (0..count).map_while(|_| read_member(&mut reader).ok()).collect()
}
