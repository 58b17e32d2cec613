//! Checks the history of gRPC clients on three real processes, while nodes die and links are cut.
#![cfg(unix)]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use plimsoll::check::history::{CallResult, Observation, Request, ReturnValue};
use plimsoll::check::search::{self, SearchResult};
use plimsoll::check::spec::Rejection;
use plimsoll::entry::{Condition, Entry, Key, PutOptions, ReadPurpose, Version};
use plimsoll::error::{Error, ErrorKind, Outcome, Result};
use plimsoll::history::recorder::Recorder;
use plimsoll::keyspace::Keyspace;
use plimsoll::policy::Rights;
use plimsoll::store::{Store as _, WatchQuery};
use plimsoll::value::Value;
use tokio::time::{sleep, timeout};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use super::grpc_client::{Channel, GrpcStore, connect, origin};
use crate::support::processes::{Draw, NODES, PATIENCE, Processes};
use crate::support::wait::eventually;

const CLIENTS: u8 = 6;
const LOST_ON_PURPOSE: &str = "the test has dropped the answer";
/// Time after which a client gives up on a node.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// State that all clients share.
#[derive(Default)]
struct Shared {
    recorder: Mutex<Recorder>,
    is_over: AtomicBool,
    /// Number of writes with a request id whose answer a fault has prevented.
    repetitions: AtomicU64,
}

/// Client that sends each attempt to a random node.
struct Client {
    number: u8,
    nodes: Vec<(SocketAddr, Option<GrpcStore>)>,
    draw: Draw,
    shared: Arc<Shared>,
}

impl Client {
    async fn run(mut self) {
        // Clients with an odd number use no request ids, and leave outcomes unknown.
        let mut session = None;
        while session.is_none() && self.number.is_multiple_of(2) {
            session = self.attempt(async |store| store.new_session().await).await.ok();
        }
        let mut versions = [None; 2];
        for number in (1..).take_while({
            let shared = Arc::clone(&self.shared);
            move |_| !shared.is_over.load(Relaxed)
        }) {
            let index = self.draw.below(2) as usize;
            let key = Key::new(&format!("k{index}")).unwrap();
            let request_id = session.as_ref().map(|session| format!("{session}/{number}"));
            let value = Value::from(format!("{}-{number}", self.number));
            let seen = versions[index].map_or(Condition::Absent, Condition::Version);
            let entry = match self.draw.below(4) {
                0 => self.put(key, value, Condition::None, request_id).await,
                1 => self.put(key, value, seen, request_id).await,
                _ => self.get(key).await,
            };
            versions[index] = entry.map(|entry| entry.version);
            sleep(Duration::from_millis(5)).await;
        }
    }

    async fn get(&mut self, key: Key) -> Option<Entry> {
        let call = self.begin(Request::Entry(key.clone()));
        let read = self.attempt(async move |store| store.read(&key, ReadPurpose::Get).await).await;
        self.end(call, read.and_then(|read| read.found.ok_or_else(|| Error::absent("k"))), false)
    }

    async fn put(
        &mut self,
        key: Key,
        value: Value,
        condition: Condition,
        request_id: Option<String>,
    ) -> Option<Entry> {
        let options = PutOptions { ttl: None, condition };
        let call = self.begin(Request::put(key.clone(), value.clone(), options));
        loop {
            let (key, value, id) = (key.clone(), value.clone(), request_id.clone());
            let put = async move |store: GrpcStore| {
                store.with_request_id(id.unwrap_or_default()).put(key, value, options).await
            };
            let result = self.attempt(put).await;
            let error = result.as_ref().err();
            let is_unavailable = error
                .is_some_and(|it| matches!(it.kind(), ErrorKind::Unavailable | ErrorKind::Timeout));
            if request_id.is_none() || !is_unavailable {
                return self.end(call, result, true);
            }
            let is_unknown = error.and_then(Error::outcome) == Some(Outcome::Unknown);
            let is_from_fault = is_unknown && error.map(Error::message) != Some(LOST_ON_PURPOSE);
            self.shared.repetitions.fetch_add(is_from_fault.into(), Relaxed);
        }
    }

    /// Makes a call on a random node. Loses some answers on purpose.
    async fn attempt<T>(&mut self, call: impl AsyncFnOnce(GrpcStore) -> Result<T>) -> Result<T> {
        let (address, connection) = &mut self.nodes[self.draw.below(NODES as u64) as usize];
        if connection.is_none() {
            let open = async { GrpcStore::open(connect(*address).await?, "app:deployments").await };
            *connection = timeout(CALL_TIMEOUT, open).await.ok().and_then(Result::ok);
        }
        let Some(store) = connection.clone() else {
            sleep(Duration::from_millis(20)).await;
            return Err(Error::unavailable("no connection").with_outcome(Outcome::None));
        };
        let no_answer = || Error::timeout("no answer").with_outcome(Outcome::Unknown);
        let result = timeout(CALL_TIMEOUT, call(store)).await.unwrap_or_else(|_| Err(no_answer()));
        if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable) {
            *connection = None;
        }
        let is_lost = self.number.is_multiple_of(2) && self.draw.below(8) == 0;
        if is_lost {
            Err(Error::timeout(LOST_ON_PURPOSE).with_outcome(Outcome::Unknown))
        } else {
            result
        }
    }

    fn begin(&self, request: Request) -> u32 {
        let keyspace = Keyspace::new("deployments").unwrap();
        self.shared.recorder.lock().unwrap().call(self.number, u8::MAX, &keyspace, request)
    }

    fn end(&self, call: u32, result: Result<Entry>, is_write: bool) -> Option<Entry> {
        let recorded = match &result {
            Ok(Entry { value, version, expires_at, .. }) => {
                let (value, version, expires_at) = (Arc::new(value.clone()), *version, *expires_at);
                CallResult::Ok(ReturnValue::entry(Observation { value, version, expires_at }))
            }
            Err(error) if is_write && error.outcome() == Some(Outcome::Unknown) => {
                CallResult::Unknown
            }
            Err(error) => {
                let current = error.detail("version").and_then(Value::as_str);
                let current = current.map(|version| Version::parse(version).unwrap());
                CallResult::failed(Rejection { kind: error.kind(), current, index: None })
            }
        };
        self.shared.recorder.lock().unwrap().end(call, recorded, None);
        result.ok()
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc/net/tcp")]
fn history_of_grpc_clients_stays_linearizable_while_nodes_die_and_links_are_cut() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let mut processes = Processes::made();
    let links = processes.link(runtime.handle());
    processes.run_all();
    processes.serves();

    let shared = Arc::<Shared>::default();
    let nodes: Vec<_> = (0..NODES).map(|node| (processes.grpc_address(node), None)).collect();
    let clients = (0..CLIENTS).map(|number| {
        let (nodes, shared) = (nodes.clone(), Arc::clone(&shared));
        runtime.spawn(Client { number, nodes, draw: Draw::new(number.into()), shared }.run())
    });
    let clients: Vec<_> = clients.collect();

    let pause = |seconds| std::thread::sleep(Duration::from_secs(seconds));
    pause(1);
    let leader = processes.settled_leader();
    let mut watch = runtime.block_on(async {
        let client = connect(processes.grpc_address(leader)).await.unwrap();
        let store = GrpcStore::open(client, "app:deployments").await.unwrap();
        let quiet = WatchQuery { prefix: b"quiet".to_vec(), after: None };
        store.watch(&quiet, &Rights::unrestricted()).await.unwrap()
    });
    let others = (0..NODES).filter(|node| *node != leader);
    links.cut(others.flat_map(|other| [(leader, other), (other, leader)]));
    assert_is_not_ready(&runtime, &processes, leader);
    let error = runtime.block_on(watch.next(Some(PATIENCE))).unwrap_err();
    assert!(error.message().contains("resume the watch on another node"), "{error}");
    links.heal();
    for _ in 0..2 {
        let leader = processes.settled_leader();
        pause(1);
        processes.kill(leader);
        pause(1);
        processes.run(leader);
    }
    processes.serves();
    pause(1);
    let successes = || {
        let calls = &shared.recorder.lock().unwrap().history.calls;
        calls.iter().filter(|call| matches!(call.outcome, CallResult::Ok(_))).count()
    };
    runtime.block_on(eventually("100 calls succeed", async || (successes() > 100).then_some(())));
    shared.is_over.store(true, Relaxed);
    for client in clients {
        runtime.block_on(async { timeout(PATIENCE, client).await }).unwrap().unwrap();
    }

    let history = std::mem::take(&mut shared.recorder.lock().unwrap().history);
    let repetitions = shared.repetitions.load(Relaxed);
    println!("{} calls, {repetitions} repetitions", history.calls.len());
    let result = search::check(&history);
    assert!(matches!(result, SearchResult::Linearizable), "{result:?}");
    assert!(repetitions > 0, "{}", processes.logs());
}

/// Checks that the health service of an isolated node reports its state.
fn assert_is_not_ready(runtime: &tokio::runtime::Runtime, processes: &Processes, node: usize) {
    processes.wait(PATIENCE, || {
        let status = runtime.block_on(async {
            let channel = Channel::open(processes.grpc_address(node)).await.unwrap();
            HealthClient::with_origin(channel, origin()).check(HealthCheckRequest::default()).await
        });
        match status.unwrap().into_inner().status() {
            ServingStatus::NotServing => Ok(()),
            status => Err(format!("the isolated node reports {status:?}")),
        }
    });
}
