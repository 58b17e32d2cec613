//! Tests the CRDT replicas of running nodes: the results of calls, the state after a restart, and
//! the members that gossip sees.

use crate::support::nodes;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use crate::helpers::replicas::{
    LARGE_RECORD, SPACES, alone, crash_and_set_back, crash_everywhere, fail_disk, joined, key,
    open_on, put, read, released, value,
};
use crate::support::lent::Lent;
use crate::support::nodes::{Nodes, PATIENCE};
use crate::support::search::search;
use crate::support::wait::eventually;
use plimsoll::clock::{Clock, UnixMillis};
use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::gossip::ReplicaKind;
use plimsoll::node::{ClusterNode, Disks, NodeHandle, NodeOptions, RandomNumbers};
use plimsoll::raft::{MemberChange, Request};
use plimsoll::storage_fs::FsDisk;
use plimsoll::value::Value;

async fn shows(handle: &NodeHandle, space: ReplicaKind, text: &str, is: &str) {
    let what = format!("{text} is {is} in {space:?}");
    let look =
        async || (read(handle.crdt(), space, text).await == Some(Value::from(is))).then_some(());
    eventually(&what, look).await;
}

async fn open_in(folder: &Path, options: NodeOptions) -> ClusterNode {
    // A node that was just killed may still hold its folders and ports.
    let folder = folder.to_owned();
    eventually("the node starts", async || {
        let open = |name| FsDisk::open(&folder.join("_sys").join(name)).ok();
        let disks = Disks { raft: open("raft")?, crdt: Some(open("kvcrdt")?) };
        ClusterNode::open_on(disks, options.clone(), RandomNumbers::from_system()).await.ok()
    })
    .await
}

async fn start(nodes: &mut Nodes, place: usize) {
    let options = nodes.options(place);
    nodes.nodes[place] = Some(open_in(&nodes.data_dir(place), options).await);
}

async fn founded(count: usize) -> Nodes {
    let mut nodes = Nodes::places(count, count);
    for place in 0..count {
        start(&mut nodes, place).await;
    }
    for place in 0..count {
        joined(nodes.handle(place)).await;
    }
    nodes
}

#[tokio::test]
async fn single_node_serves_at_once_and_reads_its_own_writes() {
    let folder = tempfile::tempdir().unwrap();
    let node = open_in(folder.path(), alone()).await;
    joined(node.handle()).await;
    let crdt = node.handle().crdt();
    for space in SPACES {
        let first = crdt.put(space, key("a"), value("1"), None, PATIENCE).await.unwrap();
        assert!(!first.was_shown);
        assert_eq!(read(crdt, space, "a").await, Some(Value::from("1")));
        let deleted = crdt.delete(space, key("a"), PATIENCE).await.unwrap();
        assert!(deleted.was_shown && deleted.stamp > first.stamp);
        assert_eq!(read(crdt, space, "a").await, None);
    }
    let figures = crdt.status().await.unwrap();
    let status = &figures.replicas[&ReplicaKind::Volatile].status;
    assert!(status.has_joined && status.is_whole && status.blocking.is_empty());
    node.close().await;
    let error = crdt.replica(ReplicaKind::Volatile).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let error = put(crdt, ReplicaKind::Volatile, "a", "2").await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Some(Outcome::None)));
}

#[tokio::test]
async fn only_durable_writes_survive_a_kill() {
    let folder = tempfile::tempdir().unwrap();
    let mut last = [None; 2];
    // So many starts in so short a time that none may push the clock ahead of the one before.
    for round in 0..12_u32 {
        let node = open_in(folder.path(), alone()).await;
        joined(node.handle()).await;
        let crdt = node.handle().crdt();
        for before in 0..round {
            let kept = read(crdt, ReplicaKind::Durable, &format!("k{before}")).await;
            assert_eq!(kept, Some(Value::from("v")), "in round {round}");
        }
        assert_eq!(read(crdt, ReplicaKind::Volatile, "k0").await, None);
        for (space, last) in SPACES.into_iter().zip(&mut last) {
            let key = key(&format!("k{round}"));
            let written = crdt.put(space, key, value("v"), None, PATIENCE).await.unwrap();
            assert!(*last < Some(written.stamp), "stamps grow over starts");
            *last = Some(written.stamp);
        }
        let status = crdt.status().await.unwrap().replicas[&ReplicaKind::Durable].status.clone();
        assert_eq!(status.author.incarnation.0, 1, "a restart is a pause");
        drop(node);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_of_three_nodes_converge() {
    let nodes = founded(3).await;
    for space in SPACES {
        for place in 0..3 {
            put(nodes.handle(place).crdt(), space, &format!("k{place}"), "v").await.unwrap();
            put(nodes.handle(place).crdt(), space, "shared", &format!("of {place}")).await.unwrap();
        }
        let large = "x".repeat(1 << 19);
        put(nodes.handle(1).crdt(), space, "large", &large).await.unwrap();
        nodes.handle(2).crdt().delete(space, key("k0"), PATIENCE).await.unwrap();
        for place in 0..3 {
            shows(nodes.handle(place), space, "large", &large).await;
            shows(nodes.handle(place), space, "k1", "v").await;
        }
        eventually("all hold the same", async || {
            let mut digests = Vec::new();
            for place in 0..3 {
                let figures = nodes.handle(place).crdt().status().await?;
                digests.push(figures.replicas[&space].digest);
            }
            digests.iter().all(|digest| *digest == digests[0]).then_some(())
        })
        .await;
        assert_eq!(read(nodes.handle(0).crdt(), space, "k0").await, None);
    }
    eventually("gossip reports both other nodes alive", async || {
        let figures = nodes.handle(0).crdt().status().await?;
        (figures.peers.iter().filter(|sight| sight.is_up).count() == 2).then_some(())
    })
    .await;
    eventually("all are whole", async || {
        let figures = nodes.handle(0).crdt().status().await?;
        figures.replicas.values().all(|space| space.status.is_whole).then_some(())
    })
    .await;
}

/// Nodes that know the address of the first one only.
async fn founded_through_one_door(count: usize) -> Nodes {
    let mut nodes = Nodes::places(count, count);
    for place in 0..count {
        let mut options = nodes.options(place);
        let door = vec![nodes.addresses[0].clone()];
        options.network.as_mut().unwrap().join = door;
        nodes.nodes[place] = Some(open_in(&nodes.data_dir(place), options).await);
    }
    nodes.wait_for_bootstrap().await;
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_one_common_address_create_a_cluster() {
    for count in [3, 5] {
        let nodes = founded_through_one_door(count).await;
        let first = nodes.status(0).await.unwrap();
        assert_eq!(first.raft.voters.len(), count);
        for place in 0..count {
            let look = async || nodes.status(place).await;
            let status = eventually("it is a member", look).await;
            assert_eq!(status.cluster, first.cluster);
            joined(nodes.handle(place)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_node_receives_missed_writes_with_or_without_its_disk() {
    let mut nodes = founded(3).await;
    for space in SPACES {
        put(nodes.handle(2).crdt(), space, "own", "v").await.unwrap();
        shows(nodes.handle(0), space, "own", "v").await;
    }
    for has_disk in [true, false] {
        nodes.stop(2).await;
        let missed = format!("missed {has_disk}");
        for space in SPACES {
            put(nodes.handle(0).crdt(), space, &missed, "v").await.unwrap();
        }
        if !has_disk {
            let folder = nodes.data_dir(2).join("_sys").join("kvcrdt");
            std::fs::remove_dir_all(folder).unwrap();
        }
        start(&mut nodes, 2).await;
        let handle = nodes.handle(2).clone();
        if has_disk {
            // Before anybody can have answered: it has no need of others.
            let own = async || handle.crdt().replica(ReplicaKind::Durable).await.ok();
            let replica = eventually("it serves", own).await;
            assert!(replica.get(&key("own"), handle.crdt().wall()).unwrap().is_some());
        }
        for space in SPACES {
            for name in ["own", &missed] {
                shows(&handle, space, name, "v").await;
            }
            put(handle.crdt(), space, "own", "v").await.unwrap();
        }
        let figures = handle.crdt().status().await.unwrap();
        let incarnation = figures.replicas[&ReplicaKind::Durable].status.author.incarnation.0;
        assert_eq!(incarnation, if has_disk { 1 } else { 3 });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn durable_replica_serves_before_other_nodes_start() {
    let mut nodes = founded(3).await;
    put(nodes.handle(0).crdt(), ReplicaKind::Durable, "k", "v").await.unwrap();
    for place in 0..3 {
        nodes.stop(place).await;
    }
    start(&mut nodes, 0).await;
    shows(nodes.handle(0), ReplicaKind::Durable, "k", "v").await;
    put(nodes.handle(0).crdt(), ReplicaKind::Durable, "k", "w").await.unwrap();
    let error = put(nodes.handle(0).crdt(), ReplicaKind::Volatile, "k", "v").await.unwrap_err();
    assert_eq!(error.detail("reason"), Some(&Value::from("not_joined")));
    assert!(error.retryable() && error.outcome() == Some(Outcome::None));
}

/// It was cut off, and went on to acknowledge. The others have taken its vote, and no more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_member_keeps_writes_accepted_while_partitioned() {
    let mut nodes = founded(3).await;
    let id = nodes.status(2).await.unwrap().raft.id;
    for place in 0..2 {
        nodes.stop(place).await;
    }
    put(nodes.handle(2).crdt(), ReplicaKind::Durable, "only here", "v").await.unwrap();
    nodes.stop(2).await;
    for place in 0..2 {
        let options =
            NodeOptions { failure_timeout_ms: 3_000, voters_max: 2, ..nodes.options(place) };
        nodes.nodes[place] = Some(open_in(&nodes.data_dir(place), options).await);
    }
    eventually("it has lost its vote", async || {
        nodes.status(0).await.filter(|status| status.raft.learners.contains(&id)).map(drop)
    })
    .await;
    start(&mut nodes, 2).await;
    for place in 0..3 {
        shows(nodes.handle(place), ReplicaKind::Durable, "only here", "v").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_rejects_reads_and_writes() {
    let nodes = founded(3).await;
    let leader = nodes.leader().await;
    let other = (leader + 1) % 3;
    for space in SPACES {
        put(nodes.handle(other).crdt(), space, "k", "v").await.unwrap();
        shows(nodes.handle(leader), space, "k", "v").await;
    }
    let id = nodes.status(other).await.unwrap().raft.id;
    let change = Request::Change(vec![MemberChange::Remove(id)]);
    nodes.handle(leader).request(change, PATIENCE).await.unwrap();
    for space in SPACES {
        let error = eventually("it refuses", async || {
            put(nodes.handle(other).crdt(), space, "k", "w").await.err()
        })
        .await;
        assert_eq!(error.detail("reason"), Some(&Value::from("removed")));
        assert!(nodes.handle(other).crdt().replica(space).await.is_err());
        // The others go on, and wait for it no longer.
        put(nodes.handle(leader).crdt(), space, "k", "x").await.unwrap();
        shows(nodes.handle((leader + 2) % 3), space, "k", "x").await;
    }
    eventually("no member blocks garbage collection", async || {
        let figures = nodes.handle(leader).crdt().status().await?;
        figures.replicas.values().all(|space| space.status.blocking.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_node_first_sends_its_latest_writes() {
    let mut nodes = founded(3).await;
    let large = "x".repeat(100 << 10);
    let crdt = nodes.handle(0).crdt();
    for number in 0..50 {
        put(crdt, ReplicaKind::Volatile, &format!("k{number}"), "v").await.unwrap();
    }
    put(crdt, ReplicaKind::Volatile, "large", &large).await.unwrap();
    nodes.stop(0).await;
    for place in 1..3 {
        shows(nodes.handle(place), ReplicaKind::Volatile, "k49", "v").await;
        shows(nodes.handle(place), ReplicaKind::Volatile, "large", &large).await;
    }
}

/// A wall clock that can be set.
struct Settable(AtomicI64);

impl Clock for Settable {
    fn now(&self) -> UnixMillis {
        nodes::Wall(self.0.load(Ordering::SeqCst)).now()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_clock_at_the_start_has_no_effect_after_its_correction() {
    let mut nodes = founded(3).await;
    put(nodes.handle(1).crdt(), ReplicaKind::Durable, "early", "v").await.unwrap();
    nodes.stop(0).await;
    let clock = Arc::new(Settable(AtomicI64::new(3_600_000)));
    let options = NodeOptions { clock: Arc::clone(&clock) as _, ..nodes.options(0) };
    nodes.nodes[0] = Some(open_in(&nodes.data_dir(0), options).await);
    // At once, before anybody had a reason to talk to it.
    let crdt = nodes.handle(0).crdt();
    eventually("the clock is refused", async || {
        let error =
            put(crdt, ReplicaKind::Durable, "k", "wrong").await.expect_err("it is an hour ahead");
        (error.detail("reason") == Some(&"clock".into())).then_some(())
    })
    .await;
    clock.0.store(0, Ordering::SeqCst);
    joined(nodes.handle(0)).await;
    for space in SPACES {
        put(crdt, space, "k", "right").await.unwrap();
        shows(nodes.handle(2), space, "k", "right").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_after_a_sleep_waits_for_another_clock() {
    let mut nodes = founded(3).await;
    for place in 0..3 {
        nodes.stop(place).await;
    }
    let clock = Arc::new(Settable(AtomicI64::new(0)));
    let options = NodeOptions { monotonic: Arc::clone(&clock) as _, ..nodes.options(0) };
    nodes.nodes[0] = Some(open_in(&nodes.data_dir(0), options).await);
    let crdt = nodes.handle(0).crdt();
    eventually("it serves", async || crdt.replica(ReplicaKind::Durable).await.ok()).await;
    let woken = Instant::now();
    clock.0.store(300_000, Ordering::SeqCst);
    eventually("it writes", async || put(crdt, ReplicaKind::Durable, "k", "v").await.ok()).await;
    assert!(woken.elapsed() > Duration::from_millis(2_900), "{:?}", woken.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_closes_while_a_write_waits_for_another_clock() {
    let mut nodes = founded(3).await;
    for place in 0..3 {
        nodes.stop(place).await;
    }
    // For a node whose time passes so slowly the write would wait for longer than anybody here.
    let options = NodeOptions { monotonic: Arc::new(Slow(Instant::now())), ..nodes.options(0) };
    nodes.nodes[0] = Some(open_in(&nodes.data_dir(0), options).await);
    let crdt = nodes.handle(0).crdt().clone();
    eventually("it serves", async || crdt.replica(ReplicaKind::Durable).await.ok()).await;
    let (written, closed) = tokio::join!(put(&crdt, ReplicaKind::Durable, "k", "v"), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        tokio::time::timeout(PATIENCE, nodes.stop(0)).await
    });
    closed.expect("it ends");
    let error = written.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Some(Outcome::None)));
}

/// A clock for which a second is half a minute.
struct Slow(Instant);

impl Clock for Slow {
    fn now(&self) -> UnixMillis {
        UnixMillis(u64::try_from(self.0.elapsed().as_millis()).unwrap() / 30)
    }
}

#[tokio::test]
async fn node_without_a_replica_disk_rejects_crdt_calls() {
    let node =
        ClusterNode::open(Lent::default(), alone(), RandomNumbers::from_system()).await.unwrap();
    for error in [
        node.handle().crdt().replica(ReplicaKind::Volatile).await.unwrap_err(),
        put(node.handle().crdt(), ReplicaKind::Durable, "k", "v").await.unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::Invalid);
    }
}

#[tokio::test]
async fn closed_or_dropped_node_releases_its_disks() {
    for closes in [true, false] {
        let (raft, crdt) = (Lent::default(), Lent::default());
        let node = open_on(&raft, &crdt).await.unwrap();
        let handle = node.handle().clone();
        joined(&handle).await;
        put(handle.crdt(), ReplicaKind::Durable, "k", "v").await.unwrap();
        if closes {
            node.close().await;
        } else {
            drop(node);
        }
        released([&raft, &crdt]).await;
        let error = put(handle.crdt(), ReplicaKind::Durable, "k", "v").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(handle.crdt().replica(ReplicaKind::Volatile).await.is_err());
        assert!(handle.crdt().status().await.is_none());
    }
}

#[tokio::test]
async fn failed_or_full_disk_stops_the_node_without_losing_writes() {
    fail_disk("sync").await;
    fail_disk("full").await;
}

#[tokio::main(flavor = "current_thread")]
async fn acknowledged_writes_survive_a_crash_at_any_disk_operation(bytes: usize) {
    crash_everywhere(bytes).await;
}
search!(acknowledged_writes_survive_a_crash_at_any_disk_operation, 1, LARGE_RECORD);

#[tokio::test]
async fn timestamps_grow_despite_crashes_and_a_clock_set_back() {
    crash_and_set_back().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_node_receives_the_data_and_the_member_list() {
    let mut nodes = Nodes::places(4, 3);
    for place in 0..3 {
        start(&mut nodes, place).await;
    }
    for space in SPACES {
        joined(nodes.handle(0)).await;
        put(nodes.handle(0).crdt(), space, "early", "v").await.unwrap();
    }
    let mut options = nodes.options(3);
    options.raft.snapshot_threshold = 16;
    nodes.nodes[3] = Some(open_in(&nodes.data_dir(3), options.clone()).await);
    for space in SPACES {
        shows(nodes.handle(3), space, "early", "v").await;
        put(nodes.handle(3).crdt(), space, "late", "v").await.unwrap();
        shows(nodes.handle(1), space, "late", "v").await;
        eventually("all have one list", async || {
            let mut epochs = std::collections::BTreeSet::new();
            for place in 0..4 {
                let figures = nodes.handle(place).crdt().status().await?;
                epochs.insert(figures.replicas[&space].status.epoch);
            }
            (epochs.len() == 1).then_some(())
        })
        .await;
    }
    // Also after a snapshot has replaced the change in the log.
    for number in 0..50 {
        nodes::write(nodes.handle(3), &format!("r{number}"), "v").await.unwrap();
    }
    eventually("the log begins later", async || {
        nodes.status(3).await.filter(|status| status.raft.first_index > 20)
    })
    .await;
    let figures = nodes.handle(3).crdt().status().await.unwrap();
    let before = figures.replicas[&ReplicaKind::Durable].status.epoch;
    nodes.stop(3).await;
    nodes.nodes[3] = Some(open_in(&nodes.data_dir(3), options).await);
    joined(nodes.handle(3)).await;
    let figures = nodes.handle(3).crdt().status().await.unwrap();
    assert_eq!(figures.replicas[&ReplicaKind::Durable].status.epoch, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_after_a_pause_wait_for_a_durable_timestamp_range() {
    let folder = tempfile::tempdir().unwrap();
    let node = open_in(folder.path(), alone()).await;
    joined(node.handle()).await;
    for _ in 0..2 {
        let mut writes = Vec::new();
        for number in 0..300 {
            let crdt = node.handle().crdt().clone();
            let space = SPACES[number % 2];
            let key = format!("k{number}");
            writes.push(tokio::spawn(async move { put(&crdt, space, &key, "v").await }));
        }
        for write in writes {
            write.await.unwrap().unwrap();
        }
        let reserved = node.handle().crdt().status().await.unwrap().timestamp_limit;
        tokio::time::sleep(std::time::Duration::from_millis(2_500)).await;
        let figures = node.handle().crdt().status().await.unwrap();
        assert!(
            figures.timestamp_limit.0 < reserved.0 + 2_500,
            "a node without writes syncs nothing"
        );
        assert!(
            figures.timestamp_limit < node.handle().crdt().wall(),
            "so the next ones have to wait"
        );
        assert_eq!(figures.clock_refusals, 0);
    }
}

#[tokio::test]
async fn restart_restores_replicas_from_a_snapshot_and_a_log() {
    let (raft, crdt) = (Lent::default(), Lent::default());
    let snapshots = || {
        let names = plimsoll::storage::Disk::names(&crdt).unwrap();
        names.into_iter().filter(|name| name.starts_with("snapshot")).collect::<Vec<_>>()
    };
    let node = open_on(&raft, &crdt).await.unwrap();
    joined(node.handle()).await;
    let first = snapshots();
    let large = |number: usize| format!("{number} {}", "x".repeat(100 << 10));
    for number in 0..120 {
        let key = format!("k{}", number % 10);
        put(node.handle().crdt(), ReplicaKind::Durable, &key, &large(number)).await.unwrap();
    }
    eventually("there is another snapshot", async || (snapshots() != first).then_some(())).await;
    put(node.handle().crdt(), ReplicaKind::Durable, "last", "v").await.unwrap();
    drop(node);
    released([&raft, &crdt]).await;
    crdt.0.lock().unwrap().lose_unsynced();
    let node = open_on(&raft, &crdt).await.unwrap();
    joined(node.handle()).await;
    for number in 110..120 {
        let kept =
            read(node.handle().crdt(), ReplicaKind::Durable, &format!("k{}", number % 10)).await;
        assert_eq!(kept, Some(Value::from(large(number).as_str())), "{number}");
    }
    assert_eq!(read(node.handle().crdt(), ReplicaKind::Durable, "last").await, Some("v".into()));
    let status =
        node.handle().crdt().status().await.unwrap().replicas[&ReplicaKind::Durable].clone();
    assert_eq!(status.status.author.incarnation.0, 1, "it goes on");
    assert!(snapshots().len() <= 2, "older ones are removed: {:?}", snapshots());
}
