//! Tests `store.kv.crdt` over client connections to a cluster, with loopback connections and real
//! files.
//!
//! It must behave as on the node itself. The tests also cover clients that stay with one node,
//! clients that change to another one, and writes without a response.

use crate::support::nodes;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::helpers::client::{Cluster, key, keyspace};
use crate::support::false_node::FalseNode;
use crate::support::nodes::{PATIENCE, STALL};
use crate::support::wait::eventually;
use plimsoll::client::{Client, ClientOptions};
use plimsoll::clock::Clock as _;
use plimsoll::cluster::ClusterAccess;
use plimsoll::entry::{Entry, ListQuery, PutOptions, Ttl, Version};
use plimsoll::error::{Error, ErrorKind, Outcome, Result};
use plimsoll::gossip::ReplicaKind;
use plimsoll::limits::PAGE_BYTES_MAX;
use plimsoll::node::{ClusterNode, Disks, NetworkOptions, RandomNumbers};
use plimsoll::policy::{
    Actor, Effect, Field, Operand, Operator, Pattern, Policies, Policy, PolicyCondition, Rights,
};
use plimsoll::raft::{MemberChange, Request};
use plimsoll::storage_fs::FsDisk;
use plimsoll::store::{CrdtStore, StoreHandle};
use plimsoll::transport::Secret;
use plimsoll::value::{Encoded, Value};

/// Three nodes with replicas that have joined, and where they take clients.
async fn founded() -> Cluster {
    founded_saying(&[None; 3]).await
}

/// Starts a cluster with one node for each `durable` setting. None leaves the setting out.
async fn founded_saying(durable: &[Option<bool>]) -> Cluster {
    let count = durable.len();
    let nodes = nodes::Nodes::places(count, count);
    let clients = (0..count).map(|_| nodes::free_address()).collect();
    let mut cluster = Cluster { nodes, clients };
    for (place, durable) in durable.iter().enumerate() {
        start(&mut cluster, place, *durable).await;
    }
    for place in 0..count {
        for space in [ReplicaKind::Volatile, ReplicaKind::Durable] {
            let replicas = cluster.nodes.handle(place).crdt();
            eventually("it has joined", async || replicas.replica(space).await.ok()).await;
        }
    }
    cluster
}

async fn start(cluster: &mut Cluster, place: usize, durable: Option<bool>) {
    let mut options = cluster.nodes.options(place);
    let space = |durable| if durable { ReplicaKind::Durable } else { ReplicaKind::Volatile };
    options.namespaces = durable.map(|durable| (keyspace(), space(durable))).into_iter().collect();
    let network = options.network.take().unwrap();
    let listen_clients = Some(cluster.clients[place].clone());
    options.network = Some(NetworkOptions { listen_clients, ..network });
    let folder = cluster.nodes.data_dir(place);
    let open = |name| FsDisk::open(&folder.join(name)).unwrap();
    let disks = Disks { raft: open("raft"), crdt: Some(open("kvcrdt")) };
    let node = ClusterNode::open_on(disks, options, RandomNumbers::from_system()).await.unwrap();
    cluster.nodes.nodes[place] = Some(node);
}

fn store(access: ClusterAccess, durable: bool) -> StoreHandle {
    StoreHandle::new("app:sessions", Arc::new(CrdtStore::new(access, keyspace(), durable)))
}

fn on_node(cluster: &Cluster, place: usize) -> StoreHandle {
    store(ClusterAccess::Node(cluster.nodes.handle(place).clone()), false)
}

async fn write(store: &StoreHandle, key: &str, value: impl Into<Value>) -> Entry {
    store.put(key, value, PutOptions::default()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_gets_the_same_crdt_results_as_its_node() {
    let cluster = founded().await;
    for durable in [false, true] {
        let through = store(ClusterAccess::Client(cluster.client_from(1)), durable);
        let itself = store(ClusterAccess::Node(cluster.nodes.handle(1).clone()), durable);
        assert_eq!(through.info().unwrap(), itself.info().unwrap());

        let options = PutOptions { ttl: Ttl::from_ms(60_000).unwrap(), ..PutOptions::default() };
        let written = through.put("a", Value::from(1.0), options).await.unwrap();
        let left = written.expires_at.unwrap().0 - nodes::Wall(0).now().0;
        assert!((50_000..=60_000).contains(&left), "by the clock of the node: {left}");
        assert_eq!(itself.entry("a").await.unwrap(), Some(written.clone()));
        assert_eq!(through.entry("a").await.unwrap(), Some(written.clone()));
        let on_node = write(&itself, "b", "from the node").await;
        assert!(on_node.version.to_string() > written.version.to_string());
        assert_eq!(through.get("b").await.unwrap(), Some("from the node".into()));
        assert!(through.has("a").await.unwrap() && !through.has("none").await.unwrap());
        assert_eq!(through.entry("none").await.unwrap(), None);
        for limit in [1, 2, 100] {
            let query = ListQuery::new().limit(limit);
            assert_eq!(through.list(&query).await.unwrap(), itself.list(&query).await.unwrap());
        }
        assert!(through.delete("a", None).await.unwrap());
        assert!(!through.delete("a", None).await.unwrap());
        assert!(!itself.has("a").await.unwrap());
        let brief = PutOptions { ttl: Ttl::from_ms(30).unwrap(), ..PutOptions::default() };
        through.put("brief", 1, brief).await.unwrap();
        tokio::time::sleep(Duration::from_millis(40)).await;
        assert!(!through.has("brief").await.unwrap());
        assert!(!through.delete("brief", None).await.unwrap(), "an expired entry is absent");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_of_a_client_reaches_every_node() {
    let cluster = founded().await;
    let first = store(ClusterAccess::Client(cluster.client_from(0)), false);
    let other = store(ClusterAccess::Client(cluster.client_from(2)), false);
    write(&first, "k", "one").await;
    let seen = async || other.entry("k").await.unwrap();
    let entry = eventually("the other node shows it", seen).await;
    // A node that has seen a write gives its next write a later version.
    let later = write(&other, "k", "two").await;
    assert!(later.version.to_string() > entry.version.to_string());
    for place in 0..3 {
        let shows = on_node(&cluster, place);
        let is_later = async || (shows.entry("k").await.unwrap()? == later).then_some(());
        eventually("every node shows the later one", is_later).await;
    }
}

/// Waits until a node disagrees with `others` nodes about `durable`. Returns true if the node
/// rejects the namespace.
async fn disputes(cluster: &Cluster, place: usize, others: usize) -> bool {
    eventually(&format!("{place} disputes with {others}"), async || {
        let figures = cluster.nodes.handle(place).crdt().status().await?;
        let [dispute] = &figures.durability_conflicts[..] else { return None };
        (dispute.others.len() == others).then_some(dispute.is_refused)
    })
    .await
}

fn assert_disputed<T: std::fmt::Debug>(result: Result<T>, outcome: Option<Outcome>) {
    let error = result.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Invalid, outcome), "{error}");
    assert_eq!(error.detail("reason"), Some(&"durable".into()), "{error}");
    assert!(error.message().contains("write the same in all configurations"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minority_value_of_durable_is_rejected_by_its_node() {
    // In a tie, the namespace is durable.
    for says in [&[Some(true), Some(false)][..], &[Some(false), Some(false), Some(true)]] {
        let mut cluster = founded_saying(says).await;
        let odd = says.len() - 1;
        let most = says[0].unwrap();
        assert!(disputes(&cluster, odd, odd).await, "it refuses");
        for place in 0..odd {
            assert!(!disputes(&cluster, place, 1).await, "the others go on");
        }
        let own = |place, durable| {
            store(ClusterAccess::Node(cluster.nodes.handle(place).clone()), durable)
        };
        let (refusing, serving) = (own(odd, !most), own(0, most));
        write(&serving, "k", "v").await;
        assert_disputed(refusing.get("k").await, None);
        assert_disputed(refusing.has("k").await, None);
        assert_disputed(refusing.list(&ListQuery::new()).await, None);
        assert_disputed(refusing.set("k", 1, None).await, Some(Outcome::None));
        assert_disputed(refusing.delete("k", None).await, Some(Outcome::None));

        // Through any node nothing new gets to where it would not be looked for.
        for place in 0..says.len() {
            let client = || ClusterAccess::Client(cluster.client_from(place));
            write(&store(client(), most), "c", place as i64).await;
            let other = store(client(), !most);
            assert_disputed(other.set("c", 1, None).await, Some(Outcome::None));
            assert_disputed(other.get("c").await, None);
            assert_disputed(other.has("c").await, None);
            assert_disputed(other.delete("c", None).await, Some(Outcome::None));
            assert_disputed(other.list(&ListQuery::new().prefix("c")).await, None);
            // Only an operator can read and delete the entries that the namespace already holds.
            let space = if most { ReplicaKind::Volatile } else { ReplicaKind::Durable };
            let value = Encoded::new(&Value::from("left")).unwrap();
            let (replicas, left) = (cluster.nodes.handle(place).crdt(), format!("left{place}"));
            replicas.put(space, key(&left), value, None, PATIENCE).await.unwrap();
            let refusal = other.get(&left).await.unwrap_err();
            assert_eq!(refusal.detail("reason"), Some(&"old_data".into()), "{refusal}");
            let operator = cluster.client_from(place).for_operator();
            let other = store(ClusterAccess::Client(operator), !most);
            assert_eq!(other.get(&left).await, Ok(Some("left".into())));
            let page = other.list(&ListQuery::new().prefix(&*left)).await.unwrap();
            assert_eq!(page.items.len(), 1);
            assert_eq!(other.delete(&left, None).await, Ok(true));
            for node in 0..says.len() {
                let store = store(ClusterAccess::Client(cluster.client_from(node)), most);
                let has_delete = async || {
                    let replica = cluster.nodes.handle(node).crdt().replica(space).await.ok()?;
                    let entry = replica.map().entry(&key(&left));
                    entry.is_none_or(|entry| entry.is_delete()).then_some(())
                };
                eventually("the delete arrives", has_delete).await;
                eventually("the store serves again", async || store.has("k").await.ok()).await;
            }
        }

        cluster.nodes.stop(odd).await;
        start(&mut cluster, odd, Some(most)).await;
        let agreeing = store(ClusterAccess::Node(cluster.nodes.handle(odd).clone()), most);
        let reads = async || (agreeing.get("k").await.ok()?? == "v".into()).then_some(());
        eventually("it serves what the others hold", reads).await;
        for place in 0..says.len() {
            eventually("nothing is disputed", async || {
                let figures = cluster.nodes.handle(place).crdt().status().await?;
                figures.durability_conflicts.is_empty().then_some(())
            })
            .await;
        }
    }
}

/// A store of the namespace on a node itself.
fn own(cluster: &Cluster, place: usize, durable: bool) -> StoreHandle {
    store(ClusterAccess::Node(cluster.nodes.handle(place).clone()), durable)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tie_keeps_the_value_of_durable_in_force() {
    let mut cluster = founded_saying(&[Some(true), Some(false), Some(false)]).await;
    assert!(disputes(&cluster, 0, 2).await && !disputes(&cluster, 1, 1).await);
    write(&own(&cluster, 1, false), "k", "v").await;
    let id = cluster.nodes.status(2).await.unwrap().raft.id;
    eventually("one of the two is removed", async || {
        let change = Request::Change(vec![MemberChange::Remove(id)]);
        cluster.nodes.handle(1).request(change, Duration::from_secs(2)).await.ok()
    })
    .await;
    assert!(disputes(&cluster, 0, 1).await, "it refuses as before");
    assert!(!disputes(&cluster, 1, 1).await, "and the other one serves");
    assert_eq!(own(&cluster, 1, false).get("k").await, Ok(Some("v".into())));
    assert_disputed(own(&cluster, 0, true).get("k").await, None);

    // Nor does a node forget it that starts while it is cut off.
    for place in 0..3 {
        cluster.nodes.stop(place).await;
    }
    start(&mut cluster, 0, Some(true)).await;
    let replicas = cluster.nodes.handle(0).crdt();
    eventually("it serves", async || replicas.replica(ReplicaKind::Durable).await.ok()).await;
    assert_disputed(own(&cluster, 0, true).set("k", 1, None).await, Some(Outcome::None));
    assert!(disputes(&cluster, 0, 0).await, "the node rejects the namespace");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_node_does_not_change_durable_of_a_single_node() {
    for durable in [false, true] {
        let clients = (0..2).map(|_| nodes::free_address()).collect();
        let mut cluster = Cluster { nodes: nodes::Nodes::places(2, 1), clients };
        start(&mut cluster, 0, Some(durable)).await;
        let first = own(&cluster, 0, durable);
        eventually("it serves", async || first.set("k", "v", None).await.ok()).await;
        start(&mut cluster, 1, Some(!durable)).await;
        assert!(disputes(&cluster, 1, 1).await, "who joins refuses");
        assert!(!disputes(&cluster, 0, 1).await, "and the first one serves");
        assert_eq!(first.get("k").await, Ok(Some("v".into())));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_node_does_not_change_durable_while_a_member_is_down() {
    let clients = (0..4).map(|_| nodes::free_address()).collect();
    let mut cluster = Cluster { nodes: nodes::Nodes::places(4, 3), clients };
    for (place, says) in [Some(false), None, None].into_iter().enumerate() {
        start(&mut cluster, place, says).await;
    }
    cluster.nodes.wait_for_bootstrap().await;
    cluster.nodes.stop(2).await;
    eventually("it is missed", async || {
        let figures = cluster.nodes.handle(0).crdt().status().await?;
        figures.peers.iter().any(|sight| !sight.is_up).then_some(())
    })
    .await;
    for _ in 0..2 {
        start(&mut cluster, 3, Some(true)).await;
        assert!(disputes(&cluster, 3, 1).await, "who joins refuses");
        assert!(!disputes(&cluster, 0, 1).await, "and the first one serves");
        cluster.nodes.stop(3).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_move_on_from_a_node_that_stops() {
    let mut cluster = founded().await;
    let (stopped, has_stopped) = tokio::sync::watch::channel(false);
    let mut callers = Vec::new();
    for number in 0..8 {
        let sessions = store(ClusterAccess::Client(cluster.client_from(0)), false);
        write(&sessions, "k", number).await;
        let has_stopped = has_stopped.clone();
        callers.push(tokio::spawn(async move {
            while !*has_stopped.borrow() {
                sessions.has("k").await.unwrap();
                // The connection may end before the answer to a write, which nobody may repeat.
                if let Err(error) = sessions.put("k", number, PutOptions::default()).await {
                    assert_eq!(error.outcome(), Some(Outcome::Unknown), "{error}");
                }
            }
        }));
    }
    cluster.nodes.stop(0).await;
    stopped.send_replace(true);
    for caller in callers {
        caller.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_stays_with_its_node_without_a_majority() {
    let mut cluster = founded().await;
    let client = cluster.client_from(0);
    let sessions = store(ClusterAccess::Client(client.clone()), false);
    write(&sessions, "before", 1).await;
    for place in [1, 2] {
        cluster.kill(place);
    }
    let until = Instant::now() + Duration::from_secs(4);
    let brief = Duration::from_millis(300);
    let mut count = 0;
    while Instant::now() < until || (count <= 5 && Instant::now() < until + STALL) {
        let (confirmed, written) = tokio::join!(
            client.has(key("k"), brief),
            sessions.put("k", count, PutOptions::default())
        );
        assert!(confirmed.is_err(), "leadership cannot be confirmed");
        let entry = written.unwrap();
        assert_eq!(sessions.entry("k").await.unwrap(), Some(entry));
        count += 1;
    }
    assert!(count > 5, "{count}");
    assert!(sessions.has("before").await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_pages_respect_the_byte_limit_and_rights() {
    let cluster = founded().await;
    let own = on_node(&cluster, 0);
    let large = Value::from(vec![7; 1_000_000]);
    for number in 0..6 {
        write(&own, &format!("large:{number}"), large.clone()).await;
    }
    for number in 0..30 {
        let owner = if number % 3 == 0 { "mine" } else { "theirs" };
        write(&own, &format!("small:{number:02}:{owner}"), number).await;
    }
    let access = || ClusterAccess::Client(cluster.client_from(0));
    let page = store(access(), false).list(&ListQuery::new()).await.unwrap();
    assert!(page.has_more && page.items.len() * 1_000_000 >= PAGE_BYTES_MAX);
    assert!(page.items.len() < 6, "{}", page.items.len());

    let rights = rights_on_mine();
    let restricted = |access| {
        let store = Arc::new(CrdtStore::new(access, keyspace(), false));
        StoreHandle::with_rights("app:sessions", store, rights.clone())
    };
    let query = ListQuery::new().prefix("small:").limit(4);
    let (mut query, mut seen) = (query, Vec::new());
    loop {
        let page = restricted(access()).list(&query).await.unwrap();
        let node = ClusterAccess::Node(cluster.nodes.handle(0).clone());
        assert_eq!(restricted(node).list(&query).await.unwrap(), page);
        seen.extend(page.items.iter().map(|entry| entry.key.to_string()));
        if !page.has_more {
            break;
        }
        assert_eq!(page.items.len(), 4);
        query = query.after(page.cursor);
    }
    let mine: Vec<_> = (0..30).step_by(3).map(|n| format!("small:{n:02}:mine")).collect();
    assert_eq!(seen, mine);
}

/// The rights to list all and to read what ends in `:mine`.
fn rights_on_mine() -> Rights {
    let patterns = |text: &str| vec![Pattern::parse(text).unwrap()];
    let matches = PolicyCondition::new(
        Field::parse("key").unwrap(),
        Operator::parse("matches").unwrap(),
        Operand::One(":mine$".into()),
    );
    let policies: Policies = [
        Policy::new(Effect::Allow, patterns("store.key.list"), patterns("*")),
        Policy::new(Effect::Allow, patterns("store.key.get"), patterns("*"))
            .with_condition(matches.unwrap()),
    ]
    .into_iter()
    .collect();
    policies.rights(&Actor::anonymous(), "app:sessions")
}

fn client_of(nodes: &[&FalseNode]) -> Client {
    let addresses = nodes.iter().map(|node| node.address.clone()).collect();
    Client::new(ClientOptions { addresses, secret: Secret::from_bytes([7; 32]), name: "c".into() })
}

const ASK_REPLICA: u8 = 10;
const PUT: u8 = 3;

fn stamped(id: u8) -> Vec<u8> {
    [&[1, id, 16, 9, 0][..], &[0, 0, 0, 0, 0, 0, 0, 5], &[1, 0, 0]].concat()
}

fn nothing_shown(id: u8) -> Vec<u8> {
    vec![1, id, 14, 0]
}

fn refusal(id: u8, reason: &str) -> Vec<u8> {
    let kind = ErrorKind::ALL.iter().position(|kind| *kind == ErrorKind::Unavailable).unwrap();
    let mut frame = vec![1, id, 12, u8::try_from(kind).unwrap(), 2, b'n', b'o', 1];
    frame.push(u8::try_from(reason.len()).unwrap());
    frame.extend_from_slice(reason.as_bytes());
    frame
}

async fn put(client: &Client, name: &str) -> Result<()> {
    let value = Encoded::new(&Value::from("v")).unwrap();
    client.replica_put(ReplicaKind::Volatile, key(name), value, None, PATIENCE).await.map(drop)
}

#[tokio::test]
async fn only_reads_are_retried_after_the_connection_breaks() {
    let node = FalseNode::start(|number, id, ask| {
        assert_eq!(ask[0], ASK_REPLICA);
        match (number, ask[2] == PUT) {
            // Whether it was made, only this node knows.
            (_, true) | (1, false) => Vec::new(),
            (_, false) => vec![nothing_shown(id)],
        }
    })
    .await;
    let client = client_of(&[&node]);
    let error = put(&client, "k").await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Some(Outcome::Unknown)));
    assert!(!error.retryable());
    assert!(error.message().contains("the connection ended before"), "{error}");
    assert_eq!(node.asked(), 1, "it was sent once");
    let shown = client.replica_get(ReplicaKind::Volatile, key("k"), PATIENCE).await.unwrap();
    assert_eq!((shown, node.asked()), (None, 3), "the read was sent twice");
    let error = store(ClusterAccess::Client(client), false).set("k", "v", None).await.unwrap_err();
    assert_eq!(error.detail("outcome"), Some(&"unknown".into()));
    assert_eq!(error.detail("operation"), None, "the write has no operation id to look up");
}

#[tokio::test]
async fn client_switches_from_a_node_that_does_not_serve() {
    for reason in ["not_joined", "clock", "removed", "superseded"] {
        let first = FalseNode::start(move |_, id, _| vec![refusal(id, reason)]).await;
        let second = FalseNode::start(|_, id, _| vec![stamped(id)]).await;
        let error = put(&client_of(&[&first]), "k").await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Some(Outcome::None)));
        assert!(error.retryable());
        assert_eq!(error.detail("reason"), Some(&reason.into()));
        put(&client_of(&[&first, &second]), "k").await.unwrap();
        assert_eq!(second.asked(), 1);
    }
    // An error that every node would return does not make the client switch nodes.
    let full = FalseNode::start(|_, id, _| vec![refusal(id, "tombstones")]).await;
    let other = FalseNode::start(|_, id, _| vec![stamped(id)]).await;
    let client = client_of(&[&full, &other]);
    let until = Instant::now() + Duration::from_millis(1_500);
    while Instant::now() < until {
        put(&client, "k").await.unwrap_err();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(other.asked(), 0);
}

#[tokio::test]
async fn client_waits_for_outstanding_responses_before_switching_nodes() {
    let held = Arc::new(Mutex::new(None));
    let noted = Arc::clone(&held);
    // The first write is answered a moment after the second was refused.
    let first = FalseNode::start(move |_, id, ask| {
        let mut held = noted.lock().unwrap();
        if ask.windows(4).any(|it| it == b"slow") {
            *held = Some(id);
            return vec![vec![0]];
        }
        let refused = refusal(id, "clock");
        held.take().map_or(vec![refused.clone()], |slow| vec![refused, stamped(slow)])
    })
    .await;
    let second = FalseNode::start(|_, id, _| vec![stamped(id)]).await;
    let client = client_of(&[&first, &second]);
    let slow = tokio::spawn({
        let client = client.clone();
        async move { put(&client, "slow").await }
    });
    eventually("it is under way", async || held.lock().unwrap().map(drop)).await;
    let (other, slow) = tokio::join!(put(&client, "elsewhere"), slow);
    assert_eq!(slow.unwrap(), Ok(()), "the answer was waited for");
    assert_eq!((other, second.asked()), (Ok(()), 1));
}

#[tokio::test]
async fn call_without_a_reachable_node_ends_by_its_deadline() {
    let closed = nodes::free_address();
    let options = ClientOptions {
        addresses: vec![closed.clone()],
        secret: Secret::from_bytes([7; 32]),
        name: "c".into(),
    };
    let client = Client::new(options);
    let brief = Duration::from_millis(200);
    let value = Encoded::new(&Value::from("v")).unwrap();
    let write =
        client.replica_put(ReplicaKind::Durable, key("k"), value, None, brief).await.unwrap_err();
    let read = client.replica_has(ReplicaKind::Durable, key("k"), brief).await.unwrap_err();
    for error in [write, read] {
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert_eq!(error.outcome(), Some(Outcome::None));
        assert!(error.message().contains(&closed), "{error}");
    }
}

#[tokio::test]
async fn invalid_input_is_rejected_without_a_request() {
    let client = Client::new(ClientOptions {
        addresses: vec![nodes::free_address()],
        secret: Secret::from_bytes([7; 32]),
        name: "c".into(),
    });
    let sessions = store(ClusterAccess::Client(client), true);
    let began = Instant::now();
    let version = Version::Unversioned;
    let large = Value::from(vec![0; 2 << 20]);
    let refused: [Error; 5] = [
        sessions.get("").await.map(drop).unwrap_err(),
        sessions.set("k", large, None).await.unwrap_err(),
        sessions.delete("k", Some(version)).await.map(drop).unwrap_err(),
        sessions.transact(&[]).await.map(drop).unwrap_err(),
        sessions.watch(&plimsoll::store::WatchQuery::default()).await.map(drop).unwrap_err(),
    ];
    for error in refused {
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    }
    assert!(began.elapsed() < STALL);
}
