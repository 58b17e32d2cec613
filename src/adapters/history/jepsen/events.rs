//! Checks the fields of an event, whichever syntax they came from.

use serde_json::Value as Json;

use super::edn::name;
use super::kinds;
use super::operations::{Event, Function, Status};

/// Returns true for an event that no client caused, such as a fault of the nemesis.
pub(super) fn is_from_outside(process: &Json, status: Option<&Json>) -> bool {
    // Any other named process may be a client, unless it only informs.
    name(process).is_some_and(|it| it == "nemesis" || status.and_then(name) == Some("info"))
}

pub(super) fn status(status: &Json) -> Option<Status> {
    match name(status)? {
        "invoke" => Some(Status::Invoke),
        "ok" => Some(Status::Ok),
        "fail" => Some(Status::Fail),
        "info" => Some(Status::Info),
        _ => None,
    }
}

/// Returns the operation on a register that the fields `f` and `value` describe.
pub(super) fn function(function: Option<&Json>, value: Option<&Json>) -> Result<Function, String> {
    let known = Function::ALL.into_iter().find(|it| function.and_then(name) == Some(it.name()));
    let kind = value.and_then(kinds::of_transaction);
    match (function, known, kind) {
        (_, Some(known), None) => Ok(known),
        (None, _, None) => Err("the event has no f".to_owned()),
        (Some(function), None, _) => {
            let kind = kind.or_else(|| name(function).and_then(kinds::of_function));
            let refusal = kinds::refusal(kind.unwrap_or("another kind of history"));
            Err(format!("f: {function} is not supported: {refusal}"))
        }
        (_, _, Some(kind)) => Err(format!("the value is a transaction: {}", kinds::refusal(kind))),
    }
}

/// Returns an event without a key or a value.
pub(super) fn new_event(
    process: &Json,
    status: &Json,
    function: Function,
    line: usize,
) -> Result<Event, String> {
    let process =
        process.as_u64().and_then(|number| u32::try_from(number).ok()).ok_or_else(|| {
            format!("process: {process} is invalid; use a number below 2^32, or nemesis")
        })?;
    let status = self::status(status)
        .ok_or_else(|| format!("type: {status} is unknown; use invoke, ok, fail or info"))?;
    Ok(Event { line, process, status, function, key: None, value: Json::Null })
}
