//! Finds the writes that can satisfy the conditions of a call.
//!
//! A write is a *source* of a condition if its entry satisfies the condition, it started before the
//! call ended, and no other write had certainly replaced it when the call started. In every valid
//! order, a call sees the entry of one of its sources, or a key that has never been written.

use std::collections::{BTreeMap, BTreeSet};

use super::counts::sum_of;
use super::names::{KeyId, Names, ValueId, VersionId};
use super::steps::{Action, Step};

/// The changes of one key, each with the index of its action.
#[derive(Default)]
struct Changes {
    /// Changes with a known outcome by their start, each with the latest end so far.
    known: Vec<(usize, Step, u64)>,
    /// Changes with an unknown outcome by their start.
    unknown: Vec<(usize, Step)>,
    /// The ends of known puts and deletes in order, each with the one so far that started last.
    replacements: Vec<(u64, usize)>,
    has_unknown_increments: bool,
}

impl Changes {
    /// Returns the write that started last, of those that had replaced the entry before this time.
    fn last_replacement(&self, time: u64) -> Option<usize> {
        let ended = self.replacements.partition_point(|(end, _)| *end < time);
        self.replacements[..ended].last().map(|(_, action)| *action)
    }
}

pub(super) struct Sources<'s> {
    group: &'s [Action<'s>],
    names: &'s Names<'s>,
    changes: BTreeMap<KeyId, Changes>,
}

impl<'s> Sources<'s> {
    /// Indexes the writes of a group. The actions must be sorted by their start.
    pub fn new(group: &'s [Action<'s>], names: &'s Names<'s>) -> Self {
        let mut changes: BTreeMap<KeyId, Changes> = BTreeMap::new();
        for (index, action) in group.iter().enumerate() {
            let end = action.call.latest_effect_time();
            for &step in action.steps.iter().filter(|step| step.is_change()) {
                let changes = changes.entry(step.keys().start).or_default();
                if action.is_unknown() {
                    changes.has_unknown_increments |= matches!(step, Step::Add { .. });
                    changes.unknown.push((index, step));
                    continue;
                }
                let latest_end = changes.known.last().map_or(end, |last| last.2.max(end));
                changes.known.push((index, step, latest_end));
                if !step.is_append() {
                    changes.replacements.push((end, index));
                }
            }
        }
        for changes in changes.values_mut() {
            changes.replacements.sort_unstable();
            let mut last_started = 0;
            for (_, action) in &mut changes.replacements {
                last_started = last_started.max(*action);
                *action = last_started;
            }
        }
        Self { group, names, changes }
    }

    /// Adds the sources of an action that started by the time `until`. Returns the steps taken.
    pub fn add_sources(&self, action: usize, until: u64, found: &mut BTreeSet<usize>) -> usize {
        let call = self.group[action].call;
        let until = until.min(call.latest_effect_time());
        let has_started = |write: usize| self.group[write].call.called_at <= until;
        let mut steps_taken = 0;
        for (condition, changes) in self.conditions(action) {
            let replaced_at = self.replaced_at(changes, call.called_at);
            let known = &changes.known[..changes.known.partition_point(|it| has_started(it.0))];
            let known = known.iter().rev().take_while(|it| it.2 >= replaced_at);
            let unknown = changes.unknown.iter().copied().take_while(|it| has_started(it.0));
            steps_taken += 1;
            for (write, change) in known.map(|it| (it.0, it.1)).chain(unknown) {
                steps_taken += 1;
                if self.satisfies(change, condition, changes) && self.end(write) >= replaced_at {
                    found.insert(write);
                }
            }
        }
        steps_taken
    }

    /// Adds the writes that show why an action has no other sources. Returns the steps taken.
    ///
    /// These are the creator of each version that it saw, and a write that replaced all earlier
    /// entries that would satisfy it. If only such entries would, the last of them is added too.
    pub fn add_evidence(&self, action: usize, listed: &mut BTreeSet<usize>) -> usize {
        let start = self.group[action].call.called_at;
        let mut steps_taken = 0;
        for (condition, changes) in self.conditions(action) {
            steps_taken += 1 + changes.known.len() + changes.unknown.len();
            let known = changes.known.iter().map(|it| (it.0, it.1));
            let writes = known.chain(changes.unknown.iter().copied());
            let fitting =
                writes.filter(|it| self.satisfies(it.1, condition, changes)).map(|it| it.0);
            let replaced_at = self.replaced_at(changes, start);
            let (replaced, others): (Vec<_>, Vec<_>) =
                fitting.partition(|write| self.end(*write) < replaced_at);
            let last_replaced = replaced.into_iter().max_by_key(|write| self.end(*write));

            let has_source = others.iter().any(|write| listed.contains(write));
            if matches!(condition, Step::Has { version, .. } if self.has_creator(version)) {
                listed.extend(others);
            }
            if !has_source {
                listed.extend(last_replaced);
            }
            let is_evidence = |(write, change, _): &(usize, Step, u64)| {
                let write_start = self.group[*write].call.called_at;
                listed.contains(write)
                    && !change.is_append()
                    && self.end(*write) < start
                    && last_replaced.is_none_or(|last| self.end(last) < write_start)
            };
            if (!has_source || last_replaced.is_some()) && !changes.known.iter().any(is_evidence) {
                listed.extend(changes.last_replacement(start));
            }
        }
        steps_taken
    }

    /// Returns each condition of an action, once with the changes of each of its keys.
    fn conditions(&self, action: usize) -> impl Iterator<Item = (Step, &Changes)> {
        let conditions = self.group[action].steps.iter().filter(|step| !step.is_change());
        conditions.flat_map(|&step| self.changes.range(step.keys()).map(move |it| (step, it.1)))
    }

    fn end(&self, action: usize) -> u64 {
        self.group[action].call.latest_effect_time()
    }

    /// Returns the time before which a write must have ended to be certainly replaced at `time`.
    fn replaced_at(&self, changes: &Changes, time: u64) -> u64 {
        changes.last_replacement(time).map_or(0, |write| self.group[write].call.called_at)
    }

    fn has_creator(&self, version: VersionId) -> bool {
        self.names.creators[version as usize].is_some()
    }

    /// Returns false if the change cannot contribute to an entry that satisfies the condition.
    fn satisfies(&self, change: Step, condition: Step, of_key: &Changes) -> bool {
        // Unknown increments can lead from any entry to the one that the call saw.
        if of_key.has_unknown_increments
            && !matches!(condition, Step::Has { version, .. } if self.has_creator(version))
        {
            return true;
        }
        if let Some(recorded) = self.names.with_appends {
            let text = |id: ValueId| {
                recorded.values.get(id as usize).and_then(|it| it.as_str()).unwrap_or_default()
            };
            return match (condition, change) {
                (Step::Has { value: Some(seen), .. }, Step::Put { value, .. }) => {
                    text(seen).starts_with(text(value))
                }
                (Step::Has { value: Some(seen), .. }, Step::Append { suffix, .. }) => {
                    text(seen).contains(text(suffix))
                }
                (Step::Absent { .. }, Step::Put { has_ttl, .. }) => has_ttl,
                (Step::Absent { .. }, Step::Append { suffix, .. }) => text(suffix).is_empty(),
                _ => true,
            };
        }
        let Step::Put { value: written, version: created, has_ttl, .. } = change else {
            return matches!(condition, Step::Absent { .. } | Step::Lacks { .. })
                || matches!(condition, Step::AddsUpTo { by, sum, .. } if sum == Some(by));
        };
        match (condition, created) {
            (Step::Absent { .. }, _) => has_ttl,
            (Step::Lacks { version, .. }, _) => has_ttl || created != Some(version),
            (Step::AddsUpTo { by, sum, .. }, _) => {
                let integers = &self.names.integers;
                (has_ttl && sum == Some(by))
                    || sum_of(integers, written, by) == sum.and_then(|it| integers[it as usize])
            }
            (Step::Has { version, .. }, Some(created)) => created == version,
            (Step::Has { version, value, .. }, None) => {
                !self.has_creator(version) && value.is_none_or(|value| value == written)
            }
            _ => true,
        }
    }
}
