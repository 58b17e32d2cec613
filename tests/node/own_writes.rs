//! Tests on several threads that clients see their own writes.
//!
//! The simulators have one thread. In them, a response cannot reach the client before the state
//! that it refers to is published.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::nodes::{Nodes, PATIENCE, free_address};
use crate::support::search::search;
use crate::support::wait::eventually;
use plimsoll::client::{Client, ClientOptions};
use plimsoll::clock::UnixMillis;
use plimsoll::cluster::{ClusterAccess, ClusterSession, Replicas};
use plimsoll::entry::{Condition, Key};
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, KeyRef, QualifiedKey, Write};
use plimsoll::node::{ClusterNode, Disks, NodeOptions, RandomNumbers};
use plimsoll::storage_fs::FsDisk;
use plimsoll::value::{Encoded, Value};
use tokio::runtime::Builder;

/// Flag that is set when a client's read misses its own write.
#[derive(Default)]
struct Trial(AtomicBool);

impl Trial {
    /// Writes and reads a key in turn until a read misses its write.
    async fn use_cluster(self: Arc<Self>, access: ClusterAccess, task: usize, rounds: i64) {
        let session = ClusterSession::new(access.clone());
        let key = key_of(task);
        for number in 0..rounds {
            let value = value_of(number);
            let put = Write::Put {
                key: key.clone(),
                value: value.clone(),
                ttl: None,
                condition: Condition::None,
            };
            session.write(Action::Write { write: put, make_room: false }, PATIENCE).await.unwrap();
            if let ClusterAccess::Node(node) = &access {
                // The node publishes its state before it responds.
                let machine = node.published().borrow().machine.clone();
                let place = KeyRef { keyspace: key.keyspace(), key: key.key().as_bytes() };
                let record = machine.get(place, UnixMillis(0));
                if !self.goes_on(record.is_some_and(|record| record.value == value)) {
                    return;
                }
            }
            let read = access.record(key.clone(), PATIENCE).await.unwrap();
            if !self.goes_on(read.is_some_and(|record| record.value == value)) {
                return;
            }
        }
    }

    /// Does the same with a replica.
    async fn use_replica(self: Arc<Self>, access: ClusterAccess, task: usize, rounds: i64) {
        let key = key_of(task);
        let replicas = Replicas::new(access, ReplicaKind::Volatile, Keyspace::new("app").unwrap());
        for number in 0..rounds {
            let value = value_of(number);
            replicas.put(key.clone(), value.clone(), None, PATIENCE).await.unwrap();
            let read = replicas.get(key.clone(), PATIENCE).await.unwrap();
            if !self.goes_on(read.is_some_and(|shown| shown.value == value)) {
                return;
            }
        }
    }

    fn goes_on(&self, is_fresh: bool) -> bool {
        !self.0.fetch_or(!is_fresh, Ordering::Relaxed) && is_fresh
    }
}

fn key_of(task: usize) -> QualifiedKey {
    QualifiedKey::new(&Keyspace::new("app").unwrap(), &Key::new(&format!("k{task}")).unwrap())
}

fn value_of(number: i64) -> Encoded {
    Encoded::new(&Value::from(number)).unwrap()
}

/// Runs clients of a follower. Returns whether one of them did not see its own write. Each thread of
/// the nodes calls a function when it starts.
///
/// The clients have threads of their own: a task that a node wakes on its own thread runs only after the node has
/// finished its step.
fn has_stale_read(on_start: impl Fn() + Send + Sync + 'static, rounds: i64) -> bool {
    let clients = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let mut nodes = Builder::new_multi_thread();
    let nodes = nodes.worker_threads(4).on_thread_start(on_start);
    nodes.enable_all().build().unwrap().block_on(async {
        let mut nodes = Nodes::places(3, 3);
        let clients_at: Vec<_> = (0..3).map(|_| free_address()).collect();
        for (place, address) in clients_at.iter().enumerate() {
            let mut options: NodeOptions = nodes.options(place);
            options.network.as_mut().unwrap().listen_clients = Some(address.clone());
            let folder = nodes.data_dir(place);
            let open = |name| FsDisk::open(&folder.join(name)).unwrap();
            let disks = Disks { raft: open("raft"), crdt: Some(open("kvcrdt")) };
            let node =
                ClusterNode::open_on(disks, options, RandomNumbers::from_system()).await.unwrap();
            nodes.nodes[place] = Some(node);
        }
        let follower = (nodes.leader().await + 1) % 3;
        let client = Client::new(ClientOptions {
            addresses: vec![clients_at[follower].clone()],
            secret: nodes.secret.clone(),
            name: "test".to_owned(),
        });
        let handle = nodes.handle(follower);
        let joined = async || handle.crdt().replica(ReplicaKind::Volatile).await.ok();
        eventually("the replica has joined", joined).await;
        let trial = Arc::new(Trial::default());
        let mut tasks = tokio::task::JoinSet::new();
        for task in 0..TASKS {
            let is_remote = task % 4 >= 2;
            let access = if is_remote {
                ClusterAccess::Client(client.clone())
            } else {
                ClusterAccess::Node(handle.clone())
            };
            if task % 2 == 0 {
                let work = Arc::clone(&trial).use_cluster(access, task, rounds);
                tasks.spawn_on(work, clients.handle());
            } else {
                let work = Arc::clone(&trial).use_replica(access, task, 10 * rounds);
                tasks.spawn_on(work, clients.handle());
            }
        }
        tasks.join_all().await;
        trial.0.load(Ordering::Relaxed)
    })
}

fn client_of_follower_sees_its_own_writes(rounds: i64) {
    assert!(!has_stale_read(|| {}, rounds), "a read has missed the write before it");
}
search!(client_of_follower_sees_its_own_writes, 25, 400);

#[cfg(deliberate_bugs)]
#[test]
fn mutants_that_respond_too_early_are_caught() {
    use plimsoll::mutant;
    for mutant in mutant::THREADS {
        let begun = std::time::Instant::now();
        while !has_stale_read(|| mutant::set(Some(mutant)), 4_000) {
            assert!(begun.elapsed() < std::time::Duration::from_secs(120), "not caught: {mutant}");
        }
        println!("{mutant}: caught after {:?}", begun.elapsed());
    }
}

/// Clients that work at once.
const TASKS: usize = 12;
