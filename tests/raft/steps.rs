//! Tests that each rule of `RaftSpec` rejects a wrong step.
//!
//! Each test takes legal steps in a small cluster, and tries wrong ones on the way. The simulators
//! check the opposite: that the rules allow all steps of real nodes.

mod cluster;

use cluster::{Cluster, FIRST, acknowledge, apply, change, commit, entry, ids, send, start, vote};
use plimsoll::raft::steps::{Action, Change, Configuration, Content, EntryId, Event, Saved};
use plimsoll::raft::{RaftId, RequestId};

const READ: RequestId = RequestId(7);
const START_READ: Action = Action::StartRead { request: READ };
const REPLACE_2_BY_4: [Change; 2] = [Change::Remove(RaftId(2)), Change::Voter(RaftId(4))];

#[test]
fn node_votes_once_in_a_term_for_an_up_to_date_log() {
    let mut cluster = Cluster::with_commit();
    cluster.forbids(2, vote(3, entry(2, 2)), "votes once");
    cluster.forbids(2, Action::EnterTerm { term: 1 }, "term only grows");
    cluster.enter(2, 3);
    cluster.forbids(2, vote(3, entry(9, 1)), "up to date");
    cluster.forbids(2, vote(3, entry(1, 2)), "up to date");
    cluster.forbids(2, Action::Vote { candidate: Some(RaftId(3)), last: None }, "on request");
    cluster.forbids(2, vote(1, entry(2, 2)), "on request");
    cluster.campaign(1, 3);
    cluster.forbids(2, vote(1, entry(3, 2)), "on request");
    cluster.take(2, [vote(1, entry(2, 2))]);
}

#[test]
fn term_and_vote_are_durable_before_they_are_sent() {
    let mut cluster = Cluster::started();
    let request = |last| Action::RequestVote { to: RaftId(2), term: 2, last };
    cluster.take(1, [Action::Campaign { term: 2 }]);
    let written = cluster.hard_state(1, &[]);
    cluster.forbids(1, Action::Sync, "follows a write");
    cluster.forbids(1, Action::Write(Saved { vote: None, ..written.clone() }), "has in memory");
    cluster.forbids(1, Action::Write(cluster.hard_state(1, &[entry(2, 2)])), "has in memory");
    cluster.take(1, [Action::Write(written)]);
    cluster.forbids(1, request(FIRST), "vote is durable");
    cluster.forbids(1, send(2, 2, "vote-response"), "term is durable");
    cluster.take(1, [Action::Sync, request(FIRST), send(2, 2, "vote-response")]);
    cluster.forbids(1, request(entry(5, 1)), "reports the last entry");
    cluster.forbids(1, Action::GrantVote { to: RaftId(3), term: 2 }, "vote is durable");
}

#[test]
fn node_sends_only_the_requests_and_votes_of_its_past_terms() {
    let request = |term, last| Action::RequestVote { to: RaftId(3), term, last };
    let grant = |to, term| Action::GrantVote { to: RaftId(to), term };
    let mut cluster = Cluster::with_leader();
    cluster.campaign(1, 4);
    cluster.campaign(2, 4);
    cluster.take(1, [request(2, FIRST)]);
    cluster.take(2, [grant(1, 2)]);
    cluster.forbids(1, request(2, entry(2, 2)), "reports the last entry");
    cluster.forbids(2, request(2, FIRST), "term of its campaign");
    cluster.forbids(2, grant(3, 2), "has cast");
    cluster.forbids(2, send(1, 3, "vote-response"), "term that its sender has had");

    // A crash loses the messages that have waited.
    cluster.take(2, [start(cluster.memory(2))]);
    cluster.forbids(2, grant(1, 2), "has cast");
    cluster.forbids(2, request(4, FIRST), "term of its campaign");
}

#[test]
fn leader_needs_the_votes_of_a_majority_of_voters() {
    let mut cluster = Cluster::started();
    cluster.forbids(4, Action::Campaign { term: 2 }, "only a voter");
    cluster.forbids(1, Action::Lead, "votes of a majority");
    cluster.campaign(1, 2);
    cluster.forbids(1, Action::ReceiveVote { from: RaftId(3) }, "was sent");
    cluster.collect_vote(1, 4);
    cluster.forbids(1, Action::Lead, "votes of a majority");
    cluster.collect_vote(1, 3);
    cluster.take(1, [Action::Lead]);
}

#[test]
fn candidate_counts_its_own_vote_only_once_it_is_durable() {
    let mut cluster = Cluster::started();
    cluster.take(1, [Action::Campaign { term: 2 }]);
    cluster.take(2, [Action::EnterTerm { term: 2 }, vote(1, FIRST)]);
    cluster.save(2, &[]);
    cluster.take(2, [Action::GrantVote { to: RaftId(1), term: 2 }]);
    cluster.take(1, [Action::ReceiveVote { from: RaftId(2) }]);
    cluster.forbids(1, Action::Lead, "votes of a majority");
    cluster.save(1, &[]);
    cluster.take(1, [Action::Lead]);

    // The leader need not have an entry of its own before it sends.
    let entries = Vec::new();
    cluster.take(
        1,
        [Action::SendEntries { to: RaftId(2), term: 2, previous: FIRST, entries, commit: 1 }],
    );
}

#[test]
fn sole_voter_leads_a_term_again_only_if_a_crash_has_undone_it() {
    let first = Saved { term: 1, commit: 1, snapshot: Some(FIRST), ..Saved::default() };
    let start_alone = Action::Start { recovered: first, voters: ids(&[1]) };
    let mut cluster = Cluster::default();
    for _ in 0..2 {
        cluster.take(1, [start_alone.clone(), Action::Campaign { term: 2 }, Action::Lead]);
    }
    cluster.save(1, &[]);
    cluster.forbids(1, start_alone, "durable term");
}

#[test]
fn leader_appends_and_sends_only_its_own_log() {
    let mut cluster = Cluster::with_leader();
    let append = |previous, last| Action::Append { previous, last };
    cluster.forbids(2, append(FIRST, entry(2, 2)), "only a leader creates");
    cluster.forbids(1, append(FIRST, entry(3, 2)), "only appends");
    cluster.forbids(1, append(entry(2, 2), entry(3, 1)), "only appends");

    cluster.take(1, [send_entry(entry(2, 2), 1)]);
    cluster.forbids(1, send_entry(entry(2, 2), 2), "announces only");
    cluster.forbids(1, send_entry(entry(3, 2), 1), "consecutive");
    cluster.forbids(1, send_entry(entry(2, 1), 1), "its own log");
    cluster.replicate(1, 2);
    cluster.forbids(2, send_entry(entry(2, 2), 1), "only a leader sends");
    for kind in ["heartbeat", "snapshot", "read-index-response", "timeout-now"] {
        cluster.take(1, [send(3, 2, kind)]);
        cluster.forbids(2, send(3, 2, kind), "only a leader sends");
    }
    cluster.forbids(2, send(3, 2, "heartbeat-response"), "confirms only");
}

#[test]
fn former_leader_sends_only_what_it_had_as_the_leader() {
    let mut cluster = Cluster::with_leader();
    cluster.replicate(1, 2);
    cluster.elect(2, 3, 3);
    cluster.append(2);
    cluster.replicate(2, 3);
    cluster.take(2, [commit(3)]);
    cluster.replicate(2, 1);

    cluster.take(1, [send_entry(entry(2, 2), 1)]);
    cluster.forbids(1, send_entry(entry(2, 2), 2), "announces only");
    cluster.forbids(1, send_entry(entry(2, 3), 1), "its own log");
    cluster.forbids(2, send_entry(entry(2, 2), 1), "only a leader sends");
    cluster.take(1, [start(cluster.memory(1))]);
    cluster.forbids(1, send_entry(entry(2, 2), 1), "only a leader sends");
}

#[test]
fn follower_accepts_only_entries_that_continue_its_log() {
    let mut cluster = Cluster::with_commit();
    cluster.forbids(2, accept(1, FIRST, entry(2, 1)), "leader of its term");
    cluster.forbids(1, accept(2, entry(2, 2), entry(3, 2)), "only a follower");
    cluster.forbids(2, accept(2, entry(2, 1), entry(3, 2)), "continue its log");
    cluster.forbids(2, accept(2, entry(2, 2), entry(4, 2)), "no gaps");
    cluster.forbids(2, accept(2, entry(2, 2), entry(3, 2)), "was sent");
    cluster.append(1);
    cluster.forbids_by_messages(2, accept(2, entry(2, 2), entry(3, 2)), "was sent");
    cluster.replicate(1, 2);
    cluster.forbids(2, accept(2, FIRST, entry(2, 2)), "removes only");
    cluster.enter(2, 3);
    cluster.forbids(2, accept(3, FIRST, entry(2, 3)), "never replaced");
}

#[test]
fn acknowledgement_covers_only_durable_entries() {
    let mut cluster = Cluster::with_commit();
    cluster.append(1);
    let new_entries = cluster.send_log(1, 2);
    cluster.forbids(2, acknowledge(1, 2, 3), "durable entries");

    // A later term on the disk does not excuse entries that the node still has.
    cluster.enter(2, 3);
    cluster.forbids(2, acknowledge(1, 2, 3), "durable entries");
    cluster.save(2, &[]);
    cluster.forbids(2, acknowledge(1, 2, 3), "durable entries");
    cluster.save(2, &new_entries);
    cluster.take(2, [acknowledge(1, 2, 3)]);
}

#[test]
fn acknowledgement_may_outlive_entries_that_a_later_leader_has_replaced() {
    let mut cluster = Cluster::with_leader();
    cluster.elect(3, 2, 3);
    cluster.append(3);
    cluster.send_log(1, 4);
    let new_entries = cluster.send_log(3, 4);
    cluster.save(4, &new_entries);
    cluster.take(4, [acknowledge(1, 2, 2)]);
    cluster.forbids(4, acknowledge(1, 2, 3), "entries of its leader");
}

#[test]
fn acknowledgement_covers_only_entries_of_the_leader() {
    let mut cluster = Cluster::with_leader();
    cluster.elect(2, 3, 3);
    cluster.append(2);
    cluster.enter(1, 3);
    cluster.save(1, &[]);
    cluster.forbids(1, acknowledge(2, 3, 2), "entries of its leader");
    cluster.forbids(2, Action::ReceiveAcknowledgement { from: RaftId(1), index: 2 }, "was sent");
    cluster.replicate(2, 1);
    cluster.forbids(1, acknowledge(3, 3, 2), "entries of its leader");
}

#[test]
fn leader_commits_only_an_entry_of_its_term_on_a_majority() {
    let mut cluster = Cluster::with_leader();
    cluster.forbids(1, commit(2), "a leader commits only");
    // Node 4 is not a voter.
    cluster.replicate(1, 4);
    cluster.forbids(1, commit(2), "a leader commits only");

    // A majority has acknowledged the entry, but the leader is in a later term now.
    cluster.elect(1, 2, 3);
    cluster.append(1);
    let new_entries = cluster.send_log(1, 2);
    cluster.save(2, &new_entries);
    cluster.take(2, [acknowledge(1, 3, 2)]);
    cluster.take(1, [Action::ReceiveAcknowledgement { from: RaftId(2), index: 2 }]);
    cluster.forbids(1, commit(2), "a leader commits only");
}

#[test]
fn follower_commits_only_what_a_leader_has_committed() {
    let mut cluster = Cluster::with_leader();
    cluster.replicate(1, 2);
    cluster.forbids(2, commit(2), "a leader commits them first");
    cluster.take(1, [commit(2)]);
    cluster.forbids(3, commit(2), "the same entries");
    cluster.replicate(1, 2);
    cluster.forbids(2, commit(1), "only grows");
}

#[test]
fn follower_commits_only_what_a_message_has_told_it() {
    let committed = entry(2, 2);
    let told = [
        Content::Entries { previous: committed, last: committed, commit: 2 },
        Content::Snapshot { last: committed },
        Content::Heartbeat { commit: 2, context: None },
        Content::Committed { entry: committed },
    ];
    for content in told {
        let mut cluster = Cluster::with_commit();
        cluster.forbids_by_messages(2, commit(2), "a message has told it");
        cluster.forbids_event(&Event::Received(cluster.message(1, 2, content)), "was sent");
        cluster.deliver(1, 2, content);
        cluster.take(2, [commit(2)]);
    }

    // These messages don't show that the follower's entry 2 is the committed one.
    let mut cluster = Cluster::with_commit();
    cluster.deliver(1, 2, Content::Entries { previous: FIRST, last: FIRST, commit: 2 });
    cluster.forbids_by_messages(2, commit(2), "a message has told it");
    cluster.enter(2, 3);
    cluster.deliver(1, 2, Content::Heartbeat { commit: 2, context: None });
    cluster.forbids_by_messages(2, commit(2), "a message has told it");
}

#[test]
fn message_announces_only_commits_that_its_receiver_may_take() {
    let mut cluster = Cluster::with_commit();
    let heartbeat = |commit| Content::Heartbeat { commit, context: None };
    cluster.forbids_message(1, 3, heartbeat(2), "its receiver has acknowledged");
    cluster.forbids_message(2, 3, heartbeat(0), "only a leader sends");
    cluster.forbids_message(2, 3, Content::Committed { entry: entry(2, 2) }, "announces only");
    cluster.forbids_message(1, 3, Content::Committed { entry: entry(2, 1) }, "announces only");
    cluster.append(1);
    cluster.replicate(1, 2);
    cluster.forbids_message(1, 2, heartbeat(3), "announces only");
    cluster.forbids_message(1, 3, Content::Snapshot { last: entry(3, 2) }, "announces only");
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
    cluster.forbids(3, Action::Restore { snapshot }, "leader of its term");
    cluster.enter(3, 2);
    cluster.forbids_by_messages(3, Action::Restore { snapshot }, "was sent");
    cluster.deliver(1, 3, Content::Snapshot { last: snapshot });
    cluster.take(3, [Action::Restore { snapshot }]);
    cluster.take(3, [Action::Write(cluster.memory(3))]);
    cluster.forbids(3, Action::Install { index: 2 }, "made durable");
    cluster.take(3, [Action::Sync, Action::Install { index: 2 }]);
}

#[test]
fn node_never_has_the_entries_of_a_snapshot_that_it_has_accepted() {
    let mut cluster = Cluster::with_commit();
    cluster.append(1);
    cluster.replicate(1, 2);
    cluster.take(1, [commit(3)]);
    cluster.enter(3, 2);
    cluster.deliver(1, 3, Content::Snapshot { last: entry(3, 2) });
    cluster.take(3, [Action::Restore { snapshot: entry(3, 2) }]);
    cluster.take(3, [Action::Write(cluster.memory(3)), Action::Sync]);
    cluster.forbids(3, apply(2), "in order");
    cluster.forbids(3, Action::Install { index: 2 }, "has accepted");
    cluster.take(3, [Action::Install { index: 3 }]);
    cluster.forbids(3, start(Saved { vote: None, ..cluster.memory(1) }), "has written");
}

#[test]
fn follower_takes_a_snapshot_only_in_the_term_of_its_sender() {
    let mut cluster = Cluster::with_commit();
    cluster.elect(1, 2, 3);
    cluster.take(1, [send(3, 3, "snapshot")]);
    for term in [2, 4] {
        cluster.enter(3, term);
        cluster.forbids(3, Action::Restore { snapshot: entry(2, 2) }, "leader of its term");
    }
}

#[test]
fn configuration_follows_the_applied_entries() {
    let mut cluster = Cluster::with_commit();
    cluster.forbids(1, change(2, &REPLACE_2_BY_4), "writes its commit index");
    cluster.change(1, 2, &REPLACE_2_BY_4);

    let left_early = Configuration { voters: ids(&[1, 3, 4]), ..Configuration::default() };
    let joint = Configuration { outgoing: ids(&[1, 2, 3]), ..left_early.clone() };
    cluster.forbids(1, Action::Configure(left_early), "as the applied entries say");
    cluster.forbids(2, Action::Configure(joint.clone()), "as the applied entries say");
    cluster.take(1, [Action::Configure(joint)]);

    cluster.replicate(1, 2);
    cluster.forbids(2, apply(2), "same membership changes");
    cluster.forbids(2, change(2, &[Change::Learner(RaftId(4))]), "same membership changes");
    cluster.forbids(2, change(2, &[]), "joint configuration ends once");
}

#[test]
fn joint_configuration_needs_both_majorities() {
    // Node 2 is only an old voter, and node 4 only a new one.
    for (one, other) in [(2, 4), (4, 2)] {
        let mut cluster = Cluster::with_commit();
        cluster.change(1, 2, &REPLACE_2_BY_4);
        cluster.append(1);
        cluster.replicate(1, one);
        cluster.forbids(1, commit(3), "a leader commits only");
        cluster.replicate(1, other);
        cluster.take(1, [commit(3)]);

        cluster.campaign(1, 3);
        cluster.collect_vote(1, one);
        cluster.forbids(1, Action::Lead, "votes of a majority");
        cluster.collect_vote(1, other);
        cluster.take(1, [Action::Lead]);
    }
}

#[test]
fn node_campaigns_only_after_it_has_applied_its_committed_changes() {
    let remove_3 = [Change::Remove(RaftId(3))];
    let campaign = Action::Campaign { term: 3 };
    let mut cluster = Cluster::with_commit();
    cluster.replicate(1, 2);

    // No step has shown yet that entry 2 is a change.
    let mut early = cluster.clone();
    early.take(2, [campaign.clone()]);
    early.save(1, &[]);
    early.forbids(1, change(2, &remove_3), "campaigns only after");

    cluster.change(1, 2, &remove_3);
    cluster.forbids(2, campaign.clone(), "campaigns only after");
    cluster.take(2, [start(cluster.memory(2))]);
    cluster.forbids(2, campaign.clone(), "campaigns only after");
    cluster.take(2, [commit(2), change(2, &remove_3), campaign]);
}

#[test]
fn candidate_lacks_at_most_one_change_of_its_log() {
    let mut cluster = Cluster::with_commit();
    cluster.change(1, 2, &[Change::Learner(RaftId(4))]);
    cluster.clone().take(2, [Action::Campaign { term: 3 }]);

    cluster.append(1);
    cluster.replicate(1, 3);
    cluster.take(1, [commit(3)]);
    cluster.change(1, 3, &[Change::Voter(RaftId(4))]);
    cluster.send_log(1, 2);
    cluster.forbids(2, Action::Campaign { term: 3 }, "campaigns only after");
}

#[test]
fn candidate_with_two_unapplied_changes_is_found_when_the_second_is_applied() {
    let mut cluster = Cluster::with_commit();
    cluster.change(1, 2, &[Change::Learner(RaftId(4))]);
    cluster.append(1);
    cluster.send_log(1, 2);
    cluster.take(2, [Action::Campaign { term: 3 }]);
    cluster.replicate(1, 3);
    cluster.take(1, [commit(3)]);
    cluster.save(1, &[]);
    cluster.forbids(1, change(3, &[Change::Voter(RaftId(4))]), "campaigns only after");
}

#[test]
fn leader_proposes_a_change_only_after_it_has_applied_the_one_before() {
    let mut cluster = Cluster::with_commit();
    cluster.append(1);
    cluster.change(1, 2, &[Change::Remove(RaftId(3))]);
    cluster.replicate(1, 2);
    cluster.take(1, [commit(3)]);
    cluster.save(1, &[]);
    cluster.forbids(1, change(3, &[Change::Remove(RaftId(2))]), "applied the one before");
}

#[test]
fn leader_that_has_applied_its_removal_creates_no_entries() {
    let mut cluster = Cluster::with_commit();
    let remove_all = [1, 2, 3].map(|id| Change::Remove(RaftId(id)));
    cluster.save(1, &[]);
    cluster.forbids(1, change(2, &remove_all), "leaves a voter");
    cluster.change(1, 2, &[Change::Remove(RaftId(1))]);
    cluster.forbids(1, Action::Append { previous: entry(2, 2), last: entry(3, 2) }, "only a voter");
}

#[test]
fn read_sees_the_entries_that_were_committed_at_its_start() {
    let mut cluster = Cluster::with_commit();
    cluster.take(2, [START_READ]);
    cluster.forbids(2, answer(1), "before the read began");
    cluster.forbids(2, answer(2), "only applied");
    cluster.take(2, [Action::Fail { request: READ }]);
    cluster.forbids(2, answer(2), "waiting read");
}

#[test]
fn leader_reads_only_after_a_majority_has_confirmed_a_newer_context() {
    let mut cluster = Cluster::with_commit();
    cluster.take(1, [apply(2)]);
    cluster.enter(4, 2);
    confirm(&mut cluster, 2, 10);
    cluster.take(1, [START_READ]);
    cluster.forbids_by_messages(1, answer(2), "a majority confirms");

    // The first context is older than the read, and node 4 is no voter.
    confirm(&mut cluster, 2, 10);
    confirm(&mut cluster, 4, 11);
    cluster.forbids_by_messages(1, answer(2), "a majority confirms");
    cluster.forbids_message(2, 1, Content::Confirmation { context: 11 }, "confirms only");
    confirm(&mut cluster, 2, 11);
    cluster.take(1, [answer(2)]);
}

#[test]
fn node_in_a_later_term_confirms_no_heartbeat() {
    let mut cluster = Cluster::with_commit();
    let confirmation = cluster.message(2, 1, Content::Confirmation { context: 10 });
    cluster.enter(2, 3);
    cluster.deliver(1, 2, Content::Heartbeat { commit: 0, context: Some(10) });
    cluster.forbids_event(&Event::Sent(confirmation), "confirms only");
}

#[test]
fn new_leader_gives_no_read_index_before_it_has_committed_in_its_term() {
    let mut cluster = Cluster::with_leader();
    cluster.deliver(2, 1, Content::ReadRequest { context: 10 });
    confirm(&mut cluster, 2, 11);
    let read_index = |index| Content::ReadIndex { context: 10, index };
    cluster.forbids_message(1, 2, read_index(1), "entry of the leader's term");
    cluster.forbids_message(1, 2, read_index(2), "announces only");
}

#[test]
fn follower_reads_only_with_the_index_for_a_newer_request() {
    let mut cluster = Cluster::with_commit();
    cluster.append(1);
    cluster.replicate(1, 2);
    cluster.take(1, [commit(3)]);
    cluster.deliver(2, 1, Content::ReadRequest { context: 10 });
    cluster.take(2, [apply(2), START_READ]);
    let read_index = |context, index| Content::ReadIndex { context, index };
    cluster.forbids_message(1, 2, read_index(10, 3), "a majority confirms");
    confirm(&mut cluster, 2, 11);
    cluster.forbids_message(1, 2, read_index(10, 2), "at least the leader's commit index");
    cluster.forbids_message(1, 2, read_index(12, 3), "at least the leader's commit index");

    // The response to the older request commits entry 3, but does not serve the read.
    cluster.deliver(1, 2, read_index(10, 3));
    cluster.take(2, [commit(3), apply(3)]);
    cluster.forbids_by_messages(2, answer(3), "not older than the read");

    cluster.deliver(2, 1, Content::ReadRequest { context: 12 });
    confirm(&mut cluster, 2, 13);
    cluster.deliver(1, 2, read_index(12, 3));
    cluster.take(2, [answer(3)]);
}

#[test]
fn write_neither_undoes_nor_invents_durable_state() {
    let mut cluster = Cluster::with_commit();
    let write = |saved| Action::Write(saved);
    cluster.forbids(2, write(Saved { entries: vec![], ..cluster.memory(2) }), "a write keeps");
    cluster.forbids(2, write(Saved { commit: 9, ..cluster.memory(2) }), "that it has reached");

    let mut early = cluster.clone();
    early.take(2, [write(Saved { commit: 2, ..cluster.memory(2) })]);
    early.forbids(2, Action::Sync, "that it has reached");
    early.forbids(2, start(Saved { commit: 2, ..cluster.memory(2) }), "commits that the node");

    cluster.save(1, &[]);
    cluster.forbids(1, write(Saved { commit: 1, ..cluster.memory(1) }), "a write keeps");
}

#[test]
fn restart_loses_only_what_was_not_durable() {
    let mut cluster = Cluster::with_commit();
    let durable = cluster.memory(2);
    cluster.forbids(2, start(Saved { term: 1, vote: None, ..durable.clone() }), "durable term");
    cluster.forbids(2, start(Saved { vote: None, ..durable.clone() }), "durable term");
    cluster.forbids(2, start(Saved { entries: vec![], ..durable.clone() }), "durable entries");

    // A write that repeats durable entries does not put them at risk.
    let mut repeating = cluster.clone();
    repeating.take(2, [Action::Write(cluster.hard_state(2, &durable.entries))]);
    repeating.forbids(2, start(Saved { entries: vec![], ..durable.clone() }), "durable entries");

    cluster.append(1);
    cluster.forbids(1, start(Saved { commit: 1, ..cluster.memory(1) }), "commit index");

    let new_entries = cluster.send_log(1, 2);
    cluster.forbids(2, start(cluster.memory(2)), "has written");
    cluster.take(2, [Action::Write(cluster.hard_state(2, &new_entries))]);
    cluster.clone().take(2, [start(durable)]);
    cluster.take(2, [start(cluster.memory(2))]);
}

#[test]
fn restart_finds_only_what_the_node_has_saved() {
    let mut cluster = Cluster::with_commit();
    let durable = cluster.memory(2);
    let with_snapshot =
        Saved { commit: 2, snapshot: Some(entry(2, 2)), entries: vec![], ..durable };
    cluster.forbids(2, start(Saved { term: 3, ..durable.clone() }), "a term and a vote");
    cluster.forbids(2, start(Saved { commit: 2, ..durable }), "commits that the node");
    cluster.forbids(2, start(with_snapshot.clone()), "commits that the node");
    cluster.forbids(3, start(Saved { vote: Some(RaftId(1)), ..cluster.memory(3) }), "a vote");
    cluster.forbids(3, start(with_snapshot.clone()), "has written");
    cluster.forbids(5, start(with_snapshot.clone()), "a new node");

    // A node may have saved a snapshot of the entries that it has applied.
    cluster.deliver(1, 2, Content::Heartbeat { commit: 2, context: None });
    cluster.take(2, [commit(2)]);
    let mut unapplied = cluster.clone();
    unapplied.save(2, &[]);
    unapplied.forbids(2, start(with_snapshot.clone()), "commits that the node");
    cluster.take(2, [apply(2)]);
    cluster.forbids(2, start(cluster.memory(2)), "commits that the node");
    cluster.take(2, [start(with_snapshot)]);
}

#[test]
fn restart_finds_no_entry_of_a_term_that_it_has_lost() {
    let mut cluster = Cluster::with_leader();
    let new_entries = cluster.send_log(1, 3);
    cluster.take(3, [Action::Write(cluster.hard_state(3, &new_entries))]);
    cluster.forbids(3, start(Saved { term: 1, ..cluster.memory(3) }), "later term");
}

/// Leader 1 sends a heartbeat with a context, and receives the response.
#[track_caller]
fn confirm(cluster: &mut Cluster, follower: u64, context: u64) {
    cluster.deliver(1, follower, Content::Heartbeat { commit: 0, context: Some(context) });
    cluster.deliver(follower, 1, Content::Confirmation { context });
}

/// Returns the action that sends node 3 one entry in term 2.
fn send_entry(entry: EntryId, commit: u64) -> Action {
    Action::SendEntries { to: RaftId(3), term: 2, previous: FIRST, entries: vec![entry], commit }
}

fn accept(term: u64, previous: EntryId, last: EntryId) -> Action {
    Action::Accept { term, previous, entries: vec![last], last }
}

const fn answer(index: u64) -> Action {
    Action::AnswerRead { request: READ, index }
}
