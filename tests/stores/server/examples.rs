//! Runs `examples/clients` against a cluster of `plimsoll init`.
//!
//! `examples/clients/install.sh` installs the libraries for Python and Node.
#![cfg(unix)]

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};

use rustix::process::{Pid, Signal, kill_process_group};

use super::grpc_programs::require_library;
use crate::support::processes::{NODES, PATIENCE, Processes};
use crate::support::program::require;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Running example. It is killed with its children when this value is dropped.
struct Example {
    child: Child,
    lines: Receiver<String>,
}

impl Example {
    fn start(processes: &Processes, program: &str, file: &str) -> Self {
        let libraries = Path::new(ROOT).join("target/clients");
        let mut child = Command::new(program)
            .arg(file)
            .current_dir(processes.folder.path().join("c"))
            .env("PYTHONPATH", libraries.join("python"))
            .env("NODE_PATH", libraries.join("node_modules"))
            .envs(["http_proxy", "https_proxy", "all_proxy"].map(|name| (name, "")))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        let (sender, lines) = mpsc::channel();
        let output = BufReader::new(child.stdout.take().unwrap());
        std::thread::spawn(move || output.lines().try_for_each(|line| sender.send(line.unwrap())));
        Self { child, lines }
    }

    fn line(&self) -> String {
        self.lines.recv_timeout(PATIENCE).expect("the example prints another line")
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        _ = self.child.wait();
    }
}

/// Starts a cluster, and copies the examples into its folder, with the ports of this cluster.
fn cluster_with_examples(nodes: usize) -> Processes {
    let mut processes = Processes::places(nodes, nodes);
    processes.run_all();
    for file in fs::read_dir(Path::new(ROOT).join("examples/clients")).unwrap().map(Result::unwrap)
    {
        let mut text = fs::read_to_string(file.path()).unwrap();
        for node in 0..nodes {
            let default_address = format!("127.0.0.1:{}", 7949 + 10 * node);
            text = text.replace(&default_address, &processes.grpc_address(node).to_string());
        }
        fs::write(processes.folder.path().join("c").join(file.file_name()), text).unwrap();
    }
    processes.serves();
    processes
}

/// Runs the lock, the watch and the counter of one language, while the first node dies.
fn run_examples(program: &str, extension: &str, library: &str) {
    require_library(program, library);
    let mut processes = cluster_with_examples(NODES);
    // All examples connect to the first node.
    processes.lead(0);
    let start =
        |processes: &_, name| Example::start(processes, program, &format!("{name}.{extension}"));
    let cli = |processes: &Processes, line: &str| {
        let (is_done, text) = processes.cli(&line.split(' ').collect::<Vec<_>>());
        if is_done { Ok(text) } else { Err(text) }
    };

    let (mut lock, watch) = (start(&processes, "lock"), start(&processes, "watch"));
    assert_eq!(lock.line(), "locked with fencing token 1; kill the leader, then press Enter");
    assert_eq!(watch.line(), "watching");
    cli(&processes, "set deployments jobs/1 a").unwrap();
    assert_eq!(watch.line(), "PUT jobs/1");

    processes.kill(0);
    processes.serves();
    assert!(
        cli(&processes, "put deployments lock other --if-absent").unwrap_err().contains("exists")
    );
    lock.child.stdin.take().unwrap().write_all(b"\n").unwrap();
    assert_eq!(lock.line(), "unlocked");
    cli(&processes, "put deployments lock other --if-absent").unwrap();
    cli(&processes, "delete deployments jobs/1").unwrap();

    processes.run(0);
    assert_eq!(start(&processes, "counter").line(), "counter: 100");
    cli(&processes, "set deployments jobs/2 b").unwrap();
    assert_eq!([watch.line(), watch.line()], ["DELETE jobs/1", "PUT jobs/2"]);
}

#[test]
#[ignore = "needs examples/clients/install.sh"]
fn python_examples_survive_the_death_of_the_leader() {
    run_examples("python3", "py", "python/grpc_tools");
}

#[test]
#[ignore = "needs examples/clients/install.sh"]
fn node_examples_survive_the_death_of_the_leader() {
    run_examples("node", "cjs", "node_modules/@grpc/proto-loader");
}

#[test]
#[ignore = "needs curl"]
fn curl_example_prints_the_documented_results() {
    require(&["curl"]);
    let processes = cluster_with_examples(1);
    let mut curl = Example::start(&processes, "sh", "curl.sh");
    assert_eq!([(); 6].map(|()| curl.line()), ["201", "412", "200", "412", "201", "201"]);
    assert!(curl.line().starts_with(r#"{"items":[{"key":"web/replicas","value":3,"#));
    let events: String = curl.lines.iter().collect();
    assert_eq!(events.matches(r#""kind":"put""#).count(), 2, "{events}");
    assert!(curl.child.wait().unwrap().success());
}

#[test]
fn manual_shows_the_tested_lock() {
    let read = |file| fs::read_to_string(Path::new(ROOT).join(file)).unwrap();
    let lock = read("examples/clients/lock.py");
    assert!(lock.lines().count() <= 15 && read("docs/grpc.md").contains(&lock));
}
