//! The load of the demo: clients that read and write a few keys as fast as possible, and record all calls.
//!
//! Each client uses one node until this node does not respond, and then the next one. If the outcome of a
//! write is unknown, the client sends the write again with the same number until the outcome is known. The
//! history contains such a write as one call.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::DemoResult;
use super::cluster::{Cluster, NODES, Shared};
use crate::adapters::history::recorder::answers;
use crate::core::check::history::{self, LogPosition};
use crate::core::kv::{Action, Command, CommandResult, QualifiedKey, SessionStamp, Write};
use crate::core::raft::{ClientSession, Failure, FailureReason, Request, Success};
use crate::core::types::entry::{Condition, Key, ListQuery, PutOptions, Version};
use crate::core::types::error::{ErrorKind, Outcome};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::{Encoded, Value};
use crate::network::node::NodeHandle;

/// The running clients.
pub(super) struct Clients {
    tasks: JoinSet<DemoResult<u64>>,
    is_over: Arc<AtomicBool>,
}

impl Clients {
    /// Starts `count` clients.
    pub fn start(cluster: &Cluster, count: u8) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for number in 0..count {
            let client = Client {
                shared: cluster.shared(),
                number,
                node: usize::from(number) % NODES,
                session: ClientSession::new(),
                random: Random(u64::from(number) + 1),
                keyspace: Keyspace::new("load").expect("a good name"),
                last_version: None,
                unknown_writes: 0,
            };
            tasks.spawn(client.run(Arc::clone(&is_over)));
        }
        Self { tasks, is_over }
    }

    /// Stops each client after its current call. Returns the number of writes that the clients had
    /// to retry because the outcome was unknown.
    pub async fn finish(self) -> DemoResult<u64> {
        self.is_over.store(true, Ordering::Relaxed);
        self.tasks.join_all().await.into_iter().sum()
    }
}

struct Client {
    shared: Shared,
    number: u8,
    /// Index of the node that the client uses.
    node: usize,
    session: ClientSession,
    random: Random,
    keyspace: Keyspace,
    /// Version in the client's most recent response. Conditional puts use it as their condition.
    last_version: Option<Version>,
    /// Number of writes that were retried because their outcome was unknown.
    unknown_writes: u64,
}

impl Client {
    async fn run(mut self, is_over: Arc<AtomicBool>) -> DemoResult<u64> {
        while !is_over.load(Ordering::Relaxed) {
            let key = format!("key{}", self.random.below(KEYS));
            let key = Key::new(&key).expect("a good key");
            // Half of the calls are reads. The others are a delete, or a put with or without a condition.
            match self.random.below(10) {
                0..4 => self.read(history::Request::Entry(key)).await,
                4 => self.read(history::Request::list(ListQuery::default())).await,
                5 => self.delete(key).await?,
                6 | 7 => {
                    let condition = self.last_version.map_or(Condition::None, Condition::Version);
                    self.put(key, condition).await?;
                }
                8 => self.put(key, Condition::Absent).await?,
                _ => self.put(key, Condition::None).await?,
            }
        }
        Ok(self.unknown_writes)
    }

    async fn delete(&mut self, key: Key) -> DemoResult<()> {
        let qualified = QualifiedKey::new(&self.keyspace, &key);
        let write = Write::Delete { key: qualified, if_version: None };
        self.write(history::Request::delete(key, None), write).await
    }

    async fn put(&mut self, key: Key, condition: Condition) -> DemoResult<()> {
        // Each value is written only once, so a read shows which write it observed.
        let value = Value::from(format!("{}-{}", self.number, self.random.next()));
        let encoded = Encoded::new(&value).expect("a short text");
        let qualified = QualifiedKey::new(&self.keyspace, &key);
        let write = Write::Put { key: qualified, value: encoded, ttl: None, condition };
        let request = history::Request::put(key, value, PutOptions { ttl: None, condition });
        self.write(request, write).await
    }

    async fn read(&mut self, request: history::Request) {
        let call = self.record_call(request.clone());
        let Some(node) = self.current_node().await else { return };
        // The read request only waits until the node is up to date. The result comes from its
        // state.
        match node.request(Request::Read, REQUEST_TIMEOUT).await {
            Ok(_) => {
                let state = node.published().borrow().clone();
                let outcome = answers::read(&state.machine, &self.keyspace, &request);
                let log_position = answers::read_position(&state.machine, state.applied);
                self.record_answer(call, outcome, Some(log_position));
            }
            Err(failure) => self.record_failure_and_switch_node(call, &failure),
        }
    }

    /// Sends a write, and retries it until its outcome is known.
    async fn write(&mut self, request: history::Request, write: Write) -> DemoResult<()> {
        let action = Action::Write { write, make_room: false };
        self.open_session().await?;
        let call = self.record_call(request.clone());
        // The stamp numbers the write within the session, so the cluster applies it at most once.
        let stamp = self.session.begin().map_err(|error| error.to_string())?;
        self.shared.recording().recorder.stamp(call, stamp);

        // A lost response leaves the outcome unknown. Retry on the next node until the outcome is
        // known.
        let until = Instant::now() + OUTCOME_TIMEOUT;
        let mut is_unknown = false;
        loop {
            match self.send(stamp, &action).await {
                Ok(Success::Applied { reply, .. }) => {
                    let outcome = answers::from_reply(&request, &reply)
                        .ok_or("the cluster has forgotten a client session")?;
                    self.record_answer(call, outcome, None);
                    break;
                }
                Ok(other) => return Err(format!("unexpected response to a write: {other:?}")),
                Err(failure) if failure.outcome == Outcome::None && !is_unknown => {
                    self.record_failure_and_switch_node(call, &failure);
                    break;
                }
                Err(_) => {
                    self.unknown_writes += u64::from(!is_unknown);
                    is_unknown = true;
                    self.use_next_node();
                }
            }
            if Instant::now() > until {
                return Err("the outcome of a write is still unknown".to_owned());
            }
        }
        self.session.finish(stamp);
        Ok(())
    }

    /// Makes one attempt to send a write. The cluster recognizes retries by their `stamp`.
    async fn send(&mut self, stamp: SessionStamp, action: &Action) -> Result<Success, Failure> {
        let session = self.session.stamp_for_retry(stamp);
        let command = Command { session, action: action.clone() };
        match self.current_node().await {
            Some(node) => node.request(Request::Write(command), REQUEST_TIMEOUT).await,
            None => Err(Failure::without_effect(FailureReason::Stopped)),
        }
    }

    async fn open_session(&mut self) -> DemoResult<()> {
        // The cluster recognizes repeated writes only within a client session.
        let until = Instant::now() + OUTCOME_TIMEOUT;
        while self.session.needs_opening() {
            if Instant::now() > until {
                return Err("no client session can be opened".to_owned());
            }
            let Some(node) = self.current_node().await else { continue };
            let request = Request::Write(Command::new(Action::OpenSession));
            match node.request(request, REQUEST_TIMEOUT).await {
                Ok(Success::Applied { reply: CommandResult::SessionOpened(id), .. }) => {
                    self.session.mark_opened(id);
                }
                _ => self.use_next_node(),
            }
        }
        Ok(())
    }

    /// Records the start of a call, and returns its number in the history.
    fn record_call(&self, request: history::Request) -> u32 {
        let node = u8::try_from(self.node).expect("three nodes");
        self.shared.recording().recorder.call(self.number, node, &self.keyspace, request)
    }

    /// Records the response to a call.
    fn record_answer(
        &mut self,
        call: u32,
        outcome: history::CallResult,
        log_position: Option<LogPosition>,
    ) {
        // Remember the returned version as the condition for later conditional puts.
        match &outcome {
            history::CallResult::Ok(history::ReturnValue::Entry(entry)) => {
                self.last_version = Some(entry.version);
            }
            history::CallResult::Failed(refusal) if refusal.kind == ErrorKind::Conflict => {
                self.last_version = refusal.current;
            }
            _ => {}
        }
        let mut recording = self.shared.recording();
        recording.recorder.end(call, outcome, log_position);
        recording.answered += 1;
    }

    /// Records in the history that a call failed without any effect, and moves on to the next node.
    fn record_failure_and_switch_node(&mut self, call: u32, failure: &Failure) {
        let outcome = answers::failed(failure.to_error().kind());
        self.shared.recording().recorder.end(call, outcome, None);
        self.use_next_node();
    }

    /// Returns the client's current node. If this node is not running, switches to the next node and returns
    /// None.
    async fn current_node(&mut self) -> Option<NodeHandle> {
        let handle = self.shared.handle(self.node);
        if handle.is_none() {
            self.use_next_node();
            tokio::time::sleep(STOPPED_NODE_PAUSE).await;
        }
        handle
    }

    fn use_next_node(&mut self) {
        self.node = (self.node + 1) % NODES;
    }
}

/// Pseudorandom numbers by Marsaglia's xorshift. They need not be unpredictable.
struct Random(u64);

impl Random {
    const fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    const fn below(&mut self, end: u64) -> u64 {
        (self.next() >> 11) % end
    }
}

/// Number of keys. It is small, so that clients often access the same key.
const KEYS: u64 = 5;
/// Maximum time to wait for the response of a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time until the outcome of a write must be known.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(30);
/// Time to wait after a client has found that a node is not running.
const STOPPED_NODE_PAUSE: Duration = Duration::from_millis(5);
