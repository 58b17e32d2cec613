//! Tests a cluster of three real processes on loopback, created with `plimsoll init`.
//!
//! Under load, the test kills, pauses, disconnects and restarts nodes, and fills the disk of one.
//! It also checks what the command line reports about such a cluster. `PLIMSOLL_PROCESSES_SECONDS`
//! sets a longer duration of the load.
#![cfg(unix)]

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::helpers::load::Load;
use crate::support::processes::links::{CLIENTS, Links};
use crate::support::processes::{NODES, PATIENCE, Processes, SNAPSHOT_THRESHOLD};
use crate::support::program::Signal;
use futures_util::future::try_join_all;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use plimsoll::client::Client;
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::keyspace::Keyspace;
use plimsoll::store::{RaftStore, StoreHandle};

/// Fault that the test injects, one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The process is killed, and started again.
    Kill,
    /// The process does nothing for a while.
    Stop,
    /// No other node reaches it, nor it them; clients do.
    Isolate,
    /// The node's messages reach no other node.
    Mute,
    /// The node receives no messages from other nodes.
    Deafen,
    /// Connections of members and clients are reset in the middle of a frame.
    Tear,
    /// Clients cannot reach the node, and another node's responses to them are held back.
    Strand,
}

const FAULTS: [Fault; 7] = [
    Fault::Isolate,
    Fault::Kill,
    Fault::Stop,
    Fault::Mute,
    Fault::Tear,
    Fault::Deafen,
    Fault::Strand,
];

impl Fault {
    const fn lasts(self) -> Duration {
        match self {
            // Longer than an operation waits: the outcomes of some are unknown.
            Self::Isolate => Duration::from_secs(6),
            _ => Duration::from_millis(1_500),
        }
    }

    fn happen(self, processes: &mut Processes, links: &Links, victim: usize) {
        let others = (0..NODES).filter(move |node| *node != victim);
        let from_it = others.clone().map(|other| (victim, other));
        let to_it = others.map(|other| (other, victim));
        match self {
            Self::Kill => {
                processes.kill(victim);
                std::thread::sleep(self.lasts() / 3);
                return processes.run(victim);
            }
            Self::Stop => {
                processes.signal(victim, Signal::STOP);
                std::thread::sleep(self.lasts());
                return processes.signal(victim, Signal::CONT);
            }
            Self::Isolate => links.cut(from_it.chain(to_it)),
            Self::Mute => links.hold(from_it),
            Self::Deafen => links.hold(to_it),
            Self::Tear => {
                let all = from_it.chain(to_it).chain([(CLIENTS, victim), (victim, CLIENTS)]);
                for (number, link) in all.enumerate() {
                    links.tear(link, 37 + 101 * number);
                }
            }
            Self::Strand => {
                links.cut([(CLIENTS, victim)]);
                links.hold([((victim + 1) % NODES, CLIENTS)]);
            }
        }
        std::thread::sleep(self.lasts());
        links.heal();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc/net/tcp")]
fn history_stays_linearizable_while_processes_fail() {
    let seconds = std::env::var("PLIMSOLL_PROCESSES_SECONDS").map_or(20, |s| s.parse().unwrap());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut processes = Processes::made();
    let links = processes.link(runtime.handle());
    processes.snapshot_often();
    processes.run_all();
    processes.serves();
    // A client with a choice leaves an isolated node in time, so each node has a writer without one.
    let options = |number| match number {
        2 | 4 | 6 => processes.client_options_of(number % NODES),
        _ => processes.client_options(number % NODES),
    };
    let load = Load::start(runtime.handle(), 7, options);
    load.wait_for(30);
    let until = Instant::now() + Duration::from_secs(seconds);
    let mut faults = 0;
    // A slow machine takes longer to choose leaders. Each fault occurs at least once nevertheless.
    while faults < FAULTS.len() || Instant::now() < until {
        let fault = FAULTS[faults % FAULTS.len()];
        std::thread::sleep(PAUSE);
        // The leader in the first round, and another node in the second.
        let victim = (processes.settled_leader() + faults / FAULTS.len() % 2) % NODES;
        faults += 1;
        fault.happen(&mut processes, &links, victim);
    }
    // On a busy machine, a fault may have come while the writer had no session or no connection.
    for _ in (0..5).take_while(|_| !load.had_unknown_outcome()) {
        std::thread::sleep(3 * PAUSE);
        let leader = processes.settled_leader();
        Fault::Isolate.happen(&mut processes, &links, leader);
    }
    load.wait_for(300);
    let done = load.finish(runtime.handle(), || processes.logs());
    println!("{faults} faults, {:?}", links.counts());
    assert!(done.done > 300, "{done:?}\n{}", processes.logs());
    assert!(done.delivered > 100, "{done:?}\n{}", processes.logs());
    let counts = links.counts();
    assert!(done.resolved > 0, "no outcome was unknown: {done:?}");
    for (what, count) in [("cut", &counts.cut), ("held", &counts.held), ("torn", &counts.torn)] {
        assert!(count.load(Ordering::Relaxed) > 0, "no connection was {what}: {counts:?}");
    }
    processes.serves();
    processes.become_equal();
}

#[test]
#[ignore = "needs unshare, nsenter and the right to mount"]
fn node_with_a_full_disk_stops_and_catches_up_after_space_is_freed() {
    const FULL: usize = 0;
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut processes = Processes::made();
    processes.on_small_disk(FULL, 48 << 20).expect("this test needs to mount a tmpfs");
    processes.snapshot_often();
    processes.run_all();
    processes.serves();
    let options = |number| processes.client_options(number % NODES);
    let load = Load::start(runtime.handle(), 6, options);
    for leader in [FULL, 1] {
        processes.lead(leader);
        std::thread::sleep(Duration::from_secs(1));
        processes.small_disk().fill();
        stops_without_room(&mut processes, FULL);
        // While there is no room it does not start either.
        processes.run(FULL);
        stops_without_room(&mut processes, FULL);
        processes.serves();
        processes.small_disk().free();
        processes.run(FULL);
        processes.catches_up(FULL);
    }
    load.wait_for(300);
    let done = load.finish(runtime.handle(), || processes.logs());
    assert!(done.done > 300, "{done:?}\n{}", processes.logs());
    assert!(!processes.logs().contains("panicked"), "{}", processes.logs());
    processes.become_equal();
}

/// Checks that the node exits by itself and reports a full disk.
fn stops_without_room(processes: &mut Processes, node: usize) {
    let (status, said) = processes.ended(node);
    let has_failed = status.code().is_some_and(|code| code != 0);
    assert!(has_failed && said.contains("the disk is full"), "{status}: {said}");
}

/// Time without faults between two faults.
const PAUSE: Duration = Duration::from_millis(700);

#[test]
fn logs_contain_no_secrets_keys_or_values() {
    const KEY: &str = "quokka/xylophone";
    const VALUE: &str = "zygote+marmalade";
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut processes = Processes::made();
    processes.arguments = &["--log", "trace"];
    processes.snapshot_often();
    processes.run_all();
    processes.serves();
    for arguments in [
        &["put", "deployments", KEY, VALUE, "--if-absent"][..],
        &["get", "deployments", KEY],
        &["list", "deployments", "--prefix", KEY],
        &["backup", "b.plimsoll"],
        &["status"],
    ] {
        let (is_done, text) = processes.cli(arguments);
        assert!(is_done, "{arguments:?}: {text}");
    }
    // Cover a put that is rejected because the key exists, a watched delete, and a wrong secret.
    let (is_done, text) = processes.cli(&["put", "deployments", KEY, VALUE, "--if-absent"]);
    let version = text.split("version: ").last().unwrap().split_whitespace().next().unwrap();
    let version = version.replace('"', "");
    assert!(!is_done && processes.cli(&["delete", "deployments", KEY]).0, "{text}");
    assert!(processes.cli(&["set", "deployments", KEY, VALUE]).0);
    let (is_done, text) =
        processes.cli(&["watch", "deployments", "--after", &version, "--count", "2"]);
    assert!(is_done && text.contains(KEY) && text.contains(VALUE), "{text}");
    // The library for HTTP/2 would log the headers of this request.
    runtime.block_on(get_over_http2(&processes, KEY));
    let secret = fs::read_to_string(processes.secret_file()).unwrap();
    fs::write(processes.secret_file(), secret.trim().chars().rev().collect::<String>()).unwrap();
    assert!(!processes.cli(&["get", "deployments", KEY]).0);
    fs::write(processes.secret_file(), &secret).unwrap();
    // One node misses so much that it is sent a snapshot.
    let away = (processes.settled_leader() + 1) % NODES;
    processes.kill(away);
    runtime.block_on(async {
        let access =
            ClusterAccess::Client(Client::new(processes.client_options((away + 1) % NODES)));
        let keyspace = Keyspace::new("deployments").unwrap();
        let store = Arc::new(RaftStore::new(Arc::new(ClusterSession::new(access)), keyspace));
        let store = StoreHandle::new("deployments", store);
        // Each write is an entry of the log, and concurrent writes share a sync.
        for _ in 0..(SNAPSHOT_THRESHOLD + 100) / 10 {
            try_join_all((0..10).map(|_| store.set(KEY, VALUE, None))).await.unwrap();
        }
    });
    processes.run(away);
    processes.become_equal();
    let logs = processes.logs();
    for event in [
        "DEBUG plimsoll::net: has accepted a connection",
        "plimsoll::net: has rejected a connection",
        "DEBUG plimsoll::snapshot: has saved a snapshot",
        "INFO plimsoll::snapshot: has installed a snapshot",
    ] {
        assert!(logs.contains(event), "{event} is not in {logs}");
    }
    let bytes: Vec<u8> = secret
        .trim()
        .as_bytes()
        .chunks(2)
        .map(|digits| u8::from_str_radix(str::from_utf8(digits).unwrap(), 16).unwrap())
        .collect();
    for hidden in [&bytes, KEY.as_bytes(), VALUE.as_bytes()] {
        let shown = shown(&logs, hidden);
        assert_eq!(shown, None, "{} is in {logs}", hidden.escape_ascii());
    }
}

async fn get_over_http2(processes: &Processes, key: &str) {
    let stream = tokio::net::TcpStream::connect(processes.grpc_address(0)).await.unwrap();
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let url = format!("http://localhost/v1/stores/app:deployments/entries/{key}");
    sender.send_request(hyper::Request::get(url).body(String::new()).unwrap()).await.unwrap();
}

/// A part of some bytes that a text shows: as they are, in digits, or as a list of numbers.
fn shown(text: &str, hidden: &[u8]) -> Option<String> {
    const PART: usize = 8;
    assert!(hidden.len() >= PART);
    let text = text.to_lowercase();
    let digits = |part: &[u8]| part.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let numbers = |part: &[u8]| part.iter().map(u8::to_string).collect::<Vec<_>>().join(", ");
    let forms = |part: &[u8]| [part.escape_ascii().to_string(), digits(part), numbers(part)];
    hidden.windows(PART).flat_map(forms).find(|form| text.contains(form.as_str()))
}

/// The verbs on namespaces of `store.kv.crdt`, each a client of its own of the first node.
fn serves_replicas(processes: &Processes) {
    for store in ["crdt:carts", "crdt-durable:sessions"] {
        // Nodes serve once their replicas have met.
        processes.wait(PATIENCE, || {
            let (is_done, text) = processes.cli(&["set", store, "k", store]);
            if is_done { Ok(()) } else { Err(text) }
        });
    }
    for store in ["crdt:carts", "crdt-durable:sessions"] {
        assert_eq!(processes.cli(&["get", store, "k"]), (true, format!("{store}\n")));
        let (is_done, text) = processes.cli(&["list", store]);
        assert!(is_done && text.starts_with("k\t"), "{text}");
        let (is_done, text) = processes.cli(&["watch", store]);
        assert!(!is_done && text.contains("is a kv.crdt store, which has no watches"), "{text}");
        assert_eq!(processes.cli(&["delete", store, "k"]), (true, "true\n".to_owned()));
        assert_eq!(processes.cli(&["has", store, "k"]), (false, "false\n".to_owned()));
    }
    // The nodes configure this namespace as durable.
    let (is_done, text) = processes.cli(&["set", "crdt:sessions", "k", "v"]);
    assert!(!is_done && text.contains("crdt-durable:sessions on the command line"), "{text}");
    assert!(processes.cli(&["set", "crdt:carts", "k", "v"]).0);
    let (is_done, text) = processes.cli(&["copy", "crdt:carts", "crdt-durable:carts"]);
    assert!(is_done && text.contains("copied 1 entry"), "{text}");
    assert_eq!(processes.cli(&["get", "crdt-durable:carts", "k"]), (true, "v\n".to_owned()));
    let (is_done, text) = processes.cli(&["bench", "cas", "--store", "crdt:carts"]);
    assert!(!is_done && text.contains("without conditional writes"), "{text}");
    let (is_done, text) = processes.cli(&["get", "crtd:sessions", "k"]);
    assert!(!is_done && text.contains("crdt:NAMESPACE"), "{text}");
}

#[test]
fn command_line_works_with_a_cluster() {
    let mut processes = Processes::start();
    processes.serves();
    let (is_done, text) = processes.cli(&["put", "deployments", "web", "v1", "--if-absent"]);
    assert!(is_done && text.contains("version"), "{text}");
    let (is_done, text) = processes.cli(&["put", "deployments", "web", "v2", "--if-absent"]);
    assert!(!is_done && text.contains("AlreadyExists"), "{text}");
    assert_eq!(processes.cli(&["get", "deployments", "web"]), (true, "v1\n".to_owned()));
    let version = text.split("version: ").last().unwrap().split_whitespace().next().unwrap();
    let after = version.replace('"', "");
    assert!(processes.cli(&["set", "deployments", "web2", "v"]).0);
    assert!(processes.cli(&["delete", "deployments", "web2"]).0);
    let (is_done, text) =
        processes.cli(&["watch", "deployments", "--after", &after, "--count", "2"]);
    assert!(
        is_done && text.contains("put\tweb2\t\"v\"") && text.contains("delete\tweb2"),
        "{text}"
    );
    serves_replicas(&processes);
    let (is_done, text) = processes.cli(&["status"]);
    assert!(is_done && text.contains("leader") && text.contains("follower"), "{text}");
    let leader = processes.settled_leader();
    let other = format!("n{}", (leader + 1) % NODES + 1);
    assert_eq!(processes.cli(&["member", "transfer-leader", &other]), (true, "done\n".to_owned()));
    let (is_done, text) = processes.cli(&["member", "remove", "nobody"]);
    assert!(!is_done && text.contains("the members are n"), "{text}");
    // PLIMSOLL_CLUSTER is set: stores of a configuration are rejected, and scripts run without the cluster.
    let (is_done, text) = processes.cli(&["get", "app:records", "k"]);
    assert!(!is_done && text.contains("PLIMSOLL_CLUSTER"), "{text}");
    fs::write(processes.folder.path().join("s.lua"), "print('ran')").unwrap();
    let (is_done, text) = processes.cli(&["run", "s.lua"]);
    assert!(is_done && text.starts_with("ran\nwarning: PLIMSOLL_CLUSTER has no effect"), "{text}");
    let saved = ["copy", "crdt-durable:carts", "carts-saved"];
    assert!(processes.cli(&saved).0);
    let (is_done, text) = processes.cli(&["backup", "b.plimsoll"]);
    assert!(is_done && !text.contains("warning"), "{text}");
    (0..NODES).for_each(|node| processes.kill(node));
    restore(&mut processes);
    recover(&mut processes);
}

/// Waits until a command prints what is wanted, and returns that output.
fn prints(processes: &Processes, arguments: &[&str], is_wanted: impl Fn(&str) -> bool) -> String {
    processes.wait(PATIENCE, || {
        let (_, text) = processes.cli(arguments);
        if is_wanted(&text) { Ok(text) } else { Err(format!("{arguments:?}: {text}")) }
    })
}

#[test]
fn status_lists_replicas_that_are_behind_until_they_catch_up() {
    let mut processes = Processes::start();
    processes.serves();
    let is_done = |text: &str| text == "true\n";
    prints(&processes, &["set", "crdt-durable:sessions", "k", "v"], is_done);
    // Each of three nodes has two replicas, and two others.
    let level = r#""missing":0,"unconfirmed":0,"apart_ms":0"#;
    prints(&processes, &["status", "--json"], |text| text.matches(level).count() == 12);
    processes.kill(2);
    for number in 0..7 {
        let key = format!("k{number}");
        assert!(processes.cli(&["set", "crdt-durable:sessions", &key, "v"]).0);
    }
    assert!(processes.cli(&["delete", "crdt-durable:sessions", "k"]).0);
    let rows = |text: &str, is_it: fn(&[&str]) -> bool| {
        let rows = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        rows.filter(|row| is_it(row)).count()
    };
    let is_behind = |row: &[&str]| matches!(row, ["n1" | "n2", "durable", "n3", "0", "8", ..]);
    let is_waiting = |row: &[&str]| matches!(row, ["n1" | "n2", "durable", "7", "1", _, "n3"]);
    let text = prints(&processes, &["status"], |text| {
        text.contains("UNCONFIRMED") && rows(text, is_behind) == 2 && rows(text, is_waiting) == 2
    });
    // Waiting for the unresponsive node must not make the other clocks look slow.
    let clocks: Vec<i64> =
        text.split_whitespace().filter_map(|cell| cell.strip_suffix("ms")?.parse().ok()).collect();
    assert!(clocks.len() == 2 && clocks.iter().all(|ms| ms.abs() < 2_000), "{text}");
    processes.run(2);
    prints(&processes, &["status", "--json"], |text| text.matches(level).count() == 12);
    let (is_done, text) = processes.cli(&["status"]);
    assert!(is_done && !text.contains("UNCONFIRMED"), "{text}");
}

/// A new cluster from the backup: one node begins, the others join it.
fn restore(processes: &mut Processes) {
    let folder = processes.folder.path().to_owned();
    let data = |node: usize| folder.join(format!("c/n{node}/data"));
    let config = "c/n1/plimsoll.yaml";
    let (is_done, text) = processes.cli(&["restore", "b.plimsoll", "--config", config]);
    assert!(!is_done && text.contains("not empty"), "{text}");
    (1..=NODES).for_each(|node| fs::remove_dir_all(data(node)).unwrap());
    damage(&folder.join("b.plimsoll"), &folder.join("damaged"));
    let (is_done, text) = processes.cli(&["restore", "damaged", "--config", config]);
    assert!(!is_done && text.contains("damaged"), "{text}");
    let (is_done, text) = processes.cli(&["restore", "b.plimsoll", "--config", config]);
    assert!(is_done, "{text}");
    (0..NODES).for_each(|node| processes.run(node));
    processes.serves();
    assert_eq!(processes.cli(&["get", "deployments", "web"]), (true, "v1\n".to_owned()));
    assert_eq!(processes.cli(&["get", "carts-saved", "k"]), (true, "v\n".to_owned()));
    prints(processes, &["get", "crdt-durable:carts", "k"], |text| text == "v\n");
    prints(processes, &["member", "list"], |text| text.matches("voter").count() >= 2);
}

/// Recovers the cluster from one node after the other two are permanently lost.
fn recover(processes: &mut Processes) {
    let folder = processes.folder.path().to_owned();
    assert!(processes.cli(&["set", "deployments", "late", "v"]).0);
    processes.become_equal();
    (0..NODES).for_each(|node| processes.kill(node));
    let data_dir = ["recover", "--folder", "c/n2/data"];
    let (is_done, text) = processes.cli(&data_dir);
    assert!(!is_done && text.contains("--force-new-cluster"), "{text}");
    let (is_done, text) = processes.cli(&[&data_dir[..], &["--force-new-cluster"]].concat());
    assert!(is_done && text.contains("n2"), "{text}");
    for node in [1, 3] {
        fs::remove_dir_all(folder.join(format!("c/n{node}/data"))).unwrap();
    }
    processes.run(1);
    processes.serves();
    assert_eq!(processes.cli(&["get", "deployments", "late"]), (true, "v\n".to_owned()));
}

fn damage(from: &Path, to: &Path) {
    let mut bytes = fs::read(from).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(to, bytes).unwrap();
}

#[test]
fn leader_above_its_quota_hands_over_once() {
    let mut processes = Processes::made();
    processes.edit(0, |line| match line {
        "  raft:" => format!("{line}\n    quota: 2kB"),
        _ => line.to_owned(),
    });
    processes.run_all();
    processes.lead(1);
    processes.succeed(1, &["set", "deployments", "large", &"x".repeat(10_000)]);
    processes.become_equal();

    let victories = || processes.log(0).matches("has won the election").count();
    let before = victories();
    processes.wait(PATIENCE, || match victories() > before {
        true => Ok(()),
        false => {
            let (_, output) = processes.cli(&["member", "transfer-leader", "n1"]);
            std::thread::sleep(Duration::from_secs(1));
            Err(output)
        }
    });
    processes.succeed(0, &["set", "deployments", "forwarded", "1"]);

    processes.lead(0);
    let (is_written, output) = processes.cli_at([0], &["set", "deployments", "rejected", "1"]);
    assert!(!is_written && output.contains("the store is full"), "{output}");
}
