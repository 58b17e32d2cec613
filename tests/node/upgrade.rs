//! Nodes and clients of this release, together with those of a release that has format version 1.
//!
//! `PLIMSOLL_OLD` names the older program; `.ci/old-release` builds it.
//! `PLIMSOLL_UPGRADE_FROM` names a program of any release for the upgrade under load.
//! The tests with `last_release` in their name need that variable, and a release with format version 3.

use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use plimsoll::client::Client;
use plimsoll::clock::UnixMillis;
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::entry::{Key, PutOptions, Ttl};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::NEWEST_FORMAT;
use plimsoll::store::{RaftStore, Store as _};

use crate::helpers::load::Load;
use crate::support::processes::{PATIENCE, Processes};
use crate::support::program::{PLIMSOLL as NEW, command, ended};
use crate::support::wait::wait_until;

const DOCUMENT: &str = r#"{"owner":null,"tags":[]}"#;
/// The document without its shape.
const PLAIN: &str = r#"{"tags":{}}"#;
const ONE_NODE: &str = "version: '1.0'
namespace: app
entries: [{name: deployments, kind: store.kv.raft, namespace: deployments}]
cluster: {enabled: true, raft: {data_dir: data}}";
const STORES: [&str; 2] = ["deployments", "crdt-durable:documents"];
const SWITCHED: &str = "has switched to a new format version";

fn old_program() -> String {
    std::env::var("PLIMSOLL_OLD").expect("this test needs PLIMSOLL_OLD; see .ci/old-release")
}

impl Processes {
    fn with(&mut self, program: &str) -> &mut Self {
        program.clone_into(&mut self.program);
        self
    }

    /// Repeats a command at one node until it succeeds, and returns its output.
    pub fn succeed(&self, node: usize, arguments: &[&str]) -> String {
        self.wait(PATIENCE, || match self.cli_at([node], arguments) {
            (true, text) => Ok(text.trim_end().to_owned()),
            (false, text) => Err(text),
        })
    }

    pub fn wait_for_log(&self, node: usize, text: &str) {
        self.wait(PATIENCE, || self.log(node).contains(text).then_some(()).ok_or(text.to_owned()));
    }

    /// Writes the document at each node, and checks what each node returns.
    fn assert_document_becomes(&self, expected: &str) {
        for store in STORES {
            for writer in 0..3 {
                let key = format!("{writer} {expected}");
                self.succeed(writer, &["set", "--json", store, &key, DOCUMENT]);
                for reader in 0..3 {
                    assert_eq!(self.succeed(reader, &["get", store, &key]), expected, "{store}");
                }
            }
        }
    }
}

#[test]
#[ignore = "needs an older release in PLIMSOLL_OLD"]
fn cluster_switches_after_its_last_member_is_upgraded() {
    let old = old_program();
    let mut cluster = Processes::made();
    cluster.with(&old).run_all();
    cluster.succeed(0, &["set", "deployments", "from before", "kept"]);

    // A newer and an older node lead in turn.
    for node in [0, 1] {
        cluster.kill(node);
        cluster.with(NEW).run(node);
        cluster.lead(2 * node);
        cluster.assert_document_becomes(PLAIN);
    }
    let warns =
        |node| cluster.succeed(node, &["backup", "saved"]).contains("no data of store.kv.crdt");
    assert!(warns(2) && !warns(0), "only the older node can't send its CRDT stores");
    cluster.become_equal();
    assert!(!cluster.logs().contains(SWITCHED));

    // Until the switch, a node can return to the older release.
    cluster.kill(0);
    cluster.with(&old).run(0);
    cluster.become_equal();

    for node in [0, 2] {
        cluster.kill(node);
        cluster.with(NEW).run(node);
        cluster.catches_up(node);
    }
    (0..3).for_each(|node| cluster.wait_for_log(node, SWITCHED));
    cluster.assert_document_becomes(DOCUMENT);
    assert_eq!(cluster.succeed(0, &["get", "deployments", "from before"]), "kept");
    cluster.become_equal();
}

#[test]
#[ignore = "needs an older release in PLIMSOLL_OLD"]
fn history_stays_linearizable_during_an_upgrade() {
    let old = std::env::var("PLIMSOLL_UPGRADE_FROM").unwrap_or_else(|_| old_program());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut cluster = Processes::made();
    cluster.snapshot_often();
    cluster.with(&old).run_all();
    cluster.serves();
    cluster.succeed(0, &["set", STORES[1], "from before", "kept"]);
    let load = Load::start(runtime.handle(), 6, |number| cluster.client_options(number % 3));
    std::thread::sleep(Duration::from_secs(1));
    for node in 0..3 {
        cluster.kill(node);
        cluster.with(NEW).run(node);
        cluster.catches_up(node);
        // A newer node leads, and then the last of the older ones.
        for leader in [node, 2] {
            cluster.lead(leader);
            std::thread::sleep(Duration::from_secs(1));
        }
    }
    (0..3).for_each(|node| cluster.wait_for_log(node, "format=2"));
    load.wait_for(100);
    let done = load.finish(runtime.handle(), || cluster.logs());
    assert!(done.done > 100, "{done:?}");
    cluster.become_equal();
    assert_eq!(cluster.succeed(2, &["get", STORES[1], "from before"]), "kept");
}

#[test]
#[ignore = "needs an older release in PLIMSOLL_OLD"]
fn older_client_gets_the_values_that_it_knows() {
    let old = old_program();
    let mut cluster = Processes::start();
    let before = cluster.succeed(0, &["list", "--position", "deployments"]);
    for store in STORES {
        cluster.succeed(0, &["set", "--json", store, "k", DOCUMENT]);
        assert_eq!(cluster.succeed(0, &["get", store, "k"]), DOCUMENT);
    }

    cluster.with(&old);
    for store in STORES {
        assert_eq!(cluster.succeed(0, &["get", store, "k"]), PLAIN);
        assert_eq!(cluster.succeed(0, &["list", store]), format!("k\t{PLAIN}"));
        cluster.succeed(0, &["set", store, "from an older client", "1"]);
    }
    let change = cluster.succeed(0, &["watch", "deployments", "--after", &before, "--count", "1"]);
    assert!(change.contains(PLAIN), "{change}");

    // Each release restores its own backup, and the newer one also that of the older.
    for (writer, restorer, expected) in
        [(&*old, &*old, PLAIN), (&old, NEW, PLAIN), (NEW, NEW, DOCUMENT)]
    {
        let folder = tempfile::tempdir().unwrap();
        let backup = folder.path().join("backup");
        cluster.with(writer).succeed(0, &["backup", backup.to_str().unwrap()]);
        let run = |arguments: &[&str]| {
            let output = command(restorer, &folder, arguments).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        std::fs::write(folder.path().join("one.yaml"), ONE_NODE).unwrap();
        run(&["restore", "backup", "--config", "one.yaml"]);
        assert_eq!(
            run(&["get", "app:deployments", "k", "--config", "one.yaml"]).trim_end(),
            expected
        );
    }
}

#[test]
#[ignore = "needs an older release in PLIMSOLL_OLD"]
fn older_node_is_refused_after_the_switch() {
    let old = old_program();
    let mut cluster = Processes::places(4, 3);
    (0..3).for_each(|node| cluster.run(node));
    (0..3).for_each(|node| cluster.wait_for_log(node, SWITCHED));

    cluster.with(&old).run(3);
    cluster.wait_for_log(3, &format!("the peer uses version {NEWEST_FORMAT} of the protocol"));
    cluster.wait_for_log(0, "n4 runs an older release of Plimsoll");
    assert!(!cluster.with(NEW).succeed(0, &["member", "list"]).contains("n4"));

    cluster.kill(2);
    cluster.with(&old).run(2);
    let (status, last_line) = cluster.ended(2);
    assert!(!status.success() && last_line.contains("another version"), "{last_line}");

    // The refused nodes have lost nothing.
    cluster.kill(3);
    cluster.with(NEW).run(2);
    cluster.run(3);
    cluster.become_equal();
}

#[test]
#[ignore = "needs an older release in PLIMSOLL_OLD"]
fn first_write_to_an_older_folder_keeps_its_shape() {
    let old = old_program();
    for store in ["app:deployments", "app:sessions", "app:records"] {
        let folder = tempfile::tempdir().unwrap();
        let run = |program: &str, arguments: &[&str]| {
            let output = command(program, &folder, arguments).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        run(&old, &["set", "--json", store, "old", DOCUMENT]);
        run(NEW, &["set", "--json", store, "new", DOCUMENT]);
        assert_eq!(run(NEW, &["list", store]), format!("new\t{DOCUMENT}\nold\t{PLAIN}\n"));
        if store == "app:records" {
            assert_eq!(run(&old, &["list", store]), format!("new\t{PLAIN}\nold\t{PLAIN}\n"));
        }
    }
}

#[test]
#[ignore = "needs an older release in PLIMSOLL_OLD"]
fn deadline_is_exact_once_no_older_member_is_left_during_an_upgrade() {
    const DEADLINE: UnixMillis = UnixMillis(4_000_000_000_000);
    let old = std::env::var("PLIMSOLL_UPGRADE_FROM").unwrap_or_else(|_| old_program());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut cluster = Processes::made();
    cluster.with(&old).run_all();
    for upgraded in 0..3 {
        cluster.kill(upgraded);
        cluster.with(NEW).run(upgraded);
        cluster.catches_up(upgraded);
        cluster.lead(2 * (upgraded % 2));
        assert!(!cluster.logs().contains("format=3"));
        for node in 0..3 {
            let entry = runtime.block_on(async {
                let access = ClusterAccess::Client(Client::new(cluster.client_options(node)));
                let store =
                    RaftStore::new(ClusterSession::new(access).into(), Keyspace::new("s").unwrap());
                let ttl = Some(Ttl::until(DEADLINE, UnixMillis(DEADLINE.0 - 60_000)));
                store
                    .put(
                        Key::new("k").unwrap(),
                        1.into(),
                        PutOptions { ttl, ..PutOptions::default() },
                    )
                    .await
            });
            assert_eq!(entry.unwrap().expires_at.unwrap() == DEADLINE, upgraded == 2);
        }
        cluster.become_equal();
    }
    cluster.wait_for_log(1, "format=3");
    cluster.succeed(1, &["set", "deployments", "synced after the identity", "1"]);
    cluster.kill(1);
    cluster.with(&old).run(1);
    assert!(cluster.ended(1).1.contains("another version"));
    assert_eq!(cluster.succeed(0, &["get", "s", "k"]), "1");
    cluster.succeed(0, &["backup", "saved"]);
}

/// A process that increments a counter while its file exists, and requires that the deadline stays.
struct Worker(Child, tempfile::NamedTempFile);

impl Worker {
    const SCRIPT: &str = r#"
        local counters = assert(require("store").get(os.getenv("STORE")))
        local count, first = 0, nil
        for file in function() return io.open(os.getenv("PROGRESS"), "r+") end do
            assert(counters:increment("n", 1, { initial_ttl = 3600 }))
            count = count + 1
            local entry = counters:entry("n")
            first = first or entry
            assert(not entry or math.abs(entry.expires_at - first.expires_at) < 10)
            file:write(string.rep("x", count)):close()
        end
        print(count)"#;

    fn start(program: &str, folder: &Path, store: &str, options: &[&str]) -> Self {
        let progress = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(folder.join("worker.lua"), Self::SCRIPT).unwrap();
        let mut command = command(program, folder, &[&["run"], options, &["worker.lua"]].concat());
        command.env("STORE", store).env("PROGRESS", progress.path());
        let worker =
            Self(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap(), progress);
        worker.counts_on();
        worker
    }

    fn counts_on(&self) {
        let count = || self.1.as_file().metadata().unwrap().len();
        let goal = count() + 10;
        wait_until("the worker counts on", || count() >= goal);
    }

    /// Returns the number of acknowledged increments.
    fn stop(self) -> u64 {
        self.counts_on();
        drop(self.1);
        let ran = ended(self.0);
        ran.stdout.trim().parse().expect(&ran.stderr)
    }
}

#[test]
#[ignore = "needs the last release in PLIMSOLL_UPGRADE_FROM"]
fn workers_of_a_folder_move_from_the_last_release_and_back() {
    let (old, folder) =
        (std::env::var("PLIMSOLL_UPGRADE_FROM").unwrap(), tempfile::tempdir().unwrap());
    let start = |program| Worker::start(program, folder.path(), "app:deployments", &[]);
    let (mut workers, mut count) = (vec![start(&old), start(&old)], 0);
    for program in [NEW, &old, NEW, &old, &old] {
        workers.push(start(program));
        // Without an older worker, an increment would switch the format after 2 s.
        std::thread::sleep(std::time::Duration::from_secs(3));
        count += workers.remove(0).stop();
    }
    count += workers.into_iter().map(Worker::stop).sum::<u64>();
    let output = command(&old, &folder, &["get", "app:deployments", "n"]).output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("{count}\n"));
}

#[test]
#[ignore = "needs the last release in PLIMSOLL_UPGRADE_FROM"]
fn counter_stays_exact_while_nodes_move_from_the_last_release_and_back() {
    let old = std::env::var("PLIMSOLL_UPGRADE_FROM").unwrap();
    let mut cluster = Processes::made();
    cluster.with(&old).run_all();
    cluster.serves();
    let (nodes, secret) = (cluster.client_options(0).addresses, cluster.secret_file());
    let config = format!(
        "{{version: '1.0', namespace: app, entries: [{{name: s, kind: store.kv.raft, namespace: deployments}}],
          cluster: {{enabled: true, secret_file: {secret:?}, membership: {{join_addrs: {nodes:?}}}, raft: {{role: client}}}}}}"
    );
    std::fs::write(cluster.folder.path().join("client.yaml"), config).unwrap();
    let options = ["--config", "client.yaml"];
    let workers = [&old, NEW].map(|it| Worker::start(it, cluster.folder.path(), "app:s", &options));
    for (node, program) in [(0, NEW), (1, NEW), (0, &old), (0, NEW), (2, NEW)] {
        cluster.kill(node);
        cluster.with(program).run(node);
        cluster.catches_up(node);
        for leader in [node, 2] {
            cluster.lead(leader);
            workers.iter().for_each(Worker::counts_on);
        }
    }
    cluster.wait_for_log(1, "format=4");
    workers.iter().for_each(Worker::counts_on);
    let count: u64 = workers.into_iter().map(Worker::stop).sum();
    assert_eq!(cluster.succeed(0, &["get", "deployments", "n"]), count.to_string());
    cluster.become_equal();
    // The older release verifies a backup as it would before a restore.
    cluster.with(&old).succeed(0, &["backup", "saved"]);
}
