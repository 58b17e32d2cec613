//! Tests the order and the cost of waiting for locks and counters, in virtual time. Each handle stands for a process.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use plimsoll::entry::{Read, ReadPurpose};
use plimsoll::policy::Rights;
use plimsoll::store::{Backend, MemoryStore, Store};
use plimsoll::{
    Entry, Info, Key, ListQuery, LockOptions, Page, PutOptions, Result, StoreHandle, Value,
    Version, Watch, WatchQuery,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const MS: Duration = Duration::from_millis(1);

/// Store behind a network.
#[derive(Clone)]
struct Remote {
    store: Arc<MemoryStore>,
    one_way: Duration,
    has_watches: bool,
    writes: Arc<AtomicUsize>,
    watches: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Remote {
    fn new(has_watches: bool) -> Self {
        let store = MemoryStore::open(Default::default());
        Self { store, one_way: MS, has_watches, writes: Arc::default(), watches: Arc::default() }
    }

    fn process(&self, one_way_ms: u32) -> StoreHandle {
        StoreHandle::new("jobs", Arc::new(Self { one_way: one_way_ms * MS, ..self.clone() }))
    }

    async fn call<T>(&self, writes: usize, call: impl Future<Output = T>) -> T {
        self.writes.fetch_add(writes, SeqCst);
        sleep(self.one_way).await;
        tokio::join!(call, sleep(self.one_way)).0
    }
}

#[async_trait]
impl Store for Remote {
    fn info(&self) -> Info {
        Info { backend: Backend::Sql, watch: self.has_watches, ..self.store.info() }
    }

    async fn read(&self, key: &Key, purpose: ReadPurpose) -> Result<Read<Option<Entry>>> {
        self.call(0, self.store.read(key, purpose)).await
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        self.call(1, self.store.put(key, value, options)).await
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        self.call(1, self.store.delete(key, if_version)).await
    }

    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        self.store.read_page(query, rights).await
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        self.watches.lock().unwrap().push(query.prefix.clone());
        self.store.watch(query, rights).await
    }
}

/// Lets each process hold the lock in a loop, at least once. Returns the holders in order.
async fn holders(processes: Vec<StoreHandle>, job: Duration, length: Duration) -> Vec<usize> {
    let (holders, end, mut tasks) =
        (Arc::new(Mutex::new(Vec::new())), Instant::now() + length, JoinSet::new());
    for (number, store) in processes.into_iter().enumerate() {
        let holders = Arc::clone(&holders);
        tasks.spawn(async move {
            while Instant::now() < end {
                let lock = store.lock("k", LockOptions::default()).await.unwrap();
                holders.lock().unwrap().push(number);
                sleep(job).await;
                lock.release().await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    holders.lock().unwrap().clone()
}

fn counts<const N: usize>(holders: &[usize]) -> [usize; N] {
    std::array::from_fn(|number| holders.iter().filter(|it| **it == number).count())
}

#[tokio::test(start_paused = true)]
async fn busy_lock_goes_round_and_is_seldom_free() {
    for (has_watches, job_ms) in [(true, 110), (true, 10), (false, 110)] {
        let remote = Remote::new(has_watches);
        let holders =
            holders([0, 1, 1, 1].map(|ms| remote.process(ms)).into(), job_ms * MS, 30_000 * MS)
                .await;
        let (counts, share) = (counts::<4>(&holders), 30_000 / (job_ms as usize + 4) / 4);
        println!("watches: {has_watches}, jobs of {job_ms} ms: {counts:?} of {share}");
        assert!(
            counts.iter().all(|count| *count > share / 3) && holders.len() > 2 * share,
            "{counts:?} of {share}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn distant_waiter_gets_turns() {
    let remote = Remote::new(true);
    let counts = counts::<3>(
        &holders([0, 0, 40].map(|ms| remote.process(ms)).into(), 500 * MS, 200_000 * MS).await,
    );
    println!("{counts:?}");
    assert!(counts[2] >= 30, "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn waiters_of_one_process_follow_in_order_without_a_rejected_write() {
    let remote = Remote::new(true);
    assert_eq!(holders(vec![remote.process(1); 30], 20 * MS, MS).await, Vec::from_iter(0..30));
    assert_eq!(remote.writes.load(SeqCst), 60);
}

#[tokio::test(start_paused = true)]
async fn crowd_of_processes_costs_few_writes_each() {
    let remote = Remote::new(true);
    assert_eq!(holders((0..30).map(|_| remote.process(1)).collect(), 20 * MS, MS).await.len(), 30);
    println!("{:?} writes", remote.writes);
    assert!(remote.writes.load(SeqCst) < 250, "{:?}", remote.writes);
}

#[tokio::test(start_paused = true)]
async fn waiters_that_have_gone_delay_the_next_for_under_a_second() {
    let (remote, options) = (Remote::new(true), LockOptions::default);
    let store = remote.process(1);
    store.set("k", format!("lock-0/1/{0}/{0}/{0}", u64::MAX), None).await.unwrap();
    let release = async {
        sleep(100 * MS).await;
        store.delete("k", None).await.unwrap();
    };
    let (first, second, ()) = tokio::join!(
        timeout(50 * MS, store.lock("k", options())),
        timeout(1_100 * MS, store.lock("k", options())),
        release
    );
    assert!(first.is_err() && second.unwrap().unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn held_locks_share_a_watch_and_each_notices_its_loss() {
    let (remote, mut locks) = (Remote::new(true), Vec::new());
    let store = remote.process(0);
    for number in 0..300 {
        locks.push(store.lock(&format!("job/{number}"), LockOptions::default()).await.unwrap());
    }
    assert_eq!(remote.watches.lock().unwrap()[4..], [b"job/"]);
    for number in [0, 299] {
        store.delete(&format!("job/{number}"), None).await.unwrap();
        timeout(100 * MS, locks[number].lost()).await.unwrap();
    }
    assert_eq!(locks.iter().filter(|lock| lock.is_held()).count(), 298);
}

#[tokio::test(start_paused = true)]
async fn busy_counter_leaves_a_share_to_a_slower_process() {
    let (remote, end) = (Remote::new(true), Instant::now() + 20_000 * MS);
    let count = async |store: StoreHandle| {
        let mut count = 0;
        while Instant::now() < end {
            store.increment("n", 1, Default::default()).await.unwrap();
            count += 1;
        }
        count
    };
    let (near, far) = tokio::join!(count(remote.process(1)), count(remote.process(3)));
    println!("{near} and {far} increments");
    assert!(far > near / 20, "{near} and {far}");
}
