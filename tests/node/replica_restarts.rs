//! Tests CRDT stores while real processes stop and start: readiness, the clean stop, absent members.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::support::processes::{PATIENCE, Processes};
use crate::support::program::{Signal, ended, plimsoll, run};

/// Starts three nodes whose store `app:sessions` is volatile.
fn cluster(mut processes: Processes) -> Processes {
    for node in 0..3 {
        processes.edit(node, |text| text.replace("durable: true", "durable: false"));
    }
    processes.run_all();
    for node in 0..3 {
        prints(&processes, node, &["set", "crdt:sessions", "first", "1"], "true");
    }
    processes.wait(PATIENCE, || {
        let (_, text) = processes.cli(&["status", "--json"]);
        let in_sync = text.matches(r#""missing":0,"unconfirmed":0"#).count();
        (in_sync == 12).then_some(()).ok_or(text)
    });
    processes
}

pub fn prints(processes: &Processes, node: usize, arguments: &[&str], part: &str) {
    processes.wait(PATIENCE, || {
        let (_, text) = processes.cli_at([node], arguments);
        text.contains(part).then_some(()).ok_or(text)
    });
}

pub fn readyz_says(processes: &Processes, node: usize, part: &str) {
    let mut address = processes.grpc_address(node);
    address.set_port(address.port() - 1);
    let probe = || -> std::io::Result<String> {
        let (mut stream, mut text) = (TcpStream::connect(address)?, String::new());
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: n\r\n\r\n")?;
        stream.read_to_string(&mut text).map(|_| text)
    };
    processes.wait(PATIENCE, || {
        let text = probe().map_err(|error| error.to_string())?;
        text.contains(part).then_some(()).ok_or(text)
    });
}

#[test]
fn rolling_restart_that_waits_for_readiness_keeps_a_volatile_store() {
    let mut processes = cluster(Processes::made());
    let large = "x".repeat(100_000);
    for node in 0..3 {
        assert!(processes.cli_at([node], &["set", "crdt:sessions", &node.to_string(), &large]).0);
        processes.signal(node, Signal::TERM);
        assert!(processes.ended(node).0.success());
        processes.run(node);
        readyz_says(&processes, node, "200 OK");
        assert!(processes.cli_at([node], &["get", "crdt:sessions", "first"]).0);
    }
    for key in ["0", "1", "2"] {
        prints(&processes, 0, &["get", "crdt:sessions", key], &large);
    }
    assert!(!processes.logs().contains("unconfirmed_writes"), "{}", processes.logs());

    // The last node of the cluster says what ends with it.
    for node in 0..3 {
        processes.signal(node, Signal::TERM);
        processes.ended(node);
    }
    assert!(processes.log(2).contains("unconfirmed_writes=4"), "{}", processes.logs());
}

#[test]
fn two_empty_replicas_become_ready_and_name_the_missing_member() {
    let mut processes = cluster(Processes::made());
    (0..3).for_each(|node| processes.kill(node));
    (0..2).for_each(|node| processes.run(node));
    (0..2).for_each(|node| readyz_says(&processes, node, "200 OK"));
    let set = ["set", "crdt:sessions", "k", "v"];
    for call in [&set[..], &["get", "crdt:sessions", "k"], &["status"]] {
        prints(&processes, 0, call, r#"waits for "n3", where"#);
    }
    let (is_done, text) = processes.cli_at([0], &["member", "remove", "n3"]);
    assert!(is_done, "{text}");
    prints(&processes, 0, &set, "true");
}

#[test]
fn running_node_is_removed_without_a_warning_and_refuses_calls() {
    let mut processes = Processes::start();
    let store = "crdt-durable:sessions";
    prints(&processes, 2, &["set", store, "early", "kept"], "true");
    prints(&processes, 0, &["get", store, "early"], "kept");
    prints(&processes, 0, &["member", "demote", "n3"], "set raft.eligible to false");
    remove_without_a_warning(&processes, "n3");
    readyz_says(&processes, 2, "was removed from the cluster");

    for call in
        [&["get", "s", "k"][..], &["set", "s", "k", "v"], &["watch", "s"], &["get", store, "early"]]
    {
        let started = Instant::now();
        let (is_done, text) = processes.cli_at([2], call);
        assert!(!is_done && text.contains("this node was removed"), "{call:?}: {text}");
        assert!(started.elapsed() < Duration::from_secs(4), "{call:?} has waited for its timeout");
    }
    // A client with another address moves on.
    let (is_done, text) = processes.cli_at([2, 0], &["set", "s", "k", "v"]);
    assert!(is_done, "{text}");

    // The node knows of its removal, so only an export reads its folder.
    let (_, text) = processes.cli_at([2], &["export", store]);
    assert!(text.contains("this node was removed"), "{text}");
    for is_running in [true, false] {
        for (location, store) in
            [("--folder=c/n3/data", store), ("--config=c/n3/plimsoll.yaml", "app:sessions")]
        {
            let export = run(&processes.folder, &["export", location, store]);
            assert!(export.code == 0 && export.stdout.contains("early"), "{export:?}");
            assert!(export.stderr.contains("never import them whole"), "{export:?}");
            let get = run(&processes.folder, &["get", location, store, "early"]);
            assert!(get.stderr.contains("this node was removed"), "{get:?}");
        }
        if is_running {
            processes.kill(2);
        }
    }
    prints(&processes, 0, &["status"], "1 of 1");
}

fn remove_without_a_warning(processes: &Processes, name: &str) {
    // The leader may still be busy with another change of the members.
    let text =
        processes.wait(PATIENCE, || match processes.cli_at([0], &["member", "remove", name]) {
            (true, text) => Ok(text),
            (false, text) => Err(text),
        });
    assert_eq!(text, "done\n");
}

/// Removes `n3`, and checks that the command warns of its writes.
fn remove_with_a_warning(processes: &Processes, options: &[&str]) {
    let (is_done, text) = processes.cli(&[&["member", "remove", "n3"], options].concat());
    assert!(is_done && text.contains("nobody can confirm"), "{text}");
    assert!(text.contains("keep its data folder") && text.contains("Never import"), "{text}");
}

#[test]
fn crash_after_a_clean_restart_makes_the_removal_warn() {
    let mut processes = cluster(Processes::made());
    processes.signal(2, Signal::TERM);
    processes.ended(2);
    processes.run(2);
    readyz_says(&processes, 2, "200 OK");
    processes.kill(2);
    processes.serves();
    remove_with_a_warning(&processes, &[]);
}

#[cfg(target_os = "linux")]
#[test]
fn node_that_only_clients_reach_is_removed_with_a_warning_and_its_folder_has_the_writes() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut processes = Processes::made();
    let links = processes.link(runtime.handle());
    let mut processes = cluster(processes);
    prints(&processes, 2, &["set", "crdt-durable:kept", "early", "1"], "true");

    // The farewell of this stop is the last that the others hear of the node.
    processes.signal(2, Signal::TERM);
    processes.ended(2);
    links.cut([(0, 2), (2, 0), (1, 2), (2, 1)]);
    processes.run(2);
    prints(&processes, 2, &["set", "crdt-durable:kept", "late", "2"], "true");
    prints(&processes, 0, &["get", "s", "k"], "absent");
    let (is_done, text) = processes.cli(&["member", "remove", "n3"]);
    assert!(!is_done && text.contains("member remove n3 --accept-loss"), "{text}");
    remove_with_a_warning(&processes, &["--accept-loss"]);

    processes.kill(2);
    let export = run(&processes.folder, &["export", "--folder=c/n3/data", "crdt-durable:kept"]);
    assert!(export.code == 0 && export.stdout.contains("late"), "{export:?}");
}

#[cfg(target_os = "linux")]
#[test]
fn silent_node_is_removed_with_a_warning_and_logs_its_writes_after_it_has_learned_of_that() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut processes = Processes::made();
    let links = processes.link(runtime.handle());
    let mut processes = cluster(processes);
    prints(&processes, 2, &["set", "crdt-durable:kept", "early", "1"], "true");

    processes.signal(2, Signal::TERM);
    processes.ended(2);
    links.cut([(0, 2), (2, 0), (1, 2), (2, 1)]);
    processes.run(2);
    prints(&processes, 2, &["set", "crdt-durable:kept", "late", "2"], "true");
    prints(&processes, 0, &["get", "s", "k"], "absent");
    processes.signal(2, Signal::STOP);
    remove_with_a_warning(&processes, &[]);

    processes.signal(2, Signal::CONT);
    links.heal();
    readyz_says(&processes, 2, "was removed from the cluster");
    processes.signal(2, Signal::TERM);
    processes.ended(2);
    let log = processes.log(2);
    assert!(log.contains("stops with writes that no other node has confirmed"), "{log}");
}

#[test]
fn member_list_without_a_leader_asks_the_node_that_knows_the_members() {
    let mut processes = cluster(Processes::made());
    processes.kill(0);
    processes.kill(2);
    fs::remove_dir_all(processes.folder.path().join("c/n1/data")).unwrap();
    processes.run(0);
    prints(&processes, 0, &["member", "list"], "belongs to no cluster yet");
    // In one of the two orders, the search for a leader ends on the empty node.
    std::thread::scope(|scope| {
        for order in [[0, 1], [1, 0]] {
            let processes = &processes;
            scope.spawn(move || {
                let (is_done, text) = processes.cli_at(order, &["member", "list"]);
                assert!(is_done && text.contains("n3"), "{order:?}: {text}");
            });
        }
    });
}

/// Stops a node while a client writes to it. Returns the keys that it has acknowledged.
fn stop_under_writes(processes: &mut Processes, node: usize, prefix: &str) -> Vec<String> {
    prints(processes, node, &["set", "crdt:sessions", "first", "1"], "true");
    let mut keys = Vec::new();
    for key in (0..1_000).map(|number| format!("{prefix}{number}")) {
        if keys.len() == 5 {
            processes.signal(node, Signal::TERM);
        }
        if !processes.cli_at([node], &["set", "crdt:sessions", &key, "kept"]).0 {
            break;
        }
        keys.push(key);
    }
    assert!(processes.ended(node).0.success());
    keys
}

/// Follows "Remove a node" of `docs/operations.md`, for one of three voters and then for one of two.
#[test]
fn steps_of_the_manual_remove_two_nodes_and_lose_no_write() {
    let mut processes = cluster(Processes::made());
    let mut keys = stop_under_writes(&mut processes, 2, "third");
    remove_without_a_warning(&processes, "n3");

    keys.extend(stop_under_writes(&mut processes, 1, "voter"));
    processes.edit(1, |line| line.replace("  raft:", "  raft:\n    eligible: false"));
    processes.run(1);
    prints(&processes, 0, &["member", "list"], "learner");
    keys.extend(stop_under_writes(&mut processes, 1, "learner"));
    remove_without_a_warning(&processes, "n2");

    readyz_says(&processes, 0, "200 OK");
    for key in &keys {
        prints(&processes, 0, &["get", "crdt:sessions", key], "kept");
    }
}

#[test]
fn ending_program_serves_other_processes_and_counts_its_unconfirmed_writes() {
    let mut processes = cluster(Processes::made());
    processes.kill(0);
    let script = r#"
        local sessions, time = assert(require("store").get("app:sessions")), require("time")
        for _ = 1, 1200 do
            if sessions:has("go") then break end
            time.sleep(0.05)
        end
        for key = 1, 6 do assert(sessions:set("k" .. key, key)) end"#;
    let (folder, config) = (processes.folder.path().to_owned(), "--config=c/n1/plimsoll.yaml");
    fs::write(folder.join("writer.lua"), script).unwrap();
    let mut program = plimsoll(&folder, &["run", config, "writer.lua"]);
    let program = program.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    readyz_says(&processes, 0, "200 OK");
    (1..3).for_each(|node| processes.kill(node));
    assert_eq!(run(&folder, &["set", config, "app:sessions", "go", "1"]).code, 0);

    prints(&processes, 0, &["status"], "stopping");
    let late = run(&folder, &["set", config, "app:sessions", "late", "1"]);
    assert_eq!(late.code, 0, "{}", late.stderr);
    let ran = ended(program);
    // The killed nodes have also lost the one entry that they had confirmed.
    assert!(ran.code == 0 && ran.stderr.contains("confirmed 9 of the writes"), "{}", ran.stderr);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc/net/tcp")]
fn slow_stop_refuses_new_writes_and_passes_the_others_on() {
    let (runtime, mut processes) = (tokio::runtime::Runtime::new().unwrap(), Processes::made());
    let links = processes.link(runtime.handle());
    let mut processes = cluster(processes);
    links.hold([(0, 1), (0, 2)]);
    prints(&processes, 0, &["set", "crdt:sessions", "early", "kept"], "true");
    processes.signal(0, Signal::TERM);
    processes.wait(PATIENCE, || {
        // The pushes of another member show that it runs.
        processes.cli_at([1], &["set", "crdt:sessions", "other", "1"]);
        let (is_done, text) = processes.cli_at([0], &["set", "crdt:sessions", "late", "1"]);
        (!is_done && text.contains("writes on, and then stops")).then_some(()).ok_or(text)
    });
    links.heal();
    assert!(processes.ended(0).0.success());
    prints(&processes, 1, &["get", "crdt:sessions", "early"], "kept");
}
