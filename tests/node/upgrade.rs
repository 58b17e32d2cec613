//! Nodes and clients of this release, together with those of the last one.
//!
//! `PLIMSOLL_OLD` names the program of the last release; `.ci/old-release` builds it.

use std::path::Path;
use std::process::{Child, Stdio};

use crate::helpers::load::Load;
use crate::replica_restarts::{prints, readyz_says};
use crate::support::processes::{PATIENCE, Processes, SNAPSHOT_THRESHOLD};
use crate::support::program::{PLIMSOLL as NEW, command, ended};
use crate::support::wait::wait_until;

const DOCUMENT: &str = r#"{"owner":null,"tags":[]}"#;
const STORES: [&str; 2] = ["deployments", "crdt-durable:documents"];
const SWITCHED: &str = "format=4";
const INSTALLED: &str = "has installed a snapshot";

fn old_program() -> String {
    std::env::var("PLIMSOLL_OLD").expect("this test needs PLIMSOLL_OLD; see .ci/old-release")
}

impl Processes {
    fn with(&mut self, program: &str) -> &mut Self {
        program.clone_into(&mut self.program);
        self
    }

    fn restart_with(&mut self, program: &str, node: usize) {
        self.kill(node);
        self.with(program).run(node);
        self.catches_up(node);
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

    /// Keeps a node down until the leader's log no longer has what it lacks.
    fn restart_with_a_snapshot(&mut self, program: &str, node: usize, load: &Load) {
        let installed = |cluster: &Self| cluster.log(node).matches(INSTALLED).count();
        let count_before = installed(self);
        for _ in 0..5 {
            self.kill(node);
            load.wait_for_more(8 * SNAPSHOT_THRESHOLD);
            self.with(program).run(node);
            self.catches_up(node);
            if installed(self) > count_before {
                return;
            }
        }
        panic!("the node has needed no snapshot:\n{}", self.logs());
    }

    /// Writes the document at each node, and reads it at each node.
    fn assert_documents_come_back(&self, prefix: &str) {
        for store in STORES {
            for writer in 0..3 {
                let key = format!("{prefix} {writer}");
                self.succeed(writer, &["set", "--json", store, &key, DOCUMENT]);
                for reader in 0..3 {
                    assert_eq!(self.succeed(reader, &["get", store, &key]), DOCUMENT, "{store}");
                }
            }
        }
    }
}

#[test]
#[ignore = "needs the last release in PLIMSOLL_OLD"]
fn history_stays_linearizable_during_an_upgrade_and_on_the_way_back() {
    let old = old_program();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut cluster = Processes::made();
    cluster.snapshot_often();
    cluster.with(&old).run_all();
    cluster.lead(2);
    cluster.succeed(0, &["set", STORES[1], "from before", "kept"]);
    let load = Load::start(runtime.handle(), 6, |number| cluster.client_options(number % 3));

    // Under the older leader, the state stays in format version 2, also in the newer node's snapshots.
    cluster.restart_with_a_snapshot(NEW, 0, &load);
    load.wait_for_more(4 * SNAPSHOT_THRESHOLD);
    cluster.restart_with(&old, 0);
    cluster.restart_with(NEW, 0);
    assert!(!cluster.logs().contains(SWITCHED), "{}", cluster.logs());

    cluster.lead(0);
    (0..3).for_each(|node| cluster.wait_for_log(node, SWITCHED));
    cluster.restart_with_a_snapshot(&old, 1, &load);
    for (node, program) in [(1, NEW), (0, &old), (0, NEW), (2, NEW)] {
        cluster.restart_with(program, node);
        for leader in [node, 2] {
            cluster.lead(leader);
            load.wait_for_more(100);
        }
    }
    load.finish(runtime.handle(), || cluster.logs());
    cluster.become_equal();
    assert_eq!(cluster.succeed(2, &["get", STORES[1], "from before"]), "kept");
}

#[test]
#[ignore = "needs the last release in PLIMSOLL_OLD"]
fn leader_switches_while_a_member_of_the_last_release_is_away() {
    let old = old_program();
    let mut cluster = Processes::made();
    cluster.with(&old).run_all();
    cluster.assert_documents_come_back("before");
    (0..3).for_each(|node| cluster.kill(node));

    cluster.run(1);
    cluster.with(NEW).run(0);
    cluster.lead(0);
    (0..2).for_each(|node| cluster.wait_for_log(node, SWITCHED));
    let line = r#"{"key":"k","value":1,"expires_at":4000000000.123}"#;
    std::fs::write(cluster.folder.path().join("line"), line).unwrap();
    cluster.succeed(1, &["import", "exact", "line"]);

    cluster.with(&old).run(2);
    assert!(cluster.succeed(2, &["export", "exact"]).contains("4000000000.123"));
    cluster.assert_documents_come_back("after");
    cluster.become_equal();
}

#[test]
#[ignore = "needs the last release in PLIMSOLL_OLD"]
fn nodes_of_both_releases_found_one_cluster() {
    let old = old_program();
    let mut cluster = Processes::made();
    for (node, program) in [(0, &*old), (1, NEW), (2, &old)] {
        cluster.with(program).run(node);
    }
    for (leader, client) in [(0, NEW), (1, &old)] {
        cluster.with(client).lead(leader);
        cluster.assert_documents_come_back(&leader.to_string());
        cluster.become_equal();
    }
}

#[test]
#[ignore = "needs the last release in PLIMSOLL_OLD"]
fn empty_founder_notices_a_cluster_of_the_other_release() {
    let old = old_program();
    for (founder, others) in [(&*old, NEW), (NEW, &old)] {
        let mut cluster = Processes::made();
        cluster.set_join_addrs(0, &[]);
        cluster.with(others).run(0);
        cluster.succeed(0, &["set", "deployments", "k", "v"]);
        for node in [1, 2] {
            cluster.set_join_addrs(node, &[0]);
            cluster.run(node);
        }
        cluster.become_one_cluster();

        cluster.erase(0);
        cluster.with(founder).run(0);
        cluster.assert_refused(&[0], &["set", "deployments", "k", "lost"]);
    }
}

#[test]
#[ignore = "needs the last release in PLIMSOLL_OLD"]
fn entries_move_to_the_durable_replica_beside_a_node_of_the_last_release() {
    let old = old_program();
    let mut cluster = Processes::made();
    (0..3).for_each(|node| cluster.set_durable(node, false));
    cluster.with(&old).run_all();
    cluster.succeed(0, &["set", "app:sessions", "k", "v"]);

    // The last step is a way back, with a folder that has both settings saved.
    for (node, program) in [(0, NEW), (1, NEW), (2, NEW), (2, &old)] {
        cluster.stop_cleanly(node);
        cluster.set_durable(node, true);
        cluster.with(program).run(node);
        readyz_says(&cluster, node, "200 OK");
    }
    prints(cluster.with(NEW), 0, &["get", "app:sessions", "k"], "plimsoll copy");
    cluster.succeed(0, &["copy", "crdt:sessions", "crdt-durable:sessions"]);
    for node in 0..3 {
        assert_eq!(cluster.succeed(node, &["get", "app:sessions", "k"]), "v");
    }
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
#[ignore = "needs the last release in PLIMSOLL_OLD"]
fn workers_of_a_folder_move_from_the_last_release_and_back() {
    let old = old_program();
    let folder = tempfile::tempdir().unwrap();
    let start = |program| Worker::start(program, folder.path(), "app:deployments", &[]);
    let (mut workers, mut count) = (vec![start(&old), start(&old)], 0);
    for program in [NEW, &old, NEW, &old, &old] {
        workers.push(start(program));
        count += workers.remove(0).stop();
    }
    count += workers.into_iter().map(Worker::stop).sum::<u64>();
    let output = command(&old, &folder, &["get", "app:deployments", "n"]).output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("{count}\n"));
}

#[test]
#[ignore = "needs the last release in PLIMSOLL_OLD"]
fn counter_stays_exact_while_nodes_move_from_the_last_release_and_back() {
    let old = old_program();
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
        cluster.restart_with(program, node);
        for leader in [node, 2] {
            cluster.lead(leader);
            workers.iter().for_each(Worker::counts_on);
        }
    }
    workers.iter().for_each(Worker::counts_on);
    let count: u64 = workers.into_iter().map(Worker::stop).sum();
    assert_eq!(cluster.succeed(0, &["get", "deployments", "n"]), count.to_string());
    cluster.become_equal();
    // The older release verifies a backup as it would before a restore.
    cluster.with(&old).succeed(0, &["backup", "saved"]);
}
