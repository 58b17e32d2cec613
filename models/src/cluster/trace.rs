//! Describes a counterexample in the words of Raft, one line for each event.
//!
//! Routine events get no line, such as a tick or a heartbeat that changes no role, vote, log or commit index.

use plimsoll::raft::{Body, Role};

use super::bounds::{Bounds, Setup, VOTERS};
use super::entry::{Entry, node_index};
use super::events::{Event, is_slow_sync};
use super::host::{LEARNER, WRONG_CLOCK_NODE};
use super::input::{ClientRequest, Input, Message};
use super::member::{Member, Step};
use super::script::describe_change;
use super::state::Cluster;
use crate::trace_format::step_line;

pub fn numbered_lines(setup: &Setup, events: &[Event]) -> Vec<String> {
    let sentences = events.iter().filter_map(|event| describe_event(&setup.bounds, event));
    let numbered = [describe_start(setup)].into_iter().chain(sentences).enumerate();
    numbered.map(|(number, sentence)| step_line(number, &sentence)).collect()
}

/// Returns the parts of the state that each line changes, as node, name and value.
pub fn changes(
    bounds: &Bounds,
    start: &Cluster,
    events: &[Event],
) -> Vec<Vec<(String, String, String)>> {
    let printed = events.iter().filter(|event| describe_event(bounds, event).is_some());
    let mut before = Vec::new();
    let changes_to = |cluster: &Cluster| {
        let after: Vec<_> = cluster.members.iter().flat_map(|member| state_of(member)).collect();
        let changed = after.iter().filter(|part| !before.contains(*part)).cloned().collect();
        before = after;
        changed
    };
    [start].into_iter().chain(printed.map(|event| &*event.effect.cluster)).map(changes_to).collect()
}

fn state_of(member: &Member) -> [(String, String, String); 6] {
    let Member { index, status, durable, .. } = member;
    let synced = durable.log.last().map_or(durable.snapshot_index, |entry| entry.index);
    let parts = [
        ("role", format!("{:?}", status.role).to_lowercase()),
        ("term", status.term.to_string()),
        ("vote", status.vote.map_or("none".to_owned(), |id| format!("n{}", node_index(id)))),
        ("log", status.last_index.to_string()),
        ("committed", status.commit.to_string()),
        ("synced", format!("{synced}, term {}", durable.hard_state.term)),
    ];
    parts.map(|(name, value)| (format!("n{index}"), name.to_owned(), value))
}

fn describe_start(setup: &Setup) -> String {
    let bounds = &setup.bounds;
    let mut facts = vec![match setup.founder_count() {
        _ if bounds.leader == 0 => "n0, n1 and n2 are voters without a leader".to_owned(),
        1 => "n0 is the only voter, and leads in term 2".to_owned(),
        2 => "n0 leads the voter n1 in term 2".to_owned(),
        _ => "n0 leads the voters n1 and n2 in term 2".to_owned(),
    }];
    facts.extend((bounds.promotions > 0).then(|| format!("n{LEARNER} is a learner")));
    facts.extend((setup.founder_count()..VOTERS).map(|node| format!("n{node} has an empty disk")));
    facts.extend(setup.has_priorities.then(|| "n0 has the highest priority".to_owned()));
    let wrong_clock = format!("the clock of n{WRONG_CLOCK_NODE} is an hour ahead");
    facts.extend((bounds.wrong_clocks > 0).then_some(wrong_clock));
    facts.join("; ")
}

fn describe_event(bounds: &Bounds, event: &Event) -> Option<String> {
    let steps = &event.effect.steps;
    let mut phrases = Vec::new();
    for (position, step) in steps.iter().enumerate() {
        let is_routine_sync = position > 0 && step.input == Input::Sync;
        phrases.extend(describe_input(bounds, step).filter(|_| !is_routine_sync));
        if step.input != Input::Crash {
            phrases.extend(describe_role_change(&step.before, &step.after));
            phrases.extend(describe_log_change(&step.before, &step.after));
            phrases.extend(describe_responses(step));
        }
        let verb = if step.input == Input::Crash { "fails to restart" } else { "stops" };
        phrases.extend(step.after.failure.as_ref().map(|_| verb.to_owned()));
    }
    phrases.extend(is_slow_sync(steps).then(|| "waits for its slow disk".to_owned()));

    let last_phrase = phrases.pop()?;
    let node = steps[0].after.index;
    Some(match phrases.is_empty() {
        true => format!("n{node} {last_phrase}"),
        false => format!("n{node} {} and {last_phrase}", phrases.join(", ")),
    })
}

fn describe_input(bounds: &Bounds, step: &Step) -> Option<String> {
    let Step { before, after, .. } = step;
    Some(match &step.input {
        Input::Tick => return None,
        Input::Timeout if before.is_leader() => "hears from no majority".to_owned(),
        Input::Timeout if after.status.role == Role::Follower => "times out".to_owned(),
        Input::Timeout => "times out and asks for pre-votes".to_owned(),
        Input::Receive(message) => return describe_message(message),
        Input::Request(ClientRequest::Put(value)) => format!("receives put {value} from a client"),
        Input::Request(ClientRequest::Read(number)) => {
            format!("receives read {number} from a client")
        }
        Input::Request(ClientRequest::Add(node)) => format!("receives the request to add n{node}"),
        Input::Request(ClientRequest::Promote(node)) => {
            format!("receives the request to promote n{node}")
        }
        Input::Request(_) => format!("receives the request to {}", describe_change(bounds)),
        Input::SaveSnapshot => {
            format!("saves a snapshot of entry {}", after.durable.snapshot_index)
        }
        Input::Sync => "finishes its sync".to_owned(),
        Input::Crash if after.failure.is_some() => "crashes".to_owned(),
        Input::Crash if !before.has_unsynced_writes => "crashes and restarts".to_owned(),
        Input::Crash => {
            let vote = before.status.vote.map_or(0, |candidate| candidate.0);
            let saved = before.durable.hard_state;
            let is_vote_lost = vote != 0 && (before.status.term, vote) != (saved.term, saved.vote);
            format!("crashes before the {} is saved", if is_vote_lost { "vote" } else { "write" })
        }
    })
}

/// Describes the arrival of a message. Returns None if the trace shows only the message's effects.
fn describe_message(message: &Message) -> Option<String> {
    let sender = message.sender();
    match (&message.envelope.body, message.kind()) {
        (Body::NotMember { .. }, _) => Some(format!("learns from n{sender} that it was removed")),
        (Body::Forward { .. }, _) => Some(format!("receives a put that n{sender} has forwarded")),
        (_, "read-index") => Some(format!("is asked by n{sender} for its commit index")),
        (Body::Raft(response), "read-index-response") => {
            Some(format!("receives the read index {} from n{sender}", response.index))
        }
        _ => None,
    }
}

fn describe_role_change(before: &Member, after: &Member) -> Vec<String> {
    let (old, new) = (&before.status, &after.status);
    let term = new.term;
    let is_new_vote = (new.term, new.vote) != (old.term, old.vote);
    let mut phrases = Vec::new();
    if before.is_leader() && !after.is_leader() {
        phrases.push("steps down".to_owned());
    }
    match new.vote.filter(|_| is_new_vote).map(node_index) {
        Some(node) if node == after.index => phrases.push(format!("campaigns in term {term}")),
        Some(node) => phrases.push(format!("votes for n{node} in term {term}")),
        None if term > old.term => phrases.push(format!("enters term {term}")),
        None => {}
    }
    if after.is_leader() && !before.is_leader() {
        phrases.push(format!("becomes leader of term {term}"));
    }
    phrases
}

fn describe_log_change(before: &Member, after: &Member) -> Vec<String> {
    let mut phrases = Vec::new();
    let dropped = before.log.iter().filter(|entry| !after.has(entry));
    phrases.extend(list(dropped).map(|entries| format!("drops {entries}")));

    let appended = after.log.iter().filter(|entry| !before.log.contains(entry));
    let leader = after.status.leader.filter(|_| !after.is_leader());
    let source = leader.map_or(String::new(), |leader| format!(" from n{}", node_index(leader)));
    phrases.extend(list(appended).map(|entries| format!("appends {entries}{source}")));

    if after.status.commit > before.status.commit {
        phrases.push(format!("commits entry {}", after.status.commit));
    }
    phrases
}

fn list<'a>(entries: impl Iterator<Item = &'a Entry>) -> Option<String> {
    entries.map(ToString::to_string).reduce(|earlier, entry| format!("{earlier}, {entry}"))
}

fn describe_responses(step: &Step) -> impl Iterator<Item = String> {
    step.output.responses.iter().map(|(request, index)| match request {
        ClientRequest::Put(value) => format!("acknowledges put {value}"),
        ClientRequest::Read(number) => format!("answers read {number} as of entry {index}"),
        ClientRequest::Demote
        | ClientRequest::Change
        | ClientRequest::Add(_)
        | ClientRequest::Promote(_) => "acknowledges the change".to_owned(),
    })
}
