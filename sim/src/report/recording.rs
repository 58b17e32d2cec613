//! All events of a run with the states that they leave, and the choice of those that a page shows.
//!
//! Recording costs several times the run, so a simulator repeats a run to draw it. The first run
//! also tells which keys the violation names; the recording follows only these.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::explain::{self, Bar, Contradiction, Page};
use plimsoll::raft::{RaftId, Status};

use super::last_event::LastEvent;
use super::text::{Replacements, numbers_after};
use super::timeline::{Event, NumbersInViolation, select_relevant_events};
use crate::names::{MemberName, NodeName, member_names};
use crate::promises::{Violation, WITNESS};
use crate::trace::{Importance, Seconds, SimTime};

/// Number of events on which the page of a failure opens.
const SHOWN_MAX: usize = 50;
/// The same for a run that passes, whose page shows the faults and elections.
const SHOWN_MAX_WITHOUT_FAILURE: usize = 300;
/// Delay from which the arrival of a message names the time of its sending, in microseconds.
const LATE_US: u64 = 20_000;

/// First words of the events that are faults.
const FAULT_WORDS: [&str; 5] = ["fault: ", "loses power", "is killed", "crashes", "ends, and"];
/// Event with which the last check of Raft begins. The stop of that node is no fault.
pub(crate) const LAST_REPLACEMENT: &str = "is replaced by a new member";
/// Invariants whose page opens on the disk of one node.
const STORAGE_INVARIANTS: [&str; 8] = [
    "nothing forgotten",
    "nothing invented",
    "storage opens",
    "damage is refused",
    "acknowledged is kept",
    "durable before sent",
    "durable before visible",
    "pledge is durable before sent",
];

/// The parts of a node's state, each with its name.
pub(crate) type State = Vec<(String, String)>;

#[derive(Debug, Default)]
pub(crate) struct Recording {
    /// The facts by which events are selected, and at the same positions their rows and causes.
    events: Vec<Event>,
    rows: Vec<explain::Event>,
    causes: Vec<Option<usize>>,
    states: BTreeMap<u8, State>,
    client_of_request: BTreeMap<u64, u64>,
}

impl Recording {
    /// Adds an event and returns its position. `sender` is the node whose message it receives.
    pub fn push(
        &mut self,
        event: Event,
        mut text: String,
        sender: Option<u8>,
        cause: Option<usize>,
    ) -> usize {
        let mut lane = event.node.map_or(String::new(), |node| NodeName(node).to_string());
        let mut arrow = sender.map(|sender| (NodeName(sender).to_string(), lane.clone()));
        if let Some(request) = event.request {
            let named = numbers_after(&text, "client").last().copied();
            self.client_of_request.extend(named.map(|client| (request, client)));
            match self.client_of_request.get(&request).map(|client| format!("client {client}")) {
                Some(client) if lane.is_empty() => lane = client,
                Some(client) if named.is_some() => arrow = Some((client, lane.clone())),
                Some(client) => arrow = Some((lane.clone(), client)),
                None => {}
            }
        }
        if let Some(sent_us) = sender.and(cause).map(|at| self.events[at].time.at_us)
            && event.time.at_us - sent_us > LATE_US
        {
            text += &format!(", sent at {}", Seconds(sent_us));
        }
        let (time, is_fault) = (
            Seconds(event.time.at_us).to_string(),
            FAULT_WORDS.iter().any(|words| text.starts_with(words)),
        );
        self.rows.push(explain::Event { time, lane, text, arrow, is_fault, ..Default::default() });
        self.events.push(event);
        self.causes.push(cause);
        self.events.len() - 1
    }

    /// Returns how the state of a node differs from the last one, and remembers it.
    pub fn changes(&mut self, node: u8, state: State) -> Vec<(String, String, String)> {
        let old = self.states.entry(node).or_default();
        let gone = old.iter().filter(|(name, _)| state.iter().all(|(other, _)| other != name));
        let gone = gone.map(|(name, _)| (name.clone(), String::new()));
        let changed = state.iter().filter(|part| !old.contains(part)).cloned().chain(gone);
        let changes =
            changed.map(|(name, value)| (NodeName(node).to_string(), name, value)).collect();
        *old = state;
        changes
    }

    pub fn add_changes(&mut self, position: usize, changes: Vec<(String, String, String)>) {
        self.rows[position].changes.extend(changes);
    }

    /// Returns the page, without the schedule. Its title is what follows the name of the run.
    ///
    /// `end` is the time of the failed check, or None if it has judged the whole run. `calls` are
    /// the calls that contradict each other, if the history is wrong.
    pub fn into_page(
        mut self,
        violation: Option<&Violation>,
        end: Option<SimTime>,
        calls: Option<Contradiction>,
        readable: &Replacements,
    ) -> Page {
        for row in &mut self.rows {
            row.text = readable.apply(&row.text);
            row.changes.iter_mut().for_each(|(_, _, value)| *value = readable.apply(value));
        }
        let mut page = Page { faults: self.faults(), ..Page::default() };
        if let Some(violation) = violation {
            let details = readable.apply(&violation.details);
            // The bars show the calls, so the details need not repeat them.
            let is_call =
                |line: &str| line.starts_with("request ") || line.starts_with("    sent at");
            let lines = details.lines().filter(|line| !line.starts_with(WITNESS)).enumerate();
            let lines = lines.filter(|(at, line)| *at == 0 || calls.is_none() || !is_call(line));
            page.details = Vec::from_iter(lines.map(|(_, line)| line)).join("\n");
            page.title =
                end.map_or(", found at the end of the run".to_owned(), |it| format!(", at {it}"));
            page.invariant = Some((violation.name.to_owned(), violation.sentence.to_owned()));
            page.why = self.explain(&Violation { details, ..*violation }, end, calls);
        } else {
            page.details =
                "Every invariant has held. The page opens on the faults and the elections."
                    .to_owned();
            let mut shown = self.latest(usize::MAX, |event, row| {
                let is_vote = row.arrow.is_some() && row.text.contains("vote");
                event.importance == Importance::Major || is_vote || changes(row, |it| it == "role")
            });
            shown.reverse();
            self.rank(shown, SHOWN_MAX_WITHOUT_FAILURE);
        }
        for row in &mut self.rows {
            row.text = text_after_lane(row).to_owned();
        }
        Page { events: self.rows, ..page }
    }

    /// Like [`Self::into_page`], but the page opens only on the witnesses and the major events.
    #[cfg(madsim)]
    pub fn into_page_of_major_events(
        self,
        violation: Option<&Violation>,
        end: SimTime,
        readable: &Replacements,
    ) -> Page {
        let major = self
            .latest(SHOWN_MAX_WITHOUT_FAILURE, |event, _| event.importance == Importance::Major);
        let mut page = self.into_page(violation, Some(end), None, readable);
        let guilty = (0..page.events.len()).rev().filter(|at| page.events[*at].is_guilty);
        let others = major.into_iter().filter(|at| !page.events[*at].is_guilty);
        let shown = Vec::from_iter(guilty.chain(others));
        for event in &mut page.events {
            event.rank = None;
        }
        for (rank, at) in shown.into_iter().enumerate() {
            page.events[at].rank = Some(rank);
        }
        page
    }

    /// Lists the faults, and the crashes that they cause later, such as a second one after a restart.
    fn faults(&self) -> Vec<String> {
        let (mut faults, mut last_time) = (Vec::new(), "");
        let rows = self.rows.iter().take_while(|row| row.text != LAST_REPLACEMENT);
        for explain::Event { time, lane, text, .. } in rows.filter(|row| row.is_fault) {
            let place = if lane.is_empty() { String::new() } else { format!(", {lane}") };
            match text.strip_prefix("fault: ") {
                Some(fault) => faults.push(format!("{time}{place}: {fault}")),
                None if time != last_time => {
                    faults.push(format!("{time}: as a later effect, {lane} {text}"))
                }
                None => {}
            }
            last_time = time;
        }
        faults
    }

    /// Ends the events at the violation, and ranks those that led to it.
    fn explain(
        &mut self,
        violation: &Violation,
        end: Option<SimTime>,
        calls: Option<Contradiction>,
    ) -> Contradiction {
        let headline = violation.details.lines().next().unwrap_or_default();
        let mentioned = NumbersInViolation::in_text(&violation.details);
        // Something that is stuck stays so until the end of the run, so all events count.
        let stuck = LastEvent::all_in(&violation.details);
        if let (None, Some(last_step), []) = (end, mentioned.last_step(), &stuck[..]) {
            let count = self.events.partition_point(|event| event.time.step <= last_step);
            self.events.truncate(count);
            self.rows.truncate(count);
            self.causes.truncate(count);
        }
        let mut nodes = nodes_in(if calls.is_some() { &violation.details } else { headline });
        // A violation of storage is about the first node that it names.
        let is_on_disk = STORAGE_INVARIANTS.contains(&violation.name);
        nodes.truncate(if is_on_disk { 1 } else { nodes.len() });
        let is_involved =
            |event: &Event| event.node.is_none_or(|it| nodes.is_empty() || nodes.contains(&it));
        let guilty = match calls {
            Some(_) => self.latest(12, |it, _| it.request.is_some() && it.is_mentioned(&mentioned)),
            None => {
                let mut found = self.witnesses(&violation.details, headline);
                found.extend(self.mark_last_events(&stuck));
                found.into_iter().collect()
            }
        };
        let causes_of = |at: &usize| std::iter::successors(self.causes[*at], |at| self.causes[*at]);
        let last = self.latest(1, |event, _| is_involved(event));
        let groups = [
            guilty.clone(),
            self.latest(6, |event, row| row.is_fault && event.importance > Importance::Routine),
            last.iter().copied().chain(last.iter().flat_map(causes_of).take(5)).collect(),
            self.latest(8, |_, row| changes(row, |name| name.contains('/'))),
            self.latest(8, |event, row| event.importance == Importance::Major && !row.is_fault),
            guilty.iter().flat_map(|at| causes_of(at).take(2)).collect(),
            self.latest(10, |event, row| {
                let is_telling = |name: &str| match is_on_disk {
                    true => name.contains("synced"),
                    false => name == "role" || name.ends_with(" replica"),
                };
                is_involved(event) && changes(row, is_telling)
            }),
            select_relevant_events(&self.events, &mentioned, end.is_none())
                .into_iter()
                .rev()
                .filter(|at| !is_on_disk || is_involved(&self.events[*at]))
                .collect(),
        ];

        let time = end.or(self.events.last().map(|event| event.time)).unwrap_or_default();
        let why = calls.unwrap_or_else(|| self.contradiction(&guilty, headline, time));
        let event = Event {
            time,
            node: None,
            importance: Importance::Major,
            request: None,
            applied_index: None,
        };
        let verdict = self.push(event, format!("\"{}\" is violated", violation.name), None, None);
        guilty.iter().chain([&verdict]).for_each(|at| self.rows[*at].is_guilty = true);
        self.rank([vec![verdict], groups.concat()].concat(), SHOWN_MAX);
        why
    }

    /// Returns the events that the check has named, in order. It guesses no others.
    fn witnesses(&self, details: &str, headline: &str) -> BTreeSet<usize> {
        let named = details.lines().filter_map(|line| line.strip_prefix(WITNESS));
        let mut found = BTreeSet::from_iter(named.filter_map(|words| self.find_witness(words)));
        let first = |is_wanted: &dyn Fn(&Event) -> bool| self.events.iter().position(is_wanted);
        // The first event of a step says what the step is about.
        for step in numbers_after(headline, "step") {
            found.extend(first(&|event| event.time.step == step));
        }
        for request in numbers_after(headline, "request") {
            found.extend(self.first_and_last(|event, _| event.request == Some(request)));
        }
        for index in numbers_after(headline, "at index") {
            found.extend(first(&|event| event.applied_index == Some(index)));
            for node in nodes_in(headline) {
                let place = (Some(node), Some(index));
                found.extend(self.latest(1, |event, _| (event.node, event.applied_index) == place));
            }
        }
        for revision in numbers_after(headline, "revision") {
            found.extend(
                self.latest(1, |_, row| numbers_after(&row.text, "as revision") == [revision]),
            );
        }
        for number in numbers_after(headline, "update") {
            found.extend(self.latest(20, |_, row| numbers_after(&row.text, "update") == [number]));
        }
        for version in headline.split("version: ").skip(1).filter_map(|it| it.split(',').next()) {
            let end = format!(" as {version}");
            found.extend(self.first_and_last(|_, row| {
                row.text.contains(" in update ") && row.text.ends_with(&end)
            }));
        }
        // Each client of a node numbers its own watches.
        let client = numbers_after(headline, "of client");
        for word in ["holder", "watch"] {
            for number in numbers_after(headline, word) {
                found.extend(self.first_and_last(|_, row| {
                    numbers_after(&row.text, word) == [number]
                        && numbers_after(&row.text, "of client") == client
                }));
            }
        }
        found
    }

    /// Finds the last event about each thing that is stuck, and says so in the text of the event.
    fn mark_last_events(&mut self, stuck: &[LastEvent<'_>]) -> Vec<usize> {
        // A remark must not make its event match a later subject, so the search comes first.
        let found = stuck.iter().filter_map(|wanted| wanted.find(&self.events, &self.rows));
        let remarks = BTreeMap::from_iter(found);
        for (at, remark) in &remarks {
            self.rows[*at].text += &format!(" [{remark}]");
        }
        remarks.into_keys().collect()
    }

    fn first_and_last(&self, matches: impl Fn(&Event, &explain::Event) -> bool) -> Vec<usize> {
        let all = self.latest(usize::MAX, matches);
        all.first().into_iter().chain(all.last()).copied().collect()
    }

    /// Finds an event as [`Violation::witness`] describes. The word "or" separates alternatives.
    fn find_witness(&self, words: &str) -> Option<usize> {
        let matches = |row: &explain::Event, words: &str| {
            let mut rests = words.split(" or ").filter_map(|words| row.text.strip_prefix(words));
            rests.any(|rest| !rest.starts_with(|it: char| it.is_ascii_digit()))
        };
        let Some((node, words)) = words.split_once(' ').filter(|it| !nodes_in(it.0).is_empty())
        else {
            return self.rows.iter().position(|row| matches(row, words));
        };
        // The name of a member may go on with `(disk 2)`.
        let words = words.split_once(") ").map_or(words, |it| it.1);
        self.rows.iter().rposition(|row| row.lane == node && matches(row, words))
    }

    fn contradiction(&self, witnesses: &[usize], headline: &str, end: SimTime) -> Contradiction {
        let bar = |text: &str, time: SimTime| {
            let from = (time.step, time.to_string());
            Bar { text: text.trim().to_owned(), to: Some(from.clone()), from }
        };
        let mut why = Contradiction::default();
        for &at in witnesses {
            let row = &self.rows[at];
            let text = format!("{} {}", row.lane, text_after_lane(row));
            why.bars.push(bar(&text, self.events[at].time));
        }
        why.bars.push(bar("the check fails", end));
        why.reasons.push(match witnesses {
            [] => "the check names no earlier event".to_owned(),
            _ => format!("the check finds: {headline}"),
        });
        why
    }

    /// Returns the positions of the last events that match, the latest first.
    fn latest(
        &self,
        count: usize,
        matches: impl Fn(&Event, &explain::Event) -> bool,
    ) -> Vec<usize> {
        let positions = (0..self.events.len()).rev();
        positions.filter(|at| matches(&self.events[*at], &self.rows[*at])).take(count).collect()
    }

    fn rank(&mut self, mut positions: Vec<usize>, count: usize) {
        let mut seen = BTreeSet::new();
        positions.retain(|at| seen.insert(*at));
        (0..count).zip(positions).for_each(|(rank, at)| self.rows[at].rank = Some(rank));
    }
}

/// Returns the text of an event without the client that its lane already names.
fn text_after_lane(row: &explain::Event) -> &str {
    let text = row.text.strip_prefix(&format!("{} ", row.lane)).unwrap_or(&row.text);
    text.strip_suffix(&format!(" ({})", row.lane)).unwrap_or(text)
}

fn changes(row: &explain::Event, is_wanted: impl Fn(&str) -> bool) -> bool {
    row.changes.iter().any(|(_, name, _)| is_wanted(name))
}

fn nodes_in(text: &str) -> Vec<u8> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric());
    words.filter_map(|word| word.strip_prefix('n')?.parse().ok()).collect()
}

/// Returns the state of a Raft member. Its first part is the role.
pub(crate) fn raft_state(status: &Status) -> State {
    let name = |id: Option<RaftId>| id.map_or(String::new(), |id| MemberName(id.0).to_string());
    let names = |ids: &BTreeSet<RaftId>| match ids.is_empty() {
        true => String::new(),
        false => member_names(ids.iter().map(|id| id.0)),
    };
    let parts = [
        ("role", format!("{:?}", status.role).to_lowercase()),
        ("term", status.term.to_string()),
        ("vote", name(status.vote)),
        ("leader", name(status.leader)),
        ("log", status.last_index.to_string()),
        ("committed", status.commit.to_string()),
        ("applied", status.applied.to_string()),
        ("voters", names(&status.voters)),
        ("old voters", names(&status.outgoing)),
        ("learners", names(&status.learners)),
    ];
    parts
        .into_iter()
        .filter(|it| !it.1.is_empty())
        .map(|(name, it)| (name.to_owned(), it))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::promises::NO_PANIC;

    fn page(violation: &Violation) -> Page {
        let mut recording = Recording::default();
        let snapshot = "has saved a snapshot up to index";
        let texts = [
            (1, format!("{snapshot} 4")),
            (1, format!("{snapshot} 40")),
            (2, format!("{snapshot} 4")),
            (1, "is killed".to_owned()),
            (0, "watch 1 of client 0 receives revision 5".to_owned()),
            (0, "watch 1 of client 2 receives revision 6".to_owned()),
            (0, "watch 12 of client 0 receives revision 7".to_owned()),
            (0, "update 3 reads nothing".to_owned()),
            (0, "update 31 reads nothing".to_owned()),
            (0, "update 3 puts 1".to_owned()),
        ];
        for (step, (node, text)) in (1..).zip(texts) {
            let (time, importance) = (SimTime { step, at_us: step }, Importance::Major);
            let event =
                Event { time, node: Some(node), importance, request: None, applied_index: None };
            recording.push(event, text, None, None);
        }
        for text in ["sends request 9 (client 5)", "client 5 receives the result of request 9"] {
            let event = Event { node: None, request: Some(9), ..recording.events[9] };
            recording.push(event, text.to_owned(), None, None);
        }
        recording.into_page(Some(violation), None, None, &Replacements::default())
    }

    fn bars(violation: &Violation) -> Vec<String> {
        page(violation).why.bars.into_iter().map(|bar| bar.text).collect()
    }

    #[test]
    fn headline_names_the_watch_of_one_client_and_each_step_of_an_update() {
        assert_eq!(
            bars(&NO_PANIC.broken("watch 1 of client 0 misses update 3"))[..3],
            [
                "n0 watch 1 of client 0 receives revision 5",
                "n0 update 3 reads nothing",
                "n0 update 3 puts 1"
            ]
        );
    }

    #[test]
    fn why_shows_only_the_events_that_the_check_names() {
        let violation = NO_PANIC.broken("n1 lacks a snapshot");
        assert_eq!(bars(&violation).len(), 1);
        let violation = violation
            .witness("n1 (disk 2) loses power or is killed")
            .witness("n1 has saved a snapshot up to index 4")
            .witness("n1 has synced");
        let expected = ["n1 has saved a snapshot up to index 4", "n1 is killed", "the check fails"];
        assert_eq!(bars(&violation), expected);
        assert_eq!(page(&violation).why.reasons, ["the check finds: n1 lacks a snapshot"]);
    }

    #[test]
    fn why_shows_the_last_event_about_what_is_stuck() {
        let last = |violation: Violation| bars(&violation).remove(0);
        let stuck = || NO_PANIC.broken("it is stuck");
        assert_eq!(last(stuck().last_event_of(1)), "n1 is killed [the last event of n1]");
        assert_eq!(
            last(stuck().last_event_about("watch 1")),
            "n0 watch 1 of client 2 receives revision 6 [the last such event]"
        );
        assert_eq!(
            last(stuck().last_event_at(1, "index 4")),
            "n1 has saved a snapshot up to index 4 [the last such event]"
        );
        assert_eq!(last(stuck().last_event_at(2, "watch 1")), "the check fails");
    }

    #[test]
    fn line_names_its_client_once() {
        let text = page(&NO_PANIC.broken("request 9 fails")).to_text(50);
        let counts = text.lines().map(|line| line.matches("client 5").count());
        assert_eq!(Vec::from_iter(counts.filter(|count| *count > 0)), [1; 4], "{text}");
    }
}
