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
    fn mentions(&self, event: &Event) -> bool {
        // We hold the log indexes, requests and simulation steps that an error message mentions. An
        // event that applies a command matches only by its log index. Its step would be too coarse,
        // because one step can apply hundreds of commands.
        if let Some(index) = event.applied_index {
            return self.log_indexes.contains(&index);
        }

        // Likewise, a request matches only by its number, provided that the message mentions
        // requests.
        if let Some(request) = event.request
            && !self.requests.is_empty()
        {
            return self.requests.contains(&request);
        }

        // Any other event matches by its step, unless it is as unimportant as a timer tick.
        self.steps.contains(&event.time.step) && event.importance >= Importance::Normal
    }
}

/// Selects the events that explain a violation, and returns their positions in ascending order.
pub(crate) fn select_relevant_events(
    events: &[Event],
    mentioned_numbers: &NumbersInViolation,
    is_whole_run_check: bool,
) -> Vec<usize> {
    // A check has failed, and its report has room for only a few events. We start with the latest
    // events that the error message mentions, as in "request 17", and their direct effects.
    let mentioned = positions_of_mentioned_events(events, mentioned_numbers);
    let mut selected = BTreeSet::new();
    for &position in mentioned.iter().rev().take(MENTIONED_EVENTS_MAX) {
        selected.insert(position);
        selected.extend(positions_of_request_effects(events, position));
    }

    // Add the most recent events, which show what happened just before the check failed.
    let has_mentioned_events = !mentioned.is_empty();
    let recent_count = recent_event_count(has_mentioned_events, is_whole_run_check);
    selected.extend(latest_positions(events, Importance::Minor).take(recent_count));

    // Add earlier major events (faults, restarts and leader changes), which can cause a failure
    // much later. The last mentioned event may be long before the last selected one, so we look
    // back from both.
    let last_selected = selected.last().copied();
    let last_mentioned = mentioned.last().copied();
    for position in [last_selected, last_mentioned].into_iter().flatten() {
        let earlier_events = &events[..position];
        selected.extend(latest_positions(earlier_events, Importance::Major).take(MAJOR_EVENTS_MAX));
    }
    selected.into_iter().collect()
}

/// Returns how many of the most recent events a failure report shows.
const fn recent_event_count(has_mentioned_events: bool, is_whole_run_check: bool) -> usize {
    // If the error message mentions no events, the recent ones are all that we can show.
    if !has_mentioned_events {
        return RECENT_EVENTS_MAX;
    }

    // A check of the whole run happens at its end, long after the cause of the failure, so the
    // recent events would explain nothing.
    if is_whole_run_check {
        return 0;
    }

    // Otherwise, the recent events share the report with the mentioned ones.
    RECENT_EVENTS_MAX / 2
}

/// Returns the positions of the events with at least the given importance, latest first.
fn latest_positions(events: &[Event], importance_min: Importance) -> impl Iterator<Item = usize> {
    (0..events.len()).rev().filter(move |&position| events[position].importance >= importance_min)
}

/// Returns the positions of the events whose request, step or log index the violation mentions.
fn positions_of_mentioned_events(events: &[Event], violation: &NumbersInViolation) -> Vec<usize> {
    // The text of a violated invariant mentions events by number, as in "request 17", "step 900" or
    // "index 120". We find these events, so that the failure report can show them.
    let mut applied_commands = BTreeSet::new();
    let mut positions = Vec::new();
    for (position, event) in events.iter().enumerate() {
        // A restarted node applies its log again. We keep only the first time that each node
        // applies each command.
        if let Some(index) = event.applied_index {
            let is_first_time = applied_commands.insert((event.node, index));
            if !is_first_time {
                continue;
            }
        }
        if violation.mentions(event) {
            positions.push(position);
        }
    }
    positions
}

/// Returns the positions of the events that a request directly causes, such as sent messages.
fn positions_of_request_effects(events: &[Event], request_position: usize) -> Vec<usize> {
    // We look for the direct effects of a client request, such as sent messages. If the given event
    // concerns no request, there is nothing to find.
    let request_event = &events[request_position];
    if request_event.request.is_none() {
        return Vec::new();
    }

    // The simulator handles a request in one step, and records its effects right after it. They end
    // with the step, or when the node turns to other work: another request, or applying a command.
    let following_events = events.iter().enumerate().skip(request_position + 1);
    let mut positions = Vec::new();
    for (position, event) in following_events.take(EFFECTS_MAX) {
        let is_in_later_step = event.time.step != request_event.time.step;
        let is_other_work = event.request.is_some() || event.applied_index.is_some();
        if is_in_later_step || is_other_work {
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
        let is_whole_run_check = true;
        let selected = select_relevant_events(&sample_events(), &numbers, is_whole_run_check);
        assert_eq!(selected, [FAULT_STEP, REQUEST_STEP, RESPONSE_STEP]);
    }

    #[test]
    fn recent_events_are_added_if_a_check_fails_during_the_run() {
        let numbers = NumbersInViolation::in_text("request 7 of client 2 found nothing");
        let is_whole_run_check = false;
        let selected = select_relevant_events(&sample_events(), &numbers, is_whole_run_check);

        let (earlier, recent) = selected.split_at(3);
        assert_eq!(earlier, [FAULT_STEP, REQUEST_STEP, RESPONSE_STEP]);
        assert_eq!(recent.len(), RECENT_EVENTS_MAX / 2);
        assert_eq!(recent.last(), Some(&LAST_STEP));
    }

    #[test]
    fn recent_events_and_earlier_fault_are_selected_if_the_violation_mentions_nothing() {
        // The sample run has one event in each step, and a single fault long before its end.
        let events = sample_events();
        let nothing_mentioned = NumbersInViolation::in_text("the replicas differ");

        // A check of the whole run usually gets no recent events in its report, because they are
        // far from the cause. But here, the violation mentions no event that we could show instead.
        let is_whole_run_check = true;
        let selected = select_relevant_events(&events, &nothing_mentioned, is_whole_run_check);

        // The selection is in the order of time: first the fault, and then the recent events.
        let (first_event, recent_events) = selected.split_first().unwrap();
        assert_eq!(*first_event, FAULT_STEP);
        assert_eq!(recent_events.len(), RECENT_EVENTS_MAX);
    }
}
