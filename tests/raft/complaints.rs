//! Tests what a leader does when members complain that their long messages don't reach it.

use plimsoll::raft::{Body, MemberChange, Options, RaftId, Request};

use crate::helpers::Cluster;
use crate::helpers::faults::Pick;

/// Cluster of three voters and one learner.
struct Members {
    cluster: Cluster,
    leader: RaftId,
    followers: Vec<RaftId>,
    learner: RaftId,
}

impl Members {
    fn new() -> Self {
        let mut cluster = Cluster::new(4, Options::default());
        let leader = cluster.until_led(&[]);
        let mut followers: Vec<_> = (1..=4).map(RaftId).filter(|id| *id != leader).collect();
        let learner = followers.pop().unwrap();
        let mut members = Self { cluster, leader, followers, learner };
        members.change(MemberChange::Demote(learner));
        members
    }

    fn change(&mut self, change: MemberChange) {
        self.cluster.tick(3, None);
        let request = self.cluster.request(self.leader, Request::Change(vec![change]), 1_000);
        self.cluster.tick(3, None);
        self.cluster.response(self.leader, request).unwrap().result.unwrap();
    }

    /// Runs two election timeouts. Returns true if the last heartbeats ask to examine the paths.
    fn run_with_complaints_of(&mut self, complainers: &[RaftId]) -> bool {
        let mut asks_to_examine = false;
        for _ in 0..2 * self.cluster.options.election_ticks {
            self.cluster.tick_alone(self.leader, 1);
            let heartbeats = self.cluster.take(&Pick::kind("heartbeat"));
            for heartbeat in &heartbeats {
                let Body::Raft(message) = &heartbeat.body else { unreachable!() };
                asks_to_examine = message.reject;
            }
            self.cluster.hand_over(heartbeats);

            let mut responses = self.cluster.take(&Pick::kind("heartbeat-response"));
            for response in &mut responses {
                let Body::Raft(message) = &mut response.body else { unreachable!() };
                message.reject = complainers.contains(&response.from);
            }
            self.cluster.hand_over(responses);
            self.cluster.deliver();
        }
        asks_to_examine
    }
}

#[test]
fn leader_asks_all_to_examine_their_paths_while_a_learner_complains() {
    let mut members = Members::new();
    assert!(!members.run_with_complaints_of(&[]));
    assert!(members.run_with_complaints_of(&[members.learner]));
    assert!(!members.run_with_complaints_of(&[]));
}

#[test]
fn complaint_ends_with_the_removal_of_its_member() {
    let mut members = Members::new();
    assert!(members.run_with_complaints_of(&[members.learner]));
    members.cluster.crash(members.learner);
    members.change(MemberChange::Remove(members.learner));
    assert!(!members.run_with_complaints_of(&[]));
}

#[test]
fn leader_gives_way_only_if_a_majority_of_the_voters_complains() {
    let mut members = Members::new();
    members.run_with_complaints_of(&[members.learner, members.followers[0]]);
    assert_eq!(members.cluster.leader(), Some(members.leader));

    members.run_with_complaints_of(&members.followers.clone());
    assert_ne!(members.cluster.leader(), Some(members.leader));
}
