//! Random errors for recorded histories. Each error is one that a store or its recorder could make.

use std::sync::Arc;

use plimsoll::check::history::{Call, CallResult, History, Observation, Request, ReturnValue};
use plimsoll::check::spec::Rejection;
use plimsoll::entry::{Key, OperationResult};
use plimsoll::error::ErrorKind;

use crate::helpers::histories::{Dice, versions};

/// Makes one random change to the calls of a history. Returns its description, or None if nothing
/// could be changed.
pub fn damage(history: &mut History, dice: &mut Dice) -> Option<&'static str> {
    for _ in 0..20 {
        let position = dice.below(history.calls.len());
        let done = match dice.below(8) {
            0 | 1 => see_something_else(history, position, dice),
            2 => flip_presence(history, position),
            3 => lose_an_item(history, position, dice),
            4 => forget_a_write(history, position),
            5 => swap_times(history, position, dice),
            6 => move_in_time(history, position, dice),
            _ => change_a_version(history, position, dice),
        };
        if done.is_some() {
            return done;
        }
    }
    None
}

/// Makes one random change to a label, a watch delivery or an upkeep step. Returns its description,
/// or None if nothing was changed.
pub fn mislabel(history: &mut History, dice: &mut Dice) -> Option<&'static str> {
    let position = dice.below(history.calls.len());
    match dice.below(6) {
        0 => {
            let label = history.calls[position].log_position.as_mut()?;
            label.index = (label.index + dice.below(5) as u64).saturating_sub(2);
            Some("an index was moved")
        }
        1 => {
            let label = history.calls[position].log_position.as_mut()?;
            label.log_time.0 = (label.log_time.0 + dice.below(9) as u64).saturating_sub(4);
            Some("a log time was moved")
        }
        2 => {
            history.calls[position].log_position.as_mut()?.epoch += 1;
            Some("an epoch was changed")
        }
        3 if !history.maintenance.is_empty() => {
            history.maintenance.remove(dice.below(history.maintenance.len()));
            Some("a step of upkeep was lost")
        }
        4 if !history.deliveries.is_empty() => {
            history.deliveries.remove(dice.below(history.deliveries.len()));
            Some("a delivery was lost")
        }
        5 if !history.deliveries.is_empty() => {
            let which = dice.below(history.deliveries.len());
            history.deliveries[which].delivered_at = dice.below(60) as u64;
            Some("a delivery was moved in time")
        }
        _ => None,
    }
}

/// Replaces the result of a read with one that another call saw for the same key, or with absence.
fn see_something_else(
    history: &mut History,
    position: usize,
    dice: &mut Dice,
) -> Option<&'static str> {
    let (Request::Get(key) | Request::Entry(key)) = &history.calls[position].request else {
        return None;
    };
    let mut seen: Vec<CallResult> = vec![CallResult::failed(not_found())];
    seen.extend(history.calls.iter().filter_map(|call| entry_seen(call, key)));
    seen.retain(|outcome| *outcome != history.calls[position].outcome);
    if seen.is_empty() || !history.calls[position].depends_on_state() {
        return None;
    }
    history.calls[position].outcome = seen[dice.below(seen.len())].clone();
    Some("a read saw something else")
}

fn entry_seen(call: &Call, key: &Key) -> Option<CallResult> {
    match (&call.request, &call.outcome) {
        (Request::Get(of) | Request::Entry(of), CallResult::Ok(ReturnValue::Entry(_)))
            if of == key =>
        {
            Some(call.outcome.clone())
        }
        (Request::Put(put), CallResult::Ok(ReturnValue::Entry(_))) if put.key == *key => {
            Some(call.outcome.clone())
        }
        (Request::List(_), CallResult::Ok(ReturnValue::Page(page))) => {
            let item = page.items.iter().find(|item| item.key == *key)?;
            Some(CallResult::Ok(ReturnValue::entry(Observation {
                value: Arc::new(item.value.clone()),
                version: item.version,
                expires_at: item.expires_at,
            })))
        }
        _ => None,
    }
}

fn flip_presence(history: &mut History, position: usize) -> Option<&'static str> {
    match &mut history.calls[position].outcome {
        CallResult::Ok(ReturnValue::Present(is_present)) => *is_present = !*is_present,
        CallResult::Ok(ReturnValue::Transacted(results)) => {
            let found = results.iter_mut().find_map(|result| match result {
                OperationResult::Deleted(found) => Some(found),
                _ => None,
            })?;
            *found = !*found;
        }
        _ => return None,
    }
    Some("a presence was flipped")
}

fn lose_an_item(history: &mut History, position: usize, dice: &mut Dice) -> Option<&'static str> {
    let CallResult::Ok(ReturnValue::Page(page)) = &mut history.calls[position].outcome else {
        return None;
    };
    if page.items.is_empty() {
        return None;
    }
    page.items.remove(dice.below(page.items.len()));
    page.cursor = page.items.last().map_or(String::new(), |item| item.key.to_string());
    Some("a page lost an item")
}

fn forget_a_write(history: &mut History, position: usize) -> Option<&'static str> {
    let call = &history.calls[position];
    if !call.request.is_write() || !matches!(call.outcome, CallResult::Ok(_)) {
        return None;
    }
    history.calls.remove(position);
    Some("a write was forgotten")
}

fn swap_times(history: &mut History, position: usize, dice: &mut Dice) -> Option<&'static str> {
    let other = dice.below(history.calls.len());
    let [a, b] = history.calls.get_disjoint_mut([position, other]).ok()?;
    std::mem::swap(&mut a.called_at, &mut b.called_at);
    std::mem::swap(&mut a.returned_at, &mut b.returned_at);
    Some("two calls swapped their times")
}

fn move_in_time(history: &mut History, position: usize, dice: &mut Dice) -> Option<&'static str> {
    let call = &mut history.calls[position];
    let returned_at = call.returned_at?;
    let by = 1 + dice.below(12) as u64;
    if dice.percent(50) {
        call.called_at += by;
        call.returned_at = Some(returned_at + by);
    } else {
        call.called_at = call.called_at.saturating_sub(by);
        call.returned_at = Some(returned_at.saturating_sub(by).max(call.called_at));
    }
    Some("a call moved in time")
}

fn change_a_version(
    history: &mut History,
    position: usize,
    dice: &mut Dice,
) -> Option<&'static str> {
    let versions = versions(history);
    if versions.is_empty() {
        return None;
    }
    let version = versions[dice.below(versions.len())];
    match &mut history.calls[position].outcome {
        CallResult::Ok(ReturnValue::Entry(seen)) if seen.version != version => {
            let seen = seen.as_ref().clone();
            let changed = ReturnValue::entry(Observation { version, ..seen });
            history.calls[position].outcome = CallResult::Ok(changed);
        }
        CallResult::Failed(refusal)
            if refusal.current.is_some_and(|current| current != version) =>
        {
            refusal.current = Some(version);
        }
        _ => return None,
    }
    Some("a version was changed")
}

const fn not_found() -> Rejection {
    Rejection { kind: ErrorKind::NotFound, current: None, index: None }
}
