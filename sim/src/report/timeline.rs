//! Selects the events that explain a violation.
//!
//! A run has 100,000 events or more, and a report shows about 40 of them:
//! - the events of the requests, steps and log indexes that the violation mentions
//! - the last events before the check that failed, unless the check judged the whole run
//! - the last faults, starts and changes of leaders before these events

use std::collections::BTreeSet;

use super::text::numbers_after;
use crate::trace::{Importance, Note, SimTime};

/// An error message can mention many events. A failure report shows at most this number of them.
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
    /// Client request that the event concerns.
    pub request: Option<u64>,
    /// Log index of the command, if a node applies a command in this event.
    pub applied_index: Option<u64>,
}

impl Event {
    /// Returns true if this event is mentioned in the error message of a failed simulation.
    ///
    /// `in_error` holds the numbers from that message, such as the 17 of "request 17".
    fn is_mentioned(&self, in_error: &NumbersInViolation) -> bool {
        // The error message of a violation can mention an event by its log index, its request or
        // its simulation step. If the event applies a command, we only compare the log index. The
        // step would match too many events, because one step can apply hundreds of commands.
        if let Some(index) = self.applied_index {
            return in_error.log_indexes.contains(&index);
        }

        // If both the event and the error message name a request, we only compare the requests.
        if let Some(request) = self.request
            && !in_error.requests.is_empty()
        {
            return in_error.requests.contains(&request);
        }

        // Otherwise, we compare the step, but ignore unimportant events such as timer ticks.
        in_error.steps.contains(&self.time.step) && self.importance >= Importance::Normal
    }

    const fn is_request_or_applied_command(&self) -> bool {
        self.request.is_some() || self.applied_index.is_some()
    }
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
}

/// Selects the events that help to explain why a simulation has violated an invariant.
///
/// Returns their positions in `events`, in ascending order.
pub(crate) fn select_relevant_events(
    events: &[Event],
    mentioned_numbers: &NumbersInViolation,
    is_found_at_end_of_run: bool,
) -> Vec<usize> {
    // An invariant is violated, and we select a few events that explain why. We start with the
    // latest events that the error message mentions, as in "request 17", and their direct effects.
    let mentioned = positions_of_mentioned_events(events, mentioned_numbers);
    let mut selected = BTreeSet::new();
    for &position in mentioned.iter().rev().take(MENTIONED_EVENTS_MAX) {
        selected.insert(position);
        selected.extend(positions_of_request_effects(events, position));
    }

    // Add the most recent events, except for routine ones such as timer ticks. We may need none: a
    // violation that is only found at the end of the run can have happened long before.
    let error_mentions_events = !mentioned.is_empty();
    let recent_count = recent_event_count(error_mentions_events, is_found_at_end_of_run);
    let is_not_routine = |&position: &usize| events[position].importance != Importance::Routine;
    selected.extend((0..events.len()).rev().filter(is_not_routine).take(recent_count));

    // A major event, such as a fault or a leader change, can cause a violation much later. So we
    // add the last few major events before the newest event that we have selected.
    if let Some(&last_selected) = selected.last() {
        selected.extend(major_events_before(events, last_selected));
    }

    // That may not be enough. If we selected up to event 9000, but the error message mentions event
    // 100, the cause lies before event 100. So we add the major events before that one, too.
    if let Some(&last_mentioned) = mentioned.last() {
        selected.extend(major_events_before(events, last_mentioned));
    }
    selected.into_iter().collect()
}

/// Returns how many of a simulation's last events to show in its failure report.
const fn recent_event_count(error_mentions_events: bool, is_found_at_end_of_run: bool) -> usize {
    // To explain a violated invariant, we print the events that its error message mentions, and
    // some recent events. If the message mentions no events, the recent ones get all the space.
    if !error_mentions_events {
        return RECENT_EVENTS_MAX;
    }

    // A violation that we only find at the end of the run may have happened long before, so the
    // recent events would explain nothing.
    if is_found_at_end_of_run {
        return 0;
    }

    // Otherwise, we print both kinds of events, so the recent ones get half as much space.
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
        if event.is_mentioned(violation) {
            positions.push(position);
        }
    }
    positions
}

/// Finds the direct effects of a client request, such as sent messages.
///
/// Returns their positions in `events`. The request itself is `events[request_position]`.
fn positions_of_request_effects(events: &[Event], request_position: usize) -> Vec<usize> {
    // We look for the direct effects of a client request, such as sent messages. If the given event
    // concerns no request, there is nothing to find.
    let request_event = &events[request_position];
    if request_event.request.is_none() {
        return Vec::new();
    }

    // The effects directly follow the request, within the same simulation step. If we reach another
    // request or an applied command, the node has moved on to other work, so we stop there too.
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
        // The sample run has one event in each step, and a single fault long before its end.
        let events = sample_events();
        let fault_position = FAULT_STEP;

        // An error message can mention events, as in "request 7". This message mentions none.
        let numbers = NumbersInViolation::in_text("the replicas differ");

        // A violation that is found at the end of the run usually gets no recent events.
        let is_found_at_end_of_run = true;
        let positions = select_relevant_events(&events, &numbers, is_found_at_end_of_run);

        // But here there is little else to show, so we get the fault and the most recent events.
        let (first_position, recent_positions) = positions.split_first().unwrap();
        assert_eq!(*first_position, fault_position);
        assert_eq!(recent_positions.len(), RECENT_EVENTS_MAX);
    }
}
