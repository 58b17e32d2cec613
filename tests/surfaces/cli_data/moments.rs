//! Tests that `export` and `copy` read one moment, and that `import` and `copy` keep tokens growing.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, ChildStdout, Stdio};

use tempfile::{TempDir, tempdir};

use crate::support::ports::free_port;
use crate::support::program::{Ran, ended, finish, plimsoll, run};
use crate::support::wait::wait_until;

const RAFT: &str = "app:deployments";
#[cfg(unix)]
const CRDT: &str = "app:sessions";
const BANK: &str = "app:bank";
const CONFIG: [&str; 2] = ["--config", "node.yaml"];

/// Number and size of entries that fill several pages.
const SMALL: (usize, usize) = (2_500, 100);
/// Number and size of entries that exceed what a scan reads ahead.
const LARGE: (usize, usize) = (40, 900_000);

#[track_caller]
fn succeed(folder: &TempDir, arguments: &[&str]) -> String {
    let ran = run(folder, arguments);
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.stdout
}

/// A folder whose accounts `a` and `z` add up to 100, with other entries between them.
struct Bank {
    folder: TempDir,
    address: String,
    node: Option<Child>,
    lines: String,
}

impl Bank {
    fn new(entries: (usize, usize), quota: &str) -> Self {
        let folder = tempdir().unwrap();
        let port = free_port();
        let config = format!(
            "version: '1.0'
namespace: app
entries:
  - {{name: bank, kind: store.kv.raft, namespace: bank}}
  - {{name: other, kind: store.kv.raft, namespace: other}}
  - {{name: allows, kind: security.policy, policy: {{effect: allow, actions: '*', resources: '*'}}}}
  - {{name: hides, kind: security.policy, groups: [clerks], policy: {{effect: deny,
      actions: [store.key.get], resources: '*',
      conditions: [{{field: key, operator: eq, value: m00001}}]}}}}
cluster:
  enabled: true
  secret_file: secret
  raft: {{data_dir: data, quota: {quota}}}
  client: {{bind_addr: 127.0.0.1, bind_port: {port}}}
"
        );
        fs::write(folder.path().join("node.yaml"), config).unwrap();
        let secret = folder.path().join("secret");
        fs::write(&secret, "07".repeat(32)).unwrap();
        #[cfg(unix)]
        fs::set_permissions(secret, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();

        let lines = accounts(100, entries, "v");
        let bank = Self { folder, address: format!("127.0.0.1:{port}"), node: None, lines };
        bank.import(&bank.lines);
        bank
    }

    fn import(&self, lines: &str) {
        let mut import = plimsoll(&self.folder, &["import", BANK, "-"]);
        let ran = finish(import.args(CONFIG), lines.as_bytes());
        assert_eq!(ran.code, 0, "{ran:?}");
    }

    fn start_node(&mut self) {
        let mut node = plimsoll(&self.folder, &["node"]);
        node.args(CONFIG).stdout(Stdio::null()).stderr(Stdio::null());
        self.node = Some(node.spawn().unwrap());
        let has = [&["has", BANK, "a"][..], &self.cluster()].concat();
        wait_until("the node serves", || run(&self.folder, &has).code == 0);
    }

    fn stop_node(&mut self) {
        if let Some(mut node) = self.node.take() {
            _ = node.kill();
            _ = node.wait();
        }
    }

    fn cluster(&self) -> [&str; 4] {
        ["--cluster", &self.address, "--secret-file", "secret"]
    }

    /// Starts an export, and reads only its first line.
    fn start_export(&self, location: &[&str]) -> Export {
        let mut export = plimsoll(&self.folder, &["export", BANK]);
        export.args(location).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = export.spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut lines = String::new();
        output.read_line(&mut lines).unwrap();
        Export { child, output, lines }
    }

    fn move_money(&self) {
        self.import(&accounts(70, (0, 0), ""));
    }
}

impl Drop for Bank {
    fn drop(&mut self) {
        self.stop_node();
    }
}

fn accounts(first: u32, (count, bytes): (usize, usize), letter: &str) -> String {
    let value = letter.repeat(bytes);
    let between: String = (0..count)
        .map(|key| format!("{{\"key\":\"m{key:05}\",\"value\":\"{value}\"}}\n"))
        .collect();
    let last = 100 - first;
    format!("{{\"key\":\"a\",\"value\":{first}}}\n{between}{{\"key\":\"z\",\"value\":{last}}}\n")
}

struct Export {
    child: Child,
    output: BufReader<ChildStdout>,
    lines: String,
}

impl Export {
    fn finish(mut self) -> Ran {
        self.output.read_to_string(&mut self.lines).unwrap();
        Ran { stdout: self.lines, ..ended(self.child) }
    }

    #[track_caller]
    fn assert_yields(self, lines: &str) {
        let ran = self.finish();
        assert_eq!((ran.code, &*ran.stderr), (0, ""));
        assert!(ran.stdout == lines, "the export ends with {:?}", ran.stdout.lines().last());
    }
}

#[test]
fn export_without_a_node_is_one_moment() {
    let bank = Bank::new(SMALL, "auto");
    let export = bank.start_export(&CONFIG);
    bank.move_money();
    export.assert_yields(&bank.lines);
}

#[test]
fn small_export_is_one_moment_and_outlasts_its_node() {
    let mut bank = Bank::new(SMALL, "auto");
    bank.start_node();
    let exports = [bank.start_export(&CONFIG), bank.start_export(&bank.cluster())];
    bank.move_money();
    bank.stop_node();
    for export in exports {
        export.assert_yields(&bank.lines);
    }
}

#[test]
fn large_export_is_one_moment_or_fails_with_its_node() {
    let mut bank = Bank::new(LARGE, "auto");
    bank.start_node();
    let exports = [bank.start_export(&CONFIG), bank.start_export(&bank.cluster())];
    bank.move_money();
    // A node closes a connection that is silent for 20 s.
    std::thread::sleep(std::time::Duration::from_secs(22));
    for export in exports {
        export.assert_yields(&bank.lines);
    }

    let export = bank.start_export(&bank.cluster());
    bank.stop_node();
    bank.start_node();
    let ran = export.finish();
    assert!(ran.code == 3 && ran.stderr.contains("the export is incomplete"), "{}", ran.stderr);
}

#[test]
fn node_drops_a_moment_that_outgrows_its_memory() {
    let mut bank = Bank::new(LARGE, "44MB");
    bank.start_node();
    let export = bank.start_export(&bank.cluster());
    bank.import(&accounts(70, LARGE, "w"));
    // The node measures its moments five times a second.
    std::thread::sleep(std::time::Duration::from_secs(2));
    let ran = export.finish();
    assert!(ran.code == 3 && ran.stderr.contains("lacks the memory"), "{}", ran.stderr);
}

#[test]
fn export_applies_prefix_and_permissions_with_and_without_a_node() {
    let mut bank = Bank::new(SMALL, "auto");
    let is_selected = |line: &&str| line.contains("\"m0") && !line.contains("m00001");
    let expected: String = bank.lines.split_inclusive('\n').filter(is_selected).collect();
    let as_clerk =
        [&CONFIG[..], &["--prefix", "m", "--actor", "ann", "--actor-group", "clerks"]].concat();
    bank.start_export(&as_clerk).assert_yields(&expected);
    bank.start_node();
    bank.start_export(&as_clerk).assert_yields(&expected);
}

#[test]
fn copy_reads_one_moment() {
    let mut bank = Bank::new((1_100, 1), "auto");
    bank.start_node();
    let mut copy = plimsoll(&bank.folder, &["copy", BANK, "app:other"]);
    let copy = copy.args(CONFIG).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let has = [&["has", "app:other", "a"][..], &CONFIG].concat();
    wait_until("the copy has begun", || run(&bank.folder, &has).code == 0);
    bank.move_money();
    let ran = ended(copy);
    assert_eq!(ran.code, 0, "{ran:?}");
    let get = |key| succeed(&bank.folder, &[&["get", "app:other", key][..], &CONFIG].concat());
    assert_eq!([get("a"), get("z")], ["100\n", "0\n"]);
}

#[cfg(unix)]
fn next_token(folder: &TempDir, store: &str, location: &[&str]) -> u64 {
    let command = ["--", "sh", "-c", "echo $PLIMSOLL_FENCING_TOKEN"];
    let arguments = [&["lock", store, "lock"], location, &command].concat();
    succeed(folder, &arguments).trim().parse().unwrap()
}

fn import(folder: &TempDir, store: &str, lines: &str) -> Ran {
    let ran = finish(&mut plimsoll(folder, &["import", store, "-"]), lines.as_bytes());
    assert_eq!(ran.code, 0, "{ran:?}");
    ran
}

#[test]
#[cfg(unix)]
fn tokens_grow_through_imports_into_new_folders() {
    let mut old = tempdir().unwrap();
    succeed(&old, &["set", RAFT, "k", "1"]);
    // The first import founds the folder, whatever its store and however few its entries.
    for (first_store, has_entries) in [(RAFT, true), (CRDT, true), (RAFT, false)] {
        let old_token = next_token(&old, RAFT, &[]);
        let lines = succeed(&old, &["export", RAFT]);
        let new = tempdir().unwrap();
        assert_eq!(import(&new, first_store, if has_entries { &lines } else { "" }).stderr, "");
        assert_eq!(import(&new, RAFT, &lines).stderr, "");
        assert!(next_token(&new, RAFT, &[]) > old_token, "{first_store}");
        old = new;
    }
}

#[test]
#[cfg(unix)]
fn tokens_grow_through_copies_between_sql_and_raft() {
    let folder = tempdir().unwrap();
    let config = "version: '1.0'
namespace: app
entries:
  - {name: db, kind: db.sql.sqlite, file: locks.db}
  - {name: sql, kind: store.sql, database: 'app:db', table_name: kv, version_column_name: version,
     create_table: true}
  - {name: raft, kind: store.kv.raft, namespace: locks}
cluster: {enabled: true, raft: {data_dir: data}}
";
    fs::write(folder.path().join("node.yaml"), config).unwrap();
    for (from, to) in [("app:sql", "app:raft"), ("app:raft", "app:sql")] {
        next_token(&folder, from, &CONFIG);
        let old_token = next_token(&folder, from, &CONFIG);
        succeed(&folder, &[&["copy", from, to][..], &CONFIG].concat());
        assert!(next_token(&folder, to, &CONFIG) > old_token, "{to}");
    }
}

#[test]
fn import_into_an_existing_raft_store_reports_its_tokens() {
    let folder = tempdir().unwrap();
    succeed(&folder, &["set", RAFT, "k", "1"]);
    let ran = import(&folder, RAFT, "{\"key\":\"k\",\"value\":2}\n");
    assert!(ran.stderr.contains("fencing tokens can't be raised"), "{ran:?}");
}
