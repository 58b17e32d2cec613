//! Writes the steps of Raft in one run as lines of JSON, for the replay in `models/proof`.
//!
//! Each line is an object with the acting `node`, the `kind` of its event, and the fields of that
//! event under their names in `plimsoll::raft::steps`. An entry is the pair of its index and term.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use plimsoll::raft::RaftId;
use plimsoll::raft::steps::{Action, Content, EntryId, Event, Message, Saved};

use super::quote::{json_object, json_string};

type Fields = Vec<(&'static str, String)>;

pub(super) fn write(events: &[Event], path: &Path) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for event in events {
        writeln!(file, "{}", json_of(event))?;
    }
    file.flush()
}

fn json_of(event: &Event) -> String {
    let (node, (kind, fields)) = match event {
        Event::Step(step) => (step.node, action_fields(&step.action)),
        Event::Sent(message) => (message.from, ("Sent", message_fields(message))),
        Event::Received(message) => (message.to, ("Received", message_fields(message))),
        _ => unreachable!("each kind of event is exported"),
    };
    json_object(&[vec![("node", id(node)), ("kind", json_string(kind))], fields].concat())
}

fn action_fields(action: &Action) -> (&'static str, Fields) {
    match action {
        Action::Start { recovered, voters } => {
            let voters = ("voters", list(voters.iter().copied().map(id)));
            ("Start", [saved_fields(recovered), vec![voters]].concat())
        }
        Action::Write(saved) => ("Write", saved_fields(saved)),
        Action::Sync => ("Sync", vec![]),
        Action::EnterTerm { term } => ("EnterTerm", vec![number("term", *term)]),
        Action::Campaign { term } => ("Campaign", vec![number("term", *term)]),
        Action::RequestVote { to, term, last } => {
            ("RequestVote", vec![("to", id(*to)), number("term", *term), ("last", entry(*last))])
        }
        Action::Vote { candidate, last } => {
            let candidate = ("candidate", or_null(candidate.map(id)));
            ("Vote", vec![candidate, ("last", or_null(last.map(entry)))])
        }
        Action::GrantVote { to, term } => {
            ("GrantVote", vec![("to", id(*to)), number("term", *term)])
        }
        Action::ReceiveVote { from } => ("ReceiveVote", vec![("from", id(*from))]),
        Action::Lead => ("Lead", vec![]),
        Action::StepDown => ("StepDown", vec![]),
        Action::Append { previous, last } => {
            ("Append", vec![("previous", entry(*previous)), ("last", entry(*last))])
        }
        Action::SendEntries { term, previous, entries, commit, .. } => {
            let mut fields = vec![number("term", *term), number("commit", *commit)];
            fields.extend([("previous", entry(*previous)), ("entries", entry_list(entries))]);
            ("SendEntries", fields)
        }
        Action::Accept { last, .. } => ("Accept", vec![("last", entry(*last))]),
        Action::Restore { snapshot } => ("Restore", vec![("snapshot", entry(*snapshot))]),
        Action::Acknowledge { term, index, .. } => {
            ("Acknowledge", vec![number("term", *term), number("index", *index)])
        }
        Action::ReceiveAcknowledgement { from, index } => {
            ("ReceiveAcknowledgement", vec![("from", id(*from)), number("index", *index)])
        }
        Action::Send { term, kind, .. } => {
            ("Send", vec![number("term", *term), ("message", json_string(kind))])
        }
        Action::Commit { index } => ("Commit", vec![number("index", *index)]),
        Action::Apply { entry: applied, changes } => {
            let is_change = ("is_change", changes.is_some().to_string());
            ("Apply", vec![("entry", entry(*applied)), is_change])
        }
        Action::Install { index } => ("Install", vec![number("index", *index)]),
        Action::Configure(configuration) => {
            ("Configure", vec![("voters", list(configuration.voters.iter().copied().map(id)))])
        }
        Action::StartRead { request } => ("StartRead", vec![number("request", request.0)]),
        Action::AnswerRead { request, index } => {
            ("AnswerRead", vec![number("request", request.0), number("index", *index)])
        }
        Action::Fail { request } => ("Fail", vec![number("request", request.0)]),
    }
}

fn saved_fields(saved: &Saved) -> Fields {
    vec![
        number("term", saved.term),
        ("vote", or_null(saved.vote.map(id))),
        number("commit", saved.commit),
        ("snapshot", or_null(saved.snapshot.map(entry))),
        ("entries", entry_list(&saved.entries)),
    ]
}

fn message_fields(message: &Message) -> Fields {
    let (content, content_fields) = match message.content {
        Content::Entries { previous, last, commit } => {
            let ends = [("previous", entry(previous)), ("last", entry(last))];
            ("Entries", [&ends[..], &[number("commit", commit)]].concat())
        }
        Content::Snapshot { last } => ("Snapshot", vec![("last", entry(last))]),
        Content::Heartbeat { commit, context } => {
            let context = or_null(context.map(|context| context.to_string()));
            ("Heartbeat", vec![number("commit", commit), ("context", context)])
        }
        Content::Confirmation { context } => ("Confirmation", vec![number("context", context)]),
        Content::ReadRequest { context } => ("ReadRequest", vec![number("context", context)]),
        Content::ReadIndex { context, index } => {
            ("ReadIndex", vec![number("context", context), number("index", index)])
        }
        Content::Committed { entry: committed } => ("Committed", vec![("entry", entry(committed))]),
        _ => unreachable!("each kind of content is exported"),
    };
    let mut fields = vec![("from", id(message.from)), ("to", id(message.to))];
    fields.extend([number("term", message.term), ("content", json_string(content))]);
    fields.extend(content_fields);
    fields
}

fn number(key: &'static str, number: u64) -> (&'static str, String) {
    (key, number.to_string())
}

fn id(node: RaftId) -> String {
    node.0.to_string()
}

fn entry(entry: EntryId) -> String {
    format!("[{},{}]", entry.index, entry.term)
}

fn entry_list(entries: &[EntryId]) -> String {
    list(entries.iter().copied().map(entry))
}

fn list(values: impl Iterator<Item = String>) -> String {
    format!("[{}]", values.collect::<Vec<_>>().join(","))
}

fn or_null(value: Option<String>) -> String {
    value.unwrap_or_else(|| "null".to_owned())
}
