//! The content of the store during a search, with a log to undo changes.
//!
//! The state decides as late as possible. An entry expires only when a call needs its key to be
//! absent, and an unknown write gets its version only when a call reveals it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::counts::Counts;
use super::names::{KeyId, Names, UNSEEN, ValueId, VersionId};
use super::steps::Step;
use super::texts::Texts;
use super::visited::fingerprint;

/// The state of one key.
#[derive(Clone, Copy, Default)]
pub(super) struct Slot {
    pub entry: Option<Entry>,
    /// Index of the action that last wrote or deleted the key.
    pub writer: Option<usize>,
}

#[derive(Clone, Copy)]
pub(super) struct Entry {
    value: ValueId,
    /// None until a call reveals the version of an unknown write.
    pub version: Option<VersionId>,
    has_ttl: bool,
    /// Fingerprint of the versions that the entry is known not to have.
    exclusions: u128,
}

/// The way in which a key can still get a version.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// A successful write creates the version, and is not placed yet.
    KnownWrite,
    /// No successful write creates the version, so an unknown write may have.
    Unclaimed,
    /// The key has had the version, and cannot get it again.
    Used,
    /// The version stands for a value, which any write can restore.
    Value,
}

enum Undo {
    Slot(KeyId, Slot),
    Version(VersionId, Origin),
    Exclude(Option<usize>, VersionId),
}

pub(super) struct State {
    slots: Vec<Slot>,
    /// Origin of each version.
    origins: Vec<Origin>,
    /// Unknown writes, each with a version that it did not create.
    exclusions: BTreeSet<(Option<usize>, VersionId)>,
    undo_log: Vec<Undo>,
    /// Results of appends, and the version that stands for each. Empty without appends.
    texts: Texts,
    versions_by_value: BTreeMap<(KeyId, ValueId), VersionId>,
    counts: Counts,
    /// Fingerprint of all entries.
    pub fingerprint: u128,
    /// Work done for the current group of calls.
    pub steps_taken: usize,
}

impl State {
    pub fn new(names: &Names) -> Self {
        let origin = |creator: &Option<_>| match creator {
            _ if names.versions_are_values => Origin::Value,
            Some(_) => Origin::KnownWrite,
            None => Origin::Unclaimed,
        };
        let (texts, versions_by_value) = match names.with_appends {
            Some(recorded) => (Texts::new(&recorded.values), names.versions_by_value()),
            None => Default::default(),
        };
        Self {
            texts,
            versions_by_value,
            counts: Counts::new(&names.integers),
            slots: vec![Slot::default(); names.key_count()],
            origins: names.creators.iter().map(origin).collect(),
            exclusions: BTreeSet::new(),
            undo_log: Vec::new(),
            fingerprint: 0,
            steps_taken: 0,
        }
    }

    /// Prepares for the next group of calls. Its keys are still untouched.
    pub fn begin_group(&mut self) {
        self.undo_log.clear();
        self.steps_taken = 0;
    }

    pub fn slot(&self, key: KeyId) -> Slot {
        self.slots[key as usize]
    }

    pub fn is_unclaimed(&self, version: VersionId) -> bool {
        self.origins[version as usize] == Origin::Unclaimed
    }

    /// Returns true if the step requires a version that the key has lost for good.
    pub fn is_too_late_for(&self, step: Step) -> bool {
        self.origin_of_missing_version(step) == Some(Origin::Used)
    }

    /// Returns true if the step requires a version that only an unplaced, successful write creates.
    pub fn is_too_early_for(&self, step: Step) -> bool {
        self.origin_of_missing_version(step) == Some(Origin::KnownWrite)
    }

    fn origin_of_missing_version(&self, step: Step) -> Option<Origin> {
        let Step::Has { key, version, .. } = step else { return None };
        let current = self.slot(key).entry.and_then(|entry| entry.version);
        (current != Some(version)).then(|| self.origins[version as usize])
    }

    fn mark_used(&mut self, version: VersionId) {
        // A version that no call has seen has no origin.
        if let Some(origin) = self.origins.get_mut(version as usize)
            && *origin != Origin::Value
        {
            self.undo_log.push(Undo::Version(version, std::mem::replace(origin, Origin::Used)));
        }
    }

    /// Returns the position for a later [`Self::undo`].
    pub fn mark(&self) -> usize {
        self.undo_log.len()
    }

    /// Returns the keys that changed after the mark.
    pub fn changed_keys(&self, mark: usize) -> impl Iterator<Item = KeyId> {
        self.undo_log[mark..].iter().filter_map(|undo| match undo {
            Undo::Slot(key, _) => Some(*key),
            Undo::Version(..) | Undo::Exclude(..) => None,
        })
    }

    pub fn undo(&mut self, mark: usize) {
        while self.undo_log.len() > mark
            && let Some(undo) = self.undo_log.pop()
        {
            match undo {
                Undo::Slot(key, slot) => _ = self.replace(key, slot),
                Undo::Version(version, origin) => self.origins[version as usize] = origin,
                Undo::Exclude(writer, version) => _ = self.exclusions.remove(&(writer, version)),
            }
        }
    }

    /// Applies a step of the action with the index `action`.
    ///
    /// # Errors
    /// Returns the keys that violate a condition. The caller must undo the changes.
    pub fn apply(&mut self, step: Step, action: usize) -> Result<(), Range<KeyId>> {
        self.steps_taken += 1;
        let holds = match step {
            Step::Absent { start, end } => {
                let blocker = (start..end).find(|key| !self.make_absent(*key));
                self.steps_taken += (blocker.unwrap_or(end) - start) as usize;
                return blocker.map_or(Ok(()), |key| Err(key..key + 1));
            }
            Step::Present { start, end } => {
                let found = (start..end).find(|key| self.slot(*key).entry.is_some());
                self.steps_taken += (found.unwrap_or(end) - start) as usize;
                found.is_some()
            }
            Step::Has { key, version, value } => self.observe(key, version, value),
            Step::Lacks { key, version } => self.exclude(key, version),
            Step::AddsUpTo { key, by, sum } => {
                self.sum(key, by) == sum || (sum == Some(by) && self.make_absent(key))
            }
            Step::Add { key, by, has_ttl, keeps_deadline, after_expiry } => {
                if after_expiry && !(self.slot(key).entry.is_some() && self.make_absent(key)) {
                    return Err(step.keys());
                }
                let value = self.sum(key, by).ok_or(step.keys())?;
                let kept = self.slot(key).entry.filter(|_| keeps_deadline);
                let has_ttl = kept.map_or(has_ttl, |counter| counter.has_ttl);
                return self.apply(Step::Put { key, value, version: None, has_ttl }, action);
            }
            Step::Put { key, value, version, has_ttl } => {
                if let Some(version) = version {
                    self.mark_used(version);
                }
                let entry = Some(Entry { value, version, has_ttl, exclusions: 0 });
                self.set(key, Slot { entry, writer: Some(action) });
                true
            }
            Step::Delete { key } => {
                self.set(key, Slot { entry: None, writer: Some(action) });
                true
            }
            Step::Append { key, suffix } => {
                let entry = self.entry_after_append(key, suffix);
                self.set(key, Slot { entry, writer: Some(action) });
                true
            }
        };
        if holds { Ok(()) } else { Err(step.keys()) }
    }

    /// Returns the result of an increment. An absent key counts as 0.
    fn sum(&mut self, key: KeyId, by: ValueId) -> Option<ValueId> {
        self.slot(key).entry.map_or(Some(by), |counter| self.counts.add(counter.value, by))
    }

    fn entry_after_append(&mut self, key: KeyId, suffix: ValueId) -> Option<Entry> {
        let old = self.slot(key).entry.map(|entry| entry.value);
        let value = self.texts.append(old, suffix, &mut self.steps_taken)?;
        let version = self.versions_by_value.get(&(key, value)).copied().unwrap_or(UNSEEN);
        Some(Entry { value, version: Some(version), has_ttl: false, exclusions: 0 })
    }

    /// Returns true if the key is absent, or expires now.
    fn make_absent(&mut self, key: KeyId) -> bool {
        let slot = self.slot(key);
        let Some(entry) = slot.entry else { return true };
        if entry.has_ttl {
            self.set(key, Slot { entry: None, ..slot });
        }
        entry.has_ttl
    }

    /// Returns true if the key can have the version and the value.
    fn observe(&mut self, key: KeyId, version: VersionId, value: Option<ValueId>) -> bool {
        let slot = self.slot(key);
        let Some(entry) = slot.entry else { return false };
        if value.is_some_and(|value| value != entry.value) {
            return false;
        }
        if let Some(current) = entry.version {
            return current == version;
        }
        if !self.is_unclaimed(version) || self.exclusions.contains(&(slot.writer, version)) {
            return false;
        }
        self.mark_used(version);
        let entry = Entry { version: Some(version), exclusions: 0, ..entry };
        self.set(key, Slot { entry: Some(entry), ..slot });
        true
    }

    /// Returns true if the key can be absent or have another version.
    fn exclude(&mut self, key: KeyId, version: VersionId) -> bool {
        let slot = self.slot(key);
        let Some(mut entry) = slot.entry else { return true };
        if let Some(current) = entry.version {
            return current != version || self.make_absent(key);
        }
        if self.is_unclaimed(version) && self.exclusions.insert((slot.writer, version)) {
            self.undo_log.push(Undo::Exclude(slot.writer, version));
            entry.exclusions ^= fingerprint(&[version.into()]);
            self.set(key, Slot { entry: Some(entry), ..slot });
        }
        true
    }

    fn set(&mut self, key: KeyId, slot: Slot) {
        let previous = self.replace(key, slot);
        self.undo_log.push(Undo::Slot(key, previous));
    }

    fn replace(&mut self, key: KeyId, slot: Slot) -> Slot {
        let previous = std::mem::replace(&mut self.slots[key as usize], slot);
        for Entry { value, version, has_ttl, exclusions } in
            [previous.entry, slot.entry].into_iter().flatten()
        {
            let version = version.map_or(u64::MAX, u64::from);
            let (high, low) = ((exclusions >> 64) as u64, exclusions as u64);
            self.fingerprint ^=
                fingerprint(&[key.into(), value.into(), version, has_ttl.into(), high, low]);
        }
        previous
    }
}
