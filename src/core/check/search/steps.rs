//! Translates each call and its result into steps: conditions on keys, followed by changes.

use std::collections::BTreeSet;
use std::ops::Range;

use super::names::{KeyId, Names, UNSEEN, ValueId, VersionId};
use crate::core::check::history::{Call, CallResult, History, Request, ReturnValue, ShortVersion};
use crate::core::check::operations::{Effect, OperationRef, failed_operation_index, operations_of};
use crate::core::check::spec::Rejection;
use crate::core::check::violation::Violation;
use crate::core::types::entry::{Condition, Key, ListQuery, OperationResult, Page, Version};
use crate::core::types::error::ErrorKind;
use crate::core::types::increment::Increment;
use crate::core::types::value::Value;

/// A condition on the store, or a change of one key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// All keys in `start..end` are absent.
    Absent {
        start: KeyId,
        end: KeyId,
    },
    /// At least one key in `start..end` is present.
    Present {
        start: KeyId,
        end: KeyId,
    },
    /// The key has this version, and the value if one is given.
    Has {
        key: KeyId,
        version: VersionId,
        value: Option<ValueId>,
    },
    /// The key is absent or has another version.
    Lacks {
        key: KeyId,
        version: VersionId,
    },
    /// An increment of the key gives this sum, or fails if there is none.
    AddsUpTo {
        key: KeyId,
        by: ValueId,
        sum: Option<ValueId>,
    },
    /// Writes an entry. The version is None if the client did not learn it.
    Put {
        key: KeyId,
        value: ValueId,
        version: Option<VersionId>,
        has_ttl: bool,
    },
    Delete {
        key: KeyId,
    },
    Append {
        key: KeyId,
        suffix: ValueId,
    },
    /// An increment with an unknown outcome. One with a result is a condition and a put.
    Add {
        key: KeyId,
        by: ValueId,
        has_ttl: bool,
        keeps_deadline: bool,
        /// True if the counter expires just before, so that it starts again from 0.
        after_expiry: bool,
    },
}

impl Step {
    const fn absent(key: KeyId) -> Self {
        Self::Absent { start: key, end: key + 1 }
    }

    const fn present(key: KeyId) -> Self {
        Self::Present { start: key, end: key + 1 }
    }

    pub const fn keys(self) -> Range<KeyId> {
        match self {
            Self::Absent { start, end } | Self::Present { start, end } => start..end,
            Self::Has { key, .. }
            | Self::Lacks { key, .. }
            | Self::AddsUpTo { key, .. }
            | Self::Add { key, .. }
            | Self::Put { key, .. }
            | Self::Delete { key }
            | Self::Append { key, .. } => key..key + 1,
        }
    }

    pub const fn is_change(self) -> bool {
        matches!(
            self,
            Self::Put { .. } | Self::Delete { .. } | Self::Append { .. } | Self::Add { .. }
        )
    }

    pub const fn is_append(self) -> bool {
        matches!(self, Self::Append { .. })
    }
}

/// A call and its steps.
pub(super) struct Action<'a> {
    pub call: &'a Call,
    /// Conditions first, then changes. Never empty.
    pub steps: Box<[Step]>,
    /// True if one step is enough: a transaction failed without naming the condition, or an
    /// unknown increment may have followed an expiry.
    pub needs_one_step: bool,
}

impl Action<'_> {
    pub fn is_unknown(&self) -> bool {
        matches!(self.call.outcome, CallResult::Unknown)
    }

    pub fn is_read_only(&self) -> bool {
        !self.steps.last().is_some_and(|step| step.is_change())
    }

    /// Returns the key of the action, or None if it has several.
    pub fn only_key(&self) -> Option<KeyId> {
        let key = self.steps[0].keys().start;
        self.steps.iter().all(|step| step.keys() == (key..key + 1)).then_some(key)
    }

    /// Returns true if the action has a condition on the key, or appends or adds to it.
    pub fn observes(&self, key: KeyId) -> bool {
        let depends_on_entry =
            |step: &&Step| !matches!(step, Step::Put { .. } | Step::Delete { .. });
        self.steps.iter().filter(depends_on_entry).any(|step| step.keys().contains(&key))
    }

    /// Returns the number of ways in which the action can take place.
    pub fn variants(&self) -> usize {
        if self.needs_one_step { self.steps.len() } else { 1 }
    }

    pub fn steps_of(&self, variant: usize) -> &[Step] {
        if self.needs_one_step { &self.steps[variant..=variant] } else { &self.steps }
    }
}

/// Translates the calls that observed or may have changed the store.
///
/// Also returns a violation for each result that is impossible in every order.
pub(super) fn translate<'a>(
    history: &'a History,
    names: &mut Names<'a>,
) -> (Vec<Action<'a>>, Vec<Violation>) {
    let (mut actions, mut impossible) = (Vec::new(), Vec::new());
    for call in &history.calls {
        let may_have_written = matches!(call.outcome, CallResult::Unknown)
            && operations_of(&call.request).any(|it| !matches!(it.effect, Effect::Check));
        if !may_have_written && !call.depends_on_state() {
            continue;
        }
        let mut translator = Translator { call, names, steps: Vec::new(), needs_one_step: false };
        if let Err(violation) = translator.translate() {
            impossible.push(violation);
            continue;
        }
        let Translator { mut steps, needs_one_step, .. } = translator;
        steps.retain(|step| !step.keys().is_empty());
        steps.sort_by_key(|step| step.is_change());
        if !steps.is_empty() {
            actions.push(Action { call, steps: steps.into(), needs_one_step });
        }
    }
    // An append can turn a value that no call has seen into one that a call has seen.
    if names.with_appends.is_none() {
        merge_unseen(&mut actions, names.creators.len());
    }
    (actions, impossible)
}

/// Makes writes equal that no call can distinguish, so that the search tries only one of them.
fn merge_unseen(actions: &mut [Action], version_count: usize) {
    let (mut seen_values, mut counters) = (BTreeSet::new(), BTreeSet::new());
    let mut is_version_seen = vec![false; version_count];
    for step in actions.iter().flat_map(|action| &action.steps) {
        if let Step::Has { version, .. } | Step::Lacks { version, .. } = *step {
            is_version_seen[version as usize] = true;
        }
        if let Step::Has { key, value: Some(value), .. } = *step {
            seen_values.insert((key, value));
        }
        if let Step::AddsUpTo { key, .. } | Step::Add { key, .. } = *step {
            counters.insert(key);
        }
    }
    for step in actions.iter_mut().flat_map(|action| &mut action.steps) {
        if let Step::Put { key, value, version, .. } = step {
            if !seen_values.contains(&(*key, *value)) && !counters.contains(key) {
                *value = UNSEEN;
            }
            *version = version.map(|id| if is_version_seen[id as usize] { id } else { UNSEEN });
        }
    }
}

/// Collects the steps of one call.
struct Translator<'a, 'n> {
    call: &'a Call,
    names: &'n mut Names<'a>,
    steps: Vec<Step>,
    needs_one_step: bool,
}

impl Translator<'_, '_> {
    fn translate(&mut self) -> Result<(), Violation> {
        let call = self.call;
        if let Some((key, increment)) = call.request.increment() {
            return self.increment(key, increment);
        }
        let operations: Vec<_> = operations_of(&call.request).collect();
        let returned = match (&call.request, &call.outcome) {
            (_, CallResult::Ok(returned)) => returned,
            (_, CallResult::Unknown) => {
                return operations.iter().try_for_each(|operation| self.execute(operation, None));
            }
            (Request::Get(key) | Request::Entry(key), CallResult::Failed(rejection)) => {
                self.expect_presence(key, false);
                return self.require(rejection.kind == ErrorKind::NotFound);
            }
            (_, CallResult::Failed(rejection)) => return self.reject(&operations, rejection),
        };
        match (&call.request, returned) {
            (Request::Get(key) | Request::Entry(key), ReturnValue::Entry(seen)) => {
                self.expect_version(key, seen.version, Some(&seen.value));
                Ok(())
            }
            (Request::Has(key), ReturnValue::Present(is_present)) => {
                self.expect_presence(key, *is_present);
                Ok(())
            }
            (Request::List(query), ReturnValue::Page(page)) => self.list(query, page),
            (Request::Put(put), ReturnValue::Entry(seen)) => {
                self.require(put.value == seen.value)?;
                self.execute(&operations[0], Some(seen.version))
            }
            (Request::Delete(_), ReturnValue::Present(existed)) => {
                self.delete(&operations[0], *existed)
            }
            (Request::Transact(_), ReturnValue::Transacted(results)) => {
                self.transact(&operations, results)
            }
            _ => self.require(false),
        }
    }

    fn increment(&mut self, name: &Key, increment: Increment) -> Result<(), Violation> {
        let Increment { by, ttl, keeps_deadline } = increment;
        let (key, by, has_ttl) = (self.key(name), self.names.value(&by.into()), ttl.is_some());
        match &self.call.outcome {
            CallResult::Unknown => {
                let add =
                    |after_expiry| Step::Add { key, by, has_ttl, keeps_deadline, after_expiry };
                (self.steps, self.needs_one_step) = (vec![add(false), add(true)], true);
            }
            CallResult::Ok(ReturnValue::Entry(seen)) => {
                let value = self.names.value(&seen.value);
                let version = Some(self.create_version(key, seen.version)?);
                let has_ttl = if keeps_deadline { seen.expires_at.is_some() } else { has_ttl };
                self.steps.push(Step::AddsUpTo { key, by, sum: Some(value) });
                self.steps.push(Step::Put { key, value, version, has_ttl });
            }
            CallResult::Failed(rejection) if rejection.kind == ErrorKind::AlreadyExists => {
                self.steps.push(Step::AddsUpTo { key, by, sum: None });
                if let Some(current) = rejection.current {
                    self.expect_version(name, current, None);
                }
            }
            _ => self.require(false)?,
        }
        Ok(())
    }

    fn transact(
        &mut self,
        operations: &[OperationRef],
        results: &[OperationResult],
    ) -> Result<(), Violation> {
        self.require(operations.len() == results.len())?;
        for (operation, result) in operations.iter().zip(results) {
            match (operation.effect, result) {
                (Effect::Put { value, .. }, OperationResult::Put(entry)) => {
                    self.require(entry.key == *operation.key && entry.value == *value)?;
                    self.execute(operation, Some(entry.version))?;
                }
                (Effect::Delete, OperationResult::Deleted(existed)) => {
                    self.delete(operation, *existed)?;
                }
                (Effect::Check, OperationResult::Checked) => self.execute(operation, None)?,
                _ => self.require(false)?,
            }
        }
        Ok(())
    }

    fn delete(&mut self, operation: &OperationRef, existed: bool) -> Result<(), Violation> {
        self.require(existed || operation.condition == Condition::None)?;
        // If the transaction has already changed the key, the result does not describe the store.
        let keys = Step::absent(self.key(operation.key)).keys();
        if !self.steps.iter().any(|step| step.is_change() && step.keys() == keys) {
            self.expect_presence(operation.key, existed);
            if !existed {
                return Ok(());
            }
        }
        self.execute(operation, None)
    }

    /// Adds the condition and the change of an operation. `created` is the version of a put.
    fn execute(
        &mut self,
        operation: &OperationRef,
        created: Option<Version>,
    ) -> Result<(), Violation> {
        self.expect_condition(operation);
        let key = self.key(operation.key);
        match operation.effect {
            Effect::Put { value, .. } if self.names.is_append(self.call) => {
                self.steps.push(Step::Append { key, suffix: self.names.value(value) });
            }
            Effect::Put { value, ttl } => {
                let value = self.names.value(value);
                let version = match (self.names.version_for_value(key, value), created) {
                    (None, Some(created)) => Some(self.create_version(key, created)?),
                    (version, _) => version,
                };
                self.steps.push(Step::Put { key, value, version, has_ttl: ttl.is_some() });
            }
            Effect::Delete => self.steps.push(Step::Delete { key }),
            Effect::Check => {}
        }
        Ok(())
    }

    fn create_version(&mut self, key: KeyId, version: Version) -> Result<VersionId, Violation> {
        let id = self.names.version(key, version);
        match self.names.creators[id as usize].replace(self.call) {
            Some(other) if !std::ptr::eq(other, self.call) => {
                let (version, key) = (ShortVersion(version), self.names.key_name(key));
                let explanation = format!("two writes created {version} of {key:?}");
                Err(Violation::new(explanation, [other, self.call]))
            }
            _ => Ok(id),
        }
    }

    fn reject(
        &mut self,
        operations: &[OperationRef],
        rejection: &Rejection,
    ) -> Result<(), Violation> {
        if matches!(self.call.request, Request::Transact(_)) && rejection.index.is_none() {
            self.needs_one_step = true;
            operations.iter().for_each(|operation| self.expect_failure(operation));
            return self.require(!self.steps.is_empty());
        }

        let index = failed_operation_index(rejection);
        let Some(failed) = operations.get(index) else { return self.require(false) };
        operations[..index].iter().for_each(|operation| self.expect_condition(operation));
        match (rejection.kind, failed.condition, rejection.current) {
            (ErrorKind::NotFound, Condition::Version(_), _) => {
                self.expect_presence(failed.key, false);
            }
            (ErrorKind::AlreadyExists, Condition::Absent, current)
            | (ErrorKind::Conflict, Condition::Version(_), current) => match current {
                Some(current) => {
                    self.require(failed.condition != Condition::Version(current))?;
                    self.expect_version(failed.key, current, None);
                }
                None => self.expect_failure(failed),
            },
            _ => self.require(false)?,
        }
        Ok(())
    }

    fn list(&mut self, query: &ListQuery, page: &Page) -> Result<(), Violation> {
        let Range { mut start, end } = self.names.keys_matching(&self.call.keyspace, query);
        self.require(page.items.len() <= query.items_max())?;
        for item in &page.items {
            let key = self.key(&item.key);
            self.require((start..end).contains(&key))?;
            self.steps.push(Step::Absent { start, end: key });
            self.expect_version(&item.key, item.version, Some(&item.value));
            start = key + 1;
        }
        if !page.has_more {
            self.steps.push(Step::Absent { start, end });
            return Ok(());
        }
        if start == end {
            let id = self.call.id;
            let explanation = format!("call {id} reports more entries, but no call wrote any");
            return Err(Violation::new(explanation, [self.call]));
        }
        self.steps.push(Step::Present { start, end });
        self.require(page.items.len() == query.items_max())
    }

    fn expect_condition(&mut self, operation: &OperationRef) {
        match operation.condition {
            Condition::None => {}
            Condition::Absent => self.expect_presence(operation.key, false),
            Condition::Version(version) => self.expect_version(operation.key, version, None),
        }
    }

    /// Adds the opposite of the operation's condition, if it has one.
    fn expect_failure(&mut self, operation: &OperationRef) {
        match operation.condition {
            Condition::None => {}
            Condition::Absent => self.expect_presence(operation.key, true),
            Condition::Version(version) => {
                let key = self.key(operation.key);
                self.steps.push(Step::Lacks { key, version: self.names.version(key, version) });
            }
        }
    }

    fn expect_presence(&mut self, key: &Key, is_present: bool) {
        let key = self.key(key);
        self.steps.push(if is_present { Step::present(key) } else { Step::absent(key) });
    }

    fn expect_version(&mut self, key: &Key, version: Version, value: Option<&Value>) {
        let key = self.key(key);
        let value = value.map(|value| self.names.value(value));
        self.steps.push(Step::Has { key, version: self.names.version(key, version), value });
    }

    fn key(&self, key: &Key) -> KeyId {
        self.names.key(&self.call.keyspace, key)
    }

    /// Returns a violation unless the result fits the request.
    fn require(&self, fits: bool) -> Result<(), Violation> {
        if fits {
            return Ok(());
        }
        let id = self.call.id;
        let explanation =
            format!("the result of call {id} does not fit its request, whatever the store held");
        Err(Violation::new(explanation, [self.call]))
    }
}
