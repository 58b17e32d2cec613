//! Tests administration commands: backups into files and pipes, permissions of new files, the keys
//! of a load test, and external commands.
#![cfg(unix)]

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

use crate::executables::write_executable;
use crate::support::false_node::FalseNode;
use crate::support::program::{PLIMSOLL, Signal, command, plimsoll, signal};
use crate::support::wait::wait_until;

const ASK_BACKUP: u8 = 8;
const ASK_REPLICA_BACKUP: u8 = 11;
const ASK_STORES: u8 = 13;
const STORES: u8 = 18;
const CHUNK: u8 = 9;
const BACKUP_END: u8 = 10;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A node whose backup has this many chunks of three bytes, one every 100 ms. It is complete only if
/// `ends` is true; else the connection ends after the chunks.
struct Source {
    runtime: tokio::runtime::Runtime,
    node: FalseNode,
    folder: TempDir,
}

impl Source {
    fn new(chunks: usize, ends: bool) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let node = runtime.block_on(FalseNode::start(move |_, id, ask| match ask {
            [ASK_STORES, ..] => vec![vec![1, id, STORES, 0]],
            [ASK_REPLICA_BACKUP] => {
                vec![[&[1, id, BACKUP_END, 0][..], &xxh3_64(b"").to_be_bytes()].concat()]
            }
            [ASK_BACKUP] => {
                let digest = xxh3_64("all".repeat(chunks).as_bytes()).to_be_bytes();
                let length = u8::try_from(3 * chunks).unwrap();
                let mut frames = vec![[&[1, id, CHUNK, 3][..], b"all"].concat(); chunks];
                // An invalid frame ends the connection.
                frames.push(match ends {
                    true => [&[1, id, BACKUP_END, length][..], &digest].concat(),
                    false => vec![9],
                });
                frames
            }
            _ => Vec::new(),
        }));
        let folder = TempDir::new().unwrap();
        fs::write(folder.path().join("secret"), "07".repeat(32)).unwrap();
        set_mode(&folder.path().join("secret"), 0o600);
        Self { runtime, node, folder }
    }

    fn backup(&self, to: &str) -> Command {
        let address = &self.node.address;
        let arguments = ["backup", to, "--cluster", address, "--secret-file", "secret"];
        plimsoll(&self.folder, &arguments)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The files in the folder beside the secret.
    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.folder).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.filter(|name| name != "secret").collect();
        names.sort();
        names
    }
}

/// The only chunk between header and checksum.
fn is_backup(bytes: &[u8]) -> bool {
    let Some((start, checksum)) = bytes.split_last_chunk::<8>() else { return false };
    start == b"PLIMBK\x01all" && *checksum == xxh3_64(start).to_be_bytes()
}

#[test]
fn backup_goes_to_standard_output_without_messages() {
    let source = Source::new(1, true);
    for name in ["-", "/dev/stdout", "/dev/fd/1"] {
        let ran = source.backup(name).output().unwrap();
        assert!(ran.status.success(), "{name}: {ran:?}");
        assert!(is_backup(&ran.stdout), "{name}: {ran:?}");
        assert_eq!(text(&ran.stderr), "standard output: 18 bytes\n", "{name}");
    }
    assert_eq!(source.names(), [""; 0]);

    // Behind /dev/stdout there is a file here. It is written, not replaced.
    let file = fs::File::create(source.path("redirected")).unwrap();
    let ran = source.backup("/dev/stdout").stdout(file.try_clone().unwrap()).output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
    assert_eq!(file.metadata().unwrap().len(), 18);
    assert!(is_backup(&fs::read(source.path("redirected")).unwrap()));

    let full = fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let ran = source.backup("-").stdout(full).output().unwrap();
    assert_eq!(ran.status.code(), Some(4), "{ran:?}");
    drop(source.runtime);
}

#[test]
fn backup_is_written_into_a_named_pipe() {
    let source = Source::new(1, true);
    assert!(Command::new("mkfifo").arg(source.path("pipe")).status().unwrap().success());
    let reader = Command::new("cat").arg(source.path("pipe")).stdout(Stdio::piped()).spawn();
    let ran = source.backup("pipe").output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
    assert!(is_backup(&reader.unwrap().wait_with_output().unwrap().stdout));
    assert!(fs::metadata(source.path("pipe")).unwrap().file_type().is_fifo());
}

#[test]
fn backup_is_private_and_follows_links() {
    let source = Source::new(1, true);
    symlink("target", source.path("link")).unwrap();
    // The target of the link is missing at first, and readable by everybody the second time.
    for _ in 0..2 {
        let mut command = Command::new("sh");
        command.args(["-c", "umask 0; exec \"$@\"", "sh"]);
        let backup = source.backup("link");
        command.arg(backup.get_program()).args(backup.get_args()).current_dir(&source.folder);
        let ran = command.output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
        assert!(source.path("link").is_symlink());
        assert!(is_backup(&fs::read(source.path("target")).unwrap()));
        assert_eq!(mode(&source.path("target")), 0o600);
        set_mode(&source.path("target"), 0o644);
    }
    // Only a group that somebody chose keeps its rights.
    set_mode(&source.path("target"), 0o640);
    assert!(source.backup("target").status().unwrap().success());
    assert_eq!(mode(&source.path("target")), 0o640);
    assert_eq!(source.names(), ["link", "target"]);
}

#[test]
fn failed_or_interrupted_backup_leaves_the_older_one_alone() {
    for ends in [true, false] {
        // The backup must still run when the signal arrives.
        let source = Source::new(if ends { 42 } else { 20 }, ends);
        fs::write(source.path("saved"), "older").unwrap();
        let mut backup = source.backup("saved");
        let child = backup.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        wait_until("an unfinished file is there", || source.names().len() == 2);
        if ends {
            signal(&child, Signal::INT);
        }
        let ran = child.wait_with_output().unwrap();
        assert_eq!(ran.status.code(), Some(if ends { 130 } else { 3 }), "{ran:?}");
        assert_eq!(source.names(), ["saved"]);
        assert_eq!(fs::read(source.path("saved")).unwrap(), b"older");
    }
}

#[test]
fn backups_to_one_file_at_the_same_time_do_not_mix() {
    let sources = [Source::new(1, true), Source::new(20, true)];
    let target = sources[0].path("saved");
    let children: Vec<_> = sources
        .iter()
        .map(|source| source.backup(target.to_str().unwrap()).stdout(Stdio::null()).spawn())
        .collect();
    wait_until("the short one is complete", || target.exists());
    assert!(is_backup(&fs::read(&target).unwrap()), "the long one is still under way");
    for child in children {
        assert!(child.unwrap().wait().unwrap().success());
    }
    assert_eq!(fs::read(&target).unwrap().len(), 7 + 60 + 8);
    assert_eq!(sources[0].names(), ["saved"]);
}

#[test]
fn new_files_are_private_and_existing_ones_keep_their_mode() {
    let folder = TempDir::new().unwrap();
    let run = |script: &str| {
        let mut shell = command("sh", &folder, &["-c", &format!("umask 0; {script}")]);
        let ran = shell.env("P", PLIMSOLL).output().unwrap();
        assert!(ran.status.success(), "{script}: {ran:?}");
    };
    run("\"$P\" set app:records k v && \"$P\" put kv:notes k v && \"$P\" set app:deployments k v");
    run("\"$P\" init --nodes 1 cluster");
    let mut folders = vec![folder.path().to_owned()];
    let mut count = 0;
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            assert_eq!(mode(&path) & 0o077, 0, "{}", path.display());
            count += 1;
            if path.is_dir() {
                folders.push(path);
            }
        }
    }
    assert!(count > 10, "{count} files were made");

    let shared = [folder.path().join(".plimsoll"), folder.path().join(".plimsoll/records.db")];
    set_mode(&shared[0], 0o755);
    set_mode(&shared[1], 0o664);
    run("\"$P\" set app:records k w");
    assert_eq!((mode(&shared[0]), mode(&shared[1])), (0o755, 0o664));
}

#[test]
fn new_database_in_a_folder_with_a_shared_group_is_shared() {
    let folder = TempDir::new().unwrap();
    fs::create_dir(folder.path().join("team")).unwrap();
    set_mode(&folder.path().join("team"), 0o2770);
    let config = "version: '1.0'\nnamespace: app\nentries:
  - {name: db, kind: db.sql.sqlite, file: team/data.db}
  - {name: data, kind: store.sql, database: app:db, table_name: t, create_table: true}\n";
    fs::write(folder.path().join("app.yaml"), config).unwrap();
    let script = r#"umask 022 && exec "$0" set --config app.yaml app:data k v"#;
    let ran = crate::support::program::command(
        "sh",
        &folder,
        &["-c", script, crate::support::program::PLIMSOLL],
    )
    .output();
    assert!(ran.unwrap().status.success());
    assert_eq!(mode(&folder.path().join("team/data.db")) & 0o607, 0o600);
    assert_ne!(mode(&folder.path().join("team/data.db")) & 0o040, 0, "the umask allows it");
}

/// The entries of a store, a line each.
fn entries(folder: &TempDir, store: &str) -> String {
    let Output { status, stdout, .. } = plimsoll(folder, &["list", store]).output().unwrap();
    assert!(status.success());
    text(&stdout)
}

#[test]
fn load_test_removes_its_keys_also_after_ctrl_c() {
    let folder = TempDir::new().unwrap();
    assert!(plimsoll(&folder, &["set", "app:records", "mine", "v"]).status().unwrap().success());
    let bench = ["--store", "app:records", "--clients", "2", "--keys", "20", "--seconds"];
    for operation in ["put", "get", "list"] {
        let arguments = [&["bench", operation], &bench[..], &["1"]].concat();
        let ran = plimsoll(&folder, &arguments).output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
        assert!(text(&ran.stdout).contains(" failures=0 "), "{ran:?}");
        assert_eq!(entries(&folder, "app:records"), "mine\t\"v\"\n", "{operation}");
    }
    let mut command = plimsoll(&folder, &[&["bench", "put"], &bench[..], &["600"]].concat());
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_until("it writes", || entries(&folder, "app:records").lines().count() > 1);
    signal(&child, Signal::INT);
    let ran = child.wait_with_output().unwrap();
    assert_eq!(ran.status.code(), Some(130), "{ran:?}");
    assert!(text(&ran.stdout).starts_with("put clients=2 "), "{ran:?}");
    assert_eq!(entries(&folder, "app:records"), "mine\t\"v\"\n");
}

#[test]
fn second_ctrl_c_ends_a_load_test_at_once_and_names_its_keys() {
    // If the first signal finds all clients between two writes, the removal rightly begins.
    let ends_before_removal = (0..5).any(|_| !interrupt_load_test_twice().contains("removing"));
    assert!(ends_before_removal, "the process ends before it removes the keys");
}

/// Interrupts a load test twice while its database is locked, and returns its last messages.
fn interrupt_load_test_twice() -> String {
    let folder = TempDir::new().unwrap();
    let arguments =
        ["bench", "put", "--store", "app:records", "--clients", "2", "--seconds", "600"];
    let mut command = plimsoll(&folder, &arguments);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    wait_until("it writes", || !entries(&folder, "app:records").is_empty());
    // The clients can't finish their writes while another program has locked the file.
    let other = rusqlite::Connection::open(folder.path().join(".plimsoll/records.db")).unwrap();
    // The file is free only briefly between two writes, and SQLite's own retries are 100 ms apart.
    other.busy_timeout(Duration::ZERO).unwrap();
    let end = Instant::now() + Duration::from_secs(60);
    while let Err(error) = other.execute_batch("BEGIN IMMEDIATE") {
        assert!(Instant::now() < end, "{error}");
        std::thread::sleep(Duration::from_millis(1));
    }
    signal(&child, Signal::INT);
    let mut messages = BufReader::new(child.stderr.take().unwrap());
    let mut line = String::new();
    messages.read_line(&mut line).unwrap();
    assert_eq!(line, "stopping\n");
    signal(&child, Signal::INT);
    let mut rest = String::new();
    messages.read_to_string(&mut rest).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130), "{rest}");
    assert!(rest.contains("plimsoll delete app:records --prefix bench-"), "{rest}");
    rest
}

#[test]
fn load_test_that_may_not_delete_prints_the_command_that_does() {
    let folder = TempDir::new().unwrap();
    let config = "version: '1.0'\nnamespace: app\nentries:
  - {name: cache, kind: store.memory}
  - {name: writers, kind: security.policy, policy: {effect: allow, actions: '*', resources: '*'}}
  - {name: keepers, kind: security.policy, policy: {effect: deny, actions: store.key.delete, resources: '*'}}\n";
    fs::write(folder.path().join("app.yaml"), config).unwrap();
    let arguments = ["bench", "put", "--config", "app.yaml", "--store", "app:cache"];
    let ran = plimsoll(&folder, &arguments).args(["--seconds", "1"]).output().unwrap();
    assert_eq!(ran.status.code(), Some(2), "{ran:?}");
    let error = text(&ran.stderr);
    assert!(error.contains("plimsoll delete app:cache --prefix bench-"), "{error}");
}

#[test]
fn external_commands_run_the_installed_programs() {
    // The program is linked, not copied, so the folder has to be on the same file system.
    let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let own = folder.path().join("plimsoll");
    fs::hard_link(PLIMSOLL, &own).unwrap();
    let run = |arguments: &[&str]| {
        let path = format!("{}:/usr/bin:/bin", folder.path().join("bin").display());
        command(&own, &folder, arguments).env("PATH", path).output().unwrap()
    };
    let ran = run(&["sim", "--seed", "1"]);
    assert_eq!(ran.status.code(), Some(2));
    let error = text(&ran.stderr);
    assert!(error.contains("cargo install --locked --path sim"), "{error}");

    fs::create_dir(folder.path().join("bin")).unwrap();
    for (name, says) in [("bin/plimsoll-sim", "path"), ("bin/plimsoll-models", "path")] {
        let program = folder.path().join(name);
        write_executable(&program, &format!("#!/bin/sh\necho {says} \"$@\"\nexit 7\n"));
    }
    write_executable(
        &folder.path().join("plimsoll-sim"),
        "#!/bin/sh\necho beside\nkill -TERM $$\n",
    );
    let ran = run(&["models", "--", "--help", "-x", "a b", ""]);
    assert_eq!((ran.status.code(), &*text(&ran.stdout)), (Some(7), "path -- --help -x a b \n"));
    assert_eq!(text(&run(&["help", "models"]).stdout), "path --help\n");
    let ran = run(&["sim"]);
    assert_eq!(text(&ran.stdout), "beside\n");
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&ran.status), Some(15));

    let error = text(&run(&["gett"]).stderr);
    assert!(error.contains("some similar subcommands exist: 'set', 'get'"), "{error}");
    assert!(text(&run(&["--help"]).stdout).contains("\n  sim "));
    assert!(text(&run(&["completions", "bash"]).stdout).contains("models"));
}
