//! Selects the events that explain a violation.
//!
//! A run has 100,000 events or more, and a report shows about 40 of them:
//! - the events of the requests, steps and log indexes that the violation mentions
//! - the last events before the check that failed, unless the check judged the whole run
//! - the last faults, starts and changes of leaders before these events, since a cause can
//!   lie long before its effect

use std::collections::BTreeSet;

use super::text::numbers_after;
use crate::trace::{Importance, Note, SimTime};

/// Maximum number of events that a failure report shows because its error message mentions them.
const MENTIONED_EVENTS_MAX: usize = 24;
/// Maximum number of events, such as sent messages, shown as the effects of one client request.
const EFFECTS_MAX: usize = 3;
/// Maximum number of events that a failure report shows from just before the failure.
const RECENT_EVENTS_MAX: usize = 16;
/// Maximum number of major events that a failure report shows as possible causes of a later event.
///
/// Major events are faults, restarts and leader changes.
const MAJOR_EVENTS_MAX: usize = 9;

/// Summary of a simulated event, used to decide whether a failure report shows the event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Event {
    pub time: SimTime,
    pub node: Option<u8>,
    pub importance: Importance,
    /// Id of the client request that this event receives or responds to, if any.
    pub request: Option<u64>,
    /// Log index of the command, if a node applies a command in this event.
    pub applied_index: Option<u64>,
}

impl Event {
    /// Returns true if this event is mentioned in the error message of a failed simulation.
    pub fn is_mentioned(&self, mentioned: &NumbersInViolation) -> bool {
        // Match an applied command only by its log index, since hundreds can share one step.
        if let Some(index) = self.applied_index {
            return mentioned.log_indexes.contains(&index);
        }

        // Match a request by its id, if any request is mentioned.
        if let Some(request) = self.request
            && !mentioned.requests.is_empty()
        {
            return mentioned.requests.contains(&request);
        }

        // Match all other events by their simulation step, unless they are unimportant.
        mentioned.steps.contains(&self.time.step) && self.importance >= Importance::Normal
    }

    const fn is_request_or_applied_command(&self) -> bool {
        self.request.is_some() || self.applied_index.is_some()
    }
}

impl From<&Note> for Event {
    fn from(note: &Note) -> Self {
        let Note { step, at_us, node, kind } = *note;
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
    pub fn last_step(&self) -> Option<u64> {
        self.steps.last().copied()
    }

    /// Extracts the request numbers, step numbers and log indexes from the text of a violation.
    pub fn in_text(text: &str) -> Self {
        // For example, "request 17 found nothing at index 120" has one request and one log index.
        let numbers_labeled = |singular, plural| {
            numbers_after(text, singular).into_iter().chain(numbers_after(text, plural)).collect()
        };
        Self {
            requests: numbers_labeled("request", "requests"),
            steps: numbers_labeled("step", "steps"),
            log_indexes: numbers_labeled("index", "indexes"),
        }
    }
}

/// Selects the events that help to explain why a simulation has violated an invariant.
///
/// Returns their positions in `events`, in ascending order.
pub(crate) fn select_relevant_events(
    events: &[Event],
    mentioned_numbers: &NumbersInViolation,
    is_found_at_end_of_run: bool,
) -> Vec<usize> {
    // Select the latest events that the error mentions (as in "request 17"), and their effects.
    let mentioned = positions_of_mentioned_events(events, mentioned_numbers);
    let mut selected = BTreeSet::new();
    for &position in mentioned.iter().rev().take(MENTIONED_EVENTS_MAX) {
        selected.insert(position);
        selected.extend(positions_of_request_effects(events, position));
    }

    // Add the last events of the run, except routine ones such as timer ticks.
    let error_points_to_events = !mentioned.is_empty();
    let recent_count = recent_event_count(error_points_to_events, is_found_at_end_of_run);
    let is_not_routine = |&position: &usize| events[position].importance != Importance::Routine;
    selected.extend((0..events.len()).rev().filter(is_not_routine).take(recent_count));

    // Add likely causes, such as faults, that precede the selected or the mentioned events.
    if let Some(&last_selected) = selected.last() {
        selected.extend(major_events_before(events, last_selected));
    }
    if let Some(&last_mentioned) = mentioned.last() {
        selected.extend(major_events_before(events, last_mentioned));
    }
    selected.into_iter().collect()
}

/// Returns how many of a simulation's last events to show in its failure report.
const fn recent_event_count(error_points_to_events: bool, is_found_at_end_of_run: bool) -> usize {
    // If the error points to no specific events, a failure report relies on the recent ones.
    if !error_points_to_events {
        return RECENT_EVENTS_MAX;
    }

    // An error found at the end of the run may have arisen long before the recent events.
    if is_found_at_end_of_run {
        return 0;
    }

    // Leave room in the report for the events that the error points to.
    RECENT_EVENTS_MAX / 2
}

/// Finds the faults, restarts and leader changes that precede `events[end]`.
///
/// Returns their positions in `events`, latest first, and at most `MAJOR_EVENTS_MAX` of them.
fn major_events_before(events: &[Event], end: usize) -> impl Iterator<Item = usize> {
    let is_major = |&position: &usize| events[position].importance == Importance::Major;
    (0..end).rev().filter(is_major).take(MAJOR_EVENTS_MAX)
}

/// Finds the events that an error message mentions, and returns their positions in `events`.
fn positions_of_mentioned_events(events: &[Event], numbers: &NumbersInViolation) -> Vec<usize> {
    let mut applied_entries = BTreeSet::new();
    let mut positions = Vec::new();
    for (position, event) in events.iter().enumerate() {
        // A restarted node applies its log entries again. Skip these repeats.
        if let Some(log_index) = event.applied_index {
            let is_first_time = applied_entries.insert((event.node, log_index));
            if !is_first_time {
                continue;
            }
        }
        if event.is_mentioned(numbers) {
            positions.push(position);
        }
    }
    positions
}

/// Finds the direct effects of a client request, such as sent messages.
///
/// Returns their positions in `events`. The request itself is `events[request_position]`.
fn positions_of_request_effects(events: &[Event], request_position: usize) -> Vec<usize> {
    let request_event = &events[request_position];
    if request_event.request.is_none() {
        return Vec::new();
    }

    // The effects of a request, such as sent messages, directly follow it in the same simulation
    // step. They end where the node turns to another request or applies a command.
    let following_events = events.iter().enumerate().skip(request_position + 1);
    let mut positions = Vec::new();
    for (position, event) in following_events.take(EFFECTS_MAX) {
        let is_in_later_step = event.time.step != request_event.time.step;
        if is_in_later_step || event.is_request_or_applied_command() {
            break;
        }
        positions.push(position);
    }
    positions
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST_ID: u64 = 7;
    const FAULT_STEP: usize = 50;
    const REQUEST_STEP: usize = 100;
    const RESPONSE_STEP: usize = 110;
    const LAST_STEP: usize = 999;

    /// Returns the events of a made-up simulation, with one event in each of its 1,000 steps.
    ///
    /// One event is a fault, and two belong to client request number 7.
    fn sample_events() -> Vec<Event> {
        let event_at = |step: usize| {
            let (importance, request) = match step {
                FAULT_STEP => (Importance::Major, None),
                REQUEST_STEP | RESPONSE_STEP => (Importance::Normal, Some(REQUEST_ID)),
                // Fill the other steps with a mix of routine and normal events.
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
        let is_found_at_end_of_run = true;
        let selected = select_relevant_events(&sample_events(), &numbers, is_found_at_end_of_run);
        assert_eq!(selected, [FAULT_STEP, REQUEST_STEP, RESPONSE_STEP]);
    }

    #[test]
    fn recent_events_are_added_if_a_check_fails_during_the_run() {
        let numbers = NumbersInViolation::in_text("request 7 of client 2 found nothing");
        let is_found_at_end_of_run = false;
        let selected = select_relevant_events(&sample_events(), &numbers, is_found_at_end_of_run);

        let (earlier, recent) = selected.split_at(3);
        assert_eq!(earlier, [FAULT_STEP, REQUEST_STEP, RESPONSE_STEP]);
        assert_eq!(recent.len(), RECENT_EVENTS_MAX / 2);
        assert_eq!(recent.last(), Some(&LAST_STEP));
    }

    #[test]
    fn recent_events_are_selected_if_the_violation_mentions_no_event() {
        // Unlike "request 7 failed", this text mentions no event by number.
        let numbers = NumbersInViolation::in_text("the replicas differ");
        let is_found_at_end_of_run = true;
        let selected = select_relevant_events(&sample_events(), &numbers, is_found_at_end_of_run);

        // We get the sample's only fault, followed by the most recent events.
        let (first, recent) = selected.split_first().unwrap();
        assert_eq!(*first, FAULT_STEP);
        assert_eq!(recent.len(), RECENT_EVENTS_MAX);
    }
}
