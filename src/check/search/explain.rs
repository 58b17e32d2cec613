//! Describes why a search failed.

use super::names::{KeyId, Names};
use super::state::Slot;
use super::steps::{Action, Step};
use super::walk::DeadEnd;
use crate::check::history::{Call, ShortVersion};
use crate::check::operations::{Effect, operations_of};
use crate::check::violation::Violation;

/// Names the call at which the longest valid order ends, and the content of its key at that point.
pub(super) fn violation(group: &[Action], names: &Names, dead_end: &DeadEnd) -> Violation {
    let action = &group[dead_end.action];
    let call = action.call;
    let Some((step, key, slot)) = dead_end.obstacle else {
        return Violation::new(format!("call {} ended before it started", call.id), [call]);
    };

    let writer = slot.writer.map(|index| group[index].call);
    let content = if step.keys().len() > 1 && matches!(step, Step::Present { .. }) {
        "no further key exists".to_owned()
    } else {
        describe_key(names, key, slot, writer)
    };
    let (id, client) = (call.id, call.client);
    let explanation = format!(
        "no order of the calls explains the result of call {id} by client {client}: \
         in the longest valid order found, {content} when call {id} must take effect"
    );

    // The write of the entry that the call expected, and a call that saw the actual entry.
    let expected_write = group.iter().rev().find(|other| {
        other.call.called_at <= call.latest_effect_time()
            && other.steps.iter().any(|change| satisfies(*change, step))
    });
    let current = slot.entry.and_then(|entry| entry.version);
    let reader = group[..dead_end.action].iter().rev().find(|other| {
        let saw_current =
            |step: &Step| matches!(step, Step::Has { version, .. } if Some(*version) == current);
        !other.is_unknown()
            && writer.is_some_and(|writer| other.call.latest_effect_time() >= writer.called_at)
            && other.steps.iter().any(saw_current)
    });
    let related = [expected_write, reader].into_iter().flatten().map(|other| other.call);
    Violation::new(explanation, [call].into_iter().chain(writer).chain(related))
}

/// Returns true if a change writes the entry that a condition requires.
fn satisfies(change: Step, condition: Step) -> bool {
    let Step::Put { value: written, version: created, .. } = change else { return false };
    let Step::Has { version, value, .. } = condition else { return false };
    change.keys() == condition.keys()
        && created.map_or(value == Some(written), |created| created == version)
}

fn describe_key(names: &Names, key: KeyId, slot: Slot, writer: Option<&Call>) -> String {
    let name = names.key_name(key);
    let Some(writer) = writer else { return format!("{name:?} has not been written") };
    let id = writer.id;
    let writes = operations_of(&writer.request).filter(|operation| operation.key == name);
    let value = writes.fold(None, |value, operation| match operation.effect {
        Effect::Put { value, .. } => Some(value),
        Effect::Delete => None,
        Effect::Check => value,
    });
    match (value, slot.entry, writer.created_version()) {
        (None, ..) => format!("{name:?} is absent (deleted by call {id})"),
        (Some(value), ..) if names.is_append(writer) => {
            format!("{name:?} ends with {value:?} (appended by call {id})")
        }
        (Some(_), None, _) => format!("{name:?} is absent (written by call {id}, then expired)"),
        (Some(value), Some(_), Some(version)) if !names.versions_are_values => {
            format!("{name:?} holds {value:?} ({}, written by call {id})", ShortVersion(version))
        }
        (Some(value), Some(_), _) => format!("{name:?} holds {value:?} (written by call {id})"),
    }
}

/// Names the limit that the search of a group reached.
pub(super) fn limit_reached(group: &[Action], names: &Names, limit: &str) -> String {
    let key = group[0].steps[0].keys().start;
    let is_alone = group.iter().all(|action| action.only_key() == Some(key));
    let others =
        if is_alone { "" } else { " and the keys that transactions or lists connect to it" };
    let unknown = group.iter().filter(|action| action.is_unknown()).count();
    format!(
        "the search reached its limit of {limit} on {:?}{others} ({} calls, {unknown} with an \
         unknown outcome); record fewer concurrent calls for each key",
        names.key_name(key),
        group.len(),
    )
}
