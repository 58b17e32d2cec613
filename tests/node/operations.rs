//! Follows `docs/operations.md` with real processes, `openssl`, `curl` and Python's HTTP client.
//!
//! Each test runs the function of its name in the folder `operations`.

use std::process::Command;

use crate::support::ports::free_ports;
use crate::support::program::{PLIMSOLL, finish, require};

fn run(module: &str, test: &str) {
    require(&["python3", "curl", "openssl"]);
    let help = finish(Command::new("openssl").args(["req", "-help"]), b"");
    assert!((help.stdout + &help.stderr).contains("-CAkey"), "this test needs OpenSSL 3");
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new("python3")
        .args(["-B", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/operations/hosts.py")])
        .args([PLIMSOLL, &free_ports(30).to_string(), module, test])
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn cluster_survives_the_steps_of_the_manual() {
    run("manual", "cluster_survives_the_steps_of_the_manual");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn tokens_grow_across_restores_and_recoveries() {
    run("cases", "tokens_grow_across_restores_and_recoveries");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn credentials_follow_their_files() {
    run("cases", "credentials_follow_their_files");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn lone_node_is_repaired_after_a_wrong_clock() {
    run("cases", "lone_node_is_repaired_after_a_wrong_clock");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn members_are_repaired_after_wrong_clocks() {
    run("cases", "members_are_repaired_after_wrong_clocks");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn init_rejects_unusable_hosts_before_it_writes() {
    run("cases", "init_rejects_unusable_hosts_before_it_writes");
}

#[test]
#[ignore = "needs python3, curl, OpenSSL 3, ip and network namespaces"]
fn nodes_find_each_other_after_their_addresses_are_swapped() {
    run("cases", "nodes_find_each_other_after_their_addresses_are_swapped");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn nodes_and_clients_wait_for_a_slow_name_server() {
    run("network", "nodes_and_clients_wait_for_a_slow_name_server");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn one_name_stands_for_all_nodes() {
    run("network", "one_name_stands_for_all_nodes");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn large_values_cross_a_slow_link_once() {
    run("network", "large_values_cross_a_slow_link_once");
}

#[test]
#[ignore = "needs python3, curl, OpenSSL 3, ip, tc and network namespaces"]
fn leader_gives_way_behind_a_wrong_mtu() {
    run("network", "leader_gives_way_behind_a_wrong_mtu");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn lock_learns_the_clock_bound() {
    run("network", "lock_learns_the_clock_bound");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn quiet_stream_continues_after_a_restart() {
    run("network", "quiet_stream_continues_after_a_restart");
}

#[test]
#[ignore = "needs python3, curl and OpenSSL 3"]
fn command_ends_at_sigterm_as_process_1() {
    run("network", "command_ends_at_sigterm_as_process_1");
}

#[test]
#[ignore = "needs python3, curl, OpenSSL 3, ip, tc and network namespaces"]
fn alerts_fire_while_a_voter_lacks_entries() {
    run("alerts", "alerts_fire_while_a_voter_lacks_entries");
}

#[test]
#[ignore = "needs python3, curl, OpenSSL 3, ip, tc and network namespaces"]
fn alerts_fire_while_a_disk_hangs() {
    run("alerts", "alerts_fire_while_a_disk_hangs");
}

#[test]
#[ignore = "needs python3, curl, OpenSSL 3, ip, tc and network namespaces"]
fn alerts_fire_while_a_link_is_cut() {
    run("alerts", "alerts_fire_while_a_link_is_cut");
}

#[test]
#[ignore = "needs python3, curl, OpenSSL 3, ip, tc and network namespaces"]
fn alert_fires_while_two_voters_remain() {
    run("alerts", "alert_fires_while_two_voters_remain");
}
