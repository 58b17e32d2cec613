//! Tests automatic membership changes: which nodes become members and voters. The nodes use
//! loopback connections, real files and gossip.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::support::nodes::{Nodes, PATIENCE, free_address, value_of, write};
use crate::support::wait::eventually;
use plimsoll::node::NodeOptions;
use plimsoll::protocol::{MemberRole, MemberStatus};
use plimsoll::raft::{MemberChange, RaftId, Request};
use plimsoll::value::Value;

/// Returns options for a cluster of three voters that soon demotes an unreachable voter.
fn options(nodes: &Nodes, place: usize) -> NodeOptions {
    NodeOptions { voters_max: 3, failure_timeout_ms: FAILURE_MS, ..nodes.options(place) }
}

/// Starts three voters, then `others` more nodes in turn, and waits until each is a member.
async fn founded(others: usize) -> Nodes {
    let mut nodes = Nodes::places(3 + others, 3);
    for place in 0..3 + others {
        start(&mut nodes, place).await;
        if place >= 2 {
            nodes.wait_for_bootstrap().await;
        }
        if place >= 3 {
            let what = "it is a learner that could vote";
            part_is(&nodes, place, MemberRole::Standby, what).await;
        }
    }
    nodes
}

async fn start(nodes: &mut Nodes, place: usize) {
    let options = options(nodes, place);
    nodes.start_with(place, options).await;
}

/// The process of a node ends at once.
fn kill(nodes: &mut Nodes, place: usize) {
    drop(nodes.nodes[place].take().expect("it runs"));
}

async fn id_of(nodes: &Nodes, place: usize) -> RaftId {
    nodes.status(place).await.unwrap().raft.id
}

async fn leader_status(nodes: &Nodes) -> MemberStatus {
    nodes.status(nodes.leader().await).await.unwrap()
}

/// Waits until a node is something, as the leader sees it and as it knows itself.
async fn part_is(nodes: &Nodes, place: usize, part: MemberRole, what: &str) {
    eventually(what, async || {
        let own = nodes.status(place).await?;
        for status in [&own, &leader_status(nodes).await] {
            status.member_states.get(&own.raft.id).filter(|standing| standing.role == part)?;
        }
        Some(())
    })
    .await;
}

/// Waits until the voters are those of these places.
async fn voters_are(nodes: &Nodes, places: &[usize], what: &str) {
    let mut wanted = BTreeSet::new();
    for place in places {
        wanted.insert(id_of(nodes, *place).await);
    }
    eventually(what, async || {
        let raft = leader_status(nodes).await.raft;
        (raft.voters == wanted && raft.outgoing.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_replaces_a_killed_voter() {
    let mut nodes = founded(1).await;
    let leader = nodes.leader().await;
    let (dead, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let dead_id = id_of(&nodes, dead).await;
    kill(&mut nodes, dead);
    write(nodes.handle(leader), "meanwhile", "v").await.unwrap();
    voters_are(&nodes, &[leader, other, 3], "the standby is in its place").await;
    let status = leader_status(&nodes).await;
    assert!(status.raft.learners.contains(&dead_id), "it stays a member: {status:?}");
    // It counts: another one may go.
    kill(&mut nodes, other);
    write(nodes.handle(3), "after", "v").await.unwrap();
    eventually("the leader says what it waits for", async || {
        let waits_for = leader_status(&nodes).await.waits_for?;
        waits_for.contains(&format!("n{other} is unreachable and keeps its vote")).then_some(())
    })
    .await;
    start(&mut nodes, other).await;
    eventually("the leader hears it again", async || {
        let waits_for = leader_status(&nodes).await.waits_for.unwrap_or_default();
        (!waits_for.contains("keeps its vote")).then_some(())
    })
    .await;
    nodes.handle(other).read(PATIENCE).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    // Back again it takes part with what it has, and votes once there is room.
    start(&mut nodes, dead).await;
    part_is(&nodes, dead, MemberRole::Standby, "it is a standby").await;
    for place in [other, dead] {
        let machine = nodes.handle(place).read(PATIENCE).await.unwrap();
        for key in ["meanwhile", "after"] {
            assert_eq!(value_of(&machine, key), Some(Value::from("v")), "{key} at {place}");
        }
    }
    kill(&mut nodes, 3);
    voters_are(&nodes, &[leader, other, dead], "it votes again").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_the_name_of_a_live_member_is_not_added() {
    // The name is that of the leader, or of a follower. Both cases mostly wait, so they overlap.
    let case = async |places_after_leader: usize| {
        let mut nodes = founded(0).await;
        let before = leader_status(&nodes).await;
        let taken = (nodes.leader().await + places_after_leader) % 3;
        nodes.addresses.push(free_address());
        let name = format!("n{taken}");
        let another = NodeOptions { name: name.clone(), ..options(&nodes, 3) };
        nodes.nodes.push(None);
        nodes.start_with(3, another).await;
        let address = nodes.addresses[taken].clone();
        eventually("the leader says whose name it is", async || {
            let waits_for = leader_status(&nodes).await.waits_for?;
            let has_all = waits_for.contains(&name) && waits_for.contains(&address);
            (has_all && waits_for.contains("cluster.name")).then_some(())
        })
        .await;
        tokio::time::sleep(Duration::from_millis(FAILURE_MS) * 2).await;
        let status = leader_status(&nodes).await;
        assert_eq!((&status.members, &status.raft.voters), (&before.members, &before.raft.voters));
        nodes.stop(3).await;
    };
    tokio::join!(case(0), case(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_are_not_replaced_without_a_majority() {
    let mut nodes = founded(1).await;
    let before = leader_status(&nodes).await;
    kill(&mut nodes, 1);
    kill(&mut nodes, 2);
    tokio::time::sleep(Duration::from_millis(FAILURE_MS) * 4).await;
    for place in [0, 3] {
        let status = nodes.status(place).await.unwrap();
        assert_eq!(status.raft.voters, before.raft.voters, "{place}");
        assert_eq!(status.members, before.members, "{place}");
    }
    // With one of them back a majority is there, and a standby votes for the other one after its time.
    start(&mut nodes, 1).await;
    voters_are(&nodes, &[0, 1, 3], "the standby is in the place of the third").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_over_the_member_limit_joins_once_there_is_room() {
    let mut nodes = Nodes::places(5, 3);
    let limited = |nodes: &Nodes, place| NodeOptions { standbys_max: 1, ..options(nodes, place) };
    for place in 0..4 {
        let options = limited(&nodes, place);
        nodes.start_with(place, options).await;
    }
    nodes.leader().await;
    part_is(&nodes, 3, MemberRole::Standby, "the fourth is a standby").await;
    let options = limited(&nodes, 4);
    nodes.start_with(4, options).await;
    eventually("the fifth node reports a full cluster", async || {
        nodes
            .status(4)
            .await?
            .waits_for
            .filter(|it| it.starts_with("the cluster is full"))
            .map(drop)
    })
    .await;
    assert_eq!(leader_status(&nodes).await.members.len(), 4);
    // A standby that is unreachable for too long loses its place to a new node.
    let gone = id_of(&nodes, 3).await;
    kill(&mut nodes, 3);
    part_is(&nodes, 4, MemberRole::Standby, "the fifth takes the room of the fourth").await;
    let status = leader_status(&nodes).await;
    assert!(status.members.contains_key(&gone), "it stays a member: {status:?}");
    eventually("the fifth waits no more", async || {
        nodes.status(4).await?.waits_for.is_none().then_some(())
    })
    .await;
}

/// Also of a leader that has never seen it: a learner asks for no votes, by which it would learn of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_removed_while_unreachable_does_not_rejoin() {
    let mut nodes = founded(1).await;
    let id = id_of(&nodes, 3).await;
    nodes.stop(3).await;
    let leader = nodes.leader().await;
    let removal = Request::Change(vec![MemberChange::Remove(id)]);
    nodes.handle(leader).request(removal, PATIENCE).await.unwrap();
    for place in 0..3 {
        nodes.stop(place).await;
    }
    for place in 0..3 {
        start(&mut nodes, place).await;
    }
    nodes.leader().await;
    start(&mut nodes, 3).await;
    eventually("it knows that it was removed", async || {
        nodes.status(3).await?.raft.is_removed.then_some(())
    })
    .await;
    assert!(!leader_status(&nodes).await.members.contains_key(&id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ineligible_learner_is_notified_of_its_removal() {
    let mut nodes = Nodes::places(2, 1);
    start(&mut nodes, 0).await;
    nodes.leader().await;
    let as_learner = NodeOptions { is_eligible: false, ..options(&nodes, 1) };
    nodes.start_with(1, as_learner.clone()).await;
    part_is(&nodes, 1, MemberRole::Learner, "it is a learner").await;
    let id = id_of(&nodes, 1).await;
    nodes.stop(1).await;
    let removal = Request::Change(vec![MemberChange::Remove(id)]);
    nodes.handle(0).request(removal, PATIENCE).await.unwrap();
    nodes.start_with(1, as_learner).await;
    eventually("it knows that it was removed", async || {
        nodes.status(1).await?.raft.is_removed.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_spread_over_failure_domains_and_keep_their_data() {
    let mut nodes = Nodes::places(4, 3);
    let domains = ["a", "a", "b", "c"];
    let in_domain = |nodes: &Nodes, place: usize| NodeOptions {
        failure_domain: Some(domains[place].to_owned()),
        ..options(nodes, place)
    };
    for place in 0..4 {
        let options = in_domain(&nodes, place);
        nodes.start_with(place, options).await;
    }
    let spread = eventually("there is a voter in each failure domain", async || {
        let status = leader_status(&nodes).await;
        let voters =
            status.member_states.values().filter(|standing| standing.role == MemberRole::Voter);
        let domains: BTreeSet<_> = voters.map(|it| it.failure_domain.clone()).collect();
        let is_spread = domains.len() == 3 && !domains.contains(&None);
        (is_spread && status.raft.outgoing.is_empty()).then_some(status)
    })
    .await;
    assert_eq!((spread.raft.voters.len(), spread.members.len()), (3, 4));
    let mut standbys = spread.member_states.values().filter(|it| it.role == MemberRole::Standby);
    assert_eq!(standbys.next().unwrap().failure_domain.as_deref(), Some("a"));
    // It is at rest.
    tokio::time::sleep(Duration::from_millis(FAILURE_MS) * 2).await;
    assert_eq!(leader_status(&nodes).await.raft.voters, spread.raft.voters);
    write(nodes.handle(3), "k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ineligible_voter_becomes_a_learner_after_transferring_leadership() {
    let mut nodes = founded(0).await;
    let leader = nodes.leader().await;
    for place in 0..3 {
        nodes.stop(place).await;
    }
    for place in 0..3 {
        let is_eligible = place != leader;
        let options = NodeOptions { is_eligible, ..options(&nodes, place) };
        nodes.start_with(place, options).await;
    }
    part_is(&nodes, leader, MemberRole::Learner, "it is a learner").await;
    voters_are(&nodes, &[(leader + 1) % 3, (leader + 2) % 3], "the others vote").await;
    write(nodes.handle(leader), "k", "v").await.unwrap();
}

/// Time in milliseconds after which an unreachable voter is demoted.
const FAILURE_MS: u64 = 3_000;
