//! Durable CRDT writes are not dropped in passing: by a removal or a replacement.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use plimsoll::client::Client;
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use crate::replica_restarts::{prints, readyz_says};
use crate::support::processes::{PATIENCE, Processes};
use crate::support::program::{Signal, run};

const STORE: &str = "app:sessions";
const DURABLE: &str = "crdt-durable:sessions";
const WAY_OUT: &str = "plimsoll member remove n3 --accept-loss";

impl Processes {
    pub fn stop_cleanly(&mut self, node: usize) {
        self.signal(node, Signal::TERM);
        assert!(self.ended(node).0.success());
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.folder.path().join(from), self.folder.path().join(to)).unwrap();
    }

    pub fn set_durable(&self, node: usize, durable: bool) {
        let old = format!("durable: {}", !durable);
        let new = format!("durable: {durable}");
        self.edit(node, |line| line.replace(&old, &new));
    }
}

/// Returns a cluster in which only `n3`, which is down, has the key `alone`.
fn cluster_without_the_only_copy() -> Processes {
    let mut cluster = Processes::start();
    (0..3).for_each(|node| _ = cluster.succeed(node, &["set", STORE, "first", "1"]));
    (0..2).for_each(|node| cluster.kill(node));
    cluster.succeed(2, &["set", STORE, "alone", "kept"]);
    cluster.kill(2);
    (0..2).for_each(|node| cluster.run(node));
    cluster.serves();
    cluster
}

#[test]
fn member_with_the_only_copy_is_neither_removed_nor_replaced_and_returns() {
    let mut cluster = cluster_without_the_only_copy();
    // One of the two nodes forwards the request to the leader.
    for node in 0..2 {
        prints(&cluster, node, &["member", "remove", "n3"], WAY_OUT);
    }

    cluster.rename("c/n3/data", "volume");
    cluster.run(2);
    readyz_says(&cluster, 2, WAY_OUT);
    cluster.wait_for_log(2, WAY_OUT);
    for store in [STORE, DURABLE, "deployments"] {
        for call in [&["set", store, "k", "v"][..], &["list", store]] {
            assert!(!cluster.cli_at([2], call).0, "{call:?}");
        }
    }
    assert_eq!(cluster.succeed(0, &["member", "list"]).matches("n3").count(), 1);

    cluster.stop_cleanly(2);
    cluster.rename("c/n3/data", "empty");
    cluster.rename("volume", "c/n3/data");
    cluster.run(2);
    readyz_says(&cluster, 2, "200 OK");
    prints(&cluster, 0, &["get", STORE, "alone"], "kept");
}

#[test]
fn waiting_replacement_joins_when_the_loss_is_accepted() {
    let mut cluster = cluster_without_the_only_copy();
    cluster.rename("c/n3/data", "volume");
    cluster.run(2);
    readyz_says(&cluster, 2, WAY_OUT);

    let (is_done, text) = cluster.cli(&["member", "remove", "n3", "--accept-loss"]);
    assert!(is_done && text.contains("nobody can confirm"), "{text}");
    readyz_says(&cluster, 2, "200 OK");
    assert_eq!(cluster.succeed(2, &["get", STORE, "first"]), "1");
}

#[test]
fn member_that_said_farewell_is_replaced_by_a_leader_that_has_restarted_since() {
    let mut cluster = Processes::start();
    cluster.succeed(2, &["set", STORE, "last", "kept"]);
    cluster.stop_cleanly(2);
    cluster.kill(0);
    cluster.run(0);
    readyz_says(&cluster, 0, "200 OK");
    cluster.wait(PATIENCE, || match cluster.cli(&["member", "transfer-leader", "n1"]) {
        (true, _) => Ok(()),
        (false, text) => Err(text),
    });

    cluster.rename("c/n3/data", "volume");
    cluster.run(2);
    readyz_says(&cluster, 2, "200 OK");
    assert_eq!(cluster.succeed(2, &["get", STORE, "last"]), "kept");
}

#[test]
fn crashed_member_is_replaced_in_a_cluster_without_durable_stores() {
    let mut cluster = Processes::made();
    (0..3).for_each(|node| cluster.set_durable(node, false));
    cluster.run_all();
    (0..3).for_each(|node| _ = cluster.succeed(node, &["set", STORE, "first", "1"]));
    cluster.kill(2);
    cluster.rename("c/n3/data", "volume");
    cluster.run(2);
    readyz_says(&cluster, 2, "200 OK");
}

#[test]
fn running_member_is_removed_with_all_writes_that_it_has_acknowledged() {
    let cluster = Processes::start();
    (0..3).for_each(|node| _ = cluster.succeed(node, &["set", STORE, "first", "1"]));
    let options = cluster.client_options_of(2);
    let is_removed = AtomicBool::new(false);
    let write = async {
        let client = Client::new(options);
        let keyspace = Keyspace::new("sessions").unwrap();
        let mut acknowledged = Vec::new();
        for name in (0..).map(|number| format!("key-{number:06}")) {
            if is_removed.load(Ordering::Relaxed) {
                break;
            }
            let key = QualifiedKey::new(&keyspace, &plimsoll::entry::Key::new(&name).unwrap());
            let value = Encoded::new(&true.into()).unwrap();
            match client.replica_put(ReplicaKind::Durable, key, value, None, PATIENCE).await {
                Ok(_) => acknowledged.push(name),
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
        acknowledged
    };
    let (removal, acknowledged) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(write));
        let has_writes = || cluster.cli_at([0], &["has", STORE, "key-000020"]).0;
        _ = (0..200).any(|_| has_writes());
        let removal = cluster.cli(&["member", "remove", "n3"]);
        is_removed.store(true, Ordering::Relaxed);
        (removal, writer.join().unwrap())
    });
    assert_eq!(removal, (true, "done\n".to_owned()));
    assert!(acknowledged.len() > 20);
    cluster.wait(PATIENCE, || {
        let (_, export) = cluster.cli_at([0], &["export", STORE]);
        acknowledged.iter().find(|key| !export.contains(*key)).cloned().map_or(Ok(()), Err)
    });
}

#[test]
fn backup_right_after_a_start_has_the_writes_that_the_node_has_missed() {
    let mut cluster = Processes::start();
    cluster.succeed(0, &["set", "app:sessions", "first", "1"]);
    cluster.stop_cleanly(0);
    // The node needs a while to fetch these.
    let value = "x".repeat(10_000);
    let line = |number| format!("{{\"key\":\"missed-{number}\",\"value\":\"{value}\"}}\n");
    let lines: String = (0..2_000).map(line).collect();
    std::fs::write(cluster.folder.path().join("lines"), lines).unwrap();
    cluster.succeed(1, &["import", "app:sessions", "lines"]);

    cluster.run(0);
    cluster.succeed(0, &["backup", "saved"]);
    let backup = std::fs::read(cluster.folder.path().join("saved")).unwrap();
    assert_eq!(String::from_utf8_lossy(&backup).matches("missed-").count(), 2_000);
}

#[test]
fn backup_from_a_node_that_has_run_alone_has_the_writes_of_the_returning_member() {
    let mut cluster = Processes::start();
    cluster.succeed(0, &["set", STORE, "first", "1"]);
    cluster.stop_cleanly(0);
    cluster.succeed(1, &["set", STORE, "missed", "1"]);
    (1..3).for_each(|node| cluster.kill(node));

    // The node gives up its search for the other members.
    cluster.run(0);
    prints(&cluster, 0, &["list", "crdt:other"], "it waits for");
    let address = cluster.client_address(0);
    let secret = cluster.secret_file();
    let folder = cluster.folder.path().to_owned();
    let backup = std::thread::spawn(move || {
        let secret = secret.to_str().unwrap();
        run(folder, &["backup", "saved", "--cluster", &address, "--secret-file", secret])
    });
    // The command asks for the CRDT stores first, and then waits for a leader.
    std::thread::sleep(Duration::from_secs(1));
    cluster.run(1);
    let ran = backup.join().unwrap();
    assert_eq!(ran.code, 0, "{ran:?}");
    let backup = fs::read(cluster.folder.path().join("saved")).unwrap();
    assert!(String::from_utf8_lossy(&backup).contains("missed"));
}

#[test]
fn durable_store_serves_alone_after_a_command_has_opened_its_folder() {
    let mut cluster = Processes::start();
    cluster.succeed(0, &["set", STORE, "k", "v"]);
    (0..3).for_each(|node| readyz_says(&cluster, node, "200 OK"));
    (0..3).for_each(|node| cluster.stop_cleanly(node));

    // This runs the node without its configuration.
    let refused = run(&cluster.folder, &["backup", "saved", "--folder", "c/n1/data"]);
    assert!(refused.stderr.contains("connect to the cluster"), "{refused:?}");
    cluster.run(0);
    assert_eq!(cluster.succeed(0, &["get", STORE, "k"]), "v");
}
