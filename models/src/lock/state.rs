//! The state of the model `lock`, and the events that change it.

use plimsoll::clock::UnixMillis;
use plimsoll::entry::{Key, Ttl};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Command, CommandResult, QualifiedKey, Write, WriteResult};
use plimsoll::lock::{Answer, Hint, Holder, Phase, Proof, Request, entry_ttl_ms};
use plimsoll::value::Encoded;

use super::Bounds;
use crate::integer_store::IntegerStore;

/// Time to live of the lock, in ticks. A holder renews it after one.
pub(super) const TTL: u64 = 3;
/// Number of ticks by which a new leader's clock can be ahead.
const CLOCK_BOUND: u64 = 1;
const KEY: &str = "lock";

/// A store, two clients and the time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The events that the bounds still allow.
    pub(super) left: Bounds,
    /// Time on the clocks of the clients.
    pub(super) now: u64,
    /// Number of ticks by which the store's clock is ahead.
    pub(super) store_lead: u64,
    store: IntegerStore,
    pub(super) clients: [Client; 2],
    /// True once a client has had a wrong token, or its lock has come back.
    pub(super) has_wrong_token: bool,
    /// What the second client can prove about the first. A holder dies with a write of its work in flight.
    pub(super) proof: Proof,
}

/// A program that takes the lock once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Client {
    /// None until the client starts.
    pub holder: Option<Holder>,
    /// Number of requests that the holder has made.
    pub calls: u8,
    /// Request for whose answer the holder waits.
    pub awaited: Option<Request>,
    /// Read or write whose answer the holder lacks.
    flight: Option<Flight>,
    /// Write that the holder could not resolve, and that can still reach the store.
    pub stray: Option<Request>,
    pub has_forgotten_write: bool,
    /// Token with which the lock has counted as held.
    pub token: Option<u64>,
    has_ended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Flight {
    ToStore(Request),
    ToClient(Answer),
}

/// An event of the model. A number is the index of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// One tick passes.
    Tick,
    /// A new leader starts with a clock that is ahead.
    Jump,
    /// The client asks for the lock.
    Start(usize),
    /// The store executes the client's request.
    Execute(usize),
    /// The store executes the write that the client could not resolve.
    ExecuteStray(usize),
    /// The client receives the answer.
    Deliver(usize),
    /// The client's write times out. It stays in flight.
    TimeOut(usize),
    /// The client's request fails without effect.
    Fail(usize),
    /// The client can't resolve its write.
    Forget(usize),
    /// The client's watch reports a change.
    Hint(usize),
    /// The client releases the lock, or stops waiting.
    Release(usize),
    /// The process of the first client ends.
    Die,
    /// The store executes the last write of that process's work.
    Settle,
}

impl State {
    pub(super) fn new(left: Bounds) -> Self {
        let (store, clients) = (IntegerStore::default(), [Client::default(); 2]);
        Self {
            left,
            now: 0,
            store_lead: 0,
            store,
            clients,
            has_wrong_token: false,
            proof: Proof::None,
        }
    }

    /// Returns the state after an event, or None if the event can't happen.
    pub(super) fn after(&self, event: Event) -> Option<Self> {
        let mut next = self.clone();
        next.apply(event)?;
        for index in 0..2 {
            next.send_request(index);
            next.record_token(index);
        }
        Some(next)
    }

    fn apply(&mut self, event: Event) -> Option<()> {
        let spend = |left: &mut u8| left.checked_sub(1).map(|rest| *left = rest);
        match event {
            Event::Tick => {
                spend(&mut self.left.ticks)?;
                self.now += 1;
            }
            Event::Jump => {
                spend(&mut self.left.jumps)?;
                (self.store_lead == 0).then(|| self.store_lead = CLOCK_BOUND)?;
            }
            // The clients are alike, so the first one starts first.
            Event::Start(index) => {
                (self.clients.iter().position(|it| it.calls == 0 && it.holder.is_none())
                    == Some(index))
                .then_some(())?;
                let holder = Holder::new(TTL, entry_ttl_ms(TTL, CLOCK_BOUND), u64::MAX);
                self.clients[index].holder = Some(holder);
            }
            Event::Execute(index) => {
                let Flight::ToStore(request) = self.clients[index].flight? else { return None };
                self.clients[index].flight = Some(Flight::ToClient(self.execute(index, request)));
            }
            Event::ExecuteStray(index) => {
                let request = self.clients[index].stray.take()?;
                self.execute(index, request);
            }
            Event::Deliver(index) => {
                let Flight::ToClient(answer) = self.clients[index].flight.take()? else {
                    return None;
                };
                let client = &mut self.clients[index];
                client.awaited.take()?;
                client.holder.as_mut()?.answer_with_proof(self.now, answer, self.proof);
            }
            Event::TimeOut(index) => {
                spend(&mut self.left.faults)?;
                self.clients[index].awaited.filter(|request| *request != Request::Read)?;
                self.clients[index].answer(self.now, Answer::Unknown)?;
            }
            Event::Fail(index) => {
                spend(&mut self.left.faults)?;
                let client = &mut self.clients[index];
                (client.flight.take()? == Flight::ToStore(client.awaited?)).then_some(())?;
                client.answer(self.now, Answer::Failed)?;
            }
            Event::Forget(index) => {
                spend(&mut self.left.forgotten)?;
                let client = &mut self.clients[index];
                client.awaited.filter(|request| *request == Request::Resolve)?;
                if let Some(Flight::ToStore(write)) = client.flight.take() {
                    client.stray = Some(write);
                }
                client.has_forgotten_write = true;
                client.answer(self.now, Answer::Unresolvable)?;
            }
            Event::Hint(index) => {
                spend(&mut self.left.hints)?;
                self.clients[index].holder.as_mut()?.hint(Hint::MayBeGone);
            }
            Event::Release(index) => {
                spend(&mut self.left.releases)?;
                self.clients[index].holder.as_mut()?.release(self.now);
            }
            Event::Die => self.kill_first_client()?,
            Event::Settle => (self.proof == Proof::Ended).then(|| self.proof = Proof::Settled)?,
        }
        if matches!(event, Event::Tick | Event::Jump) {
            self.apply_to_store(Action::Advance);
        }
        Some(())
    }

    /// Its request stays in flight, even beyond the point at which a real store has settled it.
    fn kill_first_client(&mut self) -> Option<()> {
        self.left.deaths = self.left.deaths.checked_sub(1)?;
        self.proof = if self.token(0).is_some() { Proof::Ended } else { Proof::Settled };
        self.clients[0].holder.take().map(drop)
    }

    fn send_request(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let Some(holder) = client.holder.as_mut().filter(|_| client.calls < self.left.calls) else {
            return;
        };
        let Some(request) = holder.poll(self.now) else { return };
        client.calls += 1;
        client.awaited = Some(request);
        // The store executes a write at most once, so resolving it means to wait for its answer.
        if request != Request::Resolve
            && let Some(Flight::ToStore(write)) = client.flight.replace(Flight::ToStore(request))
        {
            client.stray = Some(write);
        }
    }

    fn execute(&mut self, index: usize, request: Request) -> Answer {
        let keyspace = Keyspace::new("model").expect("the name is valid");
        let key = QualifiedKey::new(&keyspace, &Key::new(KEY).expect("the key is valid"));
        let write = match request {
            Request::Put(condition) => {
                let value = Encoded::new(&index.into()).expect("an integer is small");
                let ttl = Ttl::from_ms(entry_ttl_ms(TTL, CLOCK_BOUND)).expect("the ttl is short");
                Write::Put { key, value, ttl, condition }
            }
            Request::Delete(version) => Write::Delete { key, if_version: Some(version) },
            Request::Read | Request::Resolve => {
                let Some((_, version)) = self.store.get(KEY) else { return Answer::Absent };
                let has_own_value = self.owner() == Some(index);
                return Answer::Present { version, has_own_value, expires_in_ms: None };
            }
        };
        match self.apply_to_store(Action::Write { write, make_room: false }) {
            CommandResult::Written(WriteResult::Put { version, .. }) => Answer::Written(version),
            CommandResult::Written(_) => Answer::Deleted,
            _ => Answer::Rejected,
        }
    }

    fn apply_to_store(&mut self, action: Action) -> CommandResult {
        let timestamp = UnixMillis(self.now + self.store_lead);
        self.store.machine.apply(0, timestamp, &Command::new(action)).reply
    }

    fn record_token(&mut self, index: usize) {
        let other_token = self.clients[1 - index].token;
        let token = self.token(index);
        let client = &mut self.clients[index];
        self.has_wrong_token |= match (client.token, token) {
            (_, None) => false,
            (None, Some(_)) => token <= other_token,
            (Some(_), Some(_)) => client.has_ended || token != client.token,
        };
        client.has_ended |= client.token.is_some() && token.is_none();
        client.token = client.token.or(token);
    }

    /// Returns the token of a client whose lock counts as held.
    pub(super) fn token(&self, index: usize) -> Option<u64> {
        match self.clients[index].holder?.phase(self.now) {
            Phase::Held { token } => Some(token),
            _ => None,
        }
    }

    /// Returns the client whose entry the store has.
    pub(super) fn owner(&self) -> Option<usize> {
        self.store.get(KEY).map(|(value, _)| value as usize)
    }
}

impl Client {
    fn answer(&mut self, now: u64, answer: Answer) -> Option<()> {
        self.awaited.take()?;
        self.holder.as_mut()?.answer(now, answer);
        Some(())
    }

    /// Returns the answer that is on its way to the client.
    pub fn pending_answer(&self) -> Option<Answer> {
        match self.flight? {
            Flight::ToClient(answer) => Some(answer),
            Flight::ToStore(_) => None,
        }
    }
}
