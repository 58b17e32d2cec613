//! Describes why a search failed.

use super::names::{KeyId, Names};
use super::state::Slot;
use super::steps::{Action, Step};
use super::walk::DeadEnd;
use crate::core::check::history::{Call, ShortVersion};
use crate::core::check::operations::{Effect, operations_of};
use crate::core::check::violation::Violation;

/// Lists all calls of the group. Names the call at which their longest valid order ends, and the
/// content of its key at that point.
pub(super) fn violation(group: &[Action], names: &Names, dead_end: &DeadEnd) -> Violation {
    let call = group[dead_end.action].call;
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
    Violation { explanation, calls: group.iter().map(|action| action.call.clone()).collect() }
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
        _ if writer.request.increment().is_some() => format!("{name:?} holds the sum of call {id}"),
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
