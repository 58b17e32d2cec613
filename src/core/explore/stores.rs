//! The stores of a run, and its clock.
//!
//! Each store is a real [`StateMachine`]. Three things are models: a lock needs no renewals, a write
//! in doubt keeps its result here instead of in a session, and a CRDT replica is an older entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::call::{ActorId, Answer, BODY, Call, Operation, Reply, StoreId};
use crate::core::kv::{
    Action, Command, CommandResult, FreeSpace, QualifiedKey, Record, StateMachine, Write,
    WriteResult,
};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, Ttl, Version};
use crate::core::types::error::{Error, ErrorKind, Outcome};
use crate::core::types::value::Encoded;

/// Each store has a machine of its own, so all use the same keyspace.
pub const KEYSPACE: &str = "explore";
/// The messages of the errors that faults cause.
const NO_ANSWER: &str = "the store did not answer in time";
const REFUSAL: &str = "the store can't be reached";
const OVERLOAD: &str = "the store has too many calls";
/// Time that the leader of a Raft store may take to remove an expired entry.
const EXPIRY_LAG_MS: u64 = 100;
/// Time at which each run starts: January 2027.
pub const START: UnixMillis = UnixMillis(1_800_000_000_000);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Memory { entries_max: usize },
    Sql,
    Raft,
    Crdt,
}

pub struct StoreModel {
    /// Names of the place of its data. Stores that have one in common share their data.
    pub places: Vec<String>,
    /// Set if other places may still mean the same data: a text that such stores have in common, and
    /// the name of the engine.
    pub likeness: Option<(String, String)>,
    pub id: String,
    pub kind: Kind,
    /// True if the store keeps the namespaces of `KV`.
    pub is_for_kv: bool,
    /// The folder of a Raft store without peers, where a waiter can prove that a holder has crashed.
    pub lone_folder: Option<String>,
}

#[derive(Default)]
pub struct Stores {
    /// These outlive the run, as the handles do.
    pub models: Vec<StoreModel>,
    machines: Vec<StateMachine>,
    pub elapsed_ms: u64,
    /// Microseconds by which the clock of the actors is ahead of `elapsed_ms`.
    pub fraction_us: u64,
    /// Number of changes in all stores.
    pub changes: u64,
    pub locks: Vec<Lock>,
    /// The crashed actors whose end a waiter can prove.
    pub ended_holders: Vec<ActorId>,
    pub doubts: Vec<Doubt>,
    /// The changes that actors have made in Raft stores, in order.
    authors: Vec<Author>,
    /// For a Raft store, what reads may still see although it has expired.
    lags: BTreeMap<StoreId, Lag>,
    /// The writes of actors to CRDT stores, in order.
    gossip: Vec<Gossip>,
    /// For an actor and a key, the length of the start of `gossip` that has reached the actor's node.
    heard: BTreeMap<(ActorId, StoreId, QualifiedKey), usize>,
}

pub struct Lock {
    pub store: StoreId,
    pub key: QualifiedKey,
    pub holder: ActorId,
    pub life_ms: u64,
    pub ttl_ms: u64,
    /// True if a waiter with a proof of the holder's crash may take the lock before it expires.
    passes_on: bool,
    version: Version,
    /// The `reason` of its end, once that is not a matter of its entry.
    end: Option<&'static str>,
}

/// A write whose outcome its actor was not told.
pub struct Doubt {
    pub actor: ActorId,
    pub store: StoreId,
    pub command: Arc<Command>,
    /// True if it is still on its way.
    pub is_delayed: bool,
    result: Option<CommandResult>,
}

struct Author {
    actor: ActorId,
    store: StoreId,
    revision: u64,
    at_ms: u64,
}

struct Lag {
    before: StateMachine,
    deadline: UnixMillis,
    keys: Vec<QualifiedKey>,
}

struct Gossip {
    store: StoreId,
    key: QualifiedKey,
    before: Option<Arc<Record>>,
}

impl Stores {
    /// Returns the same stores without data.
    pub fn emptied(self) -> Self {
        let machines = (0..self.models.len()).map(empty_machine).collect();
        Self { models: self.models, machines, ..Self::default() }
    }

    /// Returns the open stores that have the data of a model.
    pub fn find(&self, model: &StoreModel) -> impl Iterator<Item = StoreId> {
        let has_place =
            |it: &StoreModel| it.places.iter().any(|place| model.places.contains(place));
        (0..self.models.len()).filter(move |store| has_place(&self.models[*store]))
    }

    /// Returns the store for a model, and false if it may have the data of another one.
    pub fn open(&mut self, model: StoreModel) -> (StoreId, bool) {
        if let [store, ref others @ ..] = Vec::from_iter(self.find(&model))[..] {
            let places = &mut self.models[store].places;
            places.retain(|place| !model.places.contains(place));
            places.extend(model.places);
            return (store, others.is_empty());
        }
        let mut pairs =
            self.models.iter().filter_map(|it| it.likeness.as_ref().zip(model.likeness.as_ref()));
        let is_certain = !pairs.any(|(old, new)| old.0 == new.0 && old.1 != new.1);
        self.machines.push(empty_machine(self.models.len()));
        self.models.push(model);
        (self.models.len() - 1, is_certain)
    }

    pub const fn now(&self) -> UnixMillis {
        START.after(self.elapsed_ms)
    }

    /// Returns the time since the start of the run, as the actors read it.
    pub const fn elapsed_us(&self) -> u64 {
        self.elapsed_ms.saturating_mul(1_000).saturating_add(self.fraction_us)
    }

    /// Returns the Unix time that the actors read, in microseconds.
    pub const fn now_us(&self) -> u64 {
        self.elapsed_us().saturating_add(START.0 * 1_000)
    }

    pub fn machine(&self, store: StoreId) -> &StateMachine {
        &self.machines[store]
    }

    /// Returns the times at which entries expire, as elapsed milliseconds.
    pub fn deadlines(&self) -> impl Iterator<Item = u64> {
        let machines = self.machines.iter().filter(|machine| machine.expiring_len() > 0);
        machines.flat_map(StateMachine::deadlines).map(|deadline| deadline.0 - START.0)
    }

    pub fn next_deadline(&self) -> Option<u64> {
        self.machines.iter().filter_map(StateMachine::next_deadline).min().map(|it| it.0 - START.0)
    }

    /// Lets time pass, and returns the keys that have expired.
    pub fn advance_to(&mut self, elapsed_ms: u64) -> Vec<(StoreId, QualifiedKey)> {
        // The whole milliseconds of the fraction are a part of the time that passes.
        let passed_ms = elapsed_ms.saturating_sub(self.elapsed_ms);
        self.fraction_us -= passed_ms.min(self.fraction_us / 1_000) * 1_000;
        self.elapsed_ms = elapsed_ms;
        let (now, mut expired) = (self.now(), Vec::new());
        let is_recent = |deadline: UnixMillis| now <= deadline.after(EXPIRY_LAG_MS);
        self.lags.retain(|_, lag| is_recent(lag.deadline));
        for (store, machine) in self.machines.iter_mut().enumerate() {
            while let Some(deadline) = machine.next_deadline().filter(|deadline| *deadline <= now)
                && let before = (self.models[store].kind == Kind::Raft && is_recent(deadline))
                    .then(|| machine.clone())
                && let Some(change) =
                    machine.apply(0, deadline, &Command::new(Action::Advance)).change
            {
                self.changes += 1;
                let keys = || change.events.iter().map(|event| event.key.clone());
                expired.extend(keys().map(|key| (store, key)));
                if let Some(before) = before {
                    let lag = self.lags.entry(store).or_insert(Lag {
                        before,
                        deadline,
                        keys: Vec::new(),
                    });
                    lag.keys.extend(keys());
                }
            }
        }
        expired
    }

    /// Returns true if a call has nothing to wait for.
    pub fn can_answer(&self, call: &Call) -> bool {
        match (&call.operation, call.store) {
            (Operation::Sleep, _) => false,
            (Operation::Lost(lock), _) => self.end_of_lock(*lock).is_some(),
            (Operation::Lock { key, .. }, Some(store)) => {
                self.machines[store].stored(key).is_none() || self.is_abandoned(store, key)
            }
            (Operation::Next(prefix, after), Some(store)) => {
                self.machines[store].changes_after(*after).is_none_or(|changes| {
                    let mut events = changes.flat_map(|change| change.events.iter());
                    events.any(|event| event.key.key().as_bytes().starts_with(prefix))
                })
            }
            _ => true,
        }
    }

    pub fn execute(&mut self, actor: ActorId, call: &Call) -> Answer {
        let Some(store) = call.store else { return Ok(Reply::Done) };
        // Once anybody has seen an expiry, it has happened for all.
        if self.may_miss_expiry(call)
            || matches!(call.operation, Operation::Watch(_) | Operation::Next(..))
        {
            self.lags.remove(&store);
        }
        match &call.operation {
            Operation::Read(_) | Operation::List(_) => self.hear(actor, call, None),
            Operation::Write(command) => {
                self.check_room(store, command)?;
                return Ok(Reply::Written(Arc::clone(command), self.apply(actor, store, command)));
            }
            Operation::Resolve(doubt) => return Ok(self.execute_once(*doubt)),
            Operation::Lock { key, ttl_ms, life_ms, keep_after_crash } => {
                return self.lock(actor, store, key, *ttl_ms, *life_ms, *keep_after_crash);
            }
            Operation::Release(lock) => self.release(*lock)?,
            _ => {}
        }
        Ok(Reply::Done)
    }

    fn check_room(&self, store: StoreId, command: &Command) -> Result<(), Error> {
        let (machine, action) = (&self.machines[store], &command.action);
        match self.models[store].kind {
            Kind::Memory { entries_max }
                if matches!(
                    machine.free_space_for(action.writes(), entries_max, self.now()),
                    FreeSpace::None
                ) && machine.rejection(action, self.now()).is_none() =>
            {
                Err(Error::full(entries_max))
            }
            _ => Ok(()),
        }
    }

    fn apply(&mut self, actor: ActorId, store: StoreId, command: &Command) -> CommandResult {
        let (now, machine) = (self.now(), &mut self.machines[store]);
        self.lags.remove(&store);
        if self.models[store].kind == Kind::Crdt && actor != BODY {
            for key in command.action.writes().iter().map(Write::key) {
                self.gossip.push(Gossip { store, key: key.clone(), before: machine.stored(key) });
                self.heard.insert((actor, store, key.clone()), self.gossip.len());
            }
        }
        let applied = machine.apply(0, now, command);
        self.changes += u64::from(applied.change.is_some());
        if let Some(change) = &applied.change
            && self.models[store].kind == Kind::Raft
            && actor != BODY
        {
            let revision = change.revision;
            self.authors.push(Author { actor, store, revision, at_ms: self.elapsed_ms });
        }
        applied.reply
    }

    /// Returns the time of the change for which a watch waits, if that change can be late.
    ///
    /// A read finds the write of another process at once, but its change still has to reach the watch.
    pub fn time_of_foreign_change(&self, actor: ActorId, call: &Call) -> Option<u64> {
        let Operation::Next(prefix, after) = &call.operation else { return None };
        let store = call.store?;
        let next = self.machines[store].changes_after(*after)?.find(|change| {
            change.events.iter().any(|event| event.key.key().as_bytes().starts_with(prefix))
        })?;
        let mut since = self
            .authors
            .iter()
            .filter(|author| author.store == store && author.revision >= next.revision);
        // An actor that has written this change or a later one has caught up.
        if since.clone().any(|author| author.actor == actor) {
            return None;
        }
        since.find(|author| author.revision == next.revision).map(|author| author.at_ms)
    }

    /// Returns the error of a call that a fault has kept from having an effect.
    pub fn refusal(&self, call: &Call, kind: ErrorKind) -> Error {
        // A node reports an outcome also for a read, and a database does not. The handle adds that of a write.
        let is_sql = call.store.is_some_and(|store| self.models[store].kind == Kind::Sql);
        if is_sql {
            return injected(kind);
        }
        injected(kind).with_outcome(Outcome::None)
    }

    /// Puts the write of a call in doubt. Returns its number, and the error for its actor.
    pub fn put_in_doubt(&mut self, actor: ActorId, call: &Call, kind: ErrorKind) -> (usize, Error) {
        let doubt = match (&call.operation, call.store) {
            (Operation::Resolve(doubt), _) => *doubt,
            (Operation::Write(command), Some(store)) => {
                let command = Arc::clone(command);
                self.doubts.push(Doubt { actor, store, command, is_delayed: false, result: None });
                self.doubts.len() - 1
            }
            _ => unreachable!("only a write can be in doubt"),
        };
        let error = injected(kind).with_outcome(Outcome::Unknown);
        let can_resolve = self.models[self.doubts[doubt].store].kind == Kind::Raft;
        (doubt, if can_resolve { error.with_detail("operation", doubt.to_string()) } else { error })
    }

    pub fn delay(&mut self, doubt: usize) {
        self.doubts[doubt].is_delayed = self.doubts[doubt].result.is_none();
    }

    /// Executes a write in doubt unless that has happened, and returns its result.
    pub fn execute_once(&mut self, doubt: usize) -> Reply {
        let Doubt { actor, store, ref command, ref result, .. } = self.doubts[doubt];
        let command = Arc::clone(command);
        let result = result.clone().unwrap_or_else(|| self.apply(actor, store, &command));
        (self.doubts[doubt].result, self.doubts[doubt].is_delayed) = (Some(result.clone()), false);
        Reply::Written(command, result)
    }

    /// Returns the numbers of the writes that a read or a delete can miss, because they may not have reached its node.
    pub fn unheard(&self, actor: ActorId, call: &Call) -> impl Iterator<Item = usize> {
        (0..self.gossip.len()).filter(move |number| {
            let Gossip { store, key, .. } = &self.gossip[*number];
            let heard = || self.heard.get(&(actor, *store, key.clone())).copied().unwrap_or(0);
            call.shows(key) && call.store == Some(*store) && *number >= heard()
        })
    }

    /// Answers a read or a delete as if one write, and the later ones of its key, had not arrived.
    pub fn read_without(&mut self, actor: ActorId, call: &Call, missed: usize) -> Reply {
        self.hear(actor, call, Some(missed));
        let Gossip { store, key, before } = &self.gossip[missed];
        if let Operation::Write(command) = &call.operation {
            let has_key = before.as_ref().is_some_and(|record| record.is_live(self.now()));
            self.apply(actor, *store, command);
            return Reply::Written(
                Arc::clone(command),
                CommandResult::Written(WriteResult::Deleted(has_key)),
            );
        }
        let mut replica = self.machines[*store].clone();
        replica.imitate(key, before.as_deref());
        Reply::Stale(Box::new(replica), self.now())
    }

    /// Returns true if a read can find an entry that has just expired.
    pub fn may_miss_expiry(&self, call: &Call) -> bool {
        let lag = call.store.and_then(|store| self.lags.get(&store));
        !matches!(call.operation, Operation::Write(_))
            && lag.is_some_and(|lag| lag.keys.iter().any(|key| call.shows(key)))
    }

    pub fn read_before_expiry(&self, call: &Call) -> Reply {
        let Lag { before, deadline, .. } = &self.lags[&call.store.expect("a read has a store")];
        Reply::Stale(Box::new(before.clone()), UnixMillis(deadline.0 - 1))
    }

    /// Records what a read has seen, because a node never goes back.
    fn hear(&mut self, actor: ActorId, call: &Call, missed: Option<usize>) {
        for number in Vec::from_iter(self.unheard(actor, call)) {
            let Gossip { store, key, .. } = &self.gossip[number];
            if missed.is_none_or(|missed| number < missed || self.gossip[missed].key != *key) {
                self.heard.insert((actor, *store, key.clone()), number + 1);
            }
        }
    }

    fn lock(
        &mut self,
        holder: ActorId,
        store: StoreId,
        key: &QualifiedKey,
        ttl_ms: u64,
        life_ms: u64,
        keep_after_crash: bool,
    ) -> Answer {
        let lock = self.locks.len();
        let condition = match self.lock_at(store, key) {
            Some(old) if self.is_abandoned(store, key) => Condition::Version(old.version),
            _ => Condition::Absent,
        };
        let value = Encoded::new(&format!("lock-{lock}").into())?;
        let ttl = Ttl::from_ms(life_ms)?;
        let command = single(Write::Put { key: key.clone(), value, ttl, condition });
        let CommandResult::Written(WriteResult::Put { version, .. }) =
            self.apply(holder, store, &command)
        else {
            let meets_data = self.lock_at(store, key).is_none();
            let error = if meets_data {
                Error::already_exists(
                    "its key holds data that is not a lock; give the lock a key of its own",
                )
                .with_detail("reason", "not_a_lock")
            } else {
                Error::already_exists("someone else holds it")
            };
            let error = error.context(format_args!("the lock {:?} is not acquired", key.key()));
            return Err(error.with_outcome(Outcome::None));
        };
        // A watch sees the deadline of this write. The entry then stays, as if the holder renewed it.
        self.set_deadline(store, key, None);
        let passes_on = !keep_after_crash && self.models[store].lone_folder.is_some();
        self.locks.push(Lock {
            store,
            key: key.clone(),
            holder,
            life_ms,
            ttl_ms,
            passes_on,
            version,
            end: None,
        });
        Ok(Reply::Locked { lock, token: self.machines[store].revision() })
    }

    /// Returns the lock whose entry a key has.
    fn lock_at(&self, store: StoreId, key: &QualifiedKey) -> Option<&Lock> {
        let version = self.machines[store].stored(key)?.version;
        self.locks
            .iter()
            .find(|lock| lock.store == store && lock.key == *key && lock.version == version)
    }

    /// Returns true if an actor has left the entry of a lock that a proof of its crash would free.
    pub fn has_lock_that_passes_on(&self, holder: ActorId) -> bool {
        let mut entries = self.locks.iter().filter_map(|lock| self.lock_at(lock.store, &lock.key));
        entries.any(|lock| lock.holder == holder && lock.passes_on)
    }

    /// Returns true if a waiter may overwrite the entry of a lock, because its holder has crashed.
    fn is_abandoned(&self, store: StoreId, key: &QualifiedKey) -> bool {
        let Some(lock) = self.lock_at(store, key) else { return false };
        // The node first finishes the holder's writes to the Raft stores of its folder.
        let is_unfinished = |doubt: &Doubt| {
            let is_in_folder =
                self.models[doubt.store].lone_folder == self.models[store].lone_folder;
            doubt.actor == lock.holder && doubt.is_delayed && is_in_folder
        };
        lock.passes_on
            && self.ended_holders.contains(&lock.holder)
            && !self.doubts.iter().any(is_unfinished)
    }

    /// Returns the deadline that a renewal would give an entry, if it is that of a lock that is held.
    pub fn renewed_deadline(&self, store: StoreId, version: Version) -> Option<UnixMillis> {
        let is_held =
            |lock: &&Lock| lock.store == store && lock.version == version && lock.end.is_none();
        let lock = self.locks.iter().find(is_held)?;
        Some(self.now().after(lock.life_ms))
    }

    /// Returns the `reason` why a lock is no longer held, or None if it is.
    pub fn end_of_lock(&self, lock: usize) -> Option<&'static str> {
        let Lock { store, key, version, end, .. } = &self.locks[lock];
        let is_removed =
            || self.machines[*store].stored(key).is_none_or(|it| it.version != *version);
        end.or_else(|| is_removed().then_some("removed"))
    }

    pub fn lock_error(&self, lock: usize) -> Option<Error> {
        let (key, reason) = (self.locks[lock].key.key(), self.end_of_lock(lock)?);
        let error = match reason {
            "released" => Error::new(ErrorKind::Canceled, format!("the lock {key:?} is released")),
            _ => {
                let problem = match reason {
                    "removed" => "its entry was removed or overwritten",
                    _ => "no renewal was confirmed within its ttl",
                };
                Error::conflict(format!("the lock {key:?} is lost: {problem}"))
            }
        };
        Some(error.with_detail("reason", reason).with_retryable(false))
    }

    pub fn release(&mut self, lock: usize) -> Result<(), Error> {
        let end = self.end_of_lock(lock).unwrap_or("released");
        self.locks[lock].end = Some(end);
        let Lock { holder, store, ref key, version, .. } = self.locks[lock];
        self.apply(
            holder,
            store,
            &single(Write::Delete { key: key.clone(), if_version: Some(version) }),
        );
        (end != "released").then(|| self.lock_error(lock)).flatten().map_or(Ok(()), Err)
    }

    /// Ends the locks that can't outlast a pause of their holder. Their entries get a deadline.
    pub fn pause_holder(&mut self, holder: ActorId, pause_ms: u64) {
        for number in 0..self.locks.len() {
            let lock = &self.locks[number];
            if lock.holder == holder
                && pause_ms >= lock.ttl_ms
                && self.end_of_lock(number).is_none()
            {
                let deadline = self.now().after(lock.life_ms);
                let key = lock.key.clone();
                self.set_deadline(lock.store, &key, Some(deadline));
                self.locks[number].end = Some("expired");
            }
        }
    }

    /// Changes the deadline of a held lock's entry, without a revision.
    fn set_deadline(&mut self, store: StoreId, key: &QualifiedKey, deadline: Option<UnixMillis>) {
        let machine = &mut self.machines[store];
        let mut record = Arc::unwrap_or_clone(machine.stored(key).expect("the lock is held"));
        record.deadline = deadline;
        machine.imitate(key, Some(&record));
    }
}

/// Returns the error of a fault.
pub fn injected(kind: ErrorKind) -> Error {
    let message = match kind {
        ErrorKind::Timeout => NO_ANSWER,
        ErrorKind::RateLimited => OVERLOAD,
        _ => REFUSAL,
    };
    Error::new(kind, message)
}

/// Returns true if a text has the message of such an error.
#[must_use]
pub fn is_injected(text: &str) -> bool {
    [NO_ANSWER, REFUSAL, OVERLOAD].iter().any(|message| text.contains(message))
}

fn empty_machine(store: StoreId) -> StateMachine {
    StateMachine::with_log_time(store as u64 + 1, START)
}

const fn single(write: Write) -> Command {
    Command::new(Action::Write { write, make_room: false })
}
