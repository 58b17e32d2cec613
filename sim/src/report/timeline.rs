//! Selects the events that explain a violation.
//!
//! A run has 100,000 events or more, and a report shows about 40 of them:
//! - the events of the requests, steps and log indexes that the violation mentions
//! - the last events before the check that failed, unless the check judged the whole run
//! - the last faults, starts and changes of leaders before these events

use std::collections::BTreeSet;

use super::text::numbers_after;
use crate::trace::{Importance, Note, SimTime};

/// Maximum number of events that a failure report shows because the error message mentions them.
const MENTIONED_EVENTS_MAX: usize = 24;
/// Maximum number of direct effects, such as sent messages, that a report shows for one request.
const EFFECTS_MAX: usize = 3;
/// Number of most recent events that a failure report shows at most.
const RECENT_EVENTS_MAX: usize = 16;
/// Maximum number of earlier major events (faults, restarts, leader changes) in a report.
///
/// The limit applies twice: before the last mentioned event, and before the last selected event.
const MAJOR_EVENTS_MAX: usize = 9;

/// Summary of a simulated event, used to decide whether a failure report shows the event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Event {
    pub time: SimTime,
    pub node: Option<u8>,
    pub importance: Importance,
    /// Client request that the event concerns.
    pub request: Option<u64>,
    /// Log index of the command, if a node applies a command in this event.
    pub applied_index: Option<u64>,
}

impl From<&Note> for Event {
    fn from(note: &Note) -> Self {
        let Note { step, at_us, node, what: kind } = *note;
        Self {
            time: SimTime { step, at_us },
            node,
            importance: kind.importance(),
            request: kind.request(),
            applied_index: kind.applied_index(),
        }
    }
}

/// Request ids, step numbers and log indexes that appear in the error message of a violated invariant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NumbersInViolation {
    requests: BTreeSet<u64>,
    steps: BTreeSet<u64>,
    log_indexes: BTreeSet<u64>,
}

impl NumbersInViolation {
    /// Extracts the request numbers, step numbers and log indexes from the text of a violation.
    pub fn in_text(text: &str) -> Self {
        // Extract, for example, 17 and 120 from "request 17 found nothing at index 120".
        let numbers_after_any = |words: [&str; 2]| {
            words.into_iter().flat_map(|word| numbers_after(text, word)).collect()
        };
        Self {
            requests: numbers_after_any(["request", "requests"]),
            steps: numbers_after_any(["step", "steps"]),
            log_indexes: numbers_after_any(["index", "indexes"]),
        }
    }

    /// Returns true if the violation mentions the request, log index or step of an event.
    fn refer_to(&self, event: &Event) -> bool {
        // A violation names log indexes, requests and simulation steps. One step can apply hundreds
        // of commands, so match a command only by its log index.
        if let Some(index) = event.applied_index {
            return self.log_indexes.contains(&index);
        }
        // If the violation names any requests, match a request only by its number.
        if let Some(request) = event.request
            && !self.requests.is_empty()
        {
            return self.requests.contains(&request);
        }
        // Match any other event by its step, but omit minor events such as ticks and messages.
        self.steps.contains(&event.time.step) && event.importance >= Importance::Normal
    }
}

/// Selects the events that explain a violation, and returns their positions in ascending order.
///
/// `is_final_check` is true if the failed check examined the whole run at its end.
pub(crate) fn select_relevant_events(
    events: &[Event],
    numbers_in_violation: &NumbersInViolation,
    is_final_check: bool,
) -> Vec<usize> {
    // Select the events that the violation refers to, as in "request 17", and their direct effects.
    let mentioned_positions = mentioned_positions(events, numbers_in_violation);
    let mut selected = BTreeSet::new();
    for &position in mentioned_positions.iter().rev().take(MENTIONED_EVENTS_MAX) {
        selected.insert(position);
        selected.extend(effect_positions(events, position));
    }

    // Add the events just before the failed check. The final check runs long after the cause, so
    // for that check they are only a last resort.
    let recent_count = if selected.is_empty() {
        RECENT_EVENTS_MAX
    } else if is_final_check {
        0
    } else {
        RECENT_EVENTS_MAX / 2
    };
    selected.extend(latest_positions(events, Importance::Minor).take(recent_count));

    // Add earlier faults, restarts and leader changes, which can cause a failure much later.
    let major_events_before =
        |end: usize| latest_positions(&events[..end], Importance::Major).take(MAJOR_EVENTS_MAX);
    if let Some(&last_selected) = selected.last() {
        selected.extend(major_events_before(last_selected));
    }
    if let Some(&last_mentioned) = mentioned_positions.last() {
        selected.extend(major_events_before(last_mentioned));
    }
    selected.into_iter().collect()
}

/// Returns the positions of the events with at least the given importance, latest first.
fn latest_positions(events: &[Event], importance_min: Importance) -> impl Iterator<Item = usize> {
    (0..events.len()).rev().filter(move |&position| events[position].importance >= importance_min)
}

/// Returns the positions of the events whose request, step or log index the violation mentions.
fn mentioned_positions(events: &[Event], numbers_in_violation: &NumbersInViolation) -> Vec<usize> {
    let mut applied_commands = BTreeSet::new();
    let mut positions = Vec::new();
    for (position, event) in events.iter().enumerate() {
        // A restarted node applies its log again. Keep only the first time for each command.
        if let Some(index) = event.applied_index {
            let is_first_time = applied_commands.insert((event.node, index));
            if !is_first_time {
                continue;
            }
        }
        // Keep an event if the text of the violation names its request, log index or step.
        if numbers_in_violation.refer_to(event) {
            positions.push(position);
        }
    }
    positions
}

/// Returns the positions of the events that a request directly causes, such as sent messages.
///
/// The result is empty if the event at `cause_position` concerns no request.
fn effect_positions(events: &[Event], cause_position: usize) -> Vec<usize> {
    let cause = &events[cause_position];
    if cause.request.is_none() {
        return Vec::new();
    }

    // The simulator handles a request in one step, and records the effects right after the request.
    let mut positions = Vec::new();
    for (position, event) in events.iter().enumerate().skip(cause_position + 1).take(EFFECTS_MAX) {
        let is_in_later_step = event.time.step != cause.time.step;
        let is_new_cause = event.request.is_some() || event.applied_index.is_some();
        if is_in_later_step || is_new_cause {
            break;
        }
        positions.push(position);
    }
    positions
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAULT_STEP: usize = 50;
    const REQUEST_STEP: usize = 100;
    const RESPONSE_STEP: usize = 110;
    const LAST_STEP: usize = 999;

    /// Returns one event for each step, including a fault and the arrival and response of request 7.
    fn sample_events() -> Vec<Event> {
        let event_at = |step: usize| {
            let (importance, request) = match step {
                FAULT_STEP => (Importance::Major, None),
                REQUEST_STEP | RESPONSE_STEP => (Importance::Normal, Some(7)),
                _ if step.is_multiple_of(2) => (Importance::Routine, None),
                _ => (Importance::Normal, None),
            };
            let time = SimTime { step: step as u64, at_us: step as u64 * 10 };
            Event { time, node: None, importance, request, applied_index: None }
        };
        (0..=LAST_STEP).map(event_at).collect()
    }

    #[test]
    fn events_of_mentioned_requests_are_selected_with_earlier_faults() {
        let numbers = NumbersInViolation::in_text("request 7 of client 2 found nothing");
        let is_final_check = true;
        let selected = select_relevant_events(&sample_events(), &numbers, is_final_check);
        assert_eq!(selected, [FAULT_STEP, REQUEST_STEP, RESPONSE_STEP]);
    }

    #[test]
    fn recent_events_are_added_if_a_check_fails_during_the_run() {
        let numbers = NumbersInViolation::in_text("request 7 of client 2 found nothing");
        let is_final_check = false;
        let selected = select_relevant_events(&sample_events(), &numbers, is_final_check);

        let (earlier, recent) = selected.split_at(3);
        assert_eq!(earlier, [FAULT_STEP, REQUEST_STEP, RESPONSE_STEP]);
        assert_eq!(recent.len(), RECENT_EVENTS_MAX / 2);
        assert_eq!(recent.last(), Some(&LAST_STEP));
    }

    #[test]
    fn recent_events_are_selected_if_the_violation_mentions_nothing() {
        let is_final_check = true;
        let selected = select_relevant_events(
            &sample_events(),
            &NumbersInViolation::default(),
            is_final_check,
        );

        let (earlier, recent) = selected.split_at(1);
        assert_eq!(earlier, [FAULT_STEP]);
        assert_eq!(recent.len(), RECENT_EVENTS_MAX);
    }
}
