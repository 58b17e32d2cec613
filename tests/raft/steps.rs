//! Tests that each rule of the abstract model of Raft rejects a wrong step.
//!
//! Each test takes allowed steps in a cluster of the voters 1, 2 and 3, and tries wrong ones on the
//! way. `cargo sim` checks the opposite: that the model allows all steps of real nodes.

use std::collections::BTreeSet;

use plimsoll::raft::steps::{Action, Change, Configuration, EntryId, RaftSpec, Saved, Step};
use plimsoll::raft::{RaftId, RequestId};

/// Last entry of the cluster's first snapshot.
const FIRST: EntryId = entry(1, 1);
const READ: RequestId = RequestId(7);

#[derive(Default)]
struct Cluster(RaftSpec);

impl Cluster {
    fn started() -> Self {
        let mut cluster = Self::default();
        for node in 1..=4 {
            cluster.take(node, [start(saved(1, None, &[]))]);
        }
        cluster
    }

    /// Node 1 leads in term 2 with the vote of node 2. Only the leader has entry 2, on its disk.
    fn with_leader() -> Self {
        let mut cluster = Self::started();
        cluster.take(1, [Action::Campaign { term: 2 }, vote_from(2), Action::Lead]);
        cluster.take(2, [Action::EnterTerm { term: 2 }, vote(1, FIRST)]);
        cluster.append(2);
        cluster
    }

    /// Like `with_leader`, but node 2 also has entry 2, and the leader has committed it.
    fn with_commit() -> Self {
        let mut cluster = Self::with_leader();
        cluster.replicate(2, 2);
        cluster.take(1, [commit(2)]);
        cluster
    }

    /// Like `with_commit`, but the leader has applied entry 2, which replaces voter 2 by node 4.
    fn joint() -> Self {
        let mut cluster = Self::with_commit();
        let write = Action::Write(Saved { commit: 2, ..saved(2, Some(1), &[]) });
        cluster.take(1, [write, Action::Sync, change(2, &REPLACE_2_BY_4)]);
        cluster
    }

    /// The leader appends and syncs the entry at an index.
    fn append(&mut self, index: u64) {
        let (previous, last) = (leader_entry(index - 1), leader_entry(index));
        let write = Action::Write(saved(2, Some(1), &[last]));
        self.take(1, [Action::Append { previous, last }, write, Action::Sync]);
    }

    /// A follower in term 2 syncs the leader's log up to an index, and the leader learns of it.
    fn replicate(&mut self, node: u64, index: u64) {
        let entries: Vec<_> = (2..=index).map(leader_entry).collect();
        let write = Action::Write(saved(2, (node == 2).then_some(1), &entries));
        self.take(node, [accept(2, FIRST, &entries), write, Action::Sync, acknowledge(2, index)]);
        self.take(1, [acknowledged(node, index)]);
    }

    #[track_caller]
    fn take(&mut self, node: u64, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            let step = Step { node: RaftId(node), action };
            assert_eq!(self.0.take(&step), Ok(()), "{step}");
        }
    }

    /// Asserts that a step is forbidden, by a rule whose text contains `words`.
    #[track_caller]
    fn forbids(&self, node: u64, action: Action, words: &str) {
        let step = Step { node: RaftId(node), action };
        let result = self.0.clone().take(&step);
        assert!(result.as_ref().is_err_and(|rule| rule.contains(words)), "{step}: {result:?}");
    }
}

#[test]
fn node_votes_once_in_a_term_for_an_up_to_date_log() {
    let mut cluster = Cluster::with_commit();
    cluster.forbids(2, vote(3, entry(2, 2)), "votes once");
    cluster.forbids(2, Action::EnterTerm { term: 1 }, "term only grows");
    cluster.take(2, [Action::EnterTerm { term: 3 }]);
    cluster.forbids(2, vote(3, entry(9, 1)), "up to date");
    cluster.forbids(2, vote(3, entry(1, 2)), "up to date");
    cluster.forbids(2, Action::Vote { candidate: Some(RaftId(3)), last: None }, "on request");
    cluster.take(2, [vote(3, entry(2, 2))]);
}

#[test]
fn term_and_vote_are_durable_before_they_are_sent() {
    let mut cluster = Cluster::started();
    let request = |last| Action::RequestVote { to: RaftId(2), term: 2, last };
    let heartbeat = Action::Send { to: RaftId(2), term: 2, kind: "heartbeat" };
    cluster.take(1, [Action::Campaign { term: 2 }]);
    cluster.forbids(1, Action::Sync, "follows a write");
    cluster.forbids(1, Action::Write(saved(2, None, &[])), "has in memory");
    cluster.forbids(1, Action::Write(saved(2, Some(1), &[entry(2, 2)])), "has in memory");
    cluster.take(1, [Action::Write(saved(2, Some(1), &[]))]);
    cluster.forbids(1, request(FIRST), "vote is durable");
    cluster.forbids(1, heartbeat.clone(), "term is durable");
    cluster.take(1, [Action::Sync, request(FIRST), heartbeat]);
    cluster.forbids(1, request(entry(5, 1)), "reports the last entry");
    cluster.forbids(1, Action::GrantVote { to: RaftId(3), term: 2 }, "vote is durable");
}

#[test]
fn leader_needs_the_votes_of_a_majority_of_voters() {
    let mut cluster = Cluster::started();
    cluster.forbids(4, Action::Campaign { term: 2 }, "only a voter");
    cluster.forbids(1, Action::Lead, "votes of a majority");
    cluster.take(1, [Action::Campaign { term: 2 }, vote_from(4)]);
    cluster.forbids(1, Action::Lead, "votes of a majority");
    cluster.take(1, [vote_from(3), Action::Lead]);
}

#[test]
fn leader_appends_and_sends_only_its_own_log() {
    let mut cluster = Cluster::with_leader();
    let append = |previous, last| Action::Append { previous, last };
    cluster.forbids(2, append(FIRST, entry(2, 2)), "only a leader creates");
    cluster.forbids(1, append(FIRST, entry(3, 2)), "only appends");
    cluster.forbids(1, append(entry(2, 2), entry(3, 1)), "only appends");

    let send = |entry, commit| {
        let entries = vec![entry];
        Action::SendEntries { to: RaftId(3), term: 2, previous: FIRST, entries, commit }
    };
    cluster.take(1, [send(entry(2, 2), 1)]);
    cluster.forbids(1, send(entry(2, 2), 2), "announces only");
    cluster.forbids(1, send(entry(3, 2), 1), "consecutive");
    cluster.forbids(1, send(entry(2, 1), 1), "its own log");
    cluster.replicate(2, 2);
    cluster.forbids(2, send(entry(2, 2), 1), "only a leader sends");
}

#[test]
fn follower_accepts_only_entries_that_continue_its_log() {
    let mut cluster = Cluster::with_commit();
    cluster.forbids(2, accept(1, FIRST, &[entry(2, 1)]), "leader of its term");
    cluster.forbids(1, accept(2, entry(2, 2), &[entry(3, 2)]), "only a follower");
    cluster.forbids(2, accept(2, entry(2, 1), &[entry(3, 2)]), "continue its log");
    cluster.forbids(2, accept(2, entry(2, 2), &[entry(4, 2)]), "no gaps");
    cluster.take(2, [accept(2, entry(2, 2), &[entry(3, 2)]), commit(2)]);
    cluster.forbids(2, accept(2, FIRST, &[entry(2, 2)]), "removes only");
    cluster.take(2, [Action::EnterTerm { term: 3 }]);
    cluster.forbids(2, accept(3, FIRST, &[entry(2, 3)]), "never replaced");
    cluster.take(2, [accept(3, entry(2, 2), &[entry(3, 3)])]);
}

#[test]
fn acknowledgement_covers_only_durable_entries() {
    let mut cluster = Cluster::with_commit();
    let write = Action::Write(saved(2, Some(1), &[entry(3, 2)]));
    cluster.take(2, [accept(2, entry(2, 2), &[entry(3, 2)]), write]);
    cluster.forbids(2, acknowledge(2, 3), "durable entries");
    cluster.take(2, [Action::EnterTerm { term: 3 }]);
    cluster.forbids(2, acknowledge(2, 3), "durable entries");
    cluster.take(2, [Action::Sync, acknowledge(2, 3)]);
}

#[test]
fn leader_commits_only_an_entry_of_its_term_on_a_majority() {
    let mut cluster = Cluster::with_leader();
    cluster.forbids(1, commit(2), "a leader commits only");
    // Node 3 lacks the entry that it acknowledges, and node 4 is not a voter.
    cluster.take(1, [acknowledged(3, 2)]);
    cluster.take(4, [Action::EnterTerm { term: 2 }]);
    cluster.replicate(4, 2);
    cluster.forbids(1, commit(2), "a leader commits only");

    // A majority has the entry, but the leader is in a later term now.
    cluster.replicate(2, 2);
    cluster.take(1, [Action::Campaign { term: 3 }, vote_from(2), Action::Lead, acknowledged(2, 2)]);
    cluster.forbids(1, commit(2), "a leader commits only");
}

#[test]
fn follower_commits_only_what_a_leader_has_committed() {
    let mut cluster = Cluster::with_leader();
    cluster.replicate(2, 2);
    cluster.forbids(2, commit(2), "a leader commits them first");
    cluster.take(1, [commit(2)]);
    cluster.take(2, [commit(2)]);
    cluster.forbids(2, commit(1), "only grows");
    cluster.take(3, [accept(1, FIRST, &[entry(2, 1)])]);
    cluster.forbids(3, commit(2), "the same entries");
}

#[test]
fn node_applies_committed_entries_in_order() {
    let mut cluster = Cluster::with_commit();
    cluster.forbids(2, apply(2), "only committed");
    cluster.forbids(1, apply(3), "in order");
    cluster.take(1, [apply(2)]);
    cluster.forbids(1, apply(2), "in order");
}

#[test]
fn snapshot_is_committed_and_durable_before_it_is_installed() {
    let mut cluster = Cluster::with_commit();
    let snapshot = entry(2, 2);
    cluster.forbids(2, Action::Restore { snapshot }, "lacks its last entry");
    cluster.forbids(2, Action::Install { index: 2 }, "has accepted");
    cluster.forbids(3, Action::Restore { snapshot: entry(3, 2) }, "only committed");
    let write = Action::Write(Saved { snapshot: Some(snapshot), ..saved(2, None, &[]) });
    cluster.take(3, [Action::EnterTerm { term: 2 }, Action::Restore { snapshot }, write]);
    cluster.forbids(3, Action::Install { index: 2 }, "made durable");
    cluster.take(3, [Action::Sync, Action::Install { index: 2 }]);
}

#[test]
fn configuration_follows_the_applied_entries() {
    Cluster::with_commit().forbids(1, change(2, &REPLACE_2_BY_4), "writes its commit index");

    let mut cluster = Cluster::joint();
    let left_early = Configuration { voters: ids(&[1, 3, 4]), ..Configuration::default() };
    let joint = Configuration { outgoing: ids(&[1, 2, 3]), ..left_early.clone() };
    cluster.forbids(1, Action::Configure(left_early), "as the applied entries say");
    cluster.forbids(2, Action::Configure(joint.clone()), "as the applied entries say");
    cluster.take(1, [Action::Configure(joint)]);

    cluster.take(2, [commit(2), Action::Write(Saved { commit: 2, ..saved(2, Some(1), &[]) })]);
    cluster.forbids(2, apply(2), "same membership changes");
    cluster.forbids(2, change(2, &[Change::Learner(RaftId(4))]), "same membership changes");
    cluster.forbids(2, change(2, &[]), "joint configuration ends once");
}

#[test]
fn joint_configuration_needs_both_majorities() {
    // Node 2 is only an old voter, and node 4 only a new one.
    for (one, other) in [(2, 4), (4, 2)] {
        let mut cluster = Cluster::joint();
        cluster.take(4, [Action::EnterTerm { term: 2 }]);
        cluster.append(3);
        cluster.replicate(one, 3);
        cluster.forbids(1, commit(3), "a leader commits only");
        cluster.replicate(other, 3);
        cluster.take(1, [commit(3), Action::Campaign { term: 3 }, vote_from(one)]);
        cluster.forbids(1, Action::Lead, "votes of a majority");
        cluster.take(1, [vote_from(other), Action::Lead]);
    }
}

#[test]
fn read_sees_the_entries_that_were_committed_at_its_start() {
    let mut cluster = Cluster::with_commit();
    let answer = |index| Action::AnswerRead { request: READ, index };
    cluster.take(2, [Action::StartRead { request: READ }]);
    cluster.forbids(2, answer(1), "before the read began");
    cluster.forbids(2, answer(2), "only applied");
    cluster.take(2, [commit(2), apply(2), answer(2)]);
    cluster.take(2, [Action::StartRead { request: READ }, Action::Fail { request: READ }]);
    cluster.forbids(2, answer(2), "waiting read");
}

#[test]
fn restart_loses_only_what_was_not_durable() {
    let mut cluster = Cluster::with_commit();
    let log = [entry(2, 2), entry(3, 2)];
    let (durable, written) = (&log[..1], &log[..]);
    cluster.forbids(2, start(saved(1, None, durable)), "durable term");
    cluster.forbids(2, start(saved(2, None, durable)), "durable term");
    cluster.forbids(2, start(saved(2, Some(1), &[])), "durable entries");
    cluster.forbids(2, start(saved(2, Some(1), written)), "has written");
    Cluster::joint().forbids(1, start(saved(2, Some(1), durable)), "commit index");

    cluster.take(2, [accept(2, FIRST, written), Action::Write(saved(2, Some(1), &log[1..]))]);
    Cluster(cluster.0.clone()).take(2, [start(saved(2, Some(1), durable))]);
    cluster.take(2, [start(saved(2, Some(1), written))]);
}

const REPLACE_2_BY_4: [Change; 2] = [Change::Remove(RaftId(2)), Change::Voter(RaftId(4))];

const fn entry(index: u64, term: u64) -> EntryId {
    EntryId { index, term }
}

/// Returns an entry of the log of the leader of term 2.
const fn leader_entry(index: u64) -> EntryId {
    if index == FIRST.index { FIRST } else { entry(index, 2) }
}

fn ids(nodes: &[u64]) -> BTreeSet<RaftId> {
    nodes.iter().copied().map(RaftId).collect()
}

fn saved(term: u64, vote: Option<u64>, entries: &[EntryId]) -> Saved {
    Saved { term, vote: vote.map(RaftId), commit: 1, snapshot: None, entries: entries.to_vec() }
}

fn start(saved: Saved) -> Action {
    Action::Start { recovered: Saved { snapshot: Some(FIRST), ..saved }, voters: ids(&[1, 2, 3]) }
}

const fn vote(candidate: u64, last: EntryId) -> Action {
    Action::Vote { candidate: Some(RaftId(candidate)), last: Some(last) }
}

const fn vote_from(node: u64) -> Action {
    Action::ReceiveVote { from: RaftId(node) }
}

fn accept(term: u64, previous: EntryId, entries: &[EntryId]) -> Action {
    Action::Accept { term, previous, entries: entries.to_vec(), last: *entries.last().unwrap() }
}

const fn acknowledge(term: u64, index: u64) -> Action {
    Action::Acknowledge { to: RaftId(1), term, index }
}

const fn acknowledged(node: u64, index: u64) -> Action {
    Action::ReceiveAcknowledgement { from: RaftId(node), index }
}

const fn commit(index: u64) -> Action {
    Action::Commit { index }
}

const fn apply(index: u64) -> Action {
    Action::Apply { entry: leader_entry(index), changes: None }
}

fn change(index: u64, changes: &[Change]) -> Action {
    Action::Apply { entry: leader_entry(index), changes: Some(changes.to_vec()) }
}
