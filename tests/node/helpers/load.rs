//! Clients that put a load on a cluster of processes, and record the history of their calls.
//!
//! The nodes return a label with each response, which makes it possible to prove that the history
//! is linearizable. Each client makes one call at a time. If the outcome of a call is unknown, the
//! client asks for it later, until it is known. No entries expire in this load, because clients
//! cannot see when the state machine expires them.
//!
//! Another client, the *follower*, watches all changes. At the end, it must have seen the last one.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use plimsoll::check::history::{
    CallResult as Ended, Delivery, Observation, Request as Asked, ReturnValue,
};
use plimsoll::check::spec::Rejection;
use plimsoll::check::verdict::{Verdict, judge};
use plimsoll::client::{
    Client, ClientObserver, ClientOptions, OperationPosition, PositionRecorder,
};
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::entry::{Change, Condition, Entry, Key, ListQuery, Operation, PutOptions, Version};
use plimsoll::error::{Error, ErrorKind, Outcome};
use plimsoll::history::recorder::{Recorder, answers};
use plimsoll::keyspace::Keyspace;
use plimsoll::store::{RaftStore, ResolvedWrite, StoreHandle, WatchQuery};
use plimsoll::value::Value;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::support::processes::Draw;

/// History that all clients record together.
type Shared = Arc<Mutex<Recorder>>;

/// Number of calls that were completed and resolved, and number of changes that the follower has
/// received.
#[derive(Debug, Default)]
pub struct Done {
    pub done: u64,
    pub resolved: u64,
    pub delivered: u64,
}

/// Running clients and their recorded history.
pub struct Load {
    recorder: Shared,
    workers: Vec<JoinHandle<Done>>,
    is_over: Arc<AtomicBool>,
    follower: JoinHandle<()>,
    followed: watch::Receiver<Followed>,
    /// Client that makes the last write.
    last: Worker,
}

impl Load {
    /// Starts the clients and the follower.
    pub fn start(runtime: &Handle, clients: u32, options: impl Fn(usize) -> ClientOptions) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let recorder = Shared::default();
        let had_unknown = Arc::default();
        let worker = |n: u32| {
            let (recorder, had_unknown) = (Arc::clone(&recorder), Arc::clone(&had_unknown));
            Worker::new(options(n as usize), recorder, had_unknown, u8::try_from(n).unwrap())
        };
        let (tell, followed) = watch::channel(Followed::default());
        let follower = runtime.spawn(worker(0).follow(tell));
        let last = worker(clients + 1);
        let workers = (1..=clients)
            .map(|number| runtime.spawn(worker(number).call(Arc::clone(&is_over))))
            .collect();
        Self { recorder, workers, is_over, follower, followed, last }
    }

    /// Waits until more than this many calls have succeeded, and a third as many changes have arrived.
    pub fn wait_for(&self, calls: usize) {
        crate::support::wait::wait_until("the calls of the load", || {
            let history = &self.recorder.lock().unwrap().history;
            history.calls.iter().filter(|call| matches!(call.outcome, Ended::Ok(_))).count() > calls
                && self.followed.borrow().delivered > calls as u64 / 3
        });
    }

    /// Waits until this many further calls have begun.
    pub fn wait_for_more(&self, calls: usize) {
        let count = || self.recorder.lock().unwrap().history.calls.len();
        let goal = count() + calls;
        crate::support::wait::wait_until("more calls of the load", || count() >= goal);
    }

    /// Returns true if a write has ended with an unknown outcome, even if that is resolved by now.
    pub fn had_unknown_outcome(&self) -> bool {
        self.last.had_unknown.load(Ordering::Relaxed)
    }

    /// Stops the clients and checks the result: the history must be linearizable, and the follower
    /// must have seen all changes.
    pub fn finish(mut self, runtime: &Handle, explain: impl Fn() -> String) -> Done {
        self.is_over.store(true, Ordering::Relaxed);
        let mut all = Done::default();
        for worker in self.workers {
            let Done { done, resolved, .. } = runtime.block_on(worker).unwrap();
            all.done += done;
            all.resolved += resolved;
        }
        let seen = runtime.block_on(self.last.is_followed(&mut self.followed));
        assert!(seen.is_ok(), "{}\n{}", seen.unwrap_err(), explain());
        self.follower.abort();
        all.delivered = self.followed.borrow().delivered;
        let history = std::mem::take(&mut self.recorder.lock().unwrap().history);
        let unknown = history.calls.iter().filter(|call| call.outcome == Ended::Unknown).count();
        println!("{} calls, {unknown} of unknown outcome, {all:?}", history.calls.len());
        assert_eq!(unknown, 0, "every outcome is known in the end\n{}", explain());
        match judge(&history) {
            Verdict::Linearizable(certificate) => {
                assert!(certificate.order.len() as u64 >= all.done);
            }
            Verdict::Violated(why) | Verdict::Undecided(why) => panic!("{why}\n{}", explain()),
            Verdict::Empty => panic!("nothing was done\n{}", explain()),
        }
        all
    }
}

/// Progress of the follower.
#[derive(Clone, Copy, Debug, Default)]
struct Followed {
    /// Number of times that the watch started without an earlier version. It then sees only later
    /// changes.
    begun: u64,
    delivered: u64,
    seen: Option<Version>,
}

impl Followed {
    /// Waits until the progress is sufficient, and returns it.
    async fn once(
        told: &mut watch::Receiver<Self>,
        is_enough: impl Fn(&Self) -> bool,
    ) -> Result<Self, String> {
        let waited = timeout(PATIENCE, told.wait_for(is_enough)).await;
        let waited = waited.map(|told| *told.expect("who follows goes on"));
        waited.map_err(|_| format!("who follows comes no further: {:?}", *told.borrow()))
    }
}

/// Client that makes random calls.
struct Worker {
    store: StoreHandle,
    latest: Arc<PositionRecorder>,
    recorder: Shared,
    number: u8,
    draw: Draw,
    /// Version that the client has seen last.
    seen: Option<Version>,
    /// Calls whose outcome is still unknown.
    unknown: VecDeque<(u32, Error)>,
    /// Shared by all clients.
    had_unknown: Arc<AtomicBool>,
    did: Done,
}

impl Worker {
    fn new(
        options: ClientOptions,
        recorder: Shared,
        had_unknown: Arc<AtomicBool>,
        number: u8,
    ) -> Self {
        let latest = Arc::new(PositionRecorder::default());
        let client = Client::with_observer(options, Arc::clone(&latest) as Arc<dyn ClientObserver>);
        let session = ClusterSession::new(ClusterAccess::Client(client));
        let store = Arc::new(RaftStore::new(Arc::new(session), keyspace()));
        Self {
            store: StoreHandle::new("load", store),
            latest,
            recorder,
            number,
            draw: Draw::new(u64::from(number)),
            seen: None,
            unknown: VecDeque::new(),
            had_unknown,
            did: Done::default(),
        }
    }

    fn key(&mut self) -> Key {
        Key::new(&format!("k{}", self.draw.below(4))).unwrap()
    }

    /// Returns a value that no other call writes.
    fn value(&mut self) -> Value {
        let drawn = self.draw.below(u64::MAX);
        Value::from(format!("{}-{}-{drawn}", self.number, self.did.done))
    }

    fn condition(&mut self) -> Condition {
        match (self.draw.below(4), self.seen) {
            (0, _) => Condition::Absent,
            (1, Some(version)) => Condition::Version(version),
            _ => Condition::None,
        }
    }

    /// Reads and writes until the load ends, then resolves all unknown outcomes.
    async fn call(mut self, is_over: Arc<AtomicBool>) -> Done {
        while !is_over.load(Ordering::Relaxed) {
            if self.unknown.len() > UNKNOWN_MAX || self.draw.below(8) == 0 {
                self.resolve_one().await;
            }
            // Every other client only writes, so that a write is under way whenever a fault occurs.
            let first = 8 * u64::from(self.number.is_multiple_of(2));
            match first + self.draw.below(16 - first) {
                0..6 => self.entry().await,
                6 => self.has().await,
                7 => self.list().await,
                8 => self.delete().await,
                9..11 => self.transact().await,
                _ => self.put().await,
            }
        }
        self.resolve_all().await;
        self.did
    }

    async fn entry(&mut self) {
        let key = self.key();
        let call = self.begin(Asked::Entry(key.clone()));
        let read = self.store.entry(key.as_str()).await;
        if let Ok(Some(entry)) = &read {
            self.seen = Some(entry.version);
        }
        let absent = || answers::failed(ErrorKind::NotFound);
        self.end_read(
            call,
            read.map(|found| found.map_or_else(absent, |it| Ended::Ok(observed(&it)))),
        );
    }

    async fn has(&mut self) {
        let key = self.key();
        let call = self.begin(Asked::Has(key.clone()));
        let has = self.store.has(key.as_str()).await;
        self.end_read(call, has.map(|has| Ended::Ok(ReturnValue::Present(has))));
    }

    async fn list(&mut self) {
        let query = ListQuery::new().prefix("k").limit(3);
        let call = self.begin(Asked::list(query.clone()));
        let page = self.store.list(&query).await;
        self.end_read(call, page.map(|page| Ended::Ok(ReturnValue::page(page))));
    }

    async fn delete(&mut self) {
        let key = self.key();
        let call = self.begin(Asked::delete(key.clone(), None));
        let deleted = self.store.delete(key.as_str(), None).await;
        self.end_write(call, deleted.map(ReturnValue::Present));
    }

    async fn put(&mut self) {
        let (key, condition) = (self.key(), self.condition());
        let _ = self.put_if(key, condition).await;
    }

    async fn put_if(&mut self, key: Key, condition: Condition) -> Result<Entry, Error> {
        let (value, options) = (self.value(), PutOptions { ttl: None, condition });
        let call = self.begin(Asked::put(key.clone(), value.clone(), options));
        let written = self.store.put(key.as_str(), value, options).await;
        self.end_write(call, written.as_ref().map(observed).map_err(Clone::clone));
        written
    }

    /// Puts one key and deletes another in a transaction.
    async fn transact(&mut self) {
        let (first, value, condition) = (self.draw.below(4), self.value(), self.condition());
        let key = |number: u64| Key::new(&format!("k{}", number % 4)).unwrap();
        let options = PutOptions { ttl: None, condition };
        let operations = vec![
            Operation::Delete { key: key(first + 1), if_version: None },
            Operation::Put { key: key(first), value, options },
        ];
        let call = self.begin(Asked::transact(operations.clone()));
        let results = self.store.transact(&operations).await;
        self.end_write(call, results.map(ReturnValue::transacted));
    }

    fn begin(&self, request: Asked) -> u32 {
        self.latest.take();
        self.recorder.lock().unwrap().call(self.number, SOMEWHERE, &keyspace(), request)
    }

    fn end(&self, call: u32, ended: Ended) {
        let place = self.latest.take();
        let mut recorder = self.recorder.lock().unwrap();
        if let Some(stamp) = place.and_then(|place| place.stamp) {
            recorder.stamp(call, stamp);
        }
        recorder.end(call, ended, place.map(|OperationPosition { log_position: label, .. }| label));
    }

    fn end_read(&mut self, call: u32, read: Result<Ended, Error>) {
        self.did.done += u64::from(read.is_ok());
        // A failed read gives no information about the state.
        self.end(call, read.unwrap_or_else(|error| answers::failed(error.kind())));
    }

    fn end_write(&mut self, call: u32, answer: Result<ReturnValue, Error>) {
        // A write that found no leader has no place in the order of the history.
        self.did.done += u64::from(!answer.as_ref().is_err_and(|error| {
            matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout)
                && error.outcome() != Some(Outcome::Unknown)
        }));
        match answer {
            Ok(answer) => self.end(call, Ended::Ok(answer)),
            Err(error) if error.outcome() == Some(Outcome::Unknown) => {
                self.end(call, Ended::Unknown);
                self.had_unknown.store(true, Ordering::Relaxed);
                self.unknown.push_back((call, error));
            }
            Err(error) => self.end(call, refused(&error)),
        }
    }

    /// Resolves all unknown outcomes. Gives up after [`PATIENCE`].
    async fn resolve_all(&mut self) {
        let until = Instant::now() + PATIENCE;
        while !self.unknown.is_empty() && Instant::now() < until {
            self.resolve_one().await;
        }
    }

    /// Tries to resolve the oldest unknown outcome, if there is one.
    async fn resolve_one(&mut self) {
        let Some((call, error)) = self.unknown.pop_front() else { return };
        self.latest.take();
        let ended = match self.store.resolve(&error).await {
            Ok(ResolvedWrite::Put(entry)) => Ended::Ok(observed(&entry)),
            Ok(ResolvedWrite::Deleted(was)) => Ended::Ok(ReturnValue::Present(was)),
            Ok(ResolvedWrite::Transacted(results)) => Ended::Ok(ReturnValue::transacted(results)),
            Ok(ResolvedWrite::Set) => unreachable!("nothing is set here"),
            Err(again) if again.outcome() == Some(Outcome::Unknown) => {
                return self.unknown.push_back((call, error));
            }
            Err(error) => refused(&error),
        };
        self.did.resolved += 1;
        self.end(call, ended);
    }

    /// Watches all changes. When a watch ends, the next one continues after the last version, or
    /// starts without a version if that one is no longer kept.
    async fn follow(self, tell: watch::Sender<Followed>) {
        let mut after = None;
        loop {
            let query = WatchQuery { prefix: Vec::new(), after };
            let why = match self.store.watch(&query).await {
                Ok(mut watch) => {
                    tell.send_modify(|it| it.begun += u64::from(after.is_none()));
                    loop {
                        match watch.next(None).await {
                            Ok(Some(change)) => self.deliver(change, &mut after, &tell),
                            Ok(None) => unreachable!("the test never closes the watch"),
                            Err(why) => break why,
                        }
                    }
                }
                Err(why) => why,
            };
            if why.detail("reason").and_then(Value::as_str) == Some("compacted") {
                after = None;
            } else {
                let is_passing = matches!(why.kind(), ErrorKind::Timeout | ErrorKind::Unavailable);
                assert!(is_passing, "a watch after {after:?} ends: {why:?}");
            }
            sleep(BREATH).await;
        }
    }

    fn deliver(&self, change: Change, after: &mut Option<Version>, tell: &watch::Sender<Followed>) {
        let seen = change.revision;
        self.recorder.lock().unwrap().deliver(Delivery {
            watch: tell.borrow().begun,
            client: u32::from(self.number),
            node: u32::from(SOMEWHERE),
            keyspace: keyspace(),
            prefix: Vec::new(),
            after: after.replace(seen),
            delivered_at: 0,
            change,
        });
        tell.send_modify(|it| (it.delivered, it.seen) = (it.delivered + 1, Some(seen)));
    }

    /// Makes a last write and waits until the follower has seen it.
    async fn is_followed(
        &mut self,
        followed: &mut watch::Receiver<Followed>,
    ) -> Result<(), String> {
        let until = Instant::now() + 2 * PATIENCE;
        while Instant::now() < until {
            let begun = Followed::once(followed, |it| it.begun > 0).await?.begun;
            let written = self.put_if(Key::new("k0").unwrap(), Condition::None).await;
            let Ok(Entry { version, .. }) = written else {
                self.resolve_all().await;
                continue;
            };
            // A watch that restarted without a version in the meantime may have missed this write.
            let is_seen = |it: &Followed| it.seen == Some(version) || it.begun > begun;
            if Followed::once(followed, is_seen).await?.seen == Some(version) {
                return Ok(());
            }
        }
        Err("who follows has not seen the last write".to_owned())
    }
}

fn keyspace() -> Keyspace {
    Keyspace::new("load").unwrap()
}

fn observed(entry: &Entry) -> ReturnValue {
    let value = Arc::new(entry.value.clone());
    let (version, expires_at) = (entry.version, entry.expires_at);
    ReturnValue::entry(Observation { value, version, expires_at })
}

/// Returns the outcome of a rejected write, with the version and the position from the error.
fn refused(error: &Error) -> Ended {
    let current = error.detail("version").and_then(Value::as_str);
    let current = current.map(|version| Version::parse(version).unwrap());
    let index = error.detail("index").and_then(Value::as_integer);
    let index = index.map(|index| usize::try_from(index).unwrap());
    Ended::failed(Rejection { kind: error.kind(), current, index })
}

/// Placeholder for the node of a call, because a client may be connected to any node.
const SOMEWHERE: u8 = u8::MAX;
/// Longest time to wait for a result that must come.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause between two attempts.
const BREATH: Duration = Duration::from_millis(100);
/// Number of unknown outcomes from which on a client resolves one before its next call.
const UNKNOWN_MAX: usize = 8;
