//! Runs the scenarios in the folder `clients` with grpcio and grpc-js.
#![cfg(unix)]

use std::path::Path;
use std::process::Command;

use super::Served;
use super::grpc_input::{documented_receive_limit, largest_value};
use super::http_programs::nginx;
use super::retries::{Failing, UNKNOWN_OUTCOMES};
use crate::support::ports::free_address;
use crate::support::processes::Processes;
use crate::support::program::require;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Fails the test unless a language and its library in `target/clients` are installed.
pub(super) fn require_library(program: &str, library: &str) {
    require(&[program]);
    let is_installed = Path::new(ROOT).join("target/clients").join(library).exists();
    assert!(is_installed, "this test needs {library}; run examples/clients/install.sh");
}

/// Runs a scenario with each library, and calls `check` after each.
pub(super) fn run_scenario(arguments: &[&str], mut check: impl FnMut()) {
    let libraries = Path::new(ROOT).join("target/clients");
    for (program, file, library) in [
        ("python3", "scenarios.py", "python/grpc_tools"),
        ("node", "scenarios.cjs", "node_modules/@grpc/proto-loader"),
    ] {
        require_library(program, library);
        let output = Command::new(program)
            .arg(Path::new(ROOT).join("tests/stores/server/clients").join(file))
            .args(arguments)
            .current_dir(Path::new(ROOT).join("proto/plimsoll/v1"))
            .env("PYTHONPATH", format!("{}:.", libraries.join("python").display()))
            .env("NODE_PATH", libraries.join("node_modules"))
            .envs(["http_proxy", "https_proxy", "all_proxy"].map(|name| (name, "")))
            .output()
            .unwrap();
        assert!(output.status.success(), "{file}: {}", String::from_utf8_lossy(&output.stderr));
        check();
    }
}

fn one_node() -> Processes {
    let mut processes = Processes::places(1, 1);
    processes.run_all();
    processes.serves();
    processes
}

#[test]
#[ignore = "needs examples/clients/install.sh"]
fn clients_may_switch_on_compression() {
    let processes = one_node();
    run_scenario(&["compression", &processes.grpc_address(0).to_string()], || {});
}

#[test]
#[ignore = "needs nginx and examples/clients/install.sh"]
fn compressed_calls_and_watches_pass_nginx() {
    require(&["nginx"]);
    let (processes, address) = (one_node(), free_address());
    let node = processes.grpc_address(0);
    let _nginx =
        nginx(&processes, &format!("listen {address} http2; location / {{ grpc_pass {node}; }}"));
    run_scenario(&["compression", &address], || {});
}

#[test]
#[ignore = "needs examples/clients/install.sh"]
fn calls_that_time_out_during_a_stall_do_not_end_the_others() {
    let processes = one_node();
    let (address, id) = (processes.grpc_address(0).to_string(), processes.id(0).to_string());
    run_scenario(&["stall", &address, &id], || {});
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs examples/clients/install.sh"]
async fn retry_policy_repeats_a_write_only_if_it_had_no_effect() {
    let (store, server) = Failing::serve().await;
    let address = server.address().to_string();
    let arguments = [&["retries", &address], &UNKNOWN_OUTCOMES[..], &["none"]].concat();
    let expected = [&UNKNOWN_OUTCOMES[..], &["none"; 3]].concat();
    run_scenario(&arguments, || assert_eq!(store.take_writes(), expected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs examples/clients/install.sh"]
async fn largest_value_arrives_with_the_documented_receive_limit() {
    let served = Served::builtin().await;
    let store = served.engine.store("app:deployments").await.unwrap();
    store.set("large", largest_value(), None).await.unwrap();
    let limit = documented_receive_limit().to_string();
    run_scenario(&["largest", &served.address().to_string(), &limit], || {});
}
