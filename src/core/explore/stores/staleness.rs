//! The three ways in which a call can see the past of a store.
//!
//! 1. In a CRDT store, each actor has a node of its own, which hears of the others' writes later.
//!    A node never goes back: what it has heard stays heard.
//! 2. In a Raft store, an entry expires by the time in the log. A read finds the entry until the
//!    leader has removed it.
//! 3. In a Raft store, a read finds the write of another process at once, but the change still has to
//!    reach a watch.
//!
//! The writes of the body are everywhere at once, so that a test starts from a known state.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Kind, Stores, next_event};
use crate::core::explore::call::{ActorId, BODY, Call, Operation, Reply, StoreId};
use crate::core::kv::{Action, CommandResult, QualifiedKey, Record, StateMachine, WriteResult};
use crate::core::types::clock::UnixMillis;

/// Time that the leader of a Raft store may take to remove an expired entry.
const EXPIRY_LAG_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Staleness {
    /// The writes of actors to CRDT stores, in order.
    gossip: Vec<Gossip>,
    /// For the copy of a key on one node, the length of the start of `gossip` that has reached it.
    heard: BTreeMap<KeyOnNode, usize>,
    /// For a Raft store, what reads may still see although it has expired.
    expiries: BTreeMap<StoreId, RecentExpiry>,
    /// The changes that actors have made in Raft stores, in order.
    authors: Vec<Author>,
}

/// A write to a CRDT store, which travels to the other nodes.
struct Gossip {
    store: StoreId,
    key: QualifiedKey,
    /// The entry that the write has replaced.
    before: Option<Arc<Record>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct KeyOnNode {
    actor: ActorId,
    store: StoreId,
    key: QualifiedKey,
}

impl Gossip {
    fn on_node_of(&self, actor: ActorId) -> KeyOnNode {
        KeyOnNode { actor, store: self.store, key: self.key.clone() }
    }
}

/// Entries that have expired, and that nobody has seen absent yet.
struct RecentExpiry {
    /// The store as it was before the first of them expired.
    before: StateMachine,
    /// Deadline of the first of them.
    deadline: UnixMillis,
    keys: Vec<QualifiedKey>,
}

struct Author {
    actor: ActorId,
    store: StoreId,
    revision: u64,
    at_ms: u64,
}

// 1. The nodes of a CRDT store.
impl Stores {
    /// Records a write that is about to be applied. Only the writer's own node has it at once.
    pub(super) fn start_gossip(&mut self, actor: ActorId, store: StoreId, action: &Action) {
        let travels = self.models[store].kind == Kind::Crdt && actor != BODY;
        if !travels {
            return;
        }
        let Staleness { gossip, heard, .. } = &mut self.staleness;
        for key in action.keys() {
            let write =
                Gossip { store, key: key.clone(), before: self.machines[store].stored(key) };
            heard.insert(write.on_node_of(actor), gossip.len() + 1);
            gossip.push(write);
        }
    }

    /// Returns the numbers of the writes that a read or a delete can miss, because they may not have reached its node.
    pub fn unheard(&self, actor: ActorId, call: &Call) -> impl Iterator<Item = usize> {
        let Staleness { gossip, heard, .. } = &self.staleness;
        (0..gossip.len()).filter(move |number| {
            let write = &gossip[*number];
            call.store == Some(write.store)
                && call.shows(&write.key)
                && heard.get(&write.on_node_of(actor)).is_none_or(|length| number >= length)
        })
    }

    /// Answers a read or a delete as if one write, and the later ones of its key, had not arrived.
    pub fn read_without(&mut self, actor: ActorId, call: &Call, missed: usize) -> Reply {
        self.hear(actor, call, Some(missed));
        let Gossip { store, key, before } = &self.staleness.gossip[missed];

        // A delete still takes effect. Only its answer comes from the older entry.
        if let Operation::Write(command) = &call.operation {
            let has_key = before.as_ref().is_some_and(|record| record.is_live(self.now()));
            self.apply(actor, *store, command);
            let result = CommandResult::Written(WriteResult::Deleted(has_key));
            return Reply::Written(Arc::clone(command), result);
        }
        let mut replica = self.machines[*store].clone();
        replica.imitate(key, before.as_deref());
        Reply::Stale(Box::new(replica), self.now())
    }

    /// Records what a read has seen: all writes that it shows, except `missed` and the later ones of that key.
    pub(super) fn hear(&mut self, actor: ActorId, call: &Call, missed: Option<usize>) {
        let unheard: Vec<_> = self.unheard(actor, call).collect();
        let Staleness { gossip, heard, .. } = &mut self.staleness;
        for number in unheard {
            let write = &gossip[number];
            let is_missed =
                missed.is_some_and(|missed| number >= missed && gossip[missed].key == write.key);
            if !is_missed {
                heard.insert(write.on_node_of(actor), number + 1);
            }
        }
    }
}

// 2. Entries of a Raft store that have just expired.
impl Stores {
    /// Returns true if the leader may not have removed an entry with this deadline yet.
    pub(super) fn can_miss_expiry_at(&self, store: StoreId, deadline: UnixMillis) -> bool {
        self.models[store].kind == Kind::Raft && is_recent(deadline, self.now())
    }

    pub(super) fn record_expiry(
        &mut self,
        store: StoreId,
        before: StateMachine,
        deadline: UnixMillis,
        keys: &[QualifiedKey],
    ) {
        let first = RecentExpiry { before, deadline, keys: Vec::new() };
        self.staleness.expiries.entry(store).or_insert(first).keys.extend_from_slice(keys);
    }

    /// Lets no read find the expired entries of a store any more.
    pub(super) fn reveal_expiries(&mut self, store: StoreId) {
        self.staleness.expiries.remove(&store);
    }

    pub(super) fn forget_old_expiries(&mut self) {
        let now = self.now();
        self.staleness.expiries.retain(|_, expiry| is_recent(expiry.deadline, now));
    }

    /// Returns true if a read can find an entry that has just expired.
    pub fn may_miss_expiry(&self, call: &Call) -> bool {
        // A write carries the leader's time into the log.
        if matches!(call.operation, Operation::Write(_)) {
            return false;
        }
        let expiry = call.store.and_then(|store| self.staleness.expiries.get(&store));
        expiry.is_some_and(|expiry| expiry.keys.iter().any(|key| call.shows(key)))
    }

    /// Answers a read with the last moment before those entries expired.
    pub fn read_before_expiry(&self, call: &Call) -> Reply {
        let expiry = &self.staleness.expiries[&call.store.expect("a read has a store")];
        Reply::Stale(Box::new(expiry.before.clone()), UnixMillis(expiry.deadline.0 - 1))
    }
}

fn is_recent(deadline: UnixMillis, now: UnixMillis) -> bool {
    now <= deadline.after(EXPIRY_LAG_MS)
}

// 3. Watches of a Raft store.
impl Stores {
    pub(super) fn record_author(&mut self, actor: ActorId, store: StoreId, revision: u64) {
        if self.models[store].kind == Kind::Raft && actor != BODY {
            self.staleness.authors.push(Author { actor, store, revision, at_ms: self.elapsed_ms });
        }
    }

    /// Returns the time of the change for which a watch waits, if that change can be late.
    pub fn time_of_foreign_change(&self, actor: ActorId, call: &Call) -> Option<u64> {
        let Operation::Next { prefix, after } = &call.operation else { return None };
        let store = call.store?;
        let (revision, _) = next_event(&self.machines[store], prefix, *after)?;
        let authors = self.staleness.authors.iter();
        let mut since =
            authors.filter(|author| author.store == store && author.revision >= revision);

        // An actor that has written this change or a later one has caught up.
        if since.clone().any(|author| author.actor == actor) {
            return None;
        }
        since.find(|author| author.revision == revision).map(|author| author.at_ms)
    }
}
