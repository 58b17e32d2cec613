//! Clusters with the membership change that the leader must propose next. Each case shows one
//! property of the rules.

use super::cluster::{Cluster, FAILURE_TIMEOUT_MS, HEALTHY, member, namesake};
use crate::core::raft::MemberChange::{AddLearner, Demote, Move, Promote, Remove};
use crate::core::raft::{MemberChange, RaftId};

/// Cluster and the membership change that its leader must propose next.
pub struct Case {
    pub description: &'static str,
    pub cluster: Cluster,
    /// Expected changes. Empty if the leader must not change anything.
    pub expected: Vec<MemberChange>,
}

fn case(description: &'static str, cluster: Cluster, expected: Vec<MemberChange>) -> Case {
    Case { description, cluster, expected }
}

fn id(number: u64) -> RaftId {
    RaftId(number)
}

pub fn all_cases() -> Vec<Case> {
    let mut cases = promotion_cases();
    cases.extend(replacement_cases());
    cases.extend(name_and_address_cases());
    cases.extend(join_cases());
    cases.extend(join_limit_cases());
    cases.extend(unreachable_voter_cases());
    cases.extend(unreachable_learner_cases());
    cases.extend(ineligible_voter_cases());
    cases.extend(failure_domain_cases());
    cases
}

/// A standby is promoted while there are fewer voters than configured.
fn promotion_cases() -> Vec<Case> {
    let one_voter_missing = || Cluster::new(&["a", "b"], &["a", "a", "b"]).with_limits(3, 4);
    vec![
        case("smallest id comes first", one_voter_missing(), vec![Promote(id(3))]),
        case(
            "higher priority comes before smaller id",
            one_voter_missing().with_priority(4, 200),
            vec![Promote(id(4))],
        ),
        case(
            "new failure domain comes before higher priority",
            Cluster::new(&["a", "b"], &["a", "", "c"]).with_limits(3, 4).with_priority(3, 200),
            vec![Promote(id(5))],
        ),
        case(
            "standby without a failure domain adds none",
            Cluster::new(&["a", "b"], &["a", ""]).with_limits(3, 4),
            vec![Promote(id(3))],
        ),
        case(
            "ineligible learner is not promoted",
            one_voter_missing().ineligible(3),
            vec![Promote(id(4))],
        ),
        case(
            "learner with unknown metadata is not promoted",
            one_voter_missing().without_metadata(3),
            vec![Promote(id(4))],
        ),
        case(
            "lagging standby is not promoted",
            one_voter_missing().lagging(3),
            vec![Promote(id(4))],
        ),
        case(
            "unreachable standby is not promoted",
            one_voter_missing().unreachable_for(3, 5_000),
            vec![Promote(id(4))],
        ),
        case("no voter is missing", Cluster::new(&["", "", ""], &[""]), vec![]),
    ]
}

/// A learner with the name of a lost voter replaces that voter. Node 9 has the name of a member.
fn replacement_cases() -> Vec<Case> {
    let three_voters = || Cluster::new(&["", "", ""], &[]);
    let with_ineligible_replacement =
        || three_voters().with_request(namesake(9, 3), "").with_learner(9).ineligible(9);
    vec![
        case(
            "lost voter is replaced before its failure timeout",
            three_voters()
                .unreachable_for(3, 4_000)
                .with_request(namesake(9, 3), "")
                .with_learner(9),
            vec![Promote(id(9)), Remove(id(3))],
        ),
        case(
            "lost voter stays at first if its replacement may not vote",
            with_ineligible_replacement().unreachable_for(3, FAILURE_TIMEOUT_MS - 1),
            vec![],
        ),
        case(
            "lost voter leaves after its failure timeout if its replacement may not vote",
            with_ineligible_replacement().unreachable_for(3, FAILURE_TIMEOUT_MS),
            vec![Remove(id(3))],
        ),
        case(
            "live voter is not replaced",
            three_voters().with_request(namesake(9, 3), "").with_learner(9),
            vec![],
        ),
        case(
            "learner with the name of a live voter is not promoted",
            three_voters().with_limits(5, 4).with_request(namesake(9, 3), "").with_learner(9),
            vec![],
        ),
        case(
            "learner with the name of a live voter is not promoted without a request either",
            three_voters()
                .with_limits(5, 4)
                .with_request(namesake(9, 3), "")
                .with_learner(9)
                .without_request(9),
            vec![],
        ),
        case(
            "leader is not replaced",
            three_voters().with_limits(5, 4).with_request(namesake(9, 1), "").with_learner(9),
            vec![],
        ),
    ]
}

/// The log is updated when a member reports a new name or address.
fn name_and_address_cases() -> Vec<Case> {
    vec![
        case(
            "name is updated before any other change",
            Cluster::new(&["", "", ""], &[])
                .unreachable_for(3, FAILURE_TIMEOUT_MS)
                .with_request(namesake(2, 7), ""),
            vec![Move(namesake(2, 7))],
        ),
        case(
            "member does not get the name of another live member",
            Cluster::new(&["", "", ""], &[""]).with_request(namesake(4, 2), ""),
            vec![],
        ),
        case(
            "renamed member does not replace the unreachable member of the same name",
            Cluster::new(&["", "", ""], &[""])
                .unreachable_for(2, 4_000)
                .with_request(namesake(4, 2), "")
                .with_updated_log(4)
                .cannot_replace_member(4),
            vec![],
        ),
    ]
}

/// A node that asks to join becomes a learner, unless its name is taken.
fn join_cases() -> Vec<Case> {
    let full = || Cluster::new(&["a", "b", "c"], &["a", "b"]).with_limits(3, 2);
    let three_voters = || Cluster::new(&["", "", ""], &[]);
    vec![
        case(
            "node that asks to join is added",
            Cluster::new(&[""], &[]).with_request(member(9), ""),
            vec![AddLearner(member(9))],
        ),
        case(
            "of several nodes, the one that would be promoted first is added",
            Cluster::new(&["a"], &[]).with_request(member(8), "a").with_request(member(9), "b"),
            vec![AddLearner(member(9))],
        ),
        case(
            "replacement of a lost voter first becomes a learner",
            full().unreachable_for(3, 4_000).with_request(namesake(9, 3), ""),
            vec![AddLearner(namesake(9, 3))],
        ),
        case(
            "lost standby is replaced at once",
            full().unreachable_for(4, 4_000).with_request(namesake(9, 4), ""),
            vec![Remove(id(4)), AddLearner(namesake(9, 4))],
        ),
        case(
            "name of a live voter is taken",
            three_voters().with_request(namesake(9, 3), ""),
            vec![],
        ),
        case(
            "name of the leader is taken",
            three_voters().with_request(namesake(9, 1), ""),
            vec![],
        ),
        case(
            "name of a live standby is taken",
            full().with_limits(3, 4).with_request(namesake(9, 4), ""),
            vec![],
        ),
        case(
            "name of a restarting voter is taken",
            three_voters()
                .unreachable_for(3, 4_000)
                .with_request(namesake(9, 3), "")
                .cannot_replace_member(9),
            vec![],
        ),
    ]
}

/// The number of standbys is limited. Node 9 asks to join.
fn join_limit_cases() -> Vec<Case> {
    let full = || {
        let cluster = Cluster::new(&["a", "b", "c"], &["a", "b"]).with_limits(3, 2);
        cluster.with_request(member(9), "")
    };
    let is_added = || vec![AddLearner(member(9))];
    vec![
        case("standby limit is reached", full(), vec![]),
        case("ineligible learners do not count", full().ineligible(5), is_added()),
        case("ineligible node can always join", full().ineligible(9), is_added()),
        case(
            "standby that has failed does not count",
            full().unreachable_for(5, FAILURE_TIMEOUT_MS),
            is_added(),
        ),
        case(
            "unreachable standby counts until its failure timeout",
            full().unreachable_for(5, FAILURE_TIMEOUT_MS - 1),
            vec![],
        ),
        case(
            "future voters do not count as standbys",
            Cluster::new(&["a"], &["a"]).with_limits(3, 0).lagging(2).with_request(member(9), ""),
            is_added(),
        ),
    ]
}

/// A voter is demoted after it was unreachable for the failure timeout.
fn unreachable_voter_cases() -> Vec<Case> {
    let three_voters = |standby_domains: &[&str]| Cluster::new(&["a", "b", "c"], standby_domains);
    let voter_failed = |standby_domains: &[&str]| {
        three_voters(standby_domains).unreachable_for(3, FAILURE_TIMEOUT_MS)
    };
    vec![
        case(
            "voter stays until its failure timeout",
            Cluster::new(&["a"; 5], &["a"]).unreachable_for(3, FAILURE_TIMEOUT_MS - 1),
            vec![],
        ),
        case("third voter stays without a standby", voter_failed(&[]), vec![]),
        case(
            "fourth voter is demoted even without a standby",
            Cluster::new(&["a"; 4], &[]).unreachable_for(3, FAILURE_TIMEOUT_MS),
            vec![Demote(id(3))],
        ),
        case(
            "standby votes early if one more failure would cost the majority",
            three_voters(&["a"]).with_limits(5, 4).unreachable_for(3, 4_000),
            vec![Promote(id(4)), Demote(id(3))],
        ),
        case(
            "standby is promoted in the same change",
            voter_failed(&["a"]),
            vec![Promote(id(4)), Demote(id(3))],
        ),
        case(
            "standby in the failure domain of the lost voter is preferred",
            voter_failed(&["a", "c"]),
            vec![Promote(id(5)), Demote(id(3))],
        ),
        case(
            "unreachable standby is not promoted",
            voter_failed(&["a"]).unreachable_for(4, 4_000),
            vec![],
        ),
        case(
            "standby is not promoted if there are enough other voters",
            voter_failed(&["a"]).with_limits(2, 4),
            vec![Demote(id(3))],
        ),
        case(
            "no voter is demoted while two of three are unreachable",
            voter_failed(&["a", "b"]).unreachable_for(2, 2 * FAILURE_TIMEOUT_MS),
            vec![],
        ),
        case(
            "voter that was unreachable for longer is demoted first",
            Cluster::new(&["a", "b", "c", "d", "e"], &["a", "b"])
                .unreachable_for(2, FAILURE_TIMEOUT_MS)
                .unreachable_for(4, 2 * FAILURE_TIMEOUT_MS),
            vec![Promote(id(6)), Demote(id(4))],
        ),
        case(
            "voter that gossip reaches is not demoted",
            Cluster::new(&["a"; 5], &["a"])
                .change_node(3, |node| node.reachability.is_responding = false),
            vec![],
        ),
    ]
}

/// An unreachable learner is removed only if a new node with the same name replaces it.
fn unreachable_learner_cases() -> Vec<Case> {
    let one_standby = || Cluster::new(&["a", "b", "c"], &["a"]);
    vec![
        case(
            "standby is not removed, however long it is unreachable",
            one_standby().unreachable_for(4, 1_000 * FAILURE_TIMEOUT_MS),
            vec![],
        ),
        case(
            "standby is removed if its replacement is already a learner",
            one_standby()
                .unreachable_for(4, FAILURE_TIMEOUT_MS)
                .with_request(namesake(9, 4), "")
                .with_learner(9),
            vec![Remove(id(4))],
        ),
        case(
            "voter does not replace a standby of the same name",
            one_standby()
                .unreachable_for(4, FAILURE_TIMEOUT_MS)
                .with_request(namesake(2, 4), "b")
                .with_updated_log(2),
            vec![],
        ),
    ]
}

/// A voter is demoted if its configuration no longer allows it to vote.
fn ineligible_voter_cases() -> Vec<Case> {
    let three_voters = |standby_domains: &[&str]| Cluster::new(&["", "", ""], standby_domains);
    vec![
        case("ineligible voter is demoted", three_voters(&[]).ineligible(2), vec![Demote(id(2))]),
        case(
            "standby is promoted in the same change",
            three_voters(&[""]).ineligible(3),
            vec![Promote(id(4)), Demote(id(3))],
        ),
        case(
            "ineligible leader comes last",
            three_voters(&[]).ineligible(1).ineligible(3),
            vec![Demote(id(3))],
        ),
        case("ineligible leader is demoted", three_voters(&[]).ineligible(1), vec![Demote(id(1))]),
        case(
            "voters stay if none is eligible",
            three_voters(&[]).ineligible(1).ineligible(2).ineligible(3),
            vec![],
        ),
        case(
            "ineligible voter stays while another one is unreachable",
            three_voters(&[]).ineligible(2).unreachable_for(3, 4_000),
            vec![],
        ),
    ]
}

/// A voter in a shared failure domain is swapped for a standby in a new one.
fn failure_domain_cases() -> Vec<Case> {
    let three_voters_in_a = || Cluster::new(&["a", "a", "a", "b"], &["c"]);
    vec![
        case(
            "voter with the highest id is demoted",
            three_voters_in_a(),
            vec![Promote(id(5)), Demote(id(3))],
        ),
        case(
            "voter with the lowest priority is demoted",
            three_voters_in_a().with_priority(2, 50),
            vec![Promote(id(5)), Demote(id(2))],
        ),
        case(
            "leader is not demoted",
            three_voters_in_a().with_priority(1, 50),
            vec![Promote(id(5)), Demote(id(3))],
        ),
        case(
            "standby is in a failure domain that has a voter",
            Cluster::new(&["a", "a", "b"], &["b"]),
            vec![],
        ),
        case("standby has no failure domain", Cluster::new(&["a", "a", "b"], &[""]), vec![]),
        case("voters have no failure domain", Cluster::new(&["", "", ""], &["a"]), vec![]),
        case(
            "voter is unreachable",
            Cluster::new(&["a", "a", "a", "b", "b"], &["c"]).unreachable_for(4, 4_000),
            vec![],
        ),
        case(
            "gossip does not reach a voter",
            three_voters_in_a().change_node(4, |node| node.reachability.is_alive_in_gossip = false),
            vec![],
        ),
        case("metadata of a voter is unknown", three_voters_in_a().without_metadata(4), vec![]),
        case("voter may have just stopped", three_voters_in_a().unconfirmed(4), vec![]),
        case(
            "voter that is back regains the vote that a standby has taken early",
            back_after_early_vote(),
            vec![Promote(id(3)), Demote(id(4))],
        ),
        case("standby is ineligible", three_voters_in_a().ineligible(5), vec![]),
    ]
}

/// Returns a cluster whose only voter in domain c has lost its vote during a restart.
fn back_after_early_vote() -> Cluster {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["a", "b"]).unreachable_for(3, 4_000);
    cluster.apply(&cluster.next_changes());
    cluster.change_node(3, |node| node.reachability = HEALTHY)
}
