//! The page of a counterexample, made from the lines that its model prints.
//!
//! A counterexample is a shortest one, so it needs no shrinking, and the page shows every step.

use plimsoll::explain::{Bar, Contradiction, Event, Page};

use crate::group::ModelGroup;
use crate::membership::MembershipModel;
use crate::raft::RaftModel;
use crate::search::Violation;

/// Words by which the models describe a fault.
const FAULT_WORDS: &[&str] = &[
    "crash",
    "restart",
    "times out",
    "no majority",
    "lost",
    "loses",
    "power",
    "damage",
    "slow disk",
];
/// Those who act in the models, apart from numbered nodes and clients.
const ACTORS: &[&str] = &["node", "store", "server", "asker", "disk"];

pub fn draw<G: ModelGroup>(
    model: &G,
    violation: &Violation<G::State>,
    title: &str,
    command: String,
) -> Page {
    let lines = model.describe(&violation.states, violation.invariant);
    let mut events = Vec::from_iter(lines.iter().filter_map(|line| event(line)));
    for (event, changes) in events.iter_mut().zip(model.changes(&violation.states)) {
        event.changes = changes;
    }
    let sentence = |event: &Event| format!("{} {}", event.lane, event.text).trim().to_owned();
    let state = |event: &Event| {
        let changes =
            event.changes.iter().map(|(lane, name, value)| format!("{lane} {name}: {value}"));
        Some(Vec::from_iter(changes).join("; ")).filter(|it| !it.is_empty())
    };
    let outcome = |event: &Event| {
        let result = state(event).map(|it| format!(", which leaves {it}")).unwrap_or_default();
        format!("in {}, {}{result}", event.time, sentence(event))
    };

    // The Raft models end with what is wrong. The others end with the invariant, after the step.
    let mut invariants =
        G::INVARIANTS.iter().chain(RaftModel::INVARIANTS).chain(MembershipModel::INVARIANTS);
    let meaning = invariants.find(|it| it.name == violation.invariant).map_or("", |it| it.meaning);
    let mut notes: Vec<_> =
        lines.iter().filter(|line| event(line).is_none()).map(|it| it.trim().to_owned()).collect();
    let last = notes.pop().and_then(|line| Some(line.split_once(": ")?.1.to_owned()));
    let instead = last.filter(|text| text != meaning).or(events.last().map(outcome));
    notes.insert(0, instead.unwrap_or_default());

    let mut why = Contradiction::default();
    for position in decisive_steps(&events) {
        let event = &mut events[position];
        event.is_guilty = true;
        let from = (position as u64, event.time.clone());
        why.bars.push(Bar { text: sentence(event), to: Some(from.clone()), from });
        why.reasons.extend(state(event).map(|it| format!("{} leaves {it}", event.time)));
    }
    why.reasons.push(format!("that contradicts the invariant: {meaning}"));
    let faults =
        events.iter().filter(|it| it.is_fault).map(|it| format!("{}: {}", it.time, sentence(it)));
    Page {
        title: title.to_owned(),
        invariant: Some((violation.invariant.to_owned(), meaning.to_owned())),
        details: notes.join("\n"),
        command,
        why,
        size: format!("{} events, from a breadth-first search.", violation.states.len() - 1),
        faults: faults.collect(),
        schedule: model.script(&violation.states).unwrap_or_default(),
        events,
    }
}

/// Reads a numbered line, such as `   3  n2 gets X1      n2 holds X1`.
fn event(line: &str) -> Option<Event> {
    let (number, rest) = line.trim_start().split_once("  ")?;
    let number: usize = number.parse().ok()?;
    let (sentence, states) = rest.split_once("  ").unwrap_or((rest, ""));
    let (lane, text) = split_actor(sentence).unwrap_or(("", sentence));
    let (mut text, mut changes) = (text.to_owned(), Vec::new());
    for part in states.trim().split_terminator("; ") {
        match split_actor(part) {
            Some((lane, _)) => changes.push((lane.to_owned(), "state".to_owned(), part.to_owned())),
            None => text += &format!("; {part}"),
        }
    }
    let sender = text.split_once(" from ").and_then(|(_, rest)| split_actor(rest));
    let sender = sender.filter(|(sender, _)| !lane.is_empty() && *sender != lane);
    Some(Event {
        time: format!("step {number}"),
        lane: lane.to_owned(),
        arrow: sender.map(|(sender, _)| (sender.to_owned(), lane.to_owned())),
        is_fault: number > 0 && FAULT_WORDS.iter().any(|word| text.contains(word)),
        rank: Some(number),
        text,
        changes,
        is_guilty: false,
    })
}

/// Splits off the subject of a sentence, such as `n1`, `n1.2` or `the store`.
fn split_actor(sentence: &str) -> Option<(&str, &str)> {
    let sentence = sentence.trim_start_matches("the ");
    let (word, rest) = sentence.split_once(' ').unwrap_or((sentence, ""));
    let name = word.split('.').next()?;
    let is_numbered = name.strip_prefix(['n', 'c']).is_some_and(|it| it.parse::<u8>().is_ok());
    (is_numbered || ACTORS.contains(&name)).then_some((name, rest))
}

/// Returns the positions of up to four steps: the last, the last crash, and the last of other lanes.
fn decisive_steps(events: &[Event]) -> Vec<usize> {
    let mut positions: Vec<_> = (0..events.len()).rev().collect();
    let crash = events.iter().rposition(|it| it.is_fault && !it.text.contains("times out"));
    positions.sort_by_key(|at| {
        let lane = &events[*at].lane;
        let later = events[at + 1..].iter().filter(|other| other.lane == *lane).count();
        (at + 1 != events.len(), Some(*at) != crash, lane.is_empty(), later)
    });
    positions.truncate(4);
    positions.sort_unstable();
    positions
}
