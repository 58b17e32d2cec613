//! Durable CRDT writes are not dropped in passing: by a removal, a replacement or a changed setting.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use plimsoll::blocking::Plimsoll;
use plimsoll::client::Client;
use plimsoll::config::{Config, LoadOptions};
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use crate::replica_restarts::{prints, readyz_says};
use crate::support::processes::{PATIENCE, Processes};
use crate::support::program::{Signal, run};

const STORE: &str = "app:sessions";
const VOLATILE: &str = "crdt:sessions";
const DURABLE: &str = "crdt-durable:sessions";
const WAY_OUT: &str = "plimsoll member remove n3 --accept-loss";

impl Processes {
    fn stop_cleanly(&mut self, node: usize) {
        self.signal(node, Signal::TERM);
        assert!(self.ended(node).0.success());
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.folder.path().join(from), self.folder.path().join(to)).unwrap();
    }

    fn set_durable(&self, node: usize, durable: bool) {
        let old = format!("durable: {}", !durable);
        let new = format!("durable: {durable}");
        self.edit(node, |line| line.replace(&old, &new));
    }

    /// Changes the setting `durable` with a rolling restart.
    fn change_durable(&mut self, durable: bool) {
        for node in 0..3 {
            self.stop_cleanly(node);
            self.set_durable(node, durable);
            self.run(node);
            readyz_says(self, node, "200 OK");
        }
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
fn store_with_a_changed_setting_refuses_calls_until_its_entries_are_copied_or_dropped() {
    let mut cluster = Processes::made();
    (0..3).for_each(|node| cluster.set_durable(node, false));
    cluster.run_all();
    for key in ["a", "b", "c"] {
        cluster.succeed(0, &["set", STORE, key, "old"]);
    }

    cluster.change_durable(true);
    let copy = format!("plimsoll copy {VOLATILE} {DURABLE}");
    for node in 0..3 {
        prints(&cluster, node, &["get", STORE, "a"], &copy);
    }
    for call in [
        &["set", STORE, "a", "new"][..],
        &["set", STORE, "z", "new"],
        &["has", STORE, "b"],
        &["delete", STORE, "b"],
        &["list", STORE],
        &["export", STORE],
        // A part of the entries would leave the others out of sight.
        &["copy", VOLATILE, DURABLE, "--prefix", "b"],
    ] {
        let (is_done, text) = cluster.cli(call);
        assert!(!is_done && text.contains(&copy), "{call:?}: {text}");
    }
    assert!(cluster.cli_at([0], &["copy", VOLATILE, DURABLE, "--prefix", "a"]).0);
    prints(&cluster, 0, &["get", STORE, "b"], &copy);
    prints(&cluster, 0, &["copy", VOLATILE, DURABLE, "--after", "b"], "without --after");
    // The restored store would serve a part of its entries.
    let (is_done, text) = cluster.cli_at([0], &["backup", "partial"]);
    assert!(!is_done && text.contains(&copy), "{text}");
    let (is_done, text) = cluster.cli_at([0], &["copy", VOLATILE, DURABLE]);
    assert!(is_done && text.contains("copied 3 entries"), "{text}");
    for node in 0..3 {
        assert_eq!(cluster.succeed(node, &["get", STORE, "c"]), "old");
    }
    prints(&cluster, 0, &["copy", VOLATILE, DURABLE], "no entries to move");
    // A delete must not bring the refusal back.
    cluster.succeed(0, &["delete", STORE, "c"]);
    prints(&cluster, 0, &["get", STORE, "c"], "absent");

    cluster.change_durable(false);
    prints(&cluster, 0, &["list", STORE], &format!("plimsoll copy {DURABLE} {VOLATILE}"));
    // A move that is given up has taken nothing from the disk.
    assert!(cluster.cli_at([0], &["copy", DURABLE, VOLATILE, "--prefix", "a"]).0);
    cluster.change_durable(true);
    assert_eq!(cluster.succeed(0, &["get", STORE, "a"]), "old");
    // Beside the partial copy, a deleted key would return with the next move.
    let drop_copy = format!("plimsoll delete {VOLATILE}");
    prints(&cluster, 0, &["delete", STORE, "a"], &drop_copy);
    assert!(cluster.cli_at([0], &["delete", VOLATILE, "--prefix", "", "--yes"]).0);
    cluster.succeed(0, &["delete", STORE, "a"]);
    assert_eq!(cluster.succeed(0, &["get", STORE, "b"]), "old");

    cluster.change_durable(false);
    let (is_done, text) = cluster.cli_at([0], &["delete", DURABLE, "--prefix", "", "--yes"]);
    assert!(is_done, "{text}");
    prints(&cluster, 0, &["get", STORE, "b"], "absent");
}

#[test]
fn entries_that_an_earlier_move_has_left_are_neither_served_nor_mixed_into_a_move() {
    let mut cluster = Processes::start();
    let keys = ["deleted", "replaced", "unchanged", "y"];
    keys.iter().for_each(|key| _ = cluster.succeed(0, &["set", STORE, key, "old"]));

    // These puts are a copy that has not deleted its source.
    cluster.change_durable(false);
    keys.iter().for_each(|key| _ = cluster.succeed(0, &["set", STORE, key, "old"]));
    cluster.succeed(0, &["delete", STORE, "deleted"]);
    cluster.succeed(0, &["set", STORE, "replaced", "new"]);
    cluster.succeed(0, &["set", STORE, "z", "new"]);

    cluster.change_durable(true);
    prints(&cluster, 0, &["list", STORE], "plimsoll copy");
    for key in ["deleted", "replaced"] {
        let (is_done, text) = cluster.cli_at([0], &["get", STORE, key]);
        assert!(!is_done && text.contains("plimsoll copy"), "{key}: {text}");
    }
    for prefix in ["", "unchanged"] {
        let (is_done, text) = cluster.cli_at([0], &["copy", VOLATILE, DURABLE, "--prefix", prefix]);
        assert!(!is_done, "{text}");
        // The store's own entries would look the same beside a few stray writes, so the user decides.
        for outdated in [VOLATILE, DURABLE] {
            assert!(text.contains(&format!("plimsoll delete {outdated} ")), "{text}");
        }
    }

    cluster.change_durable(false);
    assert!(cluster.cli_at([0], &["delete", DURABLE, "--prefix", "", "--yes"]).0);
    cluster.change_durable(true);
    let (is_done, text) = cluster.cli_at([0], &["copy", VOLATILE, DURABLE]);
    assert!(is_done, "{text}");
    for (key, value) in [("replaced", "new"), ("unchanged", "old"), ("z", "new")] {
        assert_eq!(cluster.succeed(0, &["get", STORE, key]), value);
    }
    prints(&cluster, 0, &["get", STORE, "deleted"], "absent");
}

#[test]
fn backup_of_an_embedded_node_fails_while_a_durable_store_waits_for_its_entries() {
    let mut cluster = Processes::made();
    (0..3).for_each(|node| cluster.set_durable(node, false));
    cluster.run_all();
    cluster.succeed(0, &["set", STORE, "k", "v"]);
    cluster.change_durable(true);

    cluster.stop_cleanly(0);
    let config = cluster.folder.path().join(cluster.config(0));
    let engine = Plimsoll::open(Config::load(config, LoadOptions::default()).unwrap()).unwrap();
    let file = cluster.folder.path().join("backup");
    let store = engine.store(STORE).unwrap();
    cluster.wait(PATIENCE, || match store.has("k") {
        Err(error) if error.detail("reason") == Some(&"old_data".into()) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let error = engine.backup(&file).unwrap_err();
    assert_eq!(error.detail("reason"), Some(&"old_data".into()), "{error}");
    assert!(!file.exists());
}

#[test]
fn move_deletes_the_old_entries_although_some_expire_meanwhile() {
    let mut cluster = Processes::start();
    cluster.succeed(0, &["set", STORE, "first", "1"]);
    // These expire one after the other, for longer than the change and the copy take.
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let line = |number: u32| {
        let deadline = now + 1.0 + f64::from(number) / 20.0;
        format!("{{\"key\":\"k{number:04}\",\"value\":1,\"expires_at\":{deadline:.3}}}\n")
    };
    let lines: String = (0..600).map(line).collect();
    fs::write(cluster.folder.path().join("lines"), lines).unwrap();
    cluster.succeed(0, &["import", STORE, "lines"]);

    cluster.change_durable(false);
    prints(&cluster, 0, &["list", STORE], "plimsoll copy");
    let (is_done, text) = cluster.cli_at([0], &["copy", DURABLE, VOLATILE]);
    assert!(is_done, "{text}");
    assert_eq!(cluster.succeed(0, &["get", STORE, "first"]), "1");
    assert!(!cluster.cli_at([0], &["get", DURABLE, "first"]).0);
}

#[test]
fn store_that_was_durable_does_not_look_empty_in_a_folder_without_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let configure = |durable: bool| {
        let text = format!(
            "version: '1.0'\nnamespace: app\ncluster: {{enabled: true, raft: {{data_dir: data}}}}\n\
             entries:\n  - {{name: sessions, kind: store.kv.crdt, namespace: s, durable: {durable}}}\n"
        );
        fs::write(folder.path().join("app.yaml"), text).unwrap();
    };
    let call = |call: &[&str]| run(&folder, &[call, &["--config=app.yaml"]].concat());
    configure(true);
    let written = call(&["set", STORE, "k", "v"]);
    assert_eq!(written.code, 0, "{written:?}");

    configure(false);
    for arguments in [&["get", STORE, "k"][..], &["list", STORE], &["set", STORE, "other", "v"]] {
        let refused = call(arguments);
        assert!(refused.stderr.contains("plimsoll copy crdt-durable:s crdt:s"), "{refused:?}");
    }
    configure(true);
    assert_eq!(call(&["get", STORE, "k"]).stdout.trim(), "v");

    configure(false);
    let dropped =
        run(&folder, &["delete", "crdt-durable:s", "--prefix=", "--yes", "--folder=data"]);
    assert_eq!(dropped.code, 0, "{dropped:?}");
    assert!(call(&["get", STORE, "k"]).stderr.contains("absent"));
}
