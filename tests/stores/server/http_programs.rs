//! Tests the JSON API with curl, nginx, the npm package `eventsource` and Chromium.
#![cfg(unix)]

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver};

use async_trait::async_trait;
use plimsoll::entry::{Entry, Key, ListQuery, Page, PutOptions, Read, ReadPurpose, Version};
use plimsoll::error::{Error, Outcome, Result};
use plimsoll::limits::SERVER_REQUEST_BYTES_MAX;
use plimsoll::policy::Rights;
use plimsoll::server::Server;
use plimsoll::store::{Info, MemoryOptions, MemoryStore, Store, StoreHandle};
use plimsoll::value::Value;
use rustix::process::{Pid, Signal, kill_process_group};

use super::grpc_programs::require_library;
use crate::support::ports::free_address;
use crate::support::processes::{NODES, PATIENCE, Processes};
use crate::support::program::require;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const STORE: &str = "/v1/stores/app:deployments";

/// Script that prints what an `EventSource` for the address in `url` receives.
const WATCH: &str = "
    const source = new EventSource(url);
    source.onmessage = ({ data }) => {
        const keys = JSON.parse(data).events.map((event) => event.key);
        console.log(keys.length ? `<changed ${keys}>` : '<position>');
    };
    source.addEventListener('error', ({ data }) => {
        const state = source.readyState === source.CLOSED ? 'closed' : 'waiting';
        console.log(data ? `<${JSON.parse(data).error.message}>` : `<${state}>`);
    });";

/// Running program. It is killed with its children when this value is dropped.
pub(super) struct Program {
    child: Child,
    lines: Receiver<String>,
}

impl Program {
    fn start(mut command: Command) -> Self {
        let (reader, writer) = std::io::pipe().unwrap();
        command.stdin(Stdio::null()).stdout(writer.try_clone().unwrap()).stderr(writer);
        let child = command.process_group(0).spawn().unwrap();
        let (sender, lines) = mpsc::channel();
        let mut output = BufReader::new(reader).lines().map_while(Result::ok);
        std::thread::spawn(move || output.try_for_each(|line| sender.send(line)));
        Self { child, lines }
    }

    /// Waits for a line with this text. Fails if the program reports another change or its end first.
    pub fn expect(&self, text: &str) {
        let deadline = std::time::Instant::now() + PATIENCE;
        let mut seen = Vec::new();
        while let Ok(line) = self.lines.recv_timeout(deadline - std::time::Instant::now()) {
            if line.contains(text) {
                return;
            }
            assert!(!line.contains("<changed") && !line.contains("<closed>"), "{line}, not {text}");
            seen.push(line);
        }
        panic!("no {text} in {seen:#?}");
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        _ = self.child.wait();
    }
}

fn curl(arguments: &[&str]) -> Command {
    let mut command = Command::new("curl");
    command.args(["-q", "-sS", "--noproxy", "*", "--max-time", "60"]).args(arguments);
    command
}

fn output(mut command: Command) -> String {
    let output = command.output().unwrap();
    String::from_utf8([output.stderr, output.stdout].concat()).unwrap()
}

fn set(processes: &Processes, key: &str) {
    processes.serves();
    let (is_done, text) = processes.cli(&["set", "deployments", key, "1"]);
    assert!(is_done, "{text}");
}

/// Starts nginx with the directives of one server, and returns its address.
pub(super) fn nginx(processes: &Processes, directives: &str) -> (Program, SocketAddr) {
    let (folder, address) = (processes.folder.path(), free_address());
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let paths = paths.map(|name| format!("{name}_temp_path {name};")).concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
         http {{ access_log off; {paths} server {{ listen {address}; root .; {directives} }} }}"
    );
    fs::write(folder.join("nginx.conf"), config).unwrap();
    let mut command = Command::new("nginx");
    command.arg("-p").arg(folder).args(["-c", "nginx.conf"]);
    let program = Program::start(command);
    let connect = || TcpStream::connect(&address).map_err(|_| program.lines.try_iter().collect());
    processes.wait(PATIENCE, connect);
    (program, address.parse().unwrap())
}

/// Opens the first page of a site in Chromium, which prints what the page logs.
pub(super) fn chromium(processes: &Processes, address: SocketAddr) -> Program {
    let mut chromium = Command::new("chromium");
    chromium.args(["--headless", "--no-sandbox", "--disable-gpu", "--enable-logging=stderr"]);
    // Without this option, headless Chromium may end as soon as the page has loaded.
    chromium.arg("--remote-debugging-port=0");
    chromium.args(["--disable-background-networking", "--no-proxy-server"]);
    chromium.arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1");
    chromium.arg(format!("--user-data-dir={}/chromium", processes.folder.path().display()));
    chromium.arg(format!("http://{address}/"));
    Program::start(chromium)
}

/// Checks that a watcher on the first node gets each change once, through all kinds of outages.
fn outlast_outages(mut processes: Processes, start: impl FnOnce(&Processes) -> Program) {
    processes.run(0);
    let watcher = start(&processes);
    watcher.expect("<the cluster");
    (1..NODES).for_each(|node| processes.run(node));
    watcher.expect("<position>");
    set(&processes, "first");
    watcher.expect("<changed first>");

    processes.signal(0, Signal::TERM);
    watcher.expect("<the server is stopping");
    processes.ended(0);
    set(&processes, "missed");

    // The node returns without a majority, so the watcher must keep its position through errors.
    (1..NODES).for_each(|node| processes.kill(node));
    processes.run(0);
    watcher.expect("<the cluster");
    (1..NODES).for_each(|node| processes.run(node));
    watcher.expect("<changed missed>");
    set(&processes, "last");
    watcher.expect("<changed last>");

    // A new cluster has none of the old changes, so no reconnection can succeed.
    for node in 0..NODES {
        processes.kill(node);
        fs::remove_dir_all(processes.folder.path().join(format!("c/n{}/data", node + 1))).unwrap();
    }
    processes.run_all();
    watcher.expect("<closed>");
}

#[test]
#[ignore = "needs examples/clients/install.sh"]
fn event_source_of_node_outlasts_outages_and_stops_at_a_gap() {
    let modules = Path::new(ROOT).join("target/clients/node_modules");
    require_library("node", "node_modules/eventsource");
    outlast_outages(Processes::made(), |processes| {
        let url = format!("http://{}{STORE}/changes", processes.grpc_address(0));
        // The package does not keep Node running while it waits to reconnect.
        let script = format!(
            "const {{ EventSource }} = require('eventsource'), url = '{url}';
             setTimeout(() => {{}}, 600_000); {WATCH}"
        );
        let mut node = Command::new("node");
        node.args(["-e", &script]).env("NODE_PATH", modules);
        Program::start(node)
    });
}

#[test]
#[ignore = "needs nginx and chromium"]
fn event_source_of_chromium_outlasts_outages_behind_the_documented_nginx() {
    require(&["nginx", "chromium"]);
    let processes = Processes::made();
    let manual = fs::read_to_string(Path::new(ROOT).join("docs/http.md")).unwrap();
    let directives = manual.split("```nginx").nth(1).unwrap().split("```").next().unwrap();
    let directives = directives.replace("127.0.0.1:7949", &processes.grpc_address(0).to_string());
    let (_nginx, address) = nginx(&processes, &directives);
    let page = format!("<script>const url = '{STORE}/changes'; {WATCH}</script>");
    fs::write(processes.folder.path().join("index.html"), page).unwrap();

    outlast_outages(processes, |processes| chromium(processes, address));
}

#[test]
#[ignore = "needs nginx and curl"]
fn events_and_conditions_pass_an_nginx_that_buffers_and_compresses() {
    require(&["nginx", "curl"]);
    let mut processes = Processes::places(1, 1);
    processes.run_all();
    set(&processes, "k");
    let node = processes.grpc_address(0);
    let directives = format!("gzip on; gzip_types *; location / {{ proxy_pass http://{node}; }}");
    let (_nginx, address) = nginx(&processes, &directives);
    let (key, changes) =
        (format!("{address}{STORE}/entries/k"), format!("{address}{STORE}/changes"));

    let watchers =
        ["--compressed", "--no-compressed"].map(|it| Program::start(curl(&["-N", it, &changes])));
    watchers.iter().for_each(|watcher| watcher.expect("data: "));
    let head = output(curl(&["--compressed", "-i", &key]));
    let etag = head
        .lines()
        .find_map(|line| line.strip_prefix("ETag: W/").or(line.strip_prefix("etag: W/")));
    let etag = etag.unwrap_or_else(|| panic!("nginx has not weakened the ETag: {head}"));

    let status = |condition: &str, options: &[&str]| {
        let header = format!("{condition}: W/{etag}");
        let mut command = curl(&["--compressed", "-o", "/dev/null", "-w", "%{http_code}"]);
        command.args(["-H", &header, &key]).args(options);
        output(command)
    };
    assert_eq!(status("If-None-Match", &[]), "304");
    assert_eq!([(); 2].map(|()| status("If-Match", &["-X", "PUT", "-d", "2"])), ["200", "412"]);
    assert_eq!(status("If-None-Match", &[]), "200");
    watchers.iter().for_each(|watcher| watcher.expect(r#""value":2"#));
}

/// Store whose calls fail, and which counts its writes. The key `unknown` leaves the outcome open.
#[derive(Default)]
struct Failing(AtomicUsize);

impl Failing {
    fn write(&self, key: &Key) -> Error {
        self.0.fetch_add(1, Relaxed);
        let outcome = if key.as_str() == "unknown" { Outcome::Unknown } else { Outcome::None };
        Error::timeout("no answer").with_outcome(outcome)
    }
}

#[async_trait]
impl Store for Failing {
    fn info(&self) -> Info {
        MemoryStore::open(MemoryOptions::default()).info()
    }

    async fn read(&self, _: &Key, _: ReadPurpose) -> Result<Read<Option<Entry>>> {
        Err(Error::timeout("no answer"))
    }

    async fn put(&self, key: Key, _: Value, _: PutOptions) -> Result<Entry> {
        Err(self.write(&key))
    }

    async fn delete(&self, key: &Key, _: Option<Version>) -> Result<bool> {
        Err(self.write(key))
    }

    async fn read_page(&self, _: &ListQuery, _: &Rights) -> Result<Read<Page>> {
        Err(Error::timeout("no answer"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs curl"]
async fn curl_gets_the_error_for_an_oversized_upload() {
    require(&["curl"]);
    let served = super::Served::memory().await;
    let file = served.folder.path().join("upload");
    fs::write(&file, vec![b' '; SERVER_REQUEST_BYTES_MAX + 1]).unwrap();
    let url = format!("{}{}/entries/k", served.address(), super::CACHE);
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let answer = output(curl(&[version, "--upload-file", file.to_str().unwrap(), &url]));
        assert!(answer.contains("more than 8388608 bytes"), "{version}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs curl"]
async fn curl_repeats_a_write_only_if_it_had_no_effect() {
    require(&["curl"]);
    let store = Arc::new(Failing::default());
    let handle = StoreHandle::new("app:deployments", store.clone());
    let server = Server::start_with_store(handle, &super::on_free_port()).await.unwrap();
    let url = |key| format!("{}{STORE}/entries/{key}", server.address());
    for method in ["PUT", "DELETE"] {
        for (key, status, writes) in [("unknown", "520 Outcome Unknown", 1), ("none", "503", 2)] {
            let answer = output(curl(&["-i", "--retry", "1", "-X", method, "-d", "1", &url(key)]));
            assert!(answer.contains(&format!("HTTP/1.1 {status}")), "{answer}");
            assert_eq!(answer.contains("retry-after"), key == "none", "{answer}");
            assert_eq!(store.0.swap(0, Relaxed), writes, "{answer}");
        }
    }

    // The read before this write fails. Only a request with an id can have had an earlier copy.
    for (id, outcome) in [("", "none"), ("Idempotency-Key: 1-1-1/1", "unknown")] {
        let answer = output(curl(&["-X", "DELETE", "-H", "If-Match: *", "-H", id, &url("k")]));
        assert!(answer.contains(&format!(r#""outcome":"{outcome}","retryable":true"#)), "{answer}");
    }
}
