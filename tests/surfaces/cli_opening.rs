//! Tests what commands find when they open stores: data of earlier processes, data of other
//! programs, and no data.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use plimsoll::config::Config;
use plimsoll::engine::Plimsoll;
use plimsoll::entry::EventKind;
use plimsoll::error::ErrorKind;
use plimsoll::storage::Disk;
use plimsoll::storage_fs::{FolderCopy, FsDisk};
use plimsoll::store::WatchQuery;
use tempfile::TempDir;

use crate::support::program::{PLIMSOLL, command, finish, plimsoll};

/// Stores of the built-in configuration that keep their data.
const STORES: [&str; 3] = ["app:records", "app:deployments", "app:sessions"];

/// The exit code and the output of a command.
fn run(mut command: Command) -> (i32, String, String) {
    let ran = finish(&mut command, b"");
    (ran.code, ran.stdout, ran.stderr)
}

fn succeed(command: Command) -> String {
    let shown = format!("{command:?}");
    let (code, stdout, stderr) = run(command);
    assert_eq!(code, 0, "{shown}: {stderr}");
    stdout
}

#[test]
fn expired_entry_stays_absent_for_later_processes() {
    let folder = TempDir::new().unwrap();
    let here = |arguments: &[&str]| plimsoll(folder.path(), arguments);
    for store in STORES {
        succeed(here(&["set", store, "session", "alice", "--ttl", "0.3"]));
        succeed(here(&["set", store, "stays", "bob", "--ttl", "3600"]));
    }
    std::thread::sleep(Duration::from_millis(400));
    for store in STORES {
        assert_eq!(run(here(&["get", store, "session"])).0, 1, "{store}");
        assert_eq!(run(here(&["has", store, "session"])).1, "false\n", "{store}");
        assert_eq!(succeed(here(&["list", store])).lines().count(), 1, "{store}");
        assert_eq!(succeed(here(&["get", store, "stays"])), "bob\n", "{store}");
    }
    succeed(here(&["put", "app:deployments", "session", "carol", "--if-absent"]));
}

#[test]
fn reading_where_there_is_no_data_creates_nothing() {
    let folder = TempDir::new().unwrap();
    let script = folder.path().join("read.lua");
    fs::write(
        &script,
        "for _, id in ipairs(arg) do local s = assert(require('store').get(id))\n\
         assert(s:get('k') == nil and not s:has('k') and #s:list().items == 0) end",
    )
    .unwrap();
    let empty = folder.path().join("empty");
    fs::create_dir(&empty).unwrap();
    let here = |arguments: &[&str]| plimsoll(&empty, arguments);
    for store in STORES {
        for (arguments, code, stdout) in [
            (&["get", store, "k"][..], 1, ""),
            (&["entry", store, "k"], 1, ""),
            (&["has", store, "k"], 1, "false\n"),
            (&["list", store], 0, ""),
            (&["delete", store, "k"], 1, "false\n"),
        ] {
            let ran = run(here(arguments));
            assert_eq!((ran.0, ran.1.as_str()), (code, stdout), "{arguments:?}: {}", ran.2);
        }
        succeed(here(&["info", store]));
        succeed(here(&["copy", store, "app:cache"]));
    }
    succeed(here(&[&["run", "../read.lua"][..], &STORES].concat()));
    assert_eq!(fs::read_dir(&empty).unwrap().count(), 0, "nothing is left behind");
}

#[tokio::test]
async fn watch_that_begins_before_there_is_data_sees_the_first_change() {
    let folder = TempDir::new().unwrap();
    let engine = Plimsoll::open(Config::builtin(folder.path())).await.unwrap();
    let store = engine.store("app:deployments").await.unwrap();
    let mut watch = store.watch(&WatchQuery::default()).await.unwrap();
    let nothing = watch.next(Some(Duration::from_millis(400))).await.unwrap_err();
    assert_eq!(nothing.kind(), ErrorKind::Timeout);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    store.set("k", "v", None).await.unwrap();
    let change = watch.next(Some(Duration::from_secs(10))).await.unwrap().unwrap();
    assert_eq!(change.events[0].kind, EventKind::Put);
    assert_eq!(store.get("k").await.unwrap(), Some("v".into()));
    engine.close().await;
    assert_eq!(watch.next(None).await.unwrap_err().kind(), ErrorKind::Canceled);
}

#[test]
fn commands_wait_for_each_other() {
    let folder = TempDir::new().unwrap();
    let start = |arguments: &[&str]| plimsoll(folder.path(), arguments).spawn().unwrap();
    let keys: Vec<_> = (0..8).map(|number| format!("k{number}")).collect();
    let stores = ["app:deployments", "app:sessions"].into_iter().cycle();
    let commands: Vec<Child> =
        keys.iter().zip(stores).map(|(key, store)| start(&["set", store, key, "v"])).collect();
    for mut command in commands {
        assert!(command.wait().unwrap().success());
    }
    assert_eq!(succeed(plimsoll(folder.path(), &["list", "app:sessions"])).lines().count(), 4);
}

/// A process of its own that has the folder of the stores open, from its first line of output on.
struct Holder(Child);

impl Holder {
    fn start(mut command: Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "{command:?} has ended");
        Self(child)
    }

    /// A script that writes `k` to every store, and keeps them.
    fn script(folder: &Path) -> Self {
        let script = folder.join("hold.lua");
        let text = "for _, id in ipairs(arg) do assert(assert(require('store').get(id)):set('k', 'v')) end\n\
                    print('open') io.stdout:flush() io.read()";
        fs::write(&script, text).unwrap();
        Self::start(plimsoll(folder, &[&["run", "hold.lua"][..], &STORES].concat()))
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn reading_beside_a_process_that_writes_does_not_wait() {
    let folder = TempDir::new().unwrap();
    let holder = Holder::script(folder.path());
    let here = |arguments: &[&str]| plimsoll(folder.path(), arguments);
    for store in STORES {
        assert_eq!(succeed(here(&["get", store, "k"])), "v\n", "{store}");
        assert_eq!(succeed(here(&["has", store, "k"])), "true\n", "{store}");
        assert_eq!(succeed(here(&["list", store])), "k\t\"v\"\n", "{store}");
        succeed(here(&["entry", store, "k"]));
        succeed(here(&["info", store]));
        assert!(succeed(here(&["copy", store, "app:cache"])).starts_with("copied 1 entry"));
    }
    succeed(here(&["set", "app:deployments", "k", "through the script"]));

    // An older release has no socket, and another user may not use it.
    _ = fs::remove_file(folder.path().join(".plimsoll/_sys/socket"));
    let refused = run(here(&["set", "app:deployments", "k", "w"]));
    assert_eq!(refused.0, 3, "{}", refused.2);
    assert!(refused.2.contains(&format!("process {}", holder.0.id())), "{}", refused.2);
}

#[test]
fn watch_sees_the_changes_of_other_processes() {
    let folder = TempDir::new().unwrap();
    let mut watch = plimsoll(folder.path(), &["watch", "app:deployments", "--count", "5"]);
    let mut watch = watch.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(watch.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(line.contains("watching"), "{line}");
    for key in ["a", "b"] {
        succeed(plimsoll(folder.path(), &["set", "app:deployments", key, "1"]));
    }
    succeed(plimsoll(folder.path(), &["delete", "app:deployments", "a"]));
    succeed(plimsoll(folder.path(), &["set", "app:deployments", "c", "1", "--ttl", "0.5"]));
    let output = watch.wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let changes: Vec<_> = text.lines().filter_map(|line| line.split_once('\t')).collect();
    let changes: Vec<_> = changes.into_iter().map(|(_, change)| change).collect();
    let wanted = ["put\ta\t\"1\"", "put\tb\t\"1\"", "delete\ta", "put\tc\t\"1\"", "expire\tc"];
    assert_eq!(changes, wanted);
}

/// A limit of 0 bytes for files stands for a full disk. A process that ignores the signal gets an error.
#[cfg(target_os = "linux")]
#[test]
fn reading_needs_no_room_on_the_disk() {
    let folder = TempDir::new().unwrap();
    let stores = STORES.into_iter().chain(["kv:notes"]);
    for store in stores.clone() {
        succeed(plimsoll(folder.path(), &["put", store, "k", "v"]));
    }
    for trap in ["trap '' XFSZ;", ""] {
        let limited = |arguments: &[&str]| {
            let script = format!("{trap} ulimit -f 0; exec \"$0\" \"$@\"");
            let arguments = [&["-c", &script, PLIMSOLL], arguments].concat();
            succeed(command("sh", folder.path(), &arguments))
        };
        for store in stores.clone() {
            assert_eq!(limited(&["get", store, "k"]), "v\n", "{store}");
            assert_eq!(limited(&["list", store]).lines().count(), 1, "{store}");
        }
    }
}

#[test]
fn each_missing_file_is_damage_until_it_is_back() {
    let folder = TempDir::new().unwrap();
    let here = |arguments: &[&str]| plimsoll(folder.path(), arguments);
    let (system, aside) = (folder.path().join(".plimsoll/_sys"), folder.path().join("aside"));
    for (store, part) in [("app:sessions", "kvcrdt"), ("app:deployments", "raft")] {
        succeed(here(&["set", store, "k", "v"]));
        let names = FolderCopy::new(&system.join(part)).unwrap().names().unwrap();
        assert_eq!(names.len(), 3, "{names:?}");
        let files = names.iter().map(|name| system.join(part).join(name));
        for file in files.chain([system.join("raft")]) {
            fs::rename(&file, &aside).unwrap();
            for arguments in
                [&["get", store, "k"][..], &["set", store, "k", "w"], &["repair-clock"]]
            {
                let (code, _, error) = run(here(arguments));
                assert!(code > 1, "{file:?} {arguments:?}: {code} {error}");
            }
            assert!(!file.exists(), "{file:?}");
            fs::rename(&aside, &file).unwrap();
            assert_eq!(succeed(here(&["get", store, "k"])), "v\n");
        }
    }
}

#[test]
fn empty_log_of_an_interrupted_first_start_is_no_damage() {
    let folder = TempDir::new().unwrap();
    for part in ["raft", "kvcrdt"] {
        let mut disk = FsDisk::open(&folder.path().join(".plimsoll/_sys").join(part)).unwrap();
        plimsoll::storage::Storage::open(&mut disk, Default::default()).unwrap();
        disk.write("identity.new", 0, b"PLIM").unwrap();
    }
    for store in STORES {
        assert_eq!(run(plimsoll(folder.path(), &["get", store, "k"])).0, 1, "{store}");
        succeed(plimsoll(folder.path(), &["set", store, "k", "v"]));
    }
}

#[cfg(unix)]
#[test]
fn writer_without_its_folder_syncs_nothing_and_leaves_the_next_one_alone() {
    let losses: [fn(&Path) -> std::io::Result<()>; 4] = [
        |path| fs::remove_dir_all(path),
        |path| fs::rename(path, path.with_extension("away")),
        |path| fs::remove_file(path.join("log")),
        // An older release creates a lock file if it finds none.
        |path| fs::remove_file(path.join("lock")).and_then(|()| fs::write(path.join("lock"), "")),
    ];
    for lose in losses {
        let root = TempDir::new().unwrap();
        let path = root.path().join("data");
        let mut disk = FsDisk::open(&path).unwrap();
        disk.write("log", 0, b"old").unwrap();
        lose(&path).unwrap();
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("log"), "new").unwrap();
        for result in [
            disk.sync("log"),
            disk.write("log", 0, b"old"),
            disk.rename("log", "x"),
            disk.remove("log"),
            disk.sync_names(),
        ] {
            assert!(result.unwrap_err().what.contains("removed, moved or replaced"));
        }
        assert_eq!(fs::read(path.join("log")).unwrap(), b"new");
    }
}

#[test]
fn folder_has_one_writer_and_any_number_of_readers() {
    let folder = TempDir::new().unwrap();
    let mut writer = FsDisk::open(folder.path()).unwrap();
    writer.write("identity", 0, b"kept").unwrap();
    let mut readers = [(); 2].map(|()| FolderCopy::new(folder.path()).unwrap());
    readers[0].write("identity", 2, b"pt dry").unwrap();
    assert_eq!(readers[0].read("identity").unwrap().to_vec(), b"kept dry");
    assert_eq!(readers[1].read("identity").unwrap().to_vec(), b"kept");
    let error = FsDisk::open(folder.path()).unwrap_err();
    assert!(error.what.contains(&format!("process {}", std::process::id())), "{error}");
    _ = fs::remove_file(folder.path().join("lock"));
    FsDisk::open(folder.path()).unwrap_err();
    assert_eq!(writer.read("identity").unwrap().to_vec(), b"kept");
}

#[test]
fn folder_of_a_node_without_a_socket_is_readable_and_rejects_writes_at_once() {
    let folder = TempDir::new().unwrap();
    let config = "version: \"1.0\"\nnamespace: app\nentries:\n  - {name: d, kind: store.kv.raft, namespace: d}\n\
                  cluster:\n  enabled: true\n  raft: {data_dir: data}\n";
    fs::write(folder.path().join("c.yaml"), config).unwrap();
    let with_config = |arguments: &[&str]| {
        let arguments = [&arguments[..1], &["--config", "c.yaml"], &arguments[1..]].concat();
        plimsoll(folder.path(), &arguments)
    };
    succeed(with_config(&["set", "app:d", "k", "v"]));
    let node = Holder::start(with_config(&["node"]));
    assert_eq!(succeed(with_config(&["get", "app:d", "k"])), "v\n");
    succeed(with_config(&["info", "app:d"]));
    // An older release has no socket, and another user may not use it.
    _ = fs::remove_file(folder.path().join("data/_sys/socket"));
    let time_rejection = || {
        let since = Instant::now();
        let ran = run(with_config(&["set", "app:d", "k", "w"]));
        let took = since.elapsed();
        assert_eq!(ran.0, 3, "{}", ran.2);
        for expected in
            ["data/_sys/raft", &format!("process {}", node.0.id()), "runs a node", "--cluster"]
        {
            assert!(ran.2.contains(expected), "{}", ran.2);
        }
        took
    };
    // A stalled process can be slow once. A command that waits for the lock always takes 5 seconds.
    assert!((0..2).any(|_| time_rejection() < Duration::from_secs(4)), "the command waits");
}

#[test]
fn data_is_found_under_another_host_name() {
    let folder = TempDir::new().unwrap();
    let config = "version: \"1.0\"\nnamespace: app\nentries:\n  - {name: d, kind: store.kv.raft, namespace: d}\n\
                  cluster: {enabled: true}\n";
    fs::write(folder.path().join("c.yaml"), config).unwrap();
    let on = |host: &str, arguments: &[&str]| {
        let arguments = [&arguments[..1], &["--config", "c.yaml"], &arguments[1..]].concat();
        let mut command = plimsoll(folder.path(), &arguments);
        command.env("HOME", folder.path()).env("HOSTNAME", host);
        command
    };
    succeed(on("box-1", &["set", "app:d", "k", "v"]));
    assert_eq!(succeed(on("box-2", &["get", "app:d", "k"])), "v\n");
}

#[test]
fn unnamed_node_leaves_the_data_of_a_named_one_alone() {
    let folder = TempDir::new().unwrap();
    for (file, name) in [("shop.yaml", ", name: shop"), ("plain.yaml", "")] {
        let config = format!(
            "version: \"1.0\"\nnamespace: app\n\
             entries: [{{name: d, kind: store.kv.raft, namespace: d}}]\ncluster: {{enabled: true{name}}}\n"
        );
        fs::write(folder.path().join(file), config).unwrap();
    }
    let with = |config: &str, arguments: &[&str]| {
        let arguments = [&arguments[..1], &["--config", config], &arguments[1..]].concat();
        let mut command = plimsoll(folder.path(), &arguments);
        command.env("HOME", folder.path());
        succeed(command)
    };
    with("shop.yaml", &["set", "app:d", "k", "shop"]);
    with("plain.yaml", &["set", "app:d", "k", "plain"]);
    assert_eq!(with("shop.yaml", &["get", "app:d", "k"]), "shop\n");
    assert_eq!(with("plain.yaml", &["get", "app:d", "k"]), "plain\n");
}

/// Covers a folder that its owner shares with others, and `root` using another user's folder.
#[cfg(target_os = "linux")]
#[test]
fn reading_and_writing_change_neither_owner_nor_mode() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

    let folder = TempDir::new().unwrap();
    succeed(plimsoll(folder.path(), &["set", "app:deployments", "k", "v"]));
    let files = || {
        let (mut files, mut folders) = (Vec::new(), vec![folder.path().join(".plimsoll")]);
        while let Some(next) = folders.pop() {
            for path in fs::read_dir(next).unwrap().map(|entry| entry.unwrap().path()) {
                if path.is_dir() { folders.push(path) } else { files.push(path) }
            }
        }
        files
    };
    let owner = if fs::metadata(folder.path()).unwrap().uid() == 0 { Some(65_534) } else { None };
    for path in files() {
        chown(&path, owner, owner).unwrap();
        fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).unwrap();
    }
    succeed(plimsoll(folder.path(), &["get", "app:deployments", "k"]));
    succeed(plimsoll(folder.path(), &["set", "app:deployments", "k", "w"]));
    for path in files() {
        let found = fs::metadata(&path).unwrap();
        assert_eq!(found.mode() & 0o777, 0o644, "{}", path.display());
        assert!(owner.is_none_or(|owner| found.uid() == owner), "{}", path.display());
    }
}

/// Runs as a user who may read the folder and not write to it.
#[cfg(target_os = "linux")]
#[test]
fn permission_to_read_is_enough_for_reading() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::os::unix::process::CommandExt;

    const NOBODY: u32 = 65_534;
    let folder = TempDir::new().unwrap();
    let program = folder.path().join("plimsoll");
    crate::executables::copy_executable(PLIMSOLL, &program);
    for store in STORES.into_iter().chain(["kv:notes"]) {
        succeed(plimsoll(folder.path(), &["put", store, "k", "v"]));
    }
    let is_root = fs::metadata(folder.path()).unwrap().uid() == 0;
    let set_mode = |write: u32| {
        let mut paths = vec![folder.path().to_owned()];
        while let Some(path) = paths.pop() {
            let is_folder = path.is_dir();
            let mode = if is_folder || path == program { 0o555 } else { 0o444 };
            fs::set_permissions(&path, PermissionsExt::from_mode(mode | write)).unwrap();
            if is_folder {
                paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            }
        }
    };
    set_mode(0);
    let reader = |arguments: &[&str]| {
        let mut command = command(&program, folder.path(), arguments);
        if is_root {
            command.gid(NOBODY).uid(NOBODY);
        }
        run(command)
    };
    let mut ran = Vec::new();
    for store in STORES.into_iter().chain(["kv:notes"]) {
        ran.push((store, reader(&["get", store, "k"]), reader(&["put", store, "k", "w"])));
    }
    set_mode(0o200);
    for (store, read, write) in ran {
        assert_eq!((read.0, read.1.as_str()), (0, "v\n"), "{store}: {}", read.2);
        assert_eq!(write.0, 3, "{store}: {}", write.2);
        assert!(write.2.contains("can't be written"), "{store}: {}", write.2);
        assert_eq!(succeed(plimsoll(folder.path(), &["get", store, "k"])), "v\n", "{store}");
    }
}
