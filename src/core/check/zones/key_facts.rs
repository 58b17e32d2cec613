//! The facts about one key: the calls that wrote and observed each of its versions, and the calls
//! that found the key absent or present.

use std::collections::BTreeMap;

use crate::core::check::history::{Call, History, Observation, ShortVersion, is_same_value};
use crate::core::check::violation::Violation;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, Entry, Key, Version};
use crate::core::types::value::Value;

/// Index into [`History::calls`].
pub(super) type CallIndex = u32;

/// An entry that the store returned to a client.
#[derive(Clone, Copy)]
pub(super) struct ObservedEntry<'a> {
    pub version: Version,
    pub value: &'a Value,
    /// Time from which the entry counts as absent. None if it never expires.
    pub deadline: Option<UnixMillis>,
}

impl<'a> From<&'a Entry> for ObservedEntry<'a> {
    fn from(entry: &'a Entry) -> Self {
        Self { version: entry.version, value: &entry.value, deadline: entry.expires_at }
    }
}

impl<'a> From<&'a Observation> for ObservedEntry<'a> {
    fn from(observation: &'a Observation) -> Self {
        let Observation { value, version, expires_at } = observation;
        Self { version: *version, value, deadline: *expires_at }
    }
}

/// The client calls that used one key, grouped by what they did or found.
pub(super) struct KeyFacts<'a> {
    history: &'a History,
    pub key: &'a Key,
    /// All versions that a call wrote or observed.
    pub versions: Vec<VersionFacts<'a>>,
    /// Calls that found the key absent.
    pub found_absent: Vec<CallIndex>,
    /// Calls that found the key present, but do not reveal its version.
    pub found_present: Vec<CallIndex>,
    /// Successful deletes, including those for which the key was absent.
    pub deletes: Vec<CallIndex>,
    /// Successful deletes that removed an entry.
    pub deletes_with_effect: Vec<CallIndex>,
    /// Puts with an unknown outcome, which may have created a version.
    pub unknown_outcome_puts: Vec<Put<'a>>,
    /// Deletes with an unknown outcome.
    pub unknown_outcome_deletes: Vec<CallIndex>,
    /// Index into `versions`, by epoch and revision.
    version_indexes: BTreeMap<(u64, u64), usize>,
}

/// A put operation, alone or in a transaction.
#[derive(Clone, Copy)]
pub(super) struct Put<'a> {
    pub call: CallIndex,
    pub value: &'a Value,
    pub has_ttl: bool,
    pub condition: Condition,
}

/// The client calls that wrote, observed and removed one version of a key.
pub(super) struct VersionFacts<'a> {
    pub version: Version,
    /// The call that created the version, or None if several calls can have created it.
    pub writer: Option<CallIndex>,
    /// Lower bound for the time at which the store created the version.
    pub earliest_creation: u64,
    /// Calls that observed the version.
    pub observers: Vec<CallIndex>,
    /// The conditional put or delete (`if_version`) that replaced or deleted this version.
    pub removed_by: Option<CallIndex>,
    /// The version that replaced this one in a conditional put. Index into [`KeyFacts::versions`].
    pub successor: Option<usize>,
    /// True if a conditional put (`if_version`) created this version in place of another.
    pub has_predecessor: bool,
    /// True if a call returned a deadline for the version, or a possible writer set a time to live.
    pub can_expire: bool,
    /// The value and deadline, or None if no call returned more than the version number.
    entry: Option<ObservedEntry<'a>>,
}

impl<'a> KeyFacts<'a> {
    pub const fn new(history: &'a History, key: &'a Key) -> Self {
        Self {
            history,
            key,
            versions: Vec::new(),
            found_absent: Vec::new(),
            found_present: Vec::new(),
            deletes: Vec::new(),
            deletes_with_effect: Vec::new(),
            unknown_outcome_puts: Vec::new(),
            unknown_outcome_deletes: Vec::new(),
            version_indexes: BTreeMap::new(),
        }
    }

    /// Returns the call at an index.
    pub fn call(&self, index: CallIndex) -> &'a Call {
        &self.history.calls[index as usize]
    }

    /// Returns the index of a version in `versions`, and adds the version if it is new.
    fn find_or_add_version(&mut self, version: Version) -> usize {
        let versions = &mut self.versions;
        *self.version_indexes.entry(epoch_and_revision(version)).or_insert_with(|| {
            versions.push(VersionFacts {
                version,
                writer: None,
                earliest_creation: 0,
                observers: Vec::new(),
                removed_by: None,
                successor: None,
                has_predecessor: false,
                can_expire: false,
                entry: None,
            });
            versions.len() - 1
        })
    }

    /// Records that a call observed a version of the key, but not its value.
    pub fn record_version_read(&mut self, observer: CallIndex, version: Version) {
        let version_index = self.find_or_add_version(version);
        self.versions[version_index].observers.push(observer);
    }

    /// Records that a call read an entry. Fails if another call saw the same version differently.
    pub fn record_read(
        &mut self,
        observer: CallIndex,
        entry: ObservedEntry<'a>,
    ) -> Result<(), Violation> {
        let version_index = self.record_entry(observer, entry)?;
        self.versions[version_index].observers.push(observer);
        Ok(())
    }

    /// Records a successful put as the writer of the version that it returned.
    pub fn record_put(
        &mut self,
        put: Put<'a>,
        returned: ObservedEntry<'a>,
    ) -> Result<(), Violation> {
        let started_at = self.call(put.call).called_at;
        let version_index = self.record_entry(put.call, returned)?;
        let version = &mut self.versions[version_index];
        version.writer = Some(put.call);
        version.earliest_creation = started_at;
        version.can_expire |= put.has_ttl;

        // A conditional put has replaced exactly the version in its condition.
        if let Condition::Version(required) = put.condition {
            self.record_replacement(put.call, required, version_index)?;
        }

        // The put must return the value that the client wrote.
        if !is_same_value(returned.value, put.value) {
            return Err(self.disagreement_violation(put.call, version_index, "has two values"));
        }
        Ok(())
    }

    /// Records a successful delete.
    ///
    /// `was_present` is whether the delete found an entry, or None if the recorded result is
    /// malformed.
    pub fn record_delete(
        &mut self,
        index: CallIndex,
        condition: Condition,
        was_present: Option<bool>,
    ) -> Result<(), Violation> {
        // A successful delete leaves the key absent, even if it found no entry.
        self.deletes.push(index);

        // A conditional delete has removed exactly the version in its condition.
        if let Condition::Version(required) = condition {
            self.record_removal(index, required)?;
            self.deletes_with_effect.push(index);
            if was_present == Some(false) {
                let call = self.call(index);
                let version = ShortVersion(required);
                let explanation = format!("call {} deleted {version}, but found no entry", call.id);
                return Err(Violation::new(explanation, [call]));
            }
            return Ok(());
        }

        // An unconditional delete reveals whether the key was present, but not its version.
        match was_present {
            Some(true) => {
                self.found_present.push(index);
                self.deletes_with_effect.push(index);
            }
            Some(false) => self.found_absent.push(index),
            None => {}
        }
        Ok(())
    }

    /// Records the value and deadline of a version, and returns the version's index in `versions`.
    fn record_entry(
        &mut self,
        index: CallIndex,
        entry: ObservedEntry<'a>,
    ) -> Result<usize, Violation> {
        let version_index = self.find_or_add_version(entry.version);
        let version = &mut self.versions[version_index];
        version.can_expire |= entry.deadline.is_some();

        // The store writes each version only once, so all calls that return this version must
        // return the same value and deadline.
        let first_seen = *version.entry.get_or_insert(entry);
        if !is_same_value(first_seen.value, entry.value) {
            return Err(self.disagreement_violation(index, version_index, "has two values"));
        }
        if first_seen.deadline != entry.deadline {
            return Err(self.disagreement_violation(index, version_index, "has two deadlines"));
        }
        Ok(version_index)
    }

    /// Returns the violation for two calls that disagree about a version.
    ///
    /// `problem` is for example `has two values`.
    fn disagreement_violation(
        &self,
        index: CallIndex,
        version_index: usize,
        problem: &str,
    ) -> Violation {
        let version = &self.versions[version_index];
        let mut others = version.writer.into_iter().chain(version.observers.iter().copied());
        let other = others.find(|other| *other != index);
        let explanation = format!("{} of {:?} {problem}", ShortVersion(version.version), self.key);
        let calls = other.into_iter().chain([index]);
        Violation::new(explanation, calls.map(|index| self.call(index)))
    }

    /// Records that a conditional put replaced the version `required`. `new_index` identifies the
    /// new version.
    fn record_replacement(
        &mut self,
        put: CallIndex,
        required: Version,
        new_index: usize,
    ) -> Result<(), Violation> {
        // The put succeeded, so the key had the required version until the put wrote the new one.
        let old_index = self.record_removal(put, required)?;
        self.versions[old_index].successor = Some(new_index);
        self.versions[new_index].has_predecessor = true;
        Ok(())
    }

    /// Records that a conditional write replaced or deleted a version. Returns the version's index
    /// in `versions`.
    fn record_removal(&mut self, write: CallIndex, removed: Version) -> Result<usize, Violation> {
        let version_index = self.find_or_add_version(removed);

        // Of all writes that are conditional on the same version, only one can succeed.
        if let Some(other_write) = self.versions[version_index].removed_by {
            let version = ShortVersion(removed);
            let explanation =
                format!("two writes required {version} of {:?}, and both succeeded", self.key);
            return Err(Violation::new(explanation, [self.call(other_write), self.call(write)]));
        }
        self.versions[version_index].removed_by = Some(write);
        Ok(version_index)
    }

    /// Attributes each observed version without a known writer to the puts with an unknown outcome.
    ///
    /// Fails if no put fits a version, or if two versions fit only the same put.
    pub fn infer_writers(&mut self) -> Result<(), Violation> {
        let mut version_index_by_writer = BTreeMap::new();
        for version_index in 0..self.versions.len() {
            if self.versions[version_index].writer.is_some() {
                continue;
            }

            // The writer is one of the puts with an unknown outcome, such as a put that timed out.
            let candidates = self.possible_writers(&self.versions[version_index]);
            let starts = candidates.iter().map(|put| self.call(put.call).called_at);
            let Some(earliest_start) = starts.min() else {
                return Err(self.missing_writer_violation(version_index));
            };
            let version = &mut self.versions[version_index];
            version.earliest_creation = earliest_start;
            version.can_expire |= candidates.iter().any(|put| put.has_ttl);

            // A sole candidate must be the writer, and cannot have written a second version.
            let [writer] = candidates.as_slice() else { continue };
            version.writer = Some(writer.call);
            if let Some(other) = version_index_by_writer.insert(writer.call, version_index) {
                return Err(self.double_write_violation(writer.call, other, version_index));
            }

            // A conditional writer has replaced the version in its condition, if that is known.
            if let Condition::Version(required) = writer.condition
                && self.version_indexes.contains_key(&epoch_and_revision(required))
            {
                self.record_replacement(writer.call, required, version_index)?;
            }
        }
        Ok(())
    }

    /// Returns the candidates for the writer of a version, among the puts with an unknown outcome.
    fn possible_writers(&self, version: &VersionFacts<'_>) -> Vec<Put<'a>> {
        // The writer must have started by the time that the first observer of the version ended.
        let ends = version.observers.iter().filter_map(|index| self.call(*index).ended_at());
        let first_observer_end = ends.min().unwrap_or(u64::MAX);

        let mut writers = Vec::new();
        for put in &self.unknown_outcome_puts {
            let started_in_time = self.call(put.call).called_at <= first_observer_end;
            // If no call returned the value of the version, any put is compatible.
            let is_entry_compatible = version.entry.is_none_or(|entry| {
                if self.call(put.call).request.increment().is_some() {
                    return entry.value.as_integer().is_some();
                }
                entry.value == put.value && entry.deadline.is_some() == put.has_ttl
            });
            if started_in_time && is_entry_compatible {
                writers.push(*put);
            }
        }
        writers
    }

    /// Returns the violation for a version that a call observed but no call wrote.
    fn missing_writer_violation(&self, version_index: usize) -> Violation {
        let version = &self.versions[version_index];
        let explanation = format!(
            "a call observed {} of {:?}, but no call can have written it",
            ShortVersion(version.version),
            self.key
        );
        let observers = version.observers.iter().take(2);
        Violation::new(explanation, observers.map(|index| self.call(*index)))
    }

    /// Returns the violation for two versions whose only possible writer is the same put.
    fn double_write_violation(&self, writer: CallIndex, first: usize, second: usize) -> Violation {
        let [first, second] =
            [first, second].map(|version_index| ShortVersion(self.versions[version_index].version));
        let explanation = format!(
            "calls observed {first} and {second} of {:?}, but only one write can have created them",
            self.key
        );
        Violation::new(explanation, [self.call(writer)])
    }
}

/// Returns the epoch and the revision, which together identify a version.
const fn epoch_and_revision(version: Version) -> (u64, u64) {
    match version {
        Version::Numbered { epoch, revision } => (epoch, revision),
        Version::Unversioned | Version::Stamped { .. } => (0, 0),
    }
}
