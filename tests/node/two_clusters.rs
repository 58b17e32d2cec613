//! Two clusters with one secret: after a founder was replaced, and after restores and recoveries.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use plimsoll::client::Client;
use plimsoll::protocol::Phase;

use crate::support::processes::{PATIENCE, Processes};

const WAY_OUT: &str = "empty its data folder and name a member in cluster.membership.join_addrs";
const STORES: [&str; 2] = ["deployments", "crdt-durable:documents"];
const GET: [&str; 3] = ["get", "deployments", "k"];

impl Processes {
    pub fn set_join_addrs(&self, node: usize, others: &[usize]) {
        let addresses: Vec<_> = others.iter().map(|it| self.member_address(*it)).collect();
        self.edit(node, |line| match line.split_once(": ") {
            Some((field @ "    join_addrs", _)) => format!("{field}: {addresses:?}"),
            Some((field @ "    bootstrap_expect", _)) => format!("{field}: 1"),
            _ => line.to_owned(),
        });
    }

    pub fn erase(&mut self, node: usize) {
        self.kill(node);
        std::fs::remove_dir_all(self.folder.path().join(format!("c/n{}/data", node + 1))).unwrap();
    }

    fn restore_at(&mut self, node: usize) {
        self.erase(node);
        let config = format!("c/n{}/plimsoll.yaml", node + 1);
        self.succeed(node, &["restore", "saved", "--config", &config]);
    }

    pub fn become_one_cluster(&self) {
        (0..3).for_each(|node| assert_eq!(self.succeed(node, &GET), "v"));
        self.wait(PATIENCE, || match self.cli(&["status"]) {
            (true, text) if text.matches("follower").count() == 2 => Ok(()),
            (_, text) => Err(text),
        });
    }

    /// Requires that a command never succeeds at these nodes, and soon names the way out.
    pub fn assert_refused(&self, nodes: &[usize], arguments: &[&str]) {
        self.wait(PATIENCE, || {
            let (is_done, text) = self.cli_at(nodes.iter().copied(), arguments);
            assert!(!is_done, "{arguments:?}: {text}\n{}", self.logs());
            if text.contains(WAY_OUT) { Ok(()) } else { Err(text) }
        });
    }

    fn assert_status_reports_different_clusters(&self) {
        for arguments in [&["status"][..], &["status", "--json"]] {
            let (is_done, text) = self.cli(arguments);
            assert!(!is_done && text.contains("different clusters"), "{text}");
        }
    }
}

fn http_get(port: u16, path: &str) -> String {
    let (mut stream, mut text) = (TcpStream::connect(("127.0.0.1", port)).unwrap(), String::new());
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_string(&mut text).unwrap();
    text
}

fn cluster_with_backup() -> Processes {
    let cluster = Processes::start();
    cluster.succeed(0, &["set", "deployments", "k", "v"]);
    cluster.become_one_cluster();
    cluster.succeed(0, &["backup", "saved"]);
    cluster
}

#[test]
fn replaced_founder_refuses_calls_until_it_joins() {
    let mut cluster = Processes::made();
    cluster.set_join_addrs(0, &[]);
    cluster.run(0);
    cluster.succeed(0, &["set", "deployments", "k", "v"]);
    for node in [1, 2] {
        cluster.set_join_addrs(node, &[0]);
        cluster.run(node);
    }
    cluster.become_one_cluster();
    // Without a copy of the founder's replica, the others would wait for it to return.
    cluster.wait(PATIENCE, || match cluster.cli_at([1], &["list", STORES[1]]) {
        (true, _) => Ok(()),
        (_, text) => Err(text),
    });

    // Not even the first call after a start succeeds.
    cluster.erase(0);
    cluster.succeed(1, &GET);
    cluster.run(0);
    cluster.assert_refused(&[0], &["set", STORES[1], "k", "lost"]);
    cluster.kill(0);
    // These commands embed the node.
    for store in ["app:deployments", "app:sessions"] {
        cluster.assert_refused(&[0], &["list", store, "--config", "c/n1/plimsoll.yaml"]);
    }
    cluster.run(0);
    for store in STORES {
        cluster.assert_refused(&[0], &["set", store, "k", "lost"]);
        cluster.assert_refused(&[0], &["list", store]);
        cluster.wait(PATIENCE, || {
            let (is_done, text) = cluster.cli(&["set", store, "moved on", "1"]);
            if is_done { Ok(()) } else { Err(text) }
        });
        assert_eq!(cluster.succeed(2, &["get", store, "moved on"]), "1");
    }
    cluster.assert_refused(&[0], &["backup", "saved"]);
    cluster.assert_refused(&[0], &["status"]);
    cluster.assert_status_reports_different_clusters();
    assert!(cluster.cli(&["member", "list"]).1.contains("n3"));
    cluster.wait_for_log(0, WAY_OUT);

    let api = cluster.grpc_address(0).port();
    assert!(http_get(api, "/v1/status").contains(r#""ready":false"#));
    for (port, path) in [
        (api - 1, "/readyz"),
        (api, "/v1/stores/app:deployments/entries/k"),
        (api, "/v1/stores/app:sessions/entries/k"),
    ] {
        let text = http_get(port, path);
        assert!(text.starts_with("HTTP/1.1 503") && text.contains(WAY_OUT), "{text}");
    }

    cluster.erase(0);
    cluster.give_up(0);
    cluster.set_join_addrs(0, &[1, 2]);
    cluster.run(0);
    cluster.become_one_cluster();
}

#[test]
fn nodes_that_were_all_restored_refuse_calls_until_one_is_left() {
    let mut cluster = cluster_with_backup();
    (0..3).for_each(|node| cluster.restore_at(node));
    cluster.run(0);
    assert_eq!(cluster.succeed(0, &GET), "v");
    for node in [1, 2] {
        cluster.run(node);
        cluster.assert_refused(&[node], &GET);
    }
    cluster.wait_for_log(0, WAY_OUT);
    cluster.assert_refused(&[0, 1, 2], &GET);
    cluster.assert_status_reports_different_clusters();

    // A second member ends the refusal, and a cluster of two serves beside a sole member.
    cluster.kill(2);
    cluster.erase(1);
    cluster.run(1);
    cluster.succeed(1, &GET);
    cluster.run(2);
    cluster.assert_refused(&[2], &GET);
    cluster.succeed(0, &GET);
    cluster.erase(2);
    cluster.run(2);
    cluster.become_one_cluster();
}

#[test]
fn restored_or_recovered_node_serves_while_former_members_run() {
    let mut cluster = cluster_with_backup();
    for is_restore in [true, false] {
        if is_restore {
            cluster.restore_at(0);
        } else {
            cluster.kill(0);
            cluster.succeed(0, &["recover", "--folder", "c/n1/data", "--force-new-cluster"]);
        }
        let earlier = cluster.log(0).len();
        cluster.run(0);
        cluster.wait(PATIENCE, || {
            let has_met = cluster.log(0)[earlier..].contains("belongs to another cluster");
            has_met.then_some(()).ok_or_else(|| "no former member connects".to_owned())
        });
        cluster.succeed(0, &["set", "deployments", "later", "1"]);
        cluster.assert_status_reports_different_clusters();
        (1..3).for_each(|node| cluster.erase(node));
        (1..3).for_each(|node| cluster.run(node));
        cluster.become_one_cluster();
    }
    assert!(!cluster.logs().contains(WAY_OUT));
}

#[test]
fn client_follows_a_recovery_and_never_returns_to_the_former_members() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut cluster = cluster_with_backup();
    let (client, limit) = (Client::new(cluster.client_options(0)), Duration::from_secs(2));
    let cluster_id = || match runtime.block_on(client.status(limit)).map(|status| status.phase) {
        Ok(Phase::Member(member)) => Ok(member.cluster),
        other => Err(format!("{other:?}")),
    };
    let former = cluster.wait(PATIENCE, cluster_id);
    let mut own = former;
    (0..3).for_each(|node| cluster.kill(node));
    for _ in 0..2 {
        cluster.succeed(0, &["recover", "--folder", "c/n1/data", "--force-new-cluster"]);
        cluster.run(0);
        let before = std::mem::replace(&mut own, cluster.wait(PATIENCE, cluster_id));
        assert_ne!(own, before);
        cluster.kill(0);
    }

    (1..3).for_each(|node| cluster.run(node));
    assert_eq!(cluster.succeed(1, &GET), "v");
    cluster.wait(PATIENCE, || {
        let refusal = cluster_id().unwrap_err();
        let parts = [&former.to_string(), &own.to_string(), "open the engine again"];
        if parts.iter().all(|part| refusal.contains(part)) { Ok(()) } else { Err(refusal) }
    });
    runtime.block_on(client.backup(limit)).unwrap_err();

    cluster.run(0);
    assert_eq!(cluster.wait(PATIENCE, cluster_id), own);
    cluster.succeed(0, &["backup", "saved again"]);
}

#[test]
fn member_with_an_older_copy_of_its_folder_stops_with_the_remedy() {
    let mut cluster = cluster_with_backup();
    let copy = |cluster: &Processes, from, to| {
        let mut command = std::process::Command::new("cp");
        assert!(
            command.args(["-a", from, to]).current_dir(&cluster.folder).status().unwrap().success()
        );
    };
    cluster.kill(2);
    copy(&cluster, "c/n3/data", "older");
    cluster.run(2);

    // Only the leader to which the member has confirmed a write notices, so an election spoils a try.
    let has_stopped = (0..5).any(|_| {
        cluster.lead(0);
        cluster.succeed(2, &["set", "deployments", "later", "1"]);
        cluster.become_equal();
        cluster.erase(2);
        copy(&cluster, "older", "c/n3/data");
        cluster.run(2);
        !cluster.wait(PATIENCE, || match cluster.log(2).contains("older copy") {
            true => Ok(false),
            false => cluster.cli_at([2], &GET).0.then_some(true).ok_or_else(|| cluster.log(2)),
        })
    });
    assert!(has_stopped, "{}", cluster.logs());
    let (status, last_line) = cluster.ended(2);
    assert!(!status.success() && last_line.contains("empty its data folder"), "{last_line}");
    assert!(!cluster.logs().contains("panicked"));

    std::fs::remove_dir_all(cluster.folder.path().join("c/n3/data")).unwrap();
    cluster.give_up(2);
    cluster.run(2);
    cluster.become_one_cluster();
}

#[test]
fn copies_of_a_sole_member_refuse_calls() {
    let mut cluster = Processes::made();
    (0..2).for_each(|node| cluster.set_join_addrs(node, &[]));
    cluster.run(0);
    cluster.succeed(0, &["set", "deployments", "k", "v"]);
    cluster.kill(0);
    let mut copy = std::process::Command::new("cp");
    copy.args(["-a", "c/n1/data", "c/n2"]).current_dir(&cluster.folder);
    assert!(copy.status().unwrap().success());

    // Nodes that don't know of each other show only in the status of both.
    for node in 0..2 {
        cluster.run(node);
        cluster.succeed(node, &GET);
    }
    let (is_done, text) = cluster.cli_at(0..2, &["status"]);
    assert!(!is_done && text.contains("copies of one data folder"), "{text}");

    cluster.kill(1);
    cluster.set_join_addrs(1, &[0]);
    cluster.run(1);
    cluster.assert_refused(&[1], &GET);
}

#[test]
fn member_that_has_forgotten_crdt_writes_stops_at_each_start() {
    let mut cluster = cluster_with_backup();
    let write = |cluster: &Processes, key| {
        cluster.succeed(2, &["set", "crdt-durable:sessions", key, "1"]);
        cluster.succeed(0, &["get", "crdt-durable:sessions", key]);
    };
    let shell = |cluster: &Processes, line| {
        let mut command = std::process::Command::new("sh");
        command.args(["-ec", line]).current_dir(cluster.folder.path().join("c/n3/data/_sys"));
        assert!(command.status().unwrap().success());
    };
    write(&cluster, "first");
    cluster.kill(2);
    shell(&cluster, "cp -a kvcrdt ../../older");
    cluster.run(2);
    write(&cluster, "second");
    cluster.kill(2);
    shell(&cluster, "rm -r kvcrdt; mv ../../older kvcrdt");
    for _ in 0..2 {
        cluster.run(2);
        let (status, last_line) = cluster.ended(2);
        assert!(!status.success() && last_line.contains("empty its data folder"), "{last_line}");
    }
}
