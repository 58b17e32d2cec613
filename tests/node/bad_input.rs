//! Tests nodes with invalid input, at their start or from a peer that knows the secret.
//!
//! Each case must end in a clear error or cost little, and must not disturb other nodes.
//! `client_attacks.rs` tests misbehaving clients, and `processes_bad_input.rs` the messages of
//! processes at their start.

use crate::helpers::transport;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::helpers::transport::RawPeer;
use crate::support::nodes::{Nodes, PATIENCE, STALL, Wall, open, value_of, write};
use crate::support::wait::eventually;
use plimsoll::clock::Clock;
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::entry::{Condition, Key, PutOptions, Ttl};
use plimsoll::error::ErrorKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Command, QualifiedKey, Write};
use plimsoll::limits::FRAME_BYTES_MAX;
use plimsoll::node::{ClusterNode, NetworkOptions, NodeOptions, RandomNumbers};
use plimsoll::protocol::Phase;
use plimsoll::raft::{BootstrapStatus, ClusterId, Member, RaftId, Request, Role as RaftRole};
use plimsoll::storage_fs::FsDisk;
use plimsoll::store::{RaftStore, StoreHandle};
use plimsoll::transport::{Connection, Greeting, Role, TransportError, connect};
use plimsoll::value::{Encoded, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// The files of a folder.
fn image(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let files = std::fs::read_dir(folder).unwrap().map(Result::unwrap);
    let files = files.filter(|file| file.file_name() != "lock");
    files
        .map(|file| {
            let name = file.file_name().into_string().unwrap();
            (name, std::fs::read(file.path()).unwrap())
        })
        .collect()
}

#[tokio::test]
async fn newer_data_format_is_rejected_by_file_and_left_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let options = || NodeOptions::alone("solo", Arc::new(Wall(0)));
    let node = open(folder.path(), options()).await;
    write(node.handle(), "k", "v").await.unwrap();
    node.close().await;
    let sound = image(folder.path());
    assert!(sound.len() >= 3, "{:?}", sound.keys());
    for (name, bytes) in &sound {
        let mut newer = bytes.clone();
        if name.starts_with("log-") {
            newer[38] = 2;
            let checksum = xxhash_rust::xxh3::xxh3_64(&newer[8..512]);
            newer[..8].copy_from_slice(&checksum.to_be_bytes());
        } else {
            newer[7] = 2;
        }
        std::fs::write(folder.path().join(name), &newer).unwrap();
        let before = image(folder.path());
        let disk = FsDisk::open(folder.path()).unwrap();
        let opened = ClusterNode::open(disk, options(), RandomNumbers::from_system()).await;
        let error = opened.err().unwrap();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        assert!(error.message().contains(name) && error.message().contains("version 2"), "{error}");
        assert_eq!(image(folder.path()), before, "{name}");
        std::fs::write(folder.path().join(name), bytes).unwrap();
    }
    let node = open(folder.path(), options()).await;
    let machine = node.handle().read(PATIENCE).await.unwrap();
    assert_eq!(value_of(&machine, "k"), Some(Value::from("v")));
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for (name, bytes) in image(from) {
        std::fs::write(to.join(name), bytes).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_data_of_another_cluster_serves_nothing() {
    let mut foreign = Nodes::founded(3).await;
    write(foreign.handle(0), "k", "foreign").await.unwrap();
    for place in 0..3 {
        foreign.stop(place).await;
    }
    let mut nodes = Nodes::founded(3).await;
    write(nodes.handle(0), "k", "own").await.unwrap();
    nodes.stop(2).await;
    std::fs::remove_dir_all(nodes.data_dir(2)).unwrap();
    copy(&foreign.data_dir(2), &nodes.data_dir(2));
    nodes.start(2).await;
    let failure = nodes.handle(2).read(Duration::from_secs(3)).await.unwrap_err();
    assert_eq!(failure.to_error().kind(), ErrorKind::Unavailable, "{failure}");
    let (own, other) = (nodes.status(0).await.unwrap(), nodes.status(2).await.unwrap());
    assert_ne!(own.cluster, other.cluster);
    assert_eq!(other.raft.leader, None, "the foreign node finds no leader");
    assert_eq!(own.raft.voters.len(), 3, "the voters are unchanged");
    write(nodes.handle(0), "later", "v").await.unwrap();
    let machine = nodes.handle(1).read(PATIENCE).await.unwrap();
    assert_eq!(value_of(&machine, "k"), Some(Value::from("own")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_the_data_folder_of_another_becomes_that_member() {
    let mut nodes = Nodes::founded(3).await;
    write(nodes.handle(0), "k", "v").await.unwrap();
    let (moved, gone) = (nodes.status(1).await.unwrap().raft.id, nodes.status(2).await.unwrap());
    nodes.stop(1).await;
    nodes.stop(2).await;
    std::fs::remove_dir_all(nodes.data_dir(2)).unwrap();
    std::fs::rename(nodes.data_dir(1), nodes.data_dir(2)).unwrap();
    nodes.start(2).await;
    let status = nodes.status(2).await.unwrap();
    assert_eq!(status.raft.id, moved, "an id goes with its directory");
    assert_ne!(status.raft.id, gone.raft.id);
    eventually("it is known by the name and the address that it has now", async || {
        let (name, address) = ("n2".to_owned(), nodes.addresses[2].clone());
        let known = nodes.status(0).await?.members.get(&moved)?.clone();
        (known == Member { id: moved, name, address }).then_some(())
    })
    .await;
    nodes.start(1).await;
    eventually("the place with an empty directory is taken in as a new node", async || {
        let status = nodes.status(0).await?;
        let new = nodes.status(1).await?.raft.id;
        let both_vote = status.raft.voters.is_superset(&[new, moved].into());
        (both_vote && status.raft.outgoing.is_empty()).then_some(())
    })
    .await;
    let machine = nodes.handle(1).read(PATIENCE).await.unwrap();
    assert_eq!(value_of(&machine, "k"), Some(Value::from("v")));
}

#[tokio::test]
async fn unreachable_addresses_are_retried_and_logged() {
    let mut nodes = Nodes::places(3, 3);
    // One address accepts connections and closes them at once. The other has no listener.
    let listener = TcpListener::bind(&nodes.addresses[1]).await.unwrap();
    let attempts = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&attempts);
    let closing = tokio::spawn(async move {
        while listener.accept().await.is_ok() {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    });
    nodes.start(0).await;
    let began = std::time::Instant::now();
    let read = nodes.handle(0).read(Duration::from_secs(4)).await;
    let failure = read.unwrap_err();
    assert_eq!(failure.to_error().kind(), ErrorKind::Unavailable, "{failure}");
    assert!(began.elapsed() < Duration::from_secs(4) + STALL);
    let status = nodes.handle(0).status().await.unwrap();
    assert_eq!(status.name, "n0");
    assert_eq!(status.phase, Phase::Founding(BootstrapStatus::Waiting { seen: 1 }));
    let attempts = attempts.load(Ordering::Relaxed);
    assert!((3..=20).contains(&attempts), "{attempts} attempts in four seconds");
    closing.abort();
}

fn put_for(name: &str, seconds: f64) -> Request {
    let key = QualifiedKey::new(&Keyspace::new("app").unwrap(), &Key::new(name).unwrap());
    let (value, ttl) = (Encoded::new(&Value::from("v")).unwrap(), Ttl::from_seconds(seconds));
    let write = Write::Put { key, value, ttl: ttl.unwrap(), condition: Condition::None };
    Request::Write(Command::new(Action::Write { write, make_room: false }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_wrong_by_an_hour_expires_no_entry_early() {
    const HOUR_MS: i64 = 3_600_000;
    for off_ms in [HOUR_MS, -HOUR_MS] {
        let mut nodes = Nodes::places(3, 3);
        for place in 0..3 {
            let wrong = if place == 2 { off_ms } else { 0 };
            let options = NodeOptions { clock: Arc::new(Wall(wrong)), ..nodes.options(place) };
            nodes.start_with(place, options).await;
        }
        // A node whose clock is off may win the first election, but hands over to one that is right.
        let leader = eventually("a node with a right clock leads", async || {
            Some(nodes.leader().await).filter(|&leader| leader != 2)
        })
        .await;
        nodes.handle(2).request(put_for("long", 600.0), PATIENCE).await.unwrap();
        // The leader is gone: two of three answer, and disagree.
        nodes.stop(leader).await;
        let good = 1 - leader;
        // A campaign that began before the stop may have seen two right clocks. A restart forces
        // another election.
        if nodes.status(good).await.unwrap().raft.role != RaftRole::Follower {
            nodes.stop(good).await;
            nodes.start(good).await;
        }
        let status = eventually("the leader reports its status", async || {
            let status = nodes.status(nodes.leader().await).await?;
            (status.raft.role == RaftRole::Leader).then_some(status)
        })
        .await;
        assert!(status.raft.was_elected_while_clocks_disagreed, "{off_ms}: it is said");
        let began = std::time::Instant::now();
        nodes.handle(good).request(put_for("short", 1.0), PATIENCE).await.unwrap();
        let machine = nodes.handle(2).read(PATIENCE).await.unwrap();
        assert_eq!(value_of(&machine, "long"), Some(Value::from("v")), "{off_ms}");
        // Log time has whole milliseconds, so the TTL can end slightly before a full second.
        if began.elapsed() < Duration::from_millis(990) {
            assert_eq!(value_of(&machine, "short"), Some(Value::from("v")), "{off_ms}");
        }
        let real = Wall(0).now().0;
        let log_time = machine.log_time().0;
        assert!(log_time.abs_diff(real) < 60_000, "{off_ms}: {log_time} at {real}");
        // Log time still advances.
        eventually("the short one expires", async || {
            let machine = nodes.handle(good).read(PATIENCE).await.ok()?;
            value_of(&machine, "short").is_none().then_some(())
        })
        .await;
        let machine = nodes.handle(good).read(PATIENCE).await.unwrap();
        assert_eq!(value_of(&machine, "long"), Some(Value::from("v")), "{off_ms}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deadline_holds_when_one_clock_is_ahead_and_another_node_is_down() {
    let mut nodes = Nodes::places(3, 3);
    for (place, off_ms) in [0, 0, 3_600_000].into_iter().enumerate() {
        let options = NodeOptions { clock: Arc::new(Wall(off_ms)), ..nodes.options(place) };
        nodes.start_with(place, options).await;
    }
    nodes.wait_for_bootstrap().await;
    nodes.stop(1).await;
    let before = eventually("the lag follows the wrong clock", async || {
        nodes.handle(0).read(PATIENCE).await.ok().filter(|machine| machine.lag_ms() > 3_000_000)
    })
    .await;
    let session = ClusterSession::new(ClusterAccess::Node(nodes.handle(0).clone()));
    let store = RaftStore::new(session.into(), Keyspace::new("s").unwrap());
    let store = StoreHandle::new("app:s", Arc::new(store));
    let deadline = async || nodes.handle(0).read(PATIENCE).await.unwrap().next_deadline().unwrap();

    let now = Wall(0).now();
    store.set("n", 1, Some(Ttl::until(now.after(1_800_000), now))).await.unwrap();
    let first = deadline().await;
    assert!((1_799_000..1_900_000).contains(&(first.0 - before.log_time().0)), "{first:?}");

    // An older client keeps a deadline by repeating the time of day that it has read.
    let entry = store.entry("n").await.unwrap().unwrap();
    let ttl = entry.expires_at.map(|it| Ttl::until(it, now));
    store
        .put("n", 2, PutOptions { ttl, condition: Condition::Version(entry.version) })
        .await
        .unwrap();
    let repeated = deadline().await;
    assert!(repeated.0.abs_diff(first.0) < 100_000, "{first:?} becomes {repeated:?}");

    assert_eq!(store.increment("n", 1, Default::default()).await.unwrap(), 3);
    assert_eq!(deadline().await, repeated);
}

fn peer(cluster: Option<ClusterId>) -> Greeting {
    let (name, address) = ("peer".to_owned(), "127.0.0.1:1".to_owned());
    Greeting { role: Role::Peer, cluster, id: Some(RaftId(77)), name, address }
}

async fn connection(nodes: &Nodes, greeting: &Greeting) -> Connection {
    connect(&nodes.addresses[0], &nodes.secret, greeting, PATIENCE).await.unwrap()
}

/// Returns true if the peer closes the connection within five seconds.
async fn ends(mut connection: Connection) -> bool {
    let end = timeout(Duration::from_secs(5), connection.receiver.receive()).await;
    matches!(end, Ok(Ok(None) | Err(TransportError::Broken { .. } | TransportError::Cut { .. })))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_of_another_cluster_is_disconnected_at_once() {
    let nodes = Nodes::founded(3).await;
    let own = nodes.status(0).await.unwrap().cluster;
    let foreign = peer(Some(ClusterId(own.0.wrapping_add(1))));
    assert!(ends(connection(&nodes, &foreign).await).await);
    let known = connection(&nodes, &peer(Some(own))).await;
    assert_eq!(known.peer.cluster, Some(own));
    assert!(!ends(known).await, "one of its own is listened to");
    write(nodes.handle(0), "k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_peer_message_ends_only_its_connection() {
    let nodes = Nodes::founded(3).await;
    // A stall can cause an election in one round. Harmful messages would cause one in every round.
    eventually("a round of invalid messages leaves the term unchanged", async || {
        let before = nodes.status(0).await.unwrap();
        send_invalid_messages(&nodes, Some(before.cluster)).await;
        write(nodes.handle(1), "k", "v").await.unwrap();
        let after = nodes.status(0).await.unwrap();
        assert_eq!(after.members, before.members);
        (after.raft.term == before.raft.term).then_some(())
    })
    .await;
}

/// Sends invalid messages to the first node, and checks that each one ends its connection.
async fn send_invalid_messages(nodes: &Nodes, cluster: Option<ClusterId>) {
    let garbage: [&[u8]; 7] = [b"", &[9], &[0, 0], &[1], &[1, 2, 3], &[3, 0xff], &[0xff; 100_000]];
    for frame in garbage {
        let mut bad = connection(nodes, &peer(cluster)).await;
        bad.sender.push(frame).unwrap();
        bad.sender.flush().await.unwrap();
        let shown = &frame[..frame.len().min(8)];
        assert!(ends(bad).await, "{shown:x?}");
    }
    for text in [&(FRAME_BYTES_MAX as u32 + 1).to_be_bytes()[..], &transport::frame(&[0])[..4]] {
        let (own, mut others) = tokio::io::duplex(1 << 20);
        let mut stream = TcpStream::connect(&nodes.addresses[0]).await.unwrap();
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut others, &mut stream).await });
        let mut raw = RawPeer::open(own).await;
        raw.send(&transport::frame(&peer(cluster).encode().unwrap())).await;
        assert!(!raw.receive().await.is_empty(), "the node greets");
        raw.send(text).await;
        raw.stream.shutdown().await.unwrap();
        let mut rest = Vec::new();
        let end = timeout(Duration::from_secs(5), raw.stream.read_to_end(&mut rest)).await;
        assert!(end.is_ok(), "{text:x?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_wrong_secret_reports_it_and_serves_nothing() {
    let mut nodes = Nodes::founded(3).await;
    nodes.stop(2).await;
    let secret = plimsoll::transport::Secret::from_bytes([8; 32]);
    let error = connect(&nodes.addresses[0], &secret, &peer(None), PATIENCE).await.unwrap_err();
    assert_eq!(error, TransportError::Secret);
    let mut options = nodes.options(2);
    options.network = options.network.map(|network| NetworkOptions { secret, ..network });
    nodes.start_with(2, options).await;
    let failure = nodes.handle(2).read(Duration::from_secs(2)).await.unwrap_err();
    assert_eq!(failure.to_error().kind(), ErrorKind::Unavailable, "{failure}");
    write(nodes.handle(0), "k", "v").await.unwrap();
    // With the right one it goes on where it was.
    nodes.stop(2).await;
    nodes.start(2).await;
    let machine = nodes.handle(2).read(PATIENCE).await.unwrap();
    assert_eq!(value_of(&machine, "k"), Some(Value::from("v")));
}
