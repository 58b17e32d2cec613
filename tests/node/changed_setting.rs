//! A CRDT store whose setting `durable` has changed refuses calls until its old entries are moved or dropped.

use std::fs;
use std::time::SystemTime;

use plimsoll::blocking::Plimsoll;
use plimsoll::client::Client;
use plimsoll::config::{Config, LoadOptions};
use plimsoll::entry::ListQuery;
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;

use crate::replica_restarts::{prints, readyz_says};
use crate::support::processes::{PATIENCE, Processes};
use crate::support::program::run;

const STORE: &str = "app:sessions";
const VOLATILE: &str = "crdt:sessions";
const DURABLE: &str = "crdt-durable:sessions";

impl Processes {
    /// Changes the setting `durable` with a rolling restart.
    fn change_durable(&mut self, durable: bool) {
        self.roll_out(|cluster, node| cluster.set_durable(node, durable));
    }

    fn roll_out(&mut self, configure: impl Fn(&Self, usize)) {
        for node in 0..3 {
            self.stop_cleanly(node);
            configure(self, node);
            self.run(node);
            readyz_says(self, node, "200 OK");
        }
    }

    fn replace_in_config(&self, node: usize, old: &str, new: &str) {
        self.edit(node, |line| line.replace(old, new));
    }

    #[track_caller]
    fn refuses(&self, call: &[&str], part: &str) {
        let (is_done, text) = self.cli_at([0], call);
        assert!(!is_done && text.contains(part), "{call:?}: {text}");
    }

    /// Lists a replica as a program whose configuration has chosen it.
    fn list_as_client(&self, kind: ReplicaKind) -> plimsoll::error::Result<usize> {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let client = Client::new(self.client_options_of(0));
            let keyspace = Keyspace::new("sessions").unwrap();
            let page = client.replica_page(kind, keyspace, ListQuery::new(), PATIENCE).await?;
            Ok(page.items.len())
        })
    }
}

/// Starts a cluster whose durable store has the entries `current`, beside the entries `old` of an earlier copy.
fn cluster_with_leftovers(old: &[(&str, &str)], current: &[(&str, &str)]) -> Processes {
    // Without a configuration, the two replicas of a namespace accept any write.
    let mut cluster = Processes::made();
    (0..3).for_each(|node| cluster.replace_in_config(node, "namespace: sessions", "namespace: x"));
    cluster.run_all();
    for (store, entries) in [(VOLATILE, old), (DURABLE, current)] {
        entries.iter().for_each(|(key, value)| _ = cluster.succeed(0, &["set", store, key, value]));
    }
    cluster.roll_out(|it, node| it.replace_in_config(node, "namespace: x", "namespace: sessions"));
    cluster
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
        &["set", STORE, "a", "old"],
        &["set", DURABLE, "a", "new"],
        &["set", STORE, "z", "new"],
        &["has", STORE, "b"],
        &["delete", STORE, "b"],
        &["list", STORE],
        &["export", STORE],
        &["export", DURABLE],
    ] {
        cluster.refuses(call, &copy);
    }
    assert_eq!(cluster.succeed(0, &["get", VOLATILE, "a"]), "old");

    // A part of the entries would leave the others out of sight.
    cluster.refuses(&["copy", VOLATILE, DURABLE, "--prefix", "b"], "copy the others too");
    cluster.refuses(&["copy", VOLATILE, DURABLE, "--after", "b"], "copy the others too");
    cluster.refuses(&["get", STORE, "b"], &copy);
    // The restored store would serve a part of its entries.
    cluster.refuses(&["backup", "partial"], &copy);

    let (is_done, text) = cluster.cli_at([0], &["copy", VOLATILE, STORE]);
    assert!(is_done && text.contains("copied 3 entries") && !text.contains("warning"), "{text}");
    assert_eq!(cluster.cli_at([0], &["get", STORE, "c"]), (true, "old\n".to_owned()));
    for node in 0..3 {
        assert_eq!(cluster.succeed(node, &["get", STORE, "c"]), "old");
    }
    cluster.refuses(&["copy", VOLATILE, DURABLE], "no entries to move");
    // A delete must not bring the refusal back.
    cluster.succeed(0, &["delete", STORE, "c"]);
    prints(&cluster, 0, &["get", STORE, "c"], "absent");

    cluster.change_durable(false);
    prints(&cluster, 0, &["list", STORE], &format!("plimsoll copy {DURABLE} {VOLATILE}"));
    // A move that is given up has taken nothing from the disk.
    cluster.refuses(&["copy", DURABLE, VOLATILE, "--prefix", "a"], "copy the others too");
    cluster.change_durable(true);
    // Beside the partial copy, a deleted key would return with the next move.
    prints(&cluster, 0, &["delete", STORE, "a"], &format!("plimsoll delete {VOLATILE}"));
    assert!(cluster.cli_at([0], &["delete", VOLATILE, "--prefix", "", "--yes"]).0);
    cluster.succeed(0, &["delete", STORE, "a"]);
    assert_eq!(cluster.succeed(0, &["get", STORE, "b"]), "old");

    cluster.change_durable(false);
    let (is_done, text) = cluster.cli_at([0], &["delete", DURABLE, "--prefix", "", "--yes"]);
    assert!(is_done, "{text}");
    prints(&cluster, 0, &["get", STORE, "b"], "absent");
}

#[test]
fn entries_that_an_earlier_copy_has_left_are_neither_served_nor_mixed_into_a_move() {
    // Nothing shows any more that the store began as a copy of these entries.
    let old = [("deleted", "old"), ("replaced", "old")];
    let mut cluster = cluster_with_leftovers(&old, &[("replaced", "new"), ("z", "new")]);

    for (durable, from, to) in [(true, VOLATILE, DURABLE), (false, DURABLE, VOLATILE)] {
        cluster.change_durable(durable);
        prints(&cluster, 0, &["list", STORE], &format!("plimsoll delete {from} "));
        for key in ["deleted", "replaced"] {
            cluster.refuses(&["get", STORE, key], "plimsoll copy");
        }
        // A client may have either setting while the change is rolled out.
        for kind in [ReplicaKind::Volatile, ReplicaKind::Durable] {
            let error = cluster.list_as_client(kind).unwrap_err();
            assert_eq!(error.detail("reason"), Some(&"old_data".into()), "{error}");
        }
        // Only the operator knows which side is outdated.
        for option in ["--prefix=", "--prefix=replaced", "--after=deleted"] {
            for outdated in [from, to] {
                let drop = format!("plimsoll delete {outdated} ");
                cluster.refuses(&["copy", from, to, option], &drop);
            }
        }
    }

    cluster.change_durable(true);
    assert!(cluster.cli_at([0], &["delete", VOLATILE, "--prefix", "", "--yes"]).0);
    assert_eq!(cluster.succeed(0, &["get", STORE, "replaced"]), "new");
    // The store stays in service when it loses its last keys.
    for key in ["z", "replaced"] {
        cluster.succeed(0, &["delete", STORE, key]);
    }
    assert_eq!(cluster.list_as_client(ReplicaKind::Durable).unwrap(), 0);
}

#[test]
fn move_waits_for_a_member_that_may_have_the_only_copy_of_a_write() {
    let mut cluster = Processes::start();
    cluster.succeed(2, &["set", STORE, "k", "old"]);
    (0..2).for_each(|node| prints(&cluster, node, &["get", STORE, "k"], "old"));
    (0..2).for_each(|node| cluster.kill(node));
    cluster.succeed(2, &["set", STORE, "k", "new"]);
    cluster.kill(2);

    (0..3).for_each(|node| cluster.set_durable(node, false));
    (0..2).for_each(|node| cluster.run(node));
    prints(&cluster, 0, &["copy", DURABLE, VOLATILE], "n3");
    // The volatile replicas join once all members have been there.
    cluster.run(2);
    prints(&cluster, 0, &["get", DURABLE, "k"], "new");
    (0..3).for_each(|node| readyz_says(&cluster, node, "200 OK"));

    cluster.stop_cleanly(2);
    cluster.stop_cleanly(0);
    cluster.run(0);
    prints(&cluster, 0, &["copy", DURABLE, VOLATILE], "\"n3\" may have writes");
    cluster.run(2);
    prints(&cluster, 0, &["copy", DURABLE, VOLATILE], "copied 1 entry");
    assert_eq!(cluster.succeed(2, &["get", STORE, "k"]), "new");
}

#[test]
fn move_that_was_interrupted_in_its_deletions_ends_with_the_same_command() {
    let cluster = cluster_with_leftovers(&[("b", "2")], &[("a", "1"), ("b", "2")]);
    prints(&cluster, 0, &["get", STORE, "a"], "plimsoll copy");
    let (is_done, text) = cluster.cli_at([0], &["copy", VOLATILE, DURABLE]);
    assert!(is_done, "{text}");
    assert_eq!(cluster.list_as_client(ReplicaKind::Durable).unwrap(), 2);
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
    let copied = run(&folder, &["copy", "crdt-durable:s", "crdt:s", "--folder=data"]);
    assert!(copied.code != 0 && copied.stderr.contains("start the node"), "{copied:?}");
    let dropped =
        run(&folder, &["delete", "crdt-durable:s", "--prefix=", "--yes", "--folder=data"]);
    assert_eq!(dropped.code, 0, "{dropped:?}");
    assert!(call(&["get", STORE, "k"]).stderr.contains("absent"));
}
