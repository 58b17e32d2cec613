//! Tests what becomes of a node, and of its program, after a bug of `bugs/invariants` has struck.
//!
//! Each of these bugs waits for a large value, so a test decides when the node breaks.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use plimsoll::node::{ClusterNode, RandomNumbers};
use plimsoll::storage_fs::{FsDisk, is_locked};
use plimsoll::{Config, Error, ErrorKind, Outcome, Plimsoll, mutant};

use crate::support::nodes::{Nodes, PATIENCE, value_of, write};
use crate::support::program;
use crate::support::wait::eventually;

const RAFT_STORE: &str = "app:deployments";
const CRDT_STORE: &str = "app:sessions";

/// Each bug, a store whose write makes it strike, and the invariant that it breaks.
const BUGS: [(&str, &str, &str); 3] = [
    ("entry counts as durable when it is queued", RAFT_STORE, APPLIED_IS_DURABLE),
    ("large batch is written twice", RAFT_STORE, ONE_UNSYNCED_BATCH),
    ("large record is written twice", CRDT_STORE, ONE_UNSYNCED_BATCH),
];
const APPLIED_IS_DURABLE: &str = "an entry is committed and durable before it is applied";
const ONE_UNSYNCED_BATCH: &str = "a batch is written only when the one before it was synced";

fn large_value() -> String {
    "x".repeat(2_000)
}

/// Runs a test on a runtime whose threads all have the bug.
fn with_bug(bug: &'static str, test: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).on_thread_start(move || mutant::set(Some(bug)));
    runtime.enable_all().build().unwrap().block_on(test);
}

#[track_caller]
fn assert_names(error: &Error, invariant: &str) {
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert_eq!(error.detail("reason"), Some(&"broken_invariant".into()), "{error}");
    assert_eq!(error.message().matches(invariant).count(), 1, "{error}");
}

/// Returns the content of the files in the two folders of a node.
fn files_of(system: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = ["raft", "kvcrdt"].iter().flat_map(|name| fs::read_dir(system.join(name)).unwrap());
    let paths = files.map(|file| file.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[test]
fn program_outlives_a_broken_node_and_does_not_start_it_again() {
    assert_eq!(BUGS.map(|(bug, ..)| bug), mutant::INVARIANTS);
    for (bug, store, invariant) in BUGS {
        with_bug(bug, break_the_node_of_an_engine(store, invariant));
    }
}

async fn break_the_node_of_an_engine(store: &str, invariant: &str) {
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    let system = folder.join(".plimsoll/_sys");
    let engine = Plimsoll::open(Config::builtin(folder)).await.unwrap();
    let store = engine.store(store).await.unwrap();
    store.set("before", "kept", None).await.unwrap();

    let error = store.set("large", large_value(), None).await.unwrap_err();
    assert_names(&error, invariant);
    assert_eq!(error.outcome(), Some(Outcome::Unknown));
    let is_free = async || {
        let is_held = is_locked(&system.join("raft")) || is_locked(&system.join("kvcrdt"));
        (!is_held).then_some(())
    };
    eventually("the node gives up its folders", is_free).await;
    let files = files_of(&system);

    // After a failed disk, the supervisor would start the node several times in this period.
    for _ in 0..10 {
        for name in [RAFT_STORE, CRDT_STORE] {
            let write = async { engine.store(name).await?.set("after", 1, None).await };
            assert_names(&write.await.unwrap_err(), invariant);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    // A second engine is refused too, also on another path to the folder.
    let second = Plimsoll::open(Config::builtin(system.join("../.."))).await.unwrap();
    let write = second.store(RAFT_STORE).await.unwrap().set("after", 1, None).await;
    assert_names(&write.unwrap_err(), invariant);
    second.close().await;
    assert!(files_of(&system) == files, "the folder has changed");

    // The rest of the program works, and reads use the files.
    engine.store("app:cache").await.unwrap().set("after", 1, None).await.unwrap();
    assert_eq!(store.get("before").await.unwrap(), Some("kept".into()));

    // Another process may start the node.
    let ran = program::run(folder, &["set", RAFT_STORE, "after", "restart"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    engine.close().await;
}

#[test]
fn broken_leader_is_replaced_and_cannot_be_opened_again() {
    let (bug, _, invariant) = BUGS[1];
    let healthy = tokio::runtime::Runtime::new().unwrap();
    let mut nodes = Nodes::places(3, 3);
    healthy.block_on(async {
        nodes.start(1).await;
        nodes.start(2).await;
    });

    with_bug(bug, async {
        nodes.start(0).await;
        nodes.wait_for_bootstrap().await;
        let own_id = nodes.status(0).await.unwrap().raft.id;
        let lead = async || {
            _ = nodes.handle(0).request(plimsoll::raft::Request::Transfer(own_id), PATIENCE).await;
            (nodes.leader().await == 0).then_some(())
        };
        eventually("the node with the bug leads", lead).await;

        write(nodes.handle(0), "large", &large_value()).await.unwrap_err();
        assert!(nodes.handle(0).stopped().await.contains(invariant));
        let mut broken = nodes.nodes[0].take().unwrap();
        assert_names(&broken.ended().await.unwrap_err(), invariant);

        // The node is not closed yet. The others elect a leader only if its heartbeats have ended.
        write(nodes.handle(1), "after", "v").await.unwrap();
        let machine = nodes.handle(2).read(PATIENCE).await.unwrap();
        assert_eq!(value_of(&machine, "after"), Some("v".into()));

        drop(broken);
        let disk = eventually("the folder is free", async || FsDisk::open(&nodes.data_dir(0)).ok());
        let again = ClusterNode::open(disk.await, nodes.options(0), RandomNumbers::from_system());
        assert_names(&again.await.unwrap_err(), invariant);
    });
}

#[test]
fn command_reports_the_broken_invariant() {
    let (bug, store, invariant) = BUGS[0];
    let folder = tempfile::tempdir().unwrap();
    let mut set = program::plimsoll(folder.path(), &["set", store, "large", &large_value()]);
    let ran = program::finish(set.env(mutant::VARIABLE, bug), b"");
    assert_ne!(ran.code, 0);
    let last_lines = ran.stderr.rsplit("error:").next().unwrap();
    assert!(last_lines.contains(invariant), "{}", ran.stderr);
}
