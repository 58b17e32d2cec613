//! Selects the writes with an unknown outcome that are worth trying.
//!
//! An unknown write can always wait, so the search places it only when a call may need its key.
//! Writes with equal steps are interchangeable, and only the earliest unused one is offered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::names::{KeyId, VersionId};
use super::state::State;
use super::steps::{Action, Step};

/// The situation in which an unknown write may be useful.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Trigger {
    /// A call needs this key, and the key has the version, if one is given.
    Key(KeyId, Option<VersionId>),
    /// The write is a transaction on several keys, which may have to precede a change of any of them.
    Always,
}

pub(super) struct UnknownWrites {
    /// The earliest unused write of each kind, as an index of an action.
    offered: BTreeSet<(Trigger, usize)>,
    /// For each write, its trigger and the next write with equal steps.
    writes: BTreeMap<usize, (Trigger, Option<usize>)>,
}

impl UnknownWrites {
    pub fn new(actions: &[Action], state: &State) -> Self {
        let mut earliest: BTreeMap<&[Step], usize> = BTreeMap::new();
        let mut writes = BTreeMap::new();
        for (index, action) in actions.iter().enumerate().rev().filter(|(_, it)| it.is_unknown()) {
            let trigger = match (action.only_key(), action.steps[0]) {
                (None, _) => Trigger::Always,
                (Some(key), Step::Has { version, .. }) if !state.is_unclaimed(version) => {
                    Trigger::Key(key, Some(version))
                }
                (Some(key), _) => Trigger::Key(key, None),
            };
            writes.insert(index, (trigger, earliest.insert(&action.steps, index)));
        }
        let offered = earliest.into_values().map(|index| (writes[&index].0, index)).collect();
        Self { offered, writes }
    }

    pub fn is_empty(&self) -> bool {
        self.offered.is_empty()
    }

    pub fn take(&mut self, index: usize) {
        let (trigger, next) = self.writes[&index];
        self.offered.remove(&(trigger, index));
        self.offered.extend(next.map(|next| (trigger, next)));
    }

    pub fn put_back(&mut self, index: usize) {
        let (trigger, next) = self.writes[&index];
        self.offered.insert((trigger, index));
        if let Some(next) = next {
            self.offered.remove(&(trigger, next));
        }
    }

    /// Returns the writes that may help a call that needs other entries in the `needed` keys, the
    /// most promising first. Only the first `started` actions have started.
    pub fn candidates(
        &self,
        actions: &[Action],
        started: usize,
        needed: &[Range<KeyId>],
        state: &mut State,
    ) -> Vec<usize> {
        let offered = |trigger| self.offered.range((trigger, 0)..(trigger, started)).map(|it| it.1);
        let keys_of = |index: usize| actions[index].steps.iter().map(|step| step.keys().start);
        let needed: BTreeSet<KeyId> = needed.iter().cloned().flatten().collect();
        // A transaction may need another unknown write first, to satisfy its conditions.
        let mut keys = needed.clone();
        keys.extend(offered(Trigger::Always).flat_map(keys_of));

        let mut candidates = Vec::new();
        for &key in &keys {
            candidates.extend(offered(Trigger::Key(key, None)));
            if let Some(version) = state.slot(key).entry.and_then(|entry| entry.version) {
                candidates.extend(offered(Trigger::Key(key, Some(version))));
            }
        }
        candidates.extend(offered(Trigger::Always));
        state.steps_taken += keys.len() + candidates.len();

        // A recent write is more likely to have taken effect now than an old one.
        candidates.sort_by_cached_key(|&index| {
            (!keys_of(index).any(|key| needed.contains(&key)), std::cmp::Reverse(index))
        });
        candidates
    }
}
