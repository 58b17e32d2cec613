//! The events that can happen in a state, and their cost in the bounds.

use plimsoll::entry::Condition;

use super::bounds::Bounds;
use super::state::{State, Status};
use super::write::{Step, StepKind, Write};

/// One step of the model. `call` indexes `State::calls`; `request` and `delivery` index that call's lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A client sends a write. Unless it is delayed, the response arrives in the same event.
    Send {
        client: usize,
        write: Write,
        is_delayed: bool,
    },
    /// A request reaches the store.
    Deliver {
        call: usize,
        request: usize,
        is_duplicate: bool,
    },
    /// A response reaches its client.
    Receive {
        call: usize,
        delivery: usize,
    },
    Retry {
        call: usize,
    },
    Abandon {
        call: usize,
    },
    /// The leader's clock advances by 1 ms.
    Tick,
    /// The leader's clock goes back by 1 ms.
    Rewind,
    RemoveExpired,
    /// A client outside the model opens a session, which can evict another session.
    OpenOtherSession,
    BackUp,
    Restore,
}

/// Returns all events that can happen in `state` within the bounds.
pub fn possible_events(state: &State) -> Vec<Event> {
    let mut events = vec![Event::Tick, Event::RemoveExpired, Event::OpenOtherSession];
    if state.clock.0 > 0 {
        events.push(Event::Rewind);
    }
    if state.budget.restores > 0 {
        events.push(if state.backup.is_none() { Event::BackUp } else { Event::Restore });
    }
    if state.budget.writes > 0 {
        // Unused clients are interchangeable, so only the first of them may start.
        let used_clients = state.calls.iter().map(|call| call.client + 1).max().unwrap_or(0);
        for write in possible_writes(state) {
            for client in 0..state.clients.len().min(used_clients + 1) {
                let send = |is_delayed| Event::Send { client, write: write.clone(), is_delayed };
                events.extend([false, true].map(send));
            }
        }
    }
    for (call, messages) in state.calls.iter().enumerate() {
        for (request, sent) in messages.requests.iter().enumerate() {
            events.push(Event::Deliver { call, request, is_duplicate: sent.is_delivered });
        }
        if messages.status == Status::Waiting {
            let receive = |delivery| Event::Receive { call, delivery };
            events.extend((0..messages.deliveries.len()).map(receive));
            events.extend([Event::Retry { call }, Event::Abandon { call }]);
        }
    }
    events.retain(|event| budget_after(state.budget, event).is_some());
    events
}

fn possible_writes(state: &State) -> Vec<Write> {
    let singles = (0..state.budget.keys.into()).flat_map(|key| possible_steps(state, key));
    let singles = singles.filter(|step| step.kind != StepKind::Check);
    let mut step_lists: Vec<_> = singles.map(|step| vec![step]).collect();
    if state.budget.transactions > 0 {
        for first in possible_steps(state, 0) {
            step_lists.extend(possible_steps(state, 1).iter().map(|second| vec![first, *second]));
        }
    }

    let spec = &state.oracle.spec;
    let has_expired_entry = spec.live(state.clock) < spec.len();
    let mut writes = Vec::new();
    for steps in step_lists {
        // The plain write comes first, so that counterexamples make room only if they need to.
        writes.push(Write { steps: steps.clone(), makes_room: false });
        if has_expired_entry {
            writes.push(Write { steps, makes_room: true });
        }
    }
    if state.increments_left > 0 {
        let increments = (0..state.budget.keys.into()).flat_map(possible_increments);
        writes.extend(increments.map(|step| Write { steps: vec![step], makes_room: false }));
    }
    writes
}

/// Returns all increments of a key. Two of them can exceed either end of the range of integers.
fn possible_increments(key: usize) -> Vec<Step> {
    let mut steps = Vec::new();
    for by in [1, i64::MAX, i64::MIN] {
        for has_ttl in [false, true] {
            for keeps_deadline in [false, true] {
                let kind = StepKind::Increment { by, has_ttl, keeps_deadline };
                steps.push(Step { kind, key, condition: Condition::None });
            }
        }
    }
    steps
}

/// Returns all steps on a key. A condition may name any version that the key has ever had.
fn possible_steps(state: &State, key: usize) -> Vec<Step> {
    let mut conditions = vec![Condition::None, Condition::Absent];
    let seen = state.seen.iter().filter(|(seen_key, ..)| *seen_key == key);
    conditions.extend(seen.map(|(_, version, _)| Condition::Version(*version)));

    let mut steps = Vec::new();
    for kind in [StepKind::Put, StepKind::Lease, StepKind::Delete, StepKind::Check] {
        steps.extend(conditions.iter().map(|&condition| Step { kind, key, condition }));
    }
    steps.retain(|step| {
        let pair = (step.kind, step.condition);
        !matches!(pair, (StepKind::Delete, Condition::Absent) | (StepKind::Check, Condition::None))
    });
    steps
}

/// Returns the budget that remains after `event`, or None if the event exceeds the budget.
pub fn budget_after(mut budget: Bounds, event: &Event) -> Option<Bounds> {
    let spend = |left: &mut u8, is_used: bool| left.checked_sub(is_used.into()).map(|n| *left = n);
    match event {
        Event::Send { write, is_delayed, .. } => {
            let has = |kind| write.steps.iter().any(|step| step.kind == kind);
            let is_conditional = write.steps.iter().any(|step| step.condition != Condition::None);
            spend(&mut budget.writes, true)?;
            spend(&mut budget.conditions, is_conditional)?;
            spend(&mut budget.leases, write.steps.iter().any(|step| step.kind.has_ttl()))?;
            spend(&mut budget.deletes, has(StepKind::Delete))?;
            spend(&mut budget.transactions, write.is_transaction())?;
            spend(&mut budget.removals, write.makes_room)?;
            spend(&mut budget.delays, *is_delayed)?;
        }
        Event::Deliver { is_duplicate, .. } => spend(&mut budget.duplicates, *is_duplicate)?,
        Event::Retry { .. } => spend(&mut budget.retries, true)?,
        Event::Abandon { .. } => spend(&mut budget.abandons, true)?,
        Event::Tick => spend(&mut budget.ticks, true)?,
        Event::Rewind => spend(&mut budget.rewinds, true)?,
        Event::RemoveExpired => spend(&mut budget.removals, true)?,
        Event::OpenOtherSession => spend(&mut budget.evictions, true)?,
        Event::Restore => spend(&mut budget.restores, true)?,
        Event::Receive { .. } | Event::BackUp => {}
    }
    Some(budget)
}
