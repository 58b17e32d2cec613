//! Generates correct histories for the tests of the history checkers.
//!
//! Several clients call a store that follows the specification. Each call takes effect at one
//! instant between its start and its return. The histories are therefore linearizable by
//! construction, and their labels are correct.

use std::sync::Arc;

use plimsoll::check::history::{
    Call, CallResult, CommandId, Delivery, History, LogPosition, Maintenance, MaintenanceKind,
    Observation, Request, ReturnValue,
};
use plimsoll::check::spec::{FullKey, Profile, Rejection, Spec};
use plimsoll::clock::UnixMillis;
use plimsoll::entry::{
    Change, Condition, Entry, Event, Key, ListQuery, Operation, OperationResult, PutOptions, Ttl,
    Version,
};
use plimsoll::error::ErrorKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Increment, QualifiedKey, Write};
use plimsoll::value::{Encoded, Value};

/// Random number generator (xorshift) with a seed.
#[derive(Clone)]
pub struct Dice(u64);

impl Dice {
    pub fn new(seed: u64) -> Self {
        let mut dice = Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        for _ in 0..4 {
            dice.below(1);
        }
        dice
    }

    pub fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        ((self.0 >> 11) % limit.max(1) as u64) as usize
    }

    pub fn percent(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }
}

/// Parameters of generated histories. Fields without a comment are percentages of all calls.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Number of calls.
    pub calls: usize,
    /// Number of clients.
    pub clients: usize,
    /// Number of keys.
    pub keys: usize,
    pub lists: usize,
    pub transactions: usize,
    pub increments: usize,
    /// Percentage of puts with a time to live.
    pub ttl: usize,
    /// Percentage of calls whose client does not learn the outcome.
    pub unknown: usize,
    /// Number of watches.
    pub watches: usize,
    /// Percentage of steps at which the state machine expires entries.
    pub advances: usize,
    /// True if the store is sometimes restored from a backup, which begins a new epoch.
    pub restores: bool,
}

impl Shape {
    pub const TINY: Self = Self {
        calls: 6,
        clients: 3,
        keys: 2,
        lists: 10,
        transactions: 10,
        increments: 0,
        ttl: 0,
        unknown: 8,
        watches: 0,
        advances: 0,
        restores: false,
    };

    pub const FULL: Self = Self {
        calls: 120,
        clients: 5,
        keys: 6,
        lists: 10,
        transactions: 10,
        increments: 0,
        ttl: 25,
        unknown: 10,
        watches: 2,
        advances: 5,
        restores: true,
    };
}

/// Generates a history with these parameters.
pub fn generate(shape: Shape, seed: u64) -> History {
    Generator::new(shape, seed).run()
}

struct Generator {
    shape: Shape,
    dice: Dice,
    spec: Spec,
    index: u64,
    clock: u64,
    log_clock: u64,
    clients: Vec<Client>,
    /// Running commands whose clients have given up.
    adrift: Vec<usize>,
    watches: Vec<Watch>,
    history: History,
}

#[derive(Clone, Default)]
struct Client {
    /// Index of the running call in the history, and whether it has taken effect.
    running: Option<(usize, bool)>,
    seq: u64,
    seen: Vec<Version>,
}

struct Watch {
    keyspace: Keyspace,
    prefix: &'static str,
    after: Option<Version>,
    /// Changes that the watch has not delivered yet.
    waiting: Vec<Change>,
}

pub fn keyspace(index: usize) -> Keyspace {
    Keyspace::new(["apps", "jobs"][index]).unwrap()
}

pub fn key(index: usize) -> Key {
    Key::new(&format!("{}{}", ["a/", "b/"][index % 2], index / 2)).unwrap()
}

impl Generator {
    fn new(shape: Shape, seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let epoch = 1 + dice.below(1_000) as u64;
        let watch = |number: usize| Watch {
            keyspace: keyspace(0),
            prefix: ["", "a/"][number % 2],
            after: [None, Some(Version::Numbered { epoch, revision: 0 })][number / 2 % 2],
            waiting: Vec::new(),
        };
        Self {
            shape,
            dice,
            spec: Spec::new(Profile::MACHINE, epoch),
            index: 0,
            clock: 0,
            log_clock: 1_000,
            clients: vec![Client::default(); shape.clients],
            adrift: Vec::new(),
            watches: (0..shape.watches).map(watch).collect(),
            history: History::default(),
        }
    }

    fn run(mut self) -> History {
        loop {
            self.clock += self.dice.below(3) as u64;
            self.log_clock += self.dice.below(4) as u64;
            let client = self.dice.below(self.clients.len());
            match self.clients[client].running {
                None if self.history.calls.len() < self.shape.calls => self.call(client),
                None if self.clients.iter().all(|client| client.running.is_none()) => break,
                None => {}
                Some((call, false)) if self.dice.percent(self.shape.unknown) => {
                    self.give_up(client, call);
                }
                Some((call, false)) => {
                    self.happen(call);
                    self.clients[client].running = Some((call, true));
                }
                Some((call, true)) => self.finish(client, call),
            }
            self.drift();
            self.upkeep();
            self.watch();
        }
        self.history
    }

    fn call(&mut self, client: usize) {
        let request = self.request(client);
        let Client { seq, .. } = &mut self.clients[client];
        *seq += u64::from(request.is_write());
        let id = CommandId { session: (self.spec.epoch(), client as u64), seq: *seq };
        let position = self.history.calls.len();
        self.history.calls.push(Call {
            id: position as u64,
            client: client as u32,
            node: self.dice.below(3) as u32,
            keyspace: keyspace(usize::from(self.dice.percent(10))),
            command: request.is_write().then(|| Box::new(id)),
            request,
            called_at: self.clock,
            returned_at: None,
            outcome: CallResult::Unknown,
            log_position: None,
        });
        self.clients[client].running = Some((position, false));
    }

    fn request(&mut self, client: usize) -> Request {
        let key = self.key();
        if self.shape.increments > 0 && self.dice.percent(self.shape.increments) {
            let ttl = Ttl::from_ms(3).unwrap().filter(|_| self.dice.percent(self.shape.ttl));
            let options =
                PutOptions { ttl, condition: Increment::condition(self.dice.percent(50)) };
            return match [1, 1, 1, 2, -1, 0, i64::MAX].get(self.dice.below(8)) {
                Some(by) => Request::put(key, Value::from(*by), options),
                None => Request::put(key, Value::from("not a counter"), PutOptions::default()),
            };
        }
        let choice = self.dice.below(100);
        let Shape { lists, transactions, .. } = self.shape;
        if choice < lists {
            let prefix = ["", "", "a/", "b/"][self.dice.below(4)];
            let after = ["", "", "a/0", "a/5"][self.dice.below(4)];
            let query = ListQuery::new().prefix(prefix).after(after);
            return Request::list(query.limit([0, 0, 1, 2][self.dice.below(4)]));
        }
        if choice < lists + transactions {
            let mut operations: Vec<Operation> = Vec::new();
            for _ in 0..1 + self.dice.below(3) {
                let operation = self.operation(client);
                if operations.iter().all(|other| other.key() != operation.key()) {
                    operations.push(operation);
                }
            }
            return Request::transact(operations);
        }
        match self.dice.below(10) {
            0..3 => Request::Get(key),
            3 => Request::Entry(key),
            4 => Request::Has(key),
            5 => {
                let version = self.dice.percent(50).then(|| self.version(client));
                Request::delete(key, version)
            }
            _ => {
                let Operation::Put { key, value, options } = self.put(client) else {
                    unreachable!("it is a put");
                };
                Request::put(key, value, options)
            }
        }
    }

    fn operation(&mut self, client: usize) -> Operation {
        match self.dice.below(6) {
            0 => {
                let if_version = self.dice.percent(50).then(|| self.version(client));
                Operation::Delete { key: self.key(), if_version }
            }
            1 => {
                let version = Condition::Version(self.version(client));
                let condition = if self.dice.percent(50) { Condition::Absent } else { version };
                Operation::Check { key: self.key(), condition }
            }
            _ => self.put(client),
        }
    }

    fn put(&mut self, client: usize) -> Operation {
        let ttl = 1 + self.dice.below(20) as u64;
        let ttl = if self.dice.percent(self.shape.ttl) { ttl } else { 0 };
        let condition = match self.dice.below(5) {
            0 => Condition::Absent,
            1 | 2 => Condition::Version(self.version(client)),
            _ => Condition::None,
        };
        let options = PutOptions { ttl: Ttl::from_ms(ttl).unwrap(), condition };
        Operation::Put { key: self.key(), value: self.dice.below(6).into(), options }
    }

    fn key(&mut self) -> Key {
        key(self.dice.below(self.shape.keys))
    }

    /// Returns the version that the client has seen last, or a recent one of any client.
    fn version(&mut self, client: usize) -> Version {
        let seen = &self.clients[client].seen;
        match seen.last() {
            Some(version) if self.dice.percent(80) => *version,
            _ => {
                let back = self.dice.below(3) as u64;
                let revision = self.spec.revision().saturating_sub(back);
                Version::Numbered { epoch: self.spec.epoch(), revision }
            }
        }
    }

    /// Ends a call without an outcome. A command may still take effect later.
    fn give_up(&mut self, client: usize, call: usize) {
        self.clients[client].running = None;
        let given_up = &mut self.history.calls[call];
        given_up.returned_at = self.dice.percent(50).then_some(self.clock);
        if given_up.request.is_write() {
            self.adrift.push(call);
        }
    }

    fn finish(&mut self, client: usize, call: usize) {
        self.clients[client].running = None;
        let call = &mut self.history.calls[call];
        call.returned_at = Some(self.clock);
        if self.dice.percent(self.shape.unknown / 2) {
            call.outcome = CallResult::Unknown;
        }
        let seen = match &call.outcome {
            CallResult::Ok(ReturnValue::Entry(observation)) => Some(observation.version),
            CallResult::Failed(refusal) => refusal.current,
            _ => None,
        };
        self.clients[client].seen.extend(seen);
    }

    /// Executes a call at the current time.
    fn happen(&mut self, position: usize) {
        let call = self.history.calls[position].clone();
        let now = if call.request.is_write() {
            self.index += 1;
            UnixMillis(self.log_clock)
        } else {
            self.spec.time()
        };
        let before = self.spec.revision();
        self.spec.advance_time(now);
        let outcome = ask(&mut self.spec, &call, now);
        self.tell_watches(before);
        let label = LogPosition { index: self.index, log_time: now, epoch: self.spec.epoch() };
        let call = &mut self.history.calls[position];
        call.log_position = Some(label);
        call.outcome = outcome;
    }

    /// Executes a command whose client has given up, or drops it.
    fn drift(&mut self) {
        if self.adrift.is_empty() || !self.dice.percent(20) {
            return;
        }
        let which = self.dice.below(self.adrift.len());
        let call = self.adrift.swap_remove(which);
        if self.dice.percent(70) {
            self.happen(call);
            self.history.calls[call].outcome = CallResult::Unknown;
        }
    }

    fn upkeep(&mut self) {
        if self.dice.percent(self.shape.advances) {
            self.index += 1;
            let before = self.spec.revision();
            self.spec.remove_expired(UnixMillis(self.log_clock));
            self.tell_watches(before);
            self.note(MaintenanceKind::Advance);
        }
        if self.shape.restores && self.dice.below(400) == 0 {
            self.index += 1;
            self.spec.restore(self.spec.epoch() + 1 + self.dice.below(9) as u64);
            self.spec.advance_time(UnixMillis(self.log_clock));
            // A watch ends with its epoch.
            self.watches.clear();
            self.note(MaintenanceKind::Restore);
        }
    }

    fn note(&mut self, work: MaintenanceKind) {
        let log_time = UnixMillis(self.log_clock);
        let label = LogPosition { index: self.index, log_time, epoch: self.spec.epoch() };
        self.history.maintenance.push(Maintenance { log_position: label, work });
    }

    fn tell_watches(&mut self, before: u64) {
        let epoch = self.spec.epoch();
        let version = |revision| Version::Numbered { epoch, revision };
        if self.spec.revision() == before || self.watches.is_empty() {
            return;
        }
        for made in self.spec.changes_after(version(before)).unwrap() {
            for watch in &mut self.watches {
                let events: Vec<Event> = made
                    .events
                    .iter()
                    .filter(|(keyspace, event)| {
                        *keyspace == watch.keyspace && event.key.as_str().starts_with(watch.prefix)
                    })
                    .map(|(_, event)| event.clone())
                    .collect();
                if !events.is_empty() {
                    watch.waiting.push(Change { revision: version(made.number), events });
                }
            }
        }
    }

    fn watch(&mut self) {
        if self.watches.is_empty() || !self.dice.percent(10) {
            return;
        }
        let number = self.dice.below(self.watches.len());
        let watch = &mut self.watches[number];
        if watch.waiting.is_empty() {
            return;
        }
        let change = watch.waiting.remove(0);
        let after = watch.after.replace(change.revision);
        self.history.deliveries.push(Delivery {
            watch: number as u64,
            client: 100 + number as u32,
            node: 0,
            keyspace: watch.keyspace.clone(),
            prefix: watch.prefix.as_bytes().to_vec(),
            after,
            delivered_at: self.clock,
            change,
        });
    }
}

/// Returns the outcome that the specification gives for a call at this time.
pub fn ask(spec: &mut Spec, call: &Call, now: UnixMillis) -> CallResult {
    let name = |key: &Key| -> FullKey { (call.keyspace.clone(), key.clone()) };
    let not_found =
        || CallResult::failed(Rejection { kind: ErrorKind::NotFound, current: None, index: None });
    match &call.request {
        Request::Get(key) | Request::Entry(key) => spec
            .entry(now, &name(key))
            .map_or_else(not_found, |entry| CallResult::Ok(observed(entry))),
        Request::Has(key) => {
            CallResult::Ok(ReturnValue::Present(spec.entry(now, &name(key)).is_some()))
        }
        Request::List(query) => {
            CallResult::Ok(ReturnValue::page(spec.list(now, &call.keyspace, query)))
        }
        Request::Put(put) if let Some((_, increment)) = increment_of(call) => {
            let added = spec.increment(now, &name(&put.key), increment);
            added.map(observed).map_or_else(CallResult::failed, CallResult::Ok)
        }
        Request::Put(put) => {
            let options = PutOptions { ttl: put.ttl, condition: put.condition };
            match spec.put(now, &name(&put.key), put.value.as_ref().clone(), options) {
                Ok(entry) => CallResult::Ok(observed(entry)),
                Err(refusal) => CallResult::failed(refusal),
            }
        }
        Request::Delete(delete) => match spec.delete(now, &name(&delete.key), delete.if_version) {
            Ok(was_present) => CallResult::Ok(ReturnValue::Present(was_present)),
            Err(refusal) => CallResult::failed(refusal),
        },
        Request::Transact(operations) => match spec.transact(now, &call.keyspace, operations) {
            Ok(results) => CallResult::Ok(ReturnValue::transacted(results)),
            Err(refusal) => CallResult::failed(refusal),
        },
    }
}

fn observed(Entry { value, version, expires_at, .. }: Entry) -> ReturnValue {
    ReturnValue::entry(Observation { value: Arc::new(value), version, expires_at })
}

/// Returns all versions in the outcomes of a history.
pub fn versions(history: &History) -> Vec<Version> {
    let mut versions = Vec::new();
    for call in &history.calls {
        match &call.outcome {
            CallResult::Ok(ReturnValue::Entry(observation)) => versions.push(observation.version),
            CallResult::Ok(ReturnValue::Page(page)) => {
                versions.extend(page.items.iter().map(|item| item.version));
            }
            CallResult::Ok(ReturnValue::Transacted(results)) => {
                versions.extend(results.iter().filter_map(|result| match result {
                    OperationResult::Put(entry) => Some(entry.version),
                    _ => None,
                }));
            }
            CallResult::Failed(refusal) => versions.extend(refusal.current),
            _ => {}
        }
    }
    versions
}

/// Returns the key and the increment of a call, if the state machine takes it for one.
pub fn increment_of(call: &Call) -> Option<(&Key, Increment)> {
    let Request::Put(put) = &call.request else { return None };
    let value = Encoded::new(&put.value.as_integer()?.into()).unwrap();
    let key = QualifiedKey::new(&call.keyspace, &put.key);
    let write = Write::Put { key, value, ttl: put.ttl, condition: put.condition };
    Some((&put.key, Action::Write { write, make_room: false }.increment()?.1))
}
