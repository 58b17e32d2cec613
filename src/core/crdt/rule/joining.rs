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
use crate::core::crdt::message::ReplicaReport;
use crate::core::crdt::stamp::{Author, Incarnation, MemberId};

/// Tracks which other members have not joined the cluster either, while this replica is joining.
///
/// The replica asks all members for their data in two rounds. If no member has joined in either
/// round, the whole cluster is starting, and the replica joins with the data that it has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::core::crdt) struct UnjoinedMembers {
    /// Members that have answered "not joined yet" at least once, with their incarnation numbers.
    ///
    /// If a member's number changes between two answers, the member has restarted without its data.
    first_round: OrdMap<MemberId, Incarnation>,
    /// Members that have answered "not joined yet" in the second round of asking.
    ///
    /// That round begins once every member has answered. It catches members that joined meanwhile.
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
    /// Lets this replica join the cluster and serve clients, if it now has the cluster's data.
    ///
    /// It is called each time the replica has copied the entries of a peer (the server).
    pub(super) fn try_to_join(&mut self, server_report: &ReplicaReport) {
        if !server_report.has_joined {
            self.record_unjoined_member(server_report.from);
        }
        if self.may_join(server_report) {
            self.has_joined = true;
            self.unjoined_members = UnjoinedMembers::default();
        }
    }

    /// Returns true if this replica has the cluster's data after copying from a peer, the server.
    fn may_join(&self, server_report: &ReplicaReport) -> bool {
        // If the server has joined the cluster, it had the data. If no member has joined, the whole
        // cluster is starting, and there is no more data to get.
        server_report.has_joined || self.are_all_others_confirmed_unjoined()
    }

    fn are_all_others_confirmed_unjoined(&self) -> bool {
        self.other_members().all(|member| self.unjoined_members.second_round.contains(&member))
    }

    /// Records that another member has answered that it has not joined the cluster yet.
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

    /// Returns the members that this replica must still ask for their data in order to catch up.
    pub fn members_to_ask(&self) -> impl Iterator<Item = MemberId> {
        // Once we've joined the cluster, we ask each member once. Until then, we ask in two rounds,
        // because a member may join right after its first response.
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
