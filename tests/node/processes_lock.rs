//! Tests `plimsoll lock` on a cluster of real processes whose nodes are killed.
#![cfg(unix)]

use std::fs;
use std::process::{Child, Stdio};

use crate::support::processes::{PATIENCE, Processes};
use crate::support::program::plimsoll;

/// Runs a shell script under a lock. The command tries the node `first` first.
fn lock(cluster: &Processes, first: usize, options: &[&str], script: &str) -> Child {
    let nodes = (0..cluster.count()).map(|node| (first + node) % cluster.count());
    let addresses: Vec<_> = nodes.map(|node| cluster.client_address(node)).collect();
    plimsoll(&cluster.folder, &["lock", "deployments", "k"])
        .args(options)
        .args(["--", "sh", "-c", script])
        .env("PLIMSOLL_CLUSTER", addresses.join(","))
        .env("PLIMSOLL_SECRET_FILE", cluster.secret_file())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn numbers(cluster: &Processes, file: &str) -> Vec<u64> {
    let text = fs::read_to_string(cluster.folder.path().join(file)).unwrap_or_default();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

fn wait_for_holders(cluster: &Processes, count: usize) {
    cluster.wait(2 * PATIENCE, || match numbers(cluster, "tokens").len() {
        holders if holders >= count => Ok(()),
        holders => Err(format!("only {holders} commands have had the lock")),
    });
}

#[test]
fn twenty_commands_lose_no_increment_while_the_leader_is_killed_twice() {
    let mut cluster = Processes::start();
    cluster.serves();
    fs::write(cluster.folder.path().join("number"), "0\n").unwrap();

    // Without the lock, the sleep would lose updates. The gates make both kills fall into the run.
    let script = "n=$(cat number); echo $PLIMSOLL_FENCING_TOKEN >> tokens; sleep 0.2
        case $n in 7|15) for i in $(seq 600); do test -e killed$n && break; sleep 0.1; done;; esac
        echo $((n + 1)) > number";
    let commands: Vec<_> =
        (0..20).map(|index| lock(&cluster, index, &["--wait", "180"], script)).collect();
    for (holders, gate) in [(5, "killed7"), (13, "killed15")] {
        wait_for_holders(&cluster, holders);
        let leader = cluster.settled_leader();
        cluster.kill(leader);
        fs::write(cluster.folder.path().join(gate), "").unwrap();
        cluster.serves();
        cluster.run(leader);
        cluster.catches_up(leader);
    }
    for command in commands {
        let output = command.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(numbers(&cluster, "number"), [20]);
    let tokens = numbers(&cluster, "tokens");
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
fn holder_stops_without_a_majority_and_the_waiter_takes_over_afterwards() {
    let mut cluster = Processes::start();
    cluster.serves();
    let options = ["--ttl", "5", "--clock-bound", "0", "--wait", "120"];
    let script = "echo $PLIMSOLL_FENCING_TOKEN >> tokens";
    let holder = lock(&cluster, 0, &options, &format!("{script}; sleep 60; touch survived"));
    wait_for_holders(&cluster, 1);
    let waiter = lock(&cluster, 1, &options, script);
    cluster.kill(0);
    cluster.kill(1);
    let impatient = lock(&cluster, 2, &["--wait", "0"], script);

    for (command, code, text) in [(holder, 75, "no renewal"), (impatient, 3, "not acquired")] {
        let output = command.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
    }
    assert!(!cluster.folder.path().join("survived").exists());
    cluster.run(0);
    let output = waiter.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(matches!(numbers(&cluster, "tokens")[..], [first, second] if first < second));
}
