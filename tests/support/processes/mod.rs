//! Cluster of real processes on loopback, created with `plimsoll init` in a temporary folder.
//!
//! A *place* is the index of a node. The node with index 0 has the name `n1`.

pub mod links;
pub mod small_disk;

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use plimsoll::client::ClientOptions;
use plimsoll::json;
use plimsoll::transport::Secret;
use plimsoll::value::{Table, Value};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::RwLockReadGuard;

use super::ports::free_ports;
use super::program::{self, PLIMSOLL, command};
use super::wait::retry;
use links::{Links, SOCKET_TABLE};
use small_disk::SmallDisk;

/// Default number of nodes.
pub const NODES: usize = 3;
/// Number of log entries between two snapshots, after [`Processes::snapshot_often`].
pub const SNAPSHOT_THRESHOLD: usize = 500;

/// Longest time until a cluster serves requests, agrees or has caught up, on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(40);

/// Generator of random numbers that depend only on the seed.
#[derive(Clone, Debug)]
pub struct Draw(u64);

impl Draw {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 8) % end
    }
}

/// Cluster of processes with their folder. The processes are killed when this value is dropped.
pub struct Processes {
    pub folder: TempDir,
    base_port: u16,
    /// Number of nodes that bootstrap the cluster. The other nodes join through them.
    founders: usize,
    running: Vec<Option<Child>>,
    links: Option<Linked>,
    /// Node whose data is on a small file system of its own, if any.
    small_disk: Option<(usize, SmallDisk)>,
    /// Arguments of `ulimit` for each node, such as `-n 64`. None means the limits of the test process.
    pub ulimit: Option<String>,
    /// Additional command-line arguments of each node.
    pub arguments: &'static [&'static str],
    /// Program that the next nodes and commands run.
    pub program: String,
}

/// Relays before the nodes, and their addresses for clients.
struct Linked {
    links: Links,
    clients: Vec<String>,
    _socket_table: RwLockReadGuard<'static, ()>,
}

impl Processes {
    /// Creates a cluster and starts all nodes.
    pub fn start() -> Self {
        let mut processes = Self::made();
        processes.run_all();
        processes
    }

    /// Creates a cluster without starting its nodes.
    pub fn made() -> Self {
        Self::places(NODES, NODES)
    }

    /// Creates the configuration of `count` nodes without starting them.
    ///
    /// The first `expect` nodes bootstrap the cluster. The others join it when they start.
    pub fn places(count: usize, expect: usize) -> Self {
        let folder = TempDir::new().unwrap();
        let base_port = free_ports(10 * count as u16);
        let (nodes, port) = (count.to_string(), base_port.to_string());
        let made = program::run(&folder, &["init", "--nodes", &nodes, "--base-port", &port, "c"]);
        assert_eq!(made.code, 0, "{made:?}");
        let running = (0..count).map(|_| None).collect();
        let processes = Self {
            folder,
            base_port,
            founders: expect,
            running,
            links: None,
            small_disk: None,
            ulimit: None,
            arguments: &[],
            program: PLIMSOLL.to_owned(),
        };
        for node in 0..count {
            let founders = if node < expect { expect } else { 0 };
            processes.edit(node, |line| match line.split_once(": ") {
                Some((field @ "    bootstrap_expect", _)) => format!("{field}: {founders}"),
                Some((field @ "    max_voters", _)) => format!("{field}: {expect}"),
                _ => line.to_owned(),
            });
        }
        processes
    }

    /// Returns the number of nodes, running or not.
    pub fn count(&self) -> usize {
        self.running.len()
    }

    pub fn run_all(&mut self) {
        (0..self.count()).for_each(|node| self.run(node));
    }

    /// Puts a relay before each node, for its members' and its clients' connections.
    pub fn link(&mut self, runtime: &Handle) -> Links {
        let socket_table = SOCKET_TABLE.blocking_read();
        let links = Links::new();
        let relay = |to, port| {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            listener.set_nonblocking(true).unwrap();
            let at = listener.local_addr().unwrap().to_string();
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            let links = links.clone();
            runtime.spawn(async move {
                let listener = tokio::net::TcpListener::from_std(listener).unwrap();
                links.relay(listener, to, address).await;
            });
            at
        };
        let nodes = 0..self.count();
        let members: Vec<_> = nodes.clone().map(|it| relay(it, self.member_port(it))).collect();
        let clients = nodes.clone().map(|it| relay(it, self.member_port(it) + 1)).collect();
        for node in nodes {
            self.edit(node, |line| {
                if !line.trim_start().starts_with("join_addrs:") {
                    return line.to_owned();
                }
                let others = (0..self.founders).filter(|other| *other != node);
                let others: Vec<_> = others.map(|it| format!("\"{}\"", members[it])).collect();
                let (own, others) = (&members[node], others.join(", "));
                format!("    advertise_addr: \"{own}\"\n    join_addrs: [{others}]")
            });
        }
        self.links = Some(Linked { links: links.clone(), clients, _socket_table: socket_table });
        links
    }

    /// Changes each line of a node's configuration.
    pub fn edit(&self, node: usize, edit: impl Fn(&str) -> String) {
        let path = self.folder.path().join(self.config(node));
        let lines: Vec<_> = fs::read_to_string(&path).unwrap().lines().map(edit).collect();
        fs::write(path, lines.join("\n") + "\n").unwrap();
    }

    /// Makes all nodes take snapshots often, so that a node that was down needs one to catch up.
    pub fn snapshot_often(&self) {
        for node in 0..self.count() {
            self.edit(node, |line| match line {
                "  raft:" => format!("{line}\n    snapshot_threshold: {SNAPSHOT_THRESHOLD}"),
                _ => line.to_owned(),
            });
        }
    }

    /// Puts the data of a node on a file system with a capacity of `bytes`.
    ///
    /// # Errors
    /// Returns the reason if this machine does not allow that.
    pub fn on_small_disk(&mut self, node: usize, bytes: usize) -> Result<(), String> {
        let data = self.folder.path().join(format!("c/n{}/data", node + 1));
        fs::create_dir_all(&data).unwrap();
        self.small_disk = Some((node, SmallDisk::mount(&data, bytes)?));
        Ok(())
    }

    pub fn small_disk(&self) -> &SmallDisk {
        &self.small_disk.as_ref().unwrap().1
    }

    pub fn run(&mut self, node: usize) {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.folder.path().join(format!("n{node}.log")))
            .unwrap();
        let program = self.program.as_str();
        let mut command = match (&self.small_disk, &self.ulimit) {
            (Some((place, disk)), _) if *place == node => disk.command(program),
            (_, None) => command(program, &self.folder, &[]),
            (_, Some(limit)) => {
                // Each thread takes memory, and their number would depend on the machine.
                let script = format!("ulimit {limit} && TOKIO_WORKER_THREADS=2 exec \"$0\" \"$@\"");
                command("sh", &self.folder, &["-c", &script, program])
            }
        };
        let child = command
            .args(["node", "--config"])
            // The path is absolute, because a process that enters a namespace starts in its root
            // folder.
            .arg(self.folder.path().join(self.config(node)))
            .args(self.arguments)
            .current_dir(self.folder.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        if let Some(linked) = &self.links {
            linked.links.is_process(node, child.id());
        }
        self.running[node] = Some(child);
    }

    pub fn kill(&mut self, node: usize) {
        let mut child = self.running[node].take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        if let Some(linked) = &self.links {
            linked.links.has_ended(node);
        }
    }

    /// Waits until a node ends by itself. Returns its exit status and its last log line.
    pub fn ended(&mut self, node: usize) -> (ExitStatus, String) {
        let child = self.running[node].as_mut().unwrap();
        let status = retry(PATIENCE, || child.try_wait().unwrap().ok_or(()));
        let status = status.unwrap_or_else(|()| panic!("n{} goes on\n{}", node + 1, self.logs()));
        self.running[node] = None;
        (status, self.log(node).lines().last().unwrap_or_default().to_owned())
    }

    /// Returns the process id of a running node.
    pub fn id(&self, node: usize) -> u32 {
        self.running[node].as_ref().unwrap().id()
    }

    #[cfg(unix)]
    pub fn signal(&self, node: usize, signal: program::Signal) {
        program::signal(self.running[node].as_ref().unwrap(), signal);
    }

    pub fn config(&self, node: usize) -> String {
        format!("c/n{}/plimsoll.yaml", node + 1)
    }

    pub fn secret_file(&self) -> PathBuf {
        self.folder.path().join("c/secret")
    }

    pub fn member_address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.member_port(node))
    }

    /// Returns the resident memory of a node in bytes, or None if the system does not report it.
    pub fn resident(&self, node: usize) -> Option<usize> {
        let id = self.id(node);
        let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        Some(line.split_whitespace().next()?.parse::<usize>().ok()? << 10)
    }

    fn member_port(&self, node: usize) -> u16 {
        self.base_port + 10 * node as u16
    }

    pub fn client_address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.member_port(node) + 1)
    }

    pub fn grpc_address(&self, node: usize) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.member_port(node) + 3))
    }

    /// Returns options for a client that tries the node `first` first. It uses the relays if there
    /// are any.
    pub fn client_options(&self, first: usize) -> ClientOptions {
        self.client_of((0..self.count()).map(|n| (first + n) % self.count()))
    }

    /// Returns options for a client that knows only one node.
    pub fn client_options_of(&self, node: usize) -> ClientOptions {
        self.client_of([node])
    }

    fn client_of(&self, nodes: impl IntoIterator<Item = usize>) -> ClientOptions {
        let address = |node: usize| match &self.links {
            Some(linked) => linked.clients[node].clone(),
            None => self.client_address(node),
        };
        let addresses = nodes.into_iter().map(address).collect();
        let secret = Secret::from_file(self.secret_file()).unwrap();
        ClientOptions { addresses, secret, name: "test".into() }
    }

    /// Runs a command of the CLI on the cluster, without relays. Returns true if it succeeded, and
    /// its output.
    pub fn cli(&self, arguments: &[&str]) -> (bool, String) {
        self.cli_at(0..self.count(), arguments)
    }

    /// Runs a command of the CLI that knows only these nodes. Returns true if it succeeded, and its
    /// output.
    pub fn cli_at(
        &self,
        nodes: impl IntoIterator<Item = usize>,
        arguments: &[&str],
    ) -> (bool, String) {
        let addresses: Vec<_> = nodes.into_iter().map(|node| self.client_address(node)).collect();
        let output = command(&self.program, &self.folder, arguments)
            .env("PLIMSOLL_CLUSTER", addresses.join(","))
            .env("PLIMSOLL_SECRET_FILE", self.secret_file())
            .output()
            .unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    }

    /// Returns the output of a node.
    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.folder.path().join(format!("n{node}.log"))).unwrap_or_default()
    }

    pub fn logs(&self) -> String {
        (0..self.count()).map(|node| format!("n{}: {}\n", node + 1, self.log(node))).collect()
    }

    /// Calls `look` repeatedly until it returns Ok. Panics with its last error after `patience`.
    pub fn wait<T>(&self, patience: Duration, look: impl FnMut() -> Result<T, String>) -> T {
        retry(patience, look)
            .unwrap_or_else(|why| panic!("after {patience:?}: {why}\n{}", self.logs()))
    }

    /// Removes the member of a node that is down, whatever writes it had.
    pub fn give_up(&self, node: usize) {
        let name = format!("n{}", node + 1);
        self.wait(PATIENCE, || {
            let (is_done, text) = self.cli(&["member", "remove", &name, "--accept-loss"]);
            if is_done || text.contains("there is no member") { Ok(()) } else { Err(text) }
        });
    }

    /// Waits until the cluster serves reads.
    pub fn serves(&self) {
        self.wait(PATIENCE, || {
            let (_, text) = self.cli(&["get", "deployments", "none"]);
            if text.contains("absent") { Ok(()) } else { Err(text) }
        });
    }

    /// Returns the place of the leader, or None if no node knows it.
    pub fn leader(&self) -> Option<usize> {
        let (_, text) = self.cli(&["member", "list"]);
        let line = text.lines().find(|line| line.ends_with("leader"))?;
        let name = line.split_whitespace().nth(1)?;
        name.strip_prefix('n')?.parse::<usize>().ok().map(|number| number - 1)
    }

    /// Waits until the cluster has a leader, and returns its place.
    pub fn settled_leader(&self) -> usize {
        self.wait(PATIENCE, || {
            // A node may still name a leader that has just stopped. Reads succeed only with a current
            // one.
            self.serves();
            self.leader().ok_or_else(|| "no leader".to_owned())
        })
    }

    /// Transfers leadership to a node, and repeats this until the node leads.
    pub fn lead(&self, node: usize) {
        self.wait(PATIENCE, || {
            if self.settled_leader() == node {
                return Ok(());
            }
            Err(self.cli(&["member", "transfer-leader", &format!("n{}", node + 1)]).1)
        });
    }

    /// Returns the status of each node by place, and the full output for error messages.
    fn status(&self) -> (Vec<Table>, String) {
        self.status_of(0..self.count())
    }

    /// Returns the status of some nodes in their order, and the full output for error messages.
    pub fn status_of(&self, nodes: impl IntoIterator<Item = usize>) -> (Vec<Table>, String) {
        let (_, text) = self.cli_at(nodes, &["status", "--json"]);
        // Problems follow on later lines.
        let line = text.lines().next().unwrap_or_default();
        let Ok(Some(Value::Table(nodes))) = json::parse(line.as_bytes()) else {
            return (vec![], text);
        };
        let node = |place: i64| nodes.get(place)?.as_table().cloned();
        ((1..).map_while(node).collect(), text)
    }

    /// Waits until a node has applied nearly all committed entries.
    pub fn catches_up(&self, node: usize) {
        self.wait(PATIENCE, || {
            let (nodes, text) = self.status();
            let number = |node: &Table, field| node.get(field).and_then(Value::as_integer);
            let newest = nodes.iter().filter_map(|node| number(node, "commit")).max();
            let applied = nodes.get(node).and_then(|node| number(node, "applied"));
            let keeps_up =
                newest.zip(applied).is_some_and(|(newest, applied)| newest - applied < 100);
            if keeps_up { Ok(()) } else { Err(format!("n{} lags\n{text}", node + 1)) }
        });
    }

    /// Waits until all nodes have the same digest. No client may write meanwhile.
    pub fn become_equal(&self) {
        self.wait(PATIENCE, || {
            let (nodes, text) = self.status();
            let text_of = |node: &Table, field| Some(node.get(field)?.as_str()?.to_owned());
            let digests: Vec<_> = nodes.iter().filter_map(|node| text_of(node, "digest")).collect();
            let are_equal = digests.iter().all(|it| !it.is_empty() && *it == digests[0]);
            let is_served = nodes.iter().any(|node| node.get("leader").is_some());
            let is_whole = is_served && digests.len() == self.count() && are_equal;
            if is_whole { Ok(()) } else { Err(format!("the members differ\n{text}")) }
        });
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for child in self.running.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
