//! Tests several engines with one configuration: one runs the node, and the others take over.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use plimsoll::Config;
use plimsoll::blocking::{Plimsoll, Store};
use plimsoll::config::LoadOptions;
use plimsoll::entry::{Condition, PutOptions};
use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::storage_fs::is_locked;
use plimsoll::store::{LockOptions, WatchQuery};
use plimsoll::value::Value;
use tempfile::TempDir;

use crate::support::processes::Processes;
use crate::support::program::plimsoll;
use crate::support::wait::wait_until;

const CONFIG: &str = r#"
version: "1.0"
namespace: app
cluster: {enabled: true, name: local, raft: {data_dir: data}}
entries:
  - {name: cache, kind: store.memory}
  - {name: jobs, kind: store.kv.raft, namespace: jobs}
  - {name: sessions, kind: store.kv.crdt, namespace: sessions, durable: true}
"#;

/// Folder with a configuration. Its path is too long for the address of a socket.
struct Site {
    _root: TempDir,
    folder: PathBuf,
}

impl Site {
    fn new() -> Self {
        let root = TempDir::new().unwrap();
        let folder = root.path().join("x".repeat(if cfg!(target_os = "linux") { 120 } else { 1 }));
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("c.yaml"), CONFIG).unwrap();
        Self { _root: root, folder }
    }

    fn open(&self) -> Plimsoll {
        open(&self.folder.join("c.yaml"))
    }

    /// Starts a process that has written to a store, and stays.
    fn worker(&self) -> Process {
        let script = "assert(require('store').get('app:jobs'):set('worker', 1)) print('up') io.stdout:flush() require('time').sleep(600)";
        fs::write(self.folder.join("worker.lua"), script).unwrap();
        self.start(&["run", "--config", "c.yaml", "worker.lua"])
    }

    fn start(&self, arguments: &[&str]) -> Process {
        let mut command = plimsoll(&self.folder, arguments);
        command.stdout(Stdio::piped());
        command.stderr(fs::File::create(self.folder.join("log")).unwrap());
        let mut process = Process(command.spawn().unwrap());
        let mut line = String::new();
        BufReader::new(process.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "{}", fs::read_to_string(self.folder.join("log")).unwrap());
        process
    }

    fn raft_folder(&self) -> PathBuf {
        self.folder.join("data/_sys/raft")
    }

    fn is_held_by(&self, process: u32) -> bool {
        let line = fs::read_to_string(self.raft_folder().join("lock")).unwrap();
        is_locked(&self.raft_folder())
            && line.split([' ', ',', '\n']).nth(1) == Some(&process.to_string())
    }
}

/// Process that is killed when this value is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

fn open(file: &Path) -> Plimsoll {
    Plimsoll::open(Config::load(file, LoadOptions::default()).unwrap()).unwrap()
}

fn count(store: &Store) -> i64 {
    match store.get("n").unwrap() {
        Some(Value::Integer(count)) => count,
        other => panic!("{other:?}"),
    }
}

/// Adds 1 by compare-and-set. Only a conflict may fail it.
fn increment(store: &Store) {
    loop {
        let entry = store.entry("n").unwrap().unwrap();
        let Value::Integer(count) = entry.value else { panic!("{entry:?}") };
        let options = PutOptions { condition: Condition::Version(entry.version), ttl: None };
        match store.put("n", count + 1, options) {
            Ok(_) => return,
            Err(error) => assert_eq!(error.kind(), ErrorKind::Conflict, "{error}"),
        }
    }
}

#[test]
fn counter_stays_exact_when_the_process_of_the_node_is_killed() {
    let site = Site::new();
    let worker = site.worker();
    let engines = [site.open(), site.open(), site.open()];
    let stores = engines.each_ref().map(|engine| engine.store("app:jobs").unwrap());
    stores[0].set("n", 0, None).unwrap();
    let lock = stores[1].lock("nightly", LockOptions::default()).unwrap();
    let watch = stores[2].watch(&WatchQuery { prefix: "n".into(), after: None }).unwrap();
    assert!(site.is_held_by(worker.0.id()));

    thread::scope(|scope| {
        for store in &stores {
            scope.spawn(|| (0..40).for_each(|_| increment(store)));
        }
        wait_until("some steps", || count(&stores[0]) >= 20);
        drop(worker);
    });
    assert_eq!(count(&stores[0]), 120);
    assert!(site.is_held_by(std::process::id()));
    let events = watch.flat_map(|change| change.unwrap().events);
    let counts =
        events.filter(|event| event.key.as_str() == "n").map(|event| event.entry.unwrap().value);
    assert_eq!(
        counts.take(120).collect::<Vec<_>>(),
        (1..=120).map(Value::Integer).collect::<Vec<_>>()
    );
    lock.release().unwrap();
}

#[test]
fn engines_that_start_together_share_the_node_and_no_memory_store() {
    let site = Site::new();
    let engines = [(); 4].map(|()| site.open());
    thread::scope(|scope| {
        for (index, engine) in engines.iter().enumerate() {
            scope.spawn(move || {
                for store in ["app:jobs", "app:sessions", "app:cache"] {
                    engine.store(store).unwrap().set(&index.to_string(), 1, None).unwrap();
                }
            });
        }
    });
    for engine in &engines {
        let keys = |id| engine.store(id).unwrap().list(&Default::default()).unwrap().items.len();
        assert_eq!(["app:jobs", "app:sessions", "app:cache"].map(keys), [4, 4, 1]);
    }
    let socket = site.folder.join("data/_sys/socket");
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);

    engines.iter().for_each(Plimsoll::close);
    assert!(!socket.exists());
    wait_until("the folder is free", || !is_locked(&site.raft_folder()));
}

#[test]
fn crdt_writes_do_not_fail_while_engines_close_in_turn() {
    let site = Site::new();
    let engines = [(); 5].map(|()| site.open());
    for engine in &engines {
        engine.store("app:sessions").unwrap().set("first", 1, None).unwrap();
    }
    let (last, others) = engines.split_last().unwrap();
    let store = last.store("app:sessions").unwrap();
    thread::scope(|scope| {
        let closing = scope.spawn(|| {
            for engine in others {
                thread::sleep(Duration::from_millis(200));
                engine.close();
            }
        });
        let closing = std::sync::Arc::new(closing);
        for key in ["a", "b", "c", "d"] {
            let (closing, store) = (closing.clone(), &store);
            scope.spawn(move || {
                for round in (0..).take_while(|_| !closing.is_finished()) {
                    store.set(key, round, None).unwrap();
                    assert_eq!(store.get(key).unwrap(), Some(Value::Integer(round)));
                }
            });
        }
    });
}

#[test]
fn locks_end_with_their_folder() {
    let site = Site::new();
    let engines = [site.open(), site.open()];
    let options = || LockOptions::default().ttl(Duration::from_secs(600));
    let lock = |engine: &Plimsoll, key| engine.store("app:jobs").unwrap().lock(key, options());
    let locks = [lock(&engines[0], "a").unwrap(), lock(&engines[1], "b").unwrap()];
    // The watches of the locks start in the background.
    thread::sleep(Duration::from_secs(1));
    fs::rename(site.folder.join("data"), site.folder.join("away")).unwrap();
    wait_until("the locks end", || locks.iter().all(|lock| !lock.is_held()));
    assert_eq!(lock(&engines[0], "c").unwrap_err().detail("reason"), Some(&"folder_lost".into()));
}

#[test]
fn engine_leaves_the_folder_to_a_node_that_restarts() {
    let site = Site::new();
    let node = site.start(&["node", "--config", "c.yaml"]);
    let engine = site.open();
    let jobs = engine.store("app:jobs").unwrap();
    jobs.set("n", 1, None).unwrap();

    drop(node);
    let error = jobs.get("n").unwrap_err();
    assert_eq!((error.outcome(), error.retryable()), (Some(Outcome::None), true), "{error}");
    assert!(!is_locked(&site.raft_folder()));

    let _node = site.start(&["node", "--config", "c.yaml"]);
    increment(&jobs);
    assert_eq!(count(&jobs), 2);
}

#[test]
fn engine_that_opens_while_the_node_is_down_gives_the_folder_back() {
    let site = Site::new();
    drop(site.start(&["node", "--config", "c.yaml"]));
    let engine = site.open();
    let jobs = engine.store("app:jobs").unwrap();
    jobs.set("n", 1, None).unwrap();
    assert!(site.is_held_by(std::process::id()));

    let node = site.start(&["node", "--config", "c.yaml"]);
    increment(&jobs);
    assert_eq!(count(&jobs), 2);
    assert!(site.is_held_by(node.0.id()));
}

#[test]
fn program_gets_the_node_that_its_store_has_borrowed() {
    let site = Site::new();
    drop(site.start(&["node", "--config", "c.yaml"]));
    let engine = site.open();
    let jobs = engine.store("app:jobs").unwrap();
    jobs.set("n", 1, None).unwrap();
    for _ in 0..2 {
        assert!(engine.wait(engine.engine().node()).unwrap().node().is_some());
    }
    increment(&jobs);
    engine.close();
    wait_until("the folder is free", || !is_locked(&site.raft_folder()));
}

#[test]
fn member_of_a_cluster_lives_on_in_another_engine() {
    let mut processes = Processes::made();
    processes.run(1);
    processes.run(2);
    let file = processes.folder.path().join("c/n1/plimsoll.yaml");
    let (first, second) = (open(&file), open(&file));
    let stores = [&first, &second].map(|engine| engine.store("app:deployments").unwrap());
    wait_until("a leader", || stores[1].set("n", 1, None).is_ok());

    // The cluster now has a majority only if the second engine takes over.
    processes.kill(2);
    first.close();
    wait_until("a majority", || stores[1].get("n").is_ok());
    assert_eq!(count(&stores[1]), 1);
}

#[test]
fn engines_without_their_folder_answer_nothing_and_leave_the_next_node_alone() {
    let site = Site::new();
    let engines = [site.open(), site.open()];
    let stores = engines.each_ref().map(|engine| engine.store("app:jobs").unwrap());
    stores.iter().for_each(|store| store.set("n", 1, None).unwrap());
    let mut watch = stores[1].watch(&WatchQuery { prefix: "n".into(), after: None }).unwrap();
    fs::rename(site.folder.join("data"), site.folder.join("away")).unwrap();
    // This is how a copy begins.
    fs::create_dir_all(site.raft_folder()).unwrap();
    for store in &stores {
        wait_until("reads fail", || store.get("n").is_err_and(|it| it.message().contains("moved")));
        assert_eq!(store.set("n", 2, None).unwrap_err().outcome(), Some(Outcome::None));
    }
    assert!(Iterator::next(&mut watch).unwrap().unwrap_err().message().contains("moved"));
    wait_until("the node stops", || !is_locked(&site.folder.join("away/_sys/raft")));
    assert_eq!(fs::read_dir(site.raft_folder()).unwrap().count(), 0);

    let _worker = site.worker();
    engines[0].close();
    wait_until("the client finds the new node", || stores[1].has("worker") == Ok(true));
}

#[test]
fn idle_node_exits_when_its_folder_is_moved_away() {
    let site = Site::new();
    let mut node = site.start(&["node", "--config", "c.yaml"]);
    site.open().store("app:sessions").unwrap().set("n", 1, None).unwrap();
    fs::rename(site.folder.join("data"), site.folder.join("away")).unwrap();
    wait_until("the node exits", || node.0.try_wait().unwrap().is_some());
    assert!(fs::read_to_string(site.folder.join("log")).unwrap().contains("moved or replaced"));
}

#[test]
fn node_restores_its_lock_file_for_older_releases() {
    let site = Site::new();
    let worker = site.worker();
    let client = site.open();
    let jobs = client.store("app:jobs").unwrap();
    jobs.set("n", 0, None).unwrap();
    let file = site.raft_folder().join("lock");
    fs::remove_file(site.folder.join("data/_sys/socket")).unwrap();
    fs::remove_file(&file).unwrap();
    wait_until("the file is back", || file.exists() && site.is_held_by(worker.0.id()));
    assert!(fs::File::open(&file).unwrap().try_lock().is_err());
    increment(&jobs);
    assert!(site.is_held_by(worker.0.id()));
}

#[test]
fn reader_notices_a_new_folder_whose_log_ends_alike() {
    let site = Site::new();
    let reader = site.open();
    for round in 0..3 {
        _ = fs::remove_dir_all(site.folder.join("data"));
        let writer = site.open();
        writer.store("app:jobs").unwrap().set("n", round, None).unwrap();
        writer.close();
        assert_eq!(count(&reader.store("app:jobs").unwrap()), round);
    }
}

#[test]
fn failed_node_names_the_cause_and_comes_back_with_its_watches_and_locks() {
    let site = Site::new();
    let engines = [site.open(), site.open()];
    let stores = engines.each_ref().map(|engine| engine.store("app:jobs").unwrap());
    stores.iter().for_each(|store| store.set("n", 1, None).unwrap());
    let lock = stores[0].lock("job", LockOptions::default()).unwrap();
    let query = WatchQuery { prefix: "n".into(), after: None };
    let watches = stores.each_ref().map(|store| store.watch(&query).unwrap());

    // Another lock file stops the node, and a start fails while it can't save its identity.
    let (obstacle, other) =
        (site.folder.join("data/_sys/raft/identity.new"), site.folder.join("x"));
    fs::create_dir(&obstacle).unwrap();
    fs::write(&other, "").unwrap();
    fs::rename(other, site.raft_folder().join("lock")).unwrap();
    for store in &stores {
        wait_until("the cause", || {
            store.set("k", 1, None).is_err_and(|it| it.message().contains("identity.new"))
        });
    }

    fs::remove_dir(obstacle).unwrap();
    for store in &stores {
        wait_until("the node is back", || store.set("k", 1, None).is_ok());
        increment(store);
    }
    for watch in watches {
        let values =
            watch.take(2).map(|change| change.unwrap().events.remove(0).entry.unwrap().value);
        assert_eq!(values.collect::<Vec<_>>(), [2, 3].map(Value::Integer));
    }
    lock.release().unwrap();
}

#[test]
fn reader_takes_nothing_over_and_its_quiet_watch_follows_the_node() {
    let site = Site::new();
    let (worker, reader, writer) = (site.worker(), site.open(), site.open());
    let store = reader.store("app:jobs").unwrap();
    let watch = store.watch(&WatchQuery { prefix: "n".into(), after: None }).unwrap();
    drop(worker);
    assert!(store.has("worker").unwrap());
    assert!(!is_locked(&site.raft_folder()));

    let jobs = writer.store("app:jobs").unwrap();
    jobs.set("n", 1, None).unwrap();
    assert_eq!(count(&store), 1);
    (0..20).for_each(|_| jobs.set("busy", "x".repeat(1_000_000), None).unwrap());
    writer.close();
    store.set("n", 2, None).unwrap();
    let values = watch.take(2).map(|change| change.unwrap().events.remove(0).entry.unwrap().value);
    assert_eq!(values.collect::<Vec<_>>(), [1, 2].map(Value::Integer));
}

#[test]
fn error_names_the_paused_process_that_has_the_folder() {
    let site = Site::new();
    let worker = site.worker();
    let pause = format!("kill -STOP {}", worker.0.id());
    assert!(
        crate::support::program::command("sh", &site.folder, &["-c", &pause])
            .status()
            .unwrap()
            .success()
    );
    let error = site.open().store("app:jobs").unwrap().get("worker").unwrap_err();
    assert!(error.message().contains(&format!("process {}", worker.0.id())), "{error}");
}

#[test]
fn socket_has_the_owner_and_the_mode_of_the_data() {
    use std::os::unix::fs::{MetadataExt as _, chown};

    let site = Site::new();
    drop(site.worker());
    let lock = site.raft_folder().join("lock");
    fs::set_permissions(&lock, fs::Permissions::from_mode(0o660)).unwrap();
    // Only root can give a file away.
    _ = chown(&lock, Some(65_534), Some(65_534));
    let _worker = site.worker();
    let access =
        |path| fs::metadata(path).map(|it| (it.uid(), it.gid(), it.mode() & 0o777)).unwrap();
    assert_eq!(access(site.folder.join("data/_sys/socket")), access(lock));
}

#[test]
fn first_server_gets_the_folder_from_a_program_without_a_failed_call() {
    let site = Site::new();
    let engine = site.open();
    let jobs = engine.store("app:jobs").unwrap();
    jobs.set("n", 0, None).unwrap();
    thread::scope(|scope| {
        let starting = scope.spawn(|| site.start(&["node", "--config", "c.yaml"]));
        let steps =
            (0..).take_while(|_| !starting.is_finished()).inspect(|_| increment(&jobs)).count();
        let node = starting.join().unwrap();
        assert!(site.is_held_by(node.0.id()));
        assert_eq!(count(&jobs), steps as i64);
    });
}

#[test]
fn watch_runs_the_node_only_for_its_own_keys_and_stays_a_reader() {
    let site = Site::new();
    let write = |key, ttl_ms| {
        let (engine, ttl) = (site.open(), plimsoll::entry::Ttl::from_ms(ttl_ms).unwrap());
        engine.store("app:jobs").unwrap().set(key, 1, ttl).unwrap();
        engine.close();
    };
    write("other", 500);
    let identity = || fs::read(site.raft_folder().join("identity")).unwrap();
    let (reader, before) = (site.open(), identity());
    let store = reader.store("app:jobs").unwrap();
    let watch = store.watch(&WatchQuery { prefix: "n".into(), after: None }).unwrap();
    thread::sleep(Duration::from_millis(1_500));
    assert_eq!(identity(), before, "each start is counted");

    write("n", 500);
    let has_entries = watch.take(2).map(|change| change.unwrap().events[0].entry.is_some());
    assert_eq!(has_entries.collect::<Vec<_>>(), [true, false]);
    wait_until("the folder is free", || !is_locked(&site.raft_folder()));
    fs::remove_dir_all(site.folder.join("data")).unwrap();
    thread::sleep(Duration::from_millis(200));
    assert_eq!(store.has("n"), Ok(false));
}

#[tokio::test]
async fn dropped_engine_frees_its_folder_beside_an_unread_watch() {
    let site = Site::new();
    let config = Config::load(site.folder.join("c.yaml"), LoadOptions::default()).unwrap();
    let engine = plimsoll::Plimsoll::open(config).await.unwrap();
    let jobs = engine.store("app:jobs").await.unwrap();
    jobs.set("first", 1, None).await.unwrap();
    let _watch = jobs.watch(&WatchQuery::default()).await.unwrap();
    // A watch with a full backlog no longer looks at its node.
    for _ in 0..10 {
        jobs.set("large", "x".repeat(100_000), None).await.unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let folder = site.raft_folder();
    assert!(is_locked(&folder));
    drop(engine);
    let wait = move || wait_until("the folder is free", || !is_locked(&folder));
    tokio::task::spawn_blocking(wait).await.unwrap();
}
