//! The stores of a run, and their clock.
//!
//! Each store is a real [`StateMachine`]. Three things around it are models:
//!
//! | module | model |
//! |---|---|
//! | `locks` | a lock needs no renewals |
//! | `doubts` | a write with an unknown outcome keeps its result here, instead of in a client session |
//! | `staleness` | a replica that is behind is an older entry, or an older copy of the machine |

mod doubts;
mod locks;
mod staleness;

use std::sync::Arc;

use super::call::{ActorId, Answer, Call, Operation, Reply, StoreId};
use crate::core::kv::{
    Action, Command, CommandResult, FreeSpace, KeyEvent, QualifiedKey, StateMachine,
};
use crate::core::types::clock::UnixMillis;
use crate::core::types::error::Error;
use doubts::Doubt;
pub use doubts::{injected, is_injected};
use locks::Lock;
use staleness::Staleness;

/// Each store has a machine of its own, so all use the same keyspace.
pub const KEYSPACE: &str = "explore";
/// Time at which each run starts: January 2027.
const START: UnixMillis = UnixMillis(1_800_000_000_000);

/// Kind of the real store. It decides which faults a call can have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Memory { entries_max: usize },
    Sql,
    Raft,
    Crdt,
}

/// What the scheduler knows about a real store.
pub struct StoreModel {
    /// Names of the place of its data. Stores that have one in common share their data.
    pub places: Vec<String>,
    /// Set if other places may still mean the same data.
    pub likeness: Option<Likeness>,
    pub id: String,
    pub kind: Kind,
    /// True if the store keeps the namespaces of `KV`.
    pub is_for_kv: bool,
    /// The folder of a Raft store without peers, where a waiter can prove that a holder has crashed.
    pub lone_folder: Option<String>,
}

/// What a store has in common with others that may have the same data, although their places differ.
pub struct Likeness {
    pub common_text: String,
    /// Name of the engine. The stores of one engine have the same data only at the same place.
    pub engine: String,
}

impl StoreModel {
    fn may_have_data_of(&self, other: &Self) -> bool {
        let (Some(own), Some(other)) = (&self.likeness, &other.likeness) else { return false };
        own.common_text == other.common_text && own.engine != other.engine
    }
}

#[derive(Default)]
pub struct Stores {
    /// These outlive the run, as the handles do.
    pub models: Vec<StoreModel>,
    machines: Vec<StateMachine>,
    /// Time since the start of the run, in milliseconds.
    pub elapsed_ms: u64,
    /// Microseconds by which the clock of the actors is ahead of `elapsed_ms`.
    pub fraction_us: u64,
    /// Number of changes in all stores.
    pub changes: u64,
    pub locks: Vec<Lock>,
    /// The crashed actors whose end a waiter can prove.
    pub ended_holders: Vec<ActorId>,
    pub doubts: Vec<Doubt>,
    staleness: Staleness,
}

/// A key that has expired.
pub struct Expired {
    pub store: StoreId,
    pub key: QualifiedKey,
}

impl Stores {
    /// Returns the same stores without data.
    pub fn emptied(self) -> Self {
        let machines = (0..self.models.len()).map(empty_machine).collect();
        Self { models: self.models, machines, ..Self::default() }
    }

    /// Returns the open stores that have the data of a model.
    pub fn find(&self, model: &StoreModel) -> impl Iterator<Item = StoreId> {
        (0..self.models.len()).filter(move |store| {
            self.models[*store].places.iter().any(|place| model.places.contains(place))
        })
    }

    /// Returns the store for a model, and false if it may have the data of another one.
    pub fn open(&mut self, model: StoreModel) -> (StoreId, bool) {
        let same_stores: Vec<_> = self.find(&model).collect();
        if let Some(&store) = same_stores.first() {
            // The model may know further names for the place.
            let places = &mut self.models[store].places;
            places.retain(|place| !model.places.contains(place));
            places.extend(model.places);
            return (store, same_stores.len() == 1);
        }

        let store = self.models.len();
        let is_certain = !self.models.iter().any(|open| open.may_have_data_of(&model));
        self.machines.push(empty_machine(store));
        self.models.push(model);
        (store, is_certain)
    }

    pub fn machine(&self, store: StoreId) -> &StateMachine {
        &self.machines[store]
    }

    /// Returns the kind of the store of a call, if it has one.
    pub fn kind_of(&self, call: &Call) -> Option<Kind> {
        call.store.map(|store| self.models[store].kind)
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

    /// Returns the times at which entries expire, as elapsed milliseconds.
    pub fn deadlines(&self) -> impl Iterator<Item = u64> {
        let machines = self.machines.iter().filter(|machine| machine.expiring_len() > 0);
        machines.flat_map(StateMachine::deadlines).map(|deadline| deadline.0 - START.0)
    }

    /// Returns the earliest of the [`Self::deadlines`].
    pub fn next_deadline(&self) -> Option<u64> {
        let deadline = self.machines.iter().filter_map(StateMachine::next_deadline).min()?;
        Some(deadline.0 - START.0)
    }

    /// Lets time pass, and returns the keys that have expired.
    pub fn advance_to(&mut self, elapsed_ms: u64) -> Vec<Expired> {
        // The whole milliseconds of the fraction are a part of the time that passes.
        let passed_ms = elapsed_ms.saturating_sub(self.elapsed_ms);
        self.fraction_us -= passed_ms.min(self.fraction_us / 1_000) * 1_000;
        self.elapsed_ms = elapsed_ms;
        self.forget_old_expiries();

        let mut expired = Vec::new();
        for store in 0..self.machines.len() {
            while let Some(keys) = self.expire_earliest(store) {
                expired.extend(keys.into_iter().map(|key| Expired { store, key }));
            }
        }
        expired
    }

    /// Removes the entries with the earliest deadline if that has passed, and returns their keys.
    fn expire_earliest(&mut self, store: StoreId) -> Option<Vec<QualifiedKey>> {
        let deadline = self.machines[store].next_deadline()?;
        if deadline > self.now() {
            return None;
        }
        let before = self.can_miss_expiry_at(store, deadline).then(|| self.machines[store].clone());
        let change =
            self.machines[store].apply(0, deadline, &Command::new(Action::Advance)).change?;
        self.changes += 1;

        let keys: Vec<_> = change.events.iter().map(|event| event.key.clone()).collect();
        if let Some(before) = before {
            self.record_expiry(store, before, deadline, &keys);
        }
        Some(keys)
    }

    /// Returns true if a call has nothing to wait for.
    pub fn can_answer(&self, call: &Call) -> bool {
        match (&call.operation, call.store) {
            (Operation::Sleep, _) => false,
            (Operation::Lost(lock), _) => self.end_of_lock(*lock).is_some(),
            (Operation::Lock(request), Some(store)) => {
                let is_free = self.machines[store].stored(&request.key).is_none();
                is_free || self.is_abandoned(store, &request.key)
            }
            (Operation::Next { prefix, after }, Some(store)) => {
                let machine = &self.machines[store];
                // A watch whose changes are no longer in the history fails at once.
                machine.changes_after(*after).is_none()
                    || next_event(machine, prefix, *after).is_some()
            }
            _ => true,
        }
    }

    /// Answers a call without a fault.
    pub fn execute(&mut self, actor: ActorId, call: &Call) -> Answer {
        let Some(store) = call.store else { return Ok(Reply::Done) };

        // Once anybody has seen an expiry, it has happened for all.
        let is_watch = matches!(call.operation, Operation::Watch(_) | Operation::Next { .. });
        if is_watch || self.may_miss_expiry(call) {
            self.reveal_expiries(store);
        }

        match &call.operation {
            Operation::Read(_) | Operation::List(_) => self.hear(actor, call, None),
            Operation::Write(command) => {
                self.check_room(store, &command.action)?;
                let result = self.apply(actor, store, command);
                return Ok(Reply::Written(Arc::clone(command), result));
            }
            Operation::Resolve(doubt) => return Ok(self.execute_once(*doubt)),
            Operation::Lock(request) => return self.lock(actor, store, request),
            Operation::Release(lock) => self.release(*lock)?,
            _ => {}
        }
        Ok(Reply::Done)
    }

    /// Fails if a memory store is too full for an action.
    fn check_room(&self, store: StoreId, action: &Action) -> Result<(), Error> {
        let Kind::Memory { entries_max } = self.models[store].kind else { return Ok(()) };
        let machine = &self.machines[store];
        let is_full = machine.free_space_for(action, entries_max, self.now()) == FreeSpace::None;
        // A write whose condition fails needs no room.
        if is_full && machine.rejection(action, self.now()).is_none() {
            return Err(Error::full(entries_max));
        }
        Ok(())
    }

    /// Applies a command to the machine of a store. Every write passes here.
    fn apply(&mut self, actor: ActorId, store: StoreId, command: &Command) -> CommandResult {
        // A write advances the log time, after which no read finds an expired entry.
        self.reveal_expiries(store);
        self.start_gossip(actor, store, &command.action);

        let now = self.now();
        let applied = self.machines[store].apply(0, now, command);
        if let Some(change) = &applied.change {
            self.changes += 1;
            self.record_author(actor, store, change.revision);
        }
        applied.reply
    }
}

/// Returns the first event after a revision whose key has a prefix, with its revision.
pub fn next_event<'a>(
    machine: &'a StateMachine,
    prefix: &[u8],
    after: u64,
) -> Option<(u64, &'a KeyEvent)> {
    machine.changes_after(after)?.find_map(|change| {
        let mut events = change.events.iter();
        let event = events.find(|event| event.key.key().as_bytes().starts_with(prefix))?;
        Some((change.revision, event))
    })
}

/// Each store has an epoch of its own, so that no version fits two of them.
fn empty_machine(store: StoreId) -> StateMachine {
    StateMachine::with_log_time(store as u64 + 1, START)
}
