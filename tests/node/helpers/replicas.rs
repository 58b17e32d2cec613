//! Single node with CRDT replicas on in-memory disks, and tests of what survives when the disks
//! fail.

use std::sync::Arc;
use std::time::Duration;

use plimsoll::clock::{Clock, ManualClock, UnixMillis};
use plimsoll::entry::Key;
use plimsoll::error::{ErrorKind, Outcome, Result};
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use plimsoll::node::{ClusterNode, CrdtHandle, Disks, NodeHandle, NodeOptions, RandomNumbers};
use plimsoll::value::{Encoded, Value};

use crate::support::lent::Lent;
use crate::support::nodes::{PATIENCE, Wall};
use crate::support::wait::eventually;

pub const SPACES: [ReplicaKind; 2] = [ReplicaKind::Volatile, ReplicaKind::Durable];

pub fn key(text: &str) -> QualifiedKey {
    QualifiedKey::new(&Keyspace::new("app").unwrap(), &Key::new(text).unwrap())
}

pub fn value(text: &str) -> Encoded {
    Encoded::new(&Value::from(text)).unwrap()
}

pub async fn put(crdt: &CrdtHandle, space: ReplicaKind, text: &str, is: &str) -> Result<()> {
    crdt.put(space, key(text), value(is), None, PATIENCE).await.map(|_| ())
}

/// Reads a value from a replica. Returns None if the key is absent or the replica does not serve.
pub async fn read(crdt: &CrdtHandle, space: ReplicaKind, text: &str) -> Option<Value> {
    let replica = crdt.replica(space).await.ok()?;
    let entry = replica.get(&key(text), crdt.wall()).unwrap();
    entry.and_then(|entry| entry.value()).map(|value| value.decode())
}

/// Waits until both replicas of the node serve.
pub async fn joined(handle: &NodeHandle) {
    for space in SPACES {
        let look = async || handle.crdt().replica(space).await.ok();
        eventually(&format!("{space:?} has joined"), look).await;
    }
}

/// Returns the options of a single node.
pub fn alone() -> NodeOptions {
    NodeOptions::alone("solo", Arc::new(Wall(0)))
}

/// Size in bytes from which on a node in these tests saves a value's record as a snapshot.
pub const LARGE_RECORD: usize = 32 << 10;

/// Opens a single node on in-memory disks, which survive the node.
pub async fn open_on(raft: &Lent, crdt: &Lent) -> Result<ClusterNode> {
    open_with_clock(raft, crdt, Arc::new(Wall(0))).await
}

async fn open_with_clock(raft: &Lent, crdt: &Lent, clock: Arc<dyn Clock>) -> Result<ClusterNode> {
    let disks = Disks { raft: raft.clone(), crdt: Some(crdt.clone()) };
    let options = NodeOptions { clock, crdt_snapshot_bytes_min: LARGE_RECORD as u64, ..alone() };
    ClusterNode::open_on(disks, options, RandomNumbers::from_system()).await
}

/// Waits until the tasks of a stopped node have released its disks.
pub async fn released(disks: [&Lent; 2]) {
    let is_free = |disk: &Lent| Arc::strong_count(&disk.0) == 1;
    eventually("its tasks have ended", async || disks.into_iter().all(is_free).then_some(())).await;
}

/// Checks that the node stops if a sync of its disk fails or the disk is full, and that
/// acknowledged writes survive.
pub async fn fail_disk(fault: &str) {
    let (raft, crdt) = (Lent::default(), Lent::default());
    let mut node = open_on(&raft, &crdt).await.unwrap();
    joined(node.handle()).await;
    put(node.handle().crdt(), ReplicaKind::Durable, "kept", "v").await.unwrap();
    {
        let mut disk = crdt.0.lock().unwrap();
        if fault == "sync" {
            disk.fail_next_sync();
        } else {
            let bytes = disk.bytes();
            disk.set_capacity(Some(bytes));
        }
    }
    // The log has preallocated segments. Large values force it to create another one.
    let large = "x".repeat(1 << 19);
    let mut tries = 0;
    let error = loop {
        tries += 1;
        let key = format!("k{tries}");
        match put(node.handle().crdt(), ReplicaKind::Durable, &key, &large).await {
            Ok(()) => assert!(tries < 100, "it is full"),
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{fault}");
    assert_eq!(error.outcome(), Some(Outcome::Unknown), "{fault}");
    node.ended().await.unwrap_err();
    assert!(node.handle().crdt().replica(ReplicaKind::Volatile).await.is_err());
    drop(node);
    released([&raft, &crdt]).await;
    crdt.0.lock().unwrap().lose_unsynced();

    let node = open_on(&raft, &crdt).await.unwrap();
    joined(node.handle()).await;
    assert_eq!(read(node.handle().crdt(), ReplicaKind::Durable, "kept").await, Some("v".into()));
    for earlier in 1..tries {
        let earlier =
            read(node.handle().crdt(), ReplicaKind::Durable, &format!("k{earlier}")).await;
        assert!(earlier.is_some(), "{fault}: it was acknowledged");
    }
    // After a failed sync the node could still record the failure, so the replica restarts with a
    // new incarnation.
    let figures = node.handle().crdt().status().await.unwrap();
    let incarnation = figures.replicas[&ReplicaKind::Durable].status.author.incarnation.0;
    assert_eq!(incarnation, if fault == "sync" { 2 } else { 1 }, "{fault}");
}

/// Checks that acknowledged writes survive a crash at any disk operation. Each value has this many
/// bytes.
pub async fn crash_everywhere(bytes: usize) {
    let text = "v".repeat(bytes);
    let mut crashes = 0;
    for operations in 0.. {
        let (raft, crdt) = (Lent::default(), Lent::default());
        crdt.0.lock().unwrap().stop_after(operations);
        let mut acknowledged = 0;
        if let Ok(node) = open_on(&raft, &crdt).await {
            while acknowledged < 6 {
                let key = format!("k{acknowledged}");
                match put(node.handle().crdt(), ReplicaKind::Durable, &key, &text).await {
                    Ok(()) => acknowledged += 1,
                    Err(error)
                        if error.outcome() == Some(Outcome::None)
                            && error.detail("reason").is_some() =>
                    {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    Err(_) => break,
                }
            }
        }
        released([&raft, &crdt]).await;
        crdt.0.lock().unwrap().lose_unsynced();
        let node = open_on(&raft, &crdt).await.unwrap();
        joined(node.handle()).await;
        for number in 0..acknowledged {
            let kept =
                read(node.handle().crdt(), ReplicaKind::Durable, &format!("k{number}")).await;
            assert_eq!(
                kept,
                Some(text.as_str().into()),
                "k{number} of {acknowledged} after {operations}"
            );
        }
        if acknowledged == 6 {
            break;
        }
        crashes += 1;
    }
    assert!(crashes > 20, "{crashes}");
}

/// Checks that stamps still grow after a crash at any disk operation, even if the clock is then set
/// back.
pub async fn crash_and_set_back() {
    // The clocks stand still, so that a slow restart cannot make up for the step back.
    let clock_at = |ms| Arc::new(ManualClock::new(UnixMillis(ms)));
    let UnixMillis(start_ms) = Wall(0).now();
    let mut stamped = 0;
    for operations in 0.. {
        let (raft, crdt) = (Lent::default(), Lent::default());
        crdt.0.lock().unwrap().stop_after(operations);
        let mut before = None;
        if let Ok(node) = open_with_clock(&raft, &crdt, clock_at(start_ms)).await {
            let crdt = node.handle().crdt();
            // A write that is refused during the start would reserve timestamps for the next one.
            eventually("it serves or has crashed", async || {
                let serves = crdt.replica(ReplicaKind::Volatile).await.is_ok();
                (serves || crdt.status().await.is_none()).then_some(())
            })
            .await;
            let put = crdt.put(ReplicaKind::Volatile, key("k"), value("v"), None, PATIENCE).await;
            before = put.ok().map(|written| written.stamp);
        }
        released([&raft, &crdt]).await;
        crdt.0.lock().unwrap().lose_unsynced();
        let Some(before) = before else { continue };
        let node = open_with_clock(&raft, &crdt, clock_at(start_ms - 1_000)).await.unwrap();
        joined(node.handle()).await;
        let crdt = node.handle().crdt();
        let written =
            crdt.put(ReplicaKind::Volatile, key("k"), value("v"), None, PATIENCE).await.unwrap();
        assert!(written.stamp > before, "{operations}: {written:?} is not after {before:?}");
        stamped += 1;
        if stamped == STAMPED {
            break;
        }
    }
}

/// Number of crash positions to test, from the first one at which a write succeeds.
const STAMPED: u32 = 8;
