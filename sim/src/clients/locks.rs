//! Clients that compete for one lock, with the engine's [`Holder`].
//!
//! A client waits for the lock, holds it for a while, releases it and starts again. It uses one node
//! until a call fails, so a partition can cut it off. Clients also pause or reach no node for longer
//! than the TTL, lose the means to resolve a write, and have clocks that run fast or slow.

use std::collections::BTreeMap;

use plimsoll::clock::UnixMillis;
use plimsoll::entry::{Key, Ttl};
use plimsoll::error::Outcome;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{
    Action, Command, CommandResult, KeyRef, QualifiedKey, Record, Write, WriteResult,
};
use plimsoll::limits::RAFT_LAG_TOLERANCE_MS;
use plimsoll::lock::{self, Answer, Hint, Holder, Phase};
use plimsoll::raft::{ClientSession, Request, RequestId, Response, StateChange, Success};
use plimsoll::value::Encoded;

use crate::promises::{HolderId, LockChecker, Violation};
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::world::{Context, HostClock, Summary, Workload};

/// Name of the scenario that has these clients.
pub(crate) const SCENARIO: &str = "locks";
/// Probability of a pause before a client takes an answer, in parts per million.
const PAUSES_PER_MILLION: u32 = 20_000;
/// Probability that a client is cut off while it holds the lock, in parts per million.
const OUTAGES_PER_MILLION: u32 = 150_000;
/// Probability that a client can't resolve a write, in parts per million.
const FORGOTTEN_WRITES_PER_MILLION: u32 = 100_000;

/// The clients of the scenario `locks`.
pub(crate) struct LockClients {
    clients: Vec<Client>,
    keyspace: Keyspace,
    key: Key,
    /// Time by which the cluster may expire an entry too early, in milliseconds.
    early_ms: u64,
    /// Deadline of the entry, and the log time, after the last applied command.
    deadline_and_log_time: (Option<UnixMillis>, UnixMillis),
    last_id: HolderId,
    /// Sender and purpose of each request, for the trace.
    requests: BTreeMap<RequestId, (HolderId, lock::Request)>,
    rng: Rng,
    checker: LockChecker,
    violation: Option<Violation>,
    summary: Summary,
    is_healed: bool,
}

struct Client {
    node: u8,
    clock: HostClock,
    session: ClientSession,
    attempt: Option<Attempt>,
    /// Request that waits for its response.
    call: Option<(RequestId, Call)>,
    /// Answer that has arrived during a pause.
    answer: Option<Answer>,
    /// Simulated time until which the client pauses, or rests between two attempts.
    idle_until_us: u64,
    /// Simulated time until which the client reaches no node.
    cut_off_until_us: u64,
    /// Simulated time of the last timer that the client has set.
    timer_us: u64,
}

/// One use of the lock.
struct Attempt {
    id: HolderId,
    holder: Holder,
    ttl_ms: u64,
    entry_ttl: Option<Ttl>,
    /// Time at which the client releases the lock, or stops waiting for it.
    release_at_ms: u64,
    /// The last write.
    write: Option<Command>,
    has_forgotten_write: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    OpenSession,
    Lock(lock::Request),
}

impl LockClients {
    pub fn new(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.fault_free_seed());
        let new_client = |index| {
            let mut clock = HostClock::accurate();
            clock.set_drift(0, rng.pick(&[-20_000, 0, 20_000]));
            Client {
                node: (index % plan.nodes) as u8,
                clock,
                session: ClientSession::new(),
                attempt: None,
                call: None,
                answer: None,
                idle_until_us: 0,
                cut_off_until_us: 0,
                timer_us: 0,
            }
        };
        Self {
            clients: (0..plan.clients).map(new_client).collect(),
            keyspace: Keyspace::new("locks").expect("the name is valid"),
            key: Key::new("job").expect("the key is valid"),
            early_ms: plan.clock_bound_ms
                + plan.election_ticks * plan.tick_ms
                + RAFT_LAG_TOLERANCE_MS,
            deadline_and_log_time: (None, UnixMillis(0)),
            last_id: 0,
            requests: BTreeMap::new(),
            rng,
            checker: LockChecker::default(),
            violation: None,
            summary: Summary::default(),
            is_healed: false,
        }
    }

    /// Lets a client do all that is due, and checks the promises before and after.
    fn step(&mut self, index: usize, context: &mut Context<'_>) {
        self.check_holders(context);
        if context.now_us >= self.clients[index].idle_until_us {
            self.advance_attempt(index, context);
            self.check_holders(context);
            self.send_next_request(index, context);
        }

        let client = &mut self.clients[index];
        let now_ms = client.clock.now(context.now_us).monotonic_ms;
        let wake_at_ms = client.attempt.as_ref().and_then(|attempt| {
            let release_at_ms = Some(attempt.release_at_ms).filter(|at_ms| *at_ms > now_ms);
            attempt.holder.wake_at(now_ms).into_iter().chain(release_at_ms).min()
        });
        let timer_us = match wake_at_ms {
            _ if context.now_us < client.idle_until_us => client.idle_until_us,
            Some(at_ms) => client.clock.timer_expiry_us(0, at_ms * 1_000) + 10,
            None => return,
        };
        if timer_us != client.timer_us {
            client.timer_us = timer_us;
            context.wake_at(timer_us, index as u32);
        }
    }

    /// Starts an attempt, passes an answer to it, releases its lock, or ends it.
    fn advance_attempt(&mut self, index: usize, context: &Context<'_>) {
        let client = &mut self.clients[index];
        let now_ms = client.clock.now(context.now_us).monotonic_ms;
        let Some(attempt) = &mut client.attempt else {
            if !self.is_healed && !client.session.needs_opening() {
                self.last_id += 1;
                let ttl_ms = self.rng.pick(&[300, 2_000, 8_000]);
                let entry_ttl_ms = lock::entry_ttl_ms(ttl_ms, self.early_ms);
                let give_up_at_ms = now_ms + self.rng.pick(&[0, 500, 60_000, 60_000]);
                client.attempt = Some(Attempt {
                    id: self.last_id,
                    holder: Holder::new(ttl_ms, entry_ttl_ms, give_up_at_ms),
                    ttl_ms,
                    entry_ttl: Ttl::from_ms(entry_ttl_ms).expect("the ttl is short"),
                    release_at_ms: now_ms + self.rng.pick(&[1, 300, 2_000, 6_000]),
                    write: None,
                    has_forgotten_write: false,
                });
            }
            return;
        };
        if let Some(answer) = client.answer.take() {
            attempt.holder.answer(now_ms, answer);
        }
        if now_ms >= attempt.release_at_ms || self.is_healed {
            attempt.holder.release(now_ms);
        }
        if attempt.holder.is_done(now_ms) {
            if attempt.holder.is_cleaned_up() && !attempt.has_forgotten_write {
                let (deadline, log_time) = self.deadline_and_log_time;
                let has_expired = deadline.is_some_and(|deadline| deadline <= log_time);
                let result = self.checker.record_cleanup(attempt.id, has_expired);
                self.violation = self.violation.take().or(result.err());
            }
            (client.attempt, client.call) = (None, None);
            client.idle_until_us = context.now_us + self.rng.between(1_000, 300_000);
        }
    }

    fn send_next_request(&mut self, index: usize, context: &mut Context<'_>) {
        let client = &mut self.clients[index];
        let now_ms = client.clock.now(context.now_us).monotonic_ms;
        let (call, request) = match &mut client.attempt {
            _ if client.call.is_some() => return,
            None if client.session.needs_opening() && !self.is_healed => {
                (Call::OpenSession, Request::Write(Command::new(Action::OpenSession)))
            }
            None => return,
            Some(attempt) => {
                let Some(request) = attempt.holder.poll(now_ms) else { return };
                if request == lock::Request::Resolve
                    && self.rng.chance(FORGOTTEN_WRITES_PER_MILLION)
                {
                    attempt.has_forgotten_write = true;
                    client.answer = Some(Answer::Unresolvable);
                    return context.wake_at(context.now_us, index as u32);
                }
                let key = QualifiedKey::new(&self.keyspace, &self.key);
                (Call::Lock(request), attempt.encode(request, key, &mut client.session))
            }
        };
        if context.now_us < client.cut_off_until_us && !self.is_healed {
            let is_read = call == Call::Lock(lock::Request::Read);
            client.answer = Some(if is_read { Answer::Failed } else { Answer::Unknown });
            client.idle_until_us = context.now_us + 200_000;
            return;
        }
        self.summary.operations += 1;
        let timeout_ms = self.rng.pick(&[200, context.plan.patience_ms]);
        let id = context.ask(client.node, request, timeout_ms);
        client.call = Some((id, call));
        if let (Call::Lock(call), Some(attempt)) = (call, &client.attempt) {
            self.requests.insert(id, (attempt.id, call));
        }
    }

    /// Ends the call of a client. An error is the outcome of a call that has failed.
    fn end_call(
        &mut self,
        index: usize,
        result: Result<Success, Outcome>,
        context: &mut Context<'_>,
    ) {
        let client = &mut self.clients[index];
        let (_, call) = client.call.take().expect("the client has a call");
        self.summary.definite += u64::from(result != Err(Outcome::Unknown));
        let has_failed = result.is_err();
        match (call, &mut client.attempt, result) {
            (Call::Lock(request), Some(attempt), result) => {
                let (machine, key) =
                    (context.machine(client.node), KeyRef::new(&self.keyspace, &self.key));
                let record = machine.and_then(|it| it.get(key, it.log_time()));
                let answer = attempt.decode(request, result, record.map(AsRef::as_ref));
                if let Some(stamp) = attempt.write.as_ref().and_then(|write| write.session)
                    && answer != Answer::Unknown
                {
                    client.session.finish(stamp);
                }
                client.answer = Some(answer);
                if self.is_healed {
                    // The faults have ended.
                } else if matches!(answer, Answer::Written(_))
                    && self.rng.chance(OUTAGES_PER_MILLION)
                {
                    // The hardest case: the last answer is late, and the holder never lets go.
                    let outage_ms = attempt.ttl_ms + self.early_ms + 1_000;
                    client.idle_until_us =
                        context.now_us + self.rng.pick(&[0, 450]) * attempt.ttl_ms;
                    client.cut_off_until_us = context.now_us + outage_ms * 1_000;
                    attempt.release_at_ms += 2 * outage_ms;
                } else if self.rng.chance(PAUSES_PER_MILLION) {
                    let pause_ms = self.rng.pick(&[1, 3, 10]) * attempt.ttl_ms / 3;
                    let more_ms = self.rng.pick(&[0, 0, self.early_ms]);
                    client.idle_until_us = context.now_us + (pause_ms + more_ms) * 1_000;
                }
            }
            (_, _, Ok(Success::Applied { reply: CommandResult::SessionOpened(id), .. })) => {
                client.session.mark_opened(id);
            }
            _ => client.idle_until_us = context.now_us + 100_000,
        }
        if has_failed {
            client.node = self.rng.pick(&context.nodes.known());
            client.hint(Hint::MayBeGone);
        }
        self.step(index, context);
    }

    fn client_with_call(&self, id: RequestId) -> Option<usize> {
        self.clients.iter().position(|client| client.call.is_some_and(|(sent, _)| sent == id))
    }

    /// Checks what all holders would report now, also those that pause.
    fn check_holders(&mut self, context: &Context<'_>) {
        let belief = |client: &Client| {
            let attempt = client.attempt.as_ref()?;
            Some(match attempt.holder.phase(client.clock.now(context.now_us).monotonic_ms) {
                Phase::Held { token } => (attempt.id, Some(token)),
                _ => (attempt.id, None),
            })
        };
        let holders: Vec<_> = self.clients.iter().filter_map(belief).collect();
        let result = self.checker.check_holders(&holders, context.now_us);
        self.violation = self.violation.take().or(result.err());
    }
}

impl Client {
    fn hint(&mut self, hint: Hint) {
        if let Some(attempt) = &mut self.attempt {
            attempt.holder.hint(hint);
        }
    }
}

impl Attempt {
    /// Returns the request to a node for a request of the holder.
    fn encode(
        &mut self,
        request: lock::Request,
        key: QualifiedKey,
        session: &mut ClientSession,
    ) -> Request {
        let write = match request {
            lock::Request::Read => return Request::Read,
            // The session executes the copy at most once.
            lock::Request::Resolve => {
                return Request::Write(self.write.clone().expect("a write was sent"));
            }
            lock::Request::Put(condition) => {
                let value = Encoded::new(&self.id.into()).expect("an integer is small");
                Write::Put { key, value, ttl: self.entry_ttl, condition }
            }
            lock::Request::Delete(version) => Write::Delete { key, if_version: Some(version) },
        };
        let session = Some(session.begin().expect("a client has few open writes"));
        let action = Action::Write { write, make_room: false };
        Request::Write(self.write.insert(Command { session, action }).clone())
    }

    /// Returns the answer for the holder. `record` is the entry at the node that has responded.
    fn decode(
        &self,
        request: lock::Request,
        result: Result<Success, Outcome>,
        record: Option<&Record>,
    ) -> Answer {
        match (request, result) {
            (lock::Request::Read, Ok(_)) => {
                record.map_or(Answer::Absent, |record| Answer::Present {
                    version: record.version,
                    has_own_value: holder_of(record) == self.id,
                    expires_in_ms: None,
                })
            }
            (_, Ok(Success::Applied { reply, .. })) => match reply {
                CommandResult::Written(WriteResult::Put { version, .. }) => {
                    Answer::Written(version)
                }
                CommandResult::Written(_) => Answer::Deleted,
                _ => Answer::Rejected,
            },
            (lock::Request::Read, _) => Answer::Failed,
            (lock::Request::Put(_) | lock::Request::Delete(_), Err(Outcome::None)) => {
                Answer::Failed
            }
            _ => Answer::Unknown,
        }
    }
}

fn holder_of(record: &Record) -> HolderId {
    record.value.decode().as_integer().expect("the value is the id of a holder")
}

impl Workload for LockClients {
    fn start(&mut self, context: &mut Context<'_>) {
        (0..self.clients.len()).for_each(|index| self.step(index, context));
    }

    fn wake(&mut self, index: u32, context: &mut Context<'_>) {
        self.step(index as usize, context);
    }

    fn respond(&mut self, _node: u8, response: Response, context: &mut Context<'_>) {
        if let Some(index) = self.client_with_call(response.request) {
            self.end_call(index, response.result.map_err(|failure| failure.outcome), context);
        }
    }

    fn refuse(&mut self, _node: u8, request: RequestId, context: &mut Context<'_>) {
        if let Some(index) = self.client_with_call(request) {
            self.end_call(index, Err(Outcome::None), context);
        }
    }

    fn end_node(&mut self, node: u8, context: &mut Context<'_>) {
        for index in 0..self.clients.len() {
            if self.clients[index].node == node && self.clients[index].call.is_some() {
                self.end_call(index, Err(Outcome::Unknown), context);
            }
        }
    }

    fn progress(
        &mut self,
        node: u8,
        change: &StateChange,
        is_new: bool,
        context: &mut Context<'_>,
    ) {
        // A client's watch misses the changes in a snapshot.
        let StateChange::Applied(applied) = change else { return };
        if is_new {
            self.deadline_and_log_time.1 = applied.log_time;
        }
        for event in applied.outcome.change.iter().flat_map(|change| change.events.iter()) {
            if event.key.keyspace() != self.keyspace.as_str() {
                continue;
            }
            let writer = event.record.as_deref().map(holder_of);
            if is_new {
                self.deadline_and_log_time.0 = event.record.as_ref().and_then(|it| it.deadline);
                let result = self.checker.record_entry(writer);
                self.violation = self.violation.take().or(result.err());
            }
            for index in 0..self.clients.len() {
                let client = &mut self.clients[index];
                if client.node == node
                    && client.attempt.as_ref().is_some_and(|it| Some(it.id) != writer)
                {
                    client.hint(if writer.is_some() {
                        Hint::ForeignWrite
                    } else {
                        Hint::MayBeGone
                    });
                    self.step(index, context);
                }
            }
        }
    }

    fn heal(&mut self, context: &mut Context<'_>) {
        self.is_healed = true;
        for index in 0..self.clients.len() {
            self.clients[index].idle_until_us = 0;
            self.step(index, context);
        }
    }

    fn pending(&self) -> usize {
        self.clients.iter().filter(|client| client.attempt.is_some()).count()
    }

    fn describe(&self, request: RequestId) -> Option<String> {
        let (holder, call) = self.requests.get(&request)?;
        let action = match call {
            lock::Request::Read => "reads the entry",
            lock::Request::Put(_) => "writes its entry",
            lock::Request::Delete(_) => "deletes its entry",
            lock::Request::Resolve => "repeats its last write",
        };
        Some(format!("holder {holder} {action}"))
    }

    fn take_violation(&mut self) -> Option<Violation> {
        self.violation.take()
    }

    fn describe_pending(&self) -> Vec<String> {
        let attempts = self.clients.iter().filter_map(|client| client.attempt.as_ref());
        let mut attempts = Vec::from_iter(attempts);
        attempts.sort_by_key(|attempt| attempt.id);
        attempts
            .iter()
            .map(|attempt| format!("holder {}: {:?}", attempt.id, attempt.holder))
            .collect()
    }

    fn finish(&mut self) -> Result<Summary, Violation> {
        // A run in which the lock never changes hands proves nothing, so it counts as weak.
        let definite = if self.checker.acquisitions() < 2 { 0 } else { self.summary.definite };
        self.violation.take().map_or(Ok(Summary { definite, ..self.summary }), Err)
    }
}
