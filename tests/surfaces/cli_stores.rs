//! Tests the names of stores in the four ways to open them, and the warnings of a call that meets the wrong thing.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use plimsoll::{Config, Plimsoll, WatchQuery};
use tempfile::tempdir;

use crate::support::ports::free_ports;
use crate::support::program::{Ran, finish, plimsoll};
use crate::support::wait::wait_until;

fn run(folder: &Path, line: &str) -> Ran {
    crate::support::program::run(folder, &Vec::from_iter(line.split(' ')))
}

/// Returns the output of a command that succeeds without a warning, with single spaces.
fn quiet(folder: &Path, line: &str) -> String {
    let ran = run(folder, line);
    assert_eq!((ran.code, ran.stderr.as_str()), (0, ""), "{line}");
    Vec::from_iter(ran.stdout.split_whitespace()).join(" ")
}

fn says(folder: &Path, line: &str, code: i32, text: &str) {
    let ran = run(folder, line);
    assert!(ran.code == code && ran.stderr.contains(text), "{line}: {ran:?}");
}

struct Running(Child);

impl Running {
    /// Standard error goes to a file with the name of the command.
    fn start(folder: &Path, line: &str) -> Self {
        let words = Vec::from_iter(line.split(' '));
        let log = File::create(folder.join(words[0])).unwrap();
        Self(plimsoll(folder, &words).stdout(Stdio::null()).stderr(log).spawn().unwrap())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// Starts the node of `init`. Returns its address, and the options that connect to it.
fn cluster(folder: &Path) -> (Running, String, String) {
    let port = free_ports(4);
    assert_eq!(run(folder, &format!("init c --nodes 1 --base-port {port}")).code, 0);
    let node = Running::start(folder, "node --config c/n1/plimsoll.yaml");
    let address = format!("127.0.0.1:{}", port + 1);
    let options = format!("--cluster {address} --secret-file c/secret");
    wait_until("the node serves", || run(folder, &format!("stores {options}")).code == 0);
    (node, address, options)
}

#[test]
fn id_of_the_nodes_and_its_namespace_name_the_same_store() {
    let folder = tempdir().unwrap();
    let (here, (_node, _, remote)) = (folder.path(), cluster(folder.path()));
    for (id, name) in
        [("app:sessions", "crdt-durable:sessions"), ("app:deployments", "deployments")]
    {
        quiet(here, &format!("set {id} k {id} {remote}"));
        assert_eq!(quiet(here, &format!("get {name} k {remote}")), id);
        assert_eq!(quiet(here, &format!("get {id} k --config c/n1/plimsoll.yaml")), id);
    }
    says(here, &format!("get app:session k {remote}"), 2, "did you mean app:sessions");
    says(here, &format!("export sessions {remote}"), 0, "sessions has no entries");
    says(here, &format!("set sessions k v {remote}"), 0, "other data than app:sessions");
    says(here, &format!("copy app:deployments deployments {remote}"), 2, "copied to itself");
    says(here, &format!("copy misspelled deployments {remote}"), 0, "misspelled has no entries");
    says(here, &format!("has kv:carts k {remote}"), 1, "--cluster has no effect");
    quiet(here, &format!("set crdt:carts k v {remote}"));
    says(here, &format!("get carts k {remote}"), 1, "other data than crdt:carts");
    says(&here.join("c/n1"), "has app:deployments k", 1, "plimsoll.yaml is ignored");

    for options in [&remote, "--config c/n1/plimsoll.yaml"] {
        let table = quiet(here, &format!("stores {options}"));
        for row in [
            "app:sessions store.kv.crdt 1",
            " sessions store.kv.raft 1",
            "crdt:carts store.kv.crdt 1",
        ] {
            assert!(table.contains(row), "{table}");
        }
    }
}

#[test]
fn stores_of_a_folder_are_counted_with_and_without_its_node() {
    let folder = tempdir().unwrap();
    let here = folder.path();
    assert!(quiet(here, "stores").contains("app:records store.sql 0"));
    says(here, "stores --folder misspelled", 0, "not a data folder");
    assert_eq!(fs::read_dir(here).unwrap().count(), 0);
    for write in ["app:records k v", "app:sessions k v", "app:deployments gone v --ttl 0.001"] {
        quiet(here, &format!("set {write}"));
    }
    assert!(quiet(here, "stores").contains("app:records store.sql 1"));
    // More stores than fit on a page, of which some are prefixes of others.
    let script =
        "for n = 0, 1001 do assert(require('store').get('s' .. n % 1001):set('k' .. n, 1)) end";
    fs::write(here.join("fill.lua"), script).unwrap();
    quiet(here, "run --folder .plimsoll fill.lua");

    let of_files = quiet(here, "stores --json --folder .plimsoll");
    let rows: Vec<serde_json::Value> = serde_json::from_str(&of_files).unwrap();
    assert_eq!(
        (rows.len(), &rows[0]["entries"], &rows[1]["entries"]),
        (1_002, &2.into(), &1.into())
    );
    assert_eq!(rows[1_001]["name"], "crdt-durable:sessions");
    assert_eq!(quiet(here, "get crdt-durable:sessions k --folder .plimsoll"), "v");
    quiet(here, "export s1 --prefix none --folder .plimsoll");
    quiet(here, "check-data --folder .plimsoll");

    let _node = Running::start(here, "node --folder .plimsoll");
    wait_until("the node runs", || here.join(".plimsoll/_sys/socket").exists());
    wait_until("it counts alike", || {
        run(here, "stores --json --folder .plimsoll").stdout.trim() == of_files
    });
    says(here, "get sessions k --folder .plimsoll", 1, "other data than crdt-durable:sessions");
}

#[test]
fn mistakes_get_their_remedy() {
    let folder = tempdir().unwrap();
    for (line, remedy) in [
        ("set jobs k v", "built-in configuration has no store"),
        ("set jobs k v", "--folder"),
        ("set app:deployments k v --if-absent", "use plimsoll put"),
        ("put app:records k v --if-absent", "app:deployments"),
        ("set app:records k hello --json", "quote it"),
        ("recover --folder none --force-new-cluster", "none is not a data folder"),
    ] {
        says(folder.path(), line, 2, remedy);
    }
    let ran = finish(plimsoll(&folder, &["restore", "saved"]).env("PLIMSOLL_CLUSTER", "db1"), b"");
    assert!(ran.stderr.contains("PLIMSOLL_CLUSTER has no effect"), "{ran:?}");
}

#[tokio::test]
async fn watch_and_lock_say_once_that_their_node_is_gone() {
    let folder = tempdir().unwrap();
    let (here, (node, address, remote)) = (folder.path(), cluster(folder.path()));
    let said = |command: &str| fs::read_to_string(here.join(command)).unwrap();
    let engine = Plimsoll::open(Config::for_cluster(&address, here.join("c/secret")).unwrap())
        .await
        .unwrap();
    let mut watch =
        engine.store("app:deployments").await.unwrap().watch(&WatchQuery::default()).await.unwrap();
    let _watcher = Running::start(here, &format!("watch app:deployments {remote}"));
    wait_until("the watch runs", || said("watch").contains("watching"));

    drop(node);
    let _waiter = Running::start(here, &format!("lock deployments k {remote} -- true"));
    for command in ["watch", "lock"] {
        wait_until(command, || said(command).contains(&address));
    }
    let error = watch.next(Some(Duration::from_secs(6))).await.unwrap_err();
    assert!(error.message().contains(&address), "{error}");
    assert_eq!(["watch", "lock"].map(|it| said(it).matches("warning").count()), [1, 1]);

    let mut by_id = Running::start(here, &format!("lock app:deployments k2 {remote} -- true"));
    wait_until("the lookup fails", || said("lock").contains("app:deployments"));
    let _node = Running::start(here, "node --config c/n1/plimsoll.yaml");
    assert!(by_id.0.wait().unwrap().success());
}
