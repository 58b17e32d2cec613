//! Tests the shortcuts of everyday calls on a folder. `shortcuts.rs` runs them with the deliberate bugs.

use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use plimsoll::store::WatchQuery;
use plimsoll::{Config, ErrorKind, ListQuery, Plimsoll, StoreHandle, Ttl, UpdateOptions, blocking};
use tokio::time::sleep;

use crate::support::nodes::PATIENCE;

const RAFT: &str = "app:deployments";

async fn open(folder: &Path, id: &str) -> (Plimsoll, StoreHandle) {
    let engine = Plimsoll::open(Config::builtin(folder)).await.unwrap();
    let store = engine.store(id).await.unwrap();
    store.set("~", 0, None).await.unwrap();
    (engine, store)
}

#[derive(Default)]
struct WakeUps(AtomicUsize);

impl Wake for WakeUps {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

#[tokio::test]
pub(crate) async fn write_wakes_exactly_the_watches_of_its_prefixes() {
    let folder = tempfile::tempdir().unwrap();
    let (_engine, store) = open(folder.path(), "app:cache").await;
    let mut watches = Vec::new();
    for prefix in ["", "a", "aa", "ab", "ab", "aba", "abc", "abcd", "b"] {
        let query = WatchQuery { prefix: prefix.into(), after: None };
        watches.push((prefix, store.watch(&query).await.unwrap(), Arc::<WakeUps>::default()));
    }
    for key in ["abc", "abb", "a", "c", "abcde", "b"] {
        for (_, watch, wake_ups) in &mut watches {
            let waker = Waker::from(Arc::clone(wake_ups));
            assert!(pin!(watch.next(None)).poll(&mut Context::from_waker(&waker)).is_pending());
        }
        let version = store.put(key, 1, Default::default()).await.unwrap().version;
        for (prefix, watch, wake_ups) in &mut watches {
            assert_eq!(
                wake_ups.0.swap(0, SeqCst),
                usize::from(key.starts_with(*prefix)),
                "{prefix}, {key}"
            );
            if key.starts_with(*prefix) {
                assert_eq!(
                    watch.next(Some(Duration::ZERO)).await.unwrap().unwrap().revision,
                    version
                );
            }
            assert_eq!(watch.position(), Some(version));
        }
    }
}

#[tokio::test]
pub(crate) async fn keys_come_without_values_from_each_kind_of_store() {
    let folder = tempfile::tempdir().unwrap();
    for id in ["app:cache", "app:records", "app:sessions", RAFT] {
        let (own, other) = (open(folder.path(), id).await, open(folder.path(), id).await);
        for (engine, store) in [other, own] {
            store.set_many([("a", "text"), ("b", "text")], None).await.unwrap();
            let mut whole = store.list(&ListQuery::new().limit(2)).await.unwrap();
            assert_eq!(whole.items[1].value, "text".into());
            whole.items.iter_mut().for_each(|entry| entry.value = true.into());
            assert_eq!(
                store.list(&ListQuery::new().limit(2).without_values()).await.unwrap(),
                whole,
                "{id}"
            );
            engine.close().await;
        }
    }
}

#[tokio::test]
pub(crate) async fn counter_of_two_processes_costs_one_entry_for_each_step() {
    let folder = tempfile::tempdir().unwrap();
    let ((engine, own), (_other, remote)) =
        (open(folder.path(), RAFT).await, open(folder.path(), RAFT).await);
    let applied = async || match engine.status().await.unwrap().phase {
        plimsoll::protocol::Phase::Member(member) => member.raft.commit,
        other => panic!("{other:?}"),
    };
    let (before, options) = (applied().await, UpdateOptions::default());
    for round in 0..50 {
        let sums =
            tokio::try_join!(own.increment("n", 1, options), remote.increment("n", 1, options));
        assert_eq!(sums.map(|(a, b)| a + b), Ok(4 * round + 3));
    }
    assert_eq!(applied().await - before, 100);
    assert_eq!(
        remote.increment("n", i64::MAX, options).await.unwrap_err().kind(),
        ErrorKind::Invalid
    );

    // An update that is under way has the key to itself.
    let update = own.start_update("n", options).await.unwrap();
    update.read().await.unwrap();
    let reset = async {
        sleep(Duration::from_millis(20)).await;
        assert!(update.write(0.into()).await.unwrap().is_some());
    };
    assert_eq!(tokio::join!(own.increment("n", 1, options), reset).0, Ok(1));
}

#[tokio::test]
pub(crate) async fn expired_entries_do_not_make_a_store_full() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("plimsoll.yaml");
    let yaml = "{version: '1.0', namespace: app, entries: [{name: s, kind: store.kv.raft, namespace: s}], \
                cluster: {enabled: true, raft: {data_dir: data, quota: 100kB}}}";
    std::fs::write(&file, yaml).unwrap();
    let engine = Plimsoll::open(Config::load(&file, Default::default()).unwrap()).await.unwrap();
    let (store, value) = (engine.store("app:s").await.unwrap(), "x".repeat(60_000));
    for key in ["a", "b", "c", "d"] {
        store.set(key, value.as_str(), Ttl::from_ms(1).unwrap()).await.unwrap();
        sleep(Duration::from_millis(3)).await;
    }
    store.set("live", value.as_str(), None).await.unwrap();
    let error = store.set("more", value, None).await.unwrap_err();
    assert_eq!(error.detail("reason"), Some(&"full".into()));
}

#[test]
pub(crate) fn blocking_read_needs_no_second_thread_and_outlasts_a_late_node() {
    let folder = tempfile::tempdir().unwrap();
    let [node, worker] =
        [(); 2].map(|()| blocking::Plimsoll::open(Config::builtin(folder.path())).unwrap());
    let (written, read) = (node.store(RAFT).unwrap(), worker.store(RAFT).unwrap());
    let count_on = || {
        for number in 0..40 {
            written.set("k", number, None).unwrap();
            assert_eq!(read.get("k"), Ok(Some(number.into())));
        }
    };
    // Returns true if a read ends while the one thread of an engine stands still.
    let reads_without = |engine: &blocking::Plimsoll| {
        let (sender, events) = std::sync::mpsc::channel();
        let stand_still = async move {
            _ = sender.send(());
            std::thread::sleep(Duration::from_millis(300));
            _ = sender.send(());
        };
        engine.wait(async { drop(tokio::spawn(stand_still)) });
        events.recv_timeout(PATIENCE).unwrap();
        assert_eq!(read.get("absent"), Ok(None));
        events.try_recv().is_err()
    };
    // On a busy machine, the node may be late by itself.
    assert!((0..10).any(|_| {
        count_on();
        reads_without(&worker)
    }));
    assert!(!reads_without(&node));
    count_on();
    node.close();
    assert_eq!(read.get("k"), Ok(Some(39.into())));
}

#[cfg(unix)]
#[tokio::test]
pub(crate) async fn call_waits_for_a_node_that_has_much_to_load() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_owned();
    let start = move || {
        let node = blocking::Plimsoll::open(Config::builtin(&path)).unwrap();
        node.store(RAFT).unwrap().set("k", 1, None).unwrap();
        std::fs::File::create(path.join(".plimsoll/_sys/raft/sparse"))
            .unwrap()
            .set_len(300 << 20)
            .unwrap();
        // A node that loads has its socket, and answers nobody.
        node.wait(async {
            drop(tokio::spawn(async { std::thread::sleep(Duration::from_secs(6)) }))
        });
        node
    };
    let _node = tokio::task::spawn_blocking(start).await.unwrap();
    let engine = Plimsoll::open(Config::builtin(folder.path())).await.unwrap();
    let store = engine.store(RAFT).await.unwrap();
    assert_eq!(
        tokio::join!(store.get("k"), store.set("new", 1, None)),
        (Ok(Some(1.into())), Ok(()))
    );
}
