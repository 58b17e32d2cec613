//! The stores of a run, and its clock.
//!
//! Each store is a real [`StateMachine`]. Three things are models: a lock needs no renewals, a write
//! in doubt keeps its result here instead of in a session, and a CRDT replica is an older entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::call::{ActorId, Answer, BODY, Call, Operation, Reply, StoreId};
use crate::core::kv::{
    Action, Command, CommandResult, FreeSpace, NEWEST_FORMAT, QualifiedKey, Record, StateMachine,
    Write, WriteResult,
};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, Version};
use crate::core::types::error::{Error, ErrorKind, Outcome};
use crate::core::types::value::Encoded;

/// Each store has a machine of its own, so all use the same keyspace.
pub const KEYSPACE: &str = "explore";
/// The messages of the errors that faults cause.
pub const NO_ANSWER: &str = "the store did not answer in time";
pub const REFUSAL: &str = "the store can't be reached";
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
    /// Stores with the same place share their data.
    pub place: String,
    pub id: String,
    pub kind: Kind,
    /// True if the store keeps the namespaces of `KV`.
    pub is_for_kv: bool,
}

#[derive(Default)]
pub struct Stores {
    /// These outlive the run, as the handles do.
    pub models: Vec<StoreModel>,
    machines: Vec<StateMachine>,
    pub elapsed_ms: u64,
    /// Number of changes in all stores.
    pub changes: u64,
    pub locks: Vec<Lock>,
    pub doubts: Vec<Doubt>,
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
    ttl_ms: u64,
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

    pub fn open(&mut self, model: StoreModel) -> StoreId {
        self.models.iter().position(|it| it.place == model.place).unwrap_or_else(|| {
            self.machines.push(empty_machine(self.models.len()));
            self.models.push(model);
            self.models.len() - 1
        })
    }

    pub const fn now(&self) -> UnixMillis {
        START.after(self.elapsed_ms)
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
        self.elapsed_ms = elapsed_ms;
        let (now, mut expired) = (self.now(), Vec::new());
        for (store, machine) in self.machines.iter_mut().enumerate() {
            while let Some(deadline) = machine.next_deadline().filter(|deadline| *deadline <= now)
                && let Some(change) =
                    machine.apply(0, deadline, &Command::new(Action::Advance)).change
            {
                self.changes += 1;
                expired.extend(change.events.iter().map(|event| (store, event.key.clone())));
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
                self.machines[store].stored(key).is_none()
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
        match &call.operation {
            Operation::Read(_) | Operation::List(_) => self.hear(actor, call, None),
            Operation::Write(command) => {
                self.check_room(store, command)?;
                return Ok(Reply::Written(Arc::clone(command), self.apply(actor, store, command)));
            }
            Operation::Resolve(doubt) => return Ok(self.execute_once(*doubt)),
            Operation::Lock { key, ttl_ms, life_ms } => {
                return self.lock(actor, store, key, *ttl_ms, *life_ms);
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
        if self.models[store].kind == Kind::Crdt && actor != BODY {
            for key in command.action.writes().iter().map(Write::key) {
                self.gossip.push(Gossip { store, key: key.clone(), before: machine.stored(key) });
                self.heard.insert((actor, store, key.clone()), self.gossip.len());
            }
        }
        let applied = machine.apply(0, now, command);
        self.changes += u64::from(applied.change.is_some());
        applied.reply
    }

    /// Puts the write of a call in doubt. Returns its number, and the error for its actor.
    pub fn put_in_doubt(&mut self, actor: ActorId, call: &Call) -> (usize, Error) {
        let doubt = match (&call.operation, call.store) {
            (Operation::Resolve(doubt), _) => *doubt,
            (Operation::Write(command), Some(store)) => {
                let command = Arc::clone(command);
                self.doubts.push(Doubt { actor, store, command, is_delayed: false, result: None });
                self.doubts.len() - 1
            }
            _ => unreachable!("only a write can be in doubt"),
        };
        let error = Error::timeout(NO_ANSWER).with_outcome(Outcome::Unknown);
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

    /// Returns the numbers of the writes that a read can miss, because they may not have reached its node.
    pub fn unheard(&self, actor: ActorId, call: &Call) -> impl Iterator<Item = usize> {
        (0..self.gossip.len()).filter(move |number| {
            let Gossip { store, key, .. } = &self.gossip[*number];
            let is_read = match &call.operation {
                Operation::Read(read) => read == key,
                Operation::List(query) => {
                    let key = key.key().as_bytes();
                    key.starts_with(&query.prefix) && key > &query.after[..]
                }
                _ => false,
            };
            let heard = || self.heard.get(&(actor, *store, key.clone())).copied().unwrap_or(0);
            is_read && call.store == Some(*store) && *number >= heard()
        })
    }

    /// Answers a read as if one write, and the later ones of its key, had not arrived.
    pub fn read_without(&mut self, actor: ActorId, call: &Call, missed: usize) -> Reply {
        self.hear(actor, call, Some(missed));
        let Gossip { store, key, before } = &self.gossip[missed];
        let mut replica = self.machines[*store].clone();
        replica.imitate(key, before.as_deref());
        Reply::Stale(Box::new(replica))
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
    ) -> Answer {
        let (lock, condition) = (self.locks.len(), Condition::Absent);
        let value = Encoded::new(&format!("lock-{lock}").into())?;
        let command = single(Write::Put { key: key.clone(), value, ttl: None, condition });
        let CommandResult::Written(WriteResult::Put { version, .. }) =
            self.apply(holder, store, &command)
        else {
            let message =
                format!("the lock {:?} is not acquired: someone else holds it", key.key());
            return Err(Error::already_exists(message).with_outcome(Outcome::None));
        };
        self.locks.push(Lock {
            store,
            key: key.clone(),
            holder,
            life_ms,
            ttl_ms,
            version,
            end: None,
        });
        Ok(Reply::Locked { lock, token: self.machines[store].revision() })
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
            _ => Error::conflict(format!("the lock {key:?} is lost: {reason}")),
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
                let machine = &mut self.machines[lock.store];
                let mut record =
                    Arc::unwrap_or_clone(machine.stored(&lock.key).expect("it is held"));
                record.deadline = Some(deadline);
                machine.imitate(&lock.key, Some(&record));
                self.locks[number].end = Some("expired");
            }
        }
    }
}

fn empty_machine(store: StoreId) -> StateMachine {
    let mut machine = StateMachine::with_log_time(store as u64 + 1, START);
    machine.switch_format(0, NEWEST_FORMAT);
    machine
}

const fn single(write: Write) -> Command {
    Command::new(Action::Write { write, make_room: false })
}
