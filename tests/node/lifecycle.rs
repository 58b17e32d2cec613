//! Tests how nodes bootstrap a cluster, join, stop and restart, with loopback connections and real
//! files.

use crate::support::lent::Lent;
use crate::support::nodes;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use crate::support::nodes::{Nodes, PATIENCE, STALL, Wall, open, value_of, write};
use crate::support::wait::eventually;
use plimsoll::clock::UnixMillis;
use plimsoll::error::Outcome;
use plimsoll::node::{ClusterNode, NodeHandle, NodeObserver, NodeOptions, RandomNumbers};
use plimsoll::raft::{
    ClusterId, FailureReason, Identity, Member, MemberChange, Options, RaftId, Request, Role,
    StateChange, first_snapshot,
};
use plimsoll::storage::{Storage, StorageOptions};
use plimsoll::storage_fs::FsDisk;
use plimsoll::value::Value;

#[tokio::test]
async fn single_node_bootstraps_at_once_and_keeps_acknowledged_writes() {
    let folder = tempfile::tempdir().unwrap();
    let options = || NodeOptions::alone("solo", Arc::new(Wall(0)));
    for start in 0..3 {
        let node = open(folder.path(), options()).await;
        for n in 0..start {
            let machine = node.handle().read(PATIENCE).await.unwrap();
            assert_eq!(value_of(&machine, &format!("k{n}")), Some(Value::from("v")));
        }
        write(node.handle(), &format!("k{start}"), "v").await.unwrap();
        node.close().await;
    }
}

#[tokio::test]
async fn read_after_a_restart_sees_data_that_only_the_snapshot_has() {
    let folder = tempfile::tempdir().unwrap();
    let raft = Options { snapshot_threshold: 1, ..Options::default() };
    let options =
        || NodeOptions { raft: raft.clone(), ..NodeOptions::alone("solo", Arc::new(Wall(0))) };
    let node = open(folder.path(), options()).await;
    write(node.handle(), "k", "v").await.unwrap();
    node.close().await;
    // The snapshot of the write was being taken; this start takes it if that one was too late.
    open(folder.path(), options()).await.close().await;
    let node = open(folder.path(), options()).await;
    let machine = node.handle().read(PATIENCE).await.unwrap();
    assert_eq!(value_of(&machine, "k"), Some(Value::from("v")));
    assert_eq!(node.handle().published().borrow().machine.epoch(), machine.epoch());
}

/// Disk with an adjustable delay in milliseconds.
#[derive(Default)]
struct SlowDisk(AtomicU64);

impl NodeObserver for SlowDisk {
    fn progress(&self, _: &StateChange) {}

    fn disk_wait(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::SeqCst))
    }
}

/// Records the index of each applied command, and the index that readers see at that moment.
#[derive(Default)]
struct ReadingObserver {
    node: OnceLock<NodeHandle>,
    seen: Mutex<Vec<(u64, u64)>>,
}

impl NodeObserver for ReadingObserver {
    fn progress(&self, change: &StateChange) {
        if let (StateChange::Applied(applied), Some(node)) = (change, self.node.get()) {
            self.seen.lock().unwrap().push((applied.index, node.published().borrow().applied));
        }
    }

    fn disk_wait(&self) -> Duration {
        Duration::ZERO
    }
}

#[tokio::test]
async fn observer_learns_of_a_write_before_readers_see_it() {
    let folder = tempfile::tempdir().unwrap();
    let observer = Arc::new(ReadingObserver::default());
    let options = NodeOptions {
        observer: Some(Arc::clone(&observer) as _),
        ..NodeOptions::alone("solo", Arc::new(Wall(0)))
    };
    let node = open(folder.path(), options).await;
    observer.node.get_or_init(|| node.handle().clone());
    for _ in 0..5 {
        write(node.handle(), "k", "v").await.unwrap();
    }
    node.close().await;
    let seen = observer.seen.lock().unwrap();
    assert!(seen.len() >= 5 && seen.iter().all(|(index, visible)| visible < index), "{seen:?}");
}

/// The runtime has one thread, so each spawned task starts before the next pause ends.
#[tokio::test]
async fn closing_node_rejects_requests_immediately() {
    let folder = tempfile::tempdir().unwrap();
    let disk = Arc::new(SlowDisk::default());
    let options = NodeOptions {
        observer: Some(Arc::clone(&disk) as _),
        ..NodeOptions::alone("solo", Arc::new(Wall(0)))
    };
    let node = Arc::new(open(folder.path(), options).await);
    write(node.handle(), "a", "1").await.unwrap();
    disk.0.store(4_000, Ordering::SeqCst);
    let handle = node.handle().clone();
    let last = tokio::spawn(async move { write(&handle, "b", "2").await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    let closing = Arc::clone(&node);
    let closing = tokio::spawn(async move { closing.close().await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    let asked = Instant::now();
    let late = write(node.handle(), "c", "3").await.unwrap_err();
    assert_eq!(late.reason, FailureReason::Stopped);
    assert!(asked.elapsed() < Duration::from_secs(2), "the write is rejected immediately");
    assert!(!closing.is_finished(), "closing still waits for the disk");
    closing.await.unwrap();
    assert_eq!(last.await.unwrap().unwrap_err().outcome, Outcome::Unknown);
}

#[tokio::test]
async fn data_folder_in_use_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let options = NodeOptions::alone("solo", Arc::new(Wall(0)));
    let _node = open(folder.path(), options).await;
    assert!(FsDisk::open(folder.path()).is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_create_one_cluster_and_each_serves() {
    let nodes = Nodes::founded(3).await;
    for place in 0..3 {
        write(nodes.handle(place), &format!("k{place}"), "v").await.unwrap();
        for reader in 0..3 {
            let machine = nodes.handle(reader).read(PATIENCE).await.unwrap();
            let seen = value_of(&machine, &format!("k{place}"));
            assert_eq!(seen, Some(Value::from("v")), "written at {place}, read at {reader}");
        }
    }
    let first = nodes.status(0).await.unwrap();
    assert_eq!(first.raft.voters.len(), 3);
    for place in 1..3 {
        assert_eq!(nodes.status(place).await.unwrap().cluster, first.cluster);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_leader_is_replaced_and_catches_up_after_a_restart() {
    let mut nodes = Nodes::founded(3).await;
    for round in 0..3 {
        let leader = nodes.leader().await;
        write(nodes.handle(leader), &format!("before{round}"), "v").await.unwrap();
        nodes.stop(leader).await;
        let other = nodes.leader().await;
        write(nodes.handle(other), &format!("after{round}"), "v").await.unwrap();
        nodes.start(leader).await;
        let machine = nodes.handle(leader).read(PATIENCE).await.unwrap();
        for key in [format!("before{round}"), format!("after{round}")] {
            assert_eq!(value_of(&machine, &key), Some(Value::from("v")), "{key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_of_all_nodes_loses_no_data() {
    let mut nodes = Nodes::founded(3).await;
    write(nodes.handle(1), "kept", "v").await.unwrap();
    for place in 0..3 {
        nodes.stop(place).await;
    }
    for place in 0..3 {
        nodes.start(place).await;
    }
    let machine = nodes.handle(2).read(PATIENCE).await.unwrap();
    assert_eq!(value_of(&machine, "kept"), Some(Value::from("v")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_is_promoted_and_leaves() {
    let mut nodes = Nodes::places(4, 3);
    for place in 0..3 {
        nodes.start(place).await;
    }
    let leader = nodes.leader().await;
    write(nodes.handle(leader), "early", "v").await.unwrap();
    nodes.start(3).await;
    let joined = eventually("the node is a voter", async || {
        let status = nodes.status(3).await?;
        status.raft.voters.contains(&status.raft.id).then_some(status)
    })
    .await;
    assert_eq!(joined.members.len(), 4);
    let machine = nodes.handle(3).read(PATIENCE).await.unwrap();
    assert_eq!(value_of(&machine, "early"), Some(Value::from("v")));
    let removal = Request::Change(vec![MemberChange::Remove(joined.raft.id)]);
    nodes.handle(0).request(removal, PATIENCE).await.unwrap();
    let status = nodes.status(0).await.unwrap();
    assert!(!status.raft.voters.contains(&joined.raft.id));
    // It does not ask to be added again.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert!(!nodes.status(0).await.unwrap().members.contains_key(&joined.raft.id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_restarts_before_it_was_added_is_added_later() {
    let mut nodes = Nodes::places(4, 3);
    for place in 0..3 {
        nodes.start(place).await;
    }
    nodes.wait_for_bootstrap().await;
    // One of three voters is left. It can describe the cluster but cannot add a member.
    nodes.stop(1).await;
    nodes.stop(2).await;
    eventually("the node has no leader", async || {
        nodes.status(0).await.filter(|status| status.raft.leader.is_none())
    })
    .await;
    nodes.start(3).await;
    eventually("the new node discovers the cluster", async || nodes.status(3).await).await;
    nodes.stop(3).await;
    for place in 1..4 {
        nodes.start(place).await;
    }
    eventually("the node is a voter", async || {
        let status = nodes.status(3).await?;
        status.raft.voters.contains(&status.raft.id).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn published_index_includes_entries_without_a_command() {
    let nodes = Nodes::founded(3).await;
    let leader = nodes.leader().await;
    // The entry with which a leader begins is no command.
    let applied = nodes.status(leader).await.unwrap().raft.applied;
    assert!(applied > 0);
    assert!(nodes.handle(leader).published().borrow().applied >= applied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_an_empty_data_folder_replaces_its_namesake() {
    let mut nodes = Nodes::founded(3).await;
    let old = nodes.status(2).await.unwrap().raft.id;
    write(nodes.handle(0), "kept", "v").await.unwrap();
    nodes.stop(2).await;
    std::fs::remove_dir_all(nodes.data_dir(2)).unwrap();
    let leader = nodes.leader().await;
    assert_ne!(leader, 2);
    nodes.start(2).await;
    let new = eventually("it took the place", async || {
        let status = nodes.status(0).await?;
        let new = nodes.status(2).await?.raft.id;
        let is_new = status.raft.voters.contains(&new) && !status.raft.voters.contains(&old);
        (is_new && status.raft.outgoing.is_empty()).then_some(new)
    })
    .await;
    assert_ne!(new, old);
    let machine = nodes.handle(2).read(PATIENCE).await.unwrap();
    assert_eq!(value_of(&machine, "kept"), Some(Value::from("v")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_without_a_majority_end_by_their_deadline() {
    let mut nodes = Nodes::founded(3).await;
    let leader = nodes.leader().await;
    for place in (0..3).filter(|place| *place != leader) {
        nodes.stop(place).await;
    }
    let began = std::time::Instant::now();
    let timeout = Duration::from_millis(700);
    let handle = nodes.handle(leader);
    let (read, written) =
        tokio::join!(handle.read(timeout), handle.request(nodes::put("k", "v"), timeout));
    assert!(read.is_err() && written.is_err());
    assert!(began.elapsed() < timeout + STALL, "{:?}", began.elapsed());
    let status = eventually("the leader steps down", async || {
        nodes.status(leader).await.filter(|status| status.raft.role != Role::Leader)
    })
    .await;
    assert_eq!(status.raft.leader, None);
}

#[tokio::test]
async fn nodes_with_different_secrets_create_no_cluster() {
    let mut nodes = Nodes::places(2, 2);
    nodes.start(0).await;
    nodes.secret = plimsoll::transport::Secret::from_bytes([8; 32]);
    nodes.start(1).await;
    let read = nodes.handle(0).read(Duration::from_secs(1)).await;
    assert!(read.is_err(), "one node alone is not the two that were expected");
    assert!(nodes.status(0).await.is_none());
}

#[tokio::test]
async fn error_for_an_address_in_use_names_the_address() {
    let nodes = Nodes::places(1, 1);
    let _taken = std::net::TcpListener::bind(&nodes.addresses[0]).unwrap();
    let disk = FsDisk::open(&nodes.data_dir(0)).unwrap();
    let opened = ClusterNode::open(disk, nodes.options(0), RandomNumbers::from_system()).await;
    let error = opened.err().unwrap();
    assert!(error.message().contains(&nodes.addresses[0]), "{error}");
}

#[tokio::test]
async fn snapshot_data_is_readable_before_any_entry_is_applied() {
    let folder = tempfile::tempdir().unwrap();
    let options = || {
        let raft = plimsoll::raft::Options { snapshot_threshold: 1, ..Default::default() };
        NodeOptions { raft, ..NodeOptions::alone("solo", Arc::new(Wall(0))) }
    };
    let node = open(folder.path(), options()).await;
    write(node.handle(), "k", "v").await.unwrap();
    eventually("there is a snapshot", async || {
        let status = nodes::member_status(node.handle()).await?;
        (status.raft.first_index > status.raft.applied).then_some(())
    })
    .await;
    node.close().await;
    drop(node);
    let node = open(folder.path(), options()).await;
    let machine = node.handle().read(PATIENCE).await.unwrap();
    assert_eq!(value_of(&machine, "k"), Some(Value::from("v")));
}

#[tokio::test]
async fn data_folder_of_two_clusters_is_rejected_with_the_reason() {
    let folder = tempfile::tempdir().unwrap();
    let (one, other) = (ClusterId(1), ClusterId(2));
    let own = Member { id: RaftId(7), name: "solo".into(), address: String::new() };
    let (meta, snapshot) = first_snapshot(one, 3, UnixMillis(0), &[own]);
    let identity = Identity { cluster: Some(other), ..Identity::new(RaftId(7)) };
    let disk = FsDisk::open(folder.path()).unwrap();
    let (mut storage, _) = Storage::open(disk, StorageOptions::default()).unwrap();
    storage.save_snapshot(meta, &snapshot).unwrap();
    storage.save_identity(&identity.encode()).unwrap();
    drop(storage);
    let node = open(folder.path(), NodeOptions::alone("solo", Arc::new(Wall(0)))).await;
    let why = node.handle().stopped().await;
    assert!(why.contains("another cluster"), "{why}");
    let failure = node.handle().read(Duration::from_secs(1)).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Stopped);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn early_joining_node_does_not_prevent_the_bootstrap() {
    let mut nodes = Nodes::places(4, 3);
    nodes.start(3).await;
    for place in 0..3 {
        nodes.start(place).await;
    }
    eventually("all four are voters of one cluster", async || {
        let status = nodes.status(3).await?;
        (status.raft.voters.len() == 4).then_some(())
    })
    .await;
}

/// Starts a node on another port.
async fn start_elsewhere(nodes: &mut Nodes, place: usize) {
    nodes.addresses[place] = nodes::free_address();
    nodes.start(place).await;
}

/// Waits until all nodes that run know all members where they are.
async fn all_are_known(nodes: &Nodes) {
    eventually("all members are known where they are", async || {
        for place in 0..nodes.nodes.len() {
            let members = nodes.status(place).await?.members;
            let mut known: Vec<_> = members.values().map(|it| it.address.clone()).collect();
            let mut addresses = nodes.addresses.clone();
            known.sort_unstable();
            addresses.sort_unstable();
            if known != addresses {
                return None;
            }
        }
        Some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_is_reachable_after_a_restart_on_another_port() {
    let mut nodes = Nodes::founded(3).await;
    let leader = nodes.leader().await;
    // A follower, and then the leader.
    for place in [(leader + 1) % 3, leader] {
        let id = nodes.status(place).await.unwrap().raft.id;
        nodes.stop(place).await;
        write(nodes.handle((place + 1) % 3), &format!("before{place}"), "v").await.unwrap();
        start_elsewhere(&mut nodes, place).await;
        all_are_known(&nodes).await;
        let status = nodes.status(place).await.unwrap();
        assert_eq!((status.raft.id, status.raft.voters.len()), (id, 3));
        let machine = nodes.handle(place).read(PATIENCE).await.unwrap();
        assert_eq!(value_of(&machine, &format!("before{place}")), Some(Value::from("v")));
    }
    // After a restart without join addresses, the nodes find the new addresses in their logs.
    for place in 0..3 {
        nodes.stop(place).await;
    }
    for place in 0..3 {
        let mut options = nodes.options(place);
        options.network.as_mut().unwrap().join.clear();
        nodes.start_with(place, options).await;
    }
    let leader = nodes.leader().await;
    write(nodes.handle(leader), "after", "v").await.unwrap();
    for place in 0..3 {
        let machine = nodes.handle(place).read(PATIENCE).await.unwrap();
        assert_eq!(value_of(&machine, "after"), Some(Value::from("v")));
    }
}

/// A newer address in the log replaces the address that a node learned from the learner directly.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_leader_reaches_a_learner_at_its_new_address() {
    let mut nodes = Nodes::places(4, 3);
    for place in 0..3 {
        nodes.start(place).await;
    }
    nodes.wait_for_bootstrap().await;
    let leader = nodes.leader().await;
    let heir = (leader + 1) % 3;
    // The learner joins through one follower, which learns its address directly.
    let learner = |nodes: &Nodes, door: usize| {
        let mut options = nodes.options(3);
        options.is_eligible = false;
        options.network.as_mut().unwrap().join = vec![nodes.addresses[door].clone()];
        options
    };
    let options = learner(&nodes, heir);
    nodes.start_with(3, options).await;
    all_are_known(&nodes).await;
    // The learner restarts on another port and contacts only the leader.
    nodes.stop(3).await;
    nodes.addresses[3] = nodes::free_address();
    let options = learner(&nodes, leader);
    nodes.start_with(3, options).await;
    all_are_known(&nodes).await;
    let id = nodes.status(heir).await.unwrap().raft.id;
    // The leader abandons a transfer after one election timeout, so the test repeats it.
    eventually("the follower leads", async || {
        nodes.handle(leader).request(Request::Transfer(id), PATIENCE).await.ok()?;
        nodes.status(heir).await.filter(|status| status.raft.role == Role::Leader)
    })
    .await;
    nodes.stop(leader).await;
    write(nodes.handle(heir), "late", "v").await.unwrap();
    let mut published = nodes.handle(3).published();
    let arrived = published
        .wait_for(|published| value_of(&published.machine, "late") == Some(Value::from("v")));
    tokio::time::timeout(PATIENCE, arrived).await.expect("it is reached").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_reconnects_after_all_nodes_restart_on_other_ports() {
    let mut nodes = Nodes::founded(3).await;
    write(nodes.handle(0), "k", "v").await.unwrap();
    for place in 0..3 {
        nodes.stop(place).await;
        nodes.addresses[place] = nodes::free_address();
    }
    for place in 0..3 {
        nodes.start(place).await;
    }
    let machine = nodes.handle(1).read(PATIENCE).await.unwrap();
    assert_eq!(value_of(&machine, "k"), Some(Value::from("v")));
    all_are_known(&nodes).await;
}

/// After a failure, `close` has no other task to wait for, so nothing else lets the listeners end.
#[tokio::test]
async fn address_is_free_as_soon_as_a_failed_node_is_closed() {
    let (nodes, disk) = (Nodes::places(1, 1), Lent::default());
    let opening = ClusterNode::open(disk.clone(), nodes.options(0), RandomNumbers::from_system());
    let mut node = opening.await.unwrap();
    write(node.handle(), "k", "v").await.unwrap();
    disk.0.lock().unwrap().fail_next_sync();
    write(node.handle(), "k", "w").await.unwrap_err();
    node.ended().await.unwrap_err();
    tokio::time::sleep(Duration::from_millis(100)).await;

    node.close().await;
    std::net::TcpListener::bind(&nodes.addresses[0]).unwrap();
}
