//! Tests `update`, the calls on many keys, and stores without a configuration.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use plimsoll::json::payload;
use plimsoll::limits::VALUE_BYTES_MAX;
use plimsoll::protocol::Phase;
use plimsoll::store::MemoryStore;
use plimsoll::{
    Config, ErrorKind, MemoryOptions, Outcome, Plimsoll, StoreHandle, Ttl, UpdateOptions, blocking,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::helpers::kinds::{Fixture, Kind};
use crate::locks::{Fault, Faulty};
use crate::support::shapes::without_shape;

const SECOND: Duration = Duration::from_secs(1);

fn within(seconds: u32) -> UpdateOptions {
    UpdateOptions::default().timeout(seconds * SECOND)
}

#[tokio::test]
async fn concurrent_updates_take_one_log_entry_each() {
    let folder = tempfile::tempdir().unwrap();
    let engine =
        Plimsoll::open(Config::for_folder(folder.path().join("a/b")).unwrap()).await.unwrap();
    assert!(matches!(engine.status().await.unwrap().phase, Phase::Founding(_)));
    assert!(
        engine.backup(folder.path().join("empty")).await.is_err()
            && !folder.path().join("a").exists()
    );
    let mut calls = JoinSet::new();
    for _ in 0..100 {
        let jobs = engine.store("jobs").await.unwrap();
        let add = |old: Option<i64>| Ok(old.unwrap_or(0) + 1);
        calls.spawn(async move { jobs.update_as("n", within(100), add).await.unwrap() });
    }
    assert_eq!(calls.join_all().await, Vec::from_iter(1..=100));
    let Phase::Member(status) = engine.status().await.unwrap().phase else { panic!() };
    assert!((100..=110).contains(&status.raft.commit), "{}", status.raft.commit);
    assert!(!engine.store("other").await.unwrap().has("n").await.unwrap());
    assert_eq!(engine.store("app:jobs").await.unwrap_err().kind(), ErrorKind::Invalid);
}

#[tokio::test]
async fn writes_beyond_the_limit_of_a_session_wait() {
    for kind in [Kind::Raft, Kind::RaftClient] {
        let fixture = Fixture::open(kind, 0).await;
        let write = |store: StoreHandle| async move { store.set("k", 1, None).await };
        let results = JoinSet::from_iter(vec![fixture.acquire(); 1_200].into_iter().map(write))
            .join_all()
            .await;
        assert_eq!(results.into_iter().find_map(Result::err), None);
    }
}

#[tokio::test]
async fn update_keeps_the_deadline_unless_it_has_a_ttl() {
    for kind in [Kind::Memory, Kind::VersionedSqlite, Kind::RaftClient] {
        let fixture = Fixture::open(kind, 0).await;
        let (store, minute) = (fixture.acquire(), Ttl::from_ms(60_000).unwrap());
        let deadline =
            async |options| store.update("k", options, |_| Ok(1.into())).await.unwrap().expires_at;
        let first = deadline(within(9).initial_ttl(minute)).await.unwrap();
        assert_eq!(deadline(within(9)).await, Some(first), "{kind:?}");
        assert_eq!(deadline(within(9).initial_ttl(Ttl::from_ms(1).unwrap())).await, Some(first));
        assert_eq!(deadline(within(9).ttl(None)).await, None);
        assert_eq!(deadline(within(9).initial_ttl(minute)).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn update_never_repeats_a_write_that_the_store_cannot_resolve() {
    let (faulty, store) = Faulty::open();
    faulty.plan(Fault::AnswerLost);
    assert_eq!(
        store.increment("n", 1, within(9)).await.unwrap_err().outcome(),
        Some(Outcome::Unknown)
    );
    assert_eq!(store.get("n").await.unwrap(), Some(1.into()));
}

#[tokio::test(start_paused = true)]
async fn update_outlasts_an_outage_and_an_expiry_until_its_timeout() {
    let (faulty, store) = Faulty::open();
    store.set("n", 7, Ttl::from_ms(5_000).unwrap()).await.unwrap();
    faulty.is_down.store(true, SeqCst);
    let error = store.increment("n", 1, within(1)).await.unwrap_err();
    assert!(error.retryable() && error.message().contains("no leader"), "{error}");

    faulty.plan(Fault::RequestLate(5 * SECOND));
    let recover = async {
        sleep(SECOND).await;
        faulty.is_down.store(false, SeqCst);
    };
    assert_eq!(tokio::join!(store.increment("n", 1, within(9)), recover).0, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn update_that_hangs_blocks_its_key_only_until_its_timeout() {
    let ((_, store), start) = (Faulty::open(), Instant::now());
    let hanging = store.start_update("n", within(5)).await.unwrap();
    hanging.read().await.unwrap();
    assert_eq!(store.increment("n", 1, within(1)).await.unwrap_err().kind(), ErrorKind::Timeout);
    assert_eq!((store.increment("n", 1, within(9)).await, start.elapsed().as_secs()), (Ok(1), 5));
    let error = hanging.write(9.into()).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Timeout, Some(Outcome::None)));
}

#[test]
fn many_keys_pass_the_limits_of_transactions_and_pages() {
    let folder = tempfile::tempdir().unwrap();
    let engine = blocking::Plimsoll::open(Config::builtin(folder.path())).unwrap();
    let keys = Vec::from_iter((0..1_100).map(|number| format!("k{number:04}")));
    for id in ["app:cache", "app:records", "app:deployments", "app:sessions"] {
        let (store, large) = (engine.store(id).unwrap(), "x".repeat(VALUE_BYTES_MAX - 10));
        let more =
            [("a", "first"), ("a", "last"), ("a key beside a large value", &large), ("z", &large)];
        store.set_many(keys.iter().map(|it| (it.as_str(), it.as_str())).chain(more), None).unwrap();
        assert_eq!(store.get("a").unwrap(), Some("last".into()));
        assert!(
            store.items("k").map(|entry| entry.unwrap().key.to_string()).eq(keys.clone()),
            "{id}"
        );
        assert_eq!(store.delete_many(&keys[1..]), Ok(1_099));
        assert_eq!(store.get_many(&keys).unwrap().iter().flatten().count(), 1);
    }
    let push = |old: Option<Vec<u8>>| Ok([old.unwrap_or_default(), vec![1]].concat());
    let cache = engine.store("app:cache").unwrap();
    assert_eq!([(); 2].map(|()| cache.update_as("list", within(9), push).unwrap().len()), [1, 2]);
    assert_eq!(engine.backup(folder.path().join("saved")).unwrap(), ["app:cache"]);
}

#[tokio::test]
async fn failed_batches_say_how_much_is_written() {
    let store = StoreHandle::new(
        "small",
        MemoryStore::open(MemoryOptions { max_size: 200, ..Default::default() }),
    );
    let items = || (0..300).map(|number| (number.to_string(), 1));
    let error = store.set_many(items().chain([(String::new(), 1)]), None).await.unwrap_err();
    assert_eq!((error.detail("index"), store.has("0").await), (Some(&301.into()), Ok(false)));
    let error = store.set_many(items(), None).await.unwrap_err();
    assert_eq!(
        (error.detail("written"), error.outcome()),
        (Some(&128.into()), Some(Outcome::Unknown))
    );
}

/// Returns the document that an update of the key `k` makes of a stored one.
async fn updated(store: &StoreHandle, stored: &str, update: impl Future) -> plimsoll::Value {
    let value = document(stored);
    store.put("k", value, Default::default()).await.unwrap();
    update.await;
    store.get("k").await.unwrap().unwrap()
}

fn document(json: &str) -> plimsoll::Value {
    let json = json.replace("BYTES", "{'$plimsoll':'bytes','hex':'61'}").replace('\'', "\"");
    payload::decode(json.as_bytes()).unwrap()
}

#[tokio::test]
async fn update_keeps_what_its_function_cannot_see() {
    // The function returns the value of the second document, without its shape.
    let cases = [
        (
            "{'n':1,'a':[],'b':null,'c':[1,null,3,null],'d':BYTES}",
            "{'n':2,'a':[],'b':null,'c':[1,null,3,null],'d':BYTES}",
        ),
        ("{'$plimsoll':'table','i:1':1}", "{'$plimsoll':'table','i:1':1,'i:2':2}"),
        ("{'a':[1],'b':{},'c':null,'d':[]}", "{'a':[],'b':[1],'c':1,'d':{'x':1}}"),
        ("[1,null,3,null]", "[2,null,3,null]"),
        ("[1,null,3]", "[9]"),
        ("{'$plimsoll':'table','i:1':[],'i:3':3}", "[[],2,3]"),
        ("['x',BYTES,[]]", "[BYTES,[],'y']"),
        ("[{'id':1,'a':null},{'id':2,'b':null}]", "[{'id':2,'b':null},{'id':3}]"),
        ("[{'id':1,'a':null},{'id':2,'b':[]}]", "[{'id':2,'b':[],'n':1},{'id':1,'a':null,'n':1}]"),
        ("{'a':1,'b':null}", "{'other':1}"),
        ("[1.0]", "[1]"),
    ];
    for kind in [Kind::Memory, Kind::VersionedSqlite, Kind::RaftClient] {
        let fixture = Fixture::open(kind, 0).await;
        let store = fixture.acquire();
        for (stored, new) in cases {
            let update = store.update("k", within(9), |_| Ok(without_shape(&document(new))));
            assert_eq!(updated(&store, stored, update).await, document(new), "{kind:?}");
        }
    }
}

#[tokio::test]
async fn update_writes_the_shapes_that_its_function_returns() {
    let store = StoreHandle::new("app:jobs", MemoryStore::open(MemoryOptions::default()));
    for (stored, new) in [
        ("{'a':1,'b':{},'c':'a'}", "{'a':null,'b':[],'c':BYTES}"),
        ("[1,null]", "[1,null,2]"),
        ("[1]", "{'$plimsoll':'table','i:1':1}"),
        ("[{'n':1,'a':null}]", "[{'n':2,'a':null}]"),
        ("[{'n':1,'a':null}]", "[{'n':1,'a':null},{'n':2}]"),
        // Only their shapes tell these items apart.
        (
            "[{'n':1,'a':null},{'n':1,'b':null},{'n':1}]",
            "[{'n':1},{'n':1,'b':null},{'n':1,'a':null}]",
        ),
        ("['a',BYTES]", "[BYTES,'a']"),
    ] {
        let update = store.update("k", within(9), |old| {
            assert_eq!(old, Some(document(stored)));
            Ok(document(new))
        });
        assert_eq!(updated(&store, stored, update).await, document(new));
    }
}

#[cfg(feature = "serde")]
#[tokio::test]
async fn typed_update_keeps_what_its_type_cannot_hold() {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    #[serde(default)]
    struct Job {
        #[serde(alias = "tries")]
        n: u32,
        cost: Option<f64>,
        owner: Option<String>,
        tags: std::collections::BTreeSet<String>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        steps: Vec<Job>,
    }
    let store = StoreHandle::new("app:jobs", MemoryStore::open(MemoryOptions::default()));
    let check = async |stored, change: fn(&mut Job), expected| {
        let update = store.update_as("k", within(9), |job: Option<Job>| {
            let mut job = job.unwrap();
            change(&mut job);
            Ok(job)
        });
        assert_eq!(updated(&store, stored, update).await, document(expected));
    };
    let rest = "'cost':2,'owner':null,'tags':['b','a'],'steps':[],'x':[null,BYTES]";
    let [one, two] = [1, 2].map(|n| format!("{{'n':{n},{rest}}}"));
    check(one.as_str(), |it| it.n += 1, two.as_str()).await;
    check("{'owner':'a','x':1}", |it| it.owner = None, "{'x':1}").await;
    check(
        "{'steps':[{'n':1,'x':1},{'n':2,'x':2}]}",
        |it| _ = it.steps.remove(0),
        "{'steps':[{'n':2,'x':2}]}",
    )
    .await;
    check("{'tries':1,'tags':[],'x':1}", |it| it.n += 1, "{'n':2,'tags':[],'x':1}").await;
    check(
        "{'n':1,'tags':['b','a'],'x':1}",
        |it| _ = it.tags.remove("a"),
        "{'n':1,'tags':['b'],'x':1}",
    )
    .await;
}
