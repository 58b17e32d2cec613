//! Tests `StoreHandle::lock`: on real stores, and in virtual time on a store whose calls fail.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use plimsoll::clock::{Clock, UnixMillis};
use plimsoll::config::{Config, LoadOptions};
use plimsoll::entry::{Entry, Key, ListQuery, Page, PutOptions, Read, ReadPurpose, Version};
use plimsoll::error::{Error, ErrorKind, Outcome, Result};
use plimsoll::limits::{LOCK_RELEASE_MS_MAX, LOCK_TTL_MS_MIN};
use plimsoll::policy::Rights;
use plimsoll::store::{
    ChangeSource, Info, LockOptions, MemoryOptions, MemoryStore, NextChange, RawWallClock, Store,
    StoreHandle, Watch, WatchQuery,
};
use plimsoll::value::Value;
use plimsoll::{Plimsoll, blocking};
use tokio::time::{Instant, sleep, timeout};

use crate::helpers::kinds::{Fixture, Kind};

const TTL: Duration = Duration::from_secs(30);
/// Far less than the TTL, and than the time after which a waiting lock reads its key unasked.
const PROMPTLY: Duration = Duration::from_secs(5);

fn options() -> LockOptions {
    LockOptions::default().ttl(TTL)
}

fn one_attempt() -> LockOptions {
    options().wait(Duration::ZERO)
}

fn reason(error: &Error) -> &str {
    error.detail("reason").and_then(Value::as_str).unwrap()
}

#[tokio::test]
async fn lock_passes_to_the_waiter_with_a_greater_token_and_reports_a_removal() {
    for kind in [Kind::Memory, Kind::Raft, Kind::RaftClient] {
        let fixture = Fixture::open(kind, 0).await;
        let jobs = fixture.acquire();
        let first = jobs.lock("k", options()).await.unwrap();
        let busy = jobs.lock("k", one_attempt()).await.unwrap_err();
        assert_eq!((busy.kind(), busy.outcome()), (ErrorKind::AlreadyExists, Some(Outcome::None)));
        jobs.lock("k2", one_attempt()).await.unwrap().release().await.unwrap();

        let release = async {
            sleep(Duration::from_millis(200)).await;
            assert!(first.is_held());
            first.release().await.unwrap();
        };
        let (second, ()) = tokio::join!(timeout(PROMPTLY, jobs.lock("k", options())), release);
        let second = second.unwrap().unwrap();
        assert!(second.token() > first.token() && !first.is_held(), "{kind:?}");
        assert_eq!(reason(&first.lost().await), "released");
        first.release().await.unwrap();
        assert!(second.is_held());

        jobs.delete("k", None).await.unwrap();
        assert_eq!(reason(&timeout(PROMPTLY, second.lost()).await.unwrap()), "removed");

        let third = jobs.lock("k", options()).await.unwrap();
        jobs.set("k", "other", None).await.unwrap();
        assert_eq!(reason(&timeout(PROMPTLY, third.lost()).await.unwrap()), "removed");
        assert_eq!(third.release().await.unwrap_err().kind(), ErrorKind::Conflict);
        assert_eq!(jobs.get("k").await.unwrap(), Some("other".into()), "{kind:?}");
    }
}

#[tokio::test]
async fn lock_rejects_other_stores_and_bad_arguments() {
    for kind in [Kind::Sqlite, Kind::Crdt] {
        let error = Fixture::open(kind, 0).await.acquire().lock("k", options()).await.unwrap_err();
        assert!(error.message().contains("has no locks; use store.kv.raft"), "{error}");
    }
    let (_, jobs) = Faulty::open();
    let shortest = Duration::from_millis(LOCK_TTL_MS_MIN);
    let too_short = shortest - Duration::from_millis(1);
    for (key, ttl) in [("", TTL), ("k", Duration::ZERO), ("k", too_short), ("k", Duration::MAX)] {
        let error = jobs.lock(key, options().ttl(ttl)).await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Invalid, Some(Outcome::None)));
    }
    drop(jobs.lock("k", options().ttl(shortest)).await.unwrap());
}

fn config(folder: &std::path::Path, rest: &str) -> Config {
    let text = format!("version: '1.0'\nnamespace: app\n{rest}");
    Config::parse(&text, folder, "app.yaml", LoadOptions::default()).unwrap()
}

#[tokio::test]
async fn lock_needs_the_permission_to_release_it() {
    let entries = "entries:
  - {name: jobs, kind: store.memory}
  - name: p
    kind: security.policy
    policy: {effect: allow, actions: [store.get, store.key.get, store.key.set], resources: '*'}";
    let engine = Plimsoll::open(config(".".as_ref(), entries)).await.unwrap();
    let jobs = engine.store("app:jobs").await.unwrap();
    assert_eq!(jobs.lock("k", options()).await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    assert_eq!(jobs.get("k").await.unwrap(), None);
}

const RAFT_CONFIG: &str =
    "cluster: {enabled: true, name: n, raft: {data_dir: data, clock_bound: 1h}}
entries: [{name: jobs, kind: store.kv.raft, namespace: jobs}]";

#[tokio::test]
async fn entry_outlives_the_ttl_by_the_clock_bound() {
    let folder = tempfile::tempdir().unwrap();
    let engine = Plimsoll::open(config(folder.path(), RAFT_CONFIG)).await.unwrap();
    let jobs = engine.store("app:jobs").await.unwrap();
    let hour = Duration::from_hours(1);
    for (options, margin) in [(options(), hour), (options().clock_bound(2 * hour), 2 * hour)] {
        let before = RawWallClock.now();
        let lock = jobs.lock("k", options).await.unwrap();
        let deadline = jobs.entry("k").await.unwrap().unwrap().expires_at.unwrap();
        let life = Duration::from_millis(deadline.0 - before.0);
        assert!(life > TTL + margin && life < 3 * TTL + margin, "{life:?}");
        lock.release().await.unwrap();
    }
    engine.close().await;
}

#[tokio::test]
async fn closing_engine_completes_releases_and_ends_the_other_locks() {
    let folder = tempfile::tempdir().unwrap();
    let engine = Plimsoll::open(config(folder.path(), RAFT_CONFIG)).await.unwrap();
    let jobs = engine.store("app:jobs").await.unwrap();
    let held = jobs.lock("held", options()).await.unwrap();
    drop(jobs.lock("dropped", options()).await.unwrap());
    let (waiting, ()) = tokio::join!(biased; jobs.lock("held", options()), engine.close());
    assert_eq!(reason(&waiting.unwrap_err()), "closed");
    assert_eq!(reason(&held.lost().await), "closed");
    assert!(!held.is_held() && held.release().await.is_err());

    let engine = Plimsoll::open(config(folder.path(), RAFT_CONFIG)).await.unwrap();
    let jobs = engine.store("app:jobs").await.unwrap();
    assert!(jobs.has("held").await.unwrap() && !jobs.has("dropped").await.unwrap());
}

#[test]
fn blocking_lock_renews_itself_and_is_released_before_its_engine_ends() {
    let folder = tempfile::tempdir().unwrap();
    let open = || blocking::Plimsoll::open(config(folder.path(), RAFT_CONFIG)).unwrap();
    let engine = open();
    let jobs = engine.store("app:jobs").unwrap();
    let lock = jobs.lock("k", options().ttl(PROMPTLY)).unwrap();
    assert_eq!(lock.lost(Some(PROMPTLY)), None);
    assert!(lock.is_held() && lock.token() > 0);
    drop((lock, jobs, engine));
    assert!(!open().store("app:jobs").unwrap().has("k").unwrap());
}

/// What happens to one write of a [`Faulty`] store.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The write has no effect, and its outcome is unknown.
    RequestLost,
    /// The write takes effect, and its outcome is unknown.
    AnswerLost,
    /// The write takes effect after this time.
    RequestLate(Duration),
    /// The write takes effect at once, and the answer arrives after this time.
    AnswerLate(Duration),
}

/// Memory store in tokio's time, whose calls fail on request. It can't resolve writes.
pub struct Faulty {
    store: Arc<MemoryStore>,
    /// Faults of the next writes.
    faults: Mutex<VecDeque<Fault>>,
    pub is_down: AtomicBool,
    /// Number of the next watches that end with an error instead of their first change.
    broken_watches: AtomicUsize,
    calls: AtomicUsize,
}

struct TokioClock(Instant, UnixMillis);

impl Clock for TokioClock {
    fn now(&self) -> UnixMillis {
        self.1.after(self.0.elapsed().as_millis().try_into().unwrap())
    }
}

impl Faulty {
    pub fn open() -> (Arc<Self>, StoreHandle) {
        let clock = Arc::new(TokioClock(Instant::now(), RawWallClock.now()));
        let options = MemoryOptions { cleanup_interval: None, ..MemoryOptions::default() };
        let faulty = Arc::new(Self {
            store: MemoryStore::with_clock(options, 1, clock),
            faults: Mutex::default(),
            is_down: false.into(),
            broken_watches: 0.into(),
            calls: 0.into(),
        });
        (faulty.clone(), StoreHandle::new("app:jobs", faulty))
    }

    /// Returns a handle without faults.
    pub fn healthy(&self) -> StoreHandle {
        StoreHandle::new("app:jobs", self.store.clone())
    }

    pub fn plan(&self, fault: Fault) {
        self.faults.lock().unwrap().push_back(fault);
    }

    fn check_up(&self) -> Result<()> {
        self.calls.fetch_add(1, SeqCst);
        if self.is_down.load(SeqCst) { Err(Error::unavailable("no leader")) } else { Ok(()) }
    }

    async fn write<T>(&self, write: impl Future<Output = Result<T>>) -> Result<T> {
        self.check_up()?;
        let error = Error::timeout("no answer").with_detail("reason", "stopping");
        let unknown = Err(error.with_outcome(Outcome::Unknown));
        let fault = self.faults.lock().unwrap().pop_front();
        match fault {
            None => write.await,
            Some(Fault::RequestLost) => unknown,
            Some(Fault::AnswerLost) => write.await.and(unknown),
            Some(Fault::RequestLate(delay)) => {
                sleep(delay).await;
                write.await
            }
            Some(Fault::AnswerLate(delay)) => tokio::join!(write, sleep(delay)).0,
        }
    }
}

#[async_trait]
impl Store for Faulty {
    fn info(&self) -> Info {
        self.store.info()
    }

    async fn read(&self, key: &Key, purpose: ReadPurpose) -> Result<Read<Option<Entry>>> {
        self.check_up()?;
        self.store.read(key, purpose).await
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        self.write(self.store.put(key, value, options)).await
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        self.write(self.store.delete(key, if_version)).await
    }

    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        self.store.read_page(query, rights).await
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        self.check_up()?;
        let watch = self.store.watch(query, rights).await?;
        let is_broken =
            self.broken_watches.try_update(SeqCst, SeqCst, |n| n.checked_sub(1)).is_ok();
        Ok(if is_broken { Watch::new(Compacted(watch)) } else { watch })
    }
}

struct Compacted(Watch);

impl ChangeSource for Compacted {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async {
            self.0.next(None).await?;
            Err(Error::invalid("the change is gone").with_detail("reason", "compacted"))
        })
    }
}

#[tokio::test(start_paused = true)]
async fn lock_keeps_its_token_through_renewals_and_the_release_of_its_handle() {
    let (store, jobs) = Faulty::open();
    let lock = jobs.lock("k", options()).await.unwrap();
    let first = jobs.entry("k").await.unwrap().unwrap().version;
    assert_eq!(first, Version::Numbered { epoch: 1, revision: lock.token() });
    jobs.release();
    assert!(timeout(10 * TTL, lock.lost()).await.is_err());
    assert_ne!(store.healthy().entry("k").await.unwrap().unwrap().version, first);

    drop(lock);
    sleep(PROMPTLY).await;
    assert!(!store.healthy().has("k").await.unwrap());
    assert_eq!(Arc::strong_count(&store), 2, "the task has ended");
}

#[tokio::test(start_paused = true)]
async fn lock_ends_one_ttl_after_its_last_confirmed_write_was_sent() {
    let (store, jobs) = Faulty::open();
    store.plan(Fault::AnswerLate(TTL / 4));
    store.plan(Fault::AnswerLate(TTL));
    let sent = Instant::now();
    let lock = jobs.lock("k", options()).await.unwrap();
    assert_eq!(reason(&lock.lost().await), "expired");
    assert_eq!(sent.elapsed().as_secs(), TTL.as_secs());

    // The late answer revives nothing, and the entry stays until the holder lets go.
    sleep(TTL / 3 + Duration::from_secs(1)).await;
    assert!(!lock.is_held() && jobs.has("k").await.unwrap());
    assert_eq!(reason(&lock.release().await.unwrap_err()), "expired");
    assert!(!jobs.has("k").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn late_acquisition_is_renewed_before_it_is_returned() {
    let (store, jobs) = Faulty::open();
    store.plan(Fault::AnswerLate(TTL));
    assert!(jobs.lock("k", one_attempt()).await.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn unknown_outcomes_are_found_out_in_every_step() {
    for fault in [Fault::RequestLost, Fault::AnswerLost] {
        let (store, jobs) = Faulty::open();
        store.plan(fault);
        let lock = timeout(PROMPTLY, jobs.lock("k", options())).await.unwrap().unwrap();
        store.plan(fault);
        assert!(timeout(2 * TTL, lock.lost()).await.is_err(), "{fault:?}");
        store.plan(fault);
        lock.release().await.unwrap();
        assert!(!jobs.has("k").await.unwrap(), "{fault:?}");
        assert!(store.faults.lock().unwrap().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn write_in_flight_is_removed_after_the_caller_has_given_up() {
    let (store, jobs) = Faulty::open();
    let mut watch = jobs.watch(&WatchQuery::default()).await.unwrap();
    store.plan(Fault::RequestLate(PROMPTLY));
    assert!(timeout(PROMPTLY / 2, jobs.lock("k", options())).await.is_err());
    store.plan(Fault::AnswerLost);
    let error = jobs.lock("other", one_attempt()).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Timeout, Some(Outcome::Unknown)));
    assert_eq!(reason(&error), "stopping");

    for expected in ["put other", "delete other", "put k", "delete k"] {
        let event = watch.next(Some(PROMPTLY)).await.unwrap().unwrap().events.remove(0);
        assert_eq!(format!("{} {}", event.kind.as_str(), event.key), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_watches_and_survives_broken_watches_and_outages() {
    let (store, jobs) = Faulty::open();
    let holder = store.healthy().lock("k", options().ttl(100 * TTL)).await.unwrap();
    store.is_down.store(true, SeqCst);
    let error = jobs.lock("k", options().wait(TTL)).await.unwrap_err();
    assert!(error.retryable() && error.message().contains("no leader"), "{error}");

    store.broken_watches.store(1, SeqCst);
    let waiter = tokio::spawn(async move { jobs.lock("k", options()).await });
    sleep(TTL).await;
    store.is_down.store(false, SeqCst);
    store.calls.store(0, SeqCst);
    sleep(TTL + Duration::from_secs(1)).await;
    assert!(store.calls.load(SeqCst) < 10, "it does not poll");

    holder.release().await.unwrap();
    drop(timeout(PROMPTLY, waiter).await.unwrap().unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_release_is_reported_and_goes_on() {
    let (store, jobs) = Faulty::open();
    let lock = jobs.lock("k", options()).await.unwrap();
    store.is_down.store(true, SeqCst);
    let start = Instant::now();
    let error = lock.release().await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Timeout, Some(Outcome::Unknown)));
    assert_eq!(start.elapsed().as_secs(), LOCK_RELEASE_MS_MAX / 1_000);
    store.is_down.store(false, SeqCst);
    sleep(PROMPTLY).await;
    assert!(!jobs.has("k").await.unwrap());
}

/// A memory store tells its watches of an expiry only at its next cleanup.
#[tokio::test]
async fn waiter_takes_an_expired_key_of_a_memory_store() {
    let jobs = StoreHandle::new("app:jobs", MemoryStore::open(MemoryOptions::default()));
    jobs.set("k", "crashed", plimsoll::entry::Ttl::from_ms(300).unwrap()).await.unwrap();
    drop(timeout(PROMPTLY, jobs.lock("k", options())).await.unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn close_finishes_the_release_of_a_canceled_task() {
    let config = config(".".as_ref(), "entries: [{name: jobs, kind: store.memory}]");
    let engine = Plimsoll::open(config).await.unwrap();
    let lock = engine.store("app:jobs").await.unwrap().lock("k", options()).await.unwrap();
    let cleanup = async {
        sleep(Duration::from_millis(100)).await;
        lock.release().await
    };
    assert_eq!(tokio::join!(engine.close(), cleanup).1, Ok(()));
}
