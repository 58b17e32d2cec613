//! Tests what a node answers while one of its disks hangs.

use std::sync::mpsc;
use std::time::Duration;

use plimsoll::client::{Client, ClientOptions};
use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::gossip::ReplicaKind;
use plimsoll::limits::CRDT_INBOX_MAX;
use plimsoll::node::{ClusterNode, Disks, NodeHandle, RandomNumbers};
use plimsoll::protocol::Phase;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::helpers::replicas::{SPACES, joined, key, open_on, put, read, value};
use crate::support::lent::Lent;
use crate::support::nodes::{self, Nodes, PATIENCE, STALL, member_status, value_of, write};
use crate::support::wait::eventually;

const DISK_HANGS: &str = "the disk of the node does not respond";

/// Makes all operations of a disk wait until the result is dropped.
fn hang(disk: &Lent) -> mpsc::Sender<()> {
    let disk = disk.clone();
    let (release, released) = mpsc::channel();
    let (confirm, confirmed) = mpsc::channel();
    std::thread::spawn(move || {
        let _held = disk.0.lock().unwrap();
        confirm.send(()).unwrap();
        _ = released.recv();
    });
    confirmed.recv().unwrap();
    release
}

async fn reports_its_disk(node: &NodeHandle) -> bool {
    let status = timeout(STALL, member_status(node)).await.expect("the status answers");
    status.unwrap().waits_for.is_some_and(|why| why.contains(DISK_HANGS))
}

async fn wait_for_stall(node: &NodeHandle, is_stalled: bool) {
    let look = async || (reports_its_disk(node).await == is_stalled).then_some(());
    eventually("the status follows the disk", look).await;
}

#[tokio::test]
async fn status_answers_while_writes_fill_the_queue_of_a_hung_disk() {
    let disk = Lent::default();
    let node = open_on(&Lent::default(), &disk).await.unwrap();
    joined(node.handle()).await;
    let hung = hang(&disk);

    // The first write has to reserve timestamps on the disk, and the others wait behind it.
    let mut writes = JoinSet::new();
    for _ in 0..CRDT_INBOX_MAX + 100 {
        let crdt = node.handle().crdt().clone();
        writes.spawn(async move { put(&crdt, ReplicaKind::Volatile, "k", "v").await });
    }
    wait_for_stall(node.handle(), true).await;
    let status = timeout(STALL, node.handle().status()).await.unwrap().unwrap();
    assert_eq!(status.crdt.unwrap().replicas.len(), 2);
    assert!(writes.try_join_next().is_none(), "the writes still wait");

    // The Raft log has a disk of its own here.
    write(node.handle(), "k", "v").await.unwrap();

    drop(hung);
    for result in writes.join_all().await {
        result.unwrap();
    }
}

#[tokio::test]
async fn status_answers_while_the_disk_hangs_during_the_bootstrap() {
    let disk = Lent::default();
    let node = open_on(&disk, &Lent::default()).await.unwrap();
    // This runtime has one thread, so the node has not yet begun to create its cluster.
    let hung = hang(&disk);
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let status = timeout(STALL, node.handle().status()).await.unwrap().unwrap();
        assert!(matches!(status.phase, Phase::Founding(_)));
    }
    drop(hung);
    write(node.handle(), "k", "v").await.unwrap();
}

#[tokio::test]
async fn status_answers_while_a_node_with_a_hung_disk_stops() {
    let disk = Lent::default();
    let node = open_on(&Lent::default(), &disk).await.unwrap();
    joined(node.handle()).await;
    // The stop gives back the timestamps that this write has reserved.
    put(node.handle().crdt(), ReplicaKind::Volatile, "k", "v").await.unwrap();
    let hung = hang(&disk);
    tokio::select! {
        () = node.close() => panic!("the stop waits for the disk"),
        () = wait_for_stall(node.handle(), true) => {}
    }
    drop(hung);
}

#[tokio::test]
async fn stalled_node_refuses_new_writes_and_leaves_queued_ones_unknown() {
    let disks = [Lent::default(), Lent::default()];
    let node = open_on(&disks[0], &disks[1]).await.unwrap();
    let node = node.handle();
    joined(node).await;
    write(node, "first", "v").await.unwrap();
    let hung = disks.each_ref().map(hang);

    // These writes arrive before the node knows of its stall, and end afterwards.
    let time_limit = Duration::from_secs(8);
    let (crdt_write, raft_write) = tokio::join!(
        node.crdt().put(ReplicaKind::Durable, key("queued"), value("v"), None, time_limit),
        node.request(nodes::put("queued", "v"), time_limit),
    );
    assert_eq!(crdt_write.unwrap_err().outcome(), Some(Outcome::Unknown));
    assert_eq!(raft_write.unwrap_err().outcome, Outcome::Unknown);
    wait_for_stall(node, true).await;

    let mut refusals = vec![write(node, "new", "v").await.unwrap_err().to_error()];
    for space in SPACES {
        refusals.push(put(node.crdt(), space, "new", "v").await.unwrap_err());
        refusals.push(node.crdt().delete(space, key("new"), PATIENCE).await.unwrap_err());
        assert!(node.crdt().replica(space).await.is_ok(), "reads need no disk");
    }
    for error in refusals {
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Some(Outcome::None)));
        assert!(error.retryable() && error.message().contains(DISK_HANGS), "{error}");
    }

    drop(hung);
    wait_for_stall(node, false).await;
    write(node, "later", "v").await.unwrap();
    assert_eq!(value_of(&node.read(PATIENCE).await.unwrap(), "new"), None);
    for space in SPACES {
        put(node.crdt(), space, "later", "v").await.unwrap();
        assert_eq!(read(node.crdt(), space, "new").await, None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_writes_to_the_next_node_if_the_first_knows_of_its_stall() {
    let mut nodes = Nodes::places(3, 3);
    let raft_disks: [Lent; 3] = Default::default();
    for (place, raft) in raft_disks.iter().enumerate() {
        let disks = Disks { raft: raft.clone(), crdt: Some(Lent::default()) };
        let node = ClusterNode::open_on(disks, nodes.options(place), RandomNumbers::from_system());
        nodes.nodes[place] = Some(node.await.unwrap());
    }
    nodes.wait_for_bootstrap().await;
    for place in 0..3 {
        joined(nodes.handle(place)).await;
    }
    let _hung = hang(&raft_disks[0]);
    // The write gives the disk something to do, whatever its own result is.
    _ = write(nodes.handle(1), "k", "v").await;
    wait_for_stall(nodes.handle(0), true).await;

    let client_of = |addresses: &[String]| {
        let secret = nodes.secret.clone();
        Client::new(ClientOptions { addresses: addresses.to_vec(), secret, name: "test".into() })
    };
    for space in SPACES {
        let client = client_of(&nodes.addresses[..1]);
        let write = client.replica_put(space, key("refused"), value("v"), None, PATIENCE);
        let error = write.await.unwrap_err();
        assert_eq!(error.outcome(), Some(Outcome::None), "{error}");
        assert!(error.message().contains(DISK_HANGS), "{error}");

        let client = client_of(&nodes.addresses);
        let write = client.replica_put(space, key("k"), value("v"), None, PATIENCE);
        let written = write.await.unwrap();
        let second = nodes.status(1).await.unwrap().raft.id;
        assert_eq!(written.stamp.author.member.0, second.0);
    }
}
