//! Tests of the membership rules: with fixed cases, with random clusters, and with deliberate bugs
//! that at least one case must detect.

mod cases;
mod cluster;
mod times;

use std::sync::Arc;

use proptest::prelude::*;

use super::rules::was_removed;
use super::{JoinRejection, JoinRequest, JoinResponse, MembershipController};
use crate::core::raft::MemberChange::{AddLearner, Demote, Remove};
use crate::core::raft::{
    ClusterId, DiskWrite, Identity, MemberChange, Node, Now, Options, RaftId, Request, RequestId,
    Role, first_snapshot,
};
use crate::core::storage::Recovered;
use crate::core::types::clock::{ManualClock, UnixMillis};
use crate::core::types::limits::RAFT_MEMBERS_MAX;
use crate::network::node::metadata::NodeMetadata;
use crate::network::node::options::NodeOptions;
use cases::{Case, all_cases};
use cluster::{Cluster, FAILURE_TIMEOUT_MS, member, namesake};
use times::{MonitorCase, monitor_cases};

/// Returns a message for each case in which the rules or the monitor give a wrong result.
fn failed_cases() -> Vec<String> {
    let mut failed = Vec::new();
    for Case { description, cluster, expected } in all_cases() {
        let changes = cluster.next_changes();
        if changes != expected {
            failed.push(format!("{description}: {changes:?} instead of {expected:?}"));
        }
    }
    for MonitorCase { description, unreachable_ms, expected } in monitor_cases() {
        if unreachable_ms != expected {
            failed.push(format!("{description}: {unreachable_ms:?} instead of {expected:?}"));
        }
    }

    // The arguments are the last applied log indexes of the node and of the leader.
    if was_removed(0, 9) {
        failed.push("a new node counts as removed".to_owned());
    }
    if !was_removed(9, 9) {
        failed.push("a removed node counts as new".to_owned());
    }
    if was_removed(10, 9) {
        failed.push("a node that is ahead of the leader counts as removed".to_owned());
    }
    failed
}

#[test]
fn leader_changes_membership_as_the_tables_specify() {
    assert_eq!(failed_cases(), Vec::<String>::new());
}

#[cfg(deliberate_bugs)]
#[test]
fn every_mutant_of_the_rules_is_caught() {
    use crate::mutant;
    for name in mutant::MEMBERS {
        mutant::set(Some(name));
        let failed = failed_cases();
        mutant::set(None);
        println!("{name}: {failed:?}");
        assert!(!failed.is_empty(), "not caught: {name}");
    }
    assert_eq!(failed_cases(), Vec::<String>::new());
}

#[test]
fn leader_reports_what_blocks_a_membership_change() {
    let healthy = || Cluster::new(&["a", "b", "c"], &["a"]);
    assert_eq!(healthy().status_message(), "");

    // An unreachable voter is demoted after the failure timeout, if a majority still responds.
    let unreachable_voter = "n3 is unreachable and loses its vote in 10 s";
    let four_voters = || Cluster::new(&["a"; 4], &[]);
    assert_eq!(four_voters().unreachable_for(3, 590_500).status_message(), unreachable_voter);
    assert_eq!(
        healthy().lagging(4).unreachable_for(3, FAILURE_TIMEOUT_MS).status_message(),
        "n3 is unreachable and keeps its vote until a standby can take it"
    );
    let replaced = healthy().with_request(namesake(9, 3), "").with_learner(9).ineligible(9);
    assert_eq!(replaced.unreachable_for(3, 590_500).status_message(), unreachable_voter);
    let minority = four_voters().unreachable_for(2, FAILURE_TIMEOUT_MS).unreachable_for(3, 4_000);
    assert_eq!(
        minority.status_message(),
        "n2 is unreachable and keeps its vote, because too few other voters respond"
    );

    // An unreachable standby only matters once an operator should remove it.
    let failing_standby = healthy().unreachable_for(4, FAILURE_TIMEOUT_MS - 1);
    assert_eq!(failing_standby.status_message(), "");
    assert_eq!(
        healthy().unreachable_for(4, FAILURE_TIMEOUT_MS).status_message(),
        "n4 has been unreachable for too long, and CRDT stores keep deleted keys until it is back; \
         remove it if it will not return"
    );
    assert_eq!(
        healthy().with_limits(4, 4).lagging(4).status_message(),
        "n4 must catch up with the log before it can vote"
    );

    // Nodes cannot join while the cluster is full, or if their name is taken.
    let full = || healthy().with_limits(3, 1).with_request(member(9), "");
    let no_room = "nodes waiting to join: 1; standby limit reached";
    assert_eq!(full().status_message(), no_room);
    let blocked = full().unreachable_for(4, 4_000).status_message();
    assert!(blocked.contains("places: n4;") && blocked.contains("member remove"), "{blocked}");
    let both = four_voters().with_limits(4, 0).with_request(member(9), "");
    let both = both.unreachable_for(3, 590_500).status_message();
    assert!(both.starts_with(&format!("{unreachable_voter}; nodes waiting to join: 1")), "{both}");
    assert_eq!(
        healthy().with_request(namesake(9, 3), "").status_message(),
        "`cluster.name`: the nodes at host:9 and host:3 are both named n3; rename one of them"
    );
}

#[test]
fn full_cluster_reports_an_unreachable_member_to_remove() {
    let standby_domains = vec![""; RAFT_MEMBERS_MAX - 1];
    let full = || {
        let cluster = Cluster::new(&[""], &standby_domains).with_limits(1, 4);
        cluster.unreachable_for(64, FAILURE_TIMEOUT_MS)
    };

    let with_new_node = full().with_request(member(99), "");
    assert_eq!(with_new_node.next_changes(), vec![]);
    let message = with_new_node.status_message();
    assert!(message.starts_with("n64 has been unreachable"), "{message}");
    let limit = "nodes waiting to join: 1; limit of 64 members reached";
    assert!(message.ends_with(limit), "{message}");

    // A node with the name of the unreachable member can still replace it.
    let replacement = namesake(99, 64);
    let with_replacement = full().with_request(replacement.clone(), "");
    let expected = vec![Remove(RaftId(64)), AddLearner(replacement)];
    assert_eq!(with_replacement.next_changes(), expected);
}

/// Returns the controller of node 1, which has no network.
fn new_controller() -> MembershipController {
    let options = NodeOptions::alone("n1", Arc::new(ManualClock::new(UnixMillis(0))));
    MembershipController::new(&options, member(1), None)
}

#[test]
fn repeated_name_rejections_mean_that_the_member_is_alive() {
    let mut membership = new_controller();
    // Returns whether the rejection is new, and whether the node must no longer replace a member.
    let mut reject_at = |second: u64| {
        let now = Now { monotonic_ms: second * 1_000, wall: UnixMillis(0) };
        let reason = JoinRejection::NameTaken("host:3".into());
        let is_new = !membership.was_recently_rejected(&reason, now);
        membership.record_rejection(reason, now);
        (is_new, !membership.join_attempts.may_replace_member)
    };
    assert_eq!(reject_at(0), (true, false));

    // There was no rejection for a while, so the other member was unreachable in the meantime. The
    // time counts from the beginning again.
    assert_eq!(reject_at(20), (true, false));
    for second in 21..50 {
        assert_eq!(reject_at(second), (false, false));
    }
    assert_eq!(reject_at(50), (false, true));
    assert_eq!(reject_at(90), (true, true), "the node never forgets that the member was alive");
}

#[test]
fn name_conflict_is_reported_once() {
    let mut membership = new_controller();
    let mut report = |nodes: &[u64]| {
        let conflicts = nodes.iter().map(|node| (RaftId(*node), format!("conflict of {node}")));
        membership.next_unreported_conflict(conflicts.collect()).unwrap_or_default()
    };
    assert_eq!(report(&[7, 8]), "conflict of 7");
    assert_eq!(report(&[7, 8]), "conflict of 8");
    assert_eq!(report(&[7, 8]), "");

    // The conflict of node 7 ends and comes back.
    assert_eq!(report(&[8]), "");
    assert_eq!(report(&[7, 8]), "conflict of 7");
}

/// Properties of a node in a random cluster.
#[derive(Debug)]
struct RandomNode {
    domain: &'static str,
    priority: i64,
    is_eligible: bool,
    is_reachable: bool,
}

fn any_node() -> impl Strategy<Value = RandomNode> {
    let domain = (0..4_usize).prop_map(|index| ["", "a", "b", "c"][index]);
    let (is_eligible, is_reachable) = (prop::bool::weighted(0.8), prop::bool::weighted(0.75));
    let properties = (domain, 0..3_i64, is_eligible, is_reachable);
    properties.prop_map(|(domain, priority, is_eligible, is_reachable)| RandomNode {
        domain,
        priority,
        is_eligible,
        is_reachable,
    })
}

fn any_cluster() -> impl Strategy<Value = Cluster> {
    let voters = prop::collection::vec(any_node(), 1..6);
    let standbys = prop::collection::vec(any_node(), 0..5);
    // A node that asks to join may have the name of a member, or of another such node.
    let new_nodes = prop::collection::vec((any_node(), 1..12_u64), 0..4);
    let (max_voters, max_standbys) = (1..6_usize, 0..4_usize);
    (voters, standbys, new_nodes, max_voters, max_standbys).prop_map(
        |(voters, standbys, new_nodes, max_voters, max_standbys)| {
            let cluster = random_cluster(&voters, &standbys, &new_nodes);
            cluster.with_limits(max_voters, max_standbys)
        },
    )
}

/// Creates a cluster from random nodes. Each new node asks to join with the name of node `n`, where
/// `n` is the second value of the pair.
fn random_cluster(
    voters: &[RandomNode],
    standbys: &[RandomNode],
    new_nodes: &[(RandomNode, u64)],
) -> Cluster {
    let domains = |nodes: &[RandomNode]| nodes.iter().map(|node| node.domain).collect::<Vec<_>>();
    let mut cluster = Cluster::new(&domains(voters), &domains(standbys));
    let last_member = cluster.members.len() as u64;
    for (number, (node, name)) in (last_member + 1..).zip(new_nodes) {
        cluster = cluster.with_request(namesake(number, *name), node.domain);
    }

    let new_nodes = new_nodes.iter().map(|(node, _)| node);
    for (number, node) in (1..).zip(voters.iter().chain(standbys).chain(new_nodes)) {
        cluster = cluster.with_priority(number, node.priority);
        if !node.is_eligible {
            cluster = cluster.ineligible(number);
        }
        // The leader and the nodes that ask to join are always reachable.
        let is_follower = number > 1 && number <= last_member;
        if is_follower && !node.is_reachable {
            cluster = cluster.unreachable_for(number, FAILURE_TIMEOUT_MS + number);
        }
    }
    cluster
}

/// Applies the changes that the leader proposes until it stops, and checks each of them.
fn apply_all_changes(mut cluster: Cluster) -> Result<Cluster, TestCaseError> {
    const CHANGES_MAX: usize = 50;
    for _ in 0..=CHANGES_MAX {
        let changes = cluster.next_changes();
        if changes.is_empty() {
            return Ok(cluster);
        }
        let before = cluster.clone();
        cluster.apply(&changes);
        check_change(&before, &changes, &cluster)?;
    }
    Err(TestCaseError::fail(format!("the leader proposes changes forever: {cluster:?}")))
}

fn check_change(
    before: &Cluster,
    changes: &[MemberChange],
    after: &Cluster,
) -> Result<(), TestCaseError> {
    prop_assert!(after.voters.contains(&after.leader), "{changes:?}");
    if before.voters != after.voters {
        prop_assert!(before.has_responding_majority(), "{changes:?}");
        prop_assert!(after.has_responding_majority(), "{changes:?}");
    }

    // A healthy voter loses its vote only if the voters then cover more failure domains.
    for change in changes {
        let Demote(id) = change else { continue };
        let is_eligible = before.nodes[id].metadata.is_eligible;
        if is_eligible && !before.is_unreachable(*id) {
            let (domains_before, domains_after) = (before.voter_domains(), after.voter_domains());
            prop_assert!(domains_after.len() > domains_before.len(), "{changes:?}");
        }
    }
    Ok(())
}

/// Checks the cluster after the last change. `first` is its state before all changes.
fn check_last_state(first: &Cluster, last: &Cluster) -> Result<(), TestCaseError> {
    let max_voters = last.config.max_voters;
    prop_assert!(last.voters.len() <= max_voters.max(first.voters.len()));

    // A member is removed only if it was unreachable and another node has taken over its name.
    for (id, member) in &first.members {
        let namesakes = last.members.values().filter(|other| other.name == member.name);
        prop_assert_eq!(namesakes.count(), 1, "members named {}: {:?}", member.name, last);
        if !last.members.contains_key(id) {
            prop_assert!(first.is_unreachable(*id), "a reachable member was removed: {last:?}");
        }
    }

    let mut ready_standbys = last.learners.clone();
    ready_standbys.retain(|id| last.nodes[id].metadata.is_eligible && !last.is_unreachable(*id));
    prop_assert!(last.voters.len() >= max_voters || ready_standbys.is_empty(), "{last:?}");
    if last.voters.iter().any(|id| last.is_unreachable(*id)) {
        prop_assert!(
            last.voters.len() <= 3 && ready_standbys.is_empty(),
            "it still votes: {last:?}"
        );
    }

    // If a standby could add a failure domain, there is no voter that could be demoted for it.
    let voter_domains = last.voter_domains();
    let adds_domain = |id: &RaftId| {
        let domain = last.failure_domain(*id);
        domain.is_some_and(|domain| !voter_domains.contains(domain))
    };
    if ready_standbys.iter().any(adds_domain) {
        let followers = last.voters.iter().filter(|id| **id != last.leader);
        for domain in followers.filter_map(|id| last.failure_domain(*id)) {
            let domains = last.voters.iter().filter_map(|id| last.failure_domain(*id));
            let voters = domains.filter(|other| *other == domain).count();
            prop_assert_eq!(voters, 1, "voters in {}: {:?}", domain, last);
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn membership_changes_converge_and_keep_a_reachable_majority(cluster in any_cluster()) {
        if !cluster.has_responding_majority() {
            let changes = cluster.next_changes();
            let has_demotion = changes.iter().any(|change| matches!(change, Demote(_)));
            prop_assert!(!has_demotion, "{changes:?}");
            return Ok(());
        }
        let last = apply_all_changes(cluster.clone())?;
        check_last_state(&cluster, &last)?;
    }
}

/// Makes all disk writes of a node durable, and returns them.
fn persist(node: &mut Node, now: Now) -> Vec<DiskWrite> {
    let mut persisted = Vec::new();
    while let Some(persist) = node.poll_disk_write() {
        node.handle_persisted(persist.number, now);
        persisted.push(persist);
    }
    persisted
}

/// Starts a node, and lets time pass until it has won an election.
///
/// The node has not applied its log yet, because the first log entry of its term is not durable.
fn start_leader(identity: &Identity, recovered: Recovered, now: &mut Now) -> Node {
    let node = Node::new(identity, Options::default(), recovered, 1, *now);
    let mut node = node.expect("the recovered state is valid");
    while node.role() != Role::Leader {
        now.monotonic_ms += 100;
        node.handle_tick(*now);
        if node.role() != Role::Leader {
            persist(&mut node, *now);
        }
    }
    node
}

#[test]
fn leader_sends_no_removal_notice_before_it_applies_its_log() {
    let mut now = Now { monotonic_ms: 0, wall: UnixMillis(0) };
    let (own, cluster) = (member(1), ClusterId(7));
    let identity = Identity { cluster: Some(cluster), ..Identity::new(own.id) };
    let snapshot = Some(first_snapshot(cluster, 1, UnixMillis(0), std::slice::from_ref(&own)));
    let mut recovered = Recovered { snapshot, ..Recovered::default() };

    // The leader adds node 9 to the log, and stops before the entry is committed.
    let mut node = start_leader(&identity, recovered.clone(), &mut now);
    let mut persisted = persist(&mut node, now);
    let change = Request::Change(vec![AddLearner(member(9))]);
    node.handle_request(RequestId(1), change, u64::MAX, now);
    persisted.extend(node.poll_disk_write());
    for DiskWrite { batch, .. } in persisted {
        recovered.hard_state = batch.hard_state.unwrap_or(recovered.hard_state);
        recovered.entries.extend(batch.entries);
    }

    // After a restart, the leader does not know node 9 until it has applied its log.
    let mut node = start_leader(&identity, recovered, &mut now);
    let mut membership = new_controller();
    let mut ask_to_join = |node: &Node, number| {
        let metadata = NodeMetadata { is_eligible: true, priority: 100, failure_domain: None };
        let (member, applied_index, may_replace_member) = (member(number), 1, true);
        let request = JoinRequest { member, metadata, applied_index, may_replace_member };
        membership.handle_join_request(&request, node, None, now)
    };
    assert!(!node.members().contains_key(&RaftId(9)));
    assert_eq!(ask_to_join(&node, 9), JoinResponse::Pending);
    assert_eq!(ask_to_join(&node, 8), JoinResponse::Pending);

    persist(&mut node, now);
    assert!(node.members().contains_key(&RaftId(9)));
    assert_eq!(ask_to_join(&node, 9), JoinResponse::Pending);
    assert_eq!(ask_to_join(&node, 8), JoinResponse::Removed);
}
