//! Decides when a replica that started without its data has *joined*, and may serve clients.
//!
//! Usually, the replica joins by copying the data of one member that has joined. If no member has joined,
//! as in a new cluster, the replica copies the data of all other members, in two rounds. If none of them has
//! joined in either round, no member has more data, and the replica joins with what it has received.
//!
//! Two rounds are necessary because members respond at different times: a member may join after its
//! first response. If none has joined by its second response, and none has lost its data in between, then no
//! member had joined at the end of the first round. The last member of that round needs no second response.

use imbl::{OrdMap, OrdSet};

use super::ReplicaState;
use crate::crdt::message::ReplicaReport;
use crate::crdt::stamp::{Author, Incarnation, MemberId};

/// Members that have responded that they are still waiting for the cluster's data.
///
/// A starting replica asks all members in two rounds. If all are waiting in both rounds, the whole cluster
/// is starting, and no member has more data to wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::crdt) struct UnjoinedMembers {
    /// Members that have responded at least once, each with its incarnation number, to detect data loss.
    first_round: OrdMap<MemberId, Incarnation>,
    /// Members that have responded after every other member had responded at least once.
    second_round: OrdSet<MemberId>,
}

impl UnjoinedMembers {
    fn add_to_first_round(&mut self, member: MemberId, incarnation: Incarnation) {
        let previous_incarnation = self.first_round.insert(member, incarnation);

        // If the member is new, or has restarted without its data, the second round starts again.
        if previous_incarnation != Some(incarnation) {
            self.second_round = OrdSet::new();
        }
    }
}

impl ReplicaState {
    /// Marks this replica as joined if it has enough data. Called after it has copied another replica's data.
    pub(super) fn try_to_join(&mut self, server_report: &ReplicaReport) {
        if !server_report.has_joined {
            self.record_unjoined_member(server_report.from);
        }
        if self.may_join(server_report) {
            self.has_joined = true;
            self.unjoined_members = UnjoinedMembers::default();
        }
    }

    /// Returns true if this replica has enough data to join the cluster.
    fn may_join(&self, server_report: &ReplicaReport) -> bool {
        // A joined server has the cluster's data. If no member has joined, there is no more data to get.
        server_report.has_joined || self.are_all_others_confirmed_unjoined()
    }

    fn are_all_others_confirmed_unjoined(&self) -> bool {
        self.other_members().all(|member| self.unjoined_members.second_round.contains(&member))
    }

    /// Records a member's response that it, too, is still waiting for the cluster's data.
    fn record_unjoined_member(&mut self, Author { member, incarnation }: Author) {
        // To learn that no member has joined the cluster yet, this replica asks all members in two
        // rounds. One round is not enough, because a member may join right after it has responded.
        self.unjoined_members.add_to_first_round(member, incarnation);

        // The response that completes the first round already counts for the second round.
        if self.is_first_round_complete() {
            self.unjoined_members.second_round.insert(member);
        }
    }

    fn is_first_round_complete(&self) -> bool {
        self.other_members().all(|member| self.unjoined_members.first_round.contains_key(&member))
    }

    /// Returns the members whose data this replica must still copy after its start.
    pub fn members_to_ask(&self) -> impl Iterator<Item = MemberId> {
        // A joined replica asks each member once. Before joining, it asks in two rounds.
        let finished_members = if self.has_joined {
            &self.exchanged_with
        } else {
            &self.unjoined_members.second_round
        };
        self.other_members().filter(|member| !finished_members.contains(member))
    }

    /// Returns true if this replica has copied the missing entries from every other member.
    pub fn has_exchanged_with_all(&self) -> bool {
        self.other_members().all(|member| self.exchanged_with.contains(&member))
    }
}
