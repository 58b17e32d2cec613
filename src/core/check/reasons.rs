//! Spells out a violation for a reader: the writes behind its calls, and the links between them.
//!
//! A checker names the calls that bound a contradiction in time, and these can all be reads. Nothing
//! here affects a verdict, and each sentence states only what the recorded calls show.

use super::history::{Call, CallResult, History, Request, ReturnValue};
use super::operations::{Effect, failed_operation_index, operations_of};
use super::violation::{CALLS_MAX, Violation};
use crate::core::types::entry::{Condition, Key, Version};
use crate::core::types::error::ErrorKind;
use crate::core::types::value::Value;

/// Number of last calls that get sentences. A search can list thousands, and each sentence reads all.
const LINKED_MAX: usize = 40;

/// What the result of a call shows of a key before the call.
#[derive(Clone, Copy)]
enum Seen<'a> {
    Absent,
    Present,
    Entry(Version, Option<&'a Value>),
}

/// Returns a violation with the writes that its calls saw or missed.
#[must_use]
pub fn with_guilty_writes(violation: &Violation, history: &History) -> Violation {
    let is_named = |key: &Key| violation.explanation.contains(&format!("{key:?}"));
    let all =
        violation.calls.iter().flat_map(|call| seen_by(call).into_iter().map(move |it| (call, it)));
    let mut sightings: Vec<_> = all.collect();
    if sightings.iter().any(|(_, (key, _))| is_named(key)) {
        sightings.retain(|(_, (key, _))| is_named(key));
    }

    let mut explanation = violation.explanation.clone();
    let mut calls: Vec<&Call> = violation.calls.iter().collect();
    for &(reader, (key, seen)) in sightings.iter().rev().take(CALLS_MAX) {
        let source = source_of(reader, key, seen, &history.calls);
        let named = last_write_before(reader, key, &violation.calls);
        let named = named.filter(|named| source.is_some_and(|source| precedes(source, named)));
        let latest = named.or_else(|| last_write_before(reader, key, &history.calls));
        // A stale read needs only these three calls.
        if let (Some(source), Some(latest)) = (source, latest)
            && precedes(source, latest)
        {
            calls = vec![source, latest, reader];
            if !violation.calls.iter().all(|call| calls.contains(&call)) {
                let (reader, source, latest) = (reader.id, source.id, latest.id);
                explanation = format!(
                    "call {reader} saw in {key:?} what call {source} wrote, although call {latest} \
                     had replaced that before call {reader} started"
                );
            }
            break;
        }
        let lacks_write = !calls.iter().any(|it| it.id != reader.id && writes(it, reader, key));
        let write = source.or(latest).filter(|write| calls.iter().all(|it| it.id != write.id));
        let has_room = !writes(reader, reader, key) && calls.len() < CALLS_MAX;
        calls.extend(write.filter(|_| lacks_write || has_room));
    }
    calls.sort_by_key(|call| (call.called_at, call.id));
    Violation { explanation, calls: calls.into_iter().cloned().collect() }
}

/// Returns a sentence for each link between calls, which are in the order of their start.
#[must_use]
pub fn reasons(calls: &[Call]) -> Vec<String> {
    let mut reasons = Vec::new();
    for (position, call) in calls.iter().enumerate().skip(calls.len().saturating_sub(LINKED_MAX)) {
        let (id, earlier) = (call.id, &calls[..position]);
        if let Some(other) = earlier.iter().rfind(|other| precedes(other, call)) {
            let first = other.id;
            reasons
                .push(format!("call {first} returned before call {id} started, so it comes first"));
        } else if let Some(other) = earlier.last() {
            reasons
                .push(format!("call {} and call {id} overlap, so either can come first", other.id));
        }
        let index = |call: &Call| call.log_position.map(|label| (label.epoch, label.index));
        for other in earlier.iter().rev().filter(|other| precedes(other, call)).take(1) {
            if let (Some((epoch, own)), Some((other_epoch, later))) = (index(call), index(other))
                && epoch == other_epoch
                && own < later
            {
                reasons.push(format!(
                    "yet call {id} was served at log index {own}, before index {later} of call {}",
                    other.id
                ));
            }
        }
        let seen = seen_by(call).into_iter();
        reasons.extend(seen.filter_map(|(key, seen)| reason(call, key, seen, calls)).take(2));
    }
    reasons
}

/// Links what a call saw of a key to the other calls.
fn reason(call: &Call, key: &Key, seen: Seen<'_>, calls: &[Call]) -> Option<String> {
    let id = call.id;
    let condition = |it: &Call| {
        let operation = operations_of(&it.request).find(|operation| operation.key == key)?;
        let has_won = matches!(it.outcome, CallResult::Ok(_)) && writes(it, call, key);
        Some(operation.condition).filter(|condition| has_won && *condition != Condition::None)
    };
    let mut earlier = calls.iter().take_while(|other| other.id != id);
    if let Some(own) = condition(call)
        && let Some(Call { id: rival, .. }) = earlier.find(|other| condition(other) == Some(own))
    {
        return Some(format!(
            "call {rival} and call {id} both changed {key:?} under the same condition"
        ));
    }

    let latest = last_write_before(call, key, calls);
    if let Some(source) = source_of(call, key, seen, calls) {
        let saw = format!("call {id} saw in {key:?} what call {} wrote", source.id);
        return Some(match latest.filter(|latest| precedes(source, latest)) {
            Some(latest) => format!("{saw}, but call {} had replaced that", latest.id),
            None if precedes(call, source) => format!("{saw}, before that write began"),
            None => saw,
        });
    }
    let latest = latest?;
    let is_put = values_put(latest, key).next().is_some();
    let (found, done) = match (seen, is_put) {
        (Seen::Absent, true) => ("absent", "written"),
        (Seen::Present | Seen::Entry(..), false) => ("present", "deleted"),
        (Seen::Entry(..), true) if !is_source(latest, key, seen) => {
            ("with another entry", "written")
        }
        _ => return None,
    };
    Some(format!("call {id} found {key:?} {found} after call {} had {done} it", latest.id))
}

fn seen_by(call: &Call) -> Vec<(&Key, Seen<'_>)> {
    let operations = || operations_of(&call.request);
    let key_at = |position| match &call.request {
        Request::Get(key) | Request::Entry(key) | Request::Has(key) => Some(key),
        _ => operations().nth(position).map(|operation| operation.key),
    };
    let (position, seen) = match &call.outcome {
        CallResult::Ok(ReturnValue::Page(page)) => {
            let items = page.items.iter();
            return items.map(|it| (&it.key, Seen::Entry(it.version, Some(&it.value)))).collect();
        }
        CallResult::Ok(_) if operations().any(|it| it.condition != Condition::None) => {
            let conditions = operations().filter_map(|operation| match operation.condition {
                Condition::None => None,
                Condition::Absent => Some((operation.key, Seen::Absent)),
                Condition::Version(version) => Some((operation.key, Seen::Entry(version, None))),
            });
            return conditions.collect();
        }
        CallResult::Ok(ReturnValue::Entry(entry)) if !call.request.is_write() => {
            (0, Seen::Entry(entry.version, Some(&entry.value)))
        }
        CallResult::Ok(ReturnValue::Present(true)) => (0, Seen::Present),
        CallResult::Ok(ReturnValue::Present(false)) => (0, Seen::Absent),
        CallResult::Failed(rejection) if call.depends_on_state() => {
            let seen = match (rejection.kind, rejection.current) {
                (ErrorKind::NotFound, _) => Seen::Absent,
                (_, Some(version)) => Seen::Entry(version, None),
                (_, None) => Seen::Present,
            };
            (failed_operation_index(rejection), seen)
        }
        _ => return Vec::new(),
    };
    Vec::from_iter(key_at(position).map(|key| (key, seen)))
}

/// Returns the write that `reader` saw, if exactly one fits.
fn source_of<'a>(reader: &Call, key: &Key, seen: Seen<'_>, calls: &'a [Call]) -> Option<&'a Call> {
    let mut sources = calls.iter().filter(|it| writes(it, reader, key) && is_source(it, key, seen));
    sources.next().filter(|source| sources.next().is_none() && source.id != reader.id)
}

fn is_source(write: &Call, key: &Key, seen: Seen<'_>) -> bool {
    let Seen::Entry(version, value) = seen else { return false };
    let created = write.created_version().filter(|created| *created != Version::Unversioned);
    match value {
        Some(value) => {
            let may_be_version =
                version == Version::Unversioned || created.is_none_or(|it| it == version);
            may_be_version && values_put(write, key).any(|put| put == value)
        }
        None => created == Some(version),
    }
}

/// Returns the last successful write of a key that had returned when `reader` started.
fn last_write_before<'a>(reader: &Call, key: &Key, calls: &'a [Call]) -> Option<&'a Call> {
    let earlier = calls.iter().filter(|it| precedes(it, reader) && writes(it, reader, key));
    earlier.max_by_key(|call| (call.called_at, call.id))
}

/// Returns true if a call has or may have changed a key in the keyspace of `reader`.
fn writes(call: &Call, reader: &Call, key: &Key) -> bool {
    let has_no_effect =
        matches!(call.outcome, CallResult::Failed(_) | CallResult::Ok(ReturnValue::Present(false)));
    !has_no_effect
        && call.keyspace == reader.keyspace
        && operations_of(&call.request)
            .any(|it| it.key == key && !matches!(it.effect, Effect::Check))
}

fn values_put<'a>(call: &'a Call, key: &'a Key) -> impl Iterator<Item = &'a Value> {
    operations_of(&call.request).filter_map(move |operation| match operation.effect {
        Effect::Put { value, .. } if operation.key == key => Some(value),
        _ => None,
    })
}

fn precedes(first: &Call, second: &Call) -> bool {
    first.ended_at().is_some_and(|end| end < second.called_at)
}
